//! The write-ahead log on the real and the simulated disk, without crashes.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use callboard::storage::disk::{Disk, RealDisk};
use callboard::storage::sim_disk::{Crash, InjectedFault, SimDisk};
use callboard::storage::wal::{
    Entry, EntryType, HardState, RecoveredLog, SnapshotMark, Wal, WalBatch, WalError, WalOptions,
    WalReplay,
};
use callboard::types::{Index, MemberId, Term};
use test_drivers::storage::wal_meta;

fn entry(term: u64, index: u64, len: usize) -> Entry {
    let data = Bytes::from(vec![index as u8 | 1; len]);
    let (term, index) = (Term(term), Index(index));
    Entry { term, index, entry_type: EntryType::Normal, data, context: Bytes::new() }
}

fn entries(term: u64, indices: std::ops::RangeInclusive<u64>, len: usize) -> Vec<Entry> {
    indices.map(|index| entry(term, index, len)).collect()
}

fn append(wal: &mut Wal, entries: &[Entry]) {
    wal.append(&WalBatch { entries, ..WalBatch::default() }).unwrap();
    wal.sync().unwrap();
}

struct TestLog {
    disk: Arc<dyn Disk>,
    dir: std::path::PathBuf,
    _temporary: Option<tempfile::TempDir>,
}

/// Returns an empty directory on each kind of disk.
fn test_logs() -> [TestLog; 2] {
    let temporary = tempfile::tempdir().unwrap();
    let real = temporary.path().join("wal");
    RealDisk.create_dir(&real).unwrap();
    let simulated = SimDisk::new();
    simulated.create_dir(Path::new("/wal")).unwrap();
    simulated.sync_dir(Path::new("/")).unwrap();
    [
        TestLog { disk: Arc::new(RealDisk), dir: real, _temporary: Some(temporary) },
        TestLog { disk: Arc::new(simulated), dir: "/wal".into(), _temporary: None },
    ]
}

impl TestLog {
    fn options() -> WalOptions {
        WalOptions { segment_bytes: 4096, fsync: true }
    }

    fn create(&self) -> Wal {
        Wal::create(Arc::clone(&self.disk), &self.dir, wal_meta(), TestLog::options()).unwrap()
    }

    fn replay(&self, from: u64, from_term: u64) -> Result<WalReplay, WalError> {
        let disk = Arc::clone(&self.disk);
        WalReplay::open(disk, &self.dir, TestLog::options(), Index(from), Term(from_term))
    }

    fn reopen(&self, from: u64, from_term: u64) -> Result<(Wal, RecoveredLog), WalError> {
        let mut replay = self.replay(from, from_term)?;
        let log = replay.read_to_end(|_| {})?;
        Ok((replay.finish()?.0, log))
    }
}

#[test]
fn appended_entries_are_read_back() {
    for log_dir in test_logs() {
        assert!(!Wal::exists(&*log_dir.disk, &log_dir.dir).unwrap());
        assert!(matches!(log_dir.replay(0, 0), Err(WalError::Empty(_))));
        let mut wal = log_dir.create();
        let expected = entries(1, 1..=200, 100);
        for chunk in expected.chunks(7) {
            append(&mut wal, chunk);
        }
        let hard_state = HardState { term: Term(1), vote: MemberId(7), commit: Index(150) };
        wal.append(&WalBatch { hard_state: Some(hard_state), ..WalBatch::default() }).unwrap();
        wal.sync().unwrap();
        assert!(wal.stats().segments > 5 && wal.is_synced());
        drop(wal);
        let again =
            Wal::create(Arc::clone(&log_dir.disk), &log_dir.dir, wal_meta(), TestLog::options());
        assert!(matches!(again, Err(WalError::AlreadyExists(_))));

        let mut reports = Vec::new();
        let mut replay = log_dir.replay(0, 0).unwrap();
        let log = replay.read_to_end(|progress| reports.push(progress)).unwrap();
        assert_eq!((&log.entries, log.hard_state), (&expected, hard_state));
        assert!(reports.is_sorted_by_key(|progress| progress.bytes_done));
        assert_eq!(replay.progress().bytes_done, replay.progress().bytes_total);
        let (mut wal, report) = replay.finish().unwrap();
        assert_eq!((report.last_index, report.torn), (Index(200), None));
        append(&mut wal, &entries(2, 201..=201, 10));
        let (_, log) = log_dir.reopen(100, 1).unwrap();
        assert_eq!(log.entries[..100], expected[100..]);
        assert_eq!(log.entries[100], entry(2, 201, 10));
    }
}

