//! `callboard gateway` in front of real members and of plain sockets.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::{fs, process::Command, sync::mpsc, thread};

use rustix::process::Signal;
use test_support::{
    certs::{TestCa, VALID},
    clock::poll,
    http::{Client, Request, StreamingResponse, TIMEOUT},
    process::{Process, free_addr},
    programs::require_namespaces,
    server::{Server, free_addrs},
};

fn start(
    command_line: &[&str],
    endpoints: &[SocketAddr],
    delay: &str,
) -> (Process, SocketAddr, tempfile::TempDir) {
    let (dir, addr) = (tempfile::tempdir().unwrap(), free_addr());
    let endpoints: Vec<String> = endpoints.iter().map(ToString::to_string).collect();
    let (endpoints, listen) =
        (format!("--endpoints={}", endpoints.join(",")), format!("--listen-addr={addr}"));
    let delay = format!("--retry-delay={delay}");
    // The flags come before `start`, as in etcd's own examples.
    let (command, start) = command_line.split_at(1);
    let args = [command, &[&endpoints, &listen, &delay], start].concat();
    let mut process = Process::callboard(dir.path(), &args);
    let ready = poll(TIMEOUT, || process.log().contains("ready to proxy").then_some(()));
    assert!(ready.is_some(), "{}", process.log());
    process.wait_listening(addr);
    (process, addr, dir)
}

#[test]
fn connections_alternate_and_skip_a_killed_endpoint() {
    let mut servers = [Server::start(&[]), Server::start(&[])];
    for (server, value) in servers.iter().zip(["one", "two"]) {
        Client::new(server.client_addr()).put("/k", &[("value", value)]).unwrap();
    }
    let endpoints = servers.each_ref().map(Server::client_addr);
    let (mut gateway, addr, _dir) = start(&["gateway", "start"], &endpoints, "100ms");
    let value = || {
        let text = Client::new(addr).get("/v2/keys/k").unwrap().text();
        let is_returned = |value: &&str| text.contains(&format!(r#""value":"{value}""#));
        ["one", "two"].into_iter().find(is_returned).unwrap_or_else(|| panic!("{text}"))
    };
    let (first, second) = (value(), value());
    assert_ne!(first, second, "alternating endpoints");
    let mut watch =
        StreamingResponse::open(addr, &Request::new("GET", "/v2/keys/w?wait=true"), TIMEOUT)
            .unwrap();
    let watched = if first == "one" { &servers[0] } else { &servers[1] };
    Client::new(watched.client_addr()).put("/w", &[("value", "1")]).unwrap();
    let event = String::from_utf8(watch.read_rest(TIMEOUT).unwrap()).unwrap();
    assert!(event.contains(r#""key":"/w","value":"1""#), "{event}");

    servers[0].kill();
    for _ in 0..6 {
        assert_eq!(value(), "two");
    }
    servers[0].restart();
    let restored = poll(TIMEOUT, || (value() == "one").then_some(()));
    assert!(restored.is_some(), "the endpoint is used again: {}", gateway.log());
    gateway.signal(Signal::TERM);
    assert!(gateway.wait_exit().success());
}

/// Returns the connections that begin with a lowercase letter, unlike those of health checks.
fn accept_clients(listener: TcpListener) -> mpsc::Receiver<TcpStream> {
    let (sender, connections) = mpsc::channel();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut first = [0];
            if stream.peek(&mut first).is_ok() && first[0].is_ascii_lowercase() {
                _ = sender.send(stream); // fails when the test is over
            }
        }
    });
    connections
}

#[test]
fn each_side_may_half_close() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let (_gateway, addr, _dir) = start(&["gateway"], &[listener.local_addr().unwrap()], "1m");
    let connections = accept_clients(listener);
    let mut client = TcpStream::connect(addr).unwrap();
    client.write_all(b"q").unwrap();
    let mut endpoint = connections.recv_timeout(TIMEOUT).unwrap();
    for stream in [&client, &endpoint] {
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    }
    // The client half-closes and still receives the response.
    client.write_all(b"uestion").unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    let mut received = String::new();
    endpoint.read_to_string(&mut received).unwrap();
    assert_eq!(received, "question");
    endpoint.write_all(b"answer").unwrap();
    drop(endpoint);
    received.clear();
    client.read_to_string(&mut received).unwrap();
    assert_eq!(received, "answer");

    // The same in the other direction.
    let mut client = TcpStream::connect(addr).unwrap();
    client.write_all(b"t").unwrap();
    let mut endpoint = connections.recv_timeout(TIMEOUT).unwrap();
    endpoint.write_all(b"greeting").unwrap();
    endpoint.shutdown(Shutdown::Write).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    received.clear();
    client.read_to_string(&mut received).unwrap();
    assert_eq!(received, "greeting");
    let endpoint_thread = thread::spawn(move || {
        let mut received = String::new();
        endpoint.read_to_string(&mut received).unwrap();
        received
    });
    client.write_all(b"hanks").unwrap();
    drop(client);
    assert_eq!(endpoint_thread.join().unwrap(), "thanks");
}

