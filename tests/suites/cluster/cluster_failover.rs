//! Clusters of real processes: what clients see when members are killed, stopped, isolated,
//! replaced and restarted.

use std::thread;

use rustix::process::Signal;
use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE, has_started, value_of},
    http::{Request, Response, StreamingResponse, TIMEOUT},
    json::Json,
};

#[test]
fn a_new_cluster_serves_the_same_data_from_all_members() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    for n in 0..3 {
        let key = format!("/from-n{n}");
        cluster.put(n, &key, "here"); // followers forward it
        for reader in 0..3 {
            assert_eq!(cluster.get(reader, &key).as_deref(), Some("here"), "n{reader} reads {key}");
        }
    }
    let listed = cluster.members_at(leader);
    assert_eq!(listed.len(), 3);
    assert!(listed.iter().all(|member| !member.name.is_empty()), "all have published their names");
    cluster.agree();
}

#[test]
fn a_watch_at_a_follower_sees_writes_at_other_members() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let watch = Request::new("GET", "/v2/keys/seen?wait=true");
    let mut watch_response = open(&cluster, follower, &watch);
    cluster.put((leader + 2) % 3, "/seen", "yes");
    let body = watch_response.read_rest(TIMEOUT).unwrap();
    assert!(String::from_utf8_lossy(&body).contains(r#""value":"yes""#));
}

fn open(cluster: &Cluster, n: usize, request: &Request) -> StreamingResponse {
    cluster.eventually(n, |client| StreamingResponse::open(client.addr(), request, TIMEOUT).ok())
}

#[test]
fn a_stopped_leader_is_replaced_and_comes_back_as_a_follower() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    cluster.put(leader, "/k", "before");
    cluster.member(leader).signal(Signal::STOP);
    let others: Vec<usize> = (0..3).filter(|&n| n != leader).collect();
    let next = cluster.leader_among(&others);
    cluster.put(next, "/k", "after");
    // The old leader may still consider itself the leader, but its linearizable reads must see the
    // new value.
    cluster.member(leader).signal(Signal::CONT);
    assert_eq!(cluster.get(leader, "/k").as_deref(), Some("after"));
    cluster.agree();
}

/// Even a local read, which may be stale, must not return less than the member had acknowledged
/// before.
#[test]
fn a_restarted_member_catches_up_before_it_responds() {
    let mut cluster = Cluster::start(3, &[]);
    for round in 0..5 {
        let (leader, key) = (cluster.leader(), format!("/k{round}"));
        let restarted = (leader + 1) % 3;
        cluster.member(restarted).kill();
        for n in 0..10 {
            cluster.put(leader, &key, &n.to_string());
        }
        cluster.member(restarted).spawn();
        let path = format!("/v2/keys{key}");
        let first =
            poll(SETTLE, || cluster.client(restarted).get(&path).ok()).expect("it responds");
        assert_eq!(value_of(&first).as_deref(), Some("9"), "round {round}: {}", first.text());
    }
}

#[test]
fn an_isolated_leader_serves_no_linearizable_reads_and_no_writes() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    cluster.put(leader, "/k", "before");
    cluster.isolate(leader);
    let others: Vec<usize> = (0..3).filter(|&n| n != leader).collect();
    let next = cluster.leader_among(&others);
    cluster.put(next, "/k", "after");
    let response = cluster.client(leader).get("/v2/keys/k?quorum=true").unwrap();
    assert!(matches!(response.status(), 500 | 503), "{}", response.text());
    let rejected = cluster.client(leader).put("/k", &[("value", "lost")]).unwrap();
    assert_eq!(rejected.status(), 500, "{}", rejected.text());
    let local = cluster.client(leader).get("/v2/keys/k").unwrap();
    assert_eq!(value_of(&local).as_deref(), Some("before"), "a local read may be old");
    let output = cluster.command(&[leader, next], &["put", "/other", "v"]);
    assert!(output.status.success(), "the command did not move on: {output:?}");
    cluster.links.heal();
    assert_eq!(cluster.get(leader, "/k").as_deref(), Some("after"));
    cluster.agree();
}

