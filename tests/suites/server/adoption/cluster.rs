//! Switches a cluster from etcd one member at a time, and back.

use std::{
    fs,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use serde_json::{Value, json};
use test_support::{
    clock::{pause, poll},
    cluster::Cluster,
    etcd,
    http::{Request, StreamingResponse},
    server::{Server, free_addrs, initial_cluster},
};

use super::{
    CALLBOARD, Member, WAIT, run,
    workload::{Gateway, b64, number},
};

pub const WAITING: &str = "waiting for a quorum of the members to switch from etcd";

pub fn start_cluster(size: usize, flags: &[&str]) -> Vec<Member> {
    let cluster = Cluster::founded_by((0..size).map(|at| Server::named(&format!("n{at}"))));
    let members = cluster.into_members().into_iter().map(|server| Member::new(server, flags));
    let mut members: Vec<Member> = members.collect();
    for member in &mut members {
        member.start_etcd(&[]);
    }
    members.iter_mut().for_each(Member::wait_serving);
    members
}

/// Repeats a request until it succeeds.
pub fn retry(member: &Member, path: &str, body: Value) -> Value {
    let attempt = || Gateway::new(member.addr()).try_call(path, &body).ok();
    let response = poll(WAIT, || attempt().filter(|response| response.get("code").is_none()));
    response.unwrap_or_else(|| panic!("{path} {body}: {:?}", attempt()))
}

pub fn keys(member: &Member) -> Value {
    retry(member, "kv/range", json!({"key": b64("\0"), "range_end": b64("\0")}))["kvs"].take()
}

fn members_of(member: &Member) -> (Value, Value) {
    let mut list = retry(member, "cluster/member/list", json!({}));
    (list["header"]["cluster_id"].take(), list["members"].take())
}

/// Stops the writers, also if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_cluster_switches_under_load_and_returns_to_etcd() {
    let (mut members, etcdutl) = (start_cluster(3, &[]), etcd::snapshot_tool());
    let identity = poll(WAIT, || {
        Some(members_of(&members[0]))
            .filter(|it| it.1.to_string().matches("clientURLs").count() == 3)
    });
    // The key and revision of each acknowledged write.
    let (acknowledged, is_stopped) = (&Mutex::new(Vec::new()), &AtomicBool::new(false));
    let wait_for_writes = || {
        let count = acknowledged.lock().unwrap().len();
        let has_more = || (acknowledged.lock().unwrap().len() > count + 20).then_some(());
        assert!(poll(WAIT, has_more).is_some(), "writes have stopped");
    };
    thread::scope(|scope| {
        let _stop = StopOnDrop(is_stopped);
        for addr in members.iter().map(Member::addr) {
            scope.spawn(move || {
                for count in (0..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                    let key = b64(&format!("{addr}/{count}"));
                    let response = Gateway::new(addr).try_call("kv/put", &json!({"key": key}));
                    if let revision @ 1.. =
                        number(&response.unwrap_or_default()["header"]["revision"])
                    {
                        acknowledged.lock().unwrap().push((key, revision));
                    }
                    pause();
                }
            });
        }
        // One member waits, changes nothing, and can be rolled back.
        wait_for_writes();
        members[0].server.terminate();
        let files = members[0].files();
        members[0].adopt();
        members[0].server.wait_for_log(WAITING);
        wait_for_writes();
        assert!(members[0].server.terminate().success());
        assert_eq!(members[0].files(), files);
        members[0].start_etcd(&[]);
        members[0].wait_serving();

        // The second member completes a quorum. The third runs etcd meanwhile.
        for member in &mut members[..2] {
            wait_for_writes();
            member.server.kill();
            member.adopt();
        }
        members[..2].iter_mut().for_each(|member| member.server.wait_ready());
        wait_for_writes();
        assert_eq!(members[2].server.exited(), None, "the stale etcd has exited");
        let doctor =
            || run(CALLBOARD, &[&format!("--endpoints={}", members[0].addr()), "doctor"]).1;
        let is_named = || doctor().contains("etcd is still running on n2").then_some(());
        assert!(poll(WAIT, is_named).is_some(), "{}", doctor());
        members[2].server.kill();
        let copy = members[2].server.data_dir().with_file_name("copy");
        assert!(
            run(
                "cp",
                &["-a", members[2].server.data_dir().to_str().unwrap(), copy.to_str().unwrap()]
            )
            .0
        );
        members[2].adopt();
        members[2].server.wait_ready();
        wait_for_writes();
    });
    assert_eq!(Some(members_of(&members[2])), identity);
    let final_keys = keys(&members[2]);
    for (key, revision) in acknowledged.lock().unwrap().iter() {
        let found = final_keys.as_array().unwrap().iter().find(|it| it["key"] == **key);
        assert_eq!(found.map(|it| number(&it["mod_revision"])), Some(*revision), "{key}");
    }
    assert_watch_has_no_gap(&members[0], final_keys.as_array().unwrap().len());

    // etcd cannot start on an adopted directory, and an old copy cannot take the member's place.
    members[2].server.terminate();
    let files = members[2].files();
    members[2].start_etcd(&[]);
    assert!(!members[2].server.wait_exit().success());
    assert_eq!(members[2].files(), files);
    let data = members[2].server.data_dir();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(data.with_file_name("copy"), &data).unwrap();
    members[2].adopt();
    members[2].server.wait_for_log("this directory is an old copy");
    members[2].server.wait_exit();

    let endpoint = format!("--endpoints={}", members[0].addr());
    let mentions = |name: &str| {
        let (_, report) = run(CALLBOARD, &[&endpoint, "doctor"]);
        report.lines().any(|line| line.contains("of etcd's files") && line.contains(name))
    };
    assert!(mentions("n1"));
    assert!(run(CALLBOARD, &[&endpoint, "doctor"]).1.contains("has no known backup"));
    for kept in ["member/snap/etcd", "member/wal/etcd"] {
        fs::remove_dir_all(members[1].server.data_dir().join(kept)).unwrap();
    }
    assert!(poll(WAIT, || (!mentions("n1") && mentions("n0")).then_some(())).is_some());

    // The way back.
    let snapshot = data.with_file_name("snapshot.db").display().to_string();
    assert!(run(CALLBOARD, &[&endpoint, "snapshot", "save", &snapshot]).0);
    let cluster =
        format!("--initial-cluster={}", initial_cluster(members.iter().map(|it| &it.server)));
    for member in &mut members {
        member.server.kill();
    }
    for (at, member) in members.iter_mut().enumerate() {
        let data = member.server.data_dir();
        fs::rename(&data, data.with_file_name("adopted")).unwrap();
        let (name, dir) = (format!("--name=n{at}"), format!("--data-dir={}", data.display()));
        let url = format!("--initial-advertise-peer-urls=http://{}", member.server.peer_addr());
        let args = ["snapshot", "restore", &snapshot, &name, &dir, &url, &cluster];
        let (is_restored, output) = run(&etcdutl, &args);
        assert!(is_restored, "{output}");
        member.start_etcd(&[]);
    }
    assert_eq!(keys(&members[1]), final_keys);
}

