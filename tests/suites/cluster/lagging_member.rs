//! A member that is behind, or has loaded a snapshot, loses neither a heartbeat nor a token, and does not
//! hide that it is behind.

use std::{thread, time::Duration};

use callboard_common::lease_id::key_lease_alias;
use rustix::process::Signal;
use serde_json::{Value, json};
use test_support::{
    busy_store::freeze_store,
    clock::poll,
    cluster::{Cluster, SETTLE},
    commands::expect,
    http::{Client, Request, Response},
    process::{Process, WAIT},
    server::Server,
};

use crate::fixed_leader::wait_for_metric;

const FAST_BCRYPT: &str = "--bcrypt-cost=4";
/// Of `root`, with the password `pw`.
const ROOT: &str = "Basic cm9vdDpwdw==";

fn call(server: &Server, credentials: &str, route: &str, body: &Value) -> Response {
    let request = Request::new("POST", &format!("/v3/{route}")).body(body.to_string());
    server.client().send(&request.header("Authorization", credentials)).unwrap()
}

fn as_root(server: &Server, route: &str, body: &Value) {
    let response = call(server, ROOT, route, body);
    assert_eq!(response.status(), 200, "{route}: {}", response.text());
}

/// Adds `root` and these users without roles, and enables authentication.
fn enable_auth(server: &Server, users: &[&str]) {
    for name in users.iter().chain(&["root"]) {
        as_root(server, "auth/user/add", &json!({"name": name, "password": "pw"}));
    }
    as_root(server, "auth/user/grant", &json!({"user": "root", "role": "root"}));
    as_root(server, "auth/enable", &json!({}));
}

fn log_in(server: &Server, name: &str) -> String {
    let response = call(server, "", "auth/authenticate", &json!({"name": name, "password": "pw"}));
    let response: Value = serde_json::from_slice(&response.body).unwrap();
    response["token"].as_str().expect("a token").to_owned()
}

/// Returns the tokens of `valid`, `deleted`, `recreated` and `changed`, after doing that to those users.
fn tokens_of_changed_users(server: &Server) -> [String; 4] {
    let users = ["valid", "deleted", "recreated", "changed"];
    enable_auth(server, &users);
    let tokens = users.map(|name| log_in(server, name));
    for name in ["deleted", "recreated"] {
        as_root(server, "auth/user/delete", &json!({"name": name}));
    }
    as_root(server, "auth/user/add", &json!({"name": "recreated", "password": "pw"}));
    as_root(server, "auth/user/changepw", &json!({"name": "changed", "password": "new"}));
    tokens
}

fn assert_only_first_is_valid(server: &Server, tokens: &[String; 4]) {
    let status = |token: &String| call(server, token, "cluster/member/list", &json!({})).status();
    assert_eq!(tokens.each_ref().map(status), [200, 401, 401, 401]);
}

fn take_snapshot(server: &Server) {
    let before = server.log().matches("saved snapshot").count();
    server.signal(Signal::USR1);
    server.wait_for_log_count("saved snapshot", before + 1);
}

#[test]
fn a_token_survives_a_restart_from_a_snapshot() {
    let mut server = Server::start(&[FAST_BCRYPT]);
    let tokens = tokens_of_changed_users(&server);
    take_snapshot(&server);
    server.restart();
    assert_only_first_is_valid(&server, &tokens);
}

#[test]
fn a_member_that_has_received_a_snapshot_accepts_the_tokens_from_before_it() {
    let mut cluster = Cluster::start(3, &["--snapshot-catchup-entries=10", FAST_BCRYPT]);
    let leader = cluster.leader();
    let laggard = (leader + 1) % 3;
    cluster.member(laggard).kill();
    let tokens = tokens_of_changed_users(&cluster[leader]);
    for _ in 0..100 {
        as_root(&cluster[leader], "kv/put", &json!({"key": "YQ=="}));
    }
    cluster.member(laggard).restart();
    cluster[laggard].wait_for_log("received snapshot");
    assert_only_first_is_valid(&cluster[laggard], &tokens);
    // Its log has never had the logins.
    cluster.member(laggard).restart();
    assert_only_first_is_valid(&cluster[laggard], &tokens);

    let request = Request::new("GET", "/raft/tokens");
    let stranger = Client::new(cluster[leader].peer_addr()).send(&request);
    assert_eq!(stranger.unwrap().status(), 400, "the route needs a member's handshake");
}

