//! Databases of etcd: Callboard reads those that etcd wrote, and etcd's tools read Callboard's
//! snapshots.

use std::{fmt::Write as _, fs, io::Read as _, ops::ControlFlow, path::Path, process::Command};

use callboard::{
    http::v3::pb::etcdserverpb::{
        HashKvRequest, HashKvResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
        SnapshotRequest, SnapshotResponse, WatchCreateRequest, WatchRequest, WatchResponse,
        watch_request::RequestUnion,
    },
    storage::{
        bolt,
        etcd_db::{self, ImportedDatabase},
        mvcc::{State, record::KeyRecord},
        sim_disk::SimDisk,
        v3,
    },
    types::{LeaseId, Revision, UnixNanos},
};
use test_support::{etcd, grpc::Grpc, http::Client, programs::callboard_command, server::Server};

fn golden(name: &str) -> Vec<u8> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/formats");
    let file = fs::read(folder.join(name)).unwrap();
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(&file[..]).read_to_end(&mut bytes).unwrap();
    bytes
}

fn load(bytes: &[u8]) -> Result<ImportedDatabase, etcd_db::EtcdDbError> {
    let (disk, path) = (SimDisk::new(), Path::new("/db"));
    disk.put(path, bytes);
    etcd_db::load(&disk, path, UnixNanos(1_000_000_000))
}

fn version(record: Option<&KeyRecord>) -> String {
    record.map_or("none".to_owned(), |record| {
        let value = match record.value() {
            value if value.len() > 100 => format!("{} bytes", value.len()),
            value => value.escape_ascii().to_string(),
        };
        let (created, modified) = (record.create_revision, record.mod_revision);
        format!("{value} ({created}, {modified}.{}, {})", record.sub(), record.version)
    })
}

fn describe(state: &State) -> String {
    let mut text = format!("revision {}, compacted {}\n", state.revision, state.compacted);
    for row in v3::compacted(state) {
        _ = writeln!(text, "kept {} = {}", row.key().escape_ascii(), version(Some(row)));
    }
    for record in state.history_from(Revision(0)) {
        for change in &record.changes {
            let (before, after) = (version(change.before.as_ref()), version(change.after.as_ref()));
            let key = change.key().escape_ascii();
            _ = writeln!(
                text,
                "{} {:?} {key}: {before} -> {after}",
                record.revision, record.action
            );
        }
    }
    text
}

/// A database written by etcd 3.5.1, with transactions, deletions, a compaction, a lease, users and
/// free pages.
#[test]
fn a_database_of_etcd_3_5_is_read() {
    let bytes = golden("etcd-3.5/snapshot.db.gz");
    let loaded = load(&bytes).unwrap();
    let state = &loaded.state;
    assert!(loaded.is_from_etcd);
    let expected = "\
revision 14, compacted 5
kept b = 2 (3, 3.0, 1)
kept a = 3 (2, 4.0, 2)
kept leased = here (5, 5.0, 1)
6 Txn c: none -> x (6, 6.0, 1)
6 Txn a: 3 (2, 4.0, 2) -> 4 (2, 6.1, 3)
6 Txn b: 2 (3, 3.0, 1) -> none
7 Set big: none -> 6000 bytes (7, 7.0, 1)
8 Set gone: none -> 1 (8, 8.0, 1)
9 Delete gone: 1 (8, 8.0, 1) -> none
10 Set a: 4 (2, 6.1, 3) -> 5 (2, 10.0, 4)
11 Set z: none -> last (11, 11.0, 1)
12 Delete z: last (11, 11.0, 1) -> none
13 Set b: none -> again (13, 13.0, 1)
14 Set /v2/like: none -> path (14, 14.0, 1)
";
    assert_eq!(describe(state), expected);
    // The HashKV of that etcd.
    assert_eq!(hash(state), 2_689_130_414);

    let lease = LeaseId(0x132c_a284_9a56_a208);
    let leases: Vec<_> = state.leases().map(|held| (held.id, held.ttl, held.expires)).collect();
    assert_eq!(leases, [(lease, 600, UnixNanos(601_000_000_000))]);
    assert_eq!(state.keys_of_lease(lease).collect::<Vec<_>>(), ["leased"]);

    let auth = state.auth();
    assert!(auth.enabled() && auth.revision() == 9);
    let users: Vec<_> = auth.users().iter().collect();
    let user =
        |user: usize| (users[user].0.as_str(), users[user].1.roles.iter().collect::<Vec<_>>());
    assert_eq!([user(0), user(1), user(2)].map(|user| user.0), ["ann", "cert", "root"]);
    assert_eq!([user(0), user(1), user(2)].map(|user| user.1.len()), [1, 0, 1]);
    let hash = |user: usize| users[user].1.password_hash.as_ref().map(|hash| hash.0.as_str());
    assert!(hash(1).is_none() && bcrypt::verify("pass", hash(0).unwrap()).unwrap());
    let ann = auth.permissions_of("ann", 9).unwrap();
    assert!(ann.may_write_key(b"/app/x") && ann.may_read_key(b"a") && !ann.may_write_key(b"a"));
}

