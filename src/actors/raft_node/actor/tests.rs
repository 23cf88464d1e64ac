//! Tests a proposal that is never applied while its caller waits in Store.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use raft::eraftpb;

use tokio::{task::yield_now, time::timeout};

use super::*;
use crate::{
    actors::{
        corruption_check::{engine::CorruptionChecker, hasher::StateHasher},
        mailbox::{Mailbox, MailboxLimiter},
        peer::NoNetwork,
        raft_node::{
            Propose, Tick,
            driver::RaftDriverConfig,
            engine::{RaftEngine, RaftStartState},
        },
        store::{
            ConnectRaftNode,
            apply_timer::ApplyTimer,
            compactor::{Compactor, Retention},
            driver::{StoreDriver, StoreDriverConfig},
            engine::StoreEngine,
        },
        wal_writer::{
            Persisted,
            actor::{WalWriterInbox, channels},
        },
    },
    command::Command,
    metrics::Metrics,
    published::{MemberIdentity, PublishedState},
    storage::mvcc::Member,
    storage::sim_disk::SimDisk,
    types::{ClusterId, Term, UnixNanos},
};

const OWN: MemberId = MemberId(1);
/// Ticks after which a proposal is abandoned.
const PROPOSAL_TICKS: u64 = 5;
/// The timeout for an expected event.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Starts a single-member cluster. The test acts as its WAL writer.
fn start() -> (Addr<RaftNode>, WalWriterInbox, Arc<PublishedState>) {
    let member = Member { id: OWN, ..Member::default() };
    let state = State::new(vec![member]);
    let identity = MemberIdentity { cluster_id: ClusterId(9), member_id: OWN, name: String::new() };
    let published = PublishedState::new(identity, state.clone());
    let start_state = RaftStartState {
        id: OWN,
        election_ticks: 10,
        pre_vote: true,
        promote_learners: false,
        proposal_ticks: PROPOSAL_TICKS,
        uncommitted_bytes_max: 1 << 20,
        keeps_log: false,
        catch_up_entries: 100,
        seed: 1,
        applied: Index(0),
        before: (Index(0), Term(0)),
        hard_state: eraftpb::HardState::default(),
        membership: Arc::clone(state.membership()),
        entries: Vec::new(),
    };
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let engine = RaftEngine::new(start_state, &logger).unwrap();

    let store_engine =
        StoreEngine::new(OWN, state, Compactor::new(Retention::Off, 0), UnixNanos(0));
    let timer = ApplyTimer { metrics: Metrics::new(), warn_after: Duration::MAX };
    let store_config =
        StoreDriverConfig { published: Arc::clone(&published), stats: Arc::default(), timer };
    let store = Store::new(StoreDriver::new(store_engine, store_config)).start();
    let (wal_writer, _, inbox) = channels();
    let deps = RaftNodeDeps {
        store: store.clone(),
        wal_writer,
        network: Box::new(NoNetwork),
        snapshotter: SnapshotterHandle::channel(MailboxLimiter::new("snapshotter", 1)).0,
        wal_reader: WalReader::new(Arc::new(SimDisk::new()), "/wal".into()),
        removed: Box::new(|| {}),
    };
    let config = RaftDriverConfig {
        published: Arc::clone(&published),
        wal_limiter: MailboxLimiter::new("wal-writer", 16),
        apply_limiter: MailboxLimiter::new("apply", 16),
        wal_status: Arc::default(),
        corruption_checker: CorruptionChecker::new(0, 0),
        freshness: crate::freshness::FreshnessEngine::new(
            std::time::Duration::from_secs(1),
            crate::clock::moment(),
            None,
        ),
        proposal_bytes_max: 1 << 20,
        first_proposal: ProposalId(1),
    };
    let raft_node = RaftNode::new(RaftDriver::new(engine, config), deps).start();
    store.do_send(ConnectRaftNode {
        applied: raft_node.clone().recipient(),
        propose: raft_node.clone().recipient(),
        digester: StateHasher::new(|_, _| {}),
    });
    (raft_node, inbox, published)
}

/// Runs the actors until `look` returns a value.
async fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let found = timeout(WAIT_MAX, async {
        loop {
            if let Some(found) = look() {
                return found;
            }
            yield_now().await;
        }
    });
    found.await.unwrap_or_else(|_| panic!("{what} did not come"))
}

#[actix::test]
async fn a_caller_who_waits_at_the_store_learns_that_its_proposal_is_abandoned() {
    let (raft_node, wal, published) = start();
    let mailbox = Mailbox::new(raft_node.clone().recipient(), MailboxLimiter::new("raft-node", 8));
    let command =
        Command::PublishMember { id: OWN, name: "one".to_owned(), client_urls: Vec::new() };
    let response = mailbox.send(Propose(command)).unwrap();
    // Everything before the proposal is persisted and applied, which moves its caller to Store.
    let batch = wait_for("the batch with the proposal", || {
        let batch = wal.append.try_recv().ok()?;
        batch.entries.iter().any(|entry| !entry.data.is_empty()).then_some(batch.number)
    });
    let before = batch.await - 1;
    raft_node.do_send(Persisted { number: before });
    wait_for("the caller", || (published.raft.pending.load(Ordering::Relaxed) == 1).then_some(()))
        .await;
    // The proposal itself is never persisted.
    for _ in 0..PROPOSAL_TICKS {
        raft_node.do_send(Tick);
    }
    let response = timeout(WAIT_MAX, response).await.expect("there is a response");
    assert_eq!(response, Ok(Err(ProposeError::TimedOut)));
}
