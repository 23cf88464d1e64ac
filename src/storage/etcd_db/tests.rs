//! Tests that exported states round-trip and that corrupt databases are rejected.

use std::{fmt::Write as _, ops::ControlFlow, path::Path};

use bytes::Bytes;
use test_support::random::Random;

use super::{
    EtcdDbError, ImportedDatabase, bucket, export, load,
    messages::{push_key, push_revision, push_value},
    name,
};
use crate::{
    command::{
        AlarmKind, AuthChange, Command, KeyRange, PasswordHash, Permission, V2Command, V2Op,
        V2Write, V3DeleteRange, V3Op, V3RequestOp, V3Txn,
    },
    storage::{
        bolt,
        mvcc::{
            Member, State,
            record::{Change, DirBefore, KeyRecord, LeaseRecord},
        },
        sim_disk::SimDisk,
        state_file::meta_of,
        test_store::{TestStore, keys, put, put_on},
        v3,
    },
    types::{ClusterId, LeaseId, MemberId, Revision, UnixNanos},
};

const PATH: &str = "/backup.db";

fn member(id: u64) -> Member {
    Member {
        id: MemberId(id),
        name: format!("m{id}"),
        peer_urls: vec![format!("http://127.0.0.1:{id}")],
        client_urls: Vec::new(),
        learner: id > 20,
    }
}

fn new_store() -> TestStore {
    TestStore { state: State::bootstrap(vec![member(7), member(16), member(300)]) }
}

/// Exports `state`, with the checksum at the end, as a client downloads it.
fn file(state: &State) -> Vec<u8> {
    let meta = meta_of(state, ClusterId(1), MemberId(7));
    let mut bytes = Vec::new();
    let sum = export(&meta, state, |chunk| {
        bytes.extend_from_slice(chunk);
        ControlFlow::Continue(())
    });
    bytes.extend_from_slice(&sum.expect("the sink does not break"));
    bytes
}

fn read(bytes: &[u8]) -> Result<ImportedDatabase, EtcdDbError> {
    let disk = SimDisk::new();
    disk.put(Path::new(PATH), bytes);
    let time = UnixNanos(5_000_000_000);
    load(&disk, Path::new(PATH), time)
}

fn version(record: &KeyRecord) -> String {
    let (key, value) = (record.key().escape_ascii(), record.value());
    let (created, modified) = (record.create_revision, record.mod_revision);
    let (version, lease, sub) = (record.version, record.lease, record.sub());
    format!(
        "{key}={}:{:?} {created} {modified}.{sub} {version} {lease}",
        value.len(),
        value.first()
    )
}

fn change(change: &Change) -> String {
    let side = |side: &Option<KeyRecord>| side.as_ref().map(version);
    format!("{:?} -> {:?}", side(&change.before), side(&change.after))
}

/// Describes everything about a state that a database preserves. That excludes revision timestamps
/// and the lease expiry of old versions, which the import can only estimate.
fn describe(state: &State) -> String {
    let mut text = format!("{} {}\n", state.applied_index, state.applied_term);
    _ = writeln!(text, "{} after {}", state.revision, state.compacted);
    _ = writeln!(text, "{:?} {:?} {:?}", state.membership, state.alarms, state.auth);
    _ = writeln!(text, "{:?}\n{:?}\n{:?}", state.leases, state.dirs, state.attached);
    _ = writeln!(text, "{} {}", state.live_bytes, state.history_bytes);
    for key in &state.keys {
        let has_end = state.lease(key.lease).is_some_and(|lease| !lease.is_v3());
        _ = writeln!(text, "{} {:?}", version(key), has_end.then_some(key.expires));
    }
    for made in state.history_from(Revision(0)) {
        _ = writeln!(text, "{} {:?} {}", made.revision, made.action, made.refresh);
        for it in &made.changes {
            _ = writeln!(text, "  {}", change(it));
        }
        if let Some(dir) = &made.dir {
            let before = dir.before.as_ref().map(|before| match before {
                DirBefore::Dir(dir) => format!("{dir:?}"),
                DirBefore::File(file) => version(file),
            });
            _ = writeln!(
                text,
                "  {:?} {:?} {:?} {before:?}",
                dir.path, dir.after, dir.removed_dirs
            );
        }
    }
    text
}

fn v2(store: &mut TestStore, path: &str, op: V2Op) {
    store.apply(Command::V2(V2Command { path: path.as_bytes().to_vec(), op, caller: None }));
}

