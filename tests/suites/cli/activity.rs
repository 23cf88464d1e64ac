//! `clients`, `usage` and `watchers`, and waiting for watchers after `put` and `apply`.

use std::{
    fs,
    net::SocketAddr,
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
};

use rustix::process::Signal;
use serde_json::Value;
use test_support::{
    etcd,
    http::{Client, Request},
    process::Process,
    server::Server,
};

use crate::harness::{Output, command, eventually, prepared, run, start_cluster};

fn run_line(server: &Server, line: &str) -> Output {
    run(server, &line.split(' ').collect::<Vec<_>>())
}

/// Runs a command that must exit with `status` and print all of `texts`.
#[track_caller]
fn check(server: &Server, line: &str, status: i32, texts: &[&str]) -> String {
    let output = run_line(server, line);
    let printed = format!("{}{}", output.stdout, output.stderr);
    let is_complete = texts.iter().all(|text| printed.contains(text));
    assert!(output.status == status && is_complete, "{line}: {}\n{printed}", output.status);
    printed
}

fn spawn(mut command: Command) -> Process {
    Process::spawn(command.stdin(Stdio::null()).stdout(Stdio::null()))
}

/// Waits until `watchers` lists this number.
fn wait_for_watchers(server: &Server, arguments: &str, count: u64) {
    eventually(|| {
        let output = run_line(server, &format!("watchers {arguments} -w json"));
        let report: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
        if report["total"] == count { Ok(()) } else { Err(output) }
    });
}

fn client(server: &Server) -> Client {
    Client::new(server.endpoint().parse::<SocketAddr>().unwrap())
}

#[test]
fn the_noisy_client_and_a_frozen_watcher_are_found_among_real_programs() {
    let etcdctl = etcd::etcdctl();
    let servers @ [first, second, third] = &start_cluster(&["--stalled-client-timeout=10m"]);
    let frozen = spawn(prepared(etcdctl, first, &["watch", "--prefix", "/app/"]));
    let poll = r#"since=1; while [ "$since" ]; do
        since=$(curl -si "http://$ETCDCTL_ENDPOINTS/kv/app/?prefix&wait&since=$since&timeout=5" |
            grep -i ^callboard-revision: | tr -cd 0-9)
    done"#;
    let _curl = spawn(prepared("sh", second, &["-c", poll]));
    wait_for_watchers(third, "/app/", 2);
    check(third, "put /app/mode fast --wait-for-watchers --at-least=2", 0, &["sent to 2 watchers"]);

    let noise = Request::new("PUT", "/kv/jobs/state/progress").header("User-Agent", "noisy/1");
    let noise = noise.body([b'x'; 1000]);
    let is_done = AtomicBool::new(false);
    let [clients, usage] = thread::scope(|scope| {
        let mut connections = servers.each_ref().map(client);
        let mut write = move || connections.iter_mut().for_each(|it| drop(it.send(&noise)));
        (0..30).for_each(|_| write());
        let is_done = &is_done;
        scope.spawn(move || {
            while !is_done.load(Relaxed) {
                write();
            }
        });
        let outputs = ["clients", "usage"].map(|line| run_line(first, line));
        is_done.store(true, Relaxed);
        outputs
    });
    let first_row = |output: &Output| output.stdout.lines().nth(1).unwrap_or_default().to_owned();
    assert!(clients.status == 0 && first_row(&clients).contains("noisy/1"), "{clients:?}");
    assert!(clients.stdout.contains("grpc-go/") && clients.stdout.contains("curl/"), "{clients:?}");
    assert!(usage.status == 0 && first_row(&usage).starts_with("/jobs/state/ "), "{usage:?}");
    assert!(usage.stdout.contains("\n/jobs/state/progress "), "{usage:?}");

    frozen.signal(Signal::STOP);
    let large = Request::new("PUT", "/kv/app/large").body(vec![b'x'; 1_000_000]);
    let responses = [(); 20].map(|()| client(third).send(&large).unwrap());
    let revision = responses[19].header("Callboard-Revision").unwrap();
    let wait = format!("watchers /app/ --wait-for={revision}");
    let named = eventually(|| match run_line(third, &format!("{wait} --timeout=1s")) {
        output if output.stderr.contains("not sent to 1 of 2 watchers") => Ok(output),
        output => Err(output),
    });
    assert!(named.status == 1 && named.stderr.contains("(grpc-go/"), "{named:?}");
    frozen.signal(Signal::CONT);
    check(third, &wait, 0, &["sent to 2 watchers", "not necessarily applied"]);
}