#[test]
fn a_later_entry_replaces_its_index_and_all_after_it() {
    for log_dir in test_logs() {
        let mut wal = log_dir.create();
        append(&mut wal, &entries(1, 1..=30, 300));
        append(&mut wal, &entries(2, 11..=12, 300)); // starts in a later segment
        assert_eq!(wal.last_index(), Index(12));
        let expected = [entries(1, 1..=10, 300), entries(2, 11..=12, 300)].concat();
        drop(wal);
        assert_eq!(log_dir.reopen(0, 0).unwrap().1.entries, expected);
        // When replaying from a snapshot in the replaced range, no entry from the old term may
        // appear.
        assert_eq!(log_dir.reopen(12, 2).unwrap().1.entries, []);
        assert_eq!(log_dir.reopen(11, 2).unwrap().1.entries, expected[11..]);
    }
}

#[test]
fn release_keeps_later_entries_and_rejects_earlier_starts() {
    for log_dir in test_logs() {
        let mut wal = log_dir.create();
        let all = entries(1, 1..=100, 200);
        for chunk in all.chunks(3) {
            append(&mut wal, chunk);
        }
        let before = wal.stats();
        assert!(wal.bytes_since(Index(50)) >= 50 * 200);
        wal.release(Index(0)).unwrap();
        assert_eq!(wal.stats().segments, before.segments);
        wal.release(Index(50)).unwrap();
        assert!(wal.stats().segments < before.segments);
        assert!(wal.stats().segment_bytes < before.segment_bytes);
        drop(wal);
        let (mut wal, log) = log_dir.reopen(50, 1).unwrap();
        assert_eq!(log.entries, all[50..]);
        let error = log_dir.replay(0, 0).err().unwrap();
        assert!(matches!(error, WalError::StartsTooLate { needed: Index(1), .. }), "{error}");
        wal.release(Index(100)).unwrap();
        assert_eq!(wal.stats().segments, 1, "the open segment is kept");
        append(&mut wal, &entries(1, 101..=101, 5));
    }
}

#[test]
fn released_segments_are_reused() {
    for log_dir in test_logs() {
        let mut wal = log_dir.create();
        let all = entries(1, 1..=400, 200);
        let (mut spares, mut used) = (0, 0);
        for (chunk, snapshot) in all.chunks(20).zip(0..) {
            for entry in chunk {
                append(&mut wal, std::slice::from_ref(entry));
            }
            used += spares - wal.stats().spares;
            wal.release(Index(snapshot * 20)).unwrap();
            spares = wal.stats().spares;
        }
        assert!(used > 10 && spares > 0, "{used} used, {spares} left");
        drop(wal);
        let (wal, log) = log_dir.reopen(390, 1).unwrap();
        assert_eq!(log.entries, all[390..]);
        let files = log_dir.disk.list(&log_dir.dir).unwrap().len() as u64;
        assert_eq!(files, wal.stats().segments, "a start removes spare segments");
    }
}

#[test]
fn the_open_segment_is_prefilled_when_idle() {
    let [log_dir, _] = test_logs();
    let options = WalOptions { segment_bytes: 4 << 20, fsync: true };
    let disk = Arc::clone(&log_dir.disk);
    let mut wal = Wal::create(disk, &log_dir.dir, wal_meta(), options).unwrap();
    let all = entries(1, 1..=6, 300_000);
    append(&mut wal, &all[..1]);
    assert!(!wal.has_unfilled_space(), "the segment may not be used any further");
    append(&mut wal, &all[1..5]);
    assert!(wal.has_unfilled_space());
    while wal.has_unfilled_space() {
        wal.fill().unwrap();
    }
    let name = log_dir.disk.list(&log_dir.dir).unwrap().remove(0);
    let file = log_dir.disk.open_read_only(&log_dir.dir.join(name)).unwrap();
    assert!(file.unwritten_from(0).unwrap().is_empty());
    append(&mut wal, &all[5..]);
    assert_eq!(log_dir.reopen(0, 0).unwrap().1.entries, all);
}