/// Applies a random operation, which may fail.
fn step(store: &mut TestStore, random: &mut Random) {
    let key = format!("/{}/{}", random.pick(&["a", "b", "c"]), random.below(9));
    let dir = key[..2].to_owned();
    let lease = 1 + random.below(4) as i64;
    let value = "v".repeat(random.pick(&[0, 3, 70, 5000]) * random.index(4));
    let ttl = random.pick(&[None, Some(60)]);
    let write = |dir| V2Write { dir, value: Bytes::from_static(b"v2"), ttl, ..V2Write::default() };
    match random.next() % 14 {
        0..4 => _ = store.put(&key, &value),
        4 => _ = store.grant(if lease == 4 { -1 } else { lease }),
        5 => _ = store.put_on(&key, lease),
        6 => _ = store.revoke(lease),
        7 => _ = store.delete(&key),
        8 => _ = store.delete("/a/0../a/5"),
        9 => v2(store, &key, V2Op::Set(write(false))),
        10 => v2(store, &key, V2Op::Create(write(true))),
        11 => v2(store, &dir, V2Op::Delete { dir: true, recursive: true }),
        12 => {
            let (one, other) = (put("x", &value), put_on(&key, 0));
            let delete = V3DeleteRange { keys: keys("/b/..x"), prev_kv: false };
            let success = vec![
                V3RequestOp::Put(one),
                V3RequestOp::Put(other),
                V3RequestOp::DeleteRange(delete),
            ];
            store.v3(V3Op::Txn(V3Txn { success, ..V3Txn::default() }));
        }
        _ => {
            let (from, to) = (store.state.compacted.0, store.state.revision.0);
            _ = store.compact((from + random.next() % (to - from + 1)) as i64);
        }
    }
}

#[test]
fn exported_states_are_imported_unchanged() {
    for seed in 0..60 {
        let mut random = Random(seed);
        let mut store = new_store();
        for _ in 0..random.below(150) {
            step(&mut store, &mut random);
        }
        let bytes = file(&store.state);
        let loaded = read(&bytes).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let meta = meta_of(&store.state, ClusterId(1), MemberId(7));
        assert!(!loaded.is_from_etcd && loaded.meta == meta, "seed {seed}");
        // Versions that are compacted but not yet freed are not exported.
        store.state.free_compacted(usize::MAX);
        assert_same_lines(&describe(&loaded.state), &describe(&store.state), seed);
        let again = file(&loaded.state);
        let keys = |bytes: &[u8]| read(bytes).map(|loaded| describe(&loaded.state)).unwrap();
        assert_same_lines(&keys(&again), &keys(&bytes), seed);
    }
}

/// Compares two long texts line by line, to show only the first difference.
fn assert_same_lines(found: &str, expected: &str, seed: u64) {
    for (found, expected) in found.lines().zip(expected.lines()) {
        assert_eq!(found, expected, "seed {seed}");
    }
    assert_eq!(found.len(), expected.len(), "seed {seed}");
}

/// Returns a store with users, roles, alarms, leases and directories.
fn full_store() -> TestStore {
    let mut store = new_store();
    store.put("a", "1");
    assert!(store.grant(77).is_ok() && store.put_on("b", 77).is_ok());
    v2(&mut store, "/d", V2Op::Create(V2Write { dir: true, ttl: Some(9), ..V2Write::default() }));
    store.v2_set("/f", 60);
    store.delete("a");
    assert!(store.compact(3).is_ok());
    let (root, apps) = (|| "root".to_owned(), || "apps".to_owned());
    let hash = Some(PasswordHash("$2a$".to_owned()));
    let permission = |key: &str, read| Permission { keys: keys(key), read, write: !read };
    for change in [
        AuthChange::UserAdd { name: root(), password_hash: hash },
        AuthChange::UserGrantRole { user: root(), role: root() },
        AuthChange::RoleAdd { name: apps() },
        AuthChange::RoleGrantPermission { name: apps(), permission: permission("b..", true) },
        AuthChange::RoleGrantPermission { name: apps(), permission: permission("a", false) },
        AuthChange::UserAdd { name: "cert".to_owned(), password_hash: None },
        AuthChange::UserGrantRole { user: "cert".to_owned(), role: apps() },
        AuthChange::Enable,
    ] {
        assert!(store.v3(V3Op::Auth(change)).result.is_ok());
    }
    let (member, kind) = (MemberId(16), AlarmKind::NoSpace);
    store.apply(Command::Alarm { member, kind, raised: true });
    store
}