#[test]
fn a_wait_fails_unless_delivery_is_certain() {
    let [server, other, mut lost] = start_cluster(&[]);
    let put = "put /app/a 1 --wait-for-watchers --timeout=300ms";
    check(&server, put, 1, &["no watchers", "the store has the change"]);
    check(&server, "get /app/a --print-value-only", 0, &["1\n"]);
    let _watch = spawn(command(&other, &["watch", "--prefix", "/app/"]));
    wait_for_watchers(&server, "/app/", 1);
    check(&server, "put /app/a 2 --wait-for-watchers", 0, &["revision 3 has been sent"]);
    check(&server, &format!("{put} --at-least=2"), 1, &["found 1 watcher, expected at least 2"]);
    check(&server, "watchers /app/ --wait-for=99 --timeout=300ms", 1, &["reached revision 4"]);
    assert_ne!(run_line(&server, "put /app/a 1 --at-least=2").status, 0);

    lost.kill();
    check(&server, "watchers /app/ --wait-for=3 --timeout=300ms", 1, &["report from n3"]);
    let counted = "watchers /app/ --wait-for=3 --timeout=300ms --at-least=1";
    check(&server, counted, 1, &["report from n3"]);
    check(&server, "watchers /app/", 1, &["/app/*", "report from n3"]);
    check(&server, "clients", 1, &["callboard/", "report from n3"]);
    check(&server, "usage", 0, &["/app/"]);
    check(&lost, "watchers /app/ --wait-for=3 --timeout=300ms", 1, &["no endpoint"]);
}

#[test]
fn after_a_restart_a_wait_succeeds_if_the_expected_watchers_have_the_change() {
    let mut server = Server::start(&[]);
    server.restart();
    let _watch = spawn(command(&server, &["watch", "--prefix", "/app/"]));
    wait_for_watchers(&server, "/app/", 1);
    fs::write(server.dir().join("app.yaml"), "a: 2\n").unwrap();
    let put = "put /app/a 1 --wait-for-watchers";
    for wait in [put, "apply app.yaml /app/ --wait-for-watchers", "watchers /app/ --wait-for=2"] {
        check(&server, &format!("{wait} --at-least=1 --timeout=10s"), 0, &["sent to 1 watcher"]);
        let wait = format!("{wait} --timeout=300ms");
        check(&server, &wait, 1, &["it has restarted", "pass --at-least"]);
        check(&server, &format!("{wait} --at-least=2"), 1, &["it has restarted", "at least 2"]);
    }

    // The number is met, but this client is known to lack the change.
    assert_eq!(client(&server).get("/kv/app/a?wait&since=1").unwrap().status(), 200);
    check(&server, &format!("{put} --at-least=1 --timeout=1s"), 1, &["not sent to", "kv /app/a"]);
}

#[test]
fn register_is_not_a_consumer_of_its_service() {
    let server = Server::start(&[]);
    let _register = spawn(command(&server, &["register", "web", "10.0.0.1:80"]));
    eventually(|| match client(&server).get("/metrics").unwrap().text() {
        page if page.contains("\netcd_debugging_mvcc_watcher_total 1\n") => Ok(()),
        _ => Err("it does not watch its key"),
    });
    check(&server, "watchers /services/ --wait-for=2 --timeout=300ms", 1, &["no watchers"]);
}

