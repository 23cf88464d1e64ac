//! Permissions that mean something else to etcd than to Callboard.

use serde_json::json;
use test_support::{
    clock::poll,
    http::{Client, Request},
    server::Server,
};

use super::{
    CALLBOARD, Member, WAIT,
    cluster::retry,
    run,
    workload::{Gateway, b64},
};

#[test]
fn a_permission_with_an_empty_key_grants_nothing() {
    let mut member = Member::single(&["--backend-batch-interval=1h"]);
    retry(&member, "auth/role/add", json!({"name": "app"}));
    // Later releases of etcd reject the grant.
    let grant = json!({"name": "app", "perm": {"permType": "READWRITE", "range_end": b64("\0")}});
    let response = Gateway::new(member.addr()).try_call("auth/role/grant", &grant).unwrap();
    let is_stored = response.get("code").is_none();
    for (user, role) in [("root", "root"), ("ann", "app")] {
        retry(&member, "auth/user/add", json!({"name": user, "password": "secret"}));
        retry(&member, "auth/user/grant", json!({"user": user, "role": role}));
    }
    retry(&member, "auth/enable", json!({}));
    let snapshot = member.server.data_dir().with_file_name("etcd.db").display().to_string();
    let endpoint = format!("--endpoints={}", member.addr());
    assert!(run(CALLBOARD, &[&endpoint, "--user=root:secret", "snapshot", "save", &snapshot]).0);
    let assert_denied = |addr| {
        let mut client = Gateway::new(addr);
        assert!(client.log_in("root", "secret"));
        assert_eq!(client.revision(), 1, "a rejected write was replayed");
        assert!(client.log_in("ann", "secret"));
        assert_eq!(client.try_call("kv/put", &json!({"key": b64("key")})).unwrap()["code"], 7);
    };
    assert_denied(member.addr());
    member.server.kill();
    let (_, checked) = member.check(&[]);
    member.adopt();
    member.server.wait_ready();
    assert_denied(member.addr());

    let mut restored = Server::prepare(&[]);
    let (_, said) = run(CALLBOARD, &["restore", &snapshot, restored.data_dir().to_str().unwrap()]);
    restored.spawn();
    restored.wait_ready();
    assert_denied(restored.client_addr());
    member.server.wait_for_log("stricter than in older etcd");
    if is_stored {
        member.server.wait_for_log("permissions with an empty key");
    }
    for said in [said, checked, member.server.log()] {
        assert!(said.contains("stricter than in older etcd"), "{said}");
        assert_eq!(said.contains("permissions with an empty key"), is_stored, "{said}");
    }
}

#[test]
fn a_v3_permission_for_a_prefix_does_not_reach_the_key_above_it() {
    let mut member = Member::single(&["--bcrypt-cost=4"]);
    for key in ["/team", "/team/a"] {
        retry(&member, "kv/put", json!({"key": b64(key), "value": b64("secret")}));
    }
    retry(&member, "auth/role/add", json!({"name": "team"}));
    let prefix = json!({"permType": "READWRITE", "key": b64("/team/"), "range_end": b64("/team0")});
    retry(&member, "auth/role/grant", json!({"name": "team", "perm": prefix}));
    for (user, role) in [("root", "root"), ("ann", "team")] {
        retry(&member, "auth/user/add", json!({"name": user, "password": "secret"}));
        retry(&member, "auth/user/grant", json!({"user": user, "role": role}));
    }
    retry(&member, "auth/enable", json!({}));
    let snapshot = member.server.data_dir().with_file_name("etcd.db").display().to_string();
    let endpoint = format!("--endpoints={}", member.addr());
    assert!(run(CALLBOARD, &[&endpoint, "--user=root:secret", "snapshot", "save", &snapshot]).0);
    member.server.kill();
    member.adopt();
    member.server.wait_ready();
    let mut restored = Server::prepare(&[]);
    assert!(run(CALLBOARD, &["restore", &snapshot, restored.data_dir().to_str().unwrap()]).0);
    restored.restart();
    for addr in [member.addr(), restored.client_addr()] {
        for (method, target, status) in [
            ("GET", "/v2/keys/team/", 401),
            ("DELETE", "/v2/keys/team/?recursive=true", 401),
            ("GET", "/v2/keys/team/a", 200),
        ] {
            let ann = format!("Basic {}", b64("ann:secret"));
            let request = Request::new(method, target).header("Authorization", &ann);
            assert_eq!(Client::new(addr).send(&request).unwrap().status(), status, "{target}");
        }
        let endpoint = format!("--endpoints={addr}");
        let status = [&endpoint, "--user=root:secret", "cluster-version", "status"];
        assert!(
            poll(WAIT, || run(CALLBOARD, &status).1.contains("is 0.11").then_some(())).is_some()
        );
    }
}

#[test]
fn a_v2_pattern_that_names_only_a_directory_is_reported() {
    let mut member = Member::single(&["--enable-v2=true"]);
    let mut client = Client::new(member.addr());
    client.put("/dir/key", &[("value", "1")]).unwrap();
    for (role, read) in [("bare", &["/dir", "/dir/key"][..]), ("whole", &["/dir", "/dir/*"])] {
        let body = json!({"role": role, "permissions": {"kv": {"read": read}}});
        let request = Request::new("PUT", &format!("/v2/auth/roles/{role}")).body(body.to_string());
        // etcd serves these routes only once it has determined the cluster version.
        let is_created = || (client.send(&request).unwrap().status() == 201).then_some(());
        assert!(poll(WAIT, is_created).is_some());
    }
    member.server.terminate();
    let data = member.server.data_dir().display().to_string();
    for (_, said) in [member.check(&[]), run(CALLBOARD, &["restore", &data, &format!("{data}2")])] {
        assert!(said.contains(r#""bare" has a permission on the directory "/dir";"#), "{said}");
        assert_eq!(said.matches("on the directory").count(), 1, "{said}");
        assert!(!said.contains("stricter than"), "authentication is disabled: {said}");
    }
}