/// Asserts that a watch from the first revision sees each of `count` revisions once.
fn assert_watch_has_no_gap(member: &Member, count: usize) {
    let create = json!({"key": b64("\0"), "range_end": b64("\0"), "start_revision": 2});
    let request =
        Request::new("POST", "/v3/watch").body(json!({"create_request": create}).to_string());
    let mut stream = StreamingResponse::open(member.addr(), &request, WAIT).unwrap();
    let mut revisions = Vec::new();
    while revisions.len() < count {
        let line: Value =
            serde_json::from_slice(&stream.next_line(WAIT).unwrap().unwrap()).unwrap();
        let events = line["result"]["events"].as_array().into_iter().flatten();
        revisions.extend(events.map(|event| number(&event["kv"]["mod_revision"])));
    }
    assert!(revisions.iter().copied().eq((2..).take(count)), "{revisions:?}");
}

#[test]
fn a_learner_and_a_member_that_is_far_behind_do_not_decide() {
    let mut members = start_cluster(3, &["--snapshot-count=10"]);
    let learner = Server::named("n3");
    let urls = [learner.peer_url()];
    retry(&members[0], "cluster/member/add", json!({"peerURLs": urls, "isLearner": true}));
    let cluster = initial_cluster(members.iter().map(|it| &it.server).chain([&learner]));
    let flags = [&format!("--initial-cluster={cluster}"), "--initial-cluster-state=existing"];
    members.push(Member::new(learner, &flags));
    let has_learner = |member: &Member| members_of(member).1.as_array().unwrap().len() == 4;
    assert!(poll(WAIT, || members[..3].iter().all(has_learner).then_some(())).is_some());
    members[3].start_etcd(&[]);
    members[3].wait_serving();
    members[0].server.terminate();
    for count in 0..50 {
        retry(&members[1], "kv/put", json!({"key": b64(&count.to_string())}));
    }
    let expected = keys(&members[1]);
    for member in &mut members {
        member.server.kill();
    }

    for at in [0, 3] {
        members[at].adopt();
        members[at].server.wait_for_log(WAITING);
    }
    // The remaining voter stays down.
    members[2].adopt();
    for at in [2, 0] {
        members[at].server.wait_ready();
        assert_eq!(keys(&members[at]), expected);
    }
    members[3].wait_serving();
    assert_eq!(members_of(&members[0]).1.to_string().matches("\"isLearner\":true").count(), 1);
}

