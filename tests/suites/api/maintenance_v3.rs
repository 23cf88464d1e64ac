//! The Maintenance service of a real member: status, hashes, alarms, quota, and snapshots that are
//! downloaded and restored.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use callboard::http::v3::pb::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse,
    DefragmentRequest, DefragmentResponse, DeleteRangeRequest, DeleteRangeResponse,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
    MoveLeaderRequest, MoveLeaderResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse, TxnRequest,
    TxnResponse, request_op::Request,
};
use sha2::{Digest as _, Sha256};
use test_support::{
    clock::poll,
    grpc::{Grpc, Status},
    http::{self, Client},
    programs::callboard_command,
    server::Server,
};

const SETTLE: Duration = Duration::from_secs(30);

const UNKNOWN: u32 = 2;
const INVALID_ARGUMENT: u32 = 3;
const RESOURCE_EXHAUSTED: u32 = 8;
const FAILED_PRECONDITION: u32 = 9;
const OUT_OF_RANGE: u32 = 11;

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

const GET: i32 = 0;
const ACTIVATE: i32 = 1;
const DEACTIVATE: i32 = 2;
const NOSPACE: i32 = 1;

fn put(grpc: &Grpc, key: &str, value: &str) -> Result<PutResponse, Status> {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    grpc.unary("/etcdserverpb.KV/Put", &PutRequest { key, value, ..PutRequest::default() })
}

fn range(grpc: &Grpc, key: &str, end: &str) -> RangeResponse {
    let (key, range_end) = (key.to_owned().into(), end.to_owned().into());
    let request = RangeRequest { key, range_end, ..RangeRequest::default() };
    grpc.unary("/etcdserverpb.KV/Range", &request).unwrap()
}

fn delete(grpc: &Grpc, key: &str, end: &str) -> DeleteRangeResponse {
    let (key, range_end) = (key.to_owned().into(), end.to_owned().into());
    let request = DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() };
    grpc.unary("/etcdserverpb.KV/DeleteRange", &request).unwrap()
}

fn compact(grpc: &Grpc, revision: i64) {
    let request = CompactionRequest { revision, ..CompactionRequest::default() };
    let _: CompactionResponse = grpc.unary("/etcdserverpb.KV/Compact", &request).unwrap();
}

fn status(grpc: &Grpc) -> StatusResponse {
    grpc.unary("/etcdserverpb.Maintenance/Status", &StatusRequest {}).unwrap()
}

fn alarm(grpc: &Grpc, action: i32, member_id: u64, alarm: i32) -> Result<Vec<AlarmMember>, Status> {
    let request = AlarmRequest { action, member_id, alarm };
    let response: AlarmResponse = grpc.unary("/etcdserverpb.Maintenance/Alarm", &request)?;
    assert!(response.header.is_some_and(|header| header.revision > 0));
    Ok(response.alarms)
}

fn hash_kv(grpc: &Grpc, revision: i64) -> Result<HashKvResponse, Status> {
    grpc.unary("/etcdserverpb.Maintenance/HashKV", &HashKvRequest { revision })
}

