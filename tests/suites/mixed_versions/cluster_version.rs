//! Which clusters get the latest cluster version, and what it means for the previous release.

use std::fs;

use test_support::commands::{expect, run, upgrade, wait_for};
use test_support::{
    cluster::Cluster,
    http::{Client, Request},
    server::Server,
};

use super::{CURRENT, previous_release};

/// Returns a stopped member whose data the previous release wrote at cluster version 0.4.
fn single_member_at_old_version(flags: &[&str]) -> Server {
    let mut cluster = Cluster::stopped(3, flags);
    // The version is not raised before the third founder has started.
    for member in &mut cluster[..2] {
        member.set_binary(&previous_release());
        member.spawn();
    }
    cluster[0].wait_ready();
    let mut server = cluster.into_members().swap_remove(0).alone();
    server.kill();
    server.spawn_with(&["--force-new-cluster"]);
    server.wait_ready();
    server.kill();
    server
}

#[test]
fn the_version_is_raised_when_the_last_founder_starts() {
    for binary in [CURRENT.into(), previous_release()] {
        let mut cluster = Cluster::stopped(3, &[]);
        (0..2).for_each(|n| cluster.member(n).spawn());
        cluster.put(0, "/k", "v");
        wait_for(cluster.member(0), "cluster-version raise", "on every member");
        cluster.member(2).set_binary(&binary);
        cluster.member(2).restart();
        wait_for(cluster.member(2), "status", "cluster version 0.5");
    }
}

#[test]
fn a_release_before_the_cluster_version_cannot_connect() {
    let cluster = Cluster::start(2, &[]);
    wait_for(&cluster[0], "cluster-version status", "is 0.5");
    let members = cluster.client(0).get("/v2/members").unwrap();
    let request = Request::new("GET", "/raft/stream")
        .header("Connection", "upgrade")
        .header("Upgrade", "callboard-peer")
        .header("X-Callboard-Cluster-ID", members.header("X-Etcd-Cluster-Id").unwrap())
        .header("X-Callboard-From", &cluster.id(1))
        .header("X-Callboard-To", &cluster.id(0))
        .header("X-Callboard-Protocol", "1")
        .header("X-Callboard-Server-Version", "0.4.0");
    let response = Client::new(cluster[0].peer_addr()).send(&request).unwrap();
    assert!(response.text().contains("install callboard 0.5.0 or later"), "{}", response.text());
}

#[test]
fn only_the_command_raises_an_existing_cluster() {
    let mut server = single_member_at_old_version(&[]);
    upgrade(&mut server);
    wait_for(&server, "doctor", "cluster-version raise");
    for (version, status) in [("0.4", 400), ("0.5", 200)] {
        server.kill();
        server.spawn_with(&["--force-new-cluster"]);
        server.wait_ready();
        expect(&server, "cluster-version status", version);
        server.client().put("/web/address", &[("value", "a")]).unwrap();
        expect(&server, "put /web owner", "OK");
        let refresh = [("dir", "true"), ("prevExist", "true"), ("ttl", "600")];
        assert_eq!(server.client().put("/web", &refresh).unwrap().status(), status);

        expect(&server, "snapshot save saved.db", "saved");
        server.kill();
        fs::remove_dir_all(server.data_dir()).unwrap();
        run(&server, &format!("restore saved.db {}", server.data_dir().display()));
        server.restart();
        expect(&server, "get /web", "owner");
        expect(&server, "cluster-version status", version);
        expect(&server, "cluster-version raise", "is 0.5");

        // The previous release meets the version first in the log, and then in a snapshot.
        assert!(server.terminate().success());
        server.set_binary(&previous_release());
        server.restart();
        expect(&server, "cluster-version status", "is 0.5");
        expect(&server, "get /web", "owner");
        upgrade(&mut server);
    }
}

#[test]
fn doctor_names_the_keys_that_old_permissions_expose() {
    let mut server = single_member_at_old_version(&["--bcrypt-cost=4"]);
    server.restart();
    for line in [
        "put /team secret",
        "put /team/a 1",
        "user add root:pw",
        "user grant-role root root",
        "role add guest",
        "role grant-permission guest readwrite /team/ --prefix",
        "auth enable",
    ] {
        run(&server, line);
    }
    upgrade(&mut server);
    let send = |method, query: &str| {
        server.client().send(&Request::new(method, &format!("/v2/keys/team/?{query}"))).unwrap()
    };
    let repair = "role grant-permission guest readwrite /team/ /team0";
    for step in ["cluster-version raise", repair] {
        assert_eq!(send("GET", "").status(), 200);
        wait_for(&server, "--user=root:pw doctor", "can use the key /team through");
        wait_for(&server, "--user=root:pw doctor", step);
        run(&server, &format!("--user=root:pw {step}"));
    }
    assert!(!run(&server, "--user=root:pw doctor").contains("can use the key"));
    for (method, query) in [
        ("GET", ""),
        ("GET", "recursive=true"),
        ("PUT", "value=x"),
        ("PUT", "dir=true"),
        ("PUT", "prevValue=guess&value=x"),
        ("DELETE", "recursive=true"),
    ] {
        assert_eq!(send(method, query).status(), 401, "{method} {query}");
    }
    assert!(send("GET", "wait=true&recursive=true&waitIndex=2").text().contains("/team/a"));

    // The directory remains the role's own, whether or not there is a key.
    expect(&server, "--user=root:pw del /team", "1");
    assert_eq!(send("PUT", "value=x").status(), 401);
    assert_eq!(send("PUT", "dir=true&prevExist=true&ttl=600").status(), 200);
    expect(&server, "--user=root:pw put /team secret", "OK");
    assert!(send("GET", "recursive=true").text().contains("/team/a"));
    assert_eq!(send("DELETE", "recursive=true").status(), 200);
    expect(&server, "--user=root:pw get /team", "secret");
}
