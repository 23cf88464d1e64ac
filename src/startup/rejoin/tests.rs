//! Tests of the member's side of a rejoin, against the leader's engine and a simulated disk.

use std::path::Path;

use super::*;
use crate::{
    command::MemberChange,
    identity::successor_id,
    startup::{
        eligibility::{Applicant, EligibilityPolicy},
        replacement::Verdict,
        replacement::tests::Leader,
    },
    storage::sim_disk::{Crash, SimDisk},
    types::ClusterId,
    wire::report::{ClusterView, PeerReport},
};

const OLD: MemberId = MemberId(1);
const SEGMENT: &str = "/data/member/wal/0000000000000000-0000000000000001.wal";

fn own() -> Member {
    Leader::of(3).state.members()[0].clone()
}

/// Returns the eligibility of a member whose peer reports that it has started.
fn rejected() -> Eligibility {
    let state = Leader::of(3).state;
    let (initial, policy) = (state.members().to_vec(), EligibilityPolicy::AllFounders);
    let mut eligibility = Eligibility::new(Applicant { own: own(), initial, is_new: true, policy });
    let (connected, roster, index) = (std::iter::empty(), Roster::default(), state.applied_index);
    let view = ClusterView::new(ClusterId(9), MemberId(2), &state, connected, roster, index);
    eligibility.record("http://m2:2380", PeerReport::Running(view));
    eligibility
}

fn begin() -> Rejoin {
    let mut eligibility = rejected();
    let error = eligibility.decide(std::time::Duration::ZERO, &|a, b| a == b).unwrap_err();
    Rejoin::begin(&eligibility, &error, Some(UnixNanos(5))).unwrap()
}

fn open(disk: &SimDisk) -> DataDir {
    DataDir::open(disk, Path::new("/data"), None).unwrap()
}

fn corrupt_disk() -> SimDisk {
    let disk = SimDisk::new();
    open(&disk).create_log_marker(&disk).unwrap();
    disk.put(Path::new(SEGMENT), b"corrupt");
    disk
}

fn resume(disk: &SimDisk, dir: &DataDir, is_enabled: bool) -> Option<Rejoin> {
    let record = RejoinRecord::load(disk, dir).unwrap()?;
    Rejoin::resume(disk, dir, record, &own(), is_enabled).unwrap()
}

/// Runs one process until it may join. Returns `None` if it crashes, which happens after
/// `rounds_max` rounds at the latest. The leader changes after each membership change.
fn run(disk: &SimDisk, leader: &mut Leader, rounds_max: u64, steps_max: u64) -> Option<MemberId> {
    let dir = open(disk);
    let mut rejoin = resume(disk, &dir, true).unwrap_or_else(begin);
    disk.stop_at(disk.steps() + steps_max);
    for _ in 0..rounds_max {
        let replies = match leader.decide(rejoin.request()) {
            Verdict::Respond(response) => vec![response],
            Verdict::Propose(change) => {
                assert!(disk.exists(Path::new(SEGMENT)).unwrap(), "moved before {change:?}");
                leader.change(change);
                leader.fail_over();
                Vec::new()
            }
        };
        match rejoin.decide(replies) {
            RejoinStep::Record(id) => rejoin.record_agreement(disk, &dir, id).ok()?,
            RejoinStep::Join(id) => return rejoin.prepare_directory(disk, &dir).ok().map(|_| id),
            RejoinStep::Wait(_) => {}
            RejoinStep::Abandon(reason) => panic!("{reason}"),
        }
    }
    None
}

#[test]
fn a_crash_at_any_step_is_resumed() {
    let stops = (0..6).map(|rounds| (rounds, 99)).chain((0..32).map(|steps| (9, steps)));
    for (rounds, steps) in stops {
        for crash in [Crash::Process, Crash::LoseAll, Crash::Random { seed: steps }] {
            let (disk, mut leader) = (corrupt_disk(), Leader::of(3));
            run(&disk, &mut leader, rounds, steps);
            disk.crash(crash);
            let successor = successor_id(OLD, true);
            assert_eq!(run(&disk, &mut leader, 9, 99), Some(successor), "{rounds}, {steps}");
            let membership = leader.state.membership();
            assert!(membership.learners().eq([successor]) && membership.removed().len() == 1);
            assert_eq!(disk.list(Path::new("/data/member/wal")).unwrap(), ["corrupt"]);
        }
    }
}

