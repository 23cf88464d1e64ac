//! Long polls on `/kv`: timeouts, waiting for a state, compaction and the loss of the leader.

use std::{net::SocketAddr, thread};

use serde_json::json;
use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    http::{Request, Response},
    server::Server,
};

use crate::rest_ttl::{as_user, enable_auth, get, json_of, put, rpc, send};

pub fn revision_of(response: &Response) -> u64 {
    response.header("Callboard-Revision").expect("a revision").parse().unwrap()
}

fn wait_for_state(key: &str, tag: &str, timeout: &str) -> Request {
    Request::new("GET", &format!("/kv{key}?wait&timeout={timeout}")).header("If-None-Match", tag)
}

/// Sends a request, runs `change` once it is waiting, and returns the response.
pub fn while_waiting(addr: SocketAddr, request: &Request, change: impl FnOnce()) -> Response {
    let await_watchers = |count: u8| {
        for metric in ["watcher", "watch_stream"] {
            let line = format!("\netcd_debugging_mvcc_{metric}_total {count}\n");
            poll(SETTLE, || get(addr, "/metrics").text().contains(&line).then_some(()))
                .expect(&line);
        }
    };
    await_watchers(0);
    thread::scope(|scope| {
        let waiting = scope.spawn(|| send(addr, request));
        await_watchers(1);
        change();
        waiting.join().unwrap()
    })
}

#[test]
fn a_timeout_reports_a_revision_that_outlasts_compaction() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    put(addr, "/kv/quiet/a", "1");
    let idle = get(addr, "/kv/quiet/?prefix&wait&timeout=1");
    assert_eq!((idle.status(), revision_of(&idle)), (204, 2));
    for _ in 0..5 {
        put(addr, "/kv/busy", "x");
    }
    let timed_out = get(addr, "/kv/quiet/?prefix&wait&since=2&timeout=1s");
    assert_eq!((timed_out.status(), revision_of(&timed_out)), (204, 7));
    assert_eq!(timed_out.header("Cache-Control"), Some("no-store"));
    rpc(addr, "kv/compaction", &json!({"revision": 7}));

    let next = Request::new("GET", "/kv/quiet/?prefix&wait&since=7&timeout=10m&values=text");
    let changed = while_waiting(addr, &next, || _ = put(addr, "/kv/quiet/a", "two"));
    assert_eq!(revision_of(&changed), 8);
    assert_eq!(json_of(&changed)["events"][0]["value"], "two");

    // A compacted revision, and one from before the store was restored.
    for since in [2, 99] {
        for (target, accept) in [
            ("/kv/quiet/?prefix&wait&timeout=1", "*/*"),
            ("/kv/quiet/?prefix&wait", "*/*"),
            ("/kv/quiet/a?wait", "*/*"),
            ("/kv/quiet/?prefix", "text/event-stream"),
        ] {
            let request = Request::new("GET", &format!("{target}&since={since}"));
            let gone = send(addr, &request.header("Accept", accept));
            assert_eq!(gone.status(), 410, "{target} since {since}");
            assert!(gone.text().contains("\nlist the keys again"), "{}", gone.text());
        }
    }
}

#[test]
fn a_timed_poll_skips_compacted_revisions_only_if_its_keys_are_unchanged() {
    let mut server = Server::start(&[]);
    let addr = server.client_addr();
    let compact = || {
        let revisions = ["1", "2"].map(|value| revision_of(&put(addr, "/kv/busy", value)));
        rpc(addr, "kv/compaction", &json!({"revision": revisions[1]}));
    };
    let poll_since = |since| get(addr, &format!("/kv/quiet/?prefix&wait&since={since}&timeout=1"));
    put(addr, "/kv/quiet/a", "1");
    compact();
    let skipped = poll_since(2);
    assert_eq!((skipped.status(), revision_of(&skipped)), (204, 4));
    assert_eq!(poll_since(1).status(), 410, "a put was missed");
    send(addr, &Request::new("DELETE", "/kv/quiet/a"));
    compact();
    assert_eq!(poll_since(4).status(), 410, "a deletion was missed");
    assert_eq!(poll_since(5).status(), 204);
    server.terminate();
    server.restart();
    put(addr, "/kv/busy", "3");
    assert_eq!(poll_since(4).status(), 410, "also after a restart");
}

