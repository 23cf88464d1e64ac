//! Automatic rejoin, and other startups of a member that has lost its data.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    grpc::Grpc,
    http::{Client, Request},
    process::Process,
    programs::callboard_command,
    server::{Server, free_addrs},
};

const MARKER: &str = "a value to corrupt";
const READY: &str = "ready to serve client requests";

fn start(size: usize) -> Cluster {
    let cluster = Cluster::start(size, &["--auto-rejoin"]);
    cluster.put(0, "/marker", MARKER);
    cluster.agree();
    cluster
}

/// Stops a member and flips a bit in its WAL. Returns the file and its new contents.
fn corrupt(cluster: &mut Cluster, n: usize) -> (PathBuf, Vec<u8>) {
    cluster.member(n).kill();
    let wal = fs::read_dir(cluster.member(n).data_dir().join("member/wal")).unwrap();
    let path = wal.map(|entry| entry.unwrap().path()).find(|path| path.is_file()).unwrap();
    let mut bytes = fs::read(&path).unwrap();
    bytes[520] ^= 4; // in the first batch
    fs::write(&path, &bytes).unwrap();
    (path, bytes)
}

#[track_caller]
fn assert_fails_with(cluster: &mut Cluster, n: usize, text: &str) {
    assert!(!cluster.member(n).wait_exit().success());
    let log = cluster.member(n).log();
    assert!(log.lines().last().is_some_and(|line| line.contains(text)), "{text}: {log}");
}

fn ids(cluster: &Cluster, via: usize) -> Vec<String> {
    cluster.members_at(via).into_iter().map(|member| member.id).collect()
}

fn audited_steps(path: &Path) -> Vec<String> {
    let text = fs::read_to_string(path).unwrap_or_default();
    let lines = text.lines().filter_map(|line| serde_json::from_str(line).ok());
    let steps = lines.filter_map(|line: serde_json::Value| Some(line["step"].as_str()?.to_owned()));
    let mut steps: Vec<String> = steps.filter(|step| step != "rejected").collect();
    steps.dedup();
    steps
}

#[test]
fn each_member_is_wiped_in_turn_under_load() {
    /// Stops the writer even if the test fails.
    struct StopOnDrop<'a>(&'a AtomicBool);
    impl Drop for StopOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let mut cluster = start(3);
    let original = ids(&cluster, 0);
    let addresses: Vec<_> = (0..3).map(|n| cluster.member(n).client_addr()).collect();
    let is_done = AtomicBool::new(false);
    let written = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let attempts = (0..).zip(addresses.iter().cycle());
            let attempts = attempts.take_while(|_| !is_done.load(Ordering::Relaxed));
            let written = attempts.filter_map(|(n, &address): (u64, _)| {
                let key = format!("/load/{n:08}");
                let response = Client::new(address).put(&key, &[("value", "x")]).ok()?;
                (response.status() == 201).then_some(key)
            });
            written.collect::<Vec<_>>()
        });
        let stop = StopOnDrop(&is_done);
        for n in 0..3 {
            cluster.wipe(n);
            // Each of the signals that a rolling replacement may wait for means that the member votes.
            let readiness = cluster.member(n).log().matches(READY).count();
            cluster.member(n).spawn();
            match n {
                0 => cluster.member(n).wait_ready(),
                1 => cluster.eventually(n, |client| {
                    (client.get("/health").ok()?.status() == 200).then_some(())
                }),
                _ => {
                    while cluster.member(n).log().matches(READY).count() == readiness {
                        assert!(cluster.member(n).exited().is_none());
                    }
                }
            }
            let members = cluster.eventually(n, |client| client.get("/v2/members").ok());
            assert!(!members.text().contains("isLearner"), "{}", members.text());
        }
        drop(stop);
        writer.join().unwrap()
    });
    let keyspace = cluster.agree();
    assert!(!written.is_empty() && written.iter().all(|key| keyspace.contains(key)));
    let current = ids(&cluster, 0);
    assert!(current.len() == 3 && current.iter().all(|id| !original.contains(id)), "{current:?}");
}

