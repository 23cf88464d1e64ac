//! Credentials that are withdrawn or expire while their connections are open.

use std::{
    io::{ErrorKind, Read, Write as _},
    net::SocketAddr,
    path::Path,
};

use callboard::tls::ca;
use test_support::{
    certs::{self, CertificateSpec, TestCa, VALID, write_file},
    clock::unix_seconds,
    grpc::Grpc,
    http::{Client, Request},
    server::{Server, free_addrs},
    tunnel::tunnel,
};

const LEAKED: u64 = 66;

/// Writes certificates and a CRL without entries, and returns the flags that use them.
fn tls_flags(ca: &TestCa, dir: &Path) -> Vec<String> {
    write_file(dir, "ca.crt", &ca.pem);
    write_file(dir, "client.crl", &ca.revoke_all(&[]));
    ca.sign(dir, "server", VALID);
    ca.sign(dir, "leaked", CertificateSpec { name: "web", serial: LEAKED, ..VALID });
    ca.sign(dir, "renewed", CertificateSpec { name: "web", serial: 67, ..VALID });
    let files = [
        ("cert-file", "server.crt"),
        ("key-file", "server.key"),
        ("trusted-ca-file", "ca.crt"),
        ("client-crl-file", "client.crl"),
    ];
    files.map(|(option, file)| format!("--{option}={}", dir.join(file).display())).to_vec()
}

/// Reads until `text` arrives.
fn read_until(stream: &mut impl Read, text: &str) {
    let (mut received, mut byte) = (Vec::new(), [0]);
    while !received.ends_with(text.as_bytes()) {
        let read = stream.read_exact(&mut byte);
        read.unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&received)));
        received.extend(byte);
    }
}

#[test]
fn revocation_and_retirement_close_the_open_connections_of_a_member_and_a_proxy() {
    const POLL: &str = "/v2/keys/k?wait=true";
    const WEBSOCKET: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    let (ca, dir) = (TestCa::new("clients"), tempfile::tempdir().unwrap());
    let (dir, flags) = (dir.path(), tls_flags(&ca, dir.path()));
    let (server, member) = Server::start_with_tls(flags.clone());
    let [plain, proxy, peer] = free_addrs();
    let mut process = Server::at([plain, peer]).with(flags).with([
        "--proxy=on".to_owned(),
        format!("--listen-client-urls=http://{plain},https://{proxy}"),
        format!("--initial-cluster=member={}", server.peer_url()),
    ]);
    process.spawn();
    process.wait_for_ok("/v2/keys/", test_support::cluster::SETTLE);

    let [leaked, renewed] =
        ["leaked", "renewed"].map(|name| certs::client_tls_config(dir, "ca", Some(name)));
    let open = |config, at: SocketAddr, target: &str, headers: &str| {
        let mut stream = certs::connect(config, at).unwrap();
        write!(stream, "GET {target} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n").unwrap();
        read_until(&mut stream, if headers == WEBSOCKET { " 101 " } else { " 200 " });
        stream
    };
    let revoked = [
        (member, "/v2/keys/", ""),
        (member, POLL, ""),
        (member, "/kv/k", "Accept: text/event-stream\r\n"),
        (member, "/v3/watch", WEBSOCKET),
        (proxy, "/v2/keys/", ""),
        (proxy, POLL, ""),
    ]
    .map(|(at, target, headers)| (target, open(&leaked, at, target, headers)));
    let mut kept = [member, proxy].map(|at| open(&renewed, at, POLL, ""));
    let mut grpc = Grpc::connect(tunnel(member, dir, "leaked"));
    let _watch = grpc.stream("/etcdserverpb.Watch/Watch");
    grpc.ping().unwrap();

    write_file(dir, "client.crl", &ca.revoke(LEAKED));
    for (target, mut stream) in revoked {
        let end = stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        assert_eq!(end, Err(ErrorKind::UnexpectedEof), "{target}");
    }
    grpc.wait_closed();
    for at in [member, proxy] {
        // This configuration holds any session that the client could resume.
        assert!(certs::send_request(&leaked, at, "GET", "/v2/keys/", "").is_err());
    }

    let another = TestCa::new("another");
    write_file(dir, "ca.crt", &another.pem);
    for process in [&server, &process] {
        process.wait_for_log("the trusted CAs no longer validate");
    }
    Client::new(server.client_addr()).put("/k", &[("value", "still open")]).unwrap();
    for stream in &mut kept {
        read_until(stream, "still open");
    }

    // With the server's certificate, the replacement of the CA is complete.
    another.sign(dir, "server", VALID);
    for mut stream in kept {
        let end = stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        assert_eq!(end, Err(ErrorKind::UnexpectedEof));
    }
    for process in [&server, &process] {
        process.wait_for_log("closed the connections of a retired CA's certificate");
    }
}

