//! Lets an [orphan](crate::wire::orphan) become the replica that an operator has added in its place.

use std::{sync::Arc, time::Duration};

use callboard_common::http1::HttpClient;

use super::{
    boot::{self, LockedDir},
    stop::{StopReason, StopSignal},
};
use crate::{
    config::Config,
    freshness::FreshnessState,
    published::PublishedState,
    startup::InitialMembership,
    storage::{
        aside::AsideNumber,
        member_init::MemberInitError,
        rejoin_record::{RejoinRecord, RejoinStage},
    },
    tls::Dialer,
    types::{ClusterId, MemberId},
    wire::{
        orphan::successor,
        report::{PeerReport, REPORT_PATH},
    },
};

const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks each caller that expects a new replica for proof, and stops this member once it has that.
pub(super) async fn await_successor(
    published: Arc<PublishedState>,
    dialer: Arc<Dialer>,
    stop: StopSignal,
) {
    let (own, client) = (published.identity.member_id, HttpClient::new(dialer, QUERY_TIMEOUT));
    let mut inviter = published.orphans.inviter.subscribe();
    while inviter.changed().await.is_ok() {
        let urls = inviter.borrow_and_update().clone();
        for url in urls {
            let response = client.fetch(&url, REPORT_PATH, None, QUERY_TIMEOUT).await;
            let report = response.ok().and_then(|it| serde_json::from_slice(it.body()).ok());
            if let Some(PeerReport::Running(view)) = report
                && let Some(member) = published.state.load().membership().member(own)
                && let Some(successor) = successor(&view, own, &member.peer_urls)
                && published.freshness.state() == FreshnessState::CutOff
            {
                return stop.trigger(StopReason::AddedAgain(view.cluster, successor));
            }
        }
    }
}

/// Moves the files of the stopped member aside, and creates those of its successor. After a crash,
/// the next startup completes the move, and joins like any member without data.
pub(super) fn replace_files(
    config: &Config,
    locked: &LockedDir,
    published: &PublishedState,
    (cluster, successor): (ClusterId, MemberId),
) -> Result<(), MemberInitError> {
    let mut record = RejoinRecord {
        stage: RejoinStage::Agreed,
        cluster,
        member: published.identity.member_id,
        successor,
        peers: published.orphans.inviter.borrow().clone(),
        corrupt_at: None,
        aside: AsideNumber::default(),
    };
    record.move_files_aside(&*locked.disk, &locked.dir)?;
    let initial = InitialMembership { cluster, own: successor, founders: Vec::new() };
    boot::write_initial_files(config, locked, initial)
}
