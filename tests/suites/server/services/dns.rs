//! The DNS server, queried with `dig` and through raw sockets.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream, UdpSocket},
    process::Command,
};

use rustix::process::Signal;
use test_support::{
    clock::poll,
    cluster::SETTLE,
    http::TIMEOUT,
    process::free_addr,
    programs::{require, require_namespaces},
    server::Server,
};

use super::{command, enable_auth, metric, register, start_with_dns, try_command};

/// A query for the A records of `web.service.callboard`.
const QUERY: &[u8] = b"\0\x07\0\0\0\x01\0\0\0\0\0\0\x03web\x07service\x09callboard\0\0\x01\0\x01";
pub const NOERROR: u8 = 0;
pub const SERVFAIL: u8 = 2;
const REFUSED: u8 = 5;

/// Runs `dig`, and returns its output with single spaces between fields.
pub fn dig(server: SocketAddr, arguments: &str) -> String {
    let output = Command::new(require("dig"))
        .args(["-r", &format!("@{}", server.ip()), "-p", &server.port().to_string()])
        .args(arguments.split(' '))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && !text.contains("malformed") && !text.contains("extra bytes"),
        "{text}"
    );
    text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n").collect()
}

fn connect_udp(server: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.connect(server).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket
}

/// Returns the response code and the number of answers of the next response.
fn receive(socket: &UdpSocket) -> (u8, u8) {
    let mut response = [0; 512];
    socket.recv(&mut response).unwrap();
    (response[3] & 0xf, response[7])
}

pub fn resolve(server: SocketAddr) -> (u8, u8) {
    let socket = connect_udp(server);
    socket.send(QUERY).unwrap();
    receive(&socket)
}

