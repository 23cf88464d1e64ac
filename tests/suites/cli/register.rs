//! `register` and `services`.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use rustix::process::Signal;
use serde_json::{Value, json};
use test_support::{fake::FakeEndpoint, process::Process, server::Server};

use crate::{
    harness::{eventually, run, start_cluster, wait_for_output},
    running,
};

const REGISTERED: &str = ": registered /services/web/10.0.0.1-80";

fn register(server: &Server, options: &[&str]) -> Process {
    running::start(server, &[&["register", "web", "10.0.0.1:80"], options].concat())
}

fn listed(server: &Server) -> String {
    run(server, &["services", "web"]).stdout
}

#[test]
fn services_lists_valid_instances() {
    let server = Server::start(&[]);
    let mut running = register(&server, &["--tag=a", "--tag=b", "--weight=3", "--meta=zone=x"]);
    running.wait_for_line(REGISTERED);
    for (key, value) in [("web/z", "[::1]:81"), ("web-old/a", "h:1"), ("web/bad", "?")] {
        assert_eq!(run(&server, &["put", &format!("/services/{key}"), value]).status, 0);
    }
    let all = run(&server, &["services"]);
    assert_eq!(all.stdout, "web\t2\nweb-old\t1\n");
    assert!(
        all.stderr.starts_with("callboard: skipped /services/web/bad: invalid host"),
        "{all:?}"
    );
    assert_eq!(listed(&server), "10.0.0.1-80\t10.0.0.1:80\t3\ta,b\tzone=x\nz\t[::1]:81\t1\t\t\n");
    let tagged = run(&server, &["services", "web", "--tag=B", "-w=json"]).stdout;
    let instance = json!({
        "id": "10.0.0.1-80", "host": "10.0.0.1", "port": 80,
        "weight": 3, "tags": ["a", "b"], "meta": {"zone": "x"},
    });
    let expected = json!({"revision": 5, "instances": [instance]});
    assert_eq!(serde_json::from_str::<Value>(&tagged).unwrap(), expected);

    running.signal(Signal::INT);
    assert!(running.wait_exit().success());
    assert_eq!(listed(&server), "z\t[::1]:81\t1\t\t\n");
}

#[test]
fn an_instance_is_registered_while_its_check_passes() {
    let server = Server::start(&[]);
    let is_healthy = Arc::new(AtomicBool::new(false));
    let shared = Arc::clone(&is_healthy);
    let address = FakeEndpoint::new().serve(move |request| {
        let is_healthy = shared.load(Ordering::SeqCst) && request.line() == "GET /up?a";
        request.respond(if is_healthy { "200 OK" } else { "503 Service Unavailable" }, "");
    });
    let check = format!("--check=http://{address}/up?a");
    let running = register(&server, &[&check, "--check-interval=500ms", "--ttl=10m"]);
    running.wait_for_line("failed: HTTP status 503");
    assert_eq!(listed(&server), "");
    for (health, count) in [(true, "web\t1\n"), (false, ""), (true, "web\t1\n")] {
        is_healthy.store(health, Ordering::SeqCst);
        wait_for_output(&server, &["services"], count);
    }
    drop(running);
    register(&server, &[&format!("--check=tcp://{}", server.endpoint())]).wait_for_line(REGISTERED);
}

#[test]
fn an_instance_survives_a_failover_and_the_loss_of_its_key_or_lease() {
    let [mut first, second, third] = start_cluster(&[]);
    let endpoints = [&first, &second, &third].map(Server::endpoint).join(",");
    let running = register(&second, &["--endpoints", &endpoints]);
    running.wait_for_line(REGISTERED);
    first.kill();
    wait_for_output(&second, &["services"], "web\t1\n");

    let leases = run(&second, &["lease", "list"]).stdout;
    assert_eq!(run(&second, &["lease", "revoke", leases.lines().last().unwrap()]).status, 0);
    running.wait_for_line(REGISTERED);
    assert_eq!(run(&second, &["del", "--prefix", "/services/"]).stdout, "1\n");
    running.wait_for_line(REGISTERED);
    assert_eq!(run(&second, &["services"]).stdout, "web\t1\n");
}

#[test]
fn deregistration_leaves_a_frozen_member() {
    let [first, second, third] = start_cluster(&[]);
    let endpoints = [&first, &second, &third].map(Server::endpoint).join(",");
    let options = ["--endpoints", &endpoints, "--ttl=10m", "--command-timeout=20s"];
    let running = register(&first, &options);
    running.wait_for_line(REGISTERED);
    first.signal(Signal::STOP);
    running.signal(Signal::TERM);
    running.wait_for_line(": deregistered");
    wait_for_output(&second, &["services"], "");
}