#[test]
fn space_is_prefilled_under_load_only_for_small_batches() {
    for (bytes, is_filled) in [(10_000, true), (100_000, false)] {
        let [log_dir, _] = test_logs();
        let options = WalOptions { segment_bytes: 8 << 20, fsync: true };
        let disk = Arc::clone(&log_dir.disk);
        let mut wal = Wal::create(disk, &log_dir.dir, wal_meta(), options).unwrap();
        let all = entries(1, 1..=3_000_000 / bytes as u64, bytes);
        let mut fills = 0;
        for batch in all.chunks(1) {
            append(&mut wal, batch);
            if wal.is_fill_due() {
                wal.fill().unwrap();
                fills += 1;
            }
        }
        // Nothing in the first MiB, then 128 KiB at a time. Only once if the file system reports no
        // unwritten space.
        let expected = if is_filled { 1..=18 } else { 0..=0 };
        assert!(expected.contains(&fills), "{fills} fills between batches of {bytes} bytes");
        let name = log_dir.disk.list(&log_dir.dir).unwrap().remove(0);
        let file = log_dir.disk.open_read_only(&log_dir.dir.join(name)).unwrap();
        let unwritten = file.unwritten_from(0).unwrap();
        let needed = wal.stats().bytes_appended + bytes as u64;
        assert!(!is_filled || unwritten.is_empty() || unwritten.start >= needed, "{unwritten:?}");
        assert_eq!(log_dir.reopen(0, 0).unwrap().1.entries, all);
    }
}

/// The vote must survive the deletion of the segment in which it was written.
#[test]
fn the_hard_state_survives_the_release_of_its_segment() {
    for log_dir in test_logs() {
        let mut wal = log_dir.create();
        append(&mut wal, &entries(1, 1..=3, 300));
        let hard_state = HardState { term: Term(9), vote: MemberId(8), commit: Index(2) };
        wal.append(&WalBatch { hard_state: Some(hard_state), ..WalBatch::default() }).unwrap();
        append(&mut wal, &entries(9, 4..=60, 300));
        append(&mut wal, &entries(9, 61..=61, 300));
        wal.release(Index(60)).unwrap();
        assert_eq!(wal.hard_state(), hard_state);
        drop(wal);
        let (wal, log) = log_dir.reopen(60, 9).unwrap();
        assert_eq!(log.hard_state, HardState { commit: Index(60), ..hard_state });
        assert_eq!(wal.hard_state().vote, MemberId(8));
    }
}

#[test]
fn release_keeps_every_entry_after_it() {
    for log_dir in test_logs() {
        let mut wal = log_dir.create();
        let all = entries(1, 1..=60, 300);
        for entry in &all {
            append(&mut wal, std::slice::from_ref(entry));
        }
        for up_to in 0..=60 {
            wal.release(Index(up_to)).unwrap();
            let log = log_dir.replay(up_to, 1).unwrap().read_to_end(|_| {}).unwrap();
            assert_eq!(log.entries, all[up_to as usize..], "released up to {up_to}");
        }
    }
}

#[test]
fn a_large_batch_gets_a_large_segment() {
    for log_dir in test_logs() {
        let mut wal = log_dir.create();
        append(&mut wal, &entries(1, 1..=1, 10));
        let large = entries(1, 2..=4, 3_000_000);
        append(&mut wal, &large);
        append(&mut wal, &entries(1, 5..=5, 10));
        drop(wal);
        let (_, log) = log_dir.reopen(0, 0).unwrap();
        assert_eq!(log.entries.len(), 5);
        assert_eq!(log.entries[1..4], large);
    }
}

#[test]
fn an_installed_snapshot_replaces_the_log() {
    for log_dir in test_logs() {
        let mut wal = log_dir.create();
        append(&mut wal, &entries(1, 1..=20, 50));
        let mark = SnapshotMark { index: Index(500), term: Term(4), installed: true };
        wal.append(&WalBatch {
            snapshot_mark: Some(mark),
            entries: &entries(5, 501..=502, 50),
            hard_state: Some(HardState { term: Term(5), vote: MemberId(0), commit: Index(500) }),
        })
        .unwrap();
        wal.sync().unwrap();
        drop(wal);
        assert_eq!(log_dir.reopen(500, 4).unwrap().1.entries, entries(5, 501..=502, 50));
        let error = log_dir.reopen(10, 1).err().unwrap();
        assert!(matches!(error, WalError::NeedsSnapshot { index: Index(500), .. }), "{error}");
    }
}