#[test]
fn a_removed_member_exits_and_logs_the_reason() {
    let mut cluster = Cluster::start(3, &[]);
    let removed = (cluster.leader() + 1) % 3;
    let (id, member) = (cluster.id(removed), cluster.leader());
    let response = cluster.eventually(member, |client| {
        let response = client.send(&Request::new("DELETE", &format!("/v2/members/{id}"))).ok()?;
        (response.status() == 204).then_some(response)
    });
    assert_eq!(response.status(), 204);
    cluster.member(removed).wait_exit();
    assert!(cluster.member(removed).log().contains("was removed from the cluster"));
    cluster.put(member, "/still", "here");
    // It exits again after another start.
    cluster.member(removed).spawn();
    cluster.member(removed).wait_exit();
}

#[test]
fn a_follower_confirms_its_own_removal() {
    let mut cluster = Cluster::start(3, &["--strict-reconfig-check=false"]);
    let removed = (cluster.leader() + 1) % 3;
    let request = Request::new("DELETE", &format!("/v2/members/{}", cluster.id(removed)));
    cluster.put(removed, "/ready", "yes");
    assert_eq!(cluster.client(removed).send(&request).unwrap().status(), 204);
    cluster.member(removed).wait_exit();
}

/// The member's new URL is replicated before the member moves, so the others must still use the old
/// one until it works.
#[test]
fn a_member_stays_reachable_after_its_url_was_changed() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let (moving, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let update = Request::new("PUT", &format!("/v2/members/{}", cluster.id(moving)))
        .header("Content-Type", "application/json")
        .body(r#"{"peerURLs":["http://127.0.0.1:1"]}"#);
    assert_eq!(cluster.client(moving).send(&update).unwrap().status(), 204);
    cluster.member(other).kill();
    cluster.put(leader, "/k", "v"); // needs both remaining members
    assert_eq!(cluster.get(moving, "/k").as_deref(), Some("v"));
}

#[test]
fn a_ttl_expires_once_and_in_time_after_a_leader_change() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let started = test_support::clock::now();
    cluster.eventually(follower, |client| {
        let response = client.put("/brief", &[("value", "x"), ("ttl", "3")]).ok()?;
        (response.status() == 201).then_some(())
    });
    let watch = Request::new("GET", "/v2/keys/brief?wait=true");
    let mut watch_response = open(&cluster, follower, &watch);
    cluster.member(leader).kill();
    cluster.leader();
    let elected = test_support::clock::now();
    let body = watch_response.read_rest(SETTLE).unwrap();
    let elapsed = started.elapsed();
    let event = Json::parse(String::from_utf8_lossy(&body).trim_end()).unwrap();
    assert_eq!(event.get("action").and_then(Json::as_str), Some("expire"));
    assert!(elapsed.as_secs_f64() >= 3.0, "expired after {elapsed:?}");
    // The election may take several rounds, so its time does not count.
    assert!(elected.elapsed().as_secs_f64() < 8.0, "expired only after {elapsed:?}");
}

#[test]
fn local_reads_work_without_a_quorum() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.put(0, "/k", "v");
    // The commit index is persisted with the next entry or a moment later. Nobody waits for that of
    // this last entry.
    cluster.put(0, "/later", "x");
    cluster.agree();
    cluster.member(1).kill();
    cluster.member(2).kill();
    let health = cluster.eventually(0, |client| {
        client.get("/health").ok().filter(|response| response.text().contains("RAFT NO LEADER"))
    });
    assert_eq!(health.status(), 503);
    let local = cluster.client(0).get("/v2/keys/k").unwrap();
    assert_eq!(value_of(&local).as_deref(), Some("v"));
    cluster.member(0).kill();
    cluster.member(0).spawn(); // the same after a restart
    let local = cluster.eventually(0, |client| client.get("/v2/keys/k").ok().filter(has_started));
    assert_eq!(value_of(&local).as_deref(), Some("v"));
    cluster.member(1).spawn();
    cluster.member(0).wait_ready();
    cluster.put(0, "/k", "w");
}

