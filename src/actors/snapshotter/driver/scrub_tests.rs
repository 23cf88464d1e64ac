//! Tests of scrubbing and rewriting, with Snapshotter's and WalWriter's logic on a simulated disk.

use std::{
    path::{Path, PathBuf},
    sync::atomic::AtomicU64,
};

use bytes::Bytes;
use crossbeam_channel::Receiver;

use super::*;
use crate::{
    actors::{
        mailbox::{MailboxLimiter, thread_waker},
        wal_writer::{Append, engine::WalWriterEngine},
    },
    published::MemberIdentity,
    storage::{
        mvcc::State,
        recovery,
        sim_disk::{Crash, SimDisk},
        wal::{Entry, EntryType, HardState, Wal, WalBatch, WalError, WalMeta, WalOptions},
    },
    types::{ClusterId, Term},
};

const OPTIONS: WalOptions = WalOptions { segment_bytes: 8 << 10, fsync: true };
const ENTRIES: u64 = 36;

struct Fixture {
    sim: SimDisk,
    driver: SnapshotterDriver,
    wal: WalWriterEngine,
    commands: Receiver<Control>,
    millis: Arc<AtomicU64>,
    /// The last entry that is known to be durable.
    last: u64,
}

impl Fixture {
    /// Returns an idle member with a log of several segments, a snapshot at index 5, and a state at
    /// `applied`.
    fn new(applied: u64, interval: Duration) -> Fixture {
        let sim = SimDisk::new();
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        for dir in ["/wal", "/snap"] {
            disk.create_dir(Path::new(dir)).unwrap();
        }
        disk.sync_dir(Path::new("/")).unwrap();
        let meta = WalMeta { cluster_id: ClusterId(1), ..WalMeta::default() };
        let mut wal = Wal::create(Arc::clone(&disk), Path::new("/wal"), meta, OPTIONS).unwrap();
        for index in (1..=ENTRIES).map(Index) {
            let (term, data, context) = (Term(1), Bytes::new(), Bytes::new());
            let entries = &[Entry { term, index, entry_type: EntryType::Normal, data, context }];
            let hard_state = Some(HardState { term, vote: MemberId(7), commit: index });
            wal.append(&WalBatch { snapshot_mark: None, entries, hard_state }).unwrap();
            wal.sync().unwrap();
        }
        let identity = MemberIdentity {
            cluster_id: ClusterId(1),
            member_id: MemberId(1),
            name: String::new(),
        };
        let (wal_writer, commands) = thread_waker::channel(&Arc::default(), 16);
        let deps = SnapshotterDeps {
            dir: SnapshotDir::new(Arc::clone(&disk), Path::new("/snap")),
            disk,
            keep: 5,
            policy: Policy { ratio_percent: 0, bytes_min: u64::MAX, entries: u64::MAX },
            scrub: ScrubConfig { interval, wal_dir: "/wal".into() },
            published: PublishedState::new(identity, State::new(Vec::new())),
            wal: Arc::new(WalStatus::default()),
            wal_writer,
            metrics: Metrics::new(),
        };
        let millis = Arc::new(AtomicU64::new(0));
        let clock = Arc::clone(&millis);
        let clock = move || Duration::from_millis(clock.load(Ordering::Relaxed));
        let driver = SnapshotterDriver::new(deps, clock, |_| ());
        let wal = WalWriterEngine::new(wal, Index(0));
        let mut fixture = Fixture { sim, driver, wal, commands, millis, last: ENTRIES };
        fixture.apply_up_to(5);
        fixture.driver.handle(SnapshotterCommand::Take, &mut Vec::new());
        fixture.apply_up_to(applied);
        fixture.run(1).unwrap();
        fixture.wal.mark_synced().unwrap();
        fixture
    }

    fn apply_up_to(&self, index: u64) {
        let mut state = State::new(Vec::new());
        (1..=index).for_each(|at| _ = state.apply(Index(at), Term(1), None));
        self.driver.deps.published.state.store(Arc::new(state));
    }

