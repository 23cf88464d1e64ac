//! Access control of every RPC, over gRPC and the gateway, and of every HTTP route.
//!
//! Each is called without credentials, with wrong ones, by users with and without permission, by
//! root, and by clients that only present a certificate. The compiler reports an RPC that is
//! missing from the tables; a test reports a missing HTTP route.

use std::{net::SocketAddr, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use callboard::http::v3::{
    methods::{Streaming, Unary},
    pb::{authpb, etcdserverpb as pb},
};
use prost::Message;
use test_drivers::rpc_samples::{
    Access, SampleRequest, forbidden_request, forbidden_streaming_request, sample_request,
    sample_streaming_request,
};
use test_support::{
    grpc::{Grpc, frame},
    http::{Client, Request, StreamingResponse},
    server::Server,
    tunnel::{make_certificates, tunnel},
};

const TIMEOUT: Duration = Duration::from_secs(20);

/// The messages of all errors that indicate missing credentials or permissions.
const REJECTIONS: [&str; 5] = [
    "etcdserver: user name is empty",
    "etcdserver: invalid auth token",
    "etcdserver: permission denied",
    "Insufficient credentials",
    "invalid user ID or password",
];

/// A caller: a user, or a client without valid credentials.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Caller {
    Anonymous,
    WrongCredentials,
    Eve,
    Bob,
    Root,
    /// Presents only a certificate with this common name.
    Certificate(&'static str),
}

const CALLERS: [Caller; 9] = [
    Caller::Anonymous,
    Caller::WrongCredentials,
    Caller::Eve,
    Caller::Bob,
    Caller::Root,
    Caller::Certificate("eve"),
    Caller::Certificate("bob"),
    Caller::Certificate("root"),
    Caller::Certificate("stranger"),
];

impl Caller {
    fn may(self, what: Access) -> bool {
        match self {
            Caller::Anonymous | Caller::WrongCredentials => what == Access::Anyone,
            Caller::Certificate("stranger" | "nameless") => what <= Access::Credentials,
            Caller::Eve | Caller::Certificate("eve") => what <= Access::AnyUser,
            Caller::Bob | Caller::Certificate("bob") => what <= Access::Bob,
            Caller::Root | Caller::Certificate(_) => true,
        }
    }
}

/// A server with a TLS and a plain-text listener, and its users: root, bob, who may read and write
/// below `in/` and `/in/`, and eve, who has no permissions. Each has a certificate; two more
/// certificates have an unknown user name and no name.
struct Fixture {
    server: Server,
    plain: SocketAddr,
    tunnels: Vec<(&'static str, SocketAddr)>,
    tokens: Vec<(Caller, String)>,
    _dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Fixture {
        let names = ["server", "root", "bob", "eve", "stranger", "nameless"];
        let dir = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
        make_certificates(dir.path(), &names);
        let path = |name: &str| dir.path().join(name).display().to_string();
        let (server, tls) = Server::start_with_tls(vec![
            format!("--cert-file={}", path("server.crt")),
            format!("--key-file={}", path("server.key")),
            format!("--trusted-ca-file={}", path("ca.crt")),
            "--client-cert-auth".to_owned(),
            "--metrics-auth".to_owned(),
            "--bcrypt-cost=4".to_owned(),
        ]);
        let plain = server.client_addr();
        let tunnels = names[1..].iter().map(|&name| (name, tunnel(tls, dir.path(), name)));
        let tunnels = tunnels.collect();
        let grpc = Grpc::connect(plain);
        make_users(&grpc);
        let tokens = [(Caller::Eve, "eve"), (Caller::Bob, "bob"), (Caller::Root, "root")];
        let tokens = tokens.map(|(caller, name)| (caller, token(&grpc, name)));
        Fixture { server, plain, tunnels, tokens: tokens.to_vec(), _dir: dir }
    }

    /// Lets requests without a user name read and write all keys over v2.
    fn allow_guests(&self) {
        let body = r#"{"role":"guest","permissions":{"kv":{"read":["/*"],"write":["/*"]}}}"#;
        let request = with_body(Request::new("PUT", "/v2/auth/roles/guest"), "", body);
        let request = request.header("Authorization", &basic("root", "pw-root"));
        assert_eq!(Client::new(self.plain).send(&request).unwrap().status(), 201);
    }

    /// Returns the address at which this caller connects.
    fn addr(&self, caller: Caller) -> SocketAddr {
        let Caller::Certificate(name) = caller else { return self.plain };
        self.tunnels
            .iter()
            .find(|tunnel| tunnel.0 == name)
            .expect("each certificate has a tunnel")
            .1
    }

    /// Returns the token that this caller sends.
    fn token(&self, caller: Caller) -> Option<String> {
        match caller {
            Caller::Anonymous | Caller::Certificate(_) => None,
            Caller::WrongCredentials => Some(format!("{:032x}.1", 1)),
            _ => self.tokens.iter().find(|token| token.0 == caller).map(|token| token.1.clone()),
        }
    }
}

fn make_users(grpc: &Grpc) {
    let call = |method: &str, message: Vec<u8>| {
        let mut call = grpc.stream(&format!("/etcdserverpb.Auth/{method}"));
        call.send_bytes(frame(0, &message), true);
        call.recv_bytes().unwrap();
    };
    for name in ["root", "bob", "eve"] {
        let (name, password) = (name.to_owned(), format!("pw-{name}"));
        let user = pb::AuthUserAddRequest { name, password, ..Default::default() };
        call("UserAdd", user.encode_to_vec());
    }
    call("RoleAdd", pb::AuthRoleAddRequest { name: "r".into() }.encode_to_vec());
    for (key, end) in [("in/", "in0"), ("/in/", "/in0")] {
        let perm = authpb::Permission {
            perm_type: authpb::permission::Type::Readwrite.into(),
            key: key.into(),
            range_end: end.into(),
        };
        let grant = pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm: Some(perm) };
        call("RoleGrantPermission", grant.encode_to_vec());
    }
    for (user, role) in [("root", "root"), ("bob", "r")] {
        let grant = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
        call("UserGrantRole", grant.encode_to_vec());
    }
    call("AuthEnable", Vec::new());
}

fn token(grpc: &Grpc, name: &str) -> String {
    let request = pb::AuthenticateRequest { name: name.into(), password: format!("pw-{name}") };
    let response: pb::AuthenticateResponse =
        grpc.unary("/etcdserverpb.Auth/Authenticate", &request).unwrap();
    response.token
}

fn is_rejection(text: &str) -> bool {
    REJECTIONS.iter().any(|rejection| text.contains(rejection))
}

/// Returns all RPCs: gRPC path, gateway path, and whether the response is a stream.
fn all_rpcs() -> Vec<(&'static str, Option<&'static str>, bool)> {
    let unary = Unary::ALL.iter().map(|row| (row.1, row.2.first().copied(), false));
    let streaming = Streaming::ALL.iter().map(|row| (row.1, row.2, true));
    unary.chain(streaming).collect()
}

/// Returns the sample requests of an RPC: one that bob may make and, if it concerns keys, one that
/// only root may make.
fn requests(rpc_index: usize, name: &str) -> Vec<SampleRequest> {
    let (allowed, forbidden) = if let Some(unary) = Unary::ALL.get(rpc_index) {
        (sample_request(unary.0, name), forbidden_request(unary.0, name))
    } else {
        let rpc = Streaming::ALL[rpc_index - Unary::ALL.len()].0;
        (sample_streaming_request(rpc), forbidden_streaming_request(rpc))
    };
    std::iter::once(allowed).chain(forbidden).collect()
}

/// Returns whether the call would disable authentication, which the other calls need.
fn disables_auth(path: &str, caller: Caller) -> bool {
    caller.may(Access::Root) && path.ends_with("Auth/AuthDisable")
}

#[test]
fn every_rpc_over_grpc_checks_access() {
    let fixture = Fixture::new();
    let clients: Vec<Grpc> =
        CALLERS.into_iter().map(|caller| Grpc::connect(fixture.addr(caller))).collect();
    for (rpc_index, &(path, ..)) in all_rpcs().iter().enumerate() {
        for (at, caller) in CALLERS.into_iter().enumerate() {
            if disables_auth(path, caller) {
                continue;
            }
            let (grpc, token) = (&clients[at], fixture.token(caller));
            let metadata: Vec<_> = token.iter().map(|token| ("token", token.as_str())).collect();
            for row in requests(rpc_index, &at.to_string()) {
                let mut call = grpc.stream_with(&metadata, path);
                call.send_bytes(frame(0, &row.message), true);
                let text = match call.recv_bytes() {
                    Ok(first) => String::from_utf8_lossy(&first.unwrap_or_default()).into_owned(),
                    Err(status) => status.message,
                };
                call.cancel();
                assert_eq!(
                    is_rejection(&text),
                    !caller.may(row.access),
                    "{path} by {caller:?}: {text}"
                );
            }
        }
    }
}

#[test]
fn every_rpc_over_the_gateway_checks_access() {
    let fixture = Fixture::new();
    // so guests exist, but the gateway must not treat callers without a name as guests
    fixture.allow_guests();
    for (rpc_index, &(grpc_path, path, is_stream)) in all_rpcs().iter().enumerate() {
        let calls = CALLERS.into_iter().enumerate().flat_map(|(at, caller)| {
            requests(rpc_index, &at.to_string()).into_iter().map(move |row| (caller, row))
        });
        for (caller, row) in calls {
            let Some(path) = path.filter(|_| !disables_auth(grpc_path, caller)) else { continue };
            let token = fixture.token(caller);
            let mut request = Request::new("POST", path).body(row.json.to_vec());
            if let Some(token) = &token {
                request = request.header("Authorization", token);
            }
            let text = if is_stream {
                let mut open =
                    StreamingResponse::open(fixture.addr(caller), &request, TIMEOUT).unwrap();
                let text = match open.head.status {
                    200 => open.next_line(TIMEOUT).unwrap().unwrap_or_default(),
                    _ => open.read_rest(TIMEOUT).unwrap(),
                };
                String::from_utf8_lossy(&text).into_owned()
            } else {
                Client::new(fixture.addr(caller)).send(&request).unwrap().text()
            };
            assert_eq!(
                is_rejection(&text),
                !caller.may(row.access),
                "{path} by {caller:?}: {text}"
            );
        }
    }
}

/// Every route that is not an RPC: method, target, body, required access.
const ROUTES: [(&str, &str, &str, Access); 72] = [
    ("GET", "/version", "", Access::Anyone),
    ("GET", "/health", "", Access::Anyone),
    ("GET", "/livez", "", Access::Anyone),
    ("GET", "/readyz", "", Access::Anyone),
    ("GET", "/metrics", "", Access::Root),
    ("HEAD", "/metrics", "", Access::Root),
    ("PUT", "/config/local/log", "{}", Access::Root),
    ("OPTIONS", "/v2/keys/in/a", "", Access::Anyone),
    ("GET", "/v2/machines", "", Access::Anyone),
    ("HEAD", "/v2/machines", "", Access::Anyone),
    ("GET", "/v2/stats/self", "", Access::Anyone),
    ("GET", "/v2/stats/leader", "", Access::Anyone),
    ("GET", "/v2/stats/store", "", Access::Anyone),
    ("GET", "/v2/members", "", Access::Anyone),
    ("GET", "/v2/members/leader", "", Access::Anyone),
    ("POST", "/v2/members", "{}", Access::Root),
    ("PUT", "/v2/members/1", "{}", Access::Root),
    ("DELETE", "/v2/members/1", "", Access::Root),
    ("GET", "/v2/auth/enable", "", Access::Anyone),
    ("PUT", "/v2/auth/enable", "", Access::Root),
    ("GET", "/v2/auth/users", "", Access::Root),
    ("GET", "/v2/auth/users/bob", "", Access::Root),
    ("PUT", "/v2/auth/users/bob", "{}", Access::Root),
    ("DELETE", "/v2/auth/users/absent", "", Access::Root),
    ("GET", "/v2/auth/roles", "", Access::Root),
    ("GET", "/v2/auth/roles/r", "", Access::Root),
    ("PUT", "/v2/auth/roles/r", "{}", Access::Root),
    ("DELETE", "/v2/auth/roles/absent", "", Access::Root),
    ("PUT", "/v2/keys/in/a", "value=v", Access::Bob),
    ("PUT", "/v2/keys/in/a?prevValue=x", "value=v", Access::Bob),
    ("PUT", "/v2/keys/in/d?dir=true&prevExist=false", "", Access::Bob),
    ("POST", "/v2/keys/in/d/", "value=v", Access::Bob),
    ("GET", "/v2/keys/in/a", "", Access::Bob),
    ("HEAD", "/v2/keys/in/a", "", Access::Bob),
    ("GET", "/v2/keys/in/a?quorum=true", "", Access::Bob),
    ("GET", "/v2/keys/in/?recursive=true", "", Access::Bob),
    ("DELETE", "/v2/keys/in/absent", "", Access::Bob),
    ("DELETE", "/v2/keys/in/d?recursive=true", "", Access::Bob),
    ("PUT", "/v2/keys/out", "value=v", Access::Root),
    ("PUT", "/v2/keys/out?prevValue=x", "value=v", Access::Root),
    ("POST", "/v2/keys/out/", "value=v", Access::Root),
    ("GET", "/v2/keys/out", "", Access::Root),
    ("GET", "/v2/keys/", "", Access::Root),
    ("GET", "/v2/keys/?recursive=true", "", Access::Root),
    ("GET", "/v2/keys/out?quorum=true", "", Access::Root),
    ("DELETE", "/v2/keys/out?recursive=true", "", Access::Root),
    ("GET", "/", "", Access::Anyone),
    ("GET", "/ui/", "", Access::Anyone),
    ("GET", "/cluster", "", Access::Root), // with `metrics-auth`
    ("GET", "/clients", "", Access::Root),
    ("GET", "/clients/certificates", "", Access::Root),
    ("GET", "/usage", "", Access::Root),
    ("GET", "/watchers?prefix=/in/", "", Access::Bob),
    ("GET", "/watchers?prefix=/i", "", Access::Root),
    ("GET", "/watchers", "", Access::Root),
    ("GET", "/services", "", Access::Root),
    ("GET", "/services/web?wait&since=99999999", "", Access::Root),
    ("PUT", "/kv/in/a", "v", Access::Bob),
    ("GET", "/kv/in/a", "", Access::Bob),
    ("HEAD", "/kv/in/a", "", Access::Bob),
    ("GET", "/kv/in/?prefix", "", Access::Bob),
    ("GET", "/kv/in/?prefix&wait&since=1", "", Access::Bob),
    ("DELETE", "/kv/in/absent", "", Access::Bob),
    ("PATCH", "/kv/in/?prefix", r#"{"a":"v"}"#, Access::Bob),
    ("PATCH", "/kv/?prefix", r#"{"in/a":"v","out":"v"}"#, Access::Root),
    ("PUT", "/kv/out", "v", Access::Root),
    ("GET", "/kv/out", "", Access::Root),
    ("GET", "/kv?prefix", "", Access::Root),
    ("GET", "/kv?prefix&wait&since=1", "", Access::Root),
    ("DELETE", "/kv/out", "", Access::Root),
    ("DELETE", "/kv?prefix&unchanged_since=999999", "", Access::Root),
    ("DELETE", "/kv?prefix", "", Access::Root),
];

/// Watches: target, whether as server-sent events, required access. The status of the response
/// shows whether it was allowed.
const STREAMS: [(&str, bool, Access); 6] = [
    ("/v2/keys/in/a?wait=true", false, Access::Bob),
    ("/v2/keys/in/?wait=true&recursive=true&stream=true", false, Access::Bob),
    ("/v2/keys/?wait=true&recursive=true", false, Access::Root),
    ("/kv/in/?prefix", true, Access::Bob),
    ("/kv/in/a", true, Access::Bob),
    ("/kv?prefix", true, Access::Root),
];

fn basic(name: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{name}:{password}")))
}

/// Returns the `Authorization` header for name and password. A user name is locked temporarily
/// after several failed logins, so later attempts use other names.
fn password(caller: Caller, at: usize) -> Option<String> {
    Some(match caller {
        Caller::Anonymous | Caller::Certificate(_) => return None,
        Caller::WrongCredentials if at < 8 => basic("bob", "guessed"),
        Caller::WrongCredentials => basic(&format!("bob{at}"), "pw-bob"),
        Caller::Eve => basic("eve", "pw-eve"),
        Caller::Bob => basic("bob", "pw-bob"),
        Caller::Root => basic("root", "pw-root"),
    })
}

fn with_body(request: Request, target: &str, body: &str) -> Request {
    if body.is_empty() {
        return request;
    }
    let is_form = target.starts_with("/v2/keys");
    let form = if is_form { "application/x-www-form-urlencoded" } else { "application/json" };
    request.header("Content-Type", form).body(body)
}

#[test]
fn every_http_route_is_in_the_table() {
    for path in crate::routes::paths() {
        let is_named = ROUTES.iter().any(|row| crate::routes::leads_to(row.1, &path));
        assert_eq!(is_named, !path.starts_with("/v3"), "{path}");
    }
}

#[test]
fn every_http_route_checks_access() {
    try_routes(&Fixture::new(), false);
}

/// With the role `guest`, callers without a name may use the v2 keys, but nothing else.
#[test]
fn every_http_route_checks_access_when_guests_are_allowed() {
    let fixture = Fixture::new();
    fixture.allow_guests();
    try_routes(&fixture, true);
}

fn try_routes(fixture: &Fixture, guests: bool) {
    let may_call = |caller: Caller, target: &str, may: Access| {
        let is_guest = matches!(caller, Caller::Anonymous | Caller::Certificate("stranger"));
        caller.may(may) || (guests && is_guest && target.starts_with("/v2/keys"))
    };
    for caller in CALLERS {
        for (at, (method, target, body, may)) in ROUTES.into_iter().enumerate() {
            let mut request = with_body(Request::new(method, target), target, body);
            if let Some(value) = password(caller, at) {
                request = request.header("Authorization", &value);
            }
            let response = Client::new(fixture.addr(caller)).send(&request).unwrap();
            let (status, text) = (response.status(), response.text());
            let rejected = matches!(status, 401 | 403) || is_rejection(&text);
            let may = may_call(caller, target, may);
            assert_eq!(rejected, !may, "{method} {target} by {caller:?}: {status} {text}");
        }
        for (at, (target, events, may)) in STREAMS.into_iter().enumerate() {
            let mut request = Request::new("GET", target);
            if events {
                request = request.header("Accept", "text/event-stream");
            }
            if let Some(value) = password(caller, ROUTES.len() + at) {
                request = request.header("Authorization", &value);
            }
            let open = StreamingResponse::open(fixture.addr(caller), &request, TIMEOUT).unwrap();
            let status = open.head.status;
            let may = may_call(caller, target, may);
            assert_eq!(status == 200, may, "{target} by {caller:?}: {status}");
            open.hangup();
        }
    }
}

#[test]
fn tokens_are_accepted_by_all_routes_outside_v2() {
    let fixture = Fixture::new();
    for (target, method, body, may) in [
        ("/kv/in/a", "PUT", "v", Access::Bob),
        ("/kv/in/a", "GET", "", Access::Bob),
        ("/kv/out", "GET", "", Access::Root),
        ("/metrics", "GET", "", Access::Root),
        ("/config/local/log", "PUT", "{}", Access::Root),
    ] {
        for caller in [Caller::WrongCredentials, Caller::Eve, Caller::Bob, Caller::Root] {
            for scheme in ["", "Bearer ", "bearer "] {
                let value = format!("{scheme}{}", fixture.token(caller).unwrap());
                let request = with_body(Request::new(method, target), target, body);
                let request = request.header("Authorization", &value);
                let status = Client::new(fixture.plain).send(&request).unwrap().status();
                let rejected = matches!(status, 401 | 403);
                assert_eq!(rejected, !caller.may(may), "{target} by {caller:?}: {status}");
            }
        }
    }
}

/// A certificate is used only if the request itself names no user and was not forwarded by a proxy.
#[test]
fn a_certificate_is_ignored_when_the_request_has_other_credentials() {
    let mut fixture = Fixture::new();
    let root = fixture.addr(Caller::Certificate("root"));
    let status = |addr: SocketAddr, target: &str, headers: &[(&str, &str)]| {
        let mut request = Request::new("GET", target);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        Client::new(addr).send(&request).unwrap().status()
    };
    let (eve, wrong) = (basic("eve", "pw-eve"), basic("eve", "guessed"));
    for target in ["/v2/keys/", "/kv?prefix", "/metrics", "/v2/auth/users"] {
        assert_eq!(status(root, target, &[]), 200, "{target}");
        for value in [eve.as_str(), wrong.as_str(), "Bearer x", ""] {
            let status = status(root, target, &[("Authorization", value)]);
            // Only `/kv` distinguishes a missing permission from invalid credentials.
            let expected = if target == "/kv?prefix" && value == eve { 403 } else { 401 };
            assert_eq!(status, expected, "{target} {value}");
        }
        // A request that a proxy forwards must not get the permissions of the proxy's certificate.
        for (name, value) in [
            ("X-Forwarded-For", "192.0.2.1"),
            ("Forwarded", "for=192.0.2.1"),
            ("Via", "1.1 proxy"),
            ("X-Real-IP", "192.0.2.1"),
            ("X-Forwarded-Proto", "https"),
            ("X-Forwarded-Host", "h"),
            ("Grpcgateway-Accept", "*/*"),
        ] {
            let status = status(root, target, &[(name, value)]);
            assert_eq!(status, 401, "{target} {name}");
        }
        let nameless = status(fixture.addr(Caller::Certificate("nameless")), target, &[]);
        assert_eq!(nameless, 401, "{target}");
    }
    let range = pb::RangeRequest { key: "out".into(), ..Default::default() };
    let grpc = Grpc::connect(root);
    let call_range = |metadata: &[(&str, &str)]| {
        let path = "/etcdserverpb.KV/Range";
        let mut call = grpc.stream_with(metadata, path);
        call.send_bytes(frame(0, &range.encode_to_vec()), true);
        call.recv_bytes().map(drop).map_err(|status| status.message)
    };
    assert_eq!(call_range(&[]), Ok(()));
    let bob = fixture.token(Caller::Bob).unwrap();
    assert_eq!(call_range(&[("token", &bob)]), Err("etcdserver: permission denied".to_owned()));
    let forged = fixture.token(Caller::WrongCredentials).unwrap();
    assert_eq!(call_range(&[("token", &forged)]), Err("etcdserver: invalid auth token".to_owned()));
    let gateway = call_range(&[("grpcgateway-accept", "*/*")]);
    assert_eq!(gateway, Err("etcdserver: user name is empty".to_owned()));
    // The same rules apply to HTTP/2.
    for (caller, expected) in [("bob", 403), ("root", 200), ("nameless", 401)] {
        let grpc = Grpc::connect(fixture.addr(Caller::Certificate(caller)));
        let headers = [("content-type", "text/plain")];
        let call = grpc.request(http::Method::GET, &headers, "/kv?prefix", true).unwrap();
        assert_eq!(call.http_response().0, expected, "{caller}");
    }
    assert_eq!(fixture.server.exited(), None);
}

#[test]
fn a_certificate_that_names_no_user_passes_health_checks() {
    let fixture = Fixture::new();
    for name in ["stranger", "nameless"] {
        let mut client = Client::new(fixture.addr(Caller::Certificate(name)));
        for (path, body, status) in [
            ("/v3/maintenance/status", "{}", 200),
            ("/v3/maintenance/alarm", "{}", 200),
            ("/v3/cluster/member/list", "{}", 200),
            ("/v3/kv/range", r#"{"key":"aGVhbHRo"}"#, 403),
        ] {
            let request = Request::new("POST", path).body(body);
            assert_eq!(client.send(&request).unwrap().status(), status, "{name} {path}");
            let proxied = request.header("Via", "1.1 proxy");
            assert_eq!(client.send(&proxied).unwrap().status(), 400, "{name} {path}");
        }
    }
}

#[test]
fn watches_with_a_certificate_survive_enabling_authentication_and_a_new_password() {
    let fixture = Fixture::new();
    let mut root = Client::new(fixture.addr(Caller::Certificate("root")));
    let mut call = |path: &str, body: &str| {
        assert_eq!(root.send(&Request::new("POST", path).body(body)).unwrap().status(), 200);
    };
    call("/v3/auth/disable", "{}");
    let bob = fixture.addr(Caller::Certificate("bob"));
    let [mut v3, v2] = [
        Request::new("POST", "/v3/watch").body(r#"{"create_request":{"key":"L2luL2s="}}"#),
        Request::new("GET", "/v2/keys/in/k?wait=true"),
    ]
    .map(|request| StreamingResponse::open(bob, &request, TIMEOUT).unwrap());
    v3.next_line(TIMEOUT).unwrap().expect("the watch is created");
    call("/v3/auth/enable", "{}");
    call("/v3/auth/user/changepw", r#"{"name":"bob","password":"new"}"#);
    call("/v3/kv/put", r#"{"key":"L2luL2s="}"#);
    for mut watch in [v3, v2] {
        let line = String::from_utf8(watch.next_line(TIMEOUT).unwrap().unwrap()).unwrap();
        assert!(line.contains(r#""key""#), "{line}");
    }
}