fn hash(state: &State) -> u32 {
    let mut bytes = b"key".to_vec();
    let visited = v3::revisions(state, 0, |row| {
        etcd_db::push_key(&mut bytes, &row);
        etcd_db::push_value(&mut bytes, &row);
    });
    assert!(visited.is_ok());
    crc32c::crc32c(&bytes)
}

/// A plain copy of the file has no checksum, so changed bytes may be read as anything, but must not
/// cause a panic.
#[test]
fn a_changed_etcd_database_causes_no_panic() {
    let bytes = golden("etcd-3.5/snapshot.db.gz");
    let copied = &bytes[..bytes.len() - 32];
    assert!(load(copied).is_ok());
    for path in (0..copied.len()).filter(|&path| copied[path] != 0 && copied[path] != b'v') {
        let mut changed = copied.to_vec();
        changed[path] ^= 1 << (path % 8);
        _ = load(&changed);
    }
    for len in (0..bytes.len()).step_by(512) {
        assert!(load(&bytes[..len]).is_err() || len == copied.len(), "cut to {len}");
    }
}

fn hash_kv(grpc: &Grpc) -> HashKvResponse {
    grpc.unary("/etcdserverpb.Maintenance/HashKV", &HashKvRequest::default()).unwrap()
}

fn callboard(args: &[&str]) -> String {
    let output = callboard_command().args(args).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn restore(from: &Path, to: &Path, flags: &[&str]) -> String {
    callboard(&[&["restore", from.to_str().unwrap(), to.to_str().unwrap()], flags].concat())
}

#[test]
fn a_new_cluster_starts_from_an_etcd_database() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    fs::write(path("etcd.db"), golden("etcd-3.5/snapshot.db.gz")).unwrap();
    let urls = ["--initial-advertise-peer-urls", "http://127.0.0.1:2380"];
    let args = ["restore", &path("etcd.db"), &path("data"), "--name", "one"];
    let output = callboard(&[&args[..], &urls].concat());
    for part in [
        "revision 14, compacted 5, 6 keys, 1 leases, 3 users, 1 roles, authentication on\n",
        ": name one, peer URLs http://127.0.0.1:2380\n",
    ] {
        assert!(output.contains(part), "{part} in {output}");
    }
    let checked = callboard(&["check-data-dir", &path("data")]);
    assert!(checked.contains("revision 14, compacted 5, 6 keys"), "{checked}");

    // Several members need no bump either.
    let members = "--initial-cluster=default=http://localhost:2380,other=http://127.0.0.1:1";
    callboard(&["snapshot", "restore", &path("etcd.db"), "--data-dir", &path("first"), members]);
    let checked = callboard(&["check-data-dir", &path("first")]);
    assert!(checked.contains("revision 14, compacted 5, 6 keys"), "{checked}");
}

/// Returns an etcd database with the keys of `state`, but without its users. With `raised`, it is as `etcdutl
/// snapshot restore --bump-revision --mark-compacted` makes it: its last row has this revision and no value,
/// and everything up to it is marked for compaction.
fn database_without_users(state: &State, raised: Option<u64>) -> Vec<u8> {
    let mut rows = Vec::new();
    let visited = v3::revisions(state, 0, |row| {
        let (mut key, mut value) = (Vec::new(), Vec::new());
        etcd_db::push_key(&mut key, &row);
        etcd_db::push_value(&mut value, &row);
        rows.push((key, value));
    });
    assert!(visited.is_ok());
    let compacted = raised.unwrap_or(state.compacted.0);
    let compacted = [&compacted.to_be_bytes()[..], b"_", &[0; 8]].concat();
    if raised.is_some() {
        rows.push((compacted.clone(), Vec::new()));
    }
    let mut bytes = Vec::new();
    let written = bolt::write(
        |writer| {
            writer.bucket("key", |key| rows.iter().try_for_each(|(k, v)| key.put(k, v)))?;
            writer.bucket("meta", |meta| meta.put(b"scheduledCompactRev", &compacted))
        },
        &mut |chunk| {
            bytes.extend_from_slice(chunk);
            ControlFlow::Continue(())
        },
    );
    assert!(written.is_continue());
    bytes
}