    /// Runs this many ticks of 100 ms.
    fn run(&mut self, ticks: u64) -> Result<(), WalError> {
        for _ in 0..ticks {
            self.millis.fetch_add(100, Ordering::Relaxed);
            *self.driver.deps.wal.synced.lock().unwrap() = self.wal.wal().synced_position();
            self.driver.handle(SnapshotterCommand::CheckDue, &mut Vec::new());
            for command in self.commands.try_iter() {
                match command {
                    Control::Snapshotted { mark, release } => {
                        self.wal.snapshotted(mark, release)?;
                    }
                    Control::Discard(sequence) => self.wal.discard_through(sequence)?,
                    Control::Seal(index) => self.wal.seal(index)?,
                    Control::Stop => unreachable!("Snapshotter does not stop WalWriter"),
                }
            }
        }
        Ok(())
    }

    /// Appends and applies an entry, and performs the next step of a rewrite.
    fn rewrite(&mut self, point: RewritePoint) -> Result<(), WalError> {
        let (term, index, data) = (Term(1), Index(self.last + 1), Bytes::new());
        let entry =
            Entry { term, index, entry_type: EntryType::Normal, data, context: Bytes::new() };
        self.wal.add(Append {
            number: index.0,
            installed: None,
            entries: vec![entry],
            hard_state: Some(HardState { term, vote: MemberId(7), commit: index }),
            must_sync: true,
            permit: MailboxLimiter::new("wal-writer", 1).try_acquire().unwrap(),
        });
        self.wal.write()?;
        self.last += 1;
        self.apply_up_to(self.last);
        *self.driver.deps.wal.seal.lock().unwrap() = self.wal.wal().seal_status();
        self.driver.handle(SnapshotterCommand::Rewrite(point), &mut Vec::new());
        self.run(1)
    }

    fn files(&self, dir: &str) -> Vec<PathBuf> {
        let names = self.sim.list(Path::new(dir)).unwrap();
        names.iter().map(|name| Path::new(dir).join(name)).collect()
    }

    fn flip(&self, path: &Path, at: usize) {
        self.sim.corrupt(path, |bytes| bytes[at] ^= 4);
    }

    /// Returns the corrupt snapshots and segments found, and whether a repair is pending.
    fn findings(&self) -> (u64, u64, i64) {
        let scrub = &self.driver.deps.metrics.scrub;
        (scrub.corrupt_snapshots.get(), scrub.corrupt_segments.get(), scrub.repair_pending.get())
    }

    /// Returns whether the member would start after a crash. If so, it must have lost nothing.
    fn restarts(&self, crash: Crash) -> bool {
        let copy = self.sim.fork();
        copy.crash(crash);
        let disk: Arc<dyn Disk> = Arc::new(copy);
        let snapshots = SnapshotDir::new(Arc::clone(&disk), Path::new("/snap"));
        let initial = |_: &WalMeta| State::new(Vec::new());
        let result =
            recovery::recover(&disk, Path::new("/wal"), &snapshots, OPTIONS, initial, drop);
        let Ok((recovered, _)) = result else { return false };
        assert!(recovered.state.applied_index >= Index(self.last));
        assert_eq!(recovered.hard_state.vote, MemberId(7));
        true
    }
}

const INTERVAL: Duration = Duration::from_secs(1);

#[test]
fn intact_files_are_verified_at_the_interval_and_left_alone() {
    let mut fixture = Fixture::new(ENTRIES, Duration::from_secs(10));
    let steps = fixture.sim.steps();
    for (ticks, passes) in [(90, 0), (30, 1), (80, 1), (30, 2)] {
        fixture.run(ticks).unwrap();
        assert_eq!(fixture.driver.clean_scrubs(), passes);
    }
    assert_eq!((fixture.findings(), fixture.sim.steps()), ((0, 0, 0), steps));
    let mut disabled = Fixture::new(ENTRIES, Duration::ZERO);
    disabled.run(100).unwrap();
    assert_eq!(disabled.driver.deps.metrics.scrub.bytes.get(), 0);
}