#[test]
fn an_unhealthy_instance_is_deregistered_when_the_cluster_is_back() {
    let mut server = Server::start(&[]);
    let failed = server.dir().join("failed");
    let check = format!("--check-command=test ! -e '{}'", failed.display());
    let options = [&check, "--check-interval=1s", "--ttl=10m", "--command-timeout=1s"];
    let running = register(&server, &options);
    running.wait_for_line(REGISTERED);
    server.kill();
    std::fs::write(failed, "").unwrap();
    running.wait_for_line("cannot deregister");
    server.restart();
    wait_for_output(&server, &["services"], "");
}

#[test]
fn an_instance_is_deregistered_before_its_program_is_stopped() {
    let server = Server::start(&[]);
    let script = r#"trap 'echo "listed [$("$0" services)]"; exit 9' TERM; : >ready; while :; do sleep 0.02; done"#;
    let mut running =
        register(&server, &["--", "sh", "-c", script, env!("CARGO_BIN_EXE_callboard")]);
    running.wait_for_line(REGISTERED);
    eventually(|| server.dir().join("ready").metadata());
    running.signal(Signal::TERM);
    assert_eq!(running.wait_for_line("listed"), "listed []");
    assert_eq!(running.wait_exit().code(), Some(9));

    assert_eq!(register(&server, &["--", "sh", "-c", "exit 7"]).wait_exit().code(), Some(7));
    assert_eq!(listed(&server), "");
}

#[test]
fn a_replacement_keeps_the_key_when_the_old_instance_exits() {
    let server = Server::start(&[]);
    let mut old = register(&server, &["--tag=old"]);
    old.wait_for_line(REGISTERED);
    let new = register(&server, &["--tag=new"]);
    new.wait_for_line(REGISTERED);
    old.wait_for_line("another client has taken over");
    old.signal(Signal::TERM);
    old.wait_for_line("remains, because another client has written it");
    assert!(old.wait_exit().success());
    let history = run(&server, &["get", "--prefix", "/services/", "-w=json"]).stdout;
    assert_eq!(serde_json::from_str::<Value>(&history).unwrap()["kvs"][0]["version"], 2);
    assert!(listed(&server).contains("\tnew\t"));
}

#[test]
fn thresholds_count_consecutive_results_of_a_command() {
    let server = Server::start(&[]);
    // Each check consumes a result. `w` pauses the command, so that the test can see its state.
    let script = r#"n=$(cat count); echo $((n + 1)) >count; set -- $RESULTS; shift $n
        case $1 in p) ;; f) echo "result $n"; exit 1 ;; *) kill -STOP $PPID; : >waiting ;; esac"#;
    for (results, expected) in
        [("p f p f w", ""), ("p p f f p f f w", "web\t1\n"), ("p p f f f p w", "")]
    {
        fs::write(server.dir().join("count"), "0").unwrap();
        _ = fs::remove_file(server.dir().join("waiting"));
        let command = format!("--check-command={}", script.replace("$RESULTS", results));
        let options = [
            &*command,
            "--check-passes=2",
            "--check-failures=3",
            "--check-interval=1s",
            "--ttl=10m",
        ];
        let running = register(&server, &options);
        running.wait_for_line("health check command failed: exit status 1: result");
        eventually(|| server.dir().join("waiting").metadata());
        let listed = run(&server, &["services"]).stdout;
        running.signal(Signal::CONT);
        assert_eq!(listed, expected, "{results}");
    }
}

#[test]
fn a_hanging_check_command_is_killed_with_its_children_but_not_the_program() {
    let server = Server::start(&[]);
    let command = "--check-command=test -e pid || { sleep 100 & echo $! >pid; wait; }";
    let mut running = register(&server, &[command, "--check-interval=1s", "--", "sleep", "100"]);
    running.wait_for_line("no response within 1.0s");
    running.wait_for_line(REGISTERED);
    let pid = fs::read_to_string(server.dir().join("pid")).unwrap();
    eventually(|| fs::metadata(format!("/proc/{}", pid.trim())).err().ok_or("still running"));
    running.signal(Signal::TERM);
    assert_eq!(running.wait_exit().code(), Some(143));
}

