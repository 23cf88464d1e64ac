//! Tests of receiving snapshots, on a simulated disk.

use std::{path::Path, sync::Arc};

use raft::eraftpb::MessageType;

use super::*;
use crate::{
    command::{Command, Proposal, ProposalId, V2Command, V2Op, V2Write},
    storage::{
        disk::Disk,
        mvcc::{Member, codec},
        sim_disk::{InjectedFault, SimDisk},
    },
    types::{MemberId, UnixNanos},
};

const CLUSTER: ClusterId = ClusterId(7);
const NONE: Index = Index(0);
const NOW: Duration = Duration::ZERO;

/// Returns the state after `index` writes.
fn state(index: u64) -> State {
    let member = |id| Member { id: MemberId(id), ..Member::default() };
    let mut state = State::new(vec![member(1), member(2)]);
    for at in 1..=index {
        let write = V2Write { value: vec![at as u8; 50_000].into(), ..V2Write::default() };
        let command = Command::V2(V2Command {
            path: format!("/k{at}").into(),
            op: V2Op::Set(write),
            caller: None,
        });
        let proposal =
            Proposal { id: ProposalId(at), member: MemberId(1), time: UnixNanos(at), command };
        state.apply(Index(at), Term(2), Some(&proposal));
    }
    state
}

/// Returns a peer's snapshot: the file, its id, the leader's message, and the state.
fn snapshot(index: u64, cluster: ClusterId) -> (Vec<u8>, SnapshotFileId, Message, State) {
    let (sim, state) = (SimDisk::new(), state(index));
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    disk.create_dir(Path::new("/peer")).unwrap();
    let meta = state_file::meta_of(&state, cluster, MemberId(1));
    state_file::save(&disk, Path::new("/peer"), &meta, &state).unwrap();
    let bytes = sim.contents(&meta.name().path(Path::new("/peer"))).unwrap();
    let mut message = Message { from: 1, to: 2, term: 3, ..Message::default() };
    message.set_msg_type(MessageType::MsgSnapshot);
    message.mut_snapshot().set_metadata(metadata_of(&meta));
    let id = SnapshotFileId { name: meta.name(), len: bytes.len() as u64, head_crc: 1 };
    (bytes, id, message, state)
}

fn uploads() -> (SimDisk, SnapshotUpload) {
    let sim = SimDisk::new();
    sim.create_dir(Path::new("/snap")).unwrap();
    let dir = SnapshotDir::new(Arc::new(sim.clone()), Path::new("/snap"));
    (sim, SnapshotUpload::new(dir, CLUSTER))
}

fn begin(uploads: &mut SnapshotUpload, id: SnapshotFileId, offset: u64) -> UploadId {
    uploads.begin(id, offset, NONE, NOW).unwrap().unwrap()
}

fn write(uploads: &mut SnapshotUpload, body: UploadId, bytes: &[u8], from: usize, to: usize) {
    for at in (from..to).step_by(70_001) {
        let chunk = Bytes::copy_from_slice(&bytes[at..to.min(at + 70_001)]);
        uploads.chunk(body, at as u64, &chunk, NOW).unwrap();
    }
}

fn names(sim: &SimDisk) -> Vec<String> {
    sim.list(Path::new("/snap")).unwrap()
}

#[test]
fn a_broken_upload_continues() {
    let (bytes, id, message, expected) = snapshot(20, CLUSTER);
    let (sim, mut uploads) = uploads();
    let first = begin(&mut uploads, id, 0);
    write(&mut uploads, first, &bytes, 0, 400_000);
    assert_eq!(uploads.progress(id, NONE).unwrap(), UploadProgress::Bytes(400_000));
    // A different file for the same snapshot restarts the upload.
    let other = SnapshotFileId { head_crc: 2, ..id };
    assert_eq!(uploads.progress(other, NONE).unwrap(), UploadProgress::Bytes(0));
    let again = uploads.begin(id, 0, NONE, NOW);
    assert!(matches!(again, Err(UploadError::Offset { expected: 400_000, found: 0 })), "{again:?}");

    let second = begin(&mut uploads, id, 400_000);
    let late = uploads.chunk(first, 400_000, &Bytes::from_static(b"x"), NOW);
    assert!(matches!(late, Err(UploadError::Superseded)), "{late:?}");
    let gap = uploads.chunk(second, 400_001, &Bytes::from_static(b"x"), NOW);
    assert!(matches!(gap, Err(UploadError::Offset { .. })), "{gap:?}");
    let early = uploads.end(second, &message, NONE);
    assert!(matches!(early, Err(UploadError::Offset { .. })), "{:?}", early.map(|_| ()));
    write(&mut uploads, second, &bytes, 400_000, bytes.len());
    assert_ne!(names(&sim), [id.name.file_name()], "the file gets its name when it is complete");
    let state = uploads.end(second, &message, NONE).unwrap().unwrap();
    assert_eq!(codec::digest(&state), codec::digest(&expected));
    assert_eq!(names(&sim), [id.name.file_name()]);

    // RaftNode did not need it. When the leader resends it, the file is already present.
    assert_eq!(uploads.progress(id, NONE).unwrap(), UploadProgress::Bytes(id.len));
    let third = begin(&mut uploads, id, id.len);
    let state = uploads.end(third, &message, NONE).unwrap().unwrap();
    assert_eq!(codec::digest(&state), codec::digest(&expected));
    assert_eq!(uploads.progress(id, Index(20)).unwrap(), UploadProgress::Have);
    assert!(uploads.begin(id, 0, Index(20), NOW).unwrap().is_none());
}

