//! Torn writes, flipped bits and misplaced sectors. A torn tail is truncated, but nothing else is.
//! Corruption is reported as an error and never causes wrong data, a lost record or a panic. Random
//! bytes never cause a panic. `CALLBOARD_CRASH_SCALE=10` runs ten times as many cases.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use callboard::storage::disk::Disk;
use callboard::storage::frame::{self, Salt};
use callboard::storage::sim_disk::{Crash, SimDisk};
use callboard::storage::snapshot::{SnapshotName, SnapshotReader};
use callboard::storage::wal::{HardState, WalBatch, WalReplay};
use callboard::types::{Index, MemberId, Term};
use proptest::prelude::*;
use test_drivers::storage::{StorageMember, options, recover, scale, snap_dir, wal_dir};
use test_support::matrix::few_or_all;
use test_support::random::Random;

const SECTOR: usize = 512;
/// Length of the stamp at the end of each sector of the log.
const STAMP: usize = 4;

/// Returns a member after some operations, with everything on its disk synced.
fn member_after(seed: u64, operations: usize, is_marked: bool) -> StorageMember {
    let mut member = StorageMember::new(SimDisk::new(), seed);
    member.start().unwrap();
    member.run(operations).unwrap();
    member.group_commit(1).unwrap();
    if is_marked {
        member.wal.as_mut().unwrap().mark_synced().unwrap();
    }
    member.disk.crash(Crash::LoseAll);
    member
}

/// Returns the files of a directory, without spare segments.
fn files(disk: &SimDisk, dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = disk.list(dir).unwrap().into_iter().map(|name| dir.join(name));
    let paths = paths.filter(|path| path.extension().is_none_or(|extension| extension != "spare"));
    paths.map(|path| (path.clone(), disk.contents(&path).unwrap())).collect()
}

/// Recovers from the disk, which must either be rejected or contain everything acknowledged.
/// Returns whether it was rejected.
fn is_rejected_or_correct(member: &StorageMember, disk: &SimDisk, context: &str) -> bool {
    match recover(disk) {
        Err(error) => {
            let text = error.to_string();
            assert!(text.contains("/data/member/"), "{context}: does not name the file: {text}");
            true
        }
        Ok(recovered) => {
            let recovered = recovered.unwrap_or_else(|| panic!("{context}: the WAL is gone"));
            member.model.check(&recovered).unwrap_or_else(|error| panic!("{context}: {error}"));
            false
        }
    }
}

#[test]
fn a_torn_write_loses_only_itself() {
    let mut cases = 0;
    for seed in 0..few_or_all(4, 12) * scale() {
        let mut member = StorageMember::new(SimDisk::new(), seed);
        member.start().unwrap();
        member.run(5 + seed as usize % 40).unwrap();
        // The last three entries are written separately, so that only the third is torn, or in one
        // batch.
        let one_batch = seed % 2 == 0;
        let first = member.model.current().last().next();
        let entries = member.entries(first, 3);
        let before = member.wal.as_ref().unwrap().stats().bytes_appended;
        let chunks = if one_batch { 3 } else { 1 };
        for chunk in entries.chunks(chunks) {
            member.append(&WalBatch { entries: chunk, ..WalBatch::default() }).unwrap();
            member.wal.as_mut().unwrap().write().unwrap();
        }
        let written = member.wal.as_ref().unwrap().stats().bytes_appended - before;
        for bytes in 0..=written as usize {
            let disk = member.disk.fork();
            disk.crash(Crash::TornLast { bytes });
            let context = format!("seed {seed}, {bytes} of {written} bytes");
            let recovered = recover(&disk).unwrap_or_else(|e| panic!("{context}: {e}")).unwrap();
            member.model.check(&recovered).unwrap_or_else(|error| panic!("{context}: {error}"));
            // If only a part of a sector's stamp is missing, the sector may count as written or
            // not.
            if one_batch && bytes % SECTOR <= SECTOR - STAMP {
                let whole = bytes == written as usize;
                assert_eq!(
                    recovered.wal.last_index() == member.model.current().last(),
                    whole,
                    "{context}"
                );
                assert_eq!(recovered.report.torn.is_some(), !whole && bytes >= SECTOR, "{context}");
            }
            cases += 1;
        }
    }
    eprintln!("{cases} cases");
    assert!(cases > few_or_all(1_500, 5_000));
}