/// Watchers of the lost cluster must learn that they missed events, and no revision may be used twice. Either
/// `etcdutl` has raised the revision in the file, or `callboard restore` raises it.
#[test]
fn a_restored_cluster_continues_from_a_raised_revision() {
    const RAISED_REVISION: i64 = 1_000_014;
    let state = load(&golden("etcd-3.5/snapshot.db.gz")).unwrap().state;
    let flags = ["--bump-revision=1000000", "--mark-compacted"];
    for (raised, flags) in [(Some(RAISED_REVISION as u64), &[][..]), (None, &flags[..])] {
        let mut server = Server::start(&[]);
        server.terminate();
        fs::remove_dir_all(server.data_dir()).unwrap();
        let file = server.data_dir().with_file_name("etcd.db");
        fs::write(&file, database_without_users(&state, raised)).unwrap();
        let output = restore(&file, &server.data_dir(), &[flags, &["--skip-hash-check"]].concat());
        assert!(output.contains("revision 1000014, compacted 1000014, 6 keys"), "{output}");
        server.restart();
        check_raised_revision(&server, RAISED_REVISION);
    }
}

fn check_raised_revision(server: &Server, raised_revision: i64) {
    let grpc = Grpc::connect(server.client_addr());
    let range = |revision| {
        let request = RangeRequest { key: "a".into(), revision, ..RangeRequest::default() };
        grpc.unary::<_, RangeResponse>("/etcdserverpb.KV/Range", &request)
    };
    assert_eq!(range(0).unwrap().kvs[0].fields().mod_revision, 10);
    assert!(range(14).is_err(), "the old revision is compacted");
    let mut watch = grpc.stream("/etcdserverpb.Watch/Watch");
    let create =
        WatchCreateRequest { key: "a".into(), start_revision: 12, ..WatchCreateRequest::default() };
    watch.send(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    let compacted = std::iter::from_fn(|| watch.recv::<WatchResponse>().unwrap())
        .find(|response| response.canceled)
        .map(|response| response.compact_revision);
    assert_eq!(compacted, Some(raised_revision));
    let mut http = Client::new(server.client_addr());
    let wait = http.get("/v2/keys/v2/like?wait=true&waitIndex=14").unwrap();
    assert!(wait.text().contains("\"errorCode\":401"), "{}", wait.text());
    let put = PutRequest { key: "a".into(), value: "6".into(), ..PutRequest::default() };
    let put: PutResponse = grpc.unary("/etcdserverpb.KV/Put", &put).unwrap();
    assert_eq!(put.header.unwrap().revision, raised_revision + 1);
}

/// Exports a snapshot to etcd's tools and imports the result.
#[test]
fn etcds_tools_can_read_a_snapshot_and_callboard_their_result() {
    let tool = etcd::snapshot_tool();
    let etcdutl = |args: &[&Path]| Command::new(&tool).args(args).output();
    let mut server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    for n in 0..300 {
        let (key, value) = (format!("k{}", n % 90).into(), vec![b'v'; n * 20].into());
        let put = PutRequest { key, value, ..PutRequest::default() };
        let _: PutResponse = grpc.unary("/etcdserverpb.KV/Put", &put).unwrap();
    }
    let mut http = Client::new(server.client_addr());
    http.put("/dir/file", &[("value", "v2")]).unwrap();
    http.put("/last", &[("dir", "true")]).unwrap(); // a revision without a key
    let hash_before = hash_kv(&grpc);
    let mut call = grpc.stream("/etcdserverpb.Maintenance/Snapshot");
    call.send(&SnapshotRequest {});
    call.half_close();
    let mut snapshot = Vec::new();
    while let Some(SnapshotResponse { blob, .. }) = call.recv().unwrap() {
        snapshot.extend_from_slice(&blob);
    }
    let path = |name: &str| server.data_dir().with_file_name(name);
    let (file, etcd, imported) = (path("backup.db"), path("etcd"), path("back"));
    fs::write(&file, snapshot).unwrap();

    let arguments = ["snapshot", "status", "-w", "json"].map(Path::new);
    let status = etcdutl(&[&arguments[..], &[&file]].concat()).unwrap();
    let output = String::from_utf8_lossy(&status.stdout).into_owned();
    assert!(output.contains(r#""revision":303"#), "{output}, {:?}", status.stderr);
    let arguments = ["snapshot", "restore", "--data-dir"].map(Path::new);
    let restored = etcdutl(&[&arguments[..], &[&etcd, &file]].concat()).unwrap();
    assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));

    let output = restore(&etcd.join("member/snap/db"), &imported, &["--skip-hash-check"]);
    assert!(output.contains("revision 303") && output.contains("new cluster"), "{output}");
    server.terminate();
    fs::remove_dir_all(server.data_dir()).unwrap();
    fs::rename(&imported, server.data_dir()).unwrap();
    server.restart();
    let hash_after = hash_kv(&Grpc::connect(server.client_addr()));
    assert_eq!(
        (hash_after.hash, hash_after.hash_revision),
        (hash_before.hash, hash_before.hash_revision)
    );
    let mut http = Client::new(server.client_addr());
    assert!(http.get("/v2/keys/dir/file").unwrap().text().contains("v2"));
}