#[test]
fn dig_resolves_services() {
    require("dig");
    let (server, dns) = start_with_dns(&["--dns-domain=sd.test", "--dns-ttl=5s"]);
    register(&server, "Web/a", r#"{"host":"10.0.0.1","port":80,"weight":2,"tags":["v2"]}"#);
    register(&server, "Web/b", "[2001:db8::1]:81");
    register(&server, "db/a", "localhost:5432");
    let soa = "sd.test. 5 IN SOA ns.sd.test. hostmaster.sd.test. 4 3600 600 86400 5";
    for (arguments, expected) in [
        ("WEB.service.sd.test", &["flags: qr aa rd;", "WEB.service.sd.test. 5 IN A 10.0.0.1"][..]),
        ("+tcp +noedns web.service.sd.test AAAA", &["IN AAAA 2001:db8::1"]),
        (
            "_web._tcp.service.sd.test SRV",
            &[
                "ANSWER: 2",
                "SRV 1 2 80 0a000001.addr.sd.test.",
                "0a000001.addr.sd.test. 5 IN A 10.0.0.1",
            ],
        ),
        ("v2.web.service.sd.test SRV", &["ANSWER: 1"]),
        ("0a000001.addr.sd.test", &["IN A 10.0.0.1"]),
        ("db.service.sd.test", &["db.service.sd.test. 5 IN A 127.0.0.1"]),
        ("web.service.sd.test MX", &["status: NOERROR", "ANSWER: 0", soa]),
        ("mail.service.sd.test", &["status: NXDOMAIN", soa]),
        ("web.service.other.test", &["status: REFUSED"]),
        ("+edns=1 +noednsnegotiation web.service.sd.test", &["status: BADVERS"]),
    ] {
        let output = dig(dns, arguments);
        for text in expected {
            assert!(output.contains(text), "{text:?} is missing in:\n{output}");
        }
    }
    assert_eq!(metric(&server, r#"callboard_dns_responses_total{code="NXDOMAIN"}"#), 1);
}

#[test]
fn dig_retries_a_truncated_response_over_tcp() {
    require("dig");
    let (server, dns) = start_with_dns(&["--unsafe-no-fsync"]);
    (1..=100).for_each(|n| register(&server, &format!("web/{n}"), &format!("10.0.0.{n}:80")));
    let truncated = dig(dns, "+ignore web.service.callboard SRV");
    assert!(truncated.contains("flags: qr aa tc rd;") && truncated.contains("EDNS"), "{truncated}");
    assert_eq!(metric(&server, "callboard_dns_truncated_total"), 1);
    let complete = dig(dns, "web.service.callboard SRV");
    assert!(
        complete.contains("ANSWER: 100, AUTHORITY: 0, ADDITIONAL: 101")
            && complete.contains("(TCP)"),
        "{complete}"
    );
    let large = dig(dns, "+bufsize=4096 web.service.callboard");
    assert!(large.contains("ANSWER: 100") && large.contains("(UDP)"), "{large}");
}

#[test]
fn with_authentication_dns_reads_as_its_user() {
    let (mut server, dns) = start_with_dns(&["--bcrypt-cost=4"]);
    register(&server, "web/a", "10.0.0.1:80");
    assert_eq!(resolve(dns), (NOERROR, 1));
    enable_auth(&server);
    assert_eq!(resolve(dns), (REFUSED, 0));
    let (is_healthy, report) = try_command(&server, "--user=root:root doctor");
    assert!(!is_healthy && report.contains("DNS on n1 refuses all queries"), "{report}");
    for step in report.lines().filter_map(|line| line.split_once("$ callboard ")) {
        let words = step.1.split(' ').skip_while(|word| !matches!(*word, "user" | "role"));
        let words: Vec<&str> =
            words.take_while(|word| !matches!(*word, "--endpoints" | "--user")).collect();
        if words.contains(&"dns") {
            command(&server, &format!("--user=root:root {}", words.join(" ")));
        }
    }

    assert!(server.terminate().success());
    server.spawn_with(&["--dns-user=dns"]);
    server.wait_ready();
    assert_eq!((resolve(dns), metric(&server, "callboard_dns_authorized")), ((NOERROR, 1), 1));
    command(&server, "--user=root:root user delete dns");
    assert_eq!(resolve(dns), (REFUSED, 0));
    assert!(server.terminate().success());
    server.spawn();
    server.wait_for_log("DNS refuses all queries");
}

#[test]
fn a_wildcard_listener_responds_from_the_queried_address() {
    let port = free_addr().port();
    let server = Server::start(&[&format!("--listen-dns=0.0.0.0:{port}")]);
    register(&server, "web/a", "10.0.0.1:80");
    // A connected socket receives only from its peer.
    assert_eq!(resolve(([127, 0, 0, 2], port).into()), (NOERROR, 1));
}

#[test]
fn a_silent_resolver_delays_only_the_queries_that_need_it() {
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let (server, dns) =
        start_with_dns(&[&format!("--dns-resolvers={}", silent.local_addr().unwrap())]);
    register(&server, "web/a", "10.0.0.1:80");
    register(&server, "web/b", "web.example:80");
    let (socket, mut srv) = (connect_udp(dns), QUERY.to_vec());
    srv[QUERY.len() - 3] = 33;
    socket.send(QUERY).unwrap();
    socket.send(&srv).unwrap();
    assert_eq!([receive(&socket), receive(&socket)], [(NOERROR, 2), (NOERROR, 1)]);
}

#[test]
fn a_changed_hosts_file_is_read_again() {
    let mut hosts = tempfile::NamedTempFile::new().unwrap();
    writeln!(hosts, "127.0.0.1 localhost").unwrap();
    let script = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
    let with_hosts = ["-Urm", "sh", "-c", script, hosts.path().to_str().unwrap()];
    require_namespaces(&with_hosts);
    let dns = free_addr();
    let mut server = Server::prepare(&[
        &format!("--listen-dns={dns}"),
        &format!("--dns-resolvers={}", free_addr()),
    ]);
    let serve = [env!("CARGO_BIN_EXE_callboard"), "serve"];
    server.set_command("unshare", &[&with_hosts[..], &serve].concat());
    server.spawn_with_variables(&[]);
    server.wait_ready();
    register(&server, "web/a", "10.0.0.1:80");
    assert_eq!(resolve(dns), (NOERROR, 1));
    writeln!(hosts, "10.0.0.2 web.example\n::2 web.example").unwrap();
    register(&server, "web/b", "web.example:80");
    poll(TIMEOUT, || (resolve(dns) == (NOERROR, 2)).then_some(())).expect("the new address");
}

/// Asserts that an instance at `host` gets the addresses of `expected`, not those of `other`.
fn assert_resolves_as(host: &str, expected: &str, other: &str) {
    // With addresses of both families in the file, the name server is never asked.
    let hosts = format!("::2 {expected} {other}\n10.0.0.1 {expected} {other}\n10.0.0.2 {expected}");
    let hosts = hosts + "\n127.0.1.1 machine\n";
    // The file counts even without a `nameserver` line.
    let files = [("hosts", &*hosts), ("resolv.conf", "domain own\nsearch corp\n")];
    let dns = free_addr();
    let server = Server::prepare(&[&format!("--listen-dns={dns}")]).with_etc_files(&files);
    let server = server.started();
    register(&server, "web/a", &format!("{host}:80"));
    poll(TIMEOUT, || (resolve(dns) == (NOERROR, 2)).then_some(())).expect("both addresses");
}

#[test]
fn search_domains_replace_the_local_domain() {
    assert_resolves_as("db", "db.corp", "db.own");
}

#[test]
fn a_host_name_may_contain_underscores() {
    assert_resolves_as("app_web_1.corp", "app_web_1.corp", "other");
}

#[test]
fn the_hosts_file_precedes_search_domains_except_for_the_machine_itself() {
    assert_resolves_as("db", "db", "db.corp db.own");
    assert_resolves_as("machine", "machine.corp", "other");
}

#[test]
fn a_full_mailbox_answers_servfail() {
    let (server, dns) = start_with_dns(&["--mailbox-dns=1"]);
    register(&server, "web/a", "10.0.0.1:80");
    let socket = connect_udp(dns);
    let codes = poll(TIMEOUT, || {
        // Pausing the server makes the queries arrive as one burst.
        server.signal(Signal::STOP);
        (0..20).for_each(|_| _ = socket.send(QUERY).unwrap());
        server.signal(Signal::CONT);
        Some((0..20).map(|_| receive(&socket).0).collect::<Vec<_>>())
            .filter(|codes| codes.contains(&SERVFAIL))
    });
    let codes = codes.unwrap();
    let count = |wanted| codes.iter().fold(0, |count, code| count + u64::from(*code == wanted));
    assert_eq!(count(NOERROR) + count(SERVFAIL), 20);
    assert_eq!(
        metric(&server, r#"callboard_mailbox_rejected_total{mailbox="dns"}"#),
        count(SERVFAIL)
    );
    assert_eq!(resolve(dns), (NOERROR, 1));
}

#[test]
fn tcp_connections_are_pipelined_and_wait_for_a_slot() {
    let (server, dns) = start_with_dns(&[]);
    register(&server, "web/a", "10.0.0.1:80");
    let connect = || {
        let stream = TcpStream::connect(dns).unwrap();
        stream.set_read_timeout(Some(SETTLE)).unwrap();
        stream
    };
    let mut stream = connect();
    let framed = [&[0, QUERY.len() as u8], QUERY].concat();
    stream.write_all(&[&framed[..], &framed, &[0xff, 0xff]].concat()).unwrap();
    let mut responses = Vec::new();
    stream.read_to_end(&mut responses).unwrap(); // the oversized third query closes the connection
    let (first, second) = responses.split_at(responses.len() / 2);
    assert!(first == second && first.ends_with(&[10, 0, 0, 1]), "{responses:?}");

    // These clients exceed the limit of 512, and keep their connections after the response.
    let mut burst: Vec<TcpStream> = (0..600)
        .map(|_| {
            let mut stream = connect();
            stream.write_all(&framed).unwrap();
            stream
        })
        .collect();
    for stream in &mut burst {
        let mut response = first.to_vec();
        stream.read_exact(&mut response).unwrap();
        assert_eq!(response, first);
    }
    assert!(metric(&server, "callboard_dns_connections_rejected_total") > 0);
    assert_eq!(burst[0].read(&mut [0]).unwrap(), 0, "an idle connection is closed");
}

#[test]
fn an_occupied_dns_port_prevents_startup() {
    let address = free_addr();
    let _occupied = UdpSocket::bind(address).unwrap();
    let mut server = Server::prepare(&[&format!("--listen-dns={address}")]);
    server.spawn();
    assert!(!server.wait_exit().success());
    assert!(
        server.log().contains("listen-dns") && server.log().contains("in use"),
        "{}",
        server.log()
    );
}
