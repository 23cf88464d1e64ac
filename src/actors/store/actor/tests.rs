//! Tests of callers that wait in Store for their proposals to be applied.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use super::*;
use crate::{
    actors::{
        ascending_map::AscendingMap,
        mailbox::ReplySender,
        proposal::ProposeError,
        store::{
            apply_timer::ApplyTimer,
            compactor::{Compactor, Retention},
            driver::StoreDriverConfig,
            engine::StoreEngine,
        },
    },
    command::ProposalId,
    metrics::Metrics,
    published::{MemberIdentity, PublishedState},
    types::{ClusterId, MemberId, UnixNanos},
};

/// Why RaftNode abandons a proposal.
const REASONS: [ProposeError; 4] = [
    ProposeError::TimedOut,
    ProposeError::NoLeader,
    ProposeError::TooManyRequests,
    ProposeError::LearnerNotReady,
];

#[actix::test]
async fn an_abandoned_proposal_gets_a_response_and_is_forgotten() {
    let identity =
        MemberIdentity { cluster_id: ClusterId(9), member_id: MemberId(1), name: String::new() };
    let state = State::new(Vec::new());
    let published = PublishedState::new(identity, state.clone());
    let engine =
        StoreEngine::new(MemberId(1), state, Compactor::new(Retention::Off, 0), UnixNanos(0));
    let timer = ApplyTimer { metrics: Metrics::new(), warn_after: Duration::MAX };
    let config =
        StoreDriverConfig { published: Arc::clone(&published), stats: Arc::default(), timer };
    let store = Store::new(StoreDriver::new(engine, config)).start();

    let ids = (1..=5).map(ProposalId);
    let (replies, mut responses): (Vec<_>, Vec<_>) =
        ids.clone().map(|_| ReplySender::channel()).unzip();
    let waiting = ids.clone().zip(replies).collect();
    let permit = || crate::actors::mailbox::MailboxLimiter::new("apply", 1).force_acquire();
    store.send(ApplyBatch { entries: Vec::new(), waiting, permit: permit() }).await.unwrap();
    let pending = || published.raft.pending.load(Ordering::Relaxed);
    assert_eq!(pending(), 5);

    for ((id, error), response) in ids.zip(REASONS).zip(&mut responses) {
        store.send(FailWaiting { id, error }).await.unwrap();
        // Store has handled the message, so the response has either arrived or never will.
        assert_eq!(response.close(), Some(Err(error)));
    }
    store
        .send(ApplyBatch {
            entries: Vec::new(),
            waiting: AscendingMap::default(),
            permit: permit(),
        })
        .await
        .unwrap();
    assert_eq!(pending(), 1, "one proposal was not abandoned");
    assert_eq!(responses[4].close(), None);
}
