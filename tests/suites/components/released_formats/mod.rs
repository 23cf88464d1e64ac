//! Checks data written by release 0.1.0. These encodings are still in use, so this version must
//! read all of it and write identical bytes.
//!
//! `tests/golden/README.md` describes how the files were generated.

mod commands;
mod frames;

use std::{collections::BTreeSet, fmt::Write as _, path::Path, sync::Arc};

use bytes::Bytes;
use callboard::{
    actors::raft_node::conf_change::entry_of,
    command::{AuthChange, Command, MemberChange, Proposal, V2AuthChange, V2Op, V3Op},
    storage::{
        disk::Disk,
        mvcc::{State, codec},
        sim_disk::SimDisk,
        snapshot::SnapshotReader,
        state_file,
    },
    wire::{
        Decoder, PeerFrame,
        check::check_message,
        encode,
        snapshot_chunk::{self, ChunkDecoder, UploadFrame},
    },
};
use test_support::released;

use self::commands::{CLUSTER, N1, Step};

const DIR: &str = "/snapshots";

/// Returns the name of the golden command of this kind.
///
/// Before you add a kind here, add its bytes to `tests/golden/formats/commands-v1`.
fn golden_command(command: &Command) -> &'static str {
    match command {
        Command::V2(write) => match write.op {
            V2Op::Set(_) => "v2-set",
            V2Op::Create(_) => "v2-create",
            V2Op::CreateInOrder(_) => "v2-create-in-order",
            V2Op::Update(_) => "v2-update",
            V2Op::CompareAndSwap { .. } => "v2-swap-if-value",
            V2Op::Delete { .. } => "v2-delete",
            V2Op::CompareAndDelete(_) => "v2-delete-if-value",
        },
        Command::Expire { .. } => "v2-expire",
        Command::Compact { .. } => "compact",
        Command::PublishMember { .. } => "publish-member",
        Command::Members(MemberChange::Add { .. }) => "member-add",
        Command::Members(MemberChange::Promote { .. }) => "member-promote",
        Command::Members(MemberChange::Remove { .. }) => "member-remove",
        Command::Members(MemberChange::Update { .. }) => "member-update",
        Command::RaiseClusterVersion => "raise-cluster-version",
        Command::RaiseClusterVersionV0_10 => "raise-cluster-version-0.10",
        Command::RaiseClusterVersionV0_11 => "raise-cluster-version-0.11",
        Command::Trial(_) => "trial-open",
        Command::RevokeToken { .. } => "revoke-token",
        Command::Track { .. } => "track-start",
        Command::DiscardFromLargest { .. } => "discard-from-largest",
        Command::Checkpoint => "checkpoint",
        Command::RaiseRevision { .. } => "raise-revision",
        Command::Alarm { .. } => "alarm-no-space",
        Command::V3(write) => match &write.op {
            V3Op::Put(_) => "v3-put",
            V3Op::DeleteRange(_) => "v3-delete",
            V3Op::Txn(_) => "v3-txn-all-comparisons",
            V3Op::Compact { .. } => "v3-compact",
            V3Op::LeaseGrant { .. } => "v3-lease-grant",
            V3Op::LeaseRevoke { .. } => "v3-lease-revoke",
            V3Op::LeaseExpire { .. } => "v3-lease-expire",
            V3Op::LeaseCheckpoint { .. } => "v3-lease-checkpoint",
            V3Op::Auth(change) => golden_auth_change(change),
            V3Op::ReleaseContender { .. } => "v3-leave",
        },
    }
}

fn golden_auth_change(change: &AuthChange) -> &'static str {
    match change {
        AuthChange::Enable => "v3-auth-enable",
        AuthChange::Disable => "v3-auth-disable",
        AuthChange::UserAdd { .. } => "v3-user-add",
        AuthChange::UserDelete { .. } => "v3-user-delete",
        AuthChange::UserChangePassword { .. } => "v3-user-change-password",
        AuthChange::UserGrantRole { .. } => "v3-user-grant-role",
        AuthChange::UserRevokeRole { .. } => "v3-user-revoke-role",
        AuthChange::RoleAdd { .. } => "v3-role-add",
        AuthChange::RoleDelete { .. } => "v3-role-delete",
        AuthChange::RoleGrantPermission { .. } => "v3-role-grant-read",
        AuthChange::RoleRevokePermission { .. } => "v3-role-revoke",
        AuthChange::Login { .. } => "v3-login",
        AuthChange::V2(V2AuthChange::Enable) => "v2-auth-enable",
        AuthChange::V2(V2AuthChange::Disable) => "v2-auth-disable",
        AuthChange::V2(V2AuthChange::PutUser(_)) => "v2-user-add",
        AuthChange::V2(V2AuthChange::DeleteUser { .. }) => "v2-user-delete",
        AuthChange::V2(V2AuthChange::PutRole(_)) => "v2-role-add",
        AuthChange::V2(V2AuthChange::DeleteRole { .. }) => "v2-role-delete",
    }
}

