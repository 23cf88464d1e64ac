//! Clusters that are founded a second time under the same IDs.

use std::process::Command;

use test_support::{
    cluster::{Cluster, value_of},
    http::Request,
    programs::callboard_command,
};

const CONFLICT: &str = "a peer has a different history";

fn wait_for_metric(cluster: &Cluster, n: usize, line: &str) {
    cluster.eventually(n, |client| {
        client.get("/metrics").ok()?.text().lines().find(|it| *it == line).map(drop)
    });
}

/// Runs a command that must report a problem, and returns its output.
fn problems(cluster: &mut Cluster, n: usize, command: &str) -> String {
    let endpoint = format!("--endpoints={}", cluster.member(n).client_addr());
    let output = callboard_command().args([&endpoint, command]).output();
    let output = output.unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn local_value(cluster: &Cluster, n: usize, key: &str) -> Option<String> {
    value_of(&cluster.eventually(n, |client| {
        client.get(&format!("/v2/keys{key}")).ok().filter(|it| matches!(it.status(), 200 | 404))
    }))
}

/// Returns a cluster whose member 0 has `/old`, and whose other members have founded it again and
/// have `/new`.
fn refounded(survivor_flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start(3, &[]);
    for n in 0..5 {
        cluster.put(0, &format!("/old{n}"), "1");
    }
    cluster.agree();
    cluster.member(0).terminate();
    (1..3).for_each(|n| cluster.lose_host(n));
    (1..3).for_each(|n| cluster.member(n).spawn());
    cluster.put(1, "/new", "2");
    cluster.member(0).spawn_with(survivor_flags);
    (0..3).for_each(|n| cluster.member(n).wait_for_log(CONFLICT));
    cluster
}

#[test]
fn survivor_and_refounded_majority_stay_apart_and_report_each_other() {
    let mut cluster = refounded(&["--auto-rejoin"]);
    for (n, conflicts) in [(0, 2), (1, 1), (2, 1)] {
        wait_for_metric(&cluster, n, &format!("callboard_history_conflicts {conflicts}"));
    }
    // The majority's log overtakes the survivor's.
    for _ in 0..20 {
        cluster.put(2, "/new", "2");
    }
    assert_eq!((cluster.get(1, "/old0"), cluster.get(1, "/new").as_deref()), (None, Some("2")));
    assert_eq!(local_value(&cluster, 0, "/old4").as_deref(), Some("1"));
    assert_eq!(local_value(&cluster, 0, "/new"), None);
    assert_eq!(cluster.client(0).get("/health").unwrap().status(), 503);
    for (n, command) in [(0, "doctor"), (1, "doctor"), (1, "status")] {
        let text = problems(&mut cluster, n, command);
        assert!(text.contains("two different histories") && text.contains("5 keys"), "{text}");
        assert!(!text.contains("member replace") && !text.contains("member remove"), "{text}");
    }
    assert!(!cluster.member(0).data_dir().join("member/wal/corrupt").exists());

    // The operator chooses the majority's history.
    cluster.wipe(0);
    cluster.member(0).spawn_with(&["--auto-rejoin"]);
    cluster.member(0).wait_ready();
    assert_eq!(cluster.get(0, "/new").as_deref(), Some("2"));
    (0..3).for_each(|n| wait_for_metric(&cluster, n, "callboard_history_conflicts 0"));
}

#[test]
fn survivor_can_be_chosen_while_the_other_history_is_running() {
    let mut cluster = refounded(&[]);
    cluster.member(0).kill();
    cluster.member(0).spawn_with(&["--force-new-cluster"]);
    assert_eq!(cluster.get(0, "/old4").as_deref(), Some("1"));
    // To the others, this is not the member that has removed them.
    wait_for_metric(&cluster, 0, "callboard_history_conflicts 2");
    cluster.put(1, "/new", "3");
    assert!((1..3).all(|n| cluster.member(n).exited().is_none()));
    assert_eq!(cluster.get(0, "/new"), None);
}

/// Grows a cluster as kubeadm does, and wipes the member whose configuration lists only itself.
fn grown_with_wiped_first_member() -> Cluster {
    let mut cluster = grown();
    cluster.lose_host(0);
    cluster
}

fn grown() -> Cluster {
    let mut cluster = Cluster::start(1, &["--strict-reconfig-check=false"]);
    for _ in 0..2 {
        let added = cluster.join(0, "");
        cluster.member(added).wait_ready();
    }
    cluster.put(0, "/old", "1");
    cluster.agree();
    let record = cluster[0].data_dir().with_extension("founded");
    cluster.eventually(0, |_| record.exists().then_some(()));
    cluster
}

#[test]
fn wiped_first_member_founds_no_empty_cluster_while_the_others_are_down() {
    let mut cluster = grown();
    (1..3).for_each(|n| cluster.member(n).kill());
    cluster.wipe(0);
    cluster.member(0).spawn();
    assert!(!cluster.member(0).wait_exit().success());
    cluster.member(0).wait_for_log("data.founded");
    (1..3).for_each(|n| cluster.member(n).spawn());
    cluster.put(1, "/new", "2");
    cluster.member(0).spawn_with(&["--auto-rejoin"]);
    cluster.member(0).wait_for_log("promoted");
    assert_eq!(cluster.get(0, "/old").as_deref(), Some("1"));
}

#[test]
fn wiped_first_member_stops_serving_until_the_operator_decides() {
    let mut cluster = grown_with_wiped_first_member();
    for starts in 1..3 {
        cluster.member(0).spawn();
        cluster.eventually(0, |client| {
            let response = client.get("/v2/keys/old").ok()?;
            (response.status() == 503 && response.text().contains("--auto-rejoin")).then_some(())
        });
        cluster.member(0).wait_for_log_count("so it does not serve", starts);
        assert_eq!(cluster.member(0).log().matches("so it does not serve").count(), starts);
        let put = Request::new("POST", "/v3/kv/put").body(r#"{"key":"L2s="}"#);
        for request in [put, Request::new("GET", "/health"), Request::new("GET", "/readyz")] {
            assert_eq!(cluster.client(0).send(&request).unwrap().status(), 503);
        }
        wait_for_metric(&cluster, 0, "callboard_history_conflicts 1");
        wait_for_metric(&cluster, 1, "callboard_history_conflicts 1");
        assert!(problems(&mut cluster, 1, "doctor").contains("two different histories"));
        assert_eq!(cluster.get(1, "/old").as_deref(), Some("1"));
        assert!(cluster.member(0).terminate().success());
    }
    cluster.member(0).spawn_with(&["--force-new-cluster"]);
    cluster.put(0, "/new", "2");
    assert_eq!((cluster.get(0, "/old"), cluster.get(1, "/new")), (None, None));
}

#[test]
fn wiped_first_member_rejoins() {
    let mut cluster = grown_with_wiped_first_member();
    cluster.member(0).spawn_with(&["--auto-rejoin"]);
    cluster.member(0).wait_for_log("promoted");
    assert_eq!(cluster.get(0, "/old").as_deref(), Some("1"));
    assert_eq!(cluster.members_at(0).len(), 3);
    for n in 0..3 {
        cluster.get(n, "/old"); // waits until the member has applied the replacement
        let metrics = cluster.client(n).get("/metrics").unwrap().text();
        assert!(metrics.contains("\ncallboard_history_conflicts 0\n"));
    }
}

/// After `kubeadm upgrade`, each member lists only itself, so a wiped one derives another cluster ID.
#[test]
fn wiped_member_that_lists_only_itself_stops_and_can_rejoin() {
    let mut cluster = grown();
    let listed = cluster.members_at(0).into_iter().find(|member| member.name == "n2").unwrap();
    let alone = format!("--initial-cluster=n2={}", listed.peer_url);
    let flags = [alone.as_str(), "--initial-cluster-state=new"];
    cluster.lose_host(2);
    cluster.member(2).spawn_with(&flags);
    cluster.member(2).wait_for_log("so it does not serve");
    assert_eq!(cluster.eventually(2, |client| client.get("/v2/keys/old").ok()).status(), 503);
    cluster.member(2).kill();
    cluster.member(2).spawn_with(&[&flags[..], &["--auto-rejoin"]].concat());
    cluster.member(2).wait_for_log("promoted");
    assert_eq!(cluster.get(2, "/old").as_deref(), Some("1"));

    // A member whose operator has chosen its data only reports the other cluster.
    cluster.wipe(2);
    cluster.member(2).spawn_with(&[&flags[..], &["--force-new-cluster"]].concat());
    wait_for_metric(&cluster, 2, "callboard_history_conflicts 2");
    cluster.put(2, "/new", "2");
}

/// The third member has writes that the other two have lost with their disks. With a restart after the
/// copy, both sides have written in the same term.
#[test]
fn reverted_majority_stays_apart_from_the_third_member() {
    for writes in [1, 40] {
        let mut cluster = Cluster::start(3, &[]);
        let (copies, dirs) =
            (tempfile::tempdir().unwrap(), [0, 1].map(|n| cluster.member(n).data_dir()));
        (0..3).for_each(|n| cluster.member(n).kill());
        for (n, dir) in dirs.iter().enumerate() {
            let copy = Command::new("cp")
                .arg("-a")
                .arg(dir)
                .arg(copies.path().join(n.to_string()))
                .status();
            assert!(copy.unwrap().success());
        }
        (0..3).for_each(|n| cluster.member(n).spawn());
        for _ in 0..20 {
            cluster.put(2, "/old", "1");
        }
        cluster.member(2).terminate();
        for (n, dir) in dirs.iter().enumerate() {
            cluster.wipe(n);
            std::fs::rename(copies.path().join(n.to_string()), dir).unwrap();
        }
        (0..2).for_each(|n| cluster.member(n).spawn());
        for _ in 0..writes {
            cluster.put(0, "/new", "2");
        }
        cluster.member(2).spawn();
        (0..3).for_each(|n| cluster.member(n).wait_for_log(CONFLICT));
        assert_eq!((cluster.get(0, "/old"), local_value(&cluster, 2, "/new")), (None, None));
        assert_eq!(local_value(&cluster, 2, "/old").as_deref(), Some("1"));
        assert_eq!(cluster.client(2).get("/health").unwrap().status(), 503);
        assert!(problems(&mut cluster, 0, "doctor").contains("two different histories"));
    }
}

/// The other two were never added, so they found an empty cluster that lists the first.
#[test]
fn single_member_next_to_an_empty_cluster_is_told_how_to_keep_its_data() {
    let mut cluster = Cluster::stopped(3, &[]);
    let alone = format!("--initial-cluster=n0={}", cluster[0].peer_url());
    cluster.member(0).spawn_with(&[&alone]);
    cluster.put(0, "/old", "1");
    cluster.member(0).kill();
    (1..3).for_each(|n| cluster.member(n).spawn());
    cluster.leader_among(&[1, 2]);
    cluster.member(0).spawn();
    cluster[0].wait_for_log("so it does not serve");
    let log = cluster[0].log();
    assert!(log.contains("copy this data directory") && !log.contains("earlier cluster"), "{log}");
    (0..3).for_each(|n| cluster.member(n).kill());
    cluster.member(0).spawn_with(&["--force-new-cluster"]);
    assert_eq!(cluster.get(0, "/old").as_deref(), Some("1"));
}