#[test]
fn every_flipped_bit_is_rejected_or_harmless() {
    let (mut cases, mut rejected) = (0, 0);
    for seed in 0..few_or_all(2, 4) * scale() {
        let member = member_after(seed, 25, seed % 2 == 0);
        for (path, bytes) in files(&member.disk, &wal_dir()) {
            for at in (0..bytes.len()).step_by(few_or_all(3, 1)) {
                if bytes[at] == 0 && at % 16 != 0 {
                    continue; // a sample is enough for zeros and unwritten space
                }
                let disk = member.disk.fork();
                disk.corrupt(&path, |bytes| bytes[at] ^= 1 << ((at + seed as usize) % 8));
                let context = format!("seed {seed}, byte {at} of {}", path.display());
                rejected += u32::from(is_rejected_or_correct(&member, &disk, &context));
                cases += 1;
            }
        }
    }
    eprintln!("{cases} cases, {rejected} refused");
    assert!(rejected > cases / 5);
}

#[test]
fn a_flipped_bit_in_a_snapshot_falls_back_or_is_rejected() {
    let mut member = member_after(7, 60, true);
    let snapshots = files(&member.disk, &snap_dir());
    assert!(snapshots.len() >= 2);
    member.model.snapshot_acknowledged = Index(0); // an older snapshot with the log after it is enough
    let mut fallback_count = 0;
    for (path, bytes) in &snapshots {
        for at in (0..bytes.len()).step_by(7) {
            let disk = member.disk.fork();
            disk.corrupt(path, |bytes| bytes[at] ^= 1 << (at % 8));
            let name = path.file_name().and_then(|name| name.to_str()).unwrap();
            SnapshotName::parse(name).unwrap();
            assert!(SnapshotReader::verify(&disk, path).is_err(), "byte {at}");
            fallback_count +=
                u32::from(!is_rejected_or_correct(&member, &disk, &format!("byte {at}")));
        }
    }
    assert!(fallback_count > 0);
}

#[test]
fn misplaced_and_lost_sectors_are_rejected_or_harmless() {
    let mut rejected = 0;
    for seed in 0..400 * scale() {
        let member = member_after(seed % 64, 20, true);
        let mut random = Random(seed);
        let files = files(&member.disk, &wal_dir());
        let (path, bytes) = &files[random.below(files.len() as u64) as usize];
        // Only the very last write can be lost unnoticed.
        let written = bytes.iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1;
        let last_mark = (written - 64) / 512;
        let (from, source) = &files[random.below(files.len() as u64) as usize];
        let sector = random.below(last_mark.max(1)) as usize * 512;
        if sector as u64 / 512 >= last_mark {
            continue;
        }
        let source_sector = random.below(source.len() as u64 / 512) as usize * 512;
        let disk = member.disk.fork();
        let copy = match seed % 3 {
            0 => vec![0; 512],
            _ => source[source_sector..source_sector + 512].to_vec(),
        };
        disk.corrupt(path, |bytes| bytes[sector..sector + 512].copy_from_slice(&copy));
        let context = format!("seed {seed}: {} {source_sector} to {sector}", from.display());
        rejected += u32::from(is_rejected_or_correct(&member, &disk, &context));
    }
    eprintln!("{rejected} refused");
    assert!(rejected > 50);
}

/// A case that etcd's rule for torn tails gets wrong: corruption next to a value of zeros.
#[test]
fn corruption_next_to_a_value_of_zeros_is_not_a_torn_tail() {
    for offset in 0..40 {
        let mut member = StorageMember::new(SimDisk::new(), 1);
        member.start().unwrap();
        let mut entries = member.entries(Index(1), 2);
        entries[0].data = vec![1; offset * 13].into();
        entries[1].data = vec![0; 2000].into();
        member.append(&WalBatch { entries: &entries, ..WalBatch::default() }).unwrap();
        member.sync().unwrap();
        member.disk.crash(Crash::LoseAll);
        let (path, bytes) = files(&member.disk, &wal_dir()).pop().unwrap();
        let written = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        for at in [written - 600, written - 700, written - 1500] {
            let disk = member.disk.fork();
            disk.corrupt(&path, |bytes| bytes[at] ^= 0x10);
            assert!(is_rejected_or_correct(&member, &disk, "zeros"), "offset {offset}, byte {at}");
        }
    }
}