#[test]
fn deletions_of_the_compacted_revision_are_kept() {
    let mut store = new_store();
    for key in ["a", "b", "c"] {
        store.put(key, "1");
    }
    store.delete("b");
    store.put("d", "1");
    store.compact(5).unwrap();
    let state = read(&file(&store.state)).unwrap().state;
    let changes = &state.compacted_record().unwrap().changes;
    let changes: Vec<_> = changes.iter().map(|it| (it.key(), it.after.is_some())).collect();
    assert_eq!(changes, [(&b"b"[..], false)]);
}

/// Returns a database of etcd that is compacted at revision 3, and has kept these changes of it.
fn database_with_compacted_changes(state: &State, subs: &[u32]) -> Vec<u8> {
    let mut mark = Vec::new();
    push_revision(&mut mark, Revision(3), 0);
    let mut bytes = Vec::new();
    let written = bolt::write(
        |writer| {
            writer.bucket(bucket::KEY, |rows| {
                let is_kept =
                    |row: &v3::RevisionRow<'_>| row.revision.0 > 2 && subs.contains(&row.sub);
                v3::later_rows(state).filter(is_kept).try_for_each(|row| {
                    let (mut key, mut value) = (Vec::new(), Vec::new());
                    push_key(&mut key, &row);
                    push_value(&mut value, &row);
                    rows.put(&key, &value)
                })
            })?;
            writer.bucket(bucket::META, |meta| meta.put(name::TO_COMPACT, &mark))
        },
        &mut |chunk| {
            bytes.extend_from_slice(chunk);
            ControlFlow::Continue(())
        },
    );
    assert!(written.is_continue());
    bytes
}

#[test]
fn a_compacted_revision_cannot_be_watched_if_it_may_lack_deletions() {
    let mut store = new_store();
    let delete = V3DeleteRange { keys: keys("a..c"), ..V3DeleteRange::default() };
    for success in [
        vec![V3RequestOp::Put(put("a", "1")), V3RequestOp::Put(put("b", "1"))],
        vec![V3RequestOp::Put(put("c", "1")), V3RequestOp::DeleteRange(delete)],
    ] {
        assert!(store.v3(V3Op::Txn(V3Txn { success, ..V3Txn::default() })).result.is_ok());
    }
    for (subs, oldest) in [(&[0, 1, 2][..], 3), (&[0], 4), (&[0, 2], 4), (&[], 4)] {
        let state = read(&database_with_compacted_changes(&store.state, subs)).unwrap().state;
        assert_eq!(state.oldest_watchable(), Revision(oldest), "{subs:?}");
        let exported = read(&file(&state)).unwrap().state;
        assert_eq!(exported.oldest_watchable(), Revision(oldest), "{subs:?}, exported");
    }
    store.compact(2).unwrap();
    assert_eq!(read(&file(&store.state)).unwrap().state.oldest_watchable(), Revision(2));
}

#[test]
fn users_alarms_and_directories_are_imported_unchanged() {
    let store = full_store();
    let loaded = read(&file(&store.state)).unwrap();
    let mut state = store.state;
    state.free_compacted(100);
    assert_same_lines(&describe(&loaded.state), &describe(&state), 0);
}