#[test]
fn a_finished_rejoin_leaves_the_new_files_alone() {
    let disk = corrupt_disk();
    run(&disk, &mut Leader::of(3), 9, 99).unwrap();
    disk.put(Path::new(SEGMENT), b"new");
    assert!(resume(&disk, &open(&disk), true).is_none());
    assert_eq!(disk.contents(Path::new(SEGMENT)).unwrap(), b"new");
}

#[test]
fn turning_the_option_off_cancels_a_rejoin_that_has_moved_no_file() {
    let disk = corrupt_disk();
    run(&disk, &mut Leader::of(3), 2, 99);
    let dir = open(&disk);
    assert!(resume(&disk, &dir, true).is_some());
    assert!(resume(&disk, &dir, false).is_none());
    assert!(resume(&disk, &dir, true).is_none());
    assert!(disk.exists(Path::new(SEGMENT)).unwrap());
}

#[test]
fn a_removal_by_an_operator_ends_the_rejoin() {
    let (mut leader, mut rejoin) = (Leader::of(3), begin());
    leader.change(MemberChange::Remove { id: OLD });
    let Verdict::Respond(response) = leader.decide(rejoin.request()) else { panic!("a change") };
    let step = rejoin.decide(vec![response]);
    assert_eq!(step, RejoinStep::Abandon(RejoinRejection::Superseded));
}

#[test]
fn the_most_informative_reply_is_reported() {
    use RejoinRejection::{NoQuorum, NotLeader, OtherCluster};
    let rejected = |reason| {
        let peers = ["http://m1:2380", "http://m4:2380"].map(str::to_owned).into();
        RejoinResponse::Rejected { reason, peers }
    };
    let mut rejoin = begin();
    for (replies, expected) in [
        (vec![], NotLeader),
        (vec![RejoinResponse::Added], NotLeader),
        (vec![rejected(OtherCluster), rejected(NotLeader)], NotLeader),
        (vec![rejected(NoQuorum), rejected(NotLeader)], NoQuorum),
    ] {
        assert_eq!(rejoin.decide(replies), RejoinStep::Wait(expected));
    }
    assert!(rejoin.peer_urls().iter().eq(["http://m2:2380", "http://m3:2380", "http://m4:2380"]));
}

#[test]
fn a_second_corruption_within_a_day_means_a_failing_disk() {
    let disk = corrupt_disk();
    run(&disk, &mut Leader::of(3), 9, 99).unwrap();
    let record = RejoinRecord::load(&disk, &open(&disk)).unwrap().unwrap();
    for (now, expected) in
        [(0, true), (FAILING_DISK_NANOS + 4, true), (FAILING_DISK_NANOS + 5, false)]
    {
        assert_eq!(is_disk_failing(Some(&record), UnixNanos(now)), expected, "{now}");
    }
    assert!(!is_disk_failing(Some(&RejoinRecord { corrupt_at: None, ..record }), UnixNanos(5)));
    assert!(!is_disk_failing(None, UnixNanos(5)));
}

#[test]
fn a_rejoin_ends_when_its_cluster_is_gone() {
    let (disk, mut reports) = (SimDisk::new(), rejected());
    let (requested, mut agreed) = (begin(), begin());
    agreed.record_agreement(&disk, &open(&disk), MemberId(7)).unwrap();
    let obsolete = |reports: &Eligibility| [&requested, &agreed].map(|it| it.is_obsolete(reports));
    reports.record_busy("http://m2:2380");
    assert_eq!(obsolete(&reports), [false, false]);
    reports.record("http://m2:2380", PeerReport::Empty { cluster: None });
    assert_eq!(obsolete(&reports), [true, false]);
    reports.record("http://m3:2380", PeerReport::Empty { cluster: None });
    assert_eq!(obsolete(&reports), [true, true]);
}