#[test]
fn a_poll_loop_ends_with_its_password_or_user() {
    let (ca, dir) = (TestCa::new("clients"), tempfile::tempdir().unwrap());
    let mut flags = tls_flags(&ca, dir.path());
    flags.extend(["--client-cert-auth", "--bcrypt-cost=4"].map(str::to_owned));
    ca.sign(dir.path(), "root", CertificateSpec { name: "root", ..VALID });
    let (server, tls) = Server::start_with_tls(flags);
    let client =
        |name| Client::new(tls).tls(certs::client_tls_config(dir.path(), "ca", Some(name)));
    let auth = |method: &str, body: &str| {
        let request = Request::new("POST", &format!("/v3/auth/{method}")).body(body);
        let response = client("root").send(&request).unwrap();
        assert_eq!(response.status(), 200, "{method}: {}", response.text());
    };
    client("root").put("/k", &[("value", "v")]).unwrap();
    for name in ["root", "web"] {
        auth("user/add", &format!(r#"{{"name":"{name}","password":"pw"}}"#));
        auth("user/grant", &format!(r#"{{"user":"{name}","role":"root"}}"#));
    }
    auth("enable", "{}");
    let poll = || Request::new("GET", "/v2/keys/k?wait=true&waitIndex=1");
    let mut loops = [
        (Client::new(server.client_addr()), poll().header("Authorization", "Basic d2ViOnB3")),
        (client("leaked"), poll()),
    ];
    let mut statuses =
        || loops.each_mut().map(|(client, poll)| client.send(poll).unwrap().status());
    assert_eq!(statuses(), [200, 200]);
    auth("user/changepw", r#"{"name":"web","password":"another"}"#);
    assert_eq!(statuses(), [401, 200], "a certificate does not depend on the password");
    auth("user/delete", r#"{"name":"web"}"#);
    assert_eq!(statuses(), [401, 401]);
}

#[test]
fn expiring_certificates_are_announced_and_only_root_sees_the_user() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, mut flags) = (dir.path(), tls_flags(&TestCa::new("replaced"), dir.path()));
    flags.extend(["--client-cert-auth", "--bcrypt-cost=4"].map(str::to_owned));
    let left =
        |days: u32| ca::Validity { now: unix_seconds() as u64 - 365 * 86_400, days: 365 + days };
    let issuer = ca::create(left(999)).unwrap();
    write_file(dir, "ca.crt", &issuer.certificate);
    write_file(dir, "cluster-id", "1");
    for (file, pair) in [
        ("server", ca::issue_member(&issuer, "member n1", &["127.0.0.1".to_owned()], left(25))),
        ("root", ca::issue_client(&issuer, "root", left(99))),
        ("old", ca::issue_client(&issuer, "billing", left(25))),
        ("renewed", ca::issue_client(&issuer, "billing", left(99))),
    ] {
        let pair = pair.unwrap();
        write_file(dir, &format!("{file}.crt"), &pair.certificate);
        write_file(dir, &format!("{file}.key"), &pair.key);
    }
    let (server, tls) = Server::start_with_tls(flags);
    let client = |name| Client::new(tls).tls(certs::client_tls_config(dir, "ca", Some(name)));
    for (method, body) in [
        ("user/add", r#"{"name":"root","password":"pw"}"#),
        ("user/add", r#"{"name":"billing","password":"pw"}"#),
        ("user/grant", r#"{"user":"root","role":"root"}"#),
        ("enable", "{}"),
    ] {
        let request = Request::new("POST", &format!("/v3/auth/{method}")).body(body);
        assert_eq!(client("old").send(&request).unwrap().status(), 200);
    }
    for (mut client, target, expected) in [
        (Client::new(server.client_addr()), "/metrics", r#"not_after_seconds{user=""}"#),
        (client("renewed"), "/metrics", r#"not_after_seconds{user=""}"#),
        (client("root"), "/metrics", r#"not_after_seconds{user="billing"}"#),
        (client("renewed"), "/cluster", "callboard setup renew USER"),
        (client("root"), "/cluster", "callboard setup renew billing"),
        (client("renewed"), "/cluster", r#""callboard setup apply""#),
        (client("renewed"), "/cluster", r#""healthy":true"#),
    ] {
        let text = client.get(target).unwrap().text();
        assert!(text.contains(expected), "{expected} is missing from {target}");
        assert_eq!(text.contains("billing"), expected.contains("billing"), "{target}");
    }
    server.wait_for_log("callboard setup apply");
    server.wait_for_log("callboard setup renew billing");
}
