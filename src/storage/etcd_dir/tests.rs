//! Loads data directories written by etcd 2.3, 3.4 and 3.5. All three received the same requests,
//! covering every kind of change, with a snapshot every 40 entries. `expected.txt` is what each
//! etcd returned at the end.

use std::{fmt::Write as _, io::Read as _, ops::ControlFlow, path::Path};

use super::*;
use crate::{
    storage::{
        etcd_db::{self, ImportedDatabase},
        mvcc::{State, codec},
        sim_disk::SimDisk,
        state_file::meta_of,
        test_store::TestStore,
    },
    types::{ClusterId, Index, MemberId, Revision, UnixNanos},
};

const NOW: UnixNanos = UnixNanos(1_798_100_000_000_000_000);

struct Golden {
    version: &'static str,
    log: &'static [u8],
    old_snapshot: &'static [u8],
    new_snapshot: &'static [u8],
    expected: &'static str,
}

macro_rules! golden {
    ($version:literal, $file:literal) => {
        include_bytes!(concat!("../../../tests/golden/formats/etcd-v2/", $version, "/", $file))
    };
    ($version:literal) => {
        Golden {
            version: $version,
            log: golden!($version, "log.wal.gz"),
            old_snapshot: golden!($version, "old.snap.gz"),
            new_snapshot: golden!($version, "new.snap.gz"),
            expected: include_str!(concat!(
                "../../../tests/golden/formats/etcd-v2/",
                $version,
                "/expected.txt"
            )),
        }
    };
}

const GOLDEN: [Golden; 3] = [golden!("2.3"), golden!("3.4"), golden!("3.5")];
const OLD: &str = "snap/0000000000000002-0000000000000029.snap";
const NEW: &str = "snap/0000000000000002-000000000000007b.snap";
const LOG: &str = "wal/0000000000000000-0000000000000000.wal";

fn unzip(bytes: &[u8]) -> Vec<u8> {
    let mut unzipped = Vec::new();
    flate2::read::GzDecoder::new(bytes).read_to_end(&mut unzipped).unwrap();
    unzipped
}

/// Loads a member with these files.
fn load_files(files: &[(&str, &[u8])]) -> Result<ImportedDatabase, EtcdDirError> {
    // The simulated disk has no directories.
    load(&disk_with(files), Path::new("/etcd/member"), NOW)
}

fn disk_with(files: &[(&str, &[u8])]) -> SimDisk {
    let disk = SimDisk::new();
    for (name, bytes) in files {
        disk.put(&Path::new("/etcd/member").join(name), bytes);
    }
    disk
}

/// Describes a state in the format of `expected.txt`.
fn describe(state: &State) -> String {
    let mut lines: Vec<(String, String)> = Vec::new();
    let time = |time: UnixNanos| {
        let time = jiff::Timestamp::from_nanosecond(time.0.into()).unwrap();
        if time == jiff::Timestamp::UNIX_EPOCH { String::new() } else { format!(" {time}") }
    };
    for key in &state.keys {
        let path = String::from_utf8(key.key().to_vec()).unwrap();
        let value = serde_json::to_string(std::str::from_utf8(key.value()).unwrap()).unwrap();
        let (created, modified) = (key.create_revision, key.mod_revision);
        lines.push((path, format!("{value} {created} {modified}{}", time(key.expires))));
    }
    for dir in &state.dirs {
        let path = String::from_utf8(dir.path.to_vec()).unwrap();
        let (created, modified) = (dir.create_revision, dir.mod_revision);
        lines.push((path, format!("dir {created} {modified}{}", time(dir.expires))));
    }
    lines.sort();
    let mut text = format!("index {}\n", state.revision);
    for (path, node) in lines {
        _ = writeln!(text, "{path} {node}");
    }
    text
}