#[test]
fn any_corrupt_or_missing_segment_is_rewritten() {
    // In the header, in the first batch, in a later batch, and the whole file.
    for at in [Some(20), Some(520), Some(2060), None] {
        for number in 0..3 {
            let mut fixture = Fixture::new(ENTRIES, INTERVAL);
            let segments = fixture.files("/wal");
            assert_eq!(segments.len(), 3);
            match at {
                Some(at) => fixture.flip(&segments[number], at),
                None => fixture.sim.remove(&segments[number]).unwrap(),
            }
            assert!(!fixture.restarts(Crash::Process), "segment {number} at {at:?}");
            fixture.run(60).unwrap();
            assert_eq!(fixture.findings(), (0, 1, 0), "segment {number} at {at:?}");
            assert!(fixture.restarts(Crash::LoseAll) && fixture.driver.clean_scrubs() > 0);
            assert!(segments.iter().all(|path| !fixture.sim.exists(path).unwrap()));
        }
    }
}

#[test]
fn a_corrupt_or_missing_snapshot_is_rewritten() {
    for (applied, is_missing) in [(5, false), (5, true), (ENTRIES, false), (ENTRIES, true)] {
        let mut fixture = Fixture::new(applied, INTERVAL);
        let path = &fixture.files("/snap")[0];
        if is_missing {
            fixture.sim.remove(path).unwrap();
        } else {
            fixture.flip(path, fixture.sim.contents(path).unwrap().len() - 9);
        }
        fixture.run(60).unwrap();
        assert_eq!(fixture.findings(), (1, 0, 0));
        let newest = fixture.driver.deps.dir.newest_valid().unwrap();
        assert_eq!(newest.snapshot.unwrap().index, Index(applied));
        assert!(fixture.restarts(Crash::LoseAll));
    }
}

/// The corrupt segment holds the only copy of entries that this member has acknowledged.
#[test]
fn a_segment_is_kept_until_its_entries_are_applied_and_there_is_space() {
    let mut fixture = Fixture::new(ENTRIES - 1, INTERVAL);
    let segment = &fixture.files("/wal")[2];
    fixture.flip(segment, 520);
    for is_full in [true, false] {
        fixture.sim.set_full(is_full);
        fixture.run(100).unwrap();
        assert!(fixture.sim.exists(segment).unwrap());
        assert_eq!(fixture.findings(), (0, 1, 1));
    }
    fixture.apply_up_to(ENTRIES);
    fixture.run(30).unwrap();
    assert!(fixture.findings() == (0, 1, 0) && fixture.restarts(Crash::LoseAll));
}

#[test]
fn a_crash_during_a_repair_never_yields_a_shorter_log() {
    let mut restarted = 0;
    for step in 0..40 {
        let mut fixture = Fixture::new(ENTRIES, INTERVAL);
        fixture.flip(&fixture.files("/wal")[1], 520);
        fixture.sim.stop_at(fixture.sim.steps() + step);
        _ = fixture.run(40);
        for crash in [Crash::Process, Crash::LoseAll, Crash::Random { seed: step }] {
            restarted += usize::from(fixture.restarts(crash));
        }
    }
    assert!((1..120).contains(&restarted), "{restarted}");
}

#[test]
fn a_member_can_restart_at_every_step_of_a_rewrite() {
    let point = RewritePoint { index: Index(ENTRIES), ..RewritePoint::default() };
    for step in 0.. {
        let mut fixture = Fixture::new(ENTRIES, Duration::ZERO);
        let old = [fixture.files("/wal"), fixture.files("/snap")].concat();
        fixture.sim.stop_at(fixture.sim.steps() + step);
        let result = (0..6).try_for_each(|_| fixture.rewrite(point));
        for crash in [Crash::Process, Crash::LoseAll, Crash::Random { seed: step }] {
            assert!(fixture.restarts(crash), "step {step}");
        }
        if result.is_ok() {
            assert_eq!(fixture.driver.deps.published.disk.rewritten(), point);
            assert!(old.iter().all(|path| !fixture.sim.exists(path).unwrap()));
            let newest = fixture.files("/snap").into_iter().max().unwrap();
            fixture.flip(&newest, 40);
            return assert!(fixture.restarts(Crash::LoseAll));
        }
    }
}
