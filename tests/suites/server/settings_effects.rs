//! Options whose effect is observable from outside a real process.

use std::{fs::OpenOptions, io, process::Command, thread};

use test_support::{
    http::{Client, Request},
    server::Server,
};

#[test]
fn without_v2_its_routes_return_404() {
    let server = Server::start(&["--enable-v2=false"]);
    let mut client = Client::new(server.client_addr());
    for path in ["/v2/keys/a", "/v2/members", "/v2/machines", "/v2/stats/self", "/v2/auth/enable"] {
        assert_eq!(client.get(path).unwrap().status(), 404, "{path}");
    }
    assert_eq!(client.put("/a", &[("value", "1")]).unwrap().status(), 404);
    for path in ["/version", "/health", "/readyz", "/metrics"] {
        assert_eq!(client.get(path).unwrap().status(), 200, "{path}");
    }
}

#[test]
fn unlisted_host_names_are_rejected() {
    let server = Server::start(&["--host-whitelist=127.0.0.1,Callboard.example"]);
    let mut client = Client::new(server.client_addr());
    for (host, allowed) in [
        ("127.0.0.1:2379", true),
        ("callboard.example", true),
        ("evil.example", false),
        ("callboard.example.evil.example:2379", false),
    ] {
        for (path, status) in [("/v2/keys/", 200), ("/health", 200), ("/nothing", 404)] {
            let response = client.send(&Request::new("GET", path).header("Host", host)).unwrap();
            let expected = if allowed { status } else { 421 };
            assert_eq!(response.status(), expected, "{path} at {host}: {}", response.text());
        }
    }
    let write = Request::new("PUT", "/v2/keys/a").form(&[("value", "1")]);
    let response = client.send(&write.header("Host", "evil.example")).unwrap();
    assert_eq!(response.status(), 421, "{}", response.text());
    assert_eq!(
        client.get("/v2/keys/a").unwrap().status(),
        404,
        "the rejected write was not executed"
    );
}

#[test]
fn slow_requests_are_logged() {
    let put = Request::new("POST", "/v3/kv/put").body(r#"{"key":"YQ==","value":"YQ=="}"#);
    for (duration, logged) in [("1ns", true), ("1h", false)] {
        let mut server = Server::start(&[&format!("--warning-unary-request-duration={duration}")]);
        assert_eq!(Client::new(server.client_addr()).send(&put).unwrap().status(), 200);
        assert!(server.terminate().success()); // only then is the log complete
        let log = server.log();
        let line = log.lines().find(|line| line.contains("slow request"));
        let named = line.is_some_and(|line| line.contains("/etcdserverpb.KV/Put"));
        assert_eq!((line.is_some(), named), (logged, logged), "{log}");
    }
}

#[test]
fn the_log_level_can_be_changed_until_the_process_exits() {
    let mut server = Server::start(&[]);
    let mut client = Client::new(server.client_addr());
    let mut send = |method: &str, body: &str| {
        let request = Request::new(method, "/config/local/log");
        client.send(&request.body(body)).unwrap().status()
    };
    assert_eq!(send("GET", ""), 405);
    for body in ["", "DEBUG", r#"{"Level":"LOUD"}"#, r#"{"Level":7}"#] {
        assert_eq!(send("PUT", body), 400, "{body}");
    }
    assert_eq!(send("PUT", r#"{"Level":"DEBUG"}"#), 204);
    server.wait_for_log("changed the log level");

    assert_eq!(send("PUT", r#"{"Level":"ERROR"}"#), 204);
    let before = server.log();
    assert!(server.terminate().success());
    let last = server.log()[before.len()..].to_owned();
    assert!(!last.contains("stopped"), "only errors are logged: {last}");
    // The next startup uses the configured level.
    let earlier = server.log().matches("serving HTTP").count();
    server.restart();
    server.wait_for_log_count("serving HTTP", earlier + 1);
}

#[test]
fn a_stalled_log_output_blocks_no_request() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pipe");
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    let pipe = OpenOptions::new().read(true).write(true).open(&path).unwrap();
    let server = Server::start(&[&format!("--log-outputs=stderr,{}", path.display())]);
    let mut client = Client::new(server.client_addr());
    // Each request logs a line, and together they exceed the pipe and the queue.
    let request = Request::new("PUT", "/config/local/log").body(r#"{"Level":"INFO"}"#);
    for _ in 0..2000 {
        assert_eq!(client.send(&request).unwrap().status(), 204);
    }
    thread::spawn(move || io::copy(&mut &pipe, &mut io::sink()));
    server.wait_for_log("dropped log lines");
}

#[test]
fn a_member_that_is_open_to_web_pages_warns_at_startup() {
    for (flags, has_warning) in [(&["--cors=*"][..], true), (&[], false)] {
        let server = Server::start(flags);
        server.wait_for_log("ready to serve");
        assert_eq!(server.log().contains("any web page can"), has_warning, "{flags:?}");
    }
}

#[test]
fn the_open_file_limit_is_named_at_startup_and_when_it_is_reached() {
    let mut server = Server::prepare(&[]);
    let binary = env!("CARGO_BIN_EXE_callboard");
    server.set_command("sh", &["-c", r#"ulimit -n 200 && exec "$0" "$@""#, binary, "serve"]);
    let server = server.started();
    server.wait_for_log(r#""limit":100,"open_files":200"#);
    let connect = |_| std::net::TcpStream::connect(server.client_addr()).unwrap();
    let _connections: Vec<_> = (0..110).map(connect).collect();
    server.wait_for_log("rejecting load; the limit on open files is reached");
    assert!(!server.log().contains("raise max-connections"));
}