#[test]
fn rejoining_member_sends_its_clients_elsewhere() {
    const UNAVAILABLE: u32 = 14;
    // With these timeouts, the member stays a learner for at least three seconds.
    let mut cluster = Cluster::start(3, &["--auto-rejoin"]);
    let lost = (cluster.leader() + 1) % 3;
    cluster.wipe(lost);
    cluster.member(lost).spawn();
    let rejection = cluster.eventually(lost, |client| {
        client.get("/kv/a").ok().filter(|response| response.text().contains("learner"))
    });
    assert_eq!(rejection.status(), 503);
    let grpc = Grpc::connect(cluster.client(lost).addr());
    let mut watch =
        grpc.stream_with(&[("client-api-version", "3.6.0")], "/etcdserverpb.Watch/Watch");
    assert_eq!(watch.end().code, Some(UNAVAILABLE));
    let output = cluster.command(&[lost, (lost + 1) % 3], &["put", "/a", "v"]);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn corrupt_member_rejoins_once_a_day_and_reports_each_step() {
    let dir = tempfile::tempdir().unwrap();
    let audit = |n: usize| dir.path().join(format!("audit{n}"));
    let flag = |n| format!("--audit-log={}", audit(n).display());
    // With these timeouts, the leader does not change.
    let mut cluster = Cluster::stopped(3, &[]);
    (0..3).for_each(|n| cluster.member(n).spawn_with(&[&flag(n)]));
    cluster.put(0, "/marker", MARKER);
    cluster.agree();
    let leader = cluster.leader();
    let lost = (leader + 1) % 3;
    let (path, bytes) = corrupt(&mut cluster, lost);
    cluster.member(lost).spawn();
    assert_fails_with(&mut cluster, lost, "--auto-rejoin");

    // The member finds its peers even though the configuration no longer lists them.
    let own = cluster.initial_cluster().split(',').nth(lost).unwrap();
    let alone = format!("--initial-cluster={own}");
    cluster.member(lost).spawn_with(&["--auto-rejoin", &alone, &flag(lost)]);
    cluster.member(lost).wait_ready();
    assert_eq!(cluster.get(lost, "/marker").as_deref(), Some(MARKER));
    let copy = path.with_file_name("corrupt").join(path.file_name().unwrap());
    assert!(fs::read(&copy).unwrap() == bytes);
    let is_reported = || {
        let report = String::from_utf8(cluster.command(&[lost], &["doctor"]).stdout).unwrap();
        report.contains("of files from before it rejoined").then_some(())
    };
    poll(SETTLE, is_reported).expect("doctor reports the files");
    for (n, steps) in [
        (leader, &["agreed", "removed", "added"][..]),
        (lost, &["requested", "agreed", "moved_aside", "joined", "promoted"]),
    ] {
        poll(SETTLE, || (audited_steps(&audit(n)) == steps).then_some(()));
        assert_eq!(audited_steps(&audit(n)), steps);
        let metrics = cluster.client(n).get("/metrics").unwrap().text();
        for step in steps {
            let series = format!("callboard_rejoin_steps_total{{step=\"{step}\"}} ");
            assert!(metrics.contains(&series) && !metrics.contains(&(series + "0")), "{step}");
            cluster.member(n).wait_for_log(step);
        }
    }

    let members = ids(&cluster, leader);
    corrupt(&mut cluster, lost);
    cluster.member(lost).spawn_with(&["--auto-rejoin"]);
    assert_fails_with(&mut cluster, lost, "the disk is probably failing");
    assert!(ids(&cluster, leader) == members && fs::read(&copy).unwrap() == bytes);
}

#[test]
fn nothing_happens_without_a_quorum() {
    let mut cluster = start(3);
    let members = ids(&cluster, 0);
    cluster.wipe(1);
    let (path, bytes) = corrupt(&mut cluster, 2);
    (1..3).for_each(|n| cluster.member(n).spawn());
    (1..3).for_each(|n| cluster.member(n).wait_for_log("the other members must have a quorum"));
    assert_eq!(ids(&cluster, 0), members);
    assert!(!cluster.member(1).data_dir().exists() && fs::read(path).unwrap() == bytes);
}

#[test]
fn nothing_happens_in_a_cluster_of_one_or_two() {
    let mut cluster = start(2);
    cluster.wipe(1);
    cluster.member(1).spawn();
    cluster.member(1).wait_for_log("fewer than three voting members");
    assert!(ids(&cluster, 0).len() == 2 && !cluster.member(1).data_dir().exists());

    let mut cluster = start(1);
    let (path, bytes) = corrupt(&mut cluster, 0);
    cluster.member(0).spawn();
    assert_fails_with(&mut cluster, 0, "not rejoining");
    assert!(fs::read(path).unwrap() == bytes);
}

#[test]
fn clone_does_not_evict_a_member_that_is_restarting() {
    let mut cluster = start(3);
    let members = ids(&cluster, 0);
    let mut clone = Server::named("n2").with([
        "--auto-rejoin",
        &format!("--initial-advertise-peer-urls={}", cluster[2].peer_url()),
        &format!("--initial-cluster={}", cluster.initial_cluster()),
    ]);
    clone.spawn();
    cluster.member(2).terminate();
    clone.wait_for_log("the leader does not reach this process");
    cluster.member(2).restart();
    assert!(ids(&cluster, 2) == members && !clone.data_dir().exists());
}

#[test]
fn member_that_an_operator_removed_stays_out() {
    let mut cluster = start(3);
    let remove = Request::new("DELETE", &format!("/v2/members/{}", cluster.id(2)));
    let (path, bytes) = corrupt(&mut cluster, 2);
    cluster.eventually(0, |client| {
        client.send(&remove).ok().filter(|response| matches!(response.status(), 204 | 410))
    });
    cluster.member(2).spawn();
    assert_fails_with(&mut cluster, 2, "not rejoining");
    assert!(fs::read(path).unwrap() == bytes);
    cluster.wipe(2);
    cluster.member(2).spawn();
    assert_fails_with(&mut cluster, 2, "no new cluster is started next to it");
    assert_eq!(ids(&cluster, 0).len(), 2);
}

#[test]
fn lost_log_is_replaced_and_the_old_volume_is_rejected() {
    let mut cluster = start(3);
    cluster.member(2).kill();
    let data = cluster.member(2).data_dir();
    let old = data.with_extension("old");
    assert!(Command::new("cp").arg("-a").args([&data, &old]).status().unwrap().success());
    fs::remove_dir_all(data.join("member/wal")).unwrap();
    cluster.member(2).restart();
    let members = ids(&cluster, 2);

    cluster.wipe(2);
    fs::rename(&old, &data).unwrap();
    cluster.member(2).spawn();
    assert_fails_with(&mut cluster, 2, "removed from the cluster or replaced");
    assert_eq!(ids(&cluster, 0), members);
}

/// Kills the member, or the leader, as soon as a step is logged. The next step may have begun by
/// then; the engines' tests cover the exact points.
#[test]
fn replacement_survives_crashes_of_both_sides() {
    let mut cluster = start(3);
    let leader = cluster.leader();
    let lost = (leader + 1) % 3;
    corrupt(&mut cluster, lost);
    cluster.member(lost).spawn();
    for step in ["has agreed to replace", "joining as a learner"] {
        cluster.member(lost).wait_for_log(step);
        for n in [leader, lost] {
            cluster.member(n).kill();
            cluster.member(n).spawn();
        }
    }
    (0..3).for_each(|n| cluster.member(n).wait_ready());
    assert_eq!(cluster.get(lost, "/marker").as_deref(), Some(MARKER));
    assert_eq!(ids(&cluster, lost).len(), 3);
}

/// A supervisor restarts the wiped member with its old flags throughout `member replace`.
#[test]
fn old_flags_leave_the_directory_usable_during_a_manual_replacement() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.put(0, "/marker", MARKER);
    cluster.agree();
    cluster.wipe(2);
    cluster.member(2).spawn();
    assert_fails_with(&mut cluster, 2, "--auto-rejoin");

    let [peer] = free_addrs();
    let mut replace = callboard_command();
    replace
        .arg(format!("--endpoints={}", cluster.member(0).client_addr()))
        .args(["member", "replace", "n2", "--yes", &format!("--peer-urls=http://{peer}")])
        .stderr(Stdio::null());
    let mut replace = Process::spawn_piped(&mut replace);
    let mut printed = None;
    while printed.is_none() {
        assert_eq!(replace.exited(), None, "the replacement has ended early");
        printed = replace.next_line(Duration::ZERO);
        cluster.member(2).spawn();
        assert!(!cluster.member(2).wait_exit().success());
        assert!(!cluster.member(2).data_dir().exists());
    }
    let line = printed.unwrap().replace('\'', "");
    let is_needed =
        |flag: &&str| flag.starts_with("--initial") || flag.starts_with("--listen-peer");
    cluster.member(2).spawn_with(&line.split_whitespace().filter(is_needed).collect::<Vec<_>>());
    assert!(replace.wait_exit().success(), "{line}");
    assert_eq!(cluster.get(2, "/marker").as_deref(), Some(MARKER));
}