/// etcd increments the transaction ID as soon as it opens a database for writing.
#[test]
fn database_opened_by_etcd_is_imported_as_an_etcd_database() {
    let store = full_store();
    let mut bytes = file(&store.state);
    bytes.truncate(bytes.len() - 32);
    let later = 2u64;
    bytes[64..72].copy_from_slice(&later.to_le_bytes());
    let sum = bytes[16..72].iter().fold(0xcbf2_9ce4_8422_2325u64, |sum, &byte| {
        (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    bytes[72..80].copy_from_slice(&sum.to_le_bytes());
    let loaded = read(&bytes).unwrap();
    let (state, before) = (loaded.state, store.state);
    assert!(loaded.is_from_etcd);
    assert_eq!((loaded.meta.cluster_id, loaded.meta.member_id), (ClusterId(0), MemberId(0)));
    assert_eq!((state.revision, state.compacted), (before.revision, before.compacted));
    assert_eq!(state.members(), []);
    assert_eq!((state.dirs.len(), state.alarms.len()), (0, 0));
    let versions = |state: &State| state.keys.iter().map(version).collect::<Vec<_>>();
    assert_eq!(versions(&state), versions(&before));
    // A key's v2 TTL becomes a v3 lease; a directory's TTL is lost.
    let leases: Vec<&LeaseRecord> = state.leases().map(|lease| &**lease).collect();
    assert!(leases.iter().all(|lease| lease.is_v3()), "{leases:?}");
    assert_eq!(leases.len(), 2, "{leases:?}");
    assert_eq!(leases[0].expires, UnixNanos(65_000_000_000));
    let on_lease: Vec<&Bytes> = state.keys_of_lease(LeaseId(77)).collect();
    assert_eq!(on_lease, ["b"]);
    let role = &state.auth().roles()["apps"];
    assert_eq!(role.permissions, before.auth().roles()["apps"].permissions);
    assert_eq!(role.v3_grants.len(), 2, "no permission is a v2 pattern");
    assert!(state.auth().enabled());
    let may = |state: &State, user: &str, keys: &KeyRange| {
        let permissions = state.auth().permissions_of(user, state.auth().revision()).unwrap();
        (permissions.may_read(keys), permissions.may_write(keys))
    };
    for user in ["root", "cert"] {
        for range in ["a", "b", "c..d", "a..b"] {
            assert_eq!(may(&state, user, &keys(range)), may(&before, user, &keys(range)));
        }
    }
}

/// Returns an etcd database that holds `state`, as written by `etcdutl snapshot restore
/// --bump-revision --mark-compacted`.
fn database_with_bumped_revision(state: &State, by: u64) -> Vec<u8> {
    let mut mark = Vec::new();
    push_revision(&mut mark, Revision(state.revision.0 + by), 0);
    let mut bytes = Vec::new();
    let written = bolt::write(
        |writer| {
            writer.bucket(bucket::KEY, |rows| {
                let (mut key, mut value) = (Vec::new(), Vec::new());
                for row in v3::later_rows(state) {
                    key.clear();
                    value.clear();
                    push_key(&mut key, &row);
                    push_value(&mut value, &row);
                    rows.put(&key, &value)?;
                }
                rows.put(&mark, b"")
            })?;
            writer.bucket(bucket::META, |meta| meta.put(name::TO_COMPACT, &mark))
        },
        &mut |chunk| {
            bytes.extend_from_slice(chunk);
            ControlFlow::Continue(())
        },
    );
    assert!(written.is_continue());
    bytes
}

/// After a restore with a bumped revision, clients that watched the lost cluster never see a
/// revision reused.
#[test]
fn revision_bumped_by_etcdutl_is_imported() {
    for deleted_last in [false, true] {
        let mut store = new_store();
        store.put("a", "1");
        store.put("a", "2");
        store.put("b", "1");
        if deleted_last {
            store.delete("b");
        }
        let before = store.state.revision.0;
        let loaded = read(&database_with_bumped_revision(&store.state, 1_000_000)).unwrap();
        assert!(loaded.is_from_etcd);
        let mut after = TestStore { state: loaded.state };
        let revision = Revision(before + 1_000_000);
        assert_eq!((after.state.revision, after.state.compacted), (revision, revision));
        let versions = |state: &State| state.keys.iter().map(version).collect::<Vec<_>>();
        assert_eq!(versions(&after.state), versions(&store.state));
        assert_eq!(after.state.history_from(Revision(0)).count(), 0, "a watch begins after it");
        after.put("a", "3");
        assert_eq!(after.state.revision, revision.next());
        assert_eq!(after.state.key(b"a").map(|key| key.version), Some(3));
        // The result can be exported and imported again.
        let again = read(&file(&after.state)).unwrap().state;
        assert_eq!((again.revision, again.compacted), (revision.next(), revision));
    }
}

#[test]
fn corruption_is_rejected_or_has_no_effect() {
    let store = full_store();
    let bytes = file(&store.state);
    let whole = describe(&read(&bytes).unwrap().state);
    for at in (0..bytes.len()).step_by(211) {
        let mut corrupt = bytes.clone();
        corrupt[at] ^= 1 << (at % 8);
        assert!(read(&corrupt).is_err(), "byte {at}");
    }
    for len in (0..bytes.len()).rev().step_by(97) {
        if let Ok(loaded) = read(&bytes[..len]) {
            assert_eq!(describe(&loaded.state), whole, "truncated to {len}");
        }
    }
    // A database file copied from disk has no checksum, so corruption can go undetected. It must
    // not cause a panic.
    let bytes = &bytes[..bytes.len() - 32];
    assert_eq!(describe(&read(bytes).unwrap().state), whole, "without the checksum");
    for at in (0..bytes.len()).filter(|&at| bytes[at] != 0) {
        for flip in [1, 0x80] {
            let mut corrupt = bytes.to_vec();
            corrupt[at] ^= flip;
            _ = read(&corrupt);
        }
    }
}