#[test]
fn a_revoked_token_stays_invalid_on_every_member() {
    let mut cluster = Cluster::start(3, &["--snapshot-catchup-entries=10", FAST_BCRYPT]);
    let leader = cluster.leader();
    let (follower, laggard) = ((leader + 1) % 3, (leader + 2) % 3);
    enable_auth(&cluster[leader], &["ann"]);
    let [revoked, other] = [(); 2].map(|()| log_in(&cluster[laggard], "ann"));
    cluster.member(laggard).kill();
    let response = call(&cluster[leader], &revoked, "tokens/revoke", &json!({"token": revoked}));
    assert!(response.text().contains(r#""revoked":true"#), "{}", response.text());
    let statuses = |server: &Server| {
        [&revoked, &other]
            .map(|token| call(server, token, "cluster/member/list", &json!({})).status())
    };
    assert_eq!(statuses(&cluster[leader]), [401, 200]);

    // The laggard's log has the login, and a snapshot replaces the revocation.
    for _ in 0..100 {
        as_root(&cluster[leader], "kv/put", &json!({"key": "YQ=="}));
    }
    cluster.member(laggard).restart();
    cluster[laggard].wait_for_log("received snapshot");
    for member in [follower, laggard] {
        let is_revoked = || (statuses(&cluster[member]) == [401, 200]).then_some(());
        assert!(poll(WAIT, is_revoked).is_some(), "n{member} accepts the token");
    }
}

#[test]
fn a_revocation_survives_restarts() {
    let mut server = Server::start(&[FAST_BCRYPT]);
    enable_auth(&server, &["ann"]);
    let tokens = [(); 2].map(|()| log_in(&server, "ann"));
    as_root(&server, "tokens/revoke", &json!({"token": tokens[0]}));
    for has_snapshot in [false, true] {
        if has_snapshot {
            take_snapshot(&server);
        }
        server.restart();
        let status =
            |token: &String| call(&server, token, "cluster/member/list", &json!({})).status();
        assert_eq!(tokens.each_ref().map(status), [401, 200], "snapshot: {has_snapshot}");
    }
}

#[test]
fn a_heartbeat_counts_through_a_member_that_has_not_applied_the_registration() {
    let cluster = Cluster::start(3, &[FAST_BCRYPT]);
    let leader = cluster.leader();
    let (leader, follower) = (&cluster[leader], &cluster[(leader + 1) % 3]);
    enable_auth(leader, &["other"]);
    let other = log_in(leader, "other");
    as_root(follower, "kv/put", &json!({"key": "YQ=="}));
    let heartbeat = |token: &str| {
        Request::new("PUT", "/kv/web?ttl=600").header("Authorization", token).body("up")
    };
    let wait_for_renewals =
        |count| wait_for_metric(leader, &format!("etcd_debugging_lease_renewed_total {count}"));

    let tracer = freeze_store(follower);
    let token = log_in(leader, "root");
    let registered = leader.client().send(&heartbeat(&token)).unwrap();
    assert_eq!(registered.status(), 201);
    // A client that competes for the key does not keep it alive.
    let mut impatient = follower.client().timeout(Duration::from_millis(500));
    assert!(impatient.send(&heartbeat(ROOT).header("If-None-Match", "*")).is_err());
    // Nor does a user who may not write it.
    let alias = json!({"ID": key_lease_alias(b"/web").to_string()});
    let renewal = Request::new("POST", "/v3/lease/keepalive").body(alias.to_string());
    let mut impatient = follower.client().timeout(Duration::from_millis(500));
    _ = impatient.send(&renewal.header("Authorization", &other));
    wait_for_renewals(0);
    thread::scope(|scope| {
        let conditional = heartbeat(ROOT).header("If-Match", registered.header("ETag").unwrap());
        for (count, request) in (1..).zip([heartbeat(&token), conditional]) {
            scope.spawn(move || follower.client().send(&request));
            wait_for_renewals(count);
        }
        drop(tracer);
    });

    let denied = call(follower, &other, "lease/keepalive", &alias).text();
    assert!(denied.contains("permission denied"), "{denied}");
}

#[test]
fn the_put_command_renews_a_key_that_its_member_has_not_applied() {
    let cluster = Cluster::start(3, &[FAST_BCRYPT]);
    let leader = cluster.leader();
    let (leader, follower) = (&cluster[leader], &cluster[(leader + 1) % 3]);
    enable_auth(leader, &["ann"]);
    // The key is `web+1`, and the permission is to read and write it.
    let permission = json!({"permType": "READWRITE", "key": "d2ViKzE="});
    as_root(leader, "auth/role/add", &json!({"name": "web"}));
    as_root(leader, "auth/role/grant", &json!({"name": "web", "perm": permission}));
    as_root(leader, "auth/user/grant", &json!({"user": "ann", "role": "web"}));
    as_root(follower, "kv/put", &json!({"key": "YQ=="}));
    let tracer = freeze_store(follower);
    let put = "put web+1 up --ttl=600s --user=ann:pw --command-timeout=60s";
    expect(leader, put, "OK");
    let line = format!("{put} --endpoints={}", follower.endpoint());
    let dir = tempfile::tempdir().unwrap();
    let mut command = Process::callboard(dir.path(), &line.split(' ').collect::<Vec<_>>());
    wait_for_metric(leader, "etcd_debugging_lease_renewed_total 1");
    drop(tracer);
    assert!(command.wait_exit().success());
    expect(leader, "get web+1 --user=ann:pw -w fields", "\"Version\" : 1\n");
}

#[test]
fn a_serializable_poll_of_services_does_not_go_backward() {
    let cluster = Cluster::start(3, &[]);
    let at = cluster.leader();
    let (leader, follower) = (&cluster[at], &cluster[(at + 1) % 3]);
    expect(follower, "put /services/web/a 10.0.0.1:80", "OK");
    let _tracer = freeze_store(follower);
    expect(leader, "del /services/web/a", "1");
    let target = "/services/web?serializable&wait&timeout=1";
    let empty = leader.client().get(&format!("{target}&etag=0")).unwrap();
    let next = Request::new("GET", target).header("If-None-Match", empty.header("ETag").unwrap());
    assert_eq!(follower.client().send(&next).unwrap().status(), 503);
}

#[test]
fn a_learner_notices_a_lost_quorum() {
    let mut cluster = Cluster::start(1, &[]);
    let learner = cluster.join(0, r#","isLearner":true"#);
    let read = Request::new("POST", "/v3/kv/range")
        .header("Grpc-Metadata-hasleader", "true")
        .body(r#"{"key":"YQ==","serializable":true}"#);
    let wait_for_status = |cluster: &Cluster, status| {
        let response = || cluster.client(learner).send(&read).ok();
        poll(SETTLE, || response().filter(|it| it.status() == status)).expect("the status").text()
    };
    wait_for_status(&cluster, 200);
    cluster.member(0).kill();
    assert!(wait_for_status(&cluster, 503).contains("no leader"));
    cluster.member(0).restart();
    wait_for_status(&cluster, 200);
}