#[test]
fn a_missing_segment_is_detected() {
    let member = member_after(5, 60, true);
    let segments = files(&member.disk, &wal_dir());
    assert!(segments.len() >= 2, "{}", segments.len());
    let mut rejected = 0;
    for (path, _) in &segments {
        let disk = member.disk.fork();
        disk.remove(path).unwrap();
        rejected += u32::from(is_rejected_or_correct(&member, &disk, &path.display().to_string()));
    }
    assert!(rejected > 0);
    let newest = segments.last().unwrap();
    member.disk.remove(&newest.0).unwrap();
    let error = recover(&member.disk).err().expect("the newest segment is gone").to_string();
    assert!(error.contains("is missing"), "{error}");
}

fn segment_name() -> PathBuf {
    wal_dir().join("0000000000000000-0000000000000001.wal")
}

fn snapshot_name() -> PathBuf {
    snap_dir().join("0000000000000001-0000000000000009.snap")
}

/// Reads the bytes as a segment and as a snapshot. Errors are fine, panics are not.
fn read_as_log_and_snapshot(segment: &[u8], snapshot: &[u8]) {
    let disk = SimDisk::new();
    disk.put(&segment_name(), segment);
    disk.put(&snapshot_name(), snapshot);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    if let Ok(mut replay) = WalReplay::open(shared, &wal_dir(), options(), Index(0), Term(0))
        && replay.read_to_end(|_| {}).is_ok()
    {
        _ = replay.finish();
    }
    _ = SnapshotReader::verify(&disk, &snapshot_name());
}

/// Returns a small valid segment and snapshot.
fn valid_files() -> (Vec<u8>, Vec<u8>) {
    let mut member = StorageMember::new(SimDisk::new(), 1);
    member.start().unwrap();
    let entries = member.entries(Index(1), 9);
    let hard_state = Some(HardState { term: Term(1), vote: MemberId(7), commit: Index(9) });
    member.append(&WalBatch { entries: &entries, hard_state, snapshot_mark: None }).unwrap();
    member.sync().unwrap();
    member.write_snapshot(Index(9), Term(1)).unwrap();
    let segment = member.disk.contents(&segment_name()).unwrap();
    (segment, member.disk.contents(&snapshot_name()).unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(400) })]

    #[test]
    fn random_bytes_never_cause_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..2000)) {
        _ = frame::decode(&bytes, Salt::new(&[1, 2]), 3);
        read_as_log_and_snapshot(&bytes, &bytes);
    }

    #[test]
    fn corrupt_files_never_cause_a_panic(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
        cut in any::<prop::sample::Index>(),
    ) {
        let (mut segment, mut snapshot) = valid_files();
        for (at, byte) in changes {
            let offset_in_file = at.index(segment.len());
            segment[offset_in_file] = byte;
            let offset_in_file = at.index(snapshot.len());
            snapshot[offset_in_file] = byte;
        }
        segment.truncate(cut.index(segment.len()) + 1);
        snapshot.truncate(cut.index(snapshot.len()) + 1);
        read_as_log_and_snapshot(&segment, &snapshot);
    }

    /// Frames with correct checksums and invalid contents, as a malicious or newer program could
    /// write them.
    #[test]
    fn invalid_records_in_valid_frames_never_cause_a_panic(
        kind in 1..9_u8,
        version in 1..3_u8,
        payload in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let (mut segment, mut snapshot) = valid_files();
        // In a segment the second frame starts in the next sector; each sector ends with a stamp of
        // 4 bytes.
        let header = u32::from_le_bytes([snapshot[4], snapshot[5], snapshot[6], snapshot[7]]);
        let after = header as usize + frame::HEADER_LEN;
        let corruption = |file: &mut Vec<u8>, salts: [Salt; 2], [offset_in_file, offset]: [usize; 2]| {
            for (offset_in_file, offset, salt) in [(0, 0, salts[0]), (offset_in_file, offset, salts[1])] {
                let mut corrupt = file.clone();
                let mut framed = Vec::new();
                let start = frame::begin(&mut framed);
                framed.extend_from_slice(&payload);
                frame::finish(&mut framed, start, kind, version, salt, offset as u64);
                let end = (offset_in_file + framed.len()).min(corrupt.len());
                corrupt[offset_in_file..end].copy_from_slice(&framed[..end - offset_in_file]);
                *file = if offset_in_file == 0 { file.clone() } else { corrupt.clone() };
                read_as_log_and_snapshot(&corrupt, &corrupt);
            }
        };
        corruption(&mut segment, [Salt::new(&[0, 1]), Salt::new(&[42, 7, 0])], [512, 508]);
        corruption(&mut snapshot, [Salt::new(&[1, 9]), Salt::new(&[42, 1, 9])], [after, after]);
        read_as_log_and_snapshot(&segment, &snapshot);
    }
}