#[test]
fn waiting_member_is_alive_but_not_ready() {
    let mut cluster = Cluster::stopped(2, &[]);
    let [metrics] = free_addrs();
    cluster.member(0).spawn_with(&[&format!("--listen-metrics-urls=http://{metrics}")]);
    cluster.member(0).wait_for_log("is waiting for these peers");
    let get = |path| Client::new(metrics).get(path).unwrap();
    assert_eq!(["/livez", "/readyz", "/health"].map(|path| get(path).status()), [200, 503, 503]);
    assert!(get("/metrics").text().contains("\netcd_server_has_leader 0\n"));
    let http2 = Command::new("curl")
        .args(["--silent", "--noproxy", "*", "--http2-prior-knowledge"])
        .arg(format!("http://{metrics}/livez"))
        .output();
    assert_eq!(http2.unwrap().stdout, b"ok\n");

    cluster.member(1).spawn();
    cluster.member(0).wait_ready();
    assert!(poll(SETTLE, || (get("/readyz").status() == 200).then_some(())).is_some());
}

#[test]
fn invalid_requests_are_rejected() {
    let mut cluster = start(1);
    let mut client = Client::new(cluster.member(0).peer_addr());
    let post = |content_type, body: &str| {
        let request = Request::new("POST", "/raft/rejoin").header("Content-Type", content_type);
        request.body(body.to_owned())
    };
    let other_cluster = r#"{"cluster":1,"member":1,"name":"","peer_urls":[],"process":7}"#;
    for (request, status, text) in [
        (Request::new("GET", "/raft/rejoin"), 405, "Not Allowed"),
        (post("text/plain", ""), 415, "application/json"),
        (post("application/json", "{}"), 400, "missing field"),
        (post("application/json", other_cluster), 200, "other_cluster"),
    ] {
        let response = client.send(&request).unwrap();
        assert!(response.status() == status && response.text().contains(text), "{text}");
    }
}

/// Only that snapshot has the founders' peer URLs.
#[test]
fn founder_without_its_first_snapshot_rejoins_or_continues_alone() {
    fn damage_snapshots(member: &mut Server) {
        member.kill();
        for entry in fs::read_dir(member.data_dir().join("member/snap")).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "snap") {
                fs::write(path, "damaged").unwrap();
            }
        }
    }
    let mut cluster = Cluster::start(3, &[]);
    cluster.put(0, "/marker", MARKER);
    cluster.agree();
    damage_snapshots(cluster.member(2));
    cluster.member(2).spawn();
    assert_fails_with(&mut cluster, 2, "depends on the snapshot at index 1");
    cluster.member(2).spawn_with(&["--auto-rejoin"]);
    cluster.member(2).wait_ready();
    assert_eq!(cluster.get(2, "/marker").as_deref(), Some(MARKER));

    (0..3).for_each(|n| cluster.member(n).kill());
    damage_snapshots(cluster.member(0));
    cluster.member(0).spawn_with(&["--force-new-cluster"]);
    cluster.member(0).wait_ready();
    cluster.member(0).restart();
    assert_eq!(cluster.get(0, "/marker").as_deref(), Some(MARKER));
}