#[test]
fn a_newer_snapshot_replaces_an_older_upload() {
    let (bytes, older, _, _) = snapshot(5, CLUSTER);
    let (_, newer, _, _) = snapshot(9, CLUSTER);
    let (sim, mut uploads) = uploads();
    let first = begin(&mut uploads, older, 0);
    write(&mut uploads, first, &bytes, 0, 1000);
    begin(&mut uploads, newer, 0);
    let late = uploads.chunk(first, 1000, &Bytes::from_static(b"x"), NOW);
    assert!(matches!(late, Err(UploadError::Superseded)), "{late:?}");
    let back = uploads.begin(older, 0, NONE, NOW);
    assert!(matches!(back, Err(UploadError::Busy)), "{back:?}");
    assert_eq!(names(&sim).len(), 1);
    uploads.forget_abandoned(ABANDONED / 2);
    assert_eq!(names(&sim).len(), 1);
    uploads.forget_abandoned(ABANDONED);
    assert_eq!(names(&sim), [""; 0]);
    begin(&mut uploads, older, 0);
}

#[test]
fn stalled_upload_yields_to_an_older_snapshot() {
    let ((_, older, ..), (_, newer, ..)) = (snapshot(20, CLUSTER), snapshot(30, CLUSTER));
    let (sim, mut uploads) = uploads();
    begin(&mut uploads, newer, 0);
    assert!(uploads.begin(older, 0, NONE, NOW + STALLED).unwrap().is_some());
    assert_eq!(names(&sim).len(), 1);
}

#[test]
fn invalid_files_are_removed() {
    let (good, id, message, _) = snapshot(20, CLUSTER);
    let (foreign, foreign_id, _, _) = snapshot(20, ClusterId(8));
    let mut flipped = good.clone();
    flipped[300_000] ^= 1;
    let mut other_members = message.clone();
    other_members.mut_snapshot().mut_metadata().mut_conf_state().voters.push(3);
    let mut other_index = message.clone();
    other_index.mut_snapshot().mut_metadata().index = 21;
    for (what, bytes, id, message) in [
        ("a flipped bit", &flipped, id, &message),
        ("another cluster", &foreign, foreign_id, &message),
        ("other members", &good, id, &other_members),
        ("another index", &good, id, &other_index),
    ] {
        let (sim, mut uploads) = uploads();
        let body = begin(&mut uploads, id, 0);
        write(&mut uploads, body, bytes, 0, bytes.len());
        let ended = uploads.end(body, message, NONE).map(|_| ());
        assert!(matches!(ended, Err(UploadError::Invalid(_))), "{what}: {ended:?}");
        assert_eq!(names(&sim), [""; 0], "{what}");
        assert_eq!(uploads.progress(id, NONE).unwrap(), UploadProgress::Bytes(0), "{what}");
    }
    let (sim, mut uploads) = uploads();
    let body = begin(&mut uploads, SnapshotFileId { len: 10, ..id }, 0);
    let long = uploads.chunk(body, 0, &Bytes::from_static(b"eleven byte"), NOW);
    assert!(matches!(long, Err(UploadError::Invalid(_))), "{long:?}");
    assert_eq!(names(&sim), [""; 0]);
}

#[test]
fn a_disk_error_leaves_no_incomplete_snapshot() {
    let (bytes, id, message, _) = snapshot(10, CLUSTER);
    let mut failed = 0;
    for step in 0..30 {
        for fault in [InjectedFault::Eio, InjectedFault::NoSpace, InjectedFault::ShortWrite(10)] {
            let (sim, mut uploads) = uploads();
            sim.fail_at(sim.steps() + step, fault);
            let mut receive = || {
                let body = uploads.begin(id, 0, NONE, NOW)?.unwrap();
                for (at, chunk) in bytes.chunks(100_000).enumerate() {
                    let offset = at as u64 * 100_000;
                    uploads.chunk(body, offset, &Bytes::copy_from_slice(chunk), NOW)?;
                }
                uploads.end(body, &message, NONE)
            };
            let received = receive();
            failed += usize::from(received.is_err());
            sim.heal();
            let dir = SnapshotDir::new(Arc::new(sim.clone()), Path::new("/snap"));
            let newest = dir.newest_valid().unwrap();
            assert!(newest.invalid.is_empty(), "{step}, {fault:?}");
            assert_eq!(newest.snapshot.is_some(), received.is_ok(), "{step}, {fault:?}");
        }
    }
    assert!(failed > 15, "{failed}");
}

#[test]
fn a_state_that_does_not_fit_is_left_for_the_next_startup_only_if_it_is_intact() {
    for is_corrupt in [false, true] {
        let (mut bytes, id, message, _) = snapshot(30, CLUSTER);
        bytes[1_400_000] ^= u8::from(is_corrupt);
        let (sim, uploads) = uploads();
        let mut uploads = uploads.limited(|| false);
        let body = begin(&mut uploads, id, 0);
        write(&mut uploads, body, &bytes, 0, bytes.len());
        let error = uploads.end(body, &message, NONE).err().unwrap();
        assert_eq!(matches!(error, UploadError::NeedsRestart), !is_corrupt, "{error}");
        assert_eq!(names(&sim).contains(&id.name.file_name()), !is_corrupt);
    }
}
