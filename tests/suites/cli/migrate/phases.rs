//! The recorded phase, and the leases, locks and access control that must outlast a cutover.

use rustix::process::Signal;
use test_support::{http::Client, server::Server};

use super::clusters::{Clusters, Side};
use crate::{
    harness::{eventually, run},
    verdicts::{DEPLOY, start_logged, wait_for_log},
};

/// Grants a lease, and returns its ID in hexadecimal.
fn grant(side: &Side<'_>, ttl: i64) -> String {
    format!("{:x}", side.gateway("lease/grant", &format!(r#"{{"TTL":{ttl}}}"#), "/ID"))
}

fn enable_auth(side: &Side<'_>) {
    for line in ["user add root:pw", "role add root", "user grant-role root root", "auth enable"] {
        side.ok(line);
    }
}

#[test]
fn commands_in_the_wrong_phase_change_nothing() {
    let mut clusters = Clusters::start();
    clusters.old().ok("put a 1");
    clusters.restore_snapshot("");
    let (old, new) = (clusters.old(), clusters.new_side());
    let assert_rejected = |commands: &[&str], reason: &str| {
        let state = || [&old, &new].map(|side| (side.revision(), side.accepts_writes("")));
        let before = state();
        for options in commands {
            clusters.migrate(options).exits(1, &[reason]);
            assert_eq!(state(), before, "{options}");
        }
    };
    assert_rejected(&["--reverse", "--reverse --switch"], "clients use the old cluster");
    assert_rejected(&["--finish"], "no cutover is complete");

    let service = clusters.migrate("").in_sync();
    old.ok("put b 1");
    clusters.migrate("--switch").exits(0, &[]);
    service.exits(0, &["nothing is left to copy"]);
    assert_rejected(&["", "--overwrite"], "clients have switched");

    assert_rejected(&["--reverse"], "--unblock 3");
    drop(clusters.migrate("--reverse --unblock=3").in_sync());
    assert_rejected(&["", "--switch", "--overwrite"], "clients have switched");

    clusters.migrate("--finish").exits(0, &[]);
    assert_rejected(&["", "--reverse", "--switch", "--overwrite"], "this migration is finished");
    clusters.migrate("--finish").exits(0, &[]);
}

#[test]
fn a_reverse_service_that_is_left_enabled_does_not_undo_the_next_cutover() {
    let mut clusters = Clusters::start();
    clusters.old().ok("put a 1");
    clusters.restore_snapshot("");
    let (old, new) = (clusters.old(), clusters.new_side());
    clusters.migrate("--one-way --switch").exits(0, &[]);
    drop(clusters.migrate("--one-way --reverse").in_sync());
    clusters.migrate("--one-way --reverse --switch").exits(0, &[]);
    new.ok("alarm disarm");
    let log = clusters.migrate("--one-way --switch").exits(0, &[]);
    let (_, rest) = log.split_once("has all changes up to revision ").unwrap();
    let flag = format!("--unblock {}", rest.split_once(';').unwrap().0);
    for options in ["", "--unblock 2"] {
        clusters.migrate(&format!("--one-way --reverse {options}")).exits(1, &[&flag]);
        assert!(!old.accepts_writes(""));
    }
    let _reverse = clusters.migrate(&format!("--one-way --reverse {flag}")).in_sync();
    assert!(old.accepts_writes(""));
}

#[test]
fn lease_lives_in_both_clusters_until_its_client_stops() {
    let clusters = Clusters::start();
    let (old, new) = (clusters.old(), clusters.new_side());
    let lease = grant(&old, 6);
    let client = old.spawn(&format!("lease keep-alive {lease}"));
    old.ok(&format!("put lock holder --lease={lease}"));
    clusters.migrate("--switch").exits(1, &["nothing would keep them alive"]);
    assert!(old.accepts_writes(""));

    // The lease by which a process shows that it is running outlasts it.
    drop(clusters.migrate("").in_sync());
    clusters.migrate("--switch").exits(1, &["nothing would keep them alive"]);

    let service = clusters.migrate("").in_sync();
    clusters.migrate("--switch").exits(0, &[]);
    let timer = grant(&new, 15);
    new.wait_for(&format!("lease timetolive {timer}"), "already expired");
    assert_eq!(new.ok("get lock"), "lock\nholder\n");
    drop(client);
    service.exits(0, &["keeping leases alive in both clusters"]);
    new.wait_for(&format!("lease timetolive {lease}"), "already expired");
}

#[test]
fn leases_that_no_client_renews_need_a_running_process_or_a_flag() {
    let clusters = Clusters::start();
    let (old, new) = (clusters.old(), clusters.new_side());
    old.ok(&format!("put event 1 --lease={}", grant(&old, 3600)));
    old.ok(&format!("put stopped 1 --lease={}", grant(&old, 20)));
    clusters.migrate("--switch").exits(1, &["may be in use", "--allow-lease-expiry"]);
    clusters.migrate("--switch --allow-lease-expiry").exits(0, &[]);
    assert_eq!(new.ok("get event --print-value-only"), "1\n");
}

#[test]
fn keys_keep_the_order_of_their_creation() {
    let clusters = Clusters::start();
    let (old, new) = (clusters.old(), clusters.new_side());
    let lease = grant(&old, 600);
    for key in ["lock/c", "lock/a", "lock/b"] {
        old.ok(&format!("put {key} 1 --lease={}", if key == "lock/c" { &lease } else { "0" }));
    }
    let list = "get lock/ --prefix --keys-only --sort-by=CREATE --order=ASCEND";
    let service = clusters.migrate("").in_sync();
    assert_eq!(new.ok(list), old.ok(list));
    service.signal(Signal::TERM);
    service.exits(5, &[]);

    // The compaction hides that the key was created again.
    for line in ["del lock/a", "put lock/a 1", "put other 1"] {
        old.ok(line);
    }
    old.ok(&format!("compact {}", old.revision()));
    let _service = clusters.migrate("").in_sync();
    assert_eq!(new.ok(list), old.ok(list));
}

#[test]
fn guest_role_of_etcd_gives_no_anonymous_access() {
    let clusters = Clusters::start();
    let (old, new) = (clusters.old(), clusters.new_side());
    for line in [
        "put /app/key secret",
        "role add guest",
        "role grant-permission guest readwrite /app/ --prefix",
        "user add visitor:pw",
        "user grant-role visitor guest",
    ] {
        old.ok(line);
    }
    enable_auth(&old);
    new.ok("role add guest");
    new.ok("role grant-permission guest read /app --prefix");
    let switch = "--switch --enable-auth --from-user=root:pw";
    clusters.migrate(switch).exits(1, &["the role guest gives", "--allow-anonymous-access"]);
    new.ok("role delete guest");
    let switch = clusters.migrate(switch);
    switch.exits(0, &["skips the permission checks"]);
    let mut anonymous = Client::new(clusters.server.endpoint().parse().unwrap());
    assert_eq!(anonymous.get("/v2/keys/app/key").unwrap().status(), 401);
    assert_eq!(new.ok("get /app/key --user=visitor:pw"), "/app/key\nsecret\n");

    let logins = "--from-user=root:pw --user=root:pw";
    clusters.migrate(&format!("--verify {logins}")).exits(0, &[]);
    clusters.migrate(&format!("--reverse --switch {logins}")).exits(0, &[]);
    assert_eq!(old.ok("role list --user=root:pw"), "guest\nroot\n");
}

#[test]
fn rollback_accepts_another_salt_but_no_deleted_user() {
    let mut clusters = Clusters::start();
    for line in ["put a 1", "user add ann:pw", "user add bob:pw"] {
        clusters.old().ok(line);
    }
    enable_auth(&clusters.old());
    clusters.restore_snapshot("--user=root:pw");
    let (old, new) = (clusters.old(), clusters.new_side());
    let migrate =
        |options| clusters.migrate(&format!("--from-user=root:pw --user=root:pw {options}"));
    migrate("--switch").exits(0, &[]);
    // This gives the same password another hash, as on another member of etcd 3.4.
    old.ok_with_input("user passwd ann --interactive=false --user=root:pw", "pw\n");
    new.ok("user delete bob --user=root:pw");
    migrate("--reverse --switch").exits(1, &["user bob: only in the old cluster"]);
    old.ok("user delete bob --user=root:pw");
    migrate("--reverse --switch").exits(0, &[]);
}

#[test]
fn users_that_cannot_be_read_are_not_a_success() {
    let mut clusters = Clusters::start();
    for line in [
        "put a 1",
        "role add all",
        "role grant-permission all readwrite \x01 --from-key",
        "user add ann:pw",
        "user grant-role ann all",
    ] {
        clusters.old().ok(line);
    }
    let everything = r#"{"name":"all","perm":{"permType":"READ","key":"AA==","range_end":"AA=="}}"#;
    clusters.old().gateway("auth/role/grant", everything, "/header/revision");
    enable_auth(&clusters.old());
    clusters.restore_snapshot("--user=root:pw");
    let line = format!("migrate --verify --from={} --user=root:pw", clusters.etcd.endpoint());
    let output = clusters.new_side().run(&format!("{line} --from-user=ann:pw"), "");
    assert!(output.status == 1 && output.stdout.contains("not compared: users"), "{output:?}");
    clusters.new_side().ok(&format!("{line} --from-user=root:pw"));
}

#[test]
fn finishing_fails_while_a_lease_is_renewed_in_the_blocked_cluster() {
    let clusters = Clusters::start();
    let old = clusters.old();
    let client = old.spawn(&format!("lease keep-alive {}", grant(&old, 15)));
    let service = clusters.migrate("").in_sync();
    clusters.migrate("--switch").exits(0, &[]);
    drop(service);
    clusters.migrate("--finish").exits(1, &["is still being renewed"]);
    drop(client);
    clusters.migrate("--finish").exits(0, &[]);
}

#[test]
fn finishing_fails_while_a_lease_is_renewed_after_the_reversal() {
    let clusters = Clusters::start();
    let old = clusters.old();
    clusters.migrate("--switch").exits(0, &[]);
    drop(clusters.migrate("--reverse").in_sync());
    let _client = old.spawn(&format!("lease keep-alive {}", grant(&old, 15)));
    clusters.migrate("--finish").exits(1, &["is still being renewed"]);
}

#[test]
fn finishing_again_reports_later_writes() {
    let clusters = Clusters::start();
    clusters.old().ok("put a 1");
    clusters.migrate("--switch").exits(0, &[]);
    drop(clusters.migrate("--reverse").in_sync());
    clusters.migrate("--finish").exits(0, &[]);
    clusters.old().ok("del a");
    clusters.old().ok("put b 1");
    clusters.migrate("--finish").exits(1, &["a: deleted", "b: written"]);
}

#[test]
fn emptying_the_inactive_cluster_does_not_empty_the_active_one() {
    let clusters = Clusters::start();
    let old = clusters.old();
    old.ok("put a 1");
    old.ok("put b 1");
    clusters.migrate("--switch").exits(0, &[]);
    let service = clusters.migrate("--reverse").in_sync();
    old.ok("del a --from-key");
    service.exits(1, &["a client has changed"]);
    old.ok(&format!("compact {}", old.revision()));
    clusters.migrate("--reverse").exits(1, &["--overwrite"]);
    let _service = clusters.migrate("--reverse --overwrite");
    old.wait_for("get a c", "a\n1\nb\n1\n");
}

#[test]
fn endpoints_of_separate_clusters_are_rejected() {
    let clusters = Clusters::start();
    let (new, other, from) = (&clusters.server, Server::start(&[]), clusters.etcd.endpoint());
    let migrate = |second: &Server, option| {
        let endpoints = format!("--endpoints={},http://{}", new.endpoint(), second.endpoint());
        run(new, &[&endpoints, "migrate", "--from", &from, option])
    };
    for option in ["--verify", "--switch"] {
        let output = migrate(&other, option);
        assert!(output.status == 1 && output.stderr.contains("separate clusters"), "{output:?}");
    }
    assert_eq!(migrate(new, "--switch").status, 0);
}

#[test]
fn restarts_of_the_destination_renew_no_lease_at_the_source() {
    let mut clusters = Clusters::start();
    let _service = clusters.migrate("").in_sync();
    let read = format!("lease timetolive {}", grant(&clusters.old(), 10));
    eventually(|| {
        // The process needs time to read the lease between two restarts.
        let timer = format!("lease timetolive {}", grant(&clusters.old(), 2));
        clusters.old().wait_for(&timer, "already expired");
        clusters.server.restart();
        let lease = clusters.old().ok(&read);
        if lease.contains("already expired") { Ok(()) } else { Err(lease) }
    });
}

#[test]
fn migration_never_writes_to_the_active_cluster() {
    let clusters = Clusters::start();
    let (old, new) = (clusters.old(), clusters.new_side());
    old.ok("put a 1");
    for (active, inactive, options) in [(&old, &new, ""), (&new, &old, "--one-way --reverse")] {
        let revision = active.revision();
        let service = clusters.migrate(options).in_sync();
        inactive.ok("put a trial");
        service.exits(1, &["a client has changed a", &format!("{options} --switch")]);
        clusters.migrate(&format!("{options} --overwrite --switch")).exits(0, &[]);
        assert_eq!((active.revision(), inactive.ok("get a")), (revision, "a\n1\n".to_owned()));
    }
    clusters.migrate("--one-way").exits(1, &["a rollback has blocked"]);
}

#[test]
fn a_cutover_fails_while_a_deployment_is_on_trial() {
    let mut clusters = Clusters::start();
    clusters.old().ok("put a 1");
    clusters.restore_snapshot("");
    clusters.migrate("--one-way --switch").exits(0, &[]);
    let job = start_logged(&clusters.server, "job", &format!("put /app/color blue {DEPLOY}"));
    wait_for_log(&job, "OK");
    clusters.migrate("--one-way --reverse --switch").exits(1, &["is on trial"]);
    assert!(clusters.new_side().accepts_writes(""));
}
