//! Installs a snapshot from a peer, which replaces the state and the log. The member crashes at
//! every step, in every way that a disk can lose data. It must recover either the complete old
//! state or the complete new one (the latter if it was acknowledged), and continue from there.

use std::path::Path;

use bytes::Bytes;
use callboard::actors::snapshotter::driver::metadata_of;
use callboard::actors::snapshotter::upload::{SnapshotFileId, SnapshotUpload};
use callboard::storage::disk::Disk;
use callboard::storage::mvcc::{Member, State};
use callboard::storage::recovery::{RecentEntries, Recovered};
use callboard::storage::sim_disk::{Crash, SimDisk};
use callboard::storage::state_file;
use callboard::storage::wal::{Entry, HardState, SnapshotMark, Wal};
use callboard::types::{Index, MemberId, Term};
use raft::eraftpb::{Message, MessageType};
use test_drivers::storage::start::{self, BatchWriter, snapshot_dir};
use test_drivers::storage::{Failure, shared, wal_meta};

fn initial_state() -> State {
    let member = |id| Member { id: MemberId(id), ..Member::default() };
    State::new(vec![member(1), member(2)])
}

fn start(disk: &SimDisk) -> Result<(Recovered, Wal), Failure> {
    start::start(disk, initial_state)
}

fn entry(index: u64, term: u64) -> Entry {
    Entry { term: Term(term), index: Index(index), ..Entry::default() }
}

/// Writes a batch and acknowledges it.
fn write(
    writer: &mut BatchWriter,
    installed: Option<SnapshotMark>,
    entries: Vec<Entry>,
    (term, commit): (u64, u64),
) -> Result<(), Failure> {
    let hard_state = HardState { term: Term(term), vote: MemberId(0), commit: Index(commit) };
    writer.add(installed, entries, hard_state);
    writer.write()?;
    Ok(())
}

/// Returns the peer's snapshot after entry 20 of term 3.
fn peers_snapshot() -> (Vec<u8>, SnapshotFileId, Message) {
    let mut state = initial_state();
    for index in 1..=20 {
        state.apply(Index(index), Term(if index < 20 { 2 } else { 3 }), None);
    }
    let (sim, dir) = (SimDisk::new(), Path::new("/peer"));
    sim.create_dir(dir).unwrap();
    let meta = state_file::meta_of(&state, wal_meta().cluster_id, MemberId(1));
    state_file::save(&shared(&sim), dir, &meta, &state).unwrap();
    let bytes = sim.contents(&meta.name().path(dir)).unwrap();
    let mut message = Message { from: 1, to: 2, term: 3, ..Message::default() };
    message.set_msg_type(MessageType::MsgSnapshot);
    message.mut_snapshot().set_metadata(metadata_of(&meta));
    (
        bytes.clone(),
        SnapshotFileId { name: meta.name(), len: bytes.len() as u64, head_crc: 0 },
        message,
    )
}

/// The last acknowledged operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Acknowledged {
    Nothing,
    OwnLog,
    Snapshot,
    EntriesAfterIt,
}

/// Runs a member that has `own` log entries, 3 of them committed, then receives and installs the
/// snapshot, and then gets entries after it.
fn run_member(
    disk: &SimDisk,
    own_entries: u64,
    acknowledged: &mut Acknowledged,
) -> Result<(), Failure> {
    let (recovered, wal) = start(disk)?;
    assert_eq!(recovered.state.applied_index, Index(0));
    let mut writer = BatchWriter::new(wal, Index(0));
    let entries = (1..=own_entries).map(|index| entry(index, 1)).collect();
    write(&mut writer, None, entries, (1, 3.min(own_entries)))?;
    *acknowledged = Acknowledged::OwnLog;

    let (bytes, file_id, message) = peers_snapshot();
    let mut upload = SnapshotUpload::new(snapshot_dir(disk), wal_meta().cluster_id);
    let now = std::time::Duration::ZERO;
    let upload_id = upload.begin(file_id, 0, Index(3), now)?.expect("the snapshot is newer");
    for (at, chunk) in bytes.chunks(100).enumerate() {
        upload.chunk(upload_id, at as u64 * 100, &Bytes::copy_from_slice(chunk), now)?;
    }
    let state = upload.end(upload_id, &message, Index(3))?.expect("the snapshot is newer");
    let mark =
        SnapshotMark { index: state.applied_index, term: state.applied_term, installed: true };
    // The Snapshotter may have saved the published state before the batch with the mark is written.
    writer.engine.snapshotted(SnapshotMark { installed: false, ..mark }, mark.index)?;
    write(&mut writer, Some(mark), Vec::new(), (3, 20))?;
    *acknowledged = Acknowledged::Snapshot;
    assert_eq!(writer.engine.snapshot(), Index(20));
    writer.engine.snapshotted(SnapshotMark { installed: false, ..mark }, mark.index)?;
    write(&mut writer, None, (21..=23).map(|index| entry(index, 3)).collect(), (3, 22))?;
    *acknowledged = Acknowledged::EntriesAfterIt;
    Ok(())
}