#[test]
fn without_an_endpoint_connections_are_closed() {
    let (_gateway, addr, _dir) = start(&["gateway"], &[free_addr()], "1m");
    let mut client = TcpStream::connect(addr).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut received = Vec::new();
    // A timeout would mean that the connection was left open.
    match client.read_to_end(&mut received) {
        Ok(_) => {}
        Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{error}"),
    }
    assert!(received.is_empty());
}

/// Freezes one of two members, whose kind of port `start_member` chooses. The connections to it must end,
/// and new ones must go to the other.
fn check_freeze(start_member: impl Fn() -> (Server, SocketAddr)) {
    let [(frozen, first), (healthy, second)] = [start_member(), start_member()];
    let (gateway, addr, _dir) = start(&["gateway"], &[first, second], "1m");
    // `start` has made the first connection.
    let [mut kept, mut closed] = [(); 2].map(|()| TcpStream::connect(addr).unwrap());
    frozen.signal(Signal::STOP);
    closed.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert!(matches!(closed.read(&mut [0]), Ok(0)), "{}", gateway.log());
    let is_logged = || gateway.log().find("closed the connections");
    assert!(poll(TIMEOUT, is_logged).is_some(), "{}", gateway.log());
    kept.set_nonblocking(true).unwrap();
    assert_eq!(kept.read(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    // The gateway has tried the wrong protocol once.
    assert!(healthy.log().matches("rejected").count() <= 1, "{}", healthy.log());
    assert!(!healthy.log().contains("no TLS handshake"), "{}", healthy.log());
    for _ in 0..4 {
        let mut client = TcpStream::connect(addr).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
        assert_eq!(client.read(&mut [0]).unwrap(), 1);
    }
}

#[test]
fn a_frozen_member_loses_its_connections() {
    check_freeze(|| {
        let server = Server::start(&[]);
        let addr = server.client_addr();
        (server, addr)
    });
}

#[test]
fn each_address_of_a_name_is_an_endpoint() {
    let (dir, [addr, taken]) = (tempfile::tempdir().unwrap(), free_addrs());
    let (hosts, port) = (dir.path().join("hosts"), taken.port());
    let members = [11, 12].map(|last| {
        let client = SocketAddr::from(([127, 0, 0, last], port));
        Server::at([client, free_addr()]).alone().with(["--host-whitelist=*"]).started()
    });
    fs::write(&hosts, "127.0.0.11 db.test\n127.0.0.12 db.test\n").unwrap();
    let script = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
    let with_hosts = ["-Urm", "sh", "-c", script, hosts.to_str().unwrap()];
    require_namespaces(&with_hosts);
    let mut command = Command::new("unshare");
    command.args(with_hosts).args([env!("CARGO_BIN_EXE_callboard"), "gateway"]);
    command.args([format!("--endpoints=db.test:{port}"), format!("--listen-addr={addr}")]);
    let mut gateway = Process::spawn_logged(&mut command, dir.path().join("log"));
    gateway.wait_listening(addr);
    members[0].signal(Signal::STOP);
    let is_logged = || gateway.log().find("has failed its health check");
    assert!(poll(TIMEOUT, is_logged).is_some(), "{}", gateway.log());
    for _ in 0..4 {
        assert_eq!(Client::new(addr).get("/version").unwrap().status(), 200);
    }
}

#[test]
fn a_frozen_member_that_serves_only_grpc_loses_its_connections() {
    check_freeze(|| {
        let [http, peer, grpc] = free_addrs();
        let ports = [
            format!("--listen-client-urls=http://{grpc}"),
            format!("--listen-client-http-urls=http://{http}"),
        ];
        (Server::at([http, peer]).alone().with(ports).started(), grpc)
    });
}

#[test]
fn a_frozen_member_with_tls_loses_its_connections() {
    let (ca, dir) = (TestCa::new("ca"), tempfile::tempdir().unwrap());
    let dir = dir.path();
    ca.write_ca_pair(dir, "ca");
    ca.sign(dir, "server", VALID);
    let files =
        [("cert-file", "server.crt"), ("key-file", "server.key"), ("trusted-ca-file", "ca.crt")];
    let flags = files.map(|(option, file)| format!("--{option}={}", dir.join(file).display()));
    // With the third option, the member requires a client certificate.
    thread::scope(|scope| {
        for flags in [&flags[..2], &flags[..]] {
            scope.spawn(|| check_freeze(|| Server::start_with_tls(flags.to_vec())));
        }
    });
}
