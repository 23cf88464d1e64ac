//! Checks that old files remain readable. Files of each format version are stored as hex, together
//! with their decoded contents.
//!
//! `UPDATE_GOLDEN=1` writes missing files; it never changes existing ones.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use callboard::storage::disk::Disk;
use callboard::storage::sim_disk::SimDisk;
use callboard::storage::snapshot::{ConfState, SnapshotMeta, SnapshotReader, SnapshotWriter};
use callboard::storage::wal::{
    Entry, EntryType, HardState, Record, SnapshotMark, Wal, WalBatch, WalMeta, WalOptions,
    WalReplay,
};
use callboard::types::{ClusterId, Index, MemberId, Revision, Term};
use test_support::golden::{self, check_format, from_hex, to_hex};

/// Returns the length, and the bytes in hex without trailing zeros.
fn file_to_hex(bytes: &[u8]) -> String {
    let written = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    format!("length {}\n{}", bytes.len(), to_hex(&bytes[..written]))
}

fn file_from_hex(text: &str) -> Vec<u8> {
    let (length, lines) = text.split_once('\n').unwrap();
    let mut bytes = from_hex(lines);
    bytes.resize(length.strip_prefix("length ").unwrap().parse().unwrap(), 0);
    bytes
}

/// Copies the golden files in a directory to `dir` on a simulated disk.
fn load(folder: &str, dir: &Path) -> SimDisk {
    let disk = SimDisk::new();
    for entry in fs::read_dir(golden::path("formats").join(folder)).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "hex") {
            let bytes = file_from_hex(&fs::read_to_string(&path).unwrap());
            disk.put(&dir.join(path.file_stem().unwrap()), &bytes);
        }
    }
    disk
}

const DIR: &str = "/golden";

fn format_record(record: &Record) -> String {
    match record {
        Record::Entry(Entry { term, index, entry_type, data, context }) => {
            let kind = u8::from(*entry_type);
            let data = if data.len() > 60 {
                format!("{} times {:?}", data.len(), data[0])
            } else {
                format!("{data:?}")
            };
            format!("entry term {term} index {index} type {kind} data {data} context {context:?}")
        }
        Record::HardState(HardState { term, vote, commit }) => {
            format!("hard state term {term} vote {vote} commit {commit}")
        }
        Record::SnapshotMark(SnapshotMark { index, term, installed }) => {
            format!("snapshot mark index {index} term {term} installed {installed}")
        }
    }
}

/// Writes the log that was recorded for format version 1: every record kind, two segments, an entry
/// of zeros, a batch without records.
fn write_wal(disk: &SimDisk) {
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    disk.create_dir(Path::new(DIR)).unwrap();
    let meta = WalMeta {
        cluster_id: ClusterId(0xc0ff_ee00_c0ff_ee00),
        member_id: MemberId(0x8e9e_05c5_2164_694d),
        voters: vec![MemberId(0x8e9e_05c5_2164_694d), MemberId(2)],
        learners: vec![MemberId(3)],
    };
    let options = WalOptions { segment_bytes: 6144, fsync: true };
    let mut wal = Wal::create(shared, Path::new(DIR), meta, options).unwrap();
    let entry = |term, index, entry_type, data: &[u8]| Entry {
        term: Term(term),
        index: Index(index),
        entry_type,
        data: Bytes::copy_from_slice(data),
        context: Bytes::from_static(if index == 2 { b"context" } else { b"" }),
    };
    let vote = MemberId(0x8e9e_05c5_2164_694d);
    let hard_state = |commit| Some(HardState { term: Term(1), vote, commit: Index(commit) });
    let entries = [
        entry(1, 1, EntryType::Normal, b""),
        entry(1, 2, EntryType::ConfChange, b"add"),
        entry(1, 3, EntryType::Normal, &[0; 1500]),
    ];
    let mut append = |batch: &WalBatch<'_>| {
        wal.append(batch).unwrap();
        wal.sync().unwrap();
    };
    append(&WalBatch { entries: &entries, hard_state: hard_state(1), snapshot_mark: None });
    append(&WalBatch { entries: &[], hard_state: hard_state(3), snapshot_mark: None });
    let mark = SnapshotMark { index: Index(3), term: Term(1), installed: false };
    append(&WalBatch { snapshot_mark: Some(mark), ..WalBatch::default() });
    let replaced = [entry(2, 4, EntryType::ConfChangeV2, &[b'v'; 1200])];
    append(&WalBatch { entries: &replaced, ..WalBatch::default() });
    let mark = SnapshotMark { index: Index(500), term: Term(3), installed: true };
    append(&WalBatch { snapshot_mark: Some(mark), ..WalBatch::default() });
    wal.mark_synced().unwrap();
    wal.append(&WalBatch {
        entries: &[entry(70_000, 501, EntryType::Normal, b"last")],
        ..WalBatch::default()
    })
    .unwrap();
    wal.sync().unwrap();
}

