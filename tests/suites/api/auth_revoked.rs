//! When a user loses a permission or is deleted, all its open streams end immediately: watches of
//! every API, election observers, waiting lock requests. No test writes after the change, so no
//! event can be the cause. Other changes end no stream.

use std::{
    collections::BTreeMap,
    io::{Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use callboard::http::v3::pb::{authpb, etcdserverpb as pb, v3electionpb, v3lockpb};
use prost::Message;
use test_drivers::rpc_samples::put;
use test_support::{
    clock::poll,
    cluster::Cluster,
    grpc::{Call, Grpc, Status, frame},
    http::{Client, Request, StreamingResponse},
    server::Server,
};

const TIMEOUT: Duration = Duration::from_secs(20);
const DENIED: &str = "etcdserver: permission denied";
const BOB: &str = "Basic Ym9iOnB3LWJvYg==";

fn auth<M: Message>(grpc: &Grpc, token: &str, method: &str, request: &M) -> Result<(), Status> {
    call(grpc, token, &format!("/etcdserverpb.Auth/{method}"), request)
}

fn call<M: Message>(grpc: &Grpc, token: &str, path: &str, request: &M) -> Result<(), Status> {
    let mut call = grpc.stream_with(&[("token", token)], path);
    call.send_bytes(frame(0, &request.encode_to_vec()), true);
    call.recv_bytes().map(drop)
}

fn login(grpc: &Grpc, name: &str) -> String {
    let request = pb::AuthenticateRequest { name: name.into(), password: format!("pw-{name}") };
    let response: pb::AuthenticateResponse =
        grpc.unary("/etcdserverpb.Auth/Authenticate", &request).unwrap();
    response.token
}

/// Creates the users root, bob and ann, gives the latter two access to `/in/`, and enables
/// authentication.
fn enable(grpc: &Grpc) {
    for user in ["root", "bob", "ann"] {
        let (name, password) = (user.to_owned(), format!("pw-{user}"));
        let request = pb::AuthUserAddRequest { name, password, ..Default::default() };
        auth(grpc, "", "UserAdd", &request).unwrap();
    }
    auth(grpc, "", "RoleAdd", &pb::AuthRoleAddRequest { name: "r".into() }).unwrap();
    auth(grpc, "", "RoleGrantPermission", &permission()).unwrap();
    for (user, role) in [("root", "root"), ("bob", "r"), ("ann", "r")] {
        grant(grpc, "", user, role);
    }
    auth(grpc, "", "AuthEnable", &pb::AuthEnableRequest {}).unwrap();
}

fn permission() -> pb::AuthRoleGrantPermissionRequest {
    let perm = authpb::Permission {
        perm_type: authpb::permission::Type::Readwrite.into(),
        key: "/in/".into(),
        range_end: "/in0".into(),
    };
    pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm: Some(perm) }
}

fn grant(grpc: &Grpc, token: &str, user: &str, role: &str) {
    let request = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    auth(grpc, token, "UserGrantRole", &request).unwrap();
}

/// Sets bob's password to the one that he was created with.
fn reset_password(grpc: &Grpc, token: &str) {
    let (name, password) = ("bob".into(), "pw-bob".into());
    let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    auth(grpc, token, "UserChangePassword", &request).unwrap();
}

/// The requests and streams that bob has open.
struct OpenStreams {
    v3: Call,
    observed: Call,
    locking: Call,
    gateway: StreamingResponse,
    poll: StreamingResponse,
    stream: StreamingResponse,
    events: StreamingResponse,
    /// A `/kv?wait` request, which gets no response before it ends.
    wait: std::thread::JoinHandle<(u16, String)>,
}

impl OpenStreams {
    fn new(server: &Server, grpc: &Grpc, token: &str) -> OpenStreams {
        let create = pb::WatchCreateRequest {
            key: "/in/w/".into(),
            range_end: "/in/w0".into(),
            ..pb::WatchCreateRequest::default()
        };
        let union = pb::watch_request::RequestUnion::CreateRequest(create);
        let mut v3 = grpc.stream_with(&[("token", token)], "/etcdserverpb.Watch/Watch");
        v3.send(&pb::WatchRequest { request_union: Some(union) });
        assert!(v3.recv::<pb::WatchResponse>().unwrap().unwrap().created);

        let mut observed = grpc.stream_with(&[("token", token)], "/v3electionpb.Election/Observe");
        let leader = v3electionpb::LeaderRequest { name: "/in/e".into() };
        observed.send_bytes(frame(0, &leader.encode_to_vec()), true);
        assert!(observed.recv_bytes().unwrap().is_some(), "there is a leader");

        let mut locking = grpc.stream_with(&[("token", token)], "/v3lockpb.Lock/Lock");
        let lock = v3lockpb::LockRequest { name: "/in/lock".into(), lease: 0 };
        locking.send_bytes(frame(0, &lock.encode_to_vec()), true);

        let open = |request: Request| {
            let opened = StreamingResponse::open(server.client_addr(), &request, TIMEOUT).unwrap();
            assert_eq!(opened.head.status, 200);
            opened
        };
        let key = STANDARD.encode("/in/k");
        let body = format!(r#"{{"create_request":{{"key":"{key}"}}}}"#);
        let request = Request::new("POST", "/v3/watch").header("Authorization", token).body(body);
        let mut gateway = open(request);
        gateway.next_line(TIMEOUT).unwrap().expect("the watch is created");
        let get = |target: &str| Request::new("GET", target).header("Authorization", BOB);
        let mut events = open(get("/kv/in/w/?prefix").header("Accept", "text/event-stream"));
        events.next_line(TIMEOUT).unwrap().expect("a comment");
        let (addr, request) = (server.client_addr(), get("/kv/in/k?wait"));
        let wait = std::thread::spawn(move || {
            let response = Client::new(addr).send(&request).unwrap();
            (response.status(), response.text())
        });
        OpenStreams {
            v3,
            observed,
            locking,
            gateway,
            poll: open(get("/v2/keys/in/k?wait=true")),
            stream: open(get("/v2/keys/in/w/?wait=true&stream=true&recursive=true")),
            events,
            wait,
        }
    }

    fn assert_ended(mut self, reason: &str) {
        let last: pb::WatchResponse = self.v3.recv().unwrap().unwrap();
        assert!(last.canceled && last.events.is_empty(), "{last:?}");
        assert!(last.cancel_reason.ends_with(reason), "{last:?}");
        assert_eq!(self.v3.end().message, reason);
        assert_eq!(self.observed.end().message, reason);
        assert_eq!(self.locking.end().message, reason);
        let line = self.gateway.next_line(TIMEOUT).unwrap().expect("a final message");
        let line = String::from_utf8(line).unwrap();
        assert!(line.contains(r#""canceled":true"#) && line.contains(reason), "{line}");
        let rest = String::from_utf8(self.gateway.read_rest(TIMEOUT).unwrap()).unwrap();
        assert!(rest.starts_with(r#"{"error""#) && rest.contains(reason), "{rest}");
        // These have already sent their headers, so they end without an error message.
        assert_eq!(self.poll.read_rest(TIMEOUT).unwrap(), b"");
        assert_eq!(self.stream.read_rest(TIMEOUT).unwrap(), b"");
        let rest = String::from_utf8(self.events.read_rest(TIMEOUT).unwrap()).unwrap();
        assert!(rest.contains("event: error") && rest.contains(reason), "{rest}");
        let (status, text) = self.wait.join().unwrap();
        assert!(matches!(status, 401 | 403) && text.contains(reason), "{status} {text}");
        if reason == DENIED {
            assert_eq!(
                text,
                format!("{DENIED}\nuser bob lacks read permission for the key /in/k\n")
            );
            let denial = r#""denial":"user bob lacks read permission for the prefix /in/w/"}"#;
            assert!(rest.contains(denial), "{rest}");
        }
    }
}

/// Waits until the server has all six watches, and bob's lock request waits behind root's.
fn wait_until_open(server: &Server, grpc: &Grpc, root: &str) {
    let mut client = Client::new(server.client_addr());
    poll(TIMEOUT, || {
        let text = client.get("/metrics").unwrap().text();
        let watchers =
            text.lines().find(|line| line.starts_with("etcd_debugging_mvcc_watcher_total"));
        let range = pb::RangeRequest {
            key: "/in/lock/".into(),
            range_end: "/in/lock0".into(),
            ..pb::RangeRequest::default()
        };
        let path = "/etcdserverpb.KV/Range";
        let locks: pb::RangeResponse = grpc.unary_with(&[("token", root)], path, &range).unwrap();
        let enough = watchers.is_some_and(|line| line.ends_with(" 6")) && locks.count == 2;
        enough.then_some(())
    })
    .expect("everything is open");
}

#[test]
fn open_streams_end_when_the_permission_or_the_user_is_removed() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let grpc = Grpc::connect(server.client_addr());
    enable(&grpc);
    let root = login(&grpc, "root");
    let as_root = |path: &str, message: Vec<u8>| {
        let mut call = grpc.stream_with(&[("token", &root)], path);
        call.send_bytes(frame(0, &message), true);
        call.recv_bytes().unwrap();
    };
    as_root("/etcdserverpb.KV/Put", put("/in/e/1").encode_to_vec());
    let lock = v3lockpb::LockRequest { name: "/in/lock".into(), lease: 0 };
    as_root("/v3lockpb.Lock/Lock", lock.encode_to_vec());
    // The key of a waiting request must be deleted, or all requests behind it would wait forever.
    let wait_until_only_root_is_left = || {
        let contenders = pb::RangeRequest {
            key: "/in/lock/".into(),
            range_end: "/in/lock0".into(),
            ..pb::RangeRequest::default()
        };
        let keys = poll(TIMEOUT, || {
            let path = "/etcdserverpb.KV/Range";
            let keys: pb::RangeResponse =
                grpc.unary_with(&[("token", &root)], path, &contenders).unwrap();
            (keys.count == 1).then_some(())
        });
        keys.expect("bob's key is deleted");
    };

    let revoke_role = pb::AuthUserRevokeRoleRequest { name: "bob".into(), role: "r".into() };
    let revoke_permission = pb::AuthRoleRevokePermissionRequest {
        role: "r".into(),
        key: "/in/".into(),
        range_end: "/in0".into(),
    };
    let change_password = pb::AuthUserChangePasswordRequest {
        name: "bob".into(),
        password: "another".into(),
        ..Default::default()
    };
    let delete = pb::AuthUserDeleteRequest { name: "bob".into() };
    let changes: [(&str, Vec<u8>, &str); 4] = [
        ("UserRevokeRole", revoke_role.encode_to_vec(), DENIED),
        ("RoleRevokePermission", revoke_permission.encode_to_vec(), DENIED),
        ("UserChangePassword", change_password.encode_to_vec(), "etcdserver: invalid auth token"),
        ("UserDelete", delete.encode_to_vec(), "etcdserver: invalid auth token"),
    ];
    for (method, message, reason) in changes {
        let bob = login(&grpc, "bob");
        let open = OpenStreams::new(&server, &grpc, &bob);
        wait_until_open(&server, &grpc, &root);
        // Changes that do not affect bob close no stream.
        grant(&grpc, &root, "ann", "root");
        let take = pb::AuthUserRevokeRoleRequest { name: "ann".into(), role: "root".into() };
        auth(&grpc, &root, "UserRevokeRole", &take).unwrap();
        as_root(&format!("/etcdserverpb.Auth/{method}"), message);
        open.assert_ended(reason);
        wait_until_only_root_is_left();
        if method != "UserDelete" {
            reset_password(&grpc, &root);
            auth(&grpc, &root, "RoleGrantPermission", &permission()).unwrap();
            grant(&grpc, &root, "bob", "r");
        }
    }
}

#[test]
fn open_streams_survive_the_same_password_and_toggling_authentication() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let grpc = Grpc::connect(server.client_addr());
    enable(&grpc);
    let root = login(&grpc, "root");
    for key in ["/in/e/1", "/in/lock/1"] {
        call(&grpc, &root, "/etcdserverpb.KV/Put", &put(key)).unwrap();
    }
    let bob = login(&grpc, "bob");
    let mut open = OpenStreams::new(&server, &grpc, &bob);
    wait_until_open(&server, &grpc, &root);
    reset_password(&grpc, &root);
    call(&grpc, &bob, "/etcdserverpb.KV/Put", &put("/in/x")).expect("the token is still valid");
    auth(&grpc, &root, "AuthDisable", &pb::AuthDisableRequest {}).unwrap();
    let v2 =
        Request::new("PUT", "/v2/auth/users/bob").body(r#"{"user":"bob","password":"pw-bob"}"#);
    assert_eq!(server.client().send(&v2).unwrap().status(), 200);
    auth(&grpc, "", "AuthEnable", &pb::AuthEnableRequest {}).unwrap();

    let root = login(&grpc, "root");
    for key in ["/in/e/1", "/in/k", "/in/w/k"] {
        call(&grpc, &root, "/etcdserverpb.KV/Put", &put(key)).unwrap();
    }
    let unlock = v3lockpb::UnlockRequest { key: "/in/lock/1".into() };
    call(&grpc, &root, "/v3lockpb.Lock/Unlock", &unlock).unwrap();
    assert_eq!(open.v3.recv::<pb::WatchResponse>().unwrap().unwrap().events.len(), 1);
    assert!(open.observed.recv_bytes().unwrap().is_some());
    assert!(open.locking.recv_bytes().unwrap().is_some());
    for mut response in [open.gateway, open.poll, open.stream, open.events] {
        let mut lines = std::iter::from_fn(|| response.next_line(TIMEOUT).unwrap());
        assert!(lines.any(|line| String::from_utf8_lossy(&line).contains(r#""key""#)));
    }
    assert_eq!(open.wait.join().unwrap().0, 200);
}

#[test]
fn a_stream_ends_with_its_last_watch() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let grpc = Grpc::connect(server.client_addr());
    enable(&grpc);
    let (root, bob) = (login(&grpc, "root"), login(&grpc, "bob"));
    grant(&grpc, &root, "bob", "root");
    let go_client = [("token", bob.as_str()), ("client-api-version", "3.6")];
    let mut watch = grpc.stream_with(&go_client, "/etcdserverpb.Watch/Watch");
    for key in ["/in/k", "/out"] {
        let create = pb::WatchCreateRequest { key: key.into(), ..Default::default() };
        let union = pb::watch_request::RequestUnion::CreateRequest(create);
        watch.send(&pb::WatchRequest { request_union: Some(union) });
        assert!(!watch.recv::<pb::WatchResponse>().unwrap().unwrap().canceled);
    }
    let mut revoke = |role: &str| {
        let request = pb::AuthUserRevokeRoleRequest { name: "bob".into(), role: role.into() };
        auth(&grpc, &root, "UserRevokeRole", &request).unwrap();
        watch.recv::<pb::WatchResponse>()
    };
    let first = revoke("root").unwrap().unwrap();
    assert_eq!((first.canceled, first.watch_id), (true, 1));
    assert!(revoke("r").unwrap_err().is(14, DENIED), "Go's client reconnects after this code");

    let denied = Request::new("POST", "/v3/watch").body(r#"{"create_request":{"key":"aw=="}}"#);
    let text = server.client().send(&denied.header("Authorization", &bob)).unwrap().text();
    assert!(text.contains(r#""canceled":true"#) && text.contains(r#"{"error""#), "{text}");
}

/// To wait for a lock or election, a client must be allowed to read the keys of all contenders.
/// Without that permission the request fails before it creates its own key.
#[test]
fn contenders_need_permission_to_read_all_contenders() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let grpc = Grpc::connect(server.client_addr());
    enable(&grpc);
    let root = login(&grpc, "root");
    let own = authpb::Permission {
        perm_type: authpb::permission::Type::Readwrite.into(),
        key: "q/1f".into(),
        range_end: "".into(),
    };
    let grant = pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm: Some(own) };
    auth(&grpc, &root, "RoleGrantPermission", &grant).unwrap();
    let bob = login(&grpc, "bob");
    let lease = pb::LeaseGrantRequest { id: 0x1f, ttl: 60 };
    call(&grpc, &bob, "/etcdserverpb.Lease/LeaseGrant", &lease).unwrap();
    let campaign = v3electionpb::CampaignRequest {
        name: "q".into(),
        lease: 0x1f,
        ..v3electionpb::CampaignRequest::default()
    };
    let lock = v3lockpb::LockRequest { name: "q".into(), lease: 0x1f };
    let rejected = [
        call(&grpc, &bob, "/v3electionpb.Election/Campaign", &campaign),
        call(&grpc, &bob, "/v3lockpb.Lock/Lock", &lock),
    ];
    for rejected in rejected {
        assert_eq!(rejected.unwrap_err().message, DENIED);
    }
    let contenders = pb::RangeRequest { key: "q/1f".into(), ..pb::RangeRequest::default() };
    let keys: pb::RangeResponse =
        grpc.unary_with(&[("token", &root)], "/etcdserverpb.KV/Range", &contenders).unwrap();
    assert_eq!(keys.count, 0);
}

/// Permissions are checked when the body has arrived, not when the request begins.
#[test]
fn permissions_are_checked_after_a_slow_body_arrives() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let grpc = Grpc::connect(server.client_addr());
    enable(&grpc);
    let root = login(&grpc, "root");
    grant(&grpc, &root, "ann", "root");
    let basic = format!("Basic {}", STANDARD.encode("ann:pw-ann"));
    let known = Request::new("GET", "/v2/auth/users").header("Authorization", &basic);
    assert_eq!(Client::new(server.client_addr()).send(&known).unwrap().status(), 200);
    let requests = [
        ("PUT /config/local/log", r#"{"Level":"debug"}"#),
        ("POST /v2/members", r#"{"peerURLs":["http://127.0.0.1:1"]}"#),
        ("PUT /v2/auth/roles/x", r#"{"role":"x"}"#),
    ];
    let mut slow: Vec<TcpStream> = Vec::new();
    for (line, body) in requests {
        let mut stream = TcpStream::connect(server.client_addr()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let head = format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: {basic}\r\nConnection: close\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(head.as_bytes()).unwrap();
        slow.push(stream);
    }
    let revoke = pb::AuthUserRevokeRoleRequest { name: "ann".into(), role: "root".into() };
    auth(&grpc, &root, "UserRevokeRole", &revoke).unwrap();
    for ((line, body), mut stream) in requests.into_iter().zip(slow) {
        stream.write_all(body.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 401"), "{line}: {response}");
    }
}

#[test]
fn keep_alive_ends_when_the_user_is_deleted() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let grpc = Grpc::connect(server.client_addr());
    enable(&grpc);
    let (root, bob) = (login(&grpc, "root"), login(&grpc, "bob"));
    let mut renewing = grpc.stream_with(&[("token", &bob)], "/etcdserverpb.Lease/LeaseKeepAlive");
    renewing.send(&pb::LeaseKeepAliveRequest { id: 1 });
    assert!(renewing.recv_bytes().unwrap().is_some());
    let delete = pb::AuthUserDeleteRequest { name: "bob".into() };
    auth(&grpc, &root, "UserDelete", &delete).unwrap();
    renewing.send(&pb::LeaseKeepAliveRequest { id: 1 });
    assert_eq!(renewing.end().message, "etcdserver: invalid auth token");
}

/// A long response is cut off when the user loses the permission.
#[test]
fn a_long_response_ends_when_the_permission_is_revoked() {
    const VALUE_BYTES: usize = 256 << 10;
    const KEYS: usize = 64;

    let server = Server::start(&["--bcrypt-cost=4"]);
    let grpc = Grpc::connect(server.client_addr());
    for number in 0..KEYS {
        let request = pb::PutRequest {
            value: vec![b'v'; VALUE_BYTES].into(),
            ..put(&format!("/in/{number}"))
        };
        let put: Result<pb::PutResponse, _> = grpc.unary("/etcdserverpb.KV/Put", &request);
        put.unwrap();
    }
    enable(&grpc);
    let root = login(&grpc, "root");
    grant(&grpc, &root, "ann", "root");
    let range = pb::RangeRequest {
        key: "/in/".into(),
        range_end: "/in0".into(),
        ..pb::RangeRequest::default()
    };
    for (user, role, path, message) in [
        ("bob", "r", "/etcdserverpb.KV/RangeStream", range.encode_to_vec()),
        ("ann", "root", "/etcdserverpb.Maintenance/Snapshot", Vec::new()),
    ] {
        let token = login(&grpc, user);
        let mut reading = grpc.stream_with(&[("token", &token)], path);
        reading.send_bytes(frame(0, &message), true);
        assert!(reading.recv_bytes().unwrap().is_some());
        let revoke = pb::AuthUserRevokeRoleRequest { name: user.into(), role: role.into() };
        auth(&grpc, &root, "UserRevokeRole", &revoke).unwrap();
        // The client has read only the first chunk, so little more than that can be in flight.
        let mut bytes = 0;
        let ended = loop {
            match reading.recv_bytes() {
                Ok(Some(chunk)) => bytes += chunk.len(),
                Ok(None) => panic!("{path} was sent completely"),
                Err(status) => break status,
            }
        };
        assert_eq!(ended.message, DENIED, "{path}");
        assert!(bytes < KEYS * VALUE_BYTES / 2, "{path}: {bytes}");
    }
}

/// Followers learn of the change from the log and end watches too.
#[test]
fn a_watch_on_a_follower_ends_when_v2_revokes_its_permission() {
    let cluster = Cluster::start(3, &["--bcrypt-cost=4"]);
    let follower = (0..3).find(|&n| n != cluster.leader()).unwrap();
    let mut v2 = cluster.client(follower);
    let mut send = |method: &str, target: &str, body: &str, credentials: Option<&str>| {
        let mut request = Request::new(method, target).body(body);
        if let Some(credentials) = credentials {
            request = request.header("Authorization", credentials);
        }
        let response = v2.send(&request).unwrap();
        (response.status(), response.text())
    };
    let as_root = format!("Basic {}", STANDARD.encode("root:pw"));
    let root = Some(as_root.as_str());
    let put = |name: &str| format!("/v2/auth/{name}");
    for (target, body, status) in [
        ("users/root", r#"{"user":"root","password":"pw"}"#, 201),
        ("users/bob", r#"{"user":"bob","password":"pw-bob"}"#, 201),
        ("roles/r", r#"{"role":"r","permissions":{"kv":{"read":["/in/*"]}}}"#, 201),
        ("users/bob", r#"{"user":"bob","grant":["r"]}"#, 200),
        ("enable", "", 200),
    ] {
        let (found, text) = send("PUT", &put(target), body, None);
        assert_eq!(found, status, "{target}: {text}");
    }
    let addr = cluster.client(follower).addr();
    let request = Request::new("GET", "/v2/keys/in/a?wait=true").header("Authorization", BOB);
    let mut watch = StreamingResponse::open(addr, &request, TIMEOUT).unwrap();
    assert_eq!(watch.head.status, 200);
    let body = r#"{"role":"r","revoke":{"kv":{"read":["/in/*"]}}}"#;
    assert_eq!(send("PUT", &put("roles/r"), body, root).0, 200);
    assert_eq!(watch.read_rest(TIMEOUT).unwrap(), b"");
    // All members have the same users.
    for n in 0..3 {
        let shown = cluster.eventually(n, |client| {
            let request = Request::new("GET", "/v2/auth/users");
            let response = client.send(&request.header("Authorization", &as_root)).ok()?;
            (response.status() == 200).then(|| response.text())
        });
        assert!(shown.contains(r#"{"user":"bob","roles":[{"role":"r""#), "{shown}");
    }
}

#[test]
fn a_connection_that_has_sent_a_password_loses_access_with_it() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let grpc = Grpc::connect(server.client_addr());
    enable(&grpc);
    let root = login(&grpc, "root");
    let requests = [
        Request::new("GET", "/kv/in/a"),
        Request::new("GET", "/v2/keys/in/a"),
        Request::new("POST", "/v3/kv/range").body(r#"{"key":"L2luL2E="}"#),
    ];
    // Each API and password has its own connection, which stays open.
    let mut clients = BTreeMap::new();
    let mut expect = |connection: &'static str, login: &str, is_allowed: bool| {
        let header = format!("Basic {}", STANDARD.encode(login));
        for (api, request) in requests.iter().enumerate() {
            let client = clients.entry((connection, api)).or_insert_with(|| server.client());
            let response = client.send(&request.clone().header("Authorization", &header)).unwrap();
            let expected: &[u16] = if is_allowed { &[200, 404] } else { &[401, 403] };
            assert!(expected.contains(&response.status()), "{login}, {api}: {}", response.text());
        }
    };
    expect("shared", "bob:pw-bob", true);
    expect("shared", "bob:pw-bod", false);
    expect("old", "bob:pw-bob", true);

    let (name, password) = ("bob".into(), "new".into());
    let change = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    auth(&grpc, &root, "UserChangePassword", &change).unwrap();
    expect("old", "bob:pw-bob", false);
    reset_password(&grpc, &root);
    expect("old", "bob:pw-bob", true);
    expect("new", "bob:pw-bob", true);

    let revoke = pb::AuthUserRevokeRoleRequest { name: "bob".into(), role: "r".into() };
    auth(&grpc, &root, "UserRevokeRole", &revoke).unwrap();
    expect("new", "bob:pw-bob", false);
    grant(&grpc, &root, "bob", "r");
    expect("new", "bob:pw-bob", true);
    auth(&grpc, &root, "UserDelete", &pb::AuthUserDeleteRequest { name: "bob".into() }).unwrap();
    expect("new", "bob:pw-bob", false);
}
