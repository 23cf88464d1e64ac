//! Tests of the order of the steps. The simulator runs the loop.

use std::time::Duration;

use super::*;
use crate::{
    startup::eligibility::{Applicant, EligibilityPolicy},
    storage::{
        mvcc::Member,
        roster::{Caller, StoreSummary},
    },
    types::{ClusterId, MemberId, UnixNanos},
    wire::{
        rejoin::{RejoinRejection, RejoinResponse},
        report::{ClusterView, PeerReport},
    },
};

fn member(id: u64) -> Member {
    Member { id: MemberId(id), peer_urls: vec![format!("m{id}")], ..Member::default() }
}

fn unusable(is_failing: bool) -> DiskState {
    let (cause, found_at) = ("bad".to_owned(), UnixNanos(1));
    DiskState::Unusable { cause, found_at, is_failing, known: None, roster: None }
}

fn superseded() -> DiskState {
    let Member { id: member, peer_urls, .. } = member(2);
    DiskState::Superseded(Caller { member, peer_urls, store: StoreSummary::default() })
}

fn refusal(reason: Option<NotReplaced>) -> StartupStep {
    StartupStep::Refuse(Refusal::Unusable { cause: "bad".to_owned(), reason })
}

fn answer(startup: &mut Startup, answer: Answer, has_disk_changed: bool) -> StartupStep {
    let (answers, now) = (vec![("m2".to_owned(), answer)], Duration::ZERO);
    startup.next(Input::Answered { answers, now, is_same: &|a, b| a == b, has_disk_changed })
}

/// Returns the startup of member 1 at its first rejoin request.
fn rejoining(disk: DiskState) -> Startup {
    let is_empty = matches!(disk, DiskState::Empty);
    let mut startup = Startup::new(StartupOptions { may_rejoin: true, ..Default::default() });
    assert!(matches!(startup.next(Input::Found(disk)), StartupStep::Discover(_)));
    let (initial, policy) = ([1, 2, 3].map(member).to_vec(), EligibilityPolicy::AllFounders);
    let applicant = Applicant { own: member(1), initial: initial.clone(), is_new: true, policy };
    let StartupStep::Ask(ask) = startup.next(Input::Discovered(applicant)) else { panic!() };
    assert_eq!((ask.report.is_some(), ask.urls.len()), (is_empty, 2));
    let (cluster, connected) = (ClusterId(9), [MemberId(1)].into());
    let view = ClusterView { cluster, members: initial, connected, ..ClusterView::default() };
    let step = answer(&mut startup, Answer::Report(PeerReport::Running(view)), false);
    assert!(matches!(step, StartupStep::RequestRejoin(_)), "{step:?}");
    let StartupStep::Ask(ask) = startup.next(Input::Done) else { panic!() };
    assert!(ask.rejoin.is_some() && ask.report.is_none());
    startup
}

#[test]
fn the_first_step_follows_from_the_disk_and_the_options() {
    for (disk, may_rejoin, is_forced, expected) in [
        (DiskState::Empty, false, false, StartupStep::Discover(None)),
        (DiskState::Etcd, true, false, StartupStep::Adopt),
        (DiskState::Member, true, true, StartupStep::Load(None)),
        (unusable(false), true, true, refusal(None)),
        (unusable(false), false, false, refusal(Some(NotReplaced::Disabled))),
        (unusable(true), true, false, refusal(Some(NotReplaced::FailingDisk))),
        (unusable(false), true, false, StartupStep::Discover(Some(Vec::new()))),
        (superseded(), false, false, StartupStep::Hold(None)),
        (superseded(), true, false, StartupStep::Discover(Some(vec![member(2)]))),
    ] {
        let mut startup =
            Startup::new(StartupOptions { may_rejoin, is_forced, ..Default::default() });
        assert_eq!(startup.next(Input::Found(disk)), expected);
    }
}

#[test]
fn a_rejected_rejoin_keeps_the_files() {
    let reason = RejoinRejection::Mismatch;
    for (disk, expected) in [
        (DiskState::Empty, StartupStep::Refuse(Refusal::Rejected(reason))),
        (unusable(false), refusal(Some(NotReplaced::Rejected(reason)))),
        (superseded(), StartupStep::Hold(Some(NotReplaced::Rejected(reason)))),
    ] {
        let mut startup = rejoining(disk);
        let rejection = Answer::Reply(RejoinResponse::Rejected { reason, peers: Vec::new() });
        assert_eq!(answer(&mut startup, rejection, false), StartupStep::Abandon(reason));
        assert_eq!(startup.next(Input::Done), expected);
    }
}

#[test]
fn a_volume_that_appears_is_inspected_whatever_the_leader_says() {
    let agreement = Answer::Reply(RejoinResponse::Agreed { successor: MemberId(7) });
    let mut startup = rejoining(DiskState::Empty);
    assert!(matches!(answer(&mut startup, agreement.clone(), true), StartupStep::Abandon(_)));
    assert_eq!(startup.next(Input::Done), StartupStep::Inspect);
    assert_eq!(
        answer(&mut rejoining(DiskState::Empty), agreement, false),
        StartupStep::Record(MemberId(7))
    );
}