#[test]
fn an_installed_snapshot_removes_entries_after_it() {
    for log_dir in test_logs() {
        let mut wal = log_dir.create();
        append(&mut wal, &entries(1, 1..=20, 50));
        let mark = SnapshotMark { index: Index(10), term: Term(4), installed: true };
        wal.append(&WalBatch { snapshot_mark: Some(mark), ..WalBatch::default() }).unwrap();
        assert_eq!(wal.last_index(), Index(10));
        append(&mut wal, &entries(4, 11..=12, 50));
        drop(wal);
        assert_eq!(log_dir.reopen(10, 4).unwrap().1.entries, entries(4, 11..=12, 50));
        assert_eq!(log_dir.reopen(11, 4).unwrap().1.entries, entries(4, 12..=12, 50));
    }
}

#[test]
fn a_snapshot_unknown_to_the_log_replaces_it() {
    for log_dir in test_logs() {
        let mut wal = log_dir.create();
        append(&mut wal, &entries(1, 1..=20, 50));
        drop(wal);
        // First ahead of the log, then inside it but with another term.
        for (from, from_term) in [(30, 2), (30, 3)] {
            let (wal, log) = log_dir.reopen(from, from_term).unwrap();
            assert_eq!((log.entries.len(), wal.last_index()), (0, Index(30)));
            assert_eq!(log.hard_state.commit, Index(30));
            assert_eq!(log.hard_state.term, Term(from_term));
        }
        let (mut wal, _) = log_dir.reopen(30, 3).unwrap();
        append(&mut wal, &entries(3, 31..=33, 9));
        assert_eq!(log_dir.reopen(30, 3).unwrap().1.entries, entries(3, 31..=33, 9));
    }
}

#[test]
fn an_idle_log_is_not_synced() {
    for log_dir in test_logs() {
        let mut wal = log_dir.create();
        append(&mut wal, &entries(1, 1..=3, 50));
        wal.mark_synced().unwrap();
        let stats = wal.stats();
        wal.mark_synced().unwrap();
        wal.sync().unwrap();
        wal.append(&WalBatch::default()).unwrap();
        assert_eq!(wal.stats(), stats);
    }
}

#[test]
fn batches_appended_together_need_one_write_and_one_sync() {
    for log_dir in test_logs() {
        let mut wal = log_dir.create();
        for index in 1..=8 {
            let entries = entries(1, index..=index, 20);
            wal.append(&WalBatch { entries: &entries, ..WalBatch::default() }).unwrap();
        }
        wal.sync().unwrap();
        assert_eq!((wal.stats().batches, wal.stats().syncs), (1, 1));
    }
}

#[test]
fn a_full_disk_is_reported_and_survived() {
    let disk = SimDisk::new();
    disk.create_dir(Path::new("/wal")).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    let log_dir = TestLog { disk: Arc::new(disk.clone()), dir: "/wal".into(), _temporary: None };
    let mut wal = log_dir.create();
    append(&mut wal, &entries(1, 1..=5, 200));
    // A new segment takes four steps: sync, list, create, allocate. The third one fails.
    disk.fail_at(disk.steps() + 1, InjectedFault::NoSpace);
    let large = entries(1, 6..=20, 200);
    let error = wal.append(&WalBatch { entries: &large, ..WalBatch::default() }).unwrap_err();
    assert!(error.is_no_space() && matches!(error, WalError::NoSpace(_)), "{error}");
    append(&mut wal, &entries(1, 6..=6, 10)); // small entries still fit
    append(&mut wal, &entries(1, 7..=20, 200)); // there is space again
    disk.crash(Crash::LoseAll);
    assert_eq!(log_dir.reopen(0, 0).unwrap().1.entries.len(), 20);
}

#[test]
fn without_fsync_only_new_segments_are_synced() {
    let disk = SimDisk::new();
    disk.create_dir(Path::new("/wal")).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    let options = WalOptions { segment_bytes: 4096, fsync: false };
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut wal = Wal::create(Arc::clone(&shared), Path::new("/wal"), wal_meta(), options).unwrap();
    append(&mut wal, &entries(1, 1..=3, 50));
    wal.mark_synced().unwrap();
    append(&mut wal, &entries(1, 4..=6, 50));
    assert_eq!(wal.stats().syncs, 0);
    disk.crash(Crash::Random { seed: 8 });
    let replay = WalReplay::open(shared, Path::new("/wal"), options, Index(0), Term(0)).unwrap();
    replay.finish().expect("at worst a torn tail");
}

#[test]
#[should_panic(expected = "does not follow")]
fn a_gap_in_the_log_panics() {
    let [_, log_dir] = test_logs();
    let mut wal = log_dir.create();
    append(&mut wal, &entries(1, 1..=3, 50));
    append(&mut wal, &entries(1, 5..=5, 50));
}