#[test]
fn any_snapshot_yields_the_same_data() {
    for golden in GOLDEN {
        let [log, old, new] = [golden.log, golden.old_snapshot, golden.new_snapshot].map(unzip);
        let broken = (NEW, &new[..new.len() - 1]);
        let (log, old, new) = ((LOG, &log[..]), (OLD, &old[..]), (NEW, &new[..]));
        let version = golden.version;
        for (name, files, compacted) in [
            ("the log alone", vec![log], 0),
            ("an old snapshot", vec![log, old], 40),
            ("the newest snapshot", vec![log, old, new], 104),
            ("a corrupt snapshot", vec![log, old, broken], 40),
        ] {
            let loaded = load_files(&files).unwrap();
            assert_eq!(describe(&loaded.state), golden.expected, "etcd {version}: {name}");
            let [guest] = &loaded.notices[..] else { panic!("{:?}", loaded.notices) };
            assert!(guest.contains(r#"without credentials may read ["/*"] and write []"#));
            let found = loaded.state.compacted.0;
            assert!(found <= compacted && (found > 0) == (compacted > 0), "{version}: {found}");
            assert_eq!(loaded.state.leases().count(), 12, "a lease for each TTL");
            let mut loader = codec::Loader::default();
            codec::encode(&loaded.state, |record| loader.push(record)).unwrap();
            assert_eq!(describe(&loader.finish().unwrap()), golden.expected);
        }
    }
}

/// A client that was watching for changes can resume after the restore.
#[test]
fn changes_after_the_snapshot_are_in_the_history() {
    let golden = &GOLDEN[1];
    let (log, old) = (unzip(golden.log), unzip(golden.old_snapshot));
    let state = load_files(&[(LOG, &log[..]), (OLD, &old[..])]).unwrap().state;
    let events: Vec<String> = state
        .history_from(Revision(0))
        .flat_map(|record| {
            record.v2_events().map(move |part| {
                let path = String::from_utf8_lossy(record.path_of(part));
                format!("{} {} {path}", record.revision, record.action.name())
            })
        })
        .collect();
    for expected in [
        "72 set /dir3/sub/file",
        "73 update /dir3/sub/file",
        "74 compareAndSwap /file3",
        "76 create /queue/00000000000000000076",
        "81 delete /gone3",
        "83 compareAndDelete /gone3",
        "93 update /renewed3",
        "99 expire /short3",
        "100 expire /shortdir3",
        "104 set /last",
    ] {
        assert!(events.iter().any(|event| event == expected), "{expected} in {events:#?}");
    }
    assert_eq!(state.history_from(Revision(0)).count() as u64, 104 - state.compacted.0);
}

#[test]
fn users_and_roles_keep_their_passwords_and_permissions() {
    for golden in GOLDEN {
        let state = load_files(&[(LOG, &unzip(golden.log)[..])]).unwrap().state;
        let auth = state.auth();
        assert!(auth.enabled());
        assert_eq!(auth.users().keys().collect::<Vec<_>>(), ["ann", "root"]);
        assert_eq!(auth.roles().keys().collect::<Vec<_>>(), ["app", "guest"]);
        let hash = auth.users()["ann"].password_hash.as_ref().unwrap();
        assert!(bcrypt::verify("annpass", &hash.0).unwrap());
        let ann = auth.permissions_of("ann", auth.revision()).unwrap();
        assert!(ann.may_write_key(b"/dir1/x") && ann.may_read_key(b"/file1"));
        assert!(!ann.may_write_key(b"/file1") && !ann.may_read_key(b"/file2"));
        let root = auth.permissions_of("root", auth.revision()).unwrap();
        assert!(root.may_write_key(b"/any"));
        let guest = auth.permissions_of_role("guest");
        assert!(guest.may_read_key(b"/any") && !guest.may_write_key(b"/any"));
    }
}

#[test]
fn the_index_of_a_backup_is_raised() {
    let log = unzip(golden!("3.4", "backup.wal.gz"));
    let loaded = load_files(&[(LOG, &log[..]), (NEW, &unzip(GOLDEN[1].new_snapshot)[..])]).unwrap();
    let expected = GOLDEN[1].expected.replace("index 104", "index 1104");
    assert_eq!(describe(&loaded.state), expected);
    assert!(loaded.notices[0].contains("the index is raised by 1000"), "{:?}", loaded.notices);
}

#[test]
fn both_stores_of_a_member_are_restored() {
    let mut v3 = TestStore::new();
    v3.put("v3", "1");
    v3.state.applied_index = Index(1000);
    let (meta, mut database) = (meta_of(&v3.state, ClusterId(1), MemberId(1)), Vec::new());
    etcd_db::export(&meta, &v3.state, |bytes| {
        database.extend_from_slice(bytes);
        ControlFlow::Continue(())
    });
    let files = [(LOG, &unzip(GOLDEN[2].log)[..]), ("snap/db", &database[..])];
    let loaded = load_files(&files).unwrap();
    assert_eq!((loaded.state.revision, loaded.state.compacted), (Revision(101), Revision(101)));
    assert!(loaded.state.key(b"/last").is_some() && loaded.state.key(b"v3").is_some());
    assert_eq!(loaded.state.auth().users().len(), 2);
    let notices = loaded.notices.join("\n");
    assert!(notices.contains(" keys are from the v2 store, 1 from the v3 store\n"), "{notices}");
}

/// The v2 store has a `guest` role that may read `/*`, and the v3 store requires authentication.
#[test]
fn v2_users_get_no_access_to_protected_v3_keys() {
    let database = unzip(include_bytes!("../../../tests/golden/formats/etcd-3.5/snapshot.db.gz"));
    let files = [(LOG, &unzip(GOLDEN[2].log)[..]), ("snap/db", &database[..])];
    assert!(load_files(&files).unwrap_err().to_string().contains("--allow-incomplete"));
    let loaded = load_incomplete(&disk_with(&files), Path::new("/etcd/member"), NOW).unwrap();
    assert!(loaded.state.key(b"/last").is_some() && loaded.state.key(b"leased").is_none());
    assert!(loaded.notices[0].starts_with("the v3 store is not restored: it requires auth"));
}

/// A copy taken from a running member may end anywhere, and a corrupt file must not cause a panic.
#[test]
fn truncated_log_loads_and_corrupt_log_never_panics() {
    let golden = &GOLDEN[0];
    let log = unzip(golden.log);
    let mut last = Revision(1);
    for len in (0..log.len()).step_by(97) {
        let revision = load_files(&[(LOG, &log[..len])]).unwrap().state.revision;
        let is_backup = revision.0 > 1000; // before the first member is in the log
        assert!(revision >= last || is_backup, "truncated to {len}");
        last = if is_backup { last } else { revision };
    }
    assert!(last > Revision(95), "{last}");
    let end = log.iter().rposition(|&byte| byte != 0).unwrap();
    for at in (0..end).step_by(41) {
        let mut corrupt = log.clone();
        corrupt[at] ^= 1 << (at % 8);
        if let Ok(loaded) = load_files(&[(LOG, &corrupt[..])]) {
            let index = loaded.state.revision.0 % 1000;
            assert!(index == 104 || at > end - 600, "byte {at}: index {index}");
        }
    }
}

#[test]
fn other_directories_are_rejected() {
    let error = |files: &[(&str, &[u8])]| load_files(files).unwrap_err().to_string();
    assert!(error(&[]).contains("not an etcd data directory: /etcd/member/wal has no .wal"));
    assert!(error(&[("format", &b""[..])]).starts_with("this is a Callboard data directory"));
}