#[test]
fn wal_version_1_stays_readable() {
    let folder = "wal-v1";
    let written = SimDisk::new();
    write_wal(&written);
    for name in written.list(Path::new(DIR)).unwrap() {
        let bytes = written.contents(&Path::new(DIR).join(&name)).unwrap();
        check_format(&format!("{folder}/{name}.hex"), &file_to_hex(&bytes));
    }
    let disk: Arc<dyn Disk> = Arc::new(load(folder, Path::new(DIR)));
    let options = WalOptions::default();
    let mut replay = WalReplay::open(disk, Path::new(DIR), options, Index(500), Term(3)).unwrap();
    let mut text = format!("{:?}\n", replay.meta());
    let mut records = Vec::new();
    while let Some(record) = replay.next().unwrap() {
        records.push(record);
    }
    assert_eq!(records.len(), 3, "a start from 500 reads only the segment with entry 500");
    let disk: Arc<dyn Disk> = Arc::new(load(folder, Path::new(DIR)));
    let mut replay = WalReplay::open(disk, Path::new(DIR), options, Index(0), Term(0)).unwrap();
    while let Some(record) = replay.next().unwrap() {
        writeln!(text, "{}", format_record(&record)).unwrap();
    }
    check_format(&format!("{folder}/records.txt"), &text);
    assert_eq!(replay.report().torn, None);
}

#[test]
fn snapshot_version_1_stays_readable() {
    let folder = "snapshot-v1";
    let written = SimDisk::new();
    written.create_dir(Path::new(DIR)).unwrap();
    let meta = SnapshotMeta {
        cluster_id: ClusterId(0xc0ff_ee00_c0ff_ee00),
        member_id: MemberId(0x8e9e_05c5_2164_694d),
        term: Term(3),
        index: Index(500),
        conf_state: ConfState {
            voters: vec![MemberId(1), MemberId(2)],
            learners: vec![MemberId(3)],
            voters_outgoing: vec![MemberId(1)],
            learners_next: vec![],
            auto_leave: true,
        },
        revision: Revision(777),
        state_version: 1,
    };
    let shared: Arc<dyn Disk> = Arc::new(written.clone());
    let mut writer = SnapshotWriter::create(shared, Path::new(DIR), &meta).unwrap();
    for record in [&b"first"[..], b"", &[0; 1200], b"last"] {
        writer.push(record).unwrap();
    }
    writer.finish().unwrap();
    let path = meta.name().path(Path::new(DIR));
    let name = path.file_name().unwrap().to_str().unwrap();
    check_format(&format!("{folder}/{name}.hex"), &file_to_hex(&written.contents(&path).unwrap()));

    let disk = load(folder, Path::new(DIR));
    let mut reader = SnapshotReader::open(&disk, &path).unwrap();
    assert_eq!(*reader.meta(), meta);
    let mut text = format!("{meta:?}\n");
    while let Some(record) = reader.next().unwrap() {
        let start = &record[..record.len().min(20)];
        writeln!(text, "{} bytes: {}", record.len(), start.escape_ascii()).unwrap();
    }
    check_format(&format!("{folder}/records.txt"), &text);
}

