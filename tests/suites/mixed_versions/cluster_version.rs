//! Which clusters get the latest cluster version, and what it means for the previous release.

use std::fs;

use serde_json::{Value, json};
use test_support::commands::{expect, run, upgrade, wait_for};
use test_support::{cluster::Cluster, http::Request, server::Server};

use super::{CURRENT, previous_release};

/// Gives anonymous v2 clients the keys below `/team/`.
const TEAM_ROLE: [&str; 7] = [
    "put /team secret",
    "put /team/a 1",
    "user add root:pw",
    "user grant-role root root",
    "role add guest",
    "role grant-permission guest readwrite /team/ --prefix",
    "auth enable",
];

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
fn a_new_cluster_is_raised_without_its_last_founder() {
    for (binary, version) in [(CURRENT.into(), "0.10"), (previous_release(), "0.5")] {
        let mut cluster = Cluster::stopped(3, &["--bcrypt-cost=4"]);
        (0..2).for_each(|n| cluster.member(n).spawn());
        cluster.put(0, "/team", "secret");
        for line in &TEAM_ROLE[2..] {
            run(&cluster[0], line);
        }
        cluster.member(2).set_binary(&binary);
        cluster.member(2).restart();
        wait_for(&cluster[2], "--user=root:pw status", &format!("cluster version {version}"));
        for n in 0..3 {
            assert_eq!(cluster.client(n).get("/v2/keys/team/").unwrap().status(), 401);
        }
    }
}

#[test]
fn upgraded_and_restored_clusters_raise_themselves_and_can_go_back() {
    let mut server = single_member_at_old_version(&[]);
    server.restart();
    expect(&server, "put /web owner", "OK");
    expect(&server, "cluster-version status", "is 0.4");
    expect(&server, "snapshot save 0.4.db", "saved");
    let restore = |server: &mut Server, file: &str| {
        server.kill();
        fs::remove_dir_all(server.data_dir()).unwrap();
        server.set_binary(CURRENT.as_ref());
        run(server, &format!("restore {file} {}", server.data_dir().display()));
        server.restart();
    };
    for is_restored in [false, true] {
        if is_restored {
            restore(&mut server, "0.5.db");
        } else {
            upgrade(&mut server);
        }
        wait_for(&server, "cluster-version status", "is 0.5");
        assert!(server.terminate().success());
        server.set_binary(&previous_release());
        server.restart();
        expect(&server, "cluster-version status", "is 0.5");
        expect(&server, "get /web", "owner");
        expect(&server, "snapshot save 0.5.db", "saved");
    }
    // Like etcd's data, this has never been at a version that the previous release starts with.
    restore(&mut server, "0.4.db");
    wait_for(&server, "cluster-version status", "is 0.10");
}

#[test]
fn a_token_is_not_revoked_while_the_cluster_can_go_back() {
    let mut server = Server::prepare(&["--bcrypt-cost=4"]);
    server.set_binary(&previous_release());
    server.restart();
    for line in ["user add root:pw", "user grant-role root root", "auth enable"] {
        run(&server, line);
    }
    upgrade(&mut server);
    let login =
        Request::new("POST", "/v3/auth/authenticate").body(r#"{"name":"root","password":"pw"}"#);
    let login: Value = serde_json::from_slice(&server.client().send(&login).unwrap().body).unwrap();
    let token = login["token"].as_str().expect("a token");
    let revoke = Request::new("POST", "/v3/tokens/revoke").header("Authorization", token);
    let revoke = revoke.body(json!({ "token": token }).to_string());
    // The second request shows that the token is still valid.
    for _ in 0..2 {
        let response = server.client().send(&revoke).unwrap();
        assert!(
            response.status() == 200 && !response.text().contains("revoked"),
            "{}",
            response.text()
        );
    }
    assert!(server.terminate().success());
    server.set_binary(&previous_release());
    server.restart();
    expect(&server, "--user=root:pw put /web owner", "OK");
}

#[test]
fn doctor_names_the_keys_that_old_permissions_expose() {
    let mut server = single_member_at_old_version(&["--bcrypt-cost=4"]);
    server.restart();
    for line in TEAM_ROLE {
        run(&server, line);
    }
    upgrade(&mut server);
    let send = |method, query: &str| {
        server.client().send(&Request::new(method, &format!("/v2/keys/team/?{query}"))).unwrap()
    };
    let repair = "role grant-permission guest readwrite /team/ /team0";
    assert_eq!(send("GET", "").status(), 200);
    wait_for(&server, "--user=root:pw doctor", "can use the key /team through");
    wait_for(&server, "--user=root:pw doctor", repair);
    run(&server, &format!("--user=root:pw {repair}"));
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
