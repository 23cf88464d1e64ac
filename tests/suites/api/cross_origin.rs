//! Requests that web pages send to a real server, with the headers that browsers add.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpStream},
};

use callboard::http::v3::pb::etcdserverpb as pb;
use test_support::{
    commands::expect,
    grpc::Grpc,
    http::{Client, Request, TIMEOUT},
    server::Server,
    tunnel::{make_certificates, tunnel},
};

type Headers<'a> = &'a [(&'a str, &'a str)];

const LISTED: Headers<'_> = &[("origin", "https://page"), ("sec-fetch-site", "cross-site")];
const FOREIGN: Headers<'_> = &[("origin", "https://other"), ("sec-fetch-site", "cross-site")];
/// `root:secret`
const ROOT: (&str, &str) = ("authorization", "Basic cm9vdDpzZWNyZXQ=");
const PUT_BODY: &str = r#"{"key":"L2s=","value":"dg=="}"#;
const PERMISSION_DENIED: u32 = 7;

/// The results of [`use_every_transport`].
const ACCEPTED: [u16; 6] = [200, 200, 200, 101, 200, 200];
const REJECTED: [u16; 6] = [403; 6];

fn status(addr: SocketAddr, request: Request, headers: Headers<'_>) -> u16 {
    let request = headers.iter().fold(request, |it, (name, value)| it.header(name, value));
    // Reads only the status line, because a WebSocket's response has no end.
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(&request.to_bytes(&addr.to_string())).unwrap();
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).unwrap();
    line.split(' ').nth(1).expect("a status line").parse().unwrap()
}

/// Returns the HTTP statuses of v2, `/kv`, the gateway, a WebSocket, HTTP/2 and gRPC. All but the
/// WebSocket overwrite the key `/k`.
fn use_every_transport(addr: SocketAddr, headers: Headers<'_>) -> [u16; 6] {
    let gateway = Request::new("POST", "/v3/kv/put").header("Content-Type", "text/plain");
    let websocket = Request::new("GET", "/v3/watch")
        .header("Connection", "Upgrade")
        .header("Upgrade", "websocket")
        .header("Sec-WebSocket-Version", "13")
        .header("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ==");
    let grpc = Grpc::connect(addr);
    let plain_text = [headers, &[("content-type", "text/plain")]].concat();
    let mut http2 = grpc.stream_with(&plain_text, "/v3/kv/put");
    http2.send_bytes(PUT_BODY.into(), true);
    let http2 = http2.http_response().0;
    let put = pb::PutRequest { key: "/k".into(), ..pb::PutRequest::default() };
    let call = grpc.unary_with::<_, pb::PutResponse>(headers, "/etcdserverpb.KV/Put", &put);
    let call = call.map_or_else(
        |error| {
            assert_eq!(error.code, Some(PERMISSION_DENIED), "{error:?}");
            error.http
        },
        |_| 200,
    );
    [
        status(addr, Request::new("PUT", "/v2/keys/k").form(&[("value", "v")]), headers),
        status(addr, Request::new("PUT", "/kv/k").body("v"), headers),
        status(addr, gateway.body(PUT_BODY), headers),
        status(addr, websocket, headers),
        http2,
        call,
    ]
}

fn revision(server: &Server) -> String {
    let response = Client::new(server.client_addr()).get("/v2/keys/k").unwrap();
    response.header("X-Etcd-Index").unwrap().to_owned()
}

fn reports_any_origin(server: &Server, value: u8) -> bool {
    let metrics = Client::new(server.client_addr()).get("/metrics").unwrap().text();
    metrics.lines().any(|line| line == format!("callboard_cors_any_origin {value}"))
}

#[test]
fn an_unlisted_origin_is_rejected_on_every_transport_and_route() {
    let server = Server::start(&["--cors=https://Page:443"]);
    let addr = server.client_addr();
    let before = revision(&server);
    for headers in [FOREIGN, &[("origin", "http://other")], &[("origin", "null")]] {
        assert_eq!(use_every_transport(addr, headers), REJECTED, "{headers:?}");
        for path in &crate::routes::paths() {
            for method in ["GET", "POST", "PUT", "DELETE", "OPTIONS"] {
                let status = status(addr, Request::new(method, path), headers);
                assert_eq!(status, 403, "{method} {path} {headers:?}");
            }
        }
    }
    // Images and links send no `Origin`. Only the dashboard may be opened that way.
    let link = [("sec-fetch-site", "cross-site")];
    assert_eq!(status(addr, Request::new("GET", "/v2/keys/"), &link), 403);
    assert_eq!(status(addr, Request::new("GET", "/ui/"), &link), 200);
    assert_eq!(revision(&server), before);
    assert!(reports_any_origin(&server, 0));
}

#[test]
fn listed_and_own_origins_are_accepted() {
    let server = Server::start(&["--cors=https://Page:443"]);
    let own = format!("http://{}", server.client_addr());
    for headers in [
        LISTED,
        &[],
        &[("origin", &own)],
        // Behind a reverse proxy that rewrites `Host`.
        &[("origin", "https://public"), ("sec-fetch-site", "same-origin")],
        &[("origin", "http://public:81"), ("x-forwarded-host", "public:81")],
    ] {
        assert_eq!(use_every_transport(server.client_addr(), headers), ACCEPTED, "{headers:?}");
    }
}