/// Writes a short record, `long` in parts, and another short one.
fn write_long_record(long: &[u8], part_len: usize, chunk_bytes_max: u64) -> (SimDisk, PathBuf) {
    let disk = SimDisk::new();
    disk.create_dir(Path::new(DIR)).unwrap();
    let meta = SnapshotMeta { term: Term(3), index: Index(500), ..SnapshotMeta::default() };
    let mut writer = SnapshotWriter::create(Arc::new(disk.clone()), Path::new(DIR), &meta).unwrap();
    writer.limit_chunks(chunk_bytes_max);
    writer.push(b"first").unwrap();
    let mut remaining = long.len();
    for part in long.chunks(part_len) {
        remaining -= part.len();
        writer.push_part(part, remaining as u64).unwrap();
    }
    writer.push(b"last").unwrap();
    writer.finish().unwrap();
    (disk, meta.name().path(Path::new(DIR)))
}

fn read_records(disk: &SimDisk, path: &Path) -> Vec<Vec<u8>> {
    let mut reader = SnapshotReader::open(disk, path).unwrap();
    std::iter::from_fn(|| reader.next().unwrap().map(<[u8]>::to_vec)).collect()
}

#[test]
fn a_record_that_does_not_fit_in_a_chunk_stays_readable() {
    let (folder, long) = ("snapshot-parts-v1", b"a record in three parts");
    let (written, path) = write_long_record(long, 10, 20);
    let name = path.file_name().unwrap().to_str().unwrap();
    check_format(&format!("{folder}/{name}.hex"), &file_to_hex(&written.contents(&path).unwrap()));
    assert_eq!(read_records(&load(folder, Path::new(DIR)), &path), [&b"first"[..], long, b"last"]);
}

#[test]
fn a_long_record_is_read_in_parts_and_verified() {
    let long: Vec<u8> = (0..5_000_000_u32).map(|at| (at % 251) as u8).collect();
    for chunk_bytes_max in [u64::MAX, 1000] {
        let (disk, path) = write_long_record(&long, 300_000, chunk_bytes_max);
        assert!(read_records(&disk, &path) == [&b"first"[..], &long, b"last"]);
        let bytes = disk.contents(&path).unwrap();
        for at in (0..200).chain([2_000_000]).chain(bytes.len() - 100..bytes.len()) {
            let mut file = disk.open(&path).unwrap();
            file.write_at(&[bytes[at] ^ 1], at as u64).unwrap();
            assert!(SnapshotReader::verify(&disk, &path).is_err(), "byte {at}");
            file.write_at(&bytes[at..=at], at as u64).unwrap();
        }
    }
}

