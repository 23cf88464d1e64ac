//! A member that outlives many restarts, leaders, members and clients.
//!
//! With `CALLBOARD_AGING_MINUTES`, the cluster ages for that long, and the memory, threads and
//! descriptors of the member must be flat over the second half.

use std::{env, fs, time::Duration};

use rustix::process::Signal;
use serde_json::{Value, json};
use test_support::{
    clock::{now, poll},
    cluster::{Cluster, SETTLE},
    http::Request,
    server::Server,
};

/// The member that is never restarted.
const ELDER: usize = 0;
/// Shorter runs end before the tables of recent clients and watchers have reached their usual size.
const FLAT_AFTER: Duration = Duration::from_mins(20);
/// Each resource, and by how much its median may rise from the third quarter to the fourth.
const RESOURCES: [(&str, u64); 3] = [("KiB of memory", 2048), ("threads", 3), ("descriptors", 3)];

#[test]
fn an_old_member_works_and_does_not_grow() {
    let minutes = env::var("CALLBOARD_AGING_MINUTES").map_or(0, |text| text.parse().unwrap());
    let (duration, started) = (Duration::from_mins(minutes), now());
    let backup = tempfile::tempdir().unwrap();
    let destination = format!("--backup-to={}", backup.path().display());
    let mut cluster = start(&[&destination, "--backup-interval=1s", "--corrupt-check-time=5s"]);
    let mut samples = Vec::new();
    while samples.is_empty() || started.elapsed() < duration {
        age(&mut cluster, samples.len());
        let sample = (started.elapsed(), usage(&cluster[ELDER]));
        eprintln!("round {}: {sample:?}", samples.len());
        samples.push(sample);
    }
    cluster.agree();
    if duration < FLAT_AFTER {
        return;
    }
    for (column, (resource, rise_max)) in RESOURCES.into_iter().enumerate() {
        let [third, fourth] = [2, 3].map(|quarter| {
            let period = duration / 4 * quarter..duration / 4 * (quarter + 1);
            let rows = samples.iter().filter(|(time, _)| period.contains(time));
            let mut values: Vec<u64> = rows.map(|(_, usage)| usage[column]).collect();
            values.sort_unstable();
            values[values.len() / 2]
        });
        eprintln!("{resource}: {third} in the third quarter, {fourth} in the fourth");
        assert!(fourth <= third + rise_max, "grown from {third} to {fourth} {resource}");
    }
}

#[test]
fn the_files_of_a_removed_member_are_deleted_and_it_cannot_return() {
    let mut cluster = start(&[]);
    let (id, peers) = (cluster.id(2), cluster[ELDER].data_dir().join("member/peers"));
    let files = [id.clone(), format!("{id}.memory")].map(|name| peers.join(name));
    poll(SETTLE, || files[0].exists().then_some(())).expect("the peer is recorded");
    cluster.member(2).kill();
    remove(&cluster, 2);
    cluster.put(ELDER, "/after", "the removal");
    assert!(files[0].exists(), "the removal is not in a snapshot yet");
    cluster[ELDER].signal(Signal::USR1);
    poll(SETTLE, || files.iter().all(|file| !file.exists()).then_some(())).expect("no files");
    assert!(peers.join(cluster.id(1)).exists());

    // Only the member that has deleted the files can reject it, with its data or without.
    cluster.member(1).kill();
    cluster.member(ELDER).kill();
    cluster.member(ELDER).spawn();
    cluster.member(2).spawn();
    cluster[2].wait_for_log("permanently removed");
    cluster.member(2).wait_exit();
    cluster.wipe(2);
    cluster.member(1).spawn();
    cluster.member(2).spawn();
    assert!(!cluster.member(2).wait_exit().success());
    assert!(!files[0].exists());
}

fn start(flags: &[&str]) -> Cluster {
    let members = ["n0", "n1", "n2"].map(|name| {
        Server::named(name).with(flags).with([
            "--strict-reconfig-check=false",
            "--bcrypt-cost=4",
            "--wal-segment-bytes=1048576",
            "--snapshot-catchup-entries=100",
        ])
    });
    Cluster::founded_by(members).started()
}

