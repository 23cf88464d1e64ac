//! Replicas serve like followers, keep serving when they are cut off, and never burden the voters.

use std::{os::unix::net::UnixDatagram, time::Duration};

use callboard::http::v3::pb::etcdserverpb::{self as pb, watch_request::RequestUnion};
use rustix::process::Signal;
use serde_json::{Value, json};
use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    grpc::{Call, Grpc, Status},
    http::Request,
    process::free_addr,
    programs,
    server::Server,
};

/// Runs a client command. Returns whether it succeeded, and its output.
fn try_run(cluster: &Cluster, via: usize, line: &str) -> (bool, String) {
    let output = cluster.command(&[via], &line.split(' ').collect::<Vec<_>>());
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(text).unwrap())
}

#[track_caller]
fn run(cluster: &Cluster, via: usize, line: &str) -> String {
    let (is_success, text) = try_run(cluster, via, line);
    assert!(is_success, "{line}: {text}");
    text
}

#[track_caller]
fn wait_for_output(cluster: &Cluster, via: usize, line: &str, expected: &str) -> String {
    let has_text = || Some(try_run(cluster, via, line).1).filter(|text| text.contains(expected));
    poll(SETTLE, has_text).unwrap_or_else(|| panic!("{line}: {}", try_run(cluster, via, line).1))
}

fn status_of(member: &Server, target: &str) -> u16 {
    member.client().timeout(SETTLE).get(target).unwrap().status()
}

fn post(member: &Server, path: &str, body: &str) -> Value {
    let response = member.client().send(&Request::new("POST", path).body(body)).unwrap();
    serde_json::from_str(&response.text()).unwrap()
}

fn metric(member: &Server, name: &str) -> Option<f64> {
    let page = member.client().get("/metrics").ok()?.text();
    page.lines().find(|line| line.starts_with(name))?.rsplit(' ').next()?.parse().ok()
}

fn get(grpc: &Grpc, metadata: &[(&str, &str)], serializable: bool) -> Result<i64, Status> {
    let request = pb::RangeRequest { key: "/app/a".into(), serializable, ..<_>::default() };
    grpc.unary_with(metadata, "/etcdserverpb.KV/Range", &request)
        .map(|it: pb::RangeResponse| it.count)
}

