//! Which clusters get the latest cluster version, and what it means for the previous release.

use std::{fs, path::Path, process::Command};

use serde_json::{Value, json};
use test_support::commands::{expect, run, upgrade, wait_for};
use test_support::{cluster::Cluster, http::Request, server::Server};

use super::{CURRENT, previous_release};

/// Gives anonymous v2 clients the keys below `/team/`.
const TEAM_ROLE: [&str; 5] = [
    "user add root:pw",
    "user grant-role root root",
    "role add guest",
    "role grant-permission guest readwrite /team/ --prefix",
    "auth enable",
];

/// Returns a cluster at version 0.5, whose members 0 and 1 run the previous release. That release
/// goes no further until the third founder has started.
pub fn without_last_founder(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::stopped(3, flags);
    for member in &mut cluster[..2] {
        member.set_binary(&previous_release());
        member.spawn();
    }
    cluster[..2].iter_mut().for_each(Server::wait_ready);
    wait_for(&cluster[0], "cluster-version status", "is 0.5");
    cluster
}

/// Returns a single member of the previous release, at cluster version 0.5 or 0.10.
fn previous_member_at(version: &str) -> Server {
    let flags = ["--bcrypt-cost=4"];
    if version == "0.10" {
        let mut server = Server::prepare(&flags);
        server.set_binary(&previous_release());
        return server.started();
    }
    let mut server = without_last_founder(&flags).into_members().swap_remove(0).alone();
    server.kill();
    server.spawn_with(&["--force-new-cluster"]);
    server.wait_ready();
    server
}

/// Restores a snapshot with `binary`, and starts that on the result.
fn restore(server: &mut Server, binary: &Path, snapshot: &str) {
    server.kill();
    fs::remove_dir_all(server.data_dir()).unwrap();
    let mut restore = Command::new(binary);
    restore.env_clear().current_dir(server.dir()).args(["restore", snapshot]);
    let output = restore.arg(server.data_dir()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    server.set_binary(binary);
    server.restart();
}

#[test]
fn a_new_cluster_is_raised_without_its_last_founder() {
    for (binary, version) in [(CURRENT.into(), "0.11"), (previous_release(), "0.10")] {
        let mut cluster = Cluster::stopped(3, &["--bcrypt-cost=4"]);
        (0..2).for_each(|n| cluster.member(n).spawn());
        cluster.put(0, "/team", "secret");
        wait_for(&cluster[0], "cluster-version status", "is 0.10");
        for line in TEAM_ROLE {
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
fn only_an_operator_raises_an_upgraded_cluster() {
    let mut cluster = without_last_founder(&[]);
    upgrade(&mut cluster[0]);
    expect(&cluster[0], "cluster-version raise --yes", "n1 runs 0.10.0");
    upgrade(&mut cluster[1]);
    // This founder starts with the initial state, as in a new cluster.
    cluster[2].restart();
    expect(&cluster[2], "cluster-version status", "is 0.5");
    let deployment = "put /a 1 --applied-by=all --revert-on-failure";
    expect(&cluster[2], deployment, "cluster-version raise");
    wait_for(&cluster[2], "doctor", "Version 0.10 enables `--revert-on-failure`");
    wait_for(&cluster[2], "cluster-version raise --yes", "The cluster version is 0.11");
    cluster.agree();
}

#[test]
fn upgraded_and_restored_clusters_can_go_back_until_they_are_raised() {
    let (current, previous) = (Path::new(CURRENT), previous_release());
    for version in ["0.5", "0.10"] {
        let mut server = previous_member_at(version);
        let check = |server: &Server| {
            expect(server, "cluster-version status", &format!("is {version}"));
            expect(server, "get /web", "owner");
        };
        let go_back = |server: &mut Server| {
            check(server);
            assert!(server.terminate().success());
            server.set_binary(&previous);
            server.restart();
            check(server);
        };
        upgrade(&mut server);
        expect(&server, "put /web owner", "OK");
        expect(&server, "snapshot save upgraded.db", "saved");
        go_back(&mut server);
        restore(&mut server, &previous, "upgraded.db");
        check(&server);
        restore(&mut server, current, "upgraded.db");
        go_back(&mut server);

        upgrade(&mut server);
        let advice = run(&server, "doctor");
        assert!(advice.contains("can be raised to 0.11"), "{advice}");
        assert_eq!(advice.contains("--revert-on-failure"), version == "0.5", "{advice}");
        expect(&server, "cluster-version raise --yes", "is 0.11");
        expect(&server, "snapshot save raised.db", "saved");
        let mut command = Command::new(&previous);
        command.env_clear().current_dir(server.dir()).args(["restore", "raised.db", "rejected"]);
        let output = command.output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("reads up to version 5"), "{error}");
    }
}

#[test]
fn the_previous_release_keeps_a_token_revoked_at_the_lowest_version() {
    let mut server = previous_member_at("0.5");
    for line in TEAM_ROLE {
        run(&server, line);
    }
    upgrade(&mut server);
    let post = |server: &Server, route: &str, token: Option<&str>, body: Value| {
        let request = Request::new("POST", &format!("/v3/{route}")).body(body.to_string());
        let request =
            token.into_iter().fold(request, |it, token| it.header("Authorization", token));
        server.client().send(&request).unwrap()
    };
    let [revoked, kept] = [(); 2].map(|()| {
        let root = json!({ "name": "root", "password": "pw" });
        let login = post(&server, "auth/authenticate", None, root);
        let login: Value = serde_json::from_slice(&login.body).unwrap();
        login["token"].as_str().expect("a token").to_owned()
    });
    let response = post(&server, "tokens/revoke", Some(&kept), json!({ "token": revoked }));
    assert!(response.text().contains(r#""revoked":true"#), "{}", response.text());
    // After a kill, the log still has the logins.
    server.kill();
    server.set_binary(&previous_release());
    server.restart();
    for (token, status) in [(&kept, 200), (&revoked, 401)] {
        assert_eq!(post(&server, "auth/user/list", Some(token), json!({})).status(), status);
    }
}

#[test]
fn what_a_trial_cannot_hold_at_version_0_10_is_rejected_until_the_raise() {
    let mut server = previous_member_at("0.10");
    wait_for(&server, "cluster-version status", "is 0.10");
    server.kill();
    server.set_binary(Path::new(CURRENT));
    server.restart();
    let send = |request: Request| server.client().send(&request).unwrap().status();
    assert_eq!(send(Request::new("PUT", "/v2/keys/ttl?value=1&ttl=600")), 201);
    let deployment = "put /ttl 2 --ignore-lease --applied-by=1 --revert-on-failure --timeout=1s";
    expect(&server, deployment, "requires cluster version 0.11");
    let trial = json!({"id": 1, "writes": [{"key": "L2FwcC9h", "value": "Mg=="}]});
    assert_eq!(send(Request::new("POST", "/v3/trials/open").body(trial.to_string())), 200);
    fs::write(server.dir().join("app.yaml"), "a: 2").unwrap();
    let apply = format!("apply {} /app/", server.dir().join("app.yaml").display());
    expect(&server, &apply, "/app/a is on trial");
    wait_for(&server, "cluster-version raise --yes", "is 0.11");
    expect(&server, deployment, "reverted: revision");
}
