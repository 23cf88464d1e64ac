//! Runs the configurations for nginx and HAProxy in examples/proxies.

use std::{fs, net::SocketAddr, process::Command, sync::mpsc, thread};

use tempfile::TempDir;
use test_support::{
    clock::poll,
    fake::{FakeEndpoint, ReceivedRequest},
    http::{Client, Request},
    process::{Process, WAIT, free_addr},
    programs::require,
    recipes::{HAPROXY_PROXY, NGINX_PROXY, nginx_configuration},
    server::Server,
};

struct Proxy {
    program: &'static str,
    addr: SocketAddr,
    process: Process,
    _dir: TempDir,
}

impl Proxy {
    /// `read_timeout` replaces the two timeouts that detect a frozen member.
    fn nginx(members: [SocketAddr; 3], read_timeout: &str) -> Proxy {
        let site = NGINX_PROXY.replace(" 8379", " ADDRESS");
        let timeout = format!(" {read_timeout};");
        let site = site.replace(" 5s;", &timeout).replace(" 35s;", &timeout);
        let config = nginx_configuration("master_process off;", &site);
        Proxy::start("nginx", &["-e", "stderr", "-p", ".", "-c"], &config, members)
    }

    /// With empty `check_options`, HAProxy behaves as it does until a check notices a failure.
    fn haproxy(members: [SocketAddr; 3], check_options: &str) -> Proxy {
        let config = HAPROXY_PROXY.replace(":8379", "ADDRESS");
        let config = config.replace(" check\n", &format!(" {check_options}\n"));
        Proxy::start("haproxy", &["-db", "-n", "100", "-f"], &config, members)
    }

    fn both(members: [SocketAddr; 3]) -> [Proxy; 2] {
        [Proxy::nginx(members, "1m"), Proxy::haproxy(members, "")]
    }

    fn start(program: &'static str, args: &[&str], config: &str, members: [SocketAddr; 3]) -> Self {
        let (addr, dir) = (free_addr(), tempfile::tempdir().unwrap());
        let mut config = config.replace("ADDRESS", &addr.to_string());
        for (number, member) in (1..).zip(members) {
            config = config.replace(&format!("10.0.0.{number}:2379"), &member.to_string());
        }
        assert!(!config.contains("10.0.0."), "{config}");
        fs::write(dir.path().join("proxy.conf"), config).unwrap();
        let mut command = Command::new(require(program));
        command.args(args).arg("proxy.conf").current_dir(&dir);
        let mut process = Process::spawn_logged(&mut command, dir.path().join("log"));
        process.wait_listening(addr);
        Proxy { program, addr, process, _dir: dir }
    }

    /// Sends a request, lets `members` handle it, and returns the status that the client gets.
    fn status(&self, request: &Request, members: impl FnOnce()) -> u16 {
        let mut client = Client::new(self.addr);
        thread::scope(|scope| {
            let response = scope.spawn(|| client.send(request));
            members();
            response.join().unwrap().expect(self.program).status()
        })
    }

    fn curl(&self, target: &str, args: &[&str]) -> Process {
        let url = format!("http://{}{target}", self.addr);
        let mut command = Command::new(require("curl"));
        Process::spawn_piped(command.args(["-sN", "--noproxy", "*", &url]).args(args))
    }
}

fn time_out(request: ReceivedRequest) {
    request.respond("503 Service Unavailable", "request timed out");
}

#[test]
fn reads_are_repeated_and_writes_are_not() {
    let member = FakeEndpoint::new();
    for proxy in Proxy::both([member.addr(); 3]) {
        for (fail, expected) in [(time_out as fn(ReceivedRequest), 503), (drop, 502)] {
            for (method, body) in [("PUT", "x"), ("PATCH", "x"), ("DELETE", ""), ("POST", "x")] {
                let request = Request::new(method, "/kv/k").body(body);
                let status = proxy.status(&request, || fail(member.next()));
                assert_eq!(status, expected, "{} {method}", proxy.program);
                assert!(!member.has_more(), "{} {method}", proxy.program);
            }
            for target in ["/kv/k", "/kv/k?wait&timeout=30s"] {
                let status = proxy.status(&Request::new("GET", target), || {
                    fail(member.next());
                    member.next().respond("200 OK", "");
                });
                assert_eq!(status, 200, "{} {target}", proxy.program);
            }
        }
    }
}