/// Commands in log entries, each in the form in which it was first written.
#[test]
fn commands_version_1_stay_readable() {
    use callboard::command::{
        AuthChange, AuthInfo, Command, KeyRange, PasswordHash, Proposal, ProposalId, TokenHash,
        TrackingChange, TrialChange, TrialCommand, TrialOp, TrialWrite, V2AuthChange, V2AuthInfo,
        V2Command, V2Op, V2Permissions, V2RolePut, V2UserPut, V2Write, V3Command, V3Op, V3Put,
    };
    use callboard::types::{LeaseId, TrialId, UnixNanos};

    let v2 = |caller| {
        let write = V2Write { value: "v".into(), ttl: Some(5), ..V2Write::default() };
        Command::V2(V2Command { path: b"/a".to_vec(), op: V2Op::Set(write), caller })
    };
    let root = || AuthInfo { user: "root".to_owned(), auth_revision: 7 };
    let v3 = |caller, op| Command::V3(V3Command { caller, op });
    let auth = |change| v3(Some(root()), V3Op::Auth(AuthChange::V2(change)));
    let user = V2UserPut {
        name: "ann".to_owned(),
        password_hash: Some(PasswordHash("$2b$".to_owned())),
        roles: vec!["r".to_owned()],
        grant: Vec::new(),
        revoke: vec!["s".to_owned()],
    };
    let keys = KeyRange { key: "/a/".into(), range_end: "/a0".into() };
    let role = V2RolePut {
        name: "r".to_owned(),
        permissions: V2Permissions { read: vec![keys.clone()], write: vec![KeyRange::one("/b")] },
        grant: V2Permissions { read: Vec::new(), write: vec![keys] },
        revoke: V2Permissions::default(),
    };
    let track = |change| Command::Track { caller: Some(root()), change };
    let trial =
        |op| Command::Trial(TrialCommand { caller: Some(root()), id: TrialId(1 << 60), op });
    let put = V3Put { key: "/a".into(), value: "v".into(), lease: LeaseId(9), ..V3Put::default() };
    let change = TrialChange {
        writes: vec![TrialWrite { put, is_deletion: false, mod_revision: Revision(5) }],
        replaces: vec![TrialId(4)],
        kept_keys: vec!["/b".into()],
        is_final: false,
        keys_max: 10_000,
        bytes_max: 1 << 20,
    };
    for (name, command) in [
        ("raise-cluster-version", Command::RaiseClusterVersion),
        ("raise-cluster-version-0.10", Command::RaiseClusterVersionV0_10),
        ("raise-cluster-version-0.11", Command::RaiseClusterVersionV0_11),
        ("trial-open", trial(TrialOp::Open(change))),
        ("trial-renew", trial(TrialOp::Renew)),
        ("trial-accept", trial(TrialOp::Accept)),
        ("trial-revert", trial(TrialOp::Revert)),
        ("trial-expire", trial(TrialOp::Expire { renewals: 3, term: Term(2) })),
        ("revoke-token", Command::RevokeToken { token: TokenHash([7; 32]) }),
        ("track-start", track(TrackingChange::Start { prefix: "/a/".into(), versions: 20 })),
        ("track-stop", track(TrackingChange::Stop { prefix: "/a/".into() })),
        ("track-purge", track(TrackingChange::Purge { key: "/a/b".into() })),
        ("track-limit", track(TrackingChange::Limit { bytes: 70_000 })),
        ("discard-from-largest", Command::DiscardFromLargest { caller: Some(root()) }),
        ("v2-without-caller", v2(None)),
        ("v2-guest", v2(Some(V2AuthInfo::Guest))),
        ("v2-user", v2(Some(V2AuthInfo::User(root())))),
        ("v2-auth-enable", auth(V2AuthChange::Enable)),
        ("v2-auth-disable", auth(V2AuthChange::Disable)),
        ("v2-auth-put-user", auth(V2AuthChange::PutUser(user))),
        ("v2-auth-delete-user", auth(V2AuthChange::DeleteUser { name: "ann".to_owned() })),
        ("v2-auth-put-role", auth(V2AuthChange::PutRole(role))),
        ("v2-auth-delete-role", auth(V2AuthChange::DeleteRole { name: "r".to_owned() })),
        (
            "raise-revision",
            Command::RaiseRevision { caller: Some(root()), revision: Revision(900_000_000) },
        ),
        (
            "v3-leave",
            v3(None, V3Op::ReleaseContender { key: "n/1".into(), created: Revision(70_000) }),
        ),
    ] {
        let (id, member, time) = (ProposalId(1), MemberId(2), UnixNanos(3));
        let proposal = Proposal { id, member, time, command };
        let file = format!("commands-v1/{name}.hex");
        check_format(&file, &file_to_hex(&rmp_serde::to_vec(&proposal).unwrap()));
        let old = file_from_hex(&fs::read_to_string(golden::path("formats").join(&file)).unwrap());
        assert_eq!(rmp_serde::from_slice::<Proposal>(&old).unwrap(), proposal, "{name}");
    }
}
