//! Runs the command-line watchers in `examples/`, and the poll loops of the manual.

use std::{
    collections::BTreeSet,
    net::{SocketAddr, TcpListener},
    os::unix::process::CommandExt as _,
    process::{Command, Stdio},
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use test_support::{
    certs::{CertificateSpec, TestCa, VALID},
    clock::{now, poll},
    cluster::Cluster,
    examples::{GO, JAVA, RUST, program},
    fake::FakeEndpoint,
    http::{Request, Response, escape},
    matrix,
    process::{Process, WAIT, free_addr},
    programs::{previous_release, require},
    recipes::documented,
    server::Server,
};

const PREFIX: &str = "/ä +&/";

/// Has characters that are special in a URL, in a list of URLs, and in the shell.
const PASSWORD: &str = r#"s3cret ,:@/#?"\n$ä s3cret"#;

fn command(file: &str, urls: &str) -> Command {
    let mut command = program(file);
    command.args([urls, PREFIX]).process_group(0).stderr(Stdio::null());
    command
}

fn start(file: &str, addr: SocketAddr) -> Process {
    Process::spawn_piped(&mut command(file, &format!("http://{addr}")))
}

fn send(server: &Server, method: &str, target: &str, body: impl Into<Vec<u8>>) -> Response {
    let response = server.client().send(&Request::new(method, target).body(body)).unwrap();
    assert!(response.status() < 300, "{target}: {}", response.text());
    response
}

fn target(name: &str) -> String {
    format!("/kv?key={}{}", escape(PREFIX), escape(name))
}

/// Asserts that the next lines are these, in any order and without [`PREFIX`].
#[track_caller]
fn expect(watcher: &Process, lines: impl IntoIterator<Item: Into<String>>) {
    let mut missing: BTreeSet<String> = lines.into_iter().map(Into::into).collect();
    while !missing.is_empty() {
        // A request that a restart interrupts may last until the watcher's own timeout.
        let line = watcher.next_line(2 * WAIT).unwrap_or_default().replacen(PREFIX, "", 1);
        assert!(missing.remove(&line), "got {line:?} instead of {missing:?}");
    }
}

fn follows_changes(file: &str) {
    let mut server = Server::start(&["--max-txn-ops=1001"]);
    // This is more than the default page of a list.
    let keys = (0..1001).map(|number| STANDARD.encode(format!("{PREFIX}n{number}")));
    let puts: Vec<_> = keys.map(|key| json!({"request_put": {"key": key}})).collect();
    send(&server, "POST", "/v3/kv/txn", json!({"success": puts}).to_string());
    let watcher = start(file, server.client_addr());
    expect(&watcher, (0..1001).map(|number| format!("put n{number} \"\"")));

    for (name, value, shown) in [
        ("größe 🔑", "Grüße €  🎉".as_bytes(), r#""Grüße €  🎉""#),
        (r#"$(x)'"]*\n%41"#, b" \"a\"\n\\%s ", r#"" \"a\"\n\\%s ""#),
        ("port", b"only a named watcher checks it", r#""only a named watcher checks it""#),
        ("binary", b"\xff\0", "base64:/wA="),
    ] {
        send(&server, "PUT", &target(name), value);
        expect(&watcher, [format!("put {name} {shown}")]);
        send(&server, "DELETE", &target(name), "");
        expect(&watcher, [format!("delete {name}")]);
    }
    send(&server, "DELETE", &(target("n100") + "&prefix"), "");
    expect(&watcher, ["delete n100", "delete n1000"]);

    // The watcher outlasts a graceful restart.
    server.terminate();
    server.restart();
    for value in ["1", "2"] {
        send(&server, "PUT", &target("é"), value);
        expect(&watcher, [format!("put é \"{value}\"")]);
    }

    // After a crash, the changes are compacted before the watcher can request them.
    let group = Pid::from_raw(watcher.pid().try_into().unwrap()).unwrap();
    kill_process_group(group, Signal::STOP).unwrap();
    server.restart();
    send(&server, "DELETE", &target("é"), "");
    send(&server, "PUT", &target("n1"), "missed");
    let last = send(&server, "PUT", &target("n1"), "ö");
    let compaction = json!({"revision": last.header("Callboard-Revision"), "physical": true});
    send(&server, "POST", "/v3/kv/compaction", compaction.to_string());
    kill_process_group(group, Signal::CONT).unwrap();
    expect(&watcher, ["delete é", r#"put n1 "ö""#]);
    send(&server, "PUT", &target("last"), "x");
    expect(&watcher, [r#"put last "x""#]);
}

fn pauses_after_every_error(file: &str) {
    let endpoint = FakeEndpoint::new();
    let _watcher = start(file, endpoint.addr());
    endpoint.next().respond("200 OK\r\nETag: first", r#"{"revision":5,"keys":[]}"#);
    endpoint.next().respond("204 No Content", "");
    let mut request = endpoint.next();
    for (status, body) in [
        ("503 Service Unavailable", "no leader"),
        ("200 OK\r\nETag: lost", ""),
        ("200 OK\r\nETag: lost", r#"{"revision":8,"keys":["#),
        ("401 Unauthorized", ""),
        ("200 OK", "<html>"),
    ] {
        let start = now();
        request.respond(status, body);
        request = endpoint.next();
        assert!(now() - start > Duration::from_millis(900), "{status} {body}");
        assert!(request.line().ends_with("tag=first"), "{}", request.line());
    }
}

fn survives_a_connection_that_closes_before_the_request(file: &str) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut watcher = start(file, listener.local_addr().unwrap());
    drop(listener.accept().unwrap());
    assert_eq!(poll(Duration::from_secs(3), || watcher.exited()), None);
}

fn continues_on_the_next_server(file: &str) {
    let [first, second] = [FakeEndpoint::new(), FakeEndpoint::new()];
    let urls = format!("http://{},http://{}/", first.addr(), second.addr());
    let _watcher = Process::spawn_piped(command(file, &urls).env("CALLBOARD_MAX_STALE", "5m"));
    let request = first.next();
    assert!(request.line().contains("max_stale=5m"), "{}", request.line());
    request.respond("200 OK\r\nETag: first", r#"{"revision":5,"keys":[]}"#);
    // A watcher that has keys must leave a stale member.
    for endpoint in [&first, &second, &first] {
        let request = endpoint.next();
        let line = request.line();
        assert!(line.starts_with("GET /kv?") && line.ends_with("tag=first"), "{line}");
        assert!(!line.contains("watcher"), "{line}");
        assert!(!line.contains("max_stale") && request.header("Authorization").is_none());
        request.respond("503 Service Unavailable", "no leader");
    }
}

fn reports_each_state_if_it_has_a_name(file: &str) {
    let endpoint = FakeEndpoint::new();
    let mut command = command(file, &format!("http://{}", endpoint.addr()));
    let watcher = Process::spawn_piped(command.env("CALLBOARD_WATCHER", "web &1"));
    let mut request = endpoint.next();
    // Each row has a response, and the state that the next poll reports.
    for (status, keys, tag, is_rejected) in [
        ("200 OK\r\nETag: good", &[("/port", "80")][..], "good", false),
        ("200 OK\r\nETag: bad", &[("/a", "1"), ("/port", "http")], "bad", true),
        ("204 No Content", &[], "bad", true),
        ("503 Service Unavailable", &[], "bad", true),
        ("200 OK\r\nETag: fixed", &[("/a", "1"), ("/port", "80")], "fixed", false),
    ] {
        let is_text = request.line().contains("values=text");
        let keys = keys.iter().map(|&(key, value)| {
            json!({"key": key, "value": if is_text { value.into() } else { STANDARD.encode(value) }})
        });
        let body = json!({"keys": keys.collect::<Vec<_>>()}).to_string();
        request.respond(status, if status.starts_with("200") { &body } else { "" });
        request = endpoint.next();
        let line = request.line().replace('+', " ");
        let line = percent_decode_str(&line).decode_utf8_lossy();
        assert!(
            line.contains("&watcher=web &1&") && line.ends_with(&format!("&tag={tag}")),
            "{line}"
        );
        assert_eq!(line.contains("&rejected="), is_rejected, "{line}");
        assert_eq!(line.contains("/port is not a number"), is_rejected, "{line}");
    }
    // The last state is compared with the first, because the second was not applied.
    expect(&watcher, [r#"put /port "80""#]);
    expect(&watcher, [r#"put /a "1""#]);
}

fn starts_without_a_quorum(file: &str) {
    let mut members = Cluster::start(2, &[]).into_members();
    send(&members[0], "PUT", &target("k"), "x");
    send(&members[0], "GET", &target("k"), "");
    members[1].kill();
    let mut command = command(file, &format!("http://{}", members[0].client_addr()));
    let watcher = Process::spawn_logged(&mut command, members[0].dir().join("watcher.log"));
    poll(WAIT, || watcher.log().find("put "));
    let log = watcher.log();
    assert!(log.contains("seconds ago") && log.contains(r#"k "x""#), "{log}");
}

fn follows_the_previous_release(file: &str) {
    let mut server = Server::prepare(&[]);
    server.set_binary(&previous_release());
    let server = server.started();
    let mut command = command(file, &format!("http://{}", server.client_addr()));
    let watcher = Process::spawn_piped(command.env("CALLBOARD_WATCHER", "web-1"));
    for value in ["1", "2", "3"] {
        send(&server, "PUT", &target("k"), value);
        expect(&watcher, [format!("put k \"{value}\"")]);
    }
}

fn logs_in(file: &str) {
    let (ca, dir) = (TestCa::new("ca"), tempfile::tempdir().unwrap());
    ca.write_ca_pair(dir.path(), "ca");
    ca.sign(dir.path(), "member", VALID);
    ca.sign(dir.path(), "root", CertificateSpec { name: "root", ..VALID });
    let files = [("cert", "member.crt"), ("key", "member.key"), ("trusted-ca", "ca.crt")];
    let mut flags = vec!["--client-cert-auth".to_owned(), "--bcrypt-cost=4".to_owned()];
    flags.extend(files.map(|(flag, it)| format!("--{flag}-file={}/{it}", dir.path().display())));
    let (server, tls) = Server::start_with_tls(flags);
    send(&server, "PUT", &target("k"), "x");
    for (rpc, message) in [
        ("user/add", json!({"name": "root", "password": PASSWORD})),
        ("role/add", json!({"name": "root"})),
        ("user/grant", json!({"user": "root", "role": "root"})),
        ("enable", json!({})),
    ] {
        send(&server, "POST", &format!("/v3/auth/{rpc}"), message.to_string());
    }

    let (plain, login) = (server.client_addr(), format!("root:{PASSWORD}"));
    let certificate = [("CERT", "root.crt"), ("KEY", "root.key"), ("CACERT", "ca.crt")];
    let cases: [(String, &[_], &str); 10] = [
        (format!("http://{plain}"), &[("USER", "root"), ("PASSWORD", PASSWORD)], "put "),
        (format!("http://{plain}"), &[("USER", &login)], "put "),
        (
            format!("http://root:{}@{plain}", utf8_percent_encode(PASSWORD, NON_ALPHANUMERIC)),
            &[],
            "put ",
        ),
        (format!("http://{login}@{plain}"), &[], "put "),
        (format!("https://{tls}"), &certificate, "put "),
        (format!("https://{tls}"), &certificate[..2], "retrying"),
        (format!("http://root:s3cret@{plain}"), &[], "401"),
        (format!("http://{login}@{}", free_addr()), &[], "retrying"),
        (format!("http://{login}@127.0.0.1:port"), &[], "retrying"),
        (format!("{login}@{}", free_addr()), &[], "retrying"),
    ];
    for (index, (url, variables, expected)) in cases.into_iter().enumerate() {
        if file == RUST && url.contains(PASSWORD) {
            continue; // its URL parser requires percent-encoding
        }
        let mut command = command(file, &url);
        command.envs(variables.iter().map(|(name, value)| (format!("CALLBOARD_{name}"), value)));
        let log = dir.path().join(format!("log-{index}"));
        let watcher = Process::spawn_logged(command.current_dir(&dir), log);
        poll(WAIT, || watcher.log().contains(expected).then_some(()));
        let log = watcher.log();
        assert!(log.contains(expected) && !log.contains("s3cret"), "{url}: {log}");
    }
}

fn check(file: &str, programs: &[&str]) {
    for program in programs {
        require(program);
    }
    follows_changes(file);
    reports_each_state_if_it_has_a_name(file);
    pauses_after_every_error(file);
    if file == JAVA && !matrix::is_complete() {
        return; // each start takes a second of CPU time
    }
    continues_on_the_next_server(file);
    starts_without_a_quorum(file);
    follows_the_previous_release(file);
    logs_in(file);
    survives_a_connection_that_closes_before_the_request(file);
}

#[test]
fn the_shell_watcher_keeps_watching() {
    check("watch.sh", &["bash", "curl", "jq"]);
}

#[test]
fn the_python_watcher_keeps_watching() {
    check("watch.py", &["python3"]);
}

#[test]
fn the_node_watcher_keeps_watching() {
    check("watch.mjs", &["node"]);
}

#[test]
fn the_rust_watcher_keeps_watching() {
    check(RUST, &[]);
}

#[test]
fn the_go_watcher_keeps_watching() {
    check(GO, &[]);
}

#[test]
fn the_java_watcher_keeps_watching() {
    check(JAVA, &[]);
}

#[test]
fn the_documented_folder_loop_prints_each_state() {
    require("curl");
    let server = Server::start(&[]);
    for (target, folder, field) in [
        ("/kv/app/?prefix&wait&values=text", "/kv/app", "keys"),
        ("/services/web?wait", "/kv/services/web", "instances"),
    ] {
        let script = documented("tag=0\n").replace("127.0.0.1:2379", &server.endpoint());
        let script = script.replace("/kv/app/?prefix&wait&values=text", target);
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).current_dir(server.dir()).process_group(0);
        let shell = Process::spawn_piped(&mut shell);
        let next_count = || {
            let list: Value = serde_json::from_str(&shell.next_line(WAIT).unwrap()).unwrap();
            list[field].as_array().unwrap().len()
        };
        assert_eq!(next_count(), 0);
        for (method, key, count) in [("PUT", "a", 1), ("PUT", "b", 2), ("DELETE", "a", 1)] {
            let address = if method == "PUT" { "10.0.0.5:8080" } else { "" };
            send(&server, method, &format!("{folder}/{key}"), address);
            assert_eq!(next_count(), count, "{target}");
        }
    }
}

#[test]
fn the_documented_loop_prints_every_key_and_every_change_once() {
    require("curl");
    let server = Server::start(&["--max-txn-ops=2500"]);
    let (addr, dir) = (server.client_addr(), tempfile::tempdir().unwrap());
    let keys = (0..2500).map(|number| STANDARD.encode(format!("/app/{number}")));
    let puts: Vec<_> = keys.map(|key| json!({"request_put": {"key": key}})).collect();
    send(&server, "POST", "/v3/kv/txn", json!({"success": puts}).to_string());
    let script = documented("page=$keys").replace("127.0.0.1:2379", &addr.to_string());
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).current_dir(&dir).process_group(0);
    let shell = Process::spawn_piped(&mut shell);
    let mut printed = Vec::new();
    while printed.len() < 2502
        && let Some(line) = shell.next_line(WAIT)
    {
        if printed.is_empty() {
            // These changes happen between the pages.
            send(&server, "PUT", "/kv/app/0", r#"],"next":"x"}"#);
            send(&server, "PUT", "/kv/app/new", "x");
        }
        let body: Value = serde_json::from_str(&line).unwrap_or_default();
        let keys = ["keys", "events"].into_iter().filter_map(|name| body[name].as_array());
        printed.extend(keys.flatten().map(|it| format!("{} {}", it["key"], it["mod_revision"])));
    }
    assert_eq!((printed.len(), printed.iter().collect::<BTreeSet<_>>().len()), (2502, 2502));
}