/// Members of both versions must reach the same state after each command.
#[test]
fn commands_are_read_and_have_the_same_effect() {
    let golden = released::values("commands.txt");
    let mut member_changes = released::values("member-changes.txt");
    let mut hashes = String::new();
    let mut names = BTreeSet::new();
    commands::apply_all(&mut |step| {
        let Step::Applied { name, proposal, state } = step else { return };
        let bytes = Bytes::from(golden[name].clone());
        assert_eq!(Proposal::decode(&bytes).expect(name), *proposal, "{name}");
        assert_eq!(rmp_serde::to_vec(proposal).unwrap(), bytes, "{name}");
        let example = Bytes::from(golden[golden_command(&proposal.command)].clone());
        let example = Proposal::decode(&example).unwrap().command;
        assert_eq!(golden_command(&example), golden_command(&proposal.command), "{name}");
        if matches!(proposal.command, Command::Members(_)) {
            let entry = entry_of(bytes.clone(), true);
            assert_eq!(Some(entry.data.to_vec()), member_changes.remove(name), "{name}");
            assert_eq!(entry.context, bytes, "{name}");
        }
        writeln!(hashes, "{name} = {:08x}", codec::digest(state)).unwrap();
        names.insert(name.to_owned());
    });
    released::assert_same_text("state-hashes.txt", &hashes);
    assert!(names.iter().eq(golden.keys()), "the file has exactly these commands");
    assert!(member_changes.is_empty(), "{member_changes:?}");
}

fn saved(state: &State) -> Vec<u8> {
    let disk = SimDisk::new();
    disk.create_dir(Path::new(DIR)).unwrap();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let meta = state_file::meta_of(state, CLUSTER, N1);
    state_file::save(&shared, Path::new(DIR), &meta, state).unwrap();
    disk.contents(&meta.name().path(Path::new(DIR))).unwrap()
}

#[test]
fn snapshots_round_trip_byte_for_byte() {
    let mut golden = released::values("snapshots.txt");
    let mut record_kinds = BTreeSet::new();
    commands::apply_all(&mut |step| {
        let Step::Snapshot { name, state } = step else { return };
        let bytes = golden.remove(name).expect(name);
        assert!(saved(state) == bytes, "{name} is encoded differently");
        let disk = SimDisk::new();
        let meta = state_file::meta_of(state, CLUSTER, N1);
        let path = meta.name().path(Path::new(DIR));
        disk.put(&path, &bytes);
        let mut reader = SnapshotReader::open(&disk, &path).unwrap();
        assert_eq!(*reader.meta(), meta, "{name}");
        let loaded = state_file::load(&mut reader, |_, _| {}).expect(name);
        assert!(saved(&loaded) == bytes, "{name} is decoded differently");
        let mut reader = SnapshotReader::open(&disk, &path).unwrap();
        while let Some(record) = reader.next().unwrap() {
            record_kinds.insert(record[1]);
        }
    });
    assert!(golden.is_empty(), "{:?}", golden.keys());
    assert!(record_kinds.into_iter().eq(1..=7), "each kind of record occurs");
}

#[test]
fn peer_frames_round_trip_byte_for_byte() {
    let mut golden = released::values("peer-frames.txt");
    for (name, frame) in frames::stream_frames() {
        let bytes = golden.remove(name).expect(name);
        let mut written = Vec::new();
        encode(&frame, &mut written);
        assert_eq!(written, bytes, "{name}");
        let mut decoder = Decoder::new(1 << 20);
        decoder.feed(bytes.into());
        assert_eq!(decoder.next(), Ok(Some(frame.clone())), "{name}");
        assert_eq!(decoder.next(), Ok(None), "{name}");
        if let PeerFrame::Raft(messages) = frame {
            for message in &messages {
                assert_eq!(check_message(message), Ok(()), "{name}");
            }
        }
    }

    let (offset, part) = (1 << 33, Bytes::from_static(b"part of a file"));
    let message = frames::snapshot_message();
    assert_eq!(check_message(&message), Ok(()));
    for (name, frame, written) in [
        (
            "upload-chunk",
            UploadFrame::Chunk { offset, bytes: part.clone() },
            snapshot_chunk::encode_chunk(offset, &part),
        ),
        (
            "upload-end",
            UploadFrame::End(Box::new(message.clone())),
            snapshot_chunk::encode_end(&message),
        ),
    ] {
        let bytes = golden.remove(name).expect(name);
        assert_eq!(written, bytes, "{name}");
        let mut decoder = ChunkDecoder::default();
        decoder.feed(&bytes);
        assert_eq!(decoder.next(), Ok(Some(frame)), "{name}");
    }
    assert!(golden.is_empty(), "{:?}", golden.keys());
}
