//! The audit log records rejected requests of every API, without their secrets.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use callboard::http::v3::pb::{authpb, etcdserverpb as pb, v3electionpb::LeaderRequest};
use test_support::{
    clock::poll,
    grpc::{ClientOptions, Grpc},
    http::{Request, TIMEOUT},
};

use super::{Fixture, create_users, login, put, start, text, unary};

#[test]
fn rejections_of_every_api_are_logged_without_secrets() {
    let fixture = Fixture::start(&[]);
    let (grpc, mut http) = (fixture.grpc(), fixture.http());
    for name in ["root", "bob"] {
        let user = pb::AuthUserAddRequest {
            name: name.into(),
            password: format!("SECRET-{name}"),
            ..pb::AuthUserAddRequest::default()
        };
        unary(&grpc, "", "/etcdserverpb.Auth/UserAdd", &user).unwrap();
        fixture.wait_for_line(&[
            ("op", "user-add"),
            ("name", name),
            ("user", ""),
            ("result", "ok"),
        ]);
    }
    let root = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    unary(&grpc, "", "/etcdserverpb.Auth/UserGrantRole", &root).unwrap();
    unary(&grpc, "", "/etcdserverpb.Auth/AuthEnable", &pb::AuthEnableRequest {}).unwrap();
    fixture.wait_for_line(&[("op", "auth-enable"), ("user", ""), ("result", "ok")]);
    let token = login(&grpc, "root", "SECRET-root").unwrap();
    fixture.wait_for_line(&[("op", "authenticate"), ("name", "root"), ("result", "ok")]);
    let role = pb::AuthRoleAddRequest { name: "r".into() };
    unary(&grpc, &token, "/etcdserverpb.Auth/RoleAdd", &role).unwrap();
    fixture.wait_for_line(&[("op", "role-add"), ("role", "r"), ("user", "root")]);
    let perm = authpb::Permission { perm_type: 2, key: "in/".into(), range_end: "in0".into() };
    let grant = pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm: Some(perm) };
    unary(&grpc, &token, "/etcdserverpb.Auth/RoleGrantPermission", &grant).unwrap();
    fixture.wait_for_line(&[
        ("op", "role-grant-permission"),
        ("key", "in/"),
        ("permission", "readwrite"),
    ]);

    // gRPC: wrong password, missing and invalid token, missing permission, a stream, a watch.
    assert!(login(&grpc, "bob", "SECRET-guess").is_err());
    fixture.wait_for_line(&[
        ("op", "authenticate"),
        ("name", "bob"),
        ("result", "InvalidArgument"),
    ]);
    let bob = login(&grpc, "bob", "SECRET-bob").unwrap();
    let range = pb::RangeRequest { key: "read/me".into(), ..pb::RangeRequest::default() };
    assert!(grpc.unary::<_, pb::RangeResponse>("/etcdserverpb.KV/Range", &range).is_err());
    fixture.wait_for_line(&[
        ("op", "range"),
        ("key", "read/me"),
        ("user", ""),
        ("result", "InvalidArgument"),
    ]);
    assert!(unary(&grpc, "SECRET-token.1", "/etcdserverpb.KV/Range", &range).is_err());
    fixture.wait_for_line(&[("op", "range"), ("key", "read/me"), ("result", "Unauthenticated")]);
    assert!(unary(&grpc, &bob, "/etcdserverpb.KV/Put", &put(b"x")).is_err());
    fixture.wait_for_line(&[
        ("op", "put"),
        ("key", "x"),
        ("user", "bob"),
        ("result", "PermissionDenied"),
    ]);
    let mut snapshot = grpc.stream_with(&[("token", &bob)], "/etcdserverpb.Maintenance/Snapshot");
    snapshot.send(&pb::SnapshotRequest {});
    snapshot.half_close();
    assert!(snapshot.recv::<pb::SnapshotResponse>().is_err());
    fixture.wait_for_line(&[("op", "snapshot"), ("user", "bob"), ("result", "PermissionDenied")]);
    let mut watch = grpc.stream_with(&[("token", &bob)], "/etcdserverpb.Watch/Watch");
    let create = pb::WatchCreateRequest { key: "w".into(), ..pb::WatchCreateRequest::default() };
    let union = pb::watch_request::RequestUnion::CreateRequest(create);
    watch.send(&pb::WatchRequest { request_union: Some(union) });
    assert!(watch.recv::<pb::WatchResponse>().unwrap().unwrap().canceled);
    fixture.wait_for_line(&[
        ("op", "watch"),
        ("key", "w"),
        ("user", "bob"),
        ("result", "PermissionDenied"),
    ]);

    // JSON gateway.
    let read = Request::new("POST", "/v3/kv/range").body(r#"{"key":"Z3c="}"#);
    http.send(&read.header("Authorization", &bob)).unwrap();
    fixture.wait_for_line(&[
        ("door", "gateway"),
        ("key", "gw"),
        ("user", "bob"),
        ("result", "PermissionDenied"),
    ]);

    // v2.
    let basic = |user: &str, password: &str| {
        format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
    };
    assert_eq!(http.get("/v2/keys/secret").unwrap().status(), 401);
    fixture.wait_for_line(&[
        ("door", "v2"),
        ("op", "read"),
        ("key", "/secret"),
        ("user", ""),
        ("result", "401"),
    ]);
    let put = || Request::new("PUT", "/v2/keys/y").form(&[("value", "SECRET-value")]);
    let response = http.send(&put().header("Authorization", &basic("bob", "SECRET-bob"))).unwrap();
    assert_eq!(response.status(), 401, "{}", response.text());
    fixture.wait_for_line(&[
        ("door", "v2"),
        ("op", "put"),
        ("key", "/y"),
        ("user", "bob"),
        ("result", "401"),
    ]);
    let response =
        http.send(&put().header("Authorization", &basic("root", "SECRET-root"))).unwrap();
    assert_eq!(response.status(), 201, "{}", response.text());
    fixture.wait_for_line(&[
        ("door", "v2"),
        ("op", "put"),
        ("key", "/y"),
        ("user", "root"),
        ("result", "ok"),
    ]);
    let mut guesses = (0..u32::MAX).map(|n| basic("eve", &format!("SECRET-{n}")));
    let throttled = poll(TIMEOUT, || {
        let response = http.send(&put().header("Authorization", &guesses.next()?)).unwrap();
        (response.status() == 429).then_some(response)
    });
    assert_eq!(throttled.expect("password guessing is throttled").header("Retry-After"), Some("1"));
    fixture.wait_for_line(&[("door", "v2"), ("user", "eve"), ("result", "429")]);

    // /kv.
    let read = Request::new("GET", "/kv/page").header("Authorization", &bob);
    assert_eq!(http.send(&read).unwrap().status(), 403);
    fixture.wait_for_line(&[
        ("door", "kv"),
        ("op", "read"),
        ("key", "/page"),
        ("user", "bob"),
        ("result", "403"),
    ]);
    assert_eq!(fixture.count(&[("key", "/page")]), 1, "one line for one rejection");

    let text = text(&fixture.path());
    for absent in ["SECRET", &token, &bob, &STANDARD.encode("SECRET")[..6]] {
        assert!(!text.contains(absent), "{absent} in\n{text}");
    }
}

