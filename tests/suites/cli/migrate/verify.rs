//! The comparison that `--verify`, `--switch` and `migrate-v2 --verify` share.

use test_support::{
    clock::poll,
    cluster::SETTLE,
    etcd, gate,
    http::{Client, Request},
    server::Server,
};

use super::clusters::{Clusters, Migration, Side};

/// Checks the exit status and the output of both commands that verify.
#[track_caller]
fn check(clusters: &Clusters, status: i32, expected: &[&str]) {
    for command in ["migrate", "migrate-v2"] {
        let line = format!("{command} --verify --from={}", clusters.etcd.endpoint());
        let output = clusters.new_side().run(&line, "");
        let verdict = if status == 0 { "equal: " } else { "different: " };
        assert!(output.status == status && output.stdout.starts_with(verdict), "{output:?}");
        for text in expected {
            assert!(output.stdout.contains(text), "{command}: {text:?} is missing from {output:?}");
        }
    }
}

fn start_with_v2() -> Clusters {
    let etcd = etcd::start(&["--enable-v2=true", "--bcrypt-cost=4"]);
    Clusters { etcd, server: Server::start(&["--bcrypt-cost=4"]) }
}

#[test]
fn both_stores_of_etcd_are_compared() {
    let mut clusters = start_with_v2();
    clusters.old().ok("put /v3 1");
    clusters.restore_snapshot("");
    check(&clusters, 0, &["not compared: hidden v2 keys"]);

    let [mut old, mut new] = [clusters.etcd.endpoint(), clusters.server.endpoint()]
        .map(|endpoint| Client::new(endpoint.parse().unwrap()));
    old.put("/v2", &[("value", "1"), ("ttl", "900")]).unwrap();
    check(&clusters, 1, &["v2 store: /v2: only in the old cluster"]);
    clusters.migrate("--switch").exits(1, &["v2 store: /v2", "--leave-v2-keys"]);
    assert!(clusters.old().accepts_writes(""));
    clusters.migrate("--switch --leave-v2-keys").exits(0, &["v2 store: /v2"]);
    clusters.migrate("--switch").exits(1, &["v2 store: /v2"]);

    new.put("/v2", &[("value", "1")]).unwrap();
    old.put("/_hidden", &[("value", "new")]).unwrap();
    new.put("/_hidden", &[("value", "old")]).unwrap();
    check(&clusters, 1, &["/v2: different expiration time", "/_hidden: different value"]);
}

#[test]
fn copying_the_v2_store_keeps_the_v3_keys() {
    let mut clusters = start_with_v2();
    clusters.old().ok("put /v3/key kept");
    Client::new(clusters.etcd.endpoint().parse().unwrap())
        .put("/v2", &[("value", "copied")])
        .unwrap();
    clusters.restore_snapshot("");
    let (old, new) = (clusters.old(), clusters.new_side());
    let copying = new.spawn(&format!("migrate-v2 --overwrite --from={}", clusters.etcd.endpoint()));
    new.wait_for("get /v2", "copied");
    drop(copying);
    clusters.migrate("--switch").exits(0, &["still accepts writes to its v2 store"]);
    assert!([old, new].iter().all(|side| side.ok("get /v3/key").contains("kept")));
}

#[test]
fn uncopied_changes_users_and_authentication_are_differences() {
    let mut clusters = start_with_v2();
    let add_root = |side: Side<'_>| {
        for line in ["user add root:pw", "role add root", "user grant-role root root"] {
            side.ok(line);
        }
    };
    add_root(clusters.old());
    clusters.old().ok("put a 1");
    clusters.restore_snapshot("");
    let (old, new) = (clusters.old(), clusters.new_side());
    let migration = clusters.migrate("");
    old.ok("put a 2");
    new.wait_for("get a", "2");
    drop(migration);
    check(&clusters, 0, &[]);
    old.ok_with_input("user passwd root --interactive=false", "pw\n");
    check(&clusters, 1, &["user root: different password"]);

    old.ok("put a 3");
    old.ok("role add reader");
    new.ok("user add intruder:pw");
    let expected = [
        "a: different value",
        "role reader: only in the old cluster",
        "user intruder: only in the new cluster",
    ];
    check(&clusters, 1, &expected);

    old.ok("auth enable");
    let line = format!("migrate --verify --from={} --from-user=root:pw", clusters.etcd.endpoint());
    let output = new.run(&line, "");
    assert!(
        output.stdout.contains("authentication: enabled only in the old cluster"),
        "{output:?}"
    );
}