#[test]
fn grpc_checks_use_the_health_checking_protocol() {
    let server = Server::start(&[]);
    let check = |service| format!("--check=grpc://{}/{service}", server.endpoint());
    register(&server, &[&check("no.Such")]).wait_for_line("failed: gRPC status NotFound");
    register(&server, &[&check("")]).wait_for_line(REGISTERED);
}

#[test]
fn the_program_keeps_running_during_the_shutdown_delay() {
    let server = Server::start(&[]);
    let script =
        "trap 'exit 9' TERM; trap 'echo alive' USR1; echo started; while :; do sleep 0.02; done";
    let mut running = register(&server, &["--shutdown-delay=10m", "--", "sh", "-c", script]);
    running.wait_for_line("started");
    wait_for_output(&server, &["services"], "web\t1\n");
    running.signal(Signal::TERM);
    running.wait_for_line("stopping in 600s");
    assert_eq!(listed(&server), "");
    running.signal(Signal::USR1);
    running.wait_for_line("alive");
    running.signal(Signal::TERM);
    assert_eq!(running.wait_exit().code(), Some(9));
}

#[test]
fn an_instance_that_has_deregistered_skips_the_shutdown_delay() {
    let server = Server::start(&[]);
    let mut running = register(
        &server,
        &["--shutdown-delay=10m", "--check-command=! test -e sick", "--check-interval=1s"],
    );
    running.wait_for_line("registered");
    std::fs::write(server.dir().join("sick"), "").unwrap();
    running.wait_for_line("deregistered");
    running.signal(Signal::TERM);
    assert_eq!(running.wait_exit().code(), Some(0));
}

#[test]
fn edits_are_undone_which_requires_read_permission() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let as_root = |command: &str| {
        let output =
            run(&server, &format!("--user=root:root {command}").split(' ').collect::<Vec<_>>());
        assert_eq!(output.status, 0, "{command}: {output:?}");
        output.stdout
    };
    for command in [
        "user add root:root",
        "user add ann:ann",
        "role add web",
        "role grant-permission web write /services/web/ --prefix",
        "user grant-role ann web",
        "auth enable",
    ] {
        as_root(command);
    }
    // It could not tell a deletion from the registration of its successor.
    let mut running = register(&server, &["--user=ann:ann"]);
    running.wait_for_line("without read and write permission");
    assert_eq!((running.wait_exit().code(), &*as_root("services")), (Some(1), ""));

    as_root("role grant-permission web readwrite /services/web/ --prefix");
    let edit = "put /services/web/10.0.0.1-80 10.0.0.1:81";
    let mut running = register(&server, &["--user=ann:ann"]);
    running.wait_for_line(REGISTERED);
    for command in [edit, "del /services/web/10.0.0.1-80"] {
        as_root(command);
        running.wait_for_line(REGISTERED);
        let is_restored = || as_root("services web").contains("\t10.0.0.1:80\t");
        eventually(|| is_restored().then_some(()).ok_or(command));
    }
    // The edit and the signal now arrive together.
    running.signal(Signal::STOP);
    as_root(edit);
    running.signal(Signal::TERM);
    running.signal(Signal::CONT);
    running.wait_for_line(": deregistered");
    assert!(running.wait_exit().success() && as_root("services web").is_empty());
}

#[test]
fn configuration_errors_end_the_command() {
    let server = Server::start(&[]);
    for (args, message) in [
        ("web 0.0.0.0:80", "is a listen address"),
        ("a/b h:80", "invalid service name"),
        ("web h:80 --check=h:80", "invalid --check URL"),
        ("web h:80 --meta=zone", "expected NAME=VALUE"),
    ] {
        let args: Vec<&str> = ["register"].into_iter().chain(args.split(' ')).collect();
        let output = run(&server, &args);
        assert!(output.status == 3 && output.stderr.contains(message), "{output:?}");
    }
    for args in
        [&["user", "add", "root:secret"][..], &["user", "add", "ann:secret"], &["auth", "enable"]]
    {
        assert_eq!(run(&server, args).status, 0);
    }
    for user in [&[][..], &["--user=ann:secret"]] {
        let mut running = register(&server, &[user, &["--", "sleep", "100"]].concat());
        running.wait_for_line("cannot register /services/web/10.0.0.1-80");
        assert_eq!(running.wait_exit().code(), Some(1));
    }
    register(&server, &["--user=root:secret"]).wait_for_line(REGISTERED);
}
