//! Moves a cluster to other hosts without a second cluster: Callboard adopts etcd's data in place,
//! and new members then replace the old ones.

use std::process::Command;

use test_support::{cluster::Cluster, etcd, process::Process, server::Server};

use crate::harness::{eventually, output_of};

const CALLBOARD: &str = env!("CARGO_BIN_EXE_callboard");

fn client(members: &[&Server], line: &str) -> Command {
    let endpoints: Vec<_> = members.iter().map(|it| it.client_addr().to_string()).collect();
    let mut command = Command::new(CALLBOARD);
    command.env_clear().arg(format!("--endpoints={}", endpoints.join(","))).args(line.split(' '));
    command
}

/// Repeats a command until it succeeds, and returns its output.
#[track_caller]
fn retry(member: &Server, line: &str) -> String {
    eventually(|| match output_of(&mut client(&[member], line), b"") {
        output if output.status == 0 => Ok(output.stdout),
        output => Err((line, output)),
    })
}

#[test]
fn adopted_cluster_moves_to_new_members() {
    let etcd = etcd::binary();
    let mut old = Cluster::founded_by((0..3).map(|at| Server::named(&format!("old{at}"))));
    let mut new = [0, 1, 2].map(|at| Server::named(&format!("new{at}")));
    for member in old.iter_mut() {
        member.set_command(&etcd, &[]);
        member.spawn();
    }
    let granted = retry(&old[0], "lease grant 60");
    let lease = granted.split(' ').nth(1).unwrap();
    for line in [&format!("put lock holder --lease={lease}"), "put a 1", "put a 2"] {
        retry(&old[0], line);
    }
    let contents = |member: &Server| {
        let mut json: serde_json::Value =
            serde_json::from_str(&retry(member, "get a --from-key -w json")).unwrap();
        (json["header"]["cluster_id"].take(), json["kvs"].take(), retry(member, "get a --rev=3"))
    };
    let expected = [0, 1, 2].map(|at| contents(&old[at]));

    old.iter_mut().for_each(Server::kill);
    for member in old.iter_mut() {
        member.set_callboard_as_etcd();
        member.spawn_with(&["--adopt-etcd-data"]);
    }
    old.iter_mut().for_each(Server::wait_ready);
    let all: Vec<_> = old.iter().chain(&new).collect();
    let mut keep_alive = client(&all, &format!("lease keep-alive {lease}"));
    let mut holder = Process::spawn(keep_alive.stdout(std::process::Stdio::null()));

    for at in 0..3 {
        let add =
            format!("member add new{at} --learner --peer-urls=http://{}", new[at].peer_addr());
        let added = retry(&old[at], &add);
        let cluster = added.lines().find_map(|line| line.split_once("_INITIAL_CLUSTER="));
        let cluster = format!("--initial-cluster={}", cluster.expect(&added).1.trim_matches('"'));
        new[at].set_callboard_as_etcd();
        new[at].spawn_with(&[&cluster, "--initial-cluster-state=existing"]);
        retry(&old[at], &format!("member promote new{at}"));
        retry(&new[at], &format!("member remove old{at}"));
        old[at].wait_exit();
    }
    assert_eq!(new.each_ref().map(contents), expected);
    assert_eq!(holder.exited(), None, "the lease's client has given up");
    assert!(!retry(&new[0], "member list").contains("old"));
    retry(&new[0], "put a 3");
}