#[test]
fn other_origins_are_accepted_only_with_an_explicit_wildcard() {
    for (flags, expected, is_any) in
        [(&[][..], REJECTED, 0), (&["--cors="], REJECTED, 0), (&["--cors=*"], ACCEPTED, 1)]
    {
        let server = Server::start(flags);
        assert_eq!(use_every_transport(server.client_addr(), FOREIGN), expected, "{flags:?}");
        assert!(reports_any_origin(&server, is_any));
        assert_eq!(status(server.peer_addr(), Request::new("POST", "/raft/rejoin"), FOREIGN), 403);
    }
}

/// After DNS rebinding, a page has the member's origin, and can set any header but `Host`.
#[test]
fn a_foreign_host_name_is_rejected_until_credentials_are_needed() {
    let server =
        Server::start(&["--advertise-client-urls=http://db.example:2379", "--bcrypt-cost=4"]);
    let addr = server.client_addr();
    let rebound = [
        ("Host", "evil.example:2379"),
        ("Origin", "http://evil.example:2379"),
        ("X-Forwarded-Host", "localhost"),
        ("Forwarded", "host=localhost"),
        ("Via", "1.1 proxy"),
    ];
    let get =
        |path: &str, headers: &[(&str, &str)]| status(addr, Request::new("GET", path), headers);
    for path in ["/kv/?prefix", "/v2/keys/", "/services", "/ui/"] {
        assert_eq!(get(path, &rebound), 421, "{path}");
        for host in ["db.example:2379", "etcd", "etcd.default.svc:2379"] {
            assert_eq!(get(path, &[("Host", host)]), 200, "{path} at {host}");
        }
    }
    for path in ["/health", "/metrics", "/livez", "/readyz", "/version"] {
        assert_eq!(get(path, &rebound), 200, "{path}");
    }
    let put = Request::new("POST", "/v3/kv/put").body(PUT_BODY).header("Host", "evil.example");
    assert!(Client::new(addr).send(&put).unwrap().text().contains("host-whitelist"));

    // The guest role of an empty store leaves all keys open.
    expect(&server, "user add root:secret", "created");
    assert_eq!(status(addr, Request::new("PUT", "/v2/auth/enable"), &[]), 200);
    assert_eq!(get("/v2/keys/", &rebound), 421);
    expect(&server, "--user=root:secret role delete guest", "deleted");
    assert_eq!(get("/v2/keys/", &rebound), 401);
    assert_eq!(get("/v2/keys/", &[&rebound[..], &[ROOT]].concat()), 200);
}

/// Authentication is off, so the certificate is the only access control.
#[test]
fn a_client_certificate_is_accepted_only_from_origins_listed_by_name() {
    let dir = tempfile::tempdir().unwrap();
    make_certificates(dir.path(), &["server", "root", "nameless"]);
    let file = |flag: &str, name: &str| format!("--{flag}={}", dir.path().join(name).display());
    let (server, tls) = Server::start_with_tls(vec![
        file("cert-file", "server.crt"),
        file("key-file", "server.key"),
        file("trusted-ca-file", "ca.crt"),
        "--cors=*,https://page".to_owned(),
    ]);
    for name in ["root", "nameless"] {
        let addr = tunnel(tls, dir.path(), name);
        let before = revision(&server);
        assert_eq!(use_every_transport(addr, FOREIGN), REJECTED, "{name}");
        assert_eq!(revision(&server), before);
        for headers in [LISTED, &[], &[("origin", &format!("https://{addr}"))]] {
            assert_eq!(use_every_transport(addr, headers), ACCEPTED, "{name} {headers:?}");
        }
    }
}

#[test]
fn basic_credentials_are_accepted_only_from_origins_listed_by_name() {
    let server = Server::start(&["--cors=*,https://page", "--bcrypt-cost=4"]);
    let addr = server.client_addr();
    let call = |path: &str, body: &str| {
        let response = Client::new(addr).send(&Request::new("POST", path).body(body)).unwrap();
        assert_eq!(response.status(), 200, "{path}: {}", response.text());
        serde_json::from_slice::<serde_json::Value>(&response.body).unwrap()
    };
    let root = r#"{"name":"root","password":"secret"}"#;
    call("/v3/auth/user/add", root);
    call("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#);
    call("/v3/auth/enable", "{}");
    let append = || Request::new("POST", "/v2/keys/queue").form(&[("value", "v")]);
    assert_eq!(status(addr, append(), &[FOREIGN, &[ROOT]].concat()), 403);
    assert_eq!(status(addr, Request::new("GET", "/v2/keys/queue"), &[ROOT]), 404);
    assert_eq!(status(addr, append(), &[LISTED, &[ROOT]].concat()), 201);
    // A browser never attaches a token automatically.
    let login = call("/v3/auth/authenticate", root);
    let token = [FOREIGN, &[("authorization", login["token"].as_str().unwrap())]].concat();
    assert_eq!(status(addr, Request::new("POST", "/v3/kv/put").body(PUT_BODY), &token), 200);
}
