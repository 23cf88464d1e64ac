//! v2 clients keep watching when several keys change together, and when their server stops.

use std::{
    net::SocketAddr, os::unix::process::CommandExt as _, process::Command, thread, time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use test_support::{
    clock::{now, poll},
    cluster::Cluster,
    http::{Client, Request, StreamingResponse, TIMEOUT},
    process::{Process, free_addr},
    programs::{callboard, require},
    server::Server,
};

/// Writes keys in one revision.
pub fn put_together(addr: SocketAddr, keys: &[&str]) {
    let puts = keys.iter().map(|key| json!({"request_put": {"key": STANDARD.encode(key)}}));
    let body = json!({"success": puts.collect::<Vec<_>>()}).to_string();
    let response = Client::new(addr).send(&Request::new("POST", "/v3/kv/txn").body(body)).unwrap();
    assert_eq!(response.status(), 200, "{}", response.text());
}

fn has_watcher(mut client: Client) -> bool {
    client.get("/v2/stats/store").unwrap().text().contains(r#""watchers":1"#)
}

/// Starts an `exec-watch` that prints the index and the key of each change to `/db`.
fn exec_watch(endpoint: &str) -> Process {
    let mut command = Command::new(callboard());
    command.arg0("etcdctl").env("ETCDCTL_API", "2").args(["--endpoints", endpoint]);
    command.args(["exec-watch", "--recursive", "--after-index=1", "/db", "--", "sh", "-c"]);
    Process::spawn_piped(command.arg("echo $ETCD_WATCH_MODIFIED_INDEX $ETCD_WATCH_KEY"))
}

#[track_caller]
fn assert_prints(watch: &Process, expected: &[&str]) {
    let mut lines: Vec<_> = expected.iter().filter_map(|_| watch.next_line(TIMEOUT)).collect();
    lines.sort(); // the commands run concurrently
    assert_eq!(lines, expected);
}

#[test]
fn exec_watch_gets_every_key_once_also_across_a_shutdown() {
    for (is_first_only, is_waiting) in [(false, true), (false, false), (true, true)] {
        let flags: &[&str] = if is_first_only { &["--v2-poll-first-event-only"] } else { &[] };
        let mut cluster = Cluster::start(3, flags);
        let (addr, endpoint) = (cluster.member(0).client_addr(), cluster.member(0).endpoint());
        let watched = |cluster: &Cluster| {
            poll(TIMEOUT, || (0..3).find(|&n| has_watcher(cluster.client(n)))).unwrap()
        };
        let waiting = is_waiting.then(|| (exec_watch(&endpoint), watched(&cluster)));
        put_together(addr, &["/db/a", "/db/b", "/db/c"]);
        let watch = waiting.map_or_else(|| exec_watch(&endpoint), |it| it.0);
        assert_prints(&watch, &["2 /db/a", "2 /db/b", "2 /db/c"]);

        let used = watched(&cluster);
        let report = cluster.client(0).get("/watchers?key=/db/c&revision=2").unwrap();
        let report: Value = serde_json::from_slice(&report.body).unwrap();
        assert_eq!([&report["total"], &report["behind"]], [1, 0], "{report}");
        assert!(cluster.command(&[0], &["compaction", "2"]).status.success());
        assert!(cluster.member(used).terminate().success());
        put_together(cluster.member((used + 1) % 3).client_addr(), &["/db/a", "/db/d"]);
        assert_prints(&watch, &["3 /db/a", "3 /db/d"]);
    }
}

#[test]
fn the_etcdctl_of_etcd_continues_with_the_first_event_only() {
    let etcdctl = require("etcdctl");
    let server = Server::start(&["--v2-poll-first-event-only"]);
    put_together(server.client_addr(), &["/db/a", "/db/b"]);
    let mut command = Command::new(etcdctl);
    command.env("ETCDCTL_API", "2").args([
        "--endpoints",
        &format!("http://{}", server.endpoint()),
        "watch",
    ]);
    let watch = Process::spawn_piped(command.args(["-f", "-r", "--after-index=1", "/db"]));
    watch.wait_for_line("/db/a");
    poll(TIMEOUT, || has_watcher(server.client()).then_some(())).unwrap();
    put_together(server.client_addr(), &["/db/c", "/db/d"]);
    put_together(server.client_addr(), &["/db/e"]);
    watch.wait_for_line("/db/c");
    watch.wait_for_line("/db/e");
}

#[test]
fn a_client_that_resumes_at_the_index_of_error_401_does_not_spin() {
    let server = Server::start(&[]);
    put_together(server.client_addr(), &["/db/a", "/db/b"]);
    let (mut client, start, mut polls) = (server.client(), now(), 0);
    while now() - start < Duration::from_secs(2) {
        let response = client.get("/v2/keys/db?wait=true&recursive=true&waitIndex=2").unwrap();
        let error: Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!((&error["errorCode"], &error["index"]), (&json!(401), &json!(2)));
        polls += 1;
    }
    assert!(polls <= 10, "{polls}");

    // Writes during the delay are not skipped.
    let delayed = format!("callboard_v2_poll_rereads_total {}\n", polls + 1);
    let error =
        thread::spawn(move || client.get("/v2/keys/db?wait=true&recursive=true&waitIndex=2"));
    let is_delayed = || server.client().get("/metrics").unwrap().text().contains(&delayed);
    poll(TIMEOUT, || is_delayed().then_some(())).unwrap();
    for key in ["/db/c", "/db/d"] {
        put_together(server.client_addr(), &[key]);
    }
    let error: Value = serde_json::from_slice(&error.join().unwrap().unwrap().body).unwrap();
    assert!(error["index"].as_u64().unwrap() <= 3, "{error}");
}

#[test]
fn a_position_applies_only_to_its_revision_and_an_invalid_one_skips_nothing() {
    let server = Server::start(&[]);
    put_together(server.client_addr(), &["/other"]);
    put_together(server.client_addr(), &["/a", "/db/a", "/db/b", "/e"]);
    for (index, position, key, next) in [
        (3, 0, "/db/a", Some(2)),
        (3, 2, "/db/b", None),
        (2, 2, "/db/a", Some(2)),
        (3, 3, "/db/a", Some(2)),
        (3, u64::MAX, "/db/a", Some(2)),
    ] {
        let query = format!("wait=true&recursive=true&waitIndex={index}&nextEvent={position}");
        let response = server.client().get(&format!("/v2/keys/db?{query}")).unwrap();
        let event: Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!((event["node"]["key"].as_str(), event["nextEvent"].as_u64()), (Some(key), next));
        assert_eq!(event["node"]["modifiedIndex"], 3);
    }
}

#[test]
fn a_shutdown_ends_the_poll_of_a_go_client_with_the_empty_response_that_it_retries() {
    let (mut server, proxy_addr) = (Server::start(&[]), free_addr());
    let listen = format!("--listen-client-urls=http://{proxy_addr}");
    let mut proxy =
        Process::callboard(server.dir(), &["proxy", "--endpoints", &server.endpoint(), &listen]);
    proxy.wait_listening(proxy_addr);
    let request =
        Request::new("GET", "/v2/keys/db?wait=true").header("User-Agent", "Go-http-client/1.1");
    for addr in [proxy_addr, server.client_addr()] {
        let mut watch = StreamingResponse::open(addr, &request, TIMEOUT).unwrap();
        assert!(if addr == proxy_addr { proxy.terminate() } else { server.terminate() }.success());
        assert_eq!(watch.read_rest(TIMEOUT).unwrap(), b"");
    }
}