fn watch(grpc: &Grpc, metadata: &[(&str, &str)]) -> Call {
    let mut call = grpc.stream_with(metadata, "/etcdserverpb.Watch/Watch");
    let create = pb::WatchCreateRequest { key: "/app/a".into(), ..<_>::default() };
    call.send(&pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    let created: pb::WatchResponse = call.recv().unwrap().unwrap();
    assert!(created.created && !created.canceled, "{created:?}");
    call
}

/// Returns the revisions of the events up to `last`.
fn revisions_until(call: &mut Call, last: i64) -> Vec<i64> {
    let mut revisions = Vec::new();
    while revisions.last() != Some(&last) {
        let response: pb::WatchResponse = call.recv().unwrap().unwrap();
        let end = response.header.unwrap().revision;
        revisions.extend(end + 1 - response.events.len() as i64..=end);
    }
    revisions
}

#[test]
fn a_replica_serves_every_api_and_is_never_promoted() {
    let mut cluster = Cluster::start(1, &["--promote-learners", "--auto-rejoin"]);
    let r = cluster.start_replica(0, &[]);
    let id = cluster.id(r);
    for (line, expected) in [
        ("put /services/db/1 10.0.0.1:80", "OK"),
        ("get /services/db/1", "10.0.0.1:80"),
        ("put /app/a 1 --ttl 1h", "OK"),
        ("lease list", "found 1 leases"),
        ("lock /locks/a /bin/echo held", "held"),
        ("endpoint health", "is healthy"),
        ("status", "replica"),
    ] {
        assert!(run(&cluster, r, line).contains(expected), "{line}");
    }
    for target in ["/readyz", "/health", "/kv/app/a", "/services/db", "/v2/keys/app/a?quorum=true"]
    {
        assert_eq!(status_of(&cluster[r], target), 200, "{target}");
    }
    let grpc = Grpc::connect(cluster[r].client_addr());
    let _watcher = watch(&grpc, &[]);
    run(&cluster, 0, "put /app/a 2 --wait-for-watchers");
    let advice = try_run(&cluster, 0, "doctor").1;
    assert!(advice.contains("has one member") && !advice.contains("promote"), "{advice}");

    // Only the replica itself, and Callboard's commands, learn of its client URL.
    let url = cluster[r].client_addr().to_string();
    for (via, is_listed) in [(0, false), (r, true)] {
        let member = &cluster[via];
        let v2 = ["/v2/members", "/v2/machines"].map(|it| member.client().get(it).unwrap().text());
        let v3 = post(member, "/v3/cluster/member/list", "{}").to_string();
        assert!(v2.iter().chain([&v3]).all(|list| list.contains(&url) == is_listed), "{v2:?} {v3}");
        assert!(run(&cluster, via, "member list").contains(&url));
    }

    for line in ["member promote n1", "member replace n1 --yes", &format!("move-leader {id}")] {
        assert!(!try_run(&cluster, 0, line).0, "{line}");
    }
    // It takes no place among the learners, in either order.
    let add = |role: &str| format!("member add x {role} --peer-urls=http://{}", free_addr());
    let lines = ["--learner", "--replica", "--learner"].map(add);
    assert_eq!(lines.map(|line| try_run(&cluster, 0, &line).0), [true, true, false]);
    let unstarted = cluster.members_at(0).into_iter().filter(|member| member.name.is_empty());
    unstarted.for_each(|member| drop(run(&cluster, 0, &format!("member remove {}", member.id))));

    cluster.wipe(r);
    cluster[r].spawn();
    cluster[r].wait_ready();
    assert_ne!(cluster.id(r), id);
    // A learner that starts later is promoted, so the replica has had its chance.
    cluster.join(0, r#","isLearner":true"#);
    let roles = || {
        let status: Value = serde_json::from_str(&try_run(&cluster, 0, "status -w json").1).ok()?;
        let members = status["members"].as_array()?.iter();
        Some(members.map(|it| json!([it["role"], it["replica"].is_object()])).collect::<Value>())
    };
    let expected = json!([["leader", false], ["learner", true], ["follower", false]]);
    assert!(poll(SETTLE, || roles().filter(|it| *it == expected)).is_some(), "{:?}", roles());
}

#[test]
fn a_replica_keeps_serving_when_it_is_cut_off_and_restarted() {
    let mut cluster = Cluster::start(1, &["--snapshot-catchup-entries=5"]);
    run(&cluster, 0, "put /app/a 0");
    let r = cluster.start_replica(0, &[]);
    let record = cluster[r].data_dir().join("member/peers/freshness");
    poll(SETTLE, || record.exists().then_some(())).unwrap();
    let grpc = Grpc::connect(cluster[r].client_addr());
    let mut needs_leader = watch(&grpc, &[("hasleader", "true")]);
    cluster.isolate(r);
    assert_eq!(needs_leader.end().message, "etcdserver: no leader");
    assert!(metric(&cluster[0], "callboard_replica_lag_seconds").unwrap() > 2.0);
    wait_for_output(&cluster, 0, "doctor", "the replica n1 is cut off; its lag is");

    cluster[r].terminate();
    let (_, report) = try_run(&cluster, 0, "put /other 1 --wait-for-watchers --timeout=3s");
    assert!(report.contains("n1"), "{report}");
    let socket = cluster[r].dir().join("notify");
    let (supervisor, mut message) = (UnixDatagram::bind(&socket).unwrap(), [0; 100]);
    supervisor.set_read_timeout(Some(SETTLE)).unwrap();
    cluster[r].spawn_with_variables(&[("NOTIFY_SOCKET", socket.display().to_string())]);
    while supervisor.recv(&mut message).is_ok_and(|len| !message[..len].starts_with(b"READY=1")) {}
    assert!(message.starts_with(b"READY=1"));

    let grpc = Grpc::connect(cluster[r].client_addr());
    assert_eq!(get(&grpc, &[], true).unwrap(), 1);
    assert!(get(&grpc, &[("hasleader", "true")], false).is_err());
    for (target, status) in [("/kv/app/a?max_stale=1h", 200), ("/kv/app/a", 503), ("/health", 503)]
    {
        assert_eq!(status_of(&cluster[r], target), status, "{target}");
    }
    assert!(metric(&cluster[r], "callboard_replica_data_age_seconds").unwrap() > 2.0);

    // So many changes that it needs a snapshot.
    let mut watcher = watch(&grpc, &[]);
    (1..=30).for_each(|value| drop(cluster.put(0, "/app/a", &value.to_string())));
    cluster.links.heal();
    cluster[r].wait_ready();
    cluster.put(r, "/app/a", "31");
    assert_eq!(revisions_until(&mut watcher, 34), (4..=34).collect::<Vec<_>>());
    wait_for_output(&cluster, 0, "status", "The cluster is healthy");
}

#[test]
fn an_option_lets_etcds_clients_start_against_a_replica_that_is_cut_off() {
    let mut cluster = Cluster::start(1, &["--bcrypt-cost=4"]);
    let r = cluster.start_replica(0, &["--replica-max-stale=1h"]);
    let strict = cluster.start_replica(0, &["--replica-max-stale=1s"]);
    for line in [
        "put /app/a 0",
        "user add root:pw",
        "user grant-role root root",
        "user add web:pw",
        "role add web",
        "role grant-permission web readwrite /app/ --prefix",
        "user grant-role web web",
        "auth enable",
    ] {
        run(&cluster, 0, line);
    }
    let credentials = r#"{"name":"web","password":"pw"}"#;
    let log_in = |n: usize| post(&cluster[n], "/v3/auth/authenticate", credentials)["token"].take();
    let [(grpc, token), (strict_grpc, strict_token)] = [r, strict].map(|n| {
        run(&cluster, n, "--user=web:pw get /app/a");
        (Grpc::connect(cluster[n].client_addr()), log_in(n).as_str().unwrap().to_owned())
    });
    let mut early = watch(&grpc, &[("token", &token), ("hasleader", "true")]);
    let strict_metadata = [("token", &strict_token[..]), ("hasleader", "true")];
    let mut bounded = watch(&strict_grpc, &strict_metadata);
    cluster.isolate(r);
    cluster.isolate(strict);
    assert_eq!(bounded.end().message, "etcdserver: no leader");
    assert_eq!(
        get(&strict_grpc, &strict_metadata, false).unwrap_err().message,
        "etcdserver: no leader"
    );

    // Serializable reads need a login too, which no bound applies to.
    run(&cluster, strict, "--user=web:pw get /app/a --consistency=s");

    let token = log_in(r).as_str().unwrap().to_owned();
    let metadata = [("token", &token[..]), ("hasleader", "true")];
    assert_eq!(get(&grpc, &metadata, false).unwrap(), 1);
    assert!(get(&grpc, &[], false).is_err(), "permissions still apply");
    let probe = pb::RangeRequest { key: "health".into(), ..<_>::default() };
    let probed =
        grpc.unary_with::<_, pb::RangeResponse>(&metadata, "/etcdserverpb.KV/Range", &probe);
    assert_eq!(probed.unwrap_err().code, Some(14), "etcdctl takes a denial for health");
    let gateway = |path, body: &str| {
        let request = Request::new("POST", path).header("Authorization", &token);
        let request = request.header("Grpc-Metadata-hasleader", "true").body(body);
        cluster[r].client().send(&request).unwrap().status()
    };
    assert_eq!(gateway("/v3/kv/range", r#"{"key":"L2FwcC9h"}"#), 200);
    assert_eq!(gateway("/v3/kv/txn", r#"{"success":[{"request_range":{"key":"L2FwcC9h"}}]}"#), 200);
    assert_eq!(gateway("/v3/kv/txn", r#"{"success":[{"request_put":{"key":"L2FwcC9h"}}]}"#), 503);
    assert_eq!(gateway("/v3/kv/put", r#"{"key":"L2FwcC9h"}"#), 503);
    // Callboard's commands ask for stale data themselves, and its health checks never do.
    let own = [metadata[0], metadata[1], ("user-agent", "callboard/0.9.0")];
    assert!(get(&grpc, &own, false).is_err());
    assert_eq!(status_of(&cluster[r], "/health"), 503);

    let mut late = watch(&grpc, &metadata);
    assert!(late.is_silent_for(Duration::from_secs(4)), "it outlasts three election timeouts");
    run(&cluster, 0, "--user=web:pw put /app/a 1");
    // Neither does a backup, which takes the endpoint that is current.
    let file = cluster[0].dir().join("saved.db").display().to_string();
    let save = ["--user=root:pw", "snapshot", "save", &file];
    let alone = cluster.command(&[r], &[&save[..], &["--command-timeout=500ms"]].concat());
    assert_eq!(alone.status.code(), Some(1), "{alone:?}");
    assert!(cluster.command(&[r, strict, 0], &save).status.success());
    assert_eq!(run(&cluster, 0, &format!("snapshot status {file}")).split(", ").nth(1), Some("3"));
    cluster.links.heal();
    assert_eq!([&mut early, &mut late].map(|call| revisions_until(call, 3)), [[3], [3]]);
}

#[test]
fn replicas_that_are_frozen_full_or_absent_do_not_hold_up_the_voters() {
    let mut cluster = Cluster::start(3, &["--auto-rejoin"]);
    let frozen = cluster.start_replica(0, &[]);
    let full = cluster.start_replica(0, &["--quota-backend-bytes=100000"]);
    cluster.add_replica(0, &[]);
    cluster[frozen].signal(Signal::STOP);
    let put = |n: usize, key: usize| {
        let request = Request::new("PUT", &format!("/kv/{key}")).body(vec![b'x'; 200_000]);
        cluster.client(n).send(&request).unwrap().status()
    };
    assert_eq!(put(full, 0), 507);
    assert!((0..20).all(|key| put(key % 3, key) < 300));
    assert_eq!(run(&cluster, 0, "alarm list"), "");
    assert!(!try_run(&cluster, 0, "doctor").1.contains("quota-backend-bytes"));

    // The voter's configuration lists no replica.
    let lost = (cluster.leader_among(&[0, 1, 2]) + 1) % 3;
    cluster.wipe(lost);
    cluster[lost].spawn();
    cluster[lost].wait_for_ok("/readyz", 2 * SETTLE);
    cluster[frozen].signal(Signal::CONT);
    cluster.agree();
}

#[test]
fn a_replica_becomes_a_new_cluster_without_mixing_with_the_old_one() {
    let mut cluster = Cluster::start(1, &[]);
    let r = cluster.start_replica(0, &[]);
    run(&cluster, r, "put /app/a kept");
    cluster[0].kill();
    cluster[r].terminate();
    cluster[r].spawn_with(&["--force-new-cluster"]);
    cluster[r].wait_ready();
    assert_eq!(cluster.get(r, "/app/a").as_deref(), Some("kept"));
    run(&cluster, r, "put /app/a new");
    assert!(!run(&cluster, r, "status").contains("replica"));

    cluster[0].spawn();
    cluster[0].wait_for_log("a replica no longer lists this member");
    assert_eq!(cluster.get(0, "/app/a").as_deref(), Some("kept"));
    cluster[0].kill();
    let joined = cluster.join(r, "");
    assert_eq!(cluster.get(joined, "/app/a").as_deref(), Some("new"));
}

#[test]
fn restarted_members_serve_their_copy_while_they_wait_for_a_snapshot() {
    let mut cluster = Cluster::start(3, &["--snapshot-catchup-entries=1"]);
    let (l, voter) = (cluster.leader(), (cluster.leader() + 1) % 3);
    cluster.put(voter, "/app/a", "old");
    let stop = |member: &mut Server| {
        let record = member.data_dir().join("member/peers/freshness");
        poll(SETTLE, || record.metadata().ok().filter(|it| it.len() > 0)).unwrap();
        member.terminate();
    };
    stop(&mut cluster[voter]);
    let r = cluster.start_replica(l, &[]); // while a voter is down
    // The lag is infinite until the leader has measured it.
    let lag = |cluster: &Cluster| {
        let of = |n: usize| metric(&cluster[n], "callboard_replica_lag_seconds");
        cluster.running().into_iter().filter_map(of).find(|seconds| seconds.is_finite())
    };
    poll(SETTLE, || lag(&cluster)).unwrap();
    stop(&mut cluster[r]);
    // The leader retains entries for a member until it has been silent for a while.
    let is_given_up = || {
        cluster.put(l, "/app/a", "new");
        lag(&cluster).filter(|&seconds| seconds > 12.0)
    };
    poll(2 * SETTLE, is_given_up).unwrap();
    cluster.links.block_snapshots();
    let socket = cluster[voter].dir().join("notify");
    let (supervisor, mut message) = (UnixDatagram::bind(&socket).unwrap(), [0; 100]);
    supervisor.set_read_timeout(Some(SETTLE)).unwrap();
    cluster[voter].spawn_with_variables(&[("NOTIFY_SOCKET", socket.display().to_string())]);
    cluster[r].spawn();
    supervisor.recv(&mut message).unwrap();
    assert!(message.starts_with(b"EXTEND_TIMEOUT_USEC="));
    drop(supervisor);
    for n in [voter, r] {
        assert_serves_stale(&cluster, n, "old");
        assert_eq!(status_of(&cluster[n], "/kv/app/a?wait&timeout=1"), 503);
        assert_eq!(status_of(&cluster[n], "/readyz"), 503);
        assert_eq!(get(&Grpc::connect(cluster[n].client_addr()), &[], true).unwrap(), 1);
        // gRPC libraries repeat a refused call on another member.
        let is_refused = || {
            get(&Grpc::connect(cluster[n].client_addr()), &[], false)
                .err()
                .filter(|it| it.code.is_none())
        };
        poll(SETTLE, is_refused).expect("the stream is refused");
    }
    cluster.links.heal();
    for n in [voter, r] {
        cluster[n].wait_ready();
        assert_eq!(cluster.get(n, "/app/a").as_deref(), Some("new"));
    }
}

#[track_caller]
fn assert_serves_stale(cluster: &Cluster, n: usize, value: &str) {
    let stale = cluster.eventually(n, |client| {
        client
            .get("/kv/app/a?max_stale=1h")
            .ok()
            .filter(|it| it.header("Callboard-Stale").is_some())
    });
    assert_eq!(stale.text(), value);
}

/// Checks that the replica serves `old`, and that the step which `doctor` names brings it back.
fn bring_back(cluster: &mut Cluster, r: usize) {
    cluster[0].wait_ready();
    run(cluster, 0, "put /app/a new");
    let advice = wait_for_output(cluster, 0, "doctor", &format!("the replica n{r} at"));
    assert!(!advice.contains("histories"), "{advice}");
    assert_serves_stale(cluster, r, "old");
    let step = format!("member add n{r} --replica --peer-urls={}", cluster[r].peer_url());
    assert!(advice.contains(&step), "{advice}");
    run(cluster, 0, &step);
    cluster.eventually(r, |client| client.get("/kv/app/a").ok().filter(|it| it.text() == "new"));
    wait_for_output(cluster, 0, "status", "The cluster is healthy");
    assert!(cluster[r].data_dir().join("member/wal/corrupt").exists(), "its files are kept");
}

#[test]
fn a_replica_survives_a_forced_cluster_unless_it_was_removed() {
    let mut cluster = Cluster::start(1, &[]);
    run(&cluster, 0, "put /app/a old");
    let [r, removed] = [(); 2].map(|()| cluster.start_replica(0, &[]));
    cluster[removed].terminate();
    run(&cluster, 0, &format!("member remove n{removed}"));
    cluster[0].terminate();
    cluster[0].spawn_with(&["--force-new-cluster"]);
    cluster[0].wait_ready();
    cluster[0].restart();
    cluster[removed].spawn();
    cluster[removed].wait_exit();
    bring_back(&mut cluster, r);
    run(&cluster, 0, &format!("member remove n{r}"));
    cluster[r].wait_exit();
}

#[test]
fn a_replica_survives_a_restore_and_gives_up_the_discarded_writes() {
    let mut cluster = Cluster::start(1, &[]);
    let r = cluster.start_replica(0, &[]);
    let file = cluster[0].dir().join("saved.db").display().to_string();
    run(&cluster, r, &format!("snapshot save {file}"));
    run(&cluster, r, "put /app/a old");
    run(&cluster, r, "put /app/discarded 1");
    cluster.wipe(0);
    let mut restore = programs::callboard_command();
    restore.args(["restore", &file]).arg(cluster[0].data_dir());
    restore.args(["--name=n0", "--initial-advertise-peer-urls", cluster[0].peer_url()]);
    assert!(restore.output().unwrap().status.success());
    cluster[0].spawn();
    bring_back(&mut cluster, r);
    assert_eq!(cluster.get(r, "/app/discarded"), None);
}
