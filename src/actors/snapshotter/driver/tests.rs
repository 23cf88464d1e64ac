//! Tests of Snapshotter's driver on a simulated disk.

use std::path::{Path, PathBuf};

use crossbeam_channel::Receiver;

use super::*;
use crate::{
    actors::{
        mailbox::{MailboxLimiter, thread_waker},
        snapshotter::SnapshotterHandle,
    },
    published::MemberIdentity,
    storage::{
        mvcc::State,
        sim_disk::{InjectedFault, SimDisk},
        snapshot::SnapshotName,
    },
    types::{ClusterId, MemberId, Term},
};

struct Fixture {
    sim: SimDisk,
    driver: SnapshotterDriver,
    wal_commands: Receiver<Control>,
}

impl Fixture {
    fn new(keep: usize) -> Fixture {
        let sim = SimDisk::new();
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        disk.create_dir(Path::new("/snap")).unwrap();
        let identity = MemberIdentity {
            cluster_id: ClusterId(1),
            member_id: MemberId(1),
            name: String::new(),
        };
        let (wal_writer, wal_commands) = thread_waker::channel(&Arc::default(), 16);
        let deps = SnapshotterDeps {
            dir: SnapshotDir::new(Arc::clone(&disk), Path::new("/snap")),
            disk,
            keep,
            policy: Policy { ratio_percent: 0, bytes_min: 0, entries: 0 },
            scrub: ScrubConfig::default(),
            published: PublishedState::new(identity, State::new(Vec::new())),
            wal: Arc::new(WalStatus::default()),
            wal_writer,
            metrics: Metrics::new(),
        };
        let driver = SnapshotterDriver::new(deps, || Duration::ZERO, |_| ());
        Fixture { sim, driver, wal_commands }
    }

    fn apply_up_to(&self, index: u64) {
        let mut state = State::new(Vec::new());
        for at in 1..=index {
            state.apply(Index(at), Term(1), None);
        }
        self.driver.deps.published.state.store(Arc::new(state));
    }

    /// Handles a command, and returns the indexes of the snapshots that were offered.
    fn handle(&mut self, command: SnapshotterCommand) -> Vec<u64> {
        let mut offers = Vec::new();
        self.driver.handle(command, &mut offers);
        offers.iter().map(|offer| offer.0.index).collect()
    }
}

fn path_of(index: u64) -> PathBuf {
    SnapshotName { index: Index(index), term: Term(1) }.path(Path::new("/snap"))
}

/// Otherwise no other snapshot would ever be due.
#[test]
fn wal_writer_learns_of_each_snapshot_whatever_fails_afterwards() {
    let mut failed = 0;
    for step in 1..40 {
        let mut fixture = Fixture::new(1);
        for index in 1..=3 {
            fixture.apply_up_to(index);
            if index == 2 {
                fixture.sim.fail_at(fixture.sim.steps() + step, InjectedFault::Eio);
            }
            let before = fixture.driver.last;
            failed += usize::from(fixture.driver.take(&mut Vec::new()).is_err());
            fixture.sim.heal();
            let learned = fixture.wal_commands.try_recv().is_ok();
            assert_eq!(fixture.driver.last != before, learned, "{index}, fault at {step}");
        }
    }
    assert!(failed > 0, "no fault was injected");
}

#[test]
fn corrupt_snapshot_is_replaced_with_or_without_new_entries() {
    for applied in [3, 5] {
        let mut fixture = Fixture::new(5);
        fixture.apply_up_to(3);
        fixture.handle(SnapshotterCommand::Take);
        fixture.apply_up_to(applied);
        assert!(fixture.handle(SnapshotterCommand::Verify(Index(3))).is_empty(), "it is intact");
        fixture.sim.corrupt(&path_of(3), |bytes| bytes[bytes.len() - 9] ^= 4);
        assert_eq!(fixture.handle(SnapshotterCommand::Verify(Index(3))), [applied]);
        let dir = &fixture.driver.deps.dir;
        assert_eq!(dir.list().unwrap().len(), 1);
        assert_eq!(dir.newest_valid().unwrap().snapshot.unwrap().index, Index(applied));
    }
}

#[test]
fn idle_member_rewrites_a_snapshot_that_cannot_be_opened() {
    for is_deleted in [true, false] {
        let mut fixture = Fixture::new(5);
        fixture.apply_up_to(3);
        fixture.handle(SnapshotterCommand::Take);
        if is_deleted {
            fixture.sim.remove(&path_of(3)).unwrap();
        } else {
            fixture.sim.corrupt(&path_of(3), |bytes| bytes[20] ^= 4);
        }
        assert!(
            fixture.handle(SnapshotterCommand::TakeForPeer(Index(4))).is_empty(),
            "not applied"
        );
        assert_eq!(fixture.handle(SnapshotterCommand::TakeForPeer(Index(3))), [3]);
        assert!(fixture.driver.deps.dir.newest_valid().unwrap().snapshot.is_some());
    }
}

#[test]
fn repeated_requests_for_a_peer_do_not_fill_the_mailbox() {
    let (handle, _inbox) = SnapshotterHandle::channel(MailboxLimiter::new("snapshotter", 8));
    (0..20).for_each(|_| handle.request_for_peer(Index(1)));
    assert!(!handle.is_idle() && handle.try_send(SnapshotterCommand::Stop));
}
