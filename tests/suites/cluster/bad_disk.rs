//! A member whose disk fills up gives up leadership and sends its clients to the other members.
//!
//! The member runs in its own mount namespace, with a small tmpfs as its data directory.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use rustix::process::Signal;
use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE, value_of},
    http::{Request, StreamingResponse, TIMEOUT},
    process::Process,
    programs::{callboard, callboard_command, require_namespaces},
    server::Server,
};

use crate::fixed_leader::{self, wait_for_metric};

const DISK_BYTES: usize = 16 << 20;
const UNWRITABLE: &str = "this member cannot write to its disk";

/// Returns the arguments of `unshare` that mount a tmpfs at `dir` and then run `program`.
fn on_small_disk(dir: &Path, program: &str) -> [String; 7] {
    let mount = format!("mount -t tmpfs -o size={DISK_BYTES},mode=700 tmpfs");
    let script = format!(r#"mkdir -p "$0" && {mount} "$0" && exec "$@""#);
    let args = ["--map-root-user", "--mount", "sh", "-c", &script, dir.to_str().unwrap(), program];
    args.map(str::to_owned)
}

/// Makes a member start on a small disk.
fn shrink_disk(member: &mut Server) {
    require_namespaces(&on_small_disk(tempfile::tempdir().unwrap().path(), "env"));
    let args = on_small_disk(&member.data_dir(), callboard().to_str().unwrap());
    member.set_command("unshare", &[&args.each_ref().map(String::as_str)[..], &["serve"]].concat());
}

/// Fills a member's disk, and returns the file that takes up the space.
fn fill_disk(member: &Server) -> PathBuf {
    let filler = format!("/proc/{}/root{}/filler", member.pid(), member.data_dir().display());
    let error = fs::write(&filler, vec![1; DISK_BYTES]).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    filler.into()
}

fn post(path: &str, body: &str) -> Request {
    Request::new("POST", path).body(body)
}

/// Starts three members. The first is the leader, and member `small` has a small disk.
fn start(small: usize) -> Cluster {
    let mut members = fixed_leader::prepare(None);
    shrink_disk(&mut members[small]);
    fixed_leader::start(members)
}

#[test]
fn a_leader_with_a_full_disk_steps_aside_and_sends_its_clients_elsewhere() {
    let mut members = start(0);
    let (full, healthy) = (&members[0], &members[1]);
    let watch_requests = [
        post("/v3/watch", r#"{"create_request":{"key":"L2s="}}"#),
        Request::new("GET", "/v2/keys/k?wait=true"),
        Request::new("GET", "/v2/keys/k?wait=true&stream=true"),
        Request::new("GET", "/kv/k").header("Accept", "text/event-stream"),
    ];
    let open = |request| StreamingResponse::open(full.client_addr(), request, TIMEOUT).unwrap();
    let mut watches = watch_requests.each_ref().map(open);
    assert_eq!(watches.each_ref().map(|watch| watch.head.status), [200; 4]);
    let lock = post("/v3/lock/lock", r#"{"name":"bA=="}"#);
    assert_eq!(healthy.client().send(&lock).unwrap().status(), 200);
    let mut waiter = full.client();
    let waiter = std::thread::spawn(move || waiter.send(&lock).unwrap());
    let contenders = post("/v3/kv/range", r#"{"key":"bA==","range_end":"bQ==","count_only":true}"#);
    let is_waiting =
        || full.client().send(&contenders).ok().filter(|it| it.text().contains(r#""count":"2""#));
    assert!(poll(SETTLE, is_waiting).is_some(), "the second contender is not queued");

    let filler = fill_disk(full);
    let value = "x".repeat(256 << 10);
    for _ in 0..12 {
        let response = healthy.client().put("/large", &[("value", &value)]).unwrap();
        assert!(response.status() < 300, "{}", response.text());
    }
    members.leader_among(&[1, 2]);
    wait_for_metric(full, "callboard_disk_leader_transfers_total 1");
    wait_for_metric(full, "callboard_disk_unwritable 1");

    let [v3, v2 @ .., plain] = watches.each_mut().map(|watch| watch.read_rest(TIMEOUT));
    assert_eq!(v2.map(|end| end.unwrap_err().kind()), [std::io::ErrorKind::UnexpectedEof; 2]);
    let ends = [v3, plain].map(|end| String::from_utf8(end.expect("the watch ends")).unwrap());
    assert!(ends[0].contains(UNWRITABLE) && !ends[1].contains("event: error"), "{ends:?}");
    let requests = [
        post("/v3/kv/put", r#"{"key":"L2s="}"#),
        post("/v3/kv/range", r#"{"key":"L2s="}"#),
        Request::new("PUT", "/v2/keys/k").form(&[("value", "v")]),
        Request::new("GET", "/v2/keys/k?wait=true"),
        Request::new("PUT", "/kv/k").body("v"),
        Request::new("GET", "/readyz/disk"),
    ];
    let responses = requests.iter().map(|request| full.client().send(request).unwrap());
    for response in responses.chain([waiter.join().unwrap()]) {
        assert!(response.status() == 503 && response.text().contains(UNWRITABLE), "{response:?}");
    }
    for (path, status) in [("/health", 503), ("/livez", 200), ("/v2/keys/", 200)] {
        assert_eq!(full.client().get(path).unwrap().status(), status, "{path}");
    }

    let put = |endpoints: String| {
        let mut command = callboard_command();
        command.env_clear().args(["--endpoints", &endpoints, "put", "/cli", "v"]).output().unwrap()
    };
    let rejected = put(full.client_addr().to_string());
    assert!(String::from_utf8_lossy(&rejected.stderr).contains(UNWRITABLE), "{rejected:?}");
    let redirected = put(format!("{},{}", full.client_addr(), healthy.client_addr()));
    assert!(redirected.status.success(), "{redirected:?}");

    fs::remove_file(filler).unwrap();
    members[0].wait_ready();
    assert_eq!(members[0].client().put("/k", &[("value", "v")]).unwrap().status(), 201);
    let read = members[2].client().get("/v2/keys/k?quorum=true").unwrap();
    assert_eq!(value_of(&read).as_deref(), Some("v"));
}

/// The follower still responds to heartbeats, so the leader keeps its quorum.
#[test]
fn a_leader_whose_only_follower_has_a_full_disk_fails_the_replication_check() {
    let mut members = start(1);
    members[2].kill();
    let filler = fill_disk(&members[1]);
    let value = "x".repeat(256 << 10);
    let is_written = |_| {
        members[0].client().put("/large", &[("value", &value)]).is_ok_and(|it| it.status() < 300)
    };
    assert!(!(0..12).all(is_written), "the follower's WAL does not fill up");
    let failed = members.eventually(0, |client| {
        client.get("/readyz/replication").ok().filter(|response| response.status() == 503)
    });
    assert!(failed.text().contains("cannot commit writes"), "{failed:?}");

    fs::remove_file(filler).unwrap();
    members[0].wait_for_ok("/readyz/replication", SETTLE);
}

/// The clients of the other two members cannot renew, and no election restarts their TTLs.
#[test]
fn leases_do_not_run_out_while_the_leader_cannot_commit() {
    let mut members = start(1);
    members[2].kill();
    let put = |path: &str, bytes| {
        let request = Request::new("PUT", path).body(vec![1; bytes]);
        members[0].client().send(&request).ok().map(|response| response.status())
    };
    let heartbeat = || put("/kv/instance?ttl=7", 1);
    assert_eq!(heartbeat(), Some(201));
    let filler = fill_disk(&members[1]);
    let is_written = |_| heartbeat().and(put("/kv/large", 256 << 10)).is_some_and(|it| it < 300);
    assert!(!(0..12).all(is_written), "the follower's WAL does not fill up");
    let wait_for = |path, status| {
        members.eventually(0, |client| client.get(path).ok().filter(|it| it.status() == status))
    };
    wait_for("/readyz/replication", 503); // after the request timeout, which exceeds the TTL
    assert_eq!(heartbeat(), Some(200));

    fs::remove_file(filler).unwrap();
    wait_for("/kv/instance", 404);
}

#[test]
fn a_follower_without_space_for_a_snapshot_sends_its_clients_elsewhere() {
    let flags =
        ["--snapshot-catchup-entries=2", "--wal-segment-bytes=1048576", "--election-timeout=2000"];
    let mut members = Cluster::stopped(3, &flags);
    shrink_disk(&mut members[2]);
    let mut members = members.started();
    members[2].signal(Signal::STOP);
    let filler = fill_disk(&members[2]);
    // A new leader has sent nothing that the follower could still find in its socket.
    let former = members.leader_among(&[0, 1]);
    members[former].restart();
    for n in 0..100 {
        members.put(0, "/k", &n.to_string());
    }
    members[2].signal(Signal::CONT);

    members[2].wait_for_log("rejected a snapshot from a peer");
    wait_for_metric(&members[2], "callboard_disk_unwritable 1");
    for path in ["/v3/kv/put", "/v3/kv/range"] {
        let response = members[2].client().send(&post(path, r#"{"key":"L2s="}"#)).unwrap();
        assert!(response.status() == 503 && response.text().contains(UNWRITABLE), "{response:?}");
    }

    fs::remove_file(filler).unwrap();
    members[2].wait_ready();
    let read = members[2].client().get("/v2/keys/k?quorum=true").unwrap();
    assert_eq!(value_of(&read).as_deref(), Some("99"));
}

#[test]
fn a_member_that_starts_without_space_for_a_snapshot_reports_its_disk() {
    let mut members =
        Cluster::stopped(3, &["--snapshot-catchup-entries=2", "--wal-segment-bytes=1048576"]);
    shrink_disk(&mut members[2]);
    for n in [0, 1] {
        members[n].spawn();
    }
    let (leader, value) = (members.leader_among(&[0, 1]), "x".repeat(1 << 20));
    for n in 0..DISK_BYTES / value.len() + 4 {
        members.put(leader, &format!("/k{n}"), &value);
    }
    members[2].spawn();
    members[2].wait_for_log("rejected a snapshot from a peer");
    wait_for_metric(&members[2], "callboard_disk_full 1");
    let response = members[2].client().get("/readyz/disk").unwrap();
    assert!(response.status() == 503 && response.text().contains(UNWRITABLE), "{response:?}");
}

#[test]
fn a_lock_is_renewed_although_its_user_cannot_log_in() {
    let (members, dir) = (start(0), tempfile::tempdir().unwrap());
    let [full, healthy] = [0, 1].map(|n| format!("--endpoints={}", members[n].client_addr()));
    let run = |command: &str| {
        let arguments: Vec<_> =
            [&*healthy, "--user=root:r"].into_iter().chain(command.split(' ')).collect();
        assert!(Process::callboard(dir.path(), &arguments).wait_exit().success(), "{command}");
    };
    run("user add root:r");
    run("user grant-role root root");
    run("user add app:a");
    run("role add app");
    run("role grant-permission --prefix app readwrite /");
    run("user grant-role app app");
    run("auth enable");
    let job = "echo locked; until [ -e full ]; do sleep 0.1; done; sleep 7";
    let arguments = [&full, "--user=app:a", "lock", "--ttl=6", "/l", "--", "sh", "-c", job];
    let mut lock = Process::callboard(dir.path(), &arguments);
    poll(SETTLE, || lock.log().contains("locked").then_some(())).expect("the lock is acquired");
    fill_disk(&members[0]);
    let put = Request::new("PUT", "/kv/large").header("Authorization", "Basic YXBwOmE=");
    for _ in 0..12 {
        members[1].client().send(&put.clone().body(vec![1; 256 << 10])).unwrap();
    }
    wait_for_metric(&members[0], "callboard_disk_unwritable 1");
    fs::write(dir.path().join("full"), "").unwrap();
    assert!(lock.wait_exit().success(), "{}", lock.log());
}

#[test]
fn a_full_disk_that_keeps_a_new_member_out_is_reported() {
    let mut members = Cluster::stopped(1, &["--wal-segment-bytes=1048576"]);
    shrink_disk(&mut members[0]);
    let mut members = members.started();
    let filler = fill_disk(&members[0]);
    let learner = members.join(0, r#","isLearner":true"#);
    wait_for_metric(&members[0], "callboard_disk_full 1");
    members[learner].wait_for_log("it may not accept this member yet");
    assert!(!members[learner].log().contains("firewall"));
    fs::remove_file(filler).unwrap();
    members[learner].wait_for_log("ready to serve client requests");
}

#[test]
fn a_full_disk_that_blocks_only_snapshots_is_reported() {
    let mut member = Server::prepare(&[
        "--wal-segment-bytes=1048576",
        "--snapshot-count=20",
        "--snapshot-wal-ratio-percent=1",
    ]);
    shrink_disk(&mut member);
    let member = member.started();
    fill_disk(&member);
    for _ in 0..50 {
        assert!(member.client().put("/k", &[("value", "v")]).unwrap().status() < 300);
    }
    wait_for_metric(&member, "callboard_disk_full 1");
}