/// Election errors always have the code Unknown. A stream may be rejected before or after it has
/// started.
#[test]
fn every_kind_of_rejection_is_logged() {
    const OBSERVE: &str = "/v3electionpb.Election/Observe";
    const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
    const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
    let fixture = Fixture::start(&["--max-requests-held=2"]);
    let grpc = fixture.grpc();
    let [root, bob] = create_users(&grpc);
    let name = |name: &'static str| LeaderRequest { name: name.into() };
    let range = |key: &'static str, end: &'static str| pb::RangeRequest {
        key: key.into(),
        range_end: end.into(),
        ..pb::RangeRequest::default()
    };

    // Missing permission.
    assert!(unary(&grpc, &bob, "/v3electionpb.Election/Leader", &name("out")).is_err());
    fixture.wait_for_line(&[
        ("op", "leader"),
        ("key", "out"),
        ("user", "bob"),
        ("result", "Unknown"),
    ]);
    assert!(start(&grpc, &bob, OBSERVE, &name("out")).recv_bytes().is_err());
    fixture.wait_for_line(&[
        ("op", "observe"),
        ("key", "out"),
        ("user", "bob"),
        ("result", "Unknown"),
    ]);
    assert!(unary(&grpc, &root, "/v3electionpb.Election/Leader", &name("nobody")).is_err());

    // Too many open streams.
    let open_streams = [(); 2].map(|()| {
        let mut watch = grpc.stream_with(&[("token", &root)], "/etcdserverpb.Watch/Watch");
        let keys = pb::WatchCreateRequest { key: "w".into(), ..Default::default() };
        let union = pb::watch_request::RequestUnion::CreateRequest(keys);
        watch.send(&pb::WatchRequest { request_union: Some(union) });
        assert!(watch.recv::<pb::WatchResponse>().unwrap().unwrap().created);
        watch
    });
    assert!(start(&grpc, &bob, OBSERVE, &name("in/e")).recv_bytes().is_err());
    assert!(start(&grpc, &bob, RANGE_STREAM, &range("in/", "in0")).recv_bytes().is_err());
    let snapshot = pb::SnapshotRequest {};
    let mut snapshot = start(&grpc, &root, "/etcdserverpb.Maintenance/Snapshot", &snapshot);
    assert!(snapshot.recv_bytes().is_err());
    for (op, user) in [("observe", "bob"), ("range", "bob"), ("snapshot", "root")] {
        fixture.wait_for_line(&[("op", op), ("user", user), ("result", "ResourceExhausted")]);
    }
    drop(open_streams);

    // A stream that stays open.
    for key in ["in/a", "in/b", "in/c", "in/d", "in/e"] {
        let value = vec![b'v'; 1 << 20].into();
        let put = pb::PutRequest { key: key.into(), value, ..pb::PutRequest::default() };
        unary(&grpc, &bob, "/etcdserverpb.KV/Put", &put).unwrap();
    }
    let options = ClientOptions { window_bytes: 1024, connection_window_bytes: 65_535 };
    let slow_client = Grpc::connect_with(fixture.server.client_addr(), options);
    let slow_stream = poll(TIMEOUT, || {
        // The permits are freed when the server has noticed the closed watches.
        let mut slow_stream = start(&slow_client, &bob, RANGE_STREAM, &range("in/", "in0"));
        slow_stream.recv_bytes().is_ok().then_some(slow_stream)
    });
    let mut slow_stream = slow_stream.expect("a new stream is accepted");

    // Streams that end later because the user was deleted.
    let mut keep_alive = start(&grpc, &bob, KEEP_ALIVE, &pb::LeaseKeepAliveRequest { id: 7 });
    assert!(keep_alive.recv_bytes().unwrap().is_some());
    let leader_key = pb::PutRequest { key: "in/x/1".into(), ..pb::PutRequest::default() };
    unary(&grpc, &bob, "/etcdserverpb.KV/Put", &leader_key).unwrap();
    let mut observe = start(&grpc, &bob, OBSERVE, &name("in/x"));
    assert!(observe.recv_bytes().unwrap().is_some());
    let delete_user = pb::AuthUserDeleteRequest { name: "bob".into() };
    unary(&grpc, &root, "/etcdserverpb.Auth/UserDelete", &delete_user).unwrap();
    assert!(observe.recv_bytes().is_err());
    fixture.wait_for_line(&[
        ("op", "observe"),
        ("key", "in/x"),
        ("user", "bob"),
        ("result", "Unknown"),
    ]);
    keep_alive.send(&pb::LeaseKeepAliveRequest { id: 7 });
    assert!(keep_alive.recv_bytes().is_err());
    fixture.wait_for_line(&[
        ("op", "lease-keep-alive"),
        ("user", "bob"),
        ("result", "Unauthenticated"),
    ]);
    while slow_stream.recv_bytes().is_ok_and(|chunk| chunk.is_some()) {}
    let fields = [("op", "range"), ("range_end", "in0"), ("result", "Unauthenticated")];
    fixture.wait_for_line(&fields);
}