#[test]
fn a_member_without_a_quorum_continues_with_force_new_cluster() {
    let mut member = Member::single(&[]);
    retry(&member, "kv/put", json!({"key": b64("a")}));
    let expected = keys(&member);
    // The new voter never starts, so etcd has lost its quorum.
    retry(
        &member,
        "cluster/member/add",
        json!({"peerURLs": [format!("http://{}", free_addrs::<1>()[0])]}),
    );
    member.server.kill();
    member.adopt();
    member.server.wait_for_log(WAITING);
    member.server.kill();
    member.start_callboard(&["--adopt-etcd-data", "--force-new-cluster"]);
    member.server.wait_ready();
    assert_eq!(keys(&member), expected);
    assert_eq!(retry(&member, "kv/put", json!({"key": b64("b")}))["header"]["revision"], "3");
}

#[test]
fn five_members_are_adopted_and_reverted_twice() {
    let mut members = start_cluster(5, &["--wal-dir=$DATA-wal"]);
    let revert = |member: &Member| {
        let dir = member.server.data_dir().display().to_string();
        run(CALLBOARD, &["revert-adoption", &dir, &format!("--wal-dir={dir}-wal")])
    };
    for round in ["first", "second"] {
        retry(&members[0], "kv/put", json!({"key": b64(round)}));
        let expected = keys(&members[0]);
        for member in &mut members {
            member.server.kill();
        }
        members[..3].iter_mut().for_each(Member::adopt);
        members[..3].iter_mut().for_each(|member| member.server.wait_ready());
        assert_eq!(keys(&members[1]), expected);
        retry(&members[0], "kv/put", json!({"key": b64("discarded")}));

        assert!(revert(&members[0]).1.contains("in use"));
        for member in &mut members {
            member.server.kill();
        }
        let (reverted, said): (Vec<bool>, Vec<String>) = members.iter().map(revert).unzip();
        assert!(said[0].contains("Restart all clients"), "{said:?}");
        assert_eq!(reverted, [true, true, true, false, false]);
        for member in &mut members {
            member.start_etcd(&[]);
        }
        members.iter_mut().for_each(Member::wait_serving);
        assert_eq!(keys(&members[1]), expected);
    }
    for name in ["reverted", "reverted-2"] {
        let kept = format!("{}-wal/{name}", members[0].server.data_dir().display());
        assert!(fs::read_dir(kept).unwrap().count() > 0, "{name}");
    }
}

#[test]
fn a_corrupt_alarm_prevents_the_adoption_of_a_cluster() {
    let mut members = start_cluster(2, &[]);
    let alarm = json!({"action": "ACTIVATE", "memberID": 7, "alarm": "CORRUPT"});
    retry(&members[0], "maintenance/alarm", alarm);
    members[0].server.kill();
    members[0].assert_rejected(&[], "etcd has a CORRUPT alarm");
}

#[test]
fn a_learner_whose_url_was_updated_does_not_become_a_voter() {
    // The update is in a snapshot, or only in the log.
    for flag in ["--snapshot-count=2", "--snapshot-count=1000"] {
        let mut member = Member::single(&[flag, "--enable-v2=true"]);
        let absent = Server::prepare(&[]);
        let [old, new] =
            [absent.peer_addr(), absent.client_addr()].map(|it| format!("http://{it}"));
        let request = json!({"peerURLs": [old], "isLearner": true});
        let id = retry(&member, "cluster/member/add", request)["member"]["ID"].take();
        retry(&member, "cluster/member/update", json!({"ID": id, "peerURLs": [new]}));
        for _ in 0..10 {
            retry(&member, "kv/put", json!({"key": b64("key")}));
        }
        member.server.kill();
        member.adopt();
        member.server.wait_ready();
        let (_, members) = members_of(&member);
        let learner = members.as_array().unwrap().iter().find(|it| it["ID"] == id).unwrap();
        assert_eq!(learner["isLearner"], true, "{flag}");
    }
}
