//! `put --ttl`, and lease IDs in decimal.

use serde_json::Value;
use test_support::{
    etcd,
    http::{Client, Request},
    server::Server,
};

use crate::harness::{
    command, eventually, output_of, run, run_as_etcdctl, run_with_input, wait_for_output,
};

/// Checks the heartbeat semantics. `server` only provides a directory to run commands in.
fn check_heartbeats(server: &Server, endpoint: &str) {
    let callboard = |line: &str| {
        let line = format!("--endpoints={endpoint} {line}");
        let output = run(server, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status, 0, "{line}: {}", output.stderr);
        output.stdout
    };
    let state = |key: &str| {
        let json: Value = serde_json::from_str(&callboard(&format!("get {key} -w json"))).unwrap();
        ["mod_revision", "lease"].map(|field| json["kvs"][0][field].as_i64().unwrap())
    };
    let leases = || callboard("lease list").lines().count() - 1;

    assert_eq!(callboard("put k up --ttl 10m"), "OK\n");
    let [revision, lease] = state("k");
    assert_eq!(callboard("put k up --ttl 600 --prev-kv"), "OK\nk\nup\n");
    assert_eq!(callboard("put k --ttl 600 --ignore-value"), "OK\n");
    assert_eq!(state("k"), [revision, lease], "a heartbeat changes nothing");

    assert_eq!(callboard("put k busy --ttl 600"), "OK\n");
    assert_eq!(state("k"), [revision + 1, lease], "a new value keeps the lease");
    for (ttl, revision) in [(900, revision + 2), (300, revision + 3)] {
        assert_eq!(callboard(&format!("put k busy --ttl {ttl}")), "OK\n");
        let [actual, lease] = state("k");
        assert_eq!((actual, leases()), (revision, 1), "the old lease is revoked");
        assert!(callboard(&format!("lease timetolive {lease}")).contains(&format!("TTL({ttl}s)")));
    }

    // A lease that someone else granted is neither reused nor revoked.
    let granted = callboard("lease grant 300");
    callboard(&format!("put shared up --lease {}", granted.split(' ').nth(1).unwrap()));
    let [_, shared] = state("shared");
    callboard("put shared up --ttl 300");
    assert_ne!(state("shared")[1], shared);
    assert_eq!(leases(), 3);

    callboard("put brief up --ttl 1");
    wait_for_output(server, &["--endpoints", endpoint, "get", "brief"], "");
    callboard("put brief up --ttl 600");
    assert_eq!(callboard("get brief"), "brief\nup\n");
}

#[test]
fn a_repeated_put_with_a_ttl_is_a_heartbeat() {
    let server = Server::start(&[]);
    check_heartbeats(&server, &server.endpoint());
    for args in [&["--ttl=0"][..], &["--ttl=5", "--lease=1f"], &["--ttl=5", "--ignore-lease"]] {
        assert_eq!(run(&server, &[&["put", "k", "v"], args].concat()).status, 128, "{args:?}");
    }
    assert_eq!(run_with_input(&server, &["txn"], "\nput k v --ttl 5\n\n\n").status, 128);
}

#[test]
fn heartbeats_work_with_etcd() {
    let etcd = etcd::start(&[]);
    check_heartbeats(&Server::start(&[]), &etcd.endpoint());
}

#[test]
fn a_heartbeat_renews_the_lease() {
    let server = Server::start(&[]);
    let heartbeat = ["put", "k", "up", "--ttl=600", "--debug"];
    run(&server, &heartbeat);
    let remaining = || {
        let listed = run(&server, &["lease", "list"]).stdout;
        let id = listed.lines().nth(1).unwrap();
        let json = run(&server, &["lease", "timetolive", id, "-w", "json"]).stdout;
        serde_json::from_str::<Value>(&json).unwrap()["ttl"].as_i64().unwrap()
    };
    // Succeeds only if some heartbeat raises the remaining time.
    eventually(|| {
        let before = remaining();
        if before < 598 {
            let requests = run(&server, &heartbeat).stderr;
            assert!(!requests.contains("LeaseGrant") && !requests.contains("Put"), "{requests}");
        }
        if remaining() > before { Ok(()) } else { Err(before) }
    });
}