#[test]
fn v2_permissions_are_compared_and_v2_passwords_need_a_flag() {
    let clusters = start_with_v2();
    let send = |endpoint: String, field: &str, pattern: &str| {
        let body = format!(r#"{{"role":"app","{field}":{{"kv":{{"read":["{pattern}"]}}}}}}"#);
        let request = Request::new("PUT", "/v2/auth/roles/app").body(body);
        let status = Client::new(endpoint.parse().unwrap()).send(&request).unwrap().status();
        assert!(status < 300, "{status}");
    };
    send(clusters.etcd.endpoint(), "permissions", "/app/*");
    send(clusters.server.endpoint(), "permissions", "/app/*");
    check(&clusters, 0, &[]);
    send(clusters.server.endpoint(), "grant", "/other/*");
    check(&clusters, 1, &["v2 role app: different permissions"]);

    send(clusters.etcd.endpoint(), "grant", "/other/*");
    for (server, password) in [(&clusters.etcd, "changed"), (&clusters.server, "earlier")] {
        let body = format!(r#"{{"user":"ann","password":"{password}"}}"#);
        let request = Request::new("PUT", "/v2/auth/users/ann").body(body);
        assert_eq!(server.client().send(&request).unwrap().status(), 201);
    }
    check(&clusters, 1, &["the passwords of the v2 users ann", "--ignore-v2-passwords"]);
    let from = clusters.etcd.endpoint();
    clusters.new_side().ok(&format!("migrate-v2 --verify --ignore-v2-passwords --from={from}"));
}

/// Returns the option that reaches etcd through a proxy, which never forwards requests for `path`.
fn from_etcd_without(path: &'static str, clusters: &Clusters) -> String {
    let is_held = move |request: &[u8]| String::from_utf8_lossy(request).contains(path);
    format!("--from={}", gate::start(clusters.etcd.endpoint(), is_held))
}

#[test]
fn clusters_are_not_equal_if_v2_authentication_cannot_be_read() {
    let clusters = start_with_v2();
    let from = from_etcd_without("/v2/auth/enable", &clusters);
    let output = clusters.new_side().run(&format!("migrate --verify {from}"), "");
    assert!(output.status == 1 && output.stdout.contains("v2 authentication"), "{output:?}");
}

#[test]
fn no_user_is_deleted_if_the_v2_users_cannot_be_read() {
    let mut clusters = start_with_v2();
    clusters.old().ok("put /k 1");
    clusters.old().ok("user add app:pw");
    clusters.restore_snapshot("");
    clusters.old().ok("user delete app");
    let migration = Migration::start(&clusters.server, &from_etcd_without("/v2/auth/", &clusters));
    let is_in_sync = || migration.log().contains("--switch").then_some(());
    assert!(poll(4 * SETTLE, is_in_sync).is_some(), "{}", migration.log());
    assert_eq!(clusters.new_side().ok("user list"), "app\n");
}

/// Migrates the v3 key `/v3/key` and the v2 key `/v2/key`, and returns v2 clients of both clusters.
fn switch_both_stores(clusters: &Clusters) -> [Client; 2] {
    let [mut old, new] = [clusters.etcd.endpoint(), clusters.server.endpoint()]
        .map(|endpoint| Client::new(endpoint.parse().unwrap()));
    clusters.old().ok("put /v3/key 1");
    old.put("/v2/key", &[("value", "copied")]).unwrap();
    drop(clusters.migrate("").in_sync());
    let side = clusters.new_side();
    let copying = side.spawn(&format!("migrate-v2 --from={}", clusters.etcd.endpoint()));
    side.wait_for("get /_callboard_migration", "_callboard");
    side.wait_for("get /v2/key", "copied");
    drop(copying);
    clusters.migrate("--switch").exits(0, &[]);
    assert_eq!(clusters.old().ok("get / --prefix"), "/v3/key\n1\n");
    [old, new]
}

#[test]
fn v2_writes_after_the_cutover_are_reported() {
    let clusters = start_with_v2();
    let [mut old, mut new] = switch_both_stores(&clusters);
    new.put("/v2/key", &[("value", "moved")]).unwrap();
    clusters.migrate("--switch").exits(0, &["already complete"]);
    old.put("/v2/key", &[("value", "late")]).unwrap();
    for option in ["--switch", "--finish"] {
        clusters.migrate(option).exits(1, &["v2 store: /v2/key: different value"]);
    }
    clusters.migrate("--finish --leave-v2-keys").exits(0, &["is finished"]);
}

#[test]
fn rollback_fails_without_new_v2_keys() {
    let clusters = start_with_v2();
    let [mut old, mut new] = switch_both_stores(&clusters);
    clusters.new_side().ok("put /v3/new 1");
    new.put("/v2/new", &[("value", "1")]).unwrap();
    let differences = ["v2 store: /v2/new: created", "v2 store: lacks /v3,", "--leave-v2-keys"];
    clusters.migrate("--reverse --switch").exits(1, &differences);
    old.put("/v2/new", &[("value", "1")]).unwrap();
    old.put("/v3/new", &[("value", "1")]).unwrap();
    clusters.migrate("--reverse --switch").exits(0, &[]);
    clusters.migrate("--finish").exits(0, &["is finished"]);
}

#[test]
fn both_migrations_can_run_together() {
    let clusters = start_with_v2();
    let (old, new) = (clusters.old(), clusters.new_side());
    let mut v2 = Client::new(clusters.etcd.endpoint().parse().unwrap());
    old.ok("put /app/v3 kept");
    v2.put("/app/v2", &[("value", "copied")]).unwrap();
    let _migration = clusters.migrate("").in_sync();
    let _copying = new.spawn(&format!("migrate-v2 --from={}", clusters.etcd.endpoint()));
    new.wait_for("get /app/v2", "copied");
    v2.send(&Request::new("DELETE", "/v2/keys/app?recursive=true")).unwrap();
    v2.put("/last", &[("value", "copied")]).unwrap();
    new.wait_for("get /last", "copied");
    clusters.migrate("--switch").exits(0, &[]);
    assert_eq!(old.ok("get / --prefix"), "/app/v3\nkept\n");
    assert_eq!(new.ok("get /app/ --prefix"), "/app/v3\nkept\n");
}

#[test]
fn a_copy_of_a_deleted_v2_key_does_not_become_a_v3_key() {
    let clusters = start_with_v2();
    let (old, new) = (clusters.old(), clusters.new_side());
    let mut v2 = Client::new(clusters.etcd.endpoint().parse().unwrap());
    old.ok("put /v3 kept");
    drop(clusters.migrate("").in_sync());
    v2.put("/app/brief", &[("value", "copied")]).unwrap();
    let copying = new.spawn(&format!("migrate-v2 --from={}", clusters.etcd.endpoint()));
    new.wait_for("get /app/brief", "copied");
    drop(copying);
    // `migrate-v2` stores its position only after a while.
    new.ok("del /_callboard_migration");
    v2.send(&Request::new("DELETE", "/v2/keys/app?recursive=true")).unwrap();
    clusters.migrate("--switch").exits(0, &[]);
    assert_eq!(old.ok("get /app/ --prefix") + &new.ok("get /app/ --prefix"), "");
}

#[test]
fn v2_client_that_moves_before_the_cutover_stops_the_migration() {
    let clusters = start_with_v2();
    clusters.etcd.client().put("/v2/key", &[("value", "1")]).unwrap();
    let migration = clusters.migrate("").in_sync();
    clusters.server.client().put("/v2/early", &[("value", "1")]).unwrap();
    migration.exits(1, &["changed /v2/early", "move v2 clients only after the cutover"]);
    assert_eq!(clusters.old().ok("get /v2/early"), "");
}

#[test]
fn finishing_fails_while_the_old_cluster_has_uncopied_writes() {
    let clusters = Clusters::start();
    let (old, new) = (clusters.old(), clusters.new_side());
    old.ok("put a 1");
    clusters.migrate("--switch").exits(0, &[]);
    drop(clusters.migrate("--reverse").in_sync());
    new.ok("put a 2");
    old.ok("put late 1");
    let log = clusters.migrate("--finish").exits(1, &["late: only in the old cluster"]);
    assert!(!log.contains("a: different"), "{log}");
    clusters.migrate("--finish --force").exits(0, &["keys were removed"]);
    clusters.migrate("--finish").exits(0, &["is finished"]);
}