#[test]
fn status_hash_defragment_and_downgrade_respond_like_etcd() {
    let server = Server::start(&["--quota-backend-bytes=1000000"]);
    let grpc = Grpc::connect(server.client_addr());
    let before = status(&grpc);
    put(&grpc, "a", "1").unwrap();
    let after = status(&grpc);
    assert_eq!((after.version.as_str(), after.storage_version.as_str()), ("3.6.0", "3.6.0"));
    assert!(after.db_size > before.db_size && after.db_size_in_use == after.db_size);
    assert_eq!(after.db_size_quota, 1_000_000);
    assert!(after.raft_index > before.raft_index && after.raft_applied_index == after.raft_index);
    assert!(after.raft_term > 0 && after.errors.is_empty() && !after.is_learner);
    assert!(after.downgrade_info.is_some_and(|info| !info.enabled));
    let header = after.header.unwrap();
    assert_eq!((header.member_id, header.revision), (after.leader, 2));

    let hashed = hash_kv(&grpc, 0).unwrap();
    assert_eq!((hashed.hash_revision, hashed.compact_revision), (2, -1));
    assert_eq!(hash_kv(&grpc, 2).unwrap().hash, hashed.hash);
    let future = hash_kv(&grpc, 3).unwrap_err();
    let text = "etcdserver: mvcc: required revision is a future revision";
    assert!(future.is(OUT_OF_RANGE, text), "{future:?}");
    let hash = |grpc: &Grpc| -> HashResponse {
        grpc.unary("/etcdserverpb.Maintenance/Hash", &HashRequest {}).unwrap()
    };
    assert_eq!(hash(&grpc).hash, hash(&grpc).hash);

    let path = "/etcdserverpb.Maintenance/Defragment";
    let is_done: DefragmentResponse = grpc.unary(path, &DefragmentRequest {}).unwrap();
    assert!(is_done.header.is_none());

    let path = "/etcdserverpb.Maintenance/MoveLeader";
    let target_id = header.member_id;
    let is_done: MoveLeaderResponse = grpc.unary(path, &MoveLeaderRequest { target_id }).unwrap();
    assert!(is_done.header.is_none(), "to itself");
    let rejected = grpc.unary::<_, MoveLeaderResponse>(path, &MoveLeaderRequest { target_id: 7 });
    let rejected = rejected.unwrap_err();
    assert!(rejected.is(FAILED_PRECONDITION, "etcdserver: bad leader transferee"), "{rejected:?}");

    for (action, version, code, text) in [
        (0, "3.5.0", INVALID_ARGUMENT, "etcdserver: invalid downgrade target version"),
        (1, "3.5.0", INVALID_ARGUMENT, "etcdserver: invalid downgrade target version"),
        (0, "five", INVALID_ARGUMENT, "etcdserver: wrong downgrade target version format"),
        (2, "", FAILED_PRECONDITION, "etcdserver: no inflight downgrade job"),
        (9, "3.5.0", UNKNOWN, "etcdserver: unknown method"),
    ] {
        let request = DowngradeRequest { action, version: version.to_owned() };
        let path = "/etcdserverpb.Maintenance/Downgrade";
        let rejected = grpc.unary::<_, DowngradeResponse>(path, &request).unwrap_err();
        assert!(rejected.is(code, text), "{action} {version}: {rejected:?}");
    }
}

#[test]
fn alarms_are_raised_and_cleared_by_requests() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    let own = status(&grpc).leader;
    let raised = |member_id, alarm| AlarmMember { member_id, alarm };
    assert_eq!(alarm(&grpc, ACTIVATE, own, 0).unwrap(), [], "an alarm without a type is ignored");
    assert_eq!(alarm(&grpc, GET, 0, 0).unwrap(), []);
    assert_eq!(alarm(&grpc, ACTIVATE, own, NOSPACE).unwrap(), [raised(own, NOSPACE)]);
    assert_eq!(alarm(&grpc, ACTIVATE, own, NOSPACE).unwrap(), [raised(own, NOSPACE)]);
    assert_eq!(alarm(&grpc, GET, 0, 0).unwrap(), [raised(own, NOSPACE)]);
    assert_eq!(alarm(&grpc, GET, 0, 2).unwrap(), [], "no alarm of the other type");
    assert_eq!(status(&grpc).errors, [format!("memberID:{own} alarm:NOSPACE ")]);
    let rejected = put(&grpc, "a", "1").unwrap_err();
    assert!(rejected.is(RESOURCE_EXHAUSTED, NO_SPACE), "{rejected:?}");
    assert_eq!(alarm(&grpc, DEACTIVATE, own, NOSPACE).unwrap(), [raised(own, NOSPACE)]);
    assert_eq!(alarm(&grpc, DEACTIVATE, own, NOSPACE).unwrap(), []);
    put(&grpc, "a", "1").unwrap();
    assert_eq!(alarm(&grpc, 9, own, NOSPACE).unwrap_err().code, Some(INVALID_ARGUMENT));
}

