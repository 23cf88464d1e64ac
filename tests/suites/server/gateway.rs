//! `callboard gateway` in front of real members and of plain sockets.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;

use rustix::process::Signal;
use test_support::{
    clock::poll,
    http::{Client, Request, StreamingResponse, TIMEOUT},
    process::{Process, free_addr},
    server::Server,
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

#[test]
fn each_side_may_half_close() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let (_gateway, addr, _dir) = start(&["gateway"], &[listener.local_addr().unwrap()], "1m");
    drop(listener.accept().unwrap()); // the gateway's check whether the endpoint listens
    let mut client = TcpStream::connect(addr).unwrap();
    let (mut endpoint, _) = listener.accept().unwrap();
    for stream in [&client, &endpoint] {
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    }
    // The client half-closes and still receives the response.
    client.write_all(b"question").unwrap();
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
    let (mut endpoint, _) = listener.accept().unwrap();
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
    client.write_all(b"thanks").unwrap();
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
