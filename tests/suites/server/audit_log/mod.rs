//! The audit log of a real process: it records the changes made through every API, but no values,
//! passwords or tokens.

mod rejections;

use std::{
    io::Write as _,
    net::TcpStream,
    path::{Path, PathBuf},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use callboard::http::v3::pb::{authpb, etcdserverpb as pb, v3lockpb::LockRequest};
use prost::Message;
use serde_json::{Value, json};
use test_support::{
    clock::poll,
    grpc::{Call, Grpc, Status},
    http::{Client, Request, TIMEOUT},
    server::Server,
};

const FAST_BCRYPT: &str = "--bcrypt-cost=4";

/// A server with an audit log in a temporary directory.
struct Fixture {
    dir: tempfile::TempDir,
    server: Server,
}

impl Fixture {
    fn start(flags: &[&str]) -> Fixture {
        let dir = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
        let path = format!("--audit-log={}", dir.path().join("audit.log").display());
        let flags: Vec<&str> =
            [path.as_str(), FAST_BCRYPT].into_iter().chain(flags.iter().copied()).collect();
        Fixture { server: Server::start(&flags), dir }
    }

    fn grpc(&self) -> Grpc {
        Grpc::connect(self.server.client_addr())
    }

    fn http(&self) -> Client {
        Client::new(self.server.client_addr())
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("audit.log")
    }

    fn wait_for_line(&self, fields: &[(&str, &str)]) -> Value {
        let find = || lines(&self.path()).into_iter().find(|line| has_all(line, fields));
        poll(TIMEOUT, find)
            .unwrap_or_else(|| panic!("no line with {fields:?} in\n{}", text(&self.path())))
    }

    /// Returns the number of lines with these fields.
    fn count(&self, fields: &[(&str, &str)]) -> usize {
        lines(&self.path()).iter().filter(|line| has_all(line, fields)).count()
    }
}

fn text(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap()
}

fn lines(path: &Path) -> Vec<Value> {
    let text = text(path);
    let complete_lines = text.rfind('\n').map_or("", |end| &text[..end]);
    complete_lines
        .lines()
        .map(|line| serde_json::from_str(line).expect("each line is JSON"))
        .collect()
}

fn has_all(line: &Value, fields: &[(&str, &str)]) -> bool {
    fields.iter().all(|(name, value)| match &line[*name] {
        Value::String(text) => text == value,
        Value::Bool(flag) => value.parse() == Ok(*flag),
        _ => false,
    })
}

/// Calls an RPC. The response is decoded as a message without fields, because its content does not
/// matter.
fn unary<M: Message>(
    grpc: &Grpc,
    token: &str,
    path: &str,
    request: &M,
) -> Result<pb::DefragmentRequest, Status> {
    grpc.unary_with(&[("token", token)], path, request)
}

fn put(key: &'static [u8]) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: "SECRET-value".into(), ..pb::PutRequest::default() }
}

fn login(grpc: &Grpc, name: &str, password: &str) -> Result<String, Status> {
    let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
    let response: pb::AuthenticateResponse =
        grpc.unary("/etcdserverpb.Auth/Authenticate", &request)?;
    Ok(response.token)
}

#[test]
fn changes_of_every_api_are_logged() {
    let fixture = Fixture::start(&[]);
    let (grpc, mut http) = (fixture.grpc(), fixture.http());

    // gRPC
    unary(&grpc, "", "/etcdserverpb.KV/Put", &put(b"grpc/\xff")).unwrap();
    let key = STANDARD.encode(b"grpc/\xff");
    let line = fixture.wait_for_line(&[
        ("door", "grpc"),
        ("op", "put"),
        ("key_base64", &key),
        ("result", "ok"),
    ]);
    assert!(line["revision"].as_u64().is_some() && line["user"] == "", "{line}");
    let remote = line["remote"].as_str().unwrap();
    assert!(remote.starts_with("127.0.0.1:"), "{line}");
    let time: jiff::Timestamp = line["time"].as_str().unwrap().parse().expect("RFC 3339");
    assert!(jiff::Timestamp::now().duration_since(time).as_secs() < 60, "{line}");
    let op = |request| pb::RequestOp { request: Some(request) };
    let txn = pb::TxnRequest {
        success: vec![
            op(pb::request_op::Request::RequestPut(put(b"txn/a"))),
            op(pb::request_op::Request::RequestRange(pb::RangeRequest {
                key: "only-read".into(),
                ..pb::RangeRequest::default()
            })),
        ],
        failure: vec![op(pb::request_op::Request::RequestPut(put(b"txn/not")))],
        ..pb::TxnRequest::default()
    };
    unary(&grpc, "", "/etcdserverpb.KV/Txn", &txn).unwrap();
    let line = fixture.wait_for_line(&[("op", "txn"), ("succeeded", "true")]);
    assert_eq!(line["writes"].to_string(), r#"[{"key":"txn/a","op":"put"}]"#, "{line}");
    let reads = pb::RangeRequest { key: "only-read".into(), ..pb::RangeRequest::default() };
    unary(&grpc, "", "/etcdserverpb.KV/Range", &reads).unwrap();
    let lease = pb::LeaseGrantRequest { ttl: 100, id: 0x1234 };
    unary(&grpc, "", "/etcdserverpb.Lease/LeaseGrant", &lease).unwrap();
    let lease = pb::LeaseRevokeRequest { id: 0x1234 };
    unary(&grpc, "", "/etcdserverpb.Lease/LeaseRevoke", &lease).unwrap();
    for op in ["lease-grant", "lease-revoke"] {
        fixture.wait_for_line(&[("op", op), ("lease", "1234"), ("result", "ok")]);
    }
    let compact = pb::CompactionRequest { revision: 2, ..pb::CompactionRequest::default() };
    unary(&grpc, "", "/etcdserverpb.KV/Compact", &compact).unwrap();
    fixture.wait_for_line(&[("op", "compact"), ("at", "2")]);
    assert!(unary(&grpc, "", "/etcdserverpb.KV/Compact", &compact).is_err());
    fixture.wait_for_line(&[("op", "compact"), ("result", "OutOfRange")]);
    unary(&grpc, "", "/etcdserverpb.Maintenance/Defragment", &pb::DefragmentRequest {}).unwrap();
    fixture.wait_for_line(&[("op", "defragment"), ("result", "ok")]);
    let mut snapshot = grpc.stream("/etcdserverpb.Maintenance/Snapshot");
    snapshot.send(&pb::SnapshotRequest {});
    snapshot.half_close();
    assert!(snapshot.recv::<pb::SnapshotResponse>().unwrap().is_some());
    fixture.wait_for_line(&[("op", "snapshot"), ("result", "ok")]);
    let alarm = pb::AlarmRequest { action: 1, alarm: 1, ..pb::AlarmRequest::default() };
    unary(&grpc, "", "/etcdserverpb.Maintenance/Alarm", &alarm).unwrap();
    fixture.wait_for_line(&[("op", "alarm-activate"), ("alarm", "NOSPACE")]);
    let alarm = pb::AlarmRequest { action: 2, alarm: 1, ..pb::AlarmRequest::default() };
    unary(&grpc, "", "/etcdserverpb.Maintenance/Alarm", &alarm).unwrap();
    fixture.wait_for_line(&[("op", "alarm-disarm"), ("result", "ok")]);
    let member = pb::MemberRemoveRequest { id: 0xabc };
    assert!(unary(&grpc, "", "/etcdserverpb.Cluster/MemberRemove", &member).is_err());
    fixture.wait_for_line(&[("op", "member-remove"), ("member", "abc"), ("result", "NotFound")]);

    // JSON gateway.
    let key = STANDARD.encode("gate/way");
    let body = format!(r#"{{"key":"{key}","value":"{}"}}"#, STANDARD.encode("SECRET-value"));
    let response = http.send(&Request::new("POST", "/v3/kv/put").body(body)).unwrap();
    assert_eq!(response.status(), 200, "{}", response.text());
    fixture.wait_for_line(&[
        ("door", "gateway"),
        ("op", "put"),
        ("key", "gate/way"),
        ("result", "ok"),
    ]);

    // v2.
    assert_eq!(http.put("/dir/a", &[("value", "SECRET-value")]).unwrap().status(), 201);
    let line = fixture.wait_for_line(&[
        ("door", "v2"),
        ("op", "put"),
        ("key", "/dir/a"),
        ("result", "ok"),
    ]);
    assert!(line["revision"].as_u64().is_some(), "{line}");
    let create = Request::new("POST", "/v2/keys/queue").form(&[("value", "SECRET-value")]);
    http.send(&create).unwrap();
    fixture.wait_for_line(&[("door", "v2"), ("op", "create"), ("key", "/queue"), ("result", "ok")]);
    http.send(&Request::new("DELETE", "/v2/keys/missing")).unwrap();
    fixture.wait_for_line(&[
        ("door", "v2"),
        ("op", "delete"),
        ("key", "/missing"),
        ("result", "404"),
    ]);
    http.send(&Request::new("DELETE", "/v2/members/abc")).unwrap();
    fixture.wait_for_line(&[("door", "v2"), ("op", "delete"), ("path", "/v2/members/abc")]);

    // /kv.
    let put = Request::new("PUT", "/kv/pages/one").body("SECRET-value");
    assert_eq!(http.send(&put).unwrap().status(), 201);
    let line = fixture.wait_for_line(&[
        ("door", "kv"),
        ("op", "put"),
        ("key", "/pages/one"),
        ("result", "ok"),
    ]);
    assert!(line["revision"].as_u64().is_some(), "{line}");
    http.send(&Request::new("DELETE", "/kv/pages/?prefix=true")).unwrap();
    fixture.wait_for_line(&[
        ("door", "kv"),
        ("op", "delete"),
        ("key", "/pages/"),
        ("range_end", "/pages0"),
    ]);
    assert_eq!(http.get("/kv/pages/one").unwrap().status(), 404);
    assert_eq!(http.get("/v2/keys/missing").unwrap().status(), 404);

    let metrics = http.get("/metrics").unwrap().text();
    assert!(metrics.contains("callboard_audit_dropped_total 0"), "{metrics}");
    let text = text(&fixture.path());
    for absent in ["SECRET", &STANDARD.encode("SECRET-value"), "only-read", "\"read\""] {
        assert!(!text.contains(absent), "{absent} in\n{text}");
    }
}

/// Creates the users `root` and `bob`, who may read and write keys below `in/`, and enables
/// authentication. Returns their tokens.
fn create_users(grpc: &Grpc) -> [String; 2] {
    fn call<M: Message>(grpc: &Grpc, rpc: &str, request: &M) {
        unary(grpc, "", &format!("/etcdserverpb.Auth/{rpc}"), request).unwrap();
    }
    for name in ["root", "bob"] {
        let (name, password) = (name.to_owned(), name.to_owned());
        let user = pb::AuthUserAddRequest { name, password, ..pb::AuthUserAddRequest::default() };
        call(grpc, "UserAdd", &user);
    }
    call(grpc, "RoleAdd", &pb::AuthRoleAddRequest { name: "r".into() });
    let perm = authpb::Permission { perm_type: 2, key: "in/".into(), range_end: "in0".into() };
    let grant = pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm: Some(perm) };
    call(grpc, "RoleGrantPermission", &grant);
    for (user, role) in [("root", "root"), ("bob", "r")] {
        let grant = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
        call(grpc, "UserGrantRole", &grant);
    }
    call(grpc, "AuthEnable", &pb::AuthEnableRequest {});
    ["root", "bob"].map(|name| login(grpc, name, name).unwrap())
}

/// The user name is logged for passwords and tokens in every HTTP API.
#[test]
fn users_are_logged_for_passwords_and_tokens() {
    let fixture = Fixture::start(&[]);
    let (grpc, mut http) = (fixture.grpc(), fixture.http());
    let [root, bob] = create_users(&grpc);
    let basic = |user: &str| format!("Basic {}", STANDARD.encode(format!("{user}:{user}")));
    let level = || Request::new("PUT", "/config/local/log").body(r#"{"Level":"INFO"}"#);
    let mut send = |request: Request, authorization: &str| {
        http.send(&request.header("Authorization", authorization)).unwrap().status()
    };
    for (user, token, status) in [("root", &root, "ok"), ("bob", &bob, "401")] {
        for authorization in [basic(user), format!("Bearer {token}")] {
            send(level(), &authorization);
        }
        let fields = [("user", user), ("path", "/config/local/log"), ("result", status)];
        poll(TIMEOUT, || (fixture.count(&fields) == 2).then_some(()))
            .unwrap_or_else(|| panic!("{user} is not logged twice in\n{}", text(&fixture.path())));
    }
    for (key, authorization) in [("in/a", basic("bob")), ("in/b", format!("Bearer {bob}"))] {
        let target = format!("/kv?key={key}");
        assert_eq!(send(Request::new("PUT", &target).body("1"), &authorization), 201);
        fixture.wait_for_line(&[("door", "kv"), ("user", "bob"), ("key", key), ("result", "ok")]);
    }
    for (key, authorization) in [("no/a", basic("bob")), ("no/b", format!("Bearer {bob}"))] {
        let target = format!("/kv?key={key}");
        assert_eq!(send(Request::new("GET", &target), &authorization), 403);
        fixture.wait_for_line(&[("door", "kv"), ("user", "bob"), ("key", key), ("result", "403")]);
    }
}

fn start<M: Message>(grpc: &Grpc, token: &str, path: &str, request: &M) -> Call {
    let mut call = grpc.stream_with(&[("token", token)], path);
    call.send(request);
    call
}

/// A change whose client disconnected is logged, because it may have been applied.
#[test]
fn a_change_of_a_disconnected_client_is_logged_as_abandoned() {
    let fixture = Fixture::start(&[]);
    let grpc = fixture.grpc();
    unary(&grpc, "", "/etcdserverpb.KV/Put", &put(b"queue/1")).unwrap();
    let lock = LockRequest { name: "queue".into(), lease: 0 };
    let mut waiting = start(&grpc, "", "/v3lockpb.Lock/Lock", &lock);
    waiting.half_close();
    let fields = [("op", "lock"), ("key", "queue"), ("result", "abandoned")];
    let is_waiting = || {
        let page = fixture.http().get("/metrics").unwrap().text();
        let line = r#"callboard_requests_under_way{class="held"} 1"#;
        page.contains(line).then_some(())
    };
    poll(TIMEOUT, is_waiting).expect("the request waits for the lock");
    assert_eq!(fixture.count(&fields), 0);
    drop(waiting);
    fixture.wait_for_line(&fields);
    // The same for an HTTP request.
    let incomplete_request = Request::new("PUT", "/kv/left").header("Content-Length", "10");
    let mut tcp = TcpStream::connect(fixture.server.client_addr()).unwrap();
    tcp.write_all(&incomplete_request.to_bytes("localhost")).unwrap();
    tcp.write_all(b"half").unwrap();
    drop(tcp);
    let line = fixture.wait_for_line(&[("door", "kv"), ("key", "/left")]);
    assert!(line["result"] == "abandoned" || line["result"] == "400", "{line}");
}

#[test]
fn full_files_are_rotated_and_a_graceful_shutdown_loses_no_line() {
    const MANY: usize = 150;
    let mut fixture = Fixture::start(&["--audit-log-max-bytes=4096", "--audit-log-max-files=3"]);
    let mut http = fixture.http();
    for number in 0..MANY {
        http.put(&format!("/k{number}"), &[("value", "1")]).unwrap();
    }
    assert!(fixture.server.terminate().success());
    let mut keys = Vec::new();
    let names = ["audit.log.3", "audit.log.2", "audit.log.1", "audit.log"];
    for name in names {
        let path = fixture.dir.path().join(name);
        assert!(std::fs::metadata(&path).unwrap().len() <= 4096, "{name}");
        keys.extend(lines(&path).iter().map(|line| line["key"].as_str().unwrap().to_owned()));
    }
    assert!(!fixture.dir.path().join("audit.log.4").exists());
    let expected: Vec<String> = (0..MANY).map(|number| format!("/k{number}")).collect();
    assert!(keys.len() > 50 && keys == expected[MANY - keys.len()..], "{keys:?}");
}

#[test]
fn an_unwritable_log_file_prevents_startup() {
    let mut server = Server::prepare(&["--audit-log=/nowhere/audit.log"]);
    server.spawn();
    assert!(!server.wait_exit().success());
    let log = server.log();
    assert!(log.contains("audit-log") && log.contains("/nowhere/audit.log"), "{log}");
}

#[test]
fn heartbeats_are_left_out_and_every_key_of_a_transaction_is_recorded() {
    let fixture = Fixture::start(&["--max-txn-ops=2000"]);
    let send = |method, target: &str, body: &str| {
        let response = fixture.http().send(&Request::new(method, target).body(body)).unwrap();
        assert!(response.status() < 300, "{target}: {}", response.text());
    };
    for (ttl, value) in [(600, "a"), (600, "a"), (600, "a"), (600, "b"), (500, "b"), (500, "b")] {
        send("PUT", &format!("/kv/plain?ttl={ttl}"), value);
    }
    send("PUT", "/v2/keys/v2?ttl=600&value=a", "");
    for ttl in [600, 600, 500, 500] {
        send("PUT", &format!("/v2/keys/v2?ttl={ttl}&refresh=true&prevExist=true"), "");
    }
    let put = |n: u32| json!({"request_put": {"key": STANDARD.encode(n.to_string())}});
    send(
        "POST",
        "/v3/kv/txn",
        &json!({"success": (0..1500).map(put).collect::<Value>()}).to_string(),
    );
    let txn = fixture.wait_for_line(&[("op", "txn")]);
    assert_eq!(txn["writes"].as_array().unwrap().len(), 1500);
    assert_eq!(["/plain", "/v2"].map(|key| fixture.count(&[("key", key)])), [3, 2]);
}