#[test]
fn nginx_does_not_repeat_a_write_to_a_frozen_member() {
    let member = FakeEndpoint::new();
    let proxy = Proxy::nginx([member.addr(); 3], "200ms");
    assert_eq!(proxy.status(&Request::new("PUT", "/kv/k"), || member.next().wait_closed()), 502);
    assert!(!member.has_more());
}

#[test]
fn nginx_accepts_stale_data_only_if_no_member_is_current() {
    let member = FakeEndpoint::new();
    for target in ["/kv/a%20b?max_stale=1h", "/kv/k?max_stale=1h&wait&timeout=30s"] {
        let proxy = Proxy::nginx([member.addr(); 3], "1m");
        let status = proxy.status(&Request::new("GET", target), || {
            for _ in 0..6 {
                let request = member.next();
                assert_eq!(request.line(), format!("GET {}", target.replace("1h", "0")));
                time_out(request);
            }
            let request = member.next();
            assert_eq!(request.line(), format!("GET {target}"));
            request.respond("200 OK", "");
        });
        assert_eq!(status, 200);
    }
}

#[test]
fn a_write_skips_members_that_are_down() {
    let (member, body) = (FakeEndpoint::new(), vec![b'x'; 100_000]);
    for proxy in Proxy::both([free_addr(), free_addr(), member.addr()]) {
        let status = proxy.status(&Request::new("PUT", "/kv/k").body(&*body), || {
            let request = member.next();
            assert_eq!((request.line(), &request.body), ("PUT /kv/k", &body));
            request.respond("201 Created", "");
        });
        assert_eq!(status, 201, "{}", proxy.program);
    }
    let proxies = Proxy::both([free_addr(); 3]);
    assert_eq!(proxies.map(|it| it.status(&Request::new("PUT", "/kv/k"), || {})), [502, 503]);
}

#[test]
fn a_poll_ends_when_its_client_leaves() {
    let member = FakeEndpoint::new();
    for proxy in Proxy::both([member.addr(); 3]) {
        let mut client = proxy.curl("/kv/k?wait", &[]);
        let poll = member.next();
        client.kill();
        poll.wait_closed();
    }
}

#[test]
fn haproxy_forwards_requests_when_no_member_is_ready() {
    let (sender, requests) = mpsc::channel();
    let member = FakeEndpoint::new().serve(move |request| {
        // Dropping a request fails the check.
        if !request.line().contains("/readyz") {
            sender.send(request).unwrap();
        }
    });
    let proxy = Proxy::haproxy([member; 3], "check");
    poll(WAIT, || proxy.process.log().contains("Running on backup").then_some(())).unwrap();
    let respond = || requests.recv_timeout(WAIT).unwrap().respond("200 OK", "");
    assert_eq!(proxy.status(&Request::new("GET", "/kv/k?max_stale=1h"), respond), 200);
}

#[test]
fn idle_watches_stay_open() {
    let server = Server::start(&[]);
    let members = [server.client_addr(); 3];
    let proxies = [Proxy::nginx(members, "200ms"), Proxy::haproxy(members, "")];
    let create = r#"{"create_request": {"key": "L2s=", "start_revision": 2}}"#;
    let handshake = [
        "-D-",
        "-HConnection: Upgrade",
        "-HUpgrade: websocket",
        "-HSec-WebSocket-Version: 13",
        "-HSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
    ];
    let mut watches = Vec::new();
    for proxy in &proxies {
        watches.extend([
            (proxy.curl("/v3/watch", &["-d", create]), "events"),
            (proxy.curl("/v2/keys/k?wait=true&waitIndex=2", &[]), "modifiedIndex"),
            (proxy.curl("/kv/k?since=1", &["-H", "Accept: text/event-stream"]), "/k"),
            (proxy.curl("/kv/k?wait&since=1&timeout=300s", &[]), "events"),
            (proxy.curl("/kv/k?timeout=2m&wait&since=1", &[]), "events"),
        ]);
        proxy.curl("/v3/watch", &handshake).wait_for_line("HTTP/1.1 101");
    }
    // Meanwhile, nginx's read timeout expires for short polls.
    let frozen = FakeEndpoint::new();
    let nginx = Proxy::nginx([frozen.addr(); 3], "200ms");
    for target in ["/kv/k?wait&timeout=3s", "/kv/k?timeout=30&wait"] {
        nginx.curl(target, &[]).wait_for_line("<title>50");
    }
    server.client().send(&Request::new("PUT", "/kv/k")).unwrap();
    for (watch, text) in watches {
        watch.wait_for_line(text);
    }
}