/// Does everything that happens to a cluster now and then.
fn age(cluster: &mut Cluster, round: usize) {
    let (restarted, replaced) = (1 + round % 2, 2 - round % 2);
    lead(cluster, ELDER);
    for _ in 0..10 {
        cluster.member(restarted).restart();
        cluster.put(restarted, "/restarted", &round.to_string());
    }
    for client in 0..30 {
        serve_new_client(cluster, &format!("r{round}-{client}"));
    }
    let user = json!({"name": format!("u{round}"), "password": "secret"});
    call(cluster, ELDER, "auth/user/add", &user);
    call(cluster, ELDER, "auth/user/delete", &json!({"name": user["name"]}));
    replace(cluster, replaced);
    for n in [1, 2, ELDER].repeat(2) {
        lead(cluster, n);
        cluster.put(n, "/leader", &n.to_string());
        cluster[ELDER].signal(Signal::HUP);
        cluster[ELDER].signal(Signal::USR1);
    }
    let put = call(cluster, ELDER, "kv/put", &json!({"key": "eA=="}));
    call(cluster, ELDER, "kv/compaction", &json!({"revision": put["header"]["revision"]}));
    let backup = || cluster.command(&[ELDER], &["backup", "now"]).status.success().then_some(());
    poll(SETTLE, backup).expect("a backup");
    cluster.eventually(ELDER, |client| client.get("/metrics").ok());
}

/// Registers a service, looks it up and follows a change, under names that are never used again.
fn serve_new_client(cluster: &Cluster, name: &str) {
    let put = cluster.put(ELDER, "/config/value", &name.repeat(200));
    let before = put.header("X-Etcd-Index").unwrap().parse::<u64>().unwrap() - 1;
    for request in [
        Request::new("PUT", &format!("/kv/services/{name}/a?ttl=2")).body("127.0.0.1:80"),
        Request::new("GET", &format!("/services/{name}")),
        Request::new("GET", &format!("/kv/config/?prefix&wait&since={before}&watcher={name}")),
    ] {
        let request = request.header("User-Agent", name);
        cluster
            .eventually(ELDER, |client| client.send(&request).ok().filter(|it| it.status() < 500));
    }
    call(cluster, ELDER, "lease/grant", &json!({"TTL": 2}));
}

fn replace(cluster: &mut Cluster, n: usize) {
    cluster.member(n).kill();
    remove(cluster, n);
    cluster.wipe(n);
    let learner = json!({"peerURLs": [cluster[n].peer_url()], "isLearner": true});
    let id = json!({"ID": call(cluster, ELDER, "cluster/member/add", &learner)["member"]["ID"]});
    cluster.member(n).spawn_with(&["--initial-cluster-state=existing"]);
    let is_voter = || {
        try_call(cluster, ELDER, "cluster/member/promote", &id);
        let list = try_call(cluster, ELDER, "cluster/member/list", &json!({}))?;
        list["members"].as_array()?.iter().all(|it| it["isLearner"] != true).then_some(())
    };
    poll(SETTLE, is_voter).expect("the new member is promoted");
    cluster.put(n, "/replaced", &n.to_string());
}

fn remove(cluster: &Cluster, n: usize) {
    let id = u64::from_str_radix(&cluster.id(n), 16).unwrap();
    cluster.put(ELDER, "/removing", &n.to_string()); // waits for a leader
    call(cluster, ELDER, "cluster/member/remove", &json!({"ID": id.to_string()}));
}

fn lead(cluster: &Cluster, n: usize) {
    let target = json!({"targetID": u64::from_str_radix(&cluster.id(n), 16).unwrap().to_string()});
    let leads = || {
        try_call(cluster, cluster.leader(), "maintenance/transfer-leadership", &target);
        (cluster.leader() == n).then_some(())
    };
    poll(SETTLE, leads).expect("the leadership is transferred");
}

fn try_call(cluster: &Cluster, n: usize, path: &str, body: &Value) -> Option<Value> {
    let request = Request::new("POST", &format!("/v3/{path}")).body(body.to_string());
    let response = cluster.client(n).send(&request).ok().filter(|it| it.status() == 200)?;
    serde_json::from_slice(response.text().as_bytes()).ok()
}

fn call(cluster: &Cluster, n: usize, path: &str, body: &Value) -> Value {
    poll(SETTLE, || try_call(cluster, n, path, body)).unwrap_or_else(|| panic!("{path} fails"))
}

/// Returns the use of each of the [`RESOURCES`].
fn usage(member: &Server) -> [u64; 3] {
    let status = fs::read_to_string(format!("/proc/{}/status", member.pid())).unwrap();
    let field = |name| {
        let value = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        value.trim_end_matches("kB").trim().parse().unwrap()
    };
    let descriptors = fs::read_dir(format!("/proc/{}/fd", member.pid())).unwrap().count();
    [field("RssAnon:"), field("Threads:"), descriptors as u64]
}