fn check(
    disk: &SimDisk,
    own_entries: u64,
    acknowledged: Acknowledged,
    context: &str,
) -> (Recovered, Wal) {
    let (recovered, wal) = start(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
    let applied = recovered.state.applied_index.0;
    let last = applied + recovered.entries.len() as u64;
    assert!(recovered.hard_state.commit.0 >= applied, "{context}");
    if applied < 20 {
        assert!(
            acknowledged < Acknowledged::Snapshot,
            "{context}: an acknowledged snapshot is lost"
        );
        assert!(applied <= 3 && last <= own_entries, "{context}: {applied}, {last}");
        assert!(
            last == own_entries || acknowledged < Acknowledged::OwnLog,
            "{context}: {last} of {own_entries}"
        );
        assert!(recovered.entries.iter().all(|entry| entry.term == Term(1)), "{context}");
    } else {
        assert!(
            recovered.snapshot.as_ref().is_some_and(|meta| meta.index == Index(20)),
            "{context}"
        );
        assert!(recovered.hard_state.term >= Term(3), "{context}");
        assert!(last == 23 || acknowledged < Acknowledged::EntriesAfterIt, "{context}: {last}");
        // No entry of the replaced log is left.
        assert!(recovered.entries.iter().all(|entry| entry.term == Term(3)), "{context}");
    }
    // The entries retained for lagging peers end exactly at the last applied one.
    let RecentEntries { after, entries: recent } = &recovered.recent;
    assert!(recent.iter().map(|entry| entry.index.0).eq(after.0.0 + 1..=applied), "{context}");
    let term = if applied < 20 { Term(1) } else { Term(3) };
    assert!(recent.iter().all(|entry| entry.term == term), "{context}");
    assert!(applied < 20 || after.0 >= Index(20), "{context}: {after:?}");
    (recovered, wal)
}

#[test]
fn a_crash_during_install_leaves_the_old_or_the_new_state() {
    let (mut cases, mut old_count, mut new_count) = (0, 0, 0);
    // The old log ends before the snapshot, or after it with other entries.
    for own_entries in [0, 5, 20, 30] {
        let complete_run = SimDisk::new();
        run_member(&complete_run, own_entries, &mut Acknowledged::Nothing).unwrap();
        let steps = complete_run.steps();
        for step in 0..=steps {
            let mut acknowledged = Acknowledged::Nothing;
            let stopped = SimDisk::new();
            stopped.stop_at(step);
            assert_eq!(run_member(&stopped, own_entries, &mut acknowledged).is_ok(), step == steps);
            let random = (0..6).map(|n| Crash::Random { seed: step * 6 + n });
            let torn = (0..2).map(|n| Crash::Torn { seed: step * 2 + n });
            let plain = [Crash::Process, Crash::LoseAll, Crash::KeepAll];
            for crash in plain.into_iter().chain(random).chain(torn) {
                let context = format!("own {own_entries}, step {step}, {crash:?}");
                let disk = stopped.fork();
                disk.crash(crash);
                disk.heal();
                let (recovered, wal) = check(&disk, own_entries, acknowledged, &context);
                let is_new = recovered.state.applied_index >= Index(20);
                cases += 1;
                (old_count, new_count) =
                    (old_count + u64::from(!is_new), new_count + u64::from(is_new));
                // Continues from the recovered state, crashes again, and recovers that too.
                let last = recovered.state.applied_index.0 + recovered.entries.len() as u64;
                let snapshot = recovered.snapshot.map_or(Index(0), |meta| meta.index);
                let mut writer = BatchWriter::new(wal, snapshot);
                let next = last + 1;
                write(&mut writer, None, vec![entry(next, 4)], (4, next)).unwrap();
                drop(writer);
                disk.crash(Crash::LoseAll);
                let (second, _) = start(&disk).unwrap_or_else(|error| panic!("{context}: {error}"));
                assert_eq!(second.state.applied_index, Index(next), "{context}");
                assert_eq!(second.state.applied_term, Term(4), "{context}");
            }
        }
    }
    assert!(old_count > 100 && new_count > 100, "{cases} cases, {old_count} old, {new_count} new");
}