#[test]
fn lease_ids_may_be_decimal() {
    let server = Server::start(&[]);
    let grant = |id: i64| {
        let body = format!(r#"{{"ID":{id},"TTL":600}}"#);
        let mut client = Client::new(server.endpoint().parse().unwrap());
        let request = Request::new("POST", "/v3/lease/grant").body(body);
        assert_eq!(client.send(&request).unwrap().status(), 200);
    };
    let described = |id: &str| run(&server, &["lease", "timetolive", id]).stdout[6..22].to_owned();
    grant(0x694d_5765_fc71_500b);
    let decimal = 0x694d_5765_fc71_500b_i64.to_string();
    assert_eq!(run(&server, &["put", "k", "v", "--lease", &decimal]).stdout, "OK\n");
    let transaction = format!("lease(\"k\") = \"{decimal}\"\n\nput l v --lease {decimal}\n\n\n");
    assert_eq!(run_with_input(&server, &["txn"], transaction).stdout, "SUCCESS\n\nOK\n");
    assert_eq!(run_as_etcdctl(&server, &["lease", "revoke", &decimal]).status, 128);

    grant(10);
    assert_eq!(described("10"), "000000000000000a");
    assert_eq!(described("0000000000000010"), "0000000000000010");
    grant(0x10);
    assert_eq!(described("10"), "0000000000000010");
}

#[test]
fn the_client_and_kv_renew_each_others_keys() {
    let server = Server::start(&[]);
    let mut client = Client::new(server.endpoint().parse().unwrap());
    let mut put = |key: &str| {
        let request = Request::new("PUT", &format!("/kv/{key}?ttl=600")).body("up");
        client.send(&request).unwrap().status()
    };
    assert_eq!(put("a"), 201);
    for key in ["/a", "/b"] {
        assert_eq!(run(&server, &["put", key, "up", "--ttl=600"]).stdout, "OK\n");
    }
    assert_eq!(put("b"), 200);
    let fields = run(&server, &["get", "--prefix", "/", "-w", "fields"]).stdout;
    assert_eq!(fields.matches("\"Version\" : 1\n").count(), 2, "{fields}");
}

#[test]
fn commands_that_rewrite_or_copy_a_key_keep_its_ttl_or_fail() {
    let server = Server::start(&[]);
    let mut client = Client::new(server.endpoint().parse().unwrap());
    client.put("/app/v2", &[("value", "1"), ("ttl", "600")]).unwrap();
    assert_eq!(run(&server, &["put", "/app/v3", "1", "--ttl=600"]).status, 0);
    let succeed = |line: &str, input: &str| {
        let output = run_with_input(&server, &line.split(' ').collect::<Vec<_>>(), input);
        assert_eq!(output.status, 0, "{line}: {}", output.stderr);
        output.stderr
    };
    let check = |client: &mut Client, folder: &str, value: &str| {
        for name in ["v2", "v3"] {
            let text = client.get(&format!("/v2/keys/{folder}/{name}")).unwrap().text();
            let node = &serde_json::from_str::<Value>(&text).unwrap()["node"];
            assert!(node["value"] == value && node["ttl"].as_i64() > Some(0), "{text}");
        }
    };
    succeed("import /app/ - --format=yaml", "{v2: 2, v3: 2}");
    check(&mut client, "app", "2");
    succeed("apply - /app/ --format=yaml", "{v2: 3, v3: 3}");
    check(&mut client, "app", "3");
    succeed("revert /app/ --to=3", "");
    check(&mut client, "app", "1");
    for key in ["/app/v2", "/app/v3"] {
        let mut edit = command(&server, &["edit", key]);
        assert_eq!(output_of(edit.env("VISUAL", "sed -i s/1/4/"), b"").status, 0, "{key}");
    }
    check(&mut client, "app", "4");
    // The dashboard writes a key with the lease that it has read.
    for key in ["/app/v2", "/app/v3"] {
        let json: Value =
            serde_json::from_str(&run(&server, &["get", key, "-w", "json"]).stdout).unwrap();
        let put = Request::new("PUT", &format!("/kv{key}?lease={}", json["kvs"][0]["lease"]));
        assert_eq!(client.send(&put.body("5")).unwrap().status(), 200, "{key}");
    }
    check(&mut client, "app", "5");
    let fail = |line: &str, message: &str| {
        let output = run(&server, &line.split(' ').collect::<Vec<_>>());
        assert!(output.status == 1 && output.stderr.contains(message), "{line}: {output:?}");
    };
    fail("export /app/", "--skip-expiring");
    fail("cp /app/ /permanent/ --yes", "--keep-lease");
    succeed("cp /app/ /permanent/ --permanent", "");
    succeed("cp /app/ /copied/ --keep-lease", "");
    succeed("put /lasting 1", "");
    succeed("put /expiring 2 --ttl 900", "");
    fail("cp /lasting /expiring --force", "at the destination");
    check(&mut client, "copied", "5");
    succeed("mv /app/ /moved/", "");
    check(&mut client, "moved", "5");
    fail("revert /app/ --to=3", "2 keys had a lease or TTL");
}

#[test]
fn revert_fails_if_a_later_ttl_would_remain() {
    let server = Server::start(&[]);
    assert_eq!(run(&server, &["put", "/key", "permanent"]).status, 0);
    for value in ["temporary", "permanent"] {
        assert_eq!(run(&server, &["put", "/key", value, "--ttl=600"]).status, 0);
        let output = run(&server, &["revert", "/key", "--to=2"]);
        assert!(output.status == 1 && output.stderr.contains("will still expire"), "{output:?}");
        assert_eq!(run(&server, &["revert", "/key", "--to=2", "--ignore-expiry"]).status, 0);
    }
}

#[test]
fn revert_fails_if_the_ttl_of_a_directory_is_no_longer_known() {
    let server = Server::start(&[]);
    let mut client = Client::new(server.endpoint().parse().unwrap());
    client.put("/app/node", &[("dir", "true"), ("ttl", "600")]).unwrap();
    for key in ["/app/node/address", "/app/mode"] {
        client.put(key, &[("value", "x")]).unwrap();
    }
    assert_eq!(run(&server, &["compaction", "4"]).status, 0);
    client.send(&Request::new("DELETE", "/v2/keys/app?recursive=true")).unwrap();
    let output = run(&server, &["revert", "/app/", "--to=4"]);
    assert!(output.status == 1 && output.stderr.contains("1 key may have expired"), "{output:?}");
    assert_eq!(run(&server, &["revert", "/app/", "--to=4", "--ignore-expiry"]).status, 0);
}

#[test]
fn reverting_a_folder_leaves_the_keys_of_running_programs_alone() {
    let server = Server::start(&[]);
    let succeed = |line: &str| {
        let output = run(&server, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status, 0, "{line}: {output:?}");
        output.stdout
    };
    for line in [
        "put /app/port good",
        "put /app/dead x --ttl=600",
        "put /app/live earlier --ttl=500",
        "del /app/dead",
        "put /app/live y --ttl=600",
        "put /app/port bad",
        "revert /app/ --to=4 --ignore-expiry",
    ] {
        succeed(line);
    }
    assert_eq!(succeed("get --prefix /app/"), "/app/live\ny\n/app/port\ngood\n");
    succeed("del /app/live");
    assert_eq!(run(&server, &["revert", "/app/"]).status, 1);
}