#[test]
fn a_loop_of_timed_polls_on_a_follower_receives_each_change_once() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let [writer, reader] = [leader, (leader + 1) % 3].map(|n| cluster.client(n).addr());
    let (mut since, mut written, mut received) = (1, Vec::new(), Vec::new());
    let mut poll_once = || {
        let response = get(reader, &format!("/kv/w/?prefix&wait&since={since}&timeout=1"));
        assert!(revision_of(&response) >= since);
        since = revision_of(&response);
        if response.status() != 204 {
            assert_eq!(json_of(&response)["events"].as_array().unwrap().len(), 1);
            received.push(since);
        }
        since
    };
    for burst in [3, 0, 1] {
        let mut last = 0;
        for _ in 0..burst {
            written.push(revision_of(&put(writer, "/kv/w/a", "x")));
        }
        for _ in 0..20 {
            last = revision_of(&put(writer, "/kv/other", "x"));
        }
        while poll_once() < last {}
    }
    assert_eq!(received, written);
}

#[test]
fn a_poll_with_an_entity_tag_waits_for_a_different_state() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    let check = |response: Response, status, tag: &str, body: &str| {
        assert_eq!((response.status(), response.header("ETag")), (status, Some(tag)));
        assert_eq!(response.text(), body);
    };
    let waiting = |tag| wait_for_state("/a", tag, "10m");
    check(send(addr, &wait_for_state("/a", "\"0\"", "1")), 304, "\"0@1\"", "");
    let created = while_waiting(addr, &waiting("\"0\""), || _ = put(addr, "/kv/a", "one"));
    check(created, 200, "\"2\"", "one");
    let changed = while_waiting(addr, &waiting("W/\"2\""), || {
        put(addr, "/kv/ab", "another key");
        put(addr, "/kv/a", "two");
    });
    check(changed, 200, "\"4\"", "two");
    for _ in 0..3 {
        put(addr, "/kv/other", "x");
    }
    rpc(addr, "kv/compaction", &json!({"revision": 7}));
    check(send(addr, &waiting("\"2\"")), 200, "\"4\"", "two");
    check(send(addr, &wait_for_state("/a", "\"4\"", "1")), 304, "\"4\"", "");
    let delete = || _ = send(addr, &Request::new("DELETE", "/kv/a"));
    check(while_waiting(addr, &waiting("\"4\""), delete), 404, "\"0@8\"", "there is no such key\n");
    check(send(addr, &waiting("\"4\"")), 404, "\"0@8\"", "there is no such key\n");
}

#[test]
fn a_poll_for_a_state_ends_when_the_user_loses_access() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let addr = server.client_addr();
    enable_auth(addr, &[("reader", "READ")]);
    let waiting = |key| as_user(wait_for_state(key, "\"0\"", "10m"), "reader");
    assert_eq!(send(addr, &waiting("/out")).status(), 403);
    let ended = while_waiting(addr, &waiting("/in/a"), || {
        let login = rpc(addr, "auth/authenticate", &json!({"name": "root", "password": "pw"}));
        let revoke = Request::new("POST", "/v3/auth/user/revoke")
            .header("Authorization", login["token"].as_str().unwrap())
            .body(r#"{"name":"reader","role":"reader"}"#);
        assert_eq!(send(addr, &revoke).status(), 200);
    });
    assert_eq!(ended.status(), 403);
}

#[test]
fn timed_polls_end_on_a_member_without_a_leader() {
    let cluster = Cluster::start(3, &[]);
    let member = (cluster.leader() + 1) % 3;
    let addr = cluster.client(member).addr();
    let events = Request::new("GET", "/kv/a?wait&timeout=10m");
    let ended = while_waiting(addr, &events, || cluster.isolate(member));
    assert_eq!((ended.status(), ended.text().as_str()), (503, "etcdserver: no leader\n"));
    assert_eq!(get(addr, "/kv/a?wait&timeout=1").status(), 503);
    assert_eq!(send(addr, &wait_for_state("/a", "\"0\"", "10m")).status(), 503);
}