#[test]
fn apply_waits_for_the_watchers_of_the_changed_keys() {
    let server = Server::start(&[]);
    let apply = "apply app.yaml /app/ --wait-for-watchers";
    let write = |text: &str| fs::write(server.dir().join("app.yaml"), text).unwrap();
    let _watches = ["/app/a", "/app/b"].map(|key| spawn(command(&server, &["watch", key])));
    wait_for_watchers(&server, "/app/", 2);
    write("a: 1\nc: 1\n");
    check(&server, apply, 0, &["sent to 1 watcher:"]);

    // This client misses the next change. Repeating the command must not hide that.
    assert_eq!(client(&server).get("/kv/app/c?wait&since=1").unwrap().status(), 200);
    write("a: 2\nc: 2\n");
    let impatient = format!("{apply} --timeout=1s");
    check(&server, &impatient, 1, &["kv /app/c, last sent revision 2, between polls"]);
    check(&server, &impatient, 1, &["no differences", "kv /app/c"]);
    assert_eq!(client(&server).get("/kv/app/c?wait&since=2").unwrap().status(), 200);
    check(&server, apply, 0, &["revision 3 has been sent"]);

    write("a: 2\n");
    for _ in 0..2 {
        check(&server, &format!("{impatient} --prune"), 1, &["kv /app/c"]);
    }
}

#[test]
fn the_reports_need_root() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    for line in ["user add root:pw", "user add ann:pw", "user grant-role root root", "auth enable"]
    {
        check(&server, line, 0, &[]);
    }
    let _watch = spawn(command(&server, &["watch", "/a", "--user=root:pw"]));
    wait_for_watchers(&server, "/a --user=root:pw", 1);
    check(&server, "put /a 1 --wait-for-watchers --user=root:pw", 0, &["sent to 1 watcher"]);
    check(&server, "put /a 2 --wait-for-watchers --user=ann:pw", 1, &["nothing was written"]);
    for line in ["clients", "usage", "watchers /a", "watchers /a --wait-for=2"] {
        check(&server, &format!("{line} --user=root:pw"), 0, &[]);
        check(&server, &format!("{line} --user=ann:pw"), 1, &["needs root"]);
        check(&server, line, 1, &["needs root"]);
    }
}

#[test]
fn agents_and_keys_cannot_control_the_terminal() {
    let server = Server::start(&[]);
    let (key, agent) = ("/kv/%1B%5B2J%0A/%1B%5B2J", "a\u{9b}2J\u{202e}\tb");
    for request in [
        Request::new("PUT", key).body("1"),
        Request::new("PUT", key).body("2"),
        Request::new("GET", &format!("{key}?wait&since=1")),
    ] {
        let request = request.header("User-Agent", agent).header("X-Forwarded-For", agent);
        assert!(client(&server).send(&request).unwrap().status() < 300);
    }
    let wait = "watchers / --wait-for=3 --timeout=1ms";
    for (line, status) in [("clients", 0), ("usage", 0), ("watchers /", 0), ("top", 0), (wait, 1)] {
        let printed = check(&server, line, status, &["2J"]);
        assert!(!printed.contains(['\x1b', '\u{9b}', '\u{202e}', '\t']), "{line}: {printed:?}");
    }
}

#[test]
fn doctor_names_the_largest_prefix_and_suggests_a_flag_to_a_member_with_flags() {
    let server = Server::start(&["--quota-backend-bytes=100000"]);
    for number in 0..9 {
        check(&server, &format!("put /logs/app/{number} {}", "x".repeat(10_000)), 0, &[]);
    }
    let printed = run_line(&server, "doctor").stdout;
    let words = printed.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.contains("The largest prefix is /logs/app/"), "{printed}");
    assert!(words.contains("callboard serve --quota-backend-bytes="), "{printed}");
    assert!(!words.contains("ETCD_"), "{printed}");
}
