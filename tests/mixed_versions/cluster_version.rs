//! Which clusters get the latest cluster version, and what it means for the previous release.

use std::{fs, path::Path, process::Command};

use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    http::Request,
    server::Server,
};

use super::{CURRENT, previous_release, start_cluster};

/// Runs a client command, and returns all of its output.
fn run(server: &Server, line: &str) -> String {
    let mut command = Command::new(CURRENT);
    command.env_clear().current_dir(server.dir()).env("CALLBOARD_ENDPOINTS", server.endpoint());
    let output = command.args(line.split_whitespace()).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[track_caller]
fn expect(server: &Server, line: &str, expected: &str) {
    let output = run(server, line);
    assert!(output.contains(expected), "{line}: {output}");
}

/// Repeats a command whose output depends on timing.
#[track_caller]
fn wait_for(server: &Server, line: &str, expected: &str) {
    if poll(SETTLE, || run(server, line).contains(expected).then_some(())).is_none() {
        expect(server, line, expected);
    }
}

fn upgrade(server: &mut Server) {
    server.set_binary(Path::new(CURRENT));
    server.restart();
}

#[test]
fn a_late_founder_decides_the_version() {
    for is_old in [false, true] {
        let mut cluster = Cluster::stopped(3, &[]);
        (0..2).for_each(|n| cluster.member(n).spawn());
        cluster.put(0, "/k", "v");
        wait_for(cluster.member(0), "cluster-version raise", "on every member");
        if is_old {
            cluster.member(2).set_binary(&previous_release());
        }
        cluster.member(2).restart();
        if is_old {
            wait_for(cluster.member(0), "cluster-version raise", "on every member");
            assert!(!run(cluster.member(0), "doctor").contains("cluster-version"));
            upgrade(cluster.member(2));
            wait_for(cluster.member(0), "doctor", "cluster-version raise");
            wait_for(cluster.member(0), "cluster-version status", "is 0.4");
            wait_for(cluster.member(0), "cluster-version raise", "is 0.5");
        }
        wait_for(cluster.member(2), "status", "cluster version 0.5");
    }
}

#[test]
fn an_older_member_joins_a_new_cluster_only_after_its_upgrade() {
    let mut cluster = start_cluster(&previous_release(), &[]);
    wait_for(cluster.member(0), "cluster-version status", "is 0.5");
    let joiner = Server::named("n3");
    let url = joiner.peer_url().to_owned();
    wait_for(cluster.member(0), &format!("member add n3 --learner --peer-urls={url}"), "added");
    let initial = format!("--initial-cluster={},n3={url}", cluster.initial_cluster());
    let mut joiner = joiner.with([initial.as_str(), "--initial-cluster-state=existing"]);
    joiner.set_binary(&previous_release());
    joiner.spawn();
    joiner.wait_for_log("install callboard 0.5.0 or later");
    cluster.put(0, "/k", "replicated");
    joiner.kill();
    joiner.set_binary(Path::new(CURRENT));
    joiner.spawn();
    wait_for(&joiner, "get /k --consistency=s", "replicated");
}

#[test]
fn only_the_command_raises_an_existing_cluster() {
    let mut server = Server::prepare(&[]);
    server.set_binary(&previous_release());
    server.restart();
    upgrade(&mut server);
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
        server.spawn();
        assert!(!server.wait_exit().success());
        upgrade(&mut server);
    }
}

#[test]
fn doctor_names_the_keys_that_old_permissions_expose() {
    let mut server = Server::prepare(&["--bcrypt-cost=4"]);
    server.set_binary(&previous_release());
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