#[test]
fn a_member_that_lost_its_data_can_be_replaced() {
    let mut cluster = Cluster::start(3, &["--snapshot-catchup-entries=10"]);
    for n in 0..100 {
        cluster.put(n % 3, &format!("/k{}", n % 10), &n.to_string());
    }
    let without_data = (cluster.leader() + 1) % 3;
    let id = cluster.id(without_data);
    cluster.member(without_data).kill();
    std::fs::remove_dir_all(cluster.member(without_data).data_dir()).unwrap();
    // It must not start again with its old id, because it has lost its vote and its log.
    cluster.member(without_data).spawn();
    let status = cluster.member(without_data).wait_exit();
    assert!(!status.success());
    assert!(cluster.member(without_data).log().contains("already been bootstrapped"));
    let member = cluster.running()[0];
    let removed = cluster.eventually(member, |client| {
        let response = client.send(&Request::new("DELETE", &format!("/v2/members/{id}"))).ok()?;
        matches!(response.status(), 204 | 410).then_some(response)
    });
    assert!(matches!(removed.status(), 204 | 410));
    let new = cluster.join(member, "");
    cluster.member(new).wait_ready();
    cluster.put(new, "/from-the-new-one", "here");
    cluster.agree();
    assert_eq!(cluster.members_at(member).len(), 3);
}

#[test]
fn a_learner_catches_up_and_is_promoted() {
    let flags = ["--promote-learners=true"];
    let mut cluster = Cluster::start(3, &flags);
    for n in 0..50 {
        cluster.put(n % 3, &format!("/k{n}"), "x");
    }
    let member = cluster.leader();
    let learner = cluster.join(member, r#","isLearner":true"#);
    cluster.member(learner).wait_ready();
    let promoted = poll(SETTLE, || {
        let response = cluster.client(member).get("/v2/members").ok()?;
        (!response.text().contains("isLearner")).then_some(())
    });
    assert!(promoted.is_some(), "the learner was not promoted");
    let is_logged = || (0..3).any(|n| cluster[n].log().contains("promoting a learner"));
    poll(SETTLE, || is_logged().then_some(())).expect("the promotion is logged");
    // With four voters one may be missing, two may not.
    cluster.member(member).kill();
    cluster.put(learner, "/after", "it");
    cluster.agree();
}

/// Both members see room for one learner, so the limit is checked again when the change is applied.
#[test]
fn only_one_of_two_simultaneous_learners_is_added() {
    let cluster = Cluster::start(3, &["--strict-reconfig-check=false"]);
    for round in 0..5 {
        let add = |n: usize| {
            let mut client = cluster.client(n);
            // The member id depends on the URL, and the id of a removed member cannot be used
            // again.
            let url = format!("http://127.0.0.1:{}", 10 * round + n);
            let body = format!(r#"{{"peerURLs":["{url}"],"isLearner":true}}"#);
            let request = Request::new("POST", "/v2/members")
                .header("Content-Type", "application/json")
                .body(body);
            // Only one change at a time is allowed: 503 means that the other one is in progress.
            let mut send =
                move || client.send(&request).ok().filter(|response| response.status() != 503);
            thread::spawn(move || poll(SETTLE, &mut send).expect("a response"))
        };
        let responses = [1, 2].map(add).map(|thread| thread.join().unwrap());
        let mut statuses = responses.each_ref().map(Response::status);
        statuses.sort_unstable();
        assert_eq!(statuses, [201, 409], "round {round}: {responses:?}");
        let rejected = responses.iter().find(|response| response.status() == 409).unwrap();
        assert!(rejected.text().contains("too many learner members"), "{}", rejected.text());
        // The first member, which added none, may learn of it later.
        let listed = || cluster.members_at(0).into_iter().find(|member| member.name.is_empty());
        let remove = format!("/v2/members/{}", poll(SETTLE, listed).expect("the learner").id);
        cluster.eventually(0, |client| {
            let response = client.send(&Request::new("DELETE", &remove)).ok()?;
            matches!(response.status(), 204 | 410).then_some(())
        });
        // Both members must know of the removal before the next round.
        for n in [1, 2] {
            let removed = poll(SETTLE, || (cluster.members_at(n).len() == 3).then_some(()));
            assert!(removed.is_some(), "n{n} still lists the learner");
        }
    }
}