/// Writes until the quota is reached, and waits for the alarm.
fn fill(grpc: &Grpc) {
    let value = "x".repeat(500);
    let rejected = (0..1000).find_map(|n| put(grpc, &format!("k{n}"), &value).err());
    let rejected = rejected.expect("a write is refused");
    assert!(rejected.is(RESOURCE_EXHAUSTED, NO_SPACE), "{rejected:?}");
    let raised = poll(SETTLE, || Some(()).filter(|()| alarm(grpc, GET, 0, 0).unwrap().len() == 1));
    raised.expect("the alarm is raised");
}

#[test]
fn a_full_store_rejects_writes_until_the_alarm_is_cleared() {
    let flags = ["--quota-backend-bytes=65536", "--quota-auto-disarm=false"];
    let server = Server::start(&flags);
    let grpc = Grpc::connect(server.client_addr());
    let mut http = Client::new(server.client_addr());
    http.put("/kept", &[("value", "1"), ("ttl", "100")]).unwrap();
    fill(&grpc);

    let rejected = put(&grpc, "a", "").unwrap_err();
    assert!(rejected.is(RESOURCE_EXHAUSTED, NO_SPACE), "{rejected:?}");
    let key: Bytes = "a".into();
    let op = Request::RequestPut(PutRequest { key, ..PutRequest::default() });
    let txn =
        TxnRequest { failure: vec![RequestOp { request: Some(op) }], ..TxnRequest::default() };
    let rejected = grpc.unary::<_, TxnResponse>("/etcdserverpb.KV/Txn", &txn).unwrap_err();
    assert!(
        rejected.is(RESOURCE_EXHAUSTED, NO_SPACE),
        "a put in the branch that is not taken: {rejected:?}"
    );
    for body in [vec![("value", "2")], vec![("dir", "true")]] {
        let rejected = http.put("/new", &body).unwrap();
        assert_eq!(rejected.status(), 500);
        assert!(rejected.text().contains(r#""errorCode":300"#), "{}", rejected.text());
        assert!(rejected.text().contains(NO_SPACE), "{}", rejected.text());
    }
    let refresh = [("ttl", "100"), ("refresh", "true"), ("prevExist", "true")];
    assert_eq!(
        http.put("/kept", &refresh).unwrap().status(),
        200,
        "a TTL refresh is still allowed"
    );

    let unhealthy = http.get("/health").unwrap();
    let text = r#"{"health":"false","reason":"ALARM NOSPACE"}"#;
    assert_eq!((unhealthy.status(), unhealthy.text().trim_end()), (503, text));
    assert_eq!(http.get("/health?exclude=NOSPACE").unwrap().status(), 200);
    let metrics = http.get("/metrics").unwrap().text();
    assert!(metrics.contains("\netcd_server_quota_backend_bytes 65536\n"), "{metrics}");

    let warned = poll(SETTLE, || server.log().contains("more than 95 %").then_some(()));
    warned.expect("a warning in the log");

    assert!(range(&grpc, "k", "l").count > 50, "reads still work");
    let deleted = delete(&grpc, "k", "l");
    compact(&grpc, deleted.header.unwrap().revision);
    assert_eq!(http.send(&http::Request::new("DELETE", "/v2/keys/kept")).unwrap().status(), 200);
    let freed = poll(SETTLE, || Some(()).filter(|()| status(&grpc).db_size < 10_000));
    freed.expect("compaction frees what was deleted");
    let rejected = put(&grpc, "a", "1").unwrap_err();
    assert!(rejected.is(RESOURCE_EXHAUSTED, NO_SPACE), "the alarm is still raised: {rejected:?}");
    let own = status(&grpc).leader;
    assert_eq!(alarm(&grpc, DEACTIVATE, own, NOSPACE).unwrap().len(), 1);
    put(&grpc, "a", "1").unwrap();
    assert_eq!(http.put("/new", &[("value", "2")]).unwrap().status(), 201);
    assert_eq!(http.get("/health").unwrap().status(), 200);
    server.wait_for_log("storage quota exceeded");
    let log = server.log();
    for message in ["more than 95 %", "storage quota exceeded"] {
        assert_eq!(log.matches(message).count(), 1, "{message} in {log}");
    }
}

#[test]
fn an_alarm_is_cleared_when_there_is_space_again() {
    let server = Server::start(&["--quota-backend-bytes=65536"]);
    let grpc = Grpc::connect(server.client_addr());
    fill(&grpc);
    let deleted = delete(&grpc, "k", "l");
    compact(&grpc, deleted.header.unwrap().revision);
    let accepted = poll(SETTLE, || put(&grpc, "a", "1").ok());
    accepted.expect("writes are accepted again");
    assert_eq!(alarm(&grpc, GET, 0, 0).unwrap(), []);
    server.wait_for_log("space is available again");
}

/// Alarm, health status and rejected writes agree until there is room for the rejected write.
#[test]
fn an_alarm_stays_while_writes_are_rejected() {
    let server = Server::start(&["--quota-backend-bytes=10000"]);
    let grpc = Grpc::connect(server.client_addr());
    let mut http = Client::new(server.client_addr());
    for n in 0..3 {
        put(&grpc, &format!("k{n}"), &"x".repeat(2000)).unwrap();
    }
    let large = "x".repeat(4000);
    let own = status(&grpc).leader;
    let mut expect_rejections = |duration: Duration| {
        let rejected = put(&grpc, "large", &large).unwrap_err();
        assert!(rejected.is(RESOURCE_EXHAUSTED, NO_SPACE), "{rejected:?}");
        let changed: Option<()> = poll(duration, || {
            assert_eq!(alarm(&grpc, GET, 0, 0).unwrap().len(), 1);
            assert_eq!(http.get("/health").unwrap().status(), 503);
            let rejected = put(&grpc, "small", "").unwrap_err();
            assert!(rejected.is(RESOURCE_EXHAUSTED, NO_SPACE), "{rejected:?}");
            None
        });
        assert_eq!(changed, None);
    };
    expect_rejections(Duration::from_secs(2)); // the member checks its usage twice a second
    // An operator may clear the alarm: then small writes succeed.
    assert_eq!(alarm(&grpc, DEACTIVATE, own, NOSPACE).unwrap().len(), 1);
    put(&grpc, "small", "").unwrap();
    expect_rejections(Duration::ZERO);
    let deleted = delete(&grpc, "k0", "k2");
    compact(&grpc, deleted.header.unwrap().revision);
    let accepted = poll(SETTLE, || put(&grpc, "large", &large).ok());
    accepted.expect("the refused write is accepted");
    assert_eq!(alarm(&grpc, GET, 0, 0).unwrap(), []);
    assert_eq!(http.get("/health").unwrap().status(), 200);
}

/// Downloads a snapshot and checks its format.
fn snapshot(grpc: &Grpc) -> Vec<u8> {
    let mut call = grpc.stream("/etcdserverpb.Maintenance/Snapshot");
    call.send(&SnapshotRequest {});
    call.half_close();
    let mut snapshot_bytes = Vec::new();
    let mut last = None;
    while let Some(SnapshotResponse { blob, remaining_bytes, version, header }) =
        call.recv().unwrap()
    {
        assert_eq!((version.as_str(), header), ("3.6.0", None));
        assert!(last != Some(0), "no message after the last one");
        last = Some(remaining_bytes);
        if remaining_bytes == 0 {
            assert_eq!(blob[..], Sha256::digest(&snapshot_bytes)[..]);
        }
        snapshot_bytes.extend_from_slice(&blob);
    }
    assert_eq!(last, Some(0));
    snapshot_bytes
}

fn restore(from: &Path, to: &Path) -> (bool, String) {
    let mut command = callboard_command();
    let output = command.args(["restore", "--bump-revision=0"]).args([from, to]).output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn a_downloaded_snapshot_can_be_restored() {
    let mut server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    for n in 0..300 {
        put(&grpc, &format!("k{n:03}"), &"v".repeat(2000)).unwrap();
    }
    let deleted = delete(&grpc, "k100", "k200");
    compact(&grpc, deleted.header.unwrap().revision - 50);
    Client::new(server.client_addr()).put("/dir/file", &[("value", "v2")]).unwrap();
    let snapshot_bytes = snapshot(&grpc);
    assert!(
        snapshot_bytes.len() > 400_000 && snapshot_bytes.len() % 512 == 32,
        "{} bytes",
        snapshot_bytes.len()
    );
    let hash = hash_kv(&grpc, 0).unwrap();
    put(&grpc, "later", "1").unwrap();
    let keys = range(&grpc, "k", "l");
    server.terminate();

    let file = server.data_dir().with_file_name("backup");
    let restored = server.data_dir().with_file_name("restored");
    for cut in [
        (0..snapshot_bytes.len() - 1).collect::<Vec<_>>(), // cut
        (0..snapshot_bytes.len() - 512).collect(),
        (0..32).collect(),
    ] {
        std::fs::write(&file, &snapshot_bytes[..cut.len()]).unwrap();
        assert!(!restore(&file, &restored).0, "cut to {}", cut.len());
    }
    for at in [40, snapshot_bytes.len() / 2, snapshot_bytes.len() - 40, snapshot_bytes.len() - 1] {
        let mut corrupt = snapshot_bytes.clone();
        corrupt[at] ^= 1;
        std::fs::write(&file, corrupt).unwrap();
        let (restored, stderr) = restore(&file, &restored);
        assert!(!restored && stderr.contains("expected sha256"), "byte {at}: {stderr}");
    }
    std::fs::write(&file, &snapshot_bytes).unwrap();
    let (is_done, stderr) = restore(&file, &restored);
    assert!(is_done, "{stderr}");
    std::fs::remove_dir_all(server.data_dir()).unwrap();
    std::fs::rename(&restored, server.data_dir()).unwrap();
    server.restart();
    let grpc = Grpc::connect(server.client_addr());
    assert_eq!(hash_kv(&grpc, 0).unwrap().hash, hash.hash);
    assert_eq!(range(&grpc, "k", "l").kvs, keys.kvs);
    assert_eq!(range(&grpc, "later", "").count, 0);
    let mut http = Client::new(server.client_addr());
    assert!(http.get("/v2/keys/dir/file").unwrap().text().contains("v2"));
}

/// A snapshot request whose client disconnects or does not read frees its resources soon.
#[test]
fn abandoned_snapshot_requests_are_cleaned_up() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    for n in 0..20 {
        put(&grpc, &format!("k{n}"), &"v".repeat(1_000_000)).unwrap();
    }
    let start_snapshot = || {
        let mut call = grpc.stream("/etcdserverpb.Maintenance/Snapshot");
        call.send(&SnapshotRequest {});
        call.half_close();
        call
    };
    for _ in 0..20 {
        let mut call = start_snapshot();
        if let Ok(Some(chunk)) = call.recv::<SnapshotResponse>() {
            assert!(chunk.remaining_bytes > 0);
        }
        call.cancel();
    }
    let first_chunk = poll(SETTLE, || {
        let mut call = start_snapshot();
        call.recv::<SnapshotResponse>().ok().flatten()
    });
    first_chunk.expect("a new snapshot request is accepted");
}
