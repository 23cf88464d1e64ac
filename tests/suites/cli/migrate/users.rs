//! Users and passwords: every way to set them, and the guards against a lockout.

use std::fs;

use test_support::{
    clock::poll,
    http::{Client, Request},
    process::WAIT,
};

use super::clusters::{Clusters, Side};

/// Creates `root` and `ann` with the password `old`.
fn add_users(side: &Side<'_>) {
    for line in ["user add root:old", "user add ann:old", "role add root"] {
        side.ok(line);
    }
    side.ok("user grant-role root root");
    side.ok("put a 1");
}

fn set_password(side: &Side<'_>, name: &str, password: &str, options: &str) {
    side.ok_with_input(
        &format!("user passwd {name} --interactive=false {options}"),
        format!("{password}\n"),
    );
}

/// Whether `login`, which is `NAME:PASSWORD`, is accepted. Authentication must be enabled.
fn can_log_in(side: &Side<'_>, login: &str) -> bool {
    assert_ne!(side.run("get a", "").status, 0, "authentication is disabled");
    let name = login.split(':').next().unwrap();
    side.run(&format!("user get {name} --user={login}"), "").status == 0
}

#[test]
fn keys_that_require_a_login_are_not_copied_to_an_open_cluster() {
    let clusters = Clusters::start();
    add_users(&clusters.old());
    clusters.old().ok("auth enable");
    for (options, remedy) in [("", "auth enable"), ("--switch", "--enable-auth")] {
        let migration = clusters.migrate(&format!("--from-user=root:old {options}"));
        migration.exits(1, &["require a login", remedy, "--allow-anonymous-access"]);
        assert_eq!(clusters.new_side().ok("get a"), "");
    }
    let accepted = "--from-user=root:old --allow-anonymous-access";
    let service = clusters.migrate(accepted).in_sync();
    let switch = clusters.migrate(&format!("{accepted} --switch"));
    switch.exits(1, &["enabled only in the old cluster", "--enable-auth"]);
    let repeated = clusters.migrate("--switch --enable-auth --from-user=root:old");
    repeated.exits(0, &["authentication is now enabled"]);
    service.exits(0, &[]);
    assert!(can_log_in(&clusters.new_side(), "ann:old"));
}

#[test]
fn replication_stops_once_only_the_source_requires_a_login() {
    let clusters = Clusters::start();
    add_users(&clusters.old());
    let service = clusters.migrate("--from-user=root:old").in_sync();
    clusters.old().ok("auth enable");
    // A check of the protection is valid for a moment.
    let mut count = 0;
    let has_stopped = || {
        count += 1;
        clusters.old().ok(&format!("put secret {count} --user=root:old"));
        service.log().contains("require a login").then_some(())
    };
    poll(WAIT, has_stopped).expect("the replication stops");
    service.exits(1, &["require a login", "--allow-anonymous-access"]);
    assert_ne!(clusters.new_side().ok("get secret"), format!("secret\n{count}\n"));
}

#[test]
fn passwords_are_copied_and_authentication_needs_proof_that_root_can_log_in() {
    let clusters = Clusters::start();
    let (old, new) = (clusters.old(), clusters.new_side());
    clusters.migrate("--switch --enable-auth").exits(1, &["there is no user root"]);
    add_users(&old);
    old.ok("user add machine --no-password");
    set_password(&old, "machine", "ignored", "");
    for login in ["", "--user=root:wrong"] {
        let switch = clusters.migrate(&format!("--switch --enable-auth {login}"));
        switch.exits(1, &["cannot enable authentication"]);
        assert!(old.accepts_writes(""));
        assert_eq!(new.ok("user list") + &new.ok("get a"), "", "nothing was copied");
    }

    old.ok("auth enable");
    let switch = clusters.migrate("--switch --enable-auth --from-user=root:old");
    let log = switch.exits(0, &["authentication is now enabled"]);
    assert!(!log.contains("cannot tell"), "{log}");
    assert!(can_log_in(&new, "root:old") && can_log_in(&new, "ann:old"));
    // A certificate-only user stays one.
    set_password(&new, "machine", "ignored", "--user=root:old");
    assert!(!can_log_in(&new, "machine:ignored"));
}

#[test]
fn passwords_can_be_set_on_a_later_run() {
    let clusters = Clusters::start();
    let (old, new) = (clusters.old(), clusters.new_side());
    add_users(&old);
    // Version 0.1.0 created users without a password.
    for name in ["given", "generated", "copied"] {
        old.ok(&format!("user add {name}:old"));
        new.ok(&format!("user add {name} --no-password"));
    }
    drop(clusters.migrate("").in_sync());
    for name in ["given", "generated"] {
        new.ok(&format!("user delete {name}"));
        new.ok(&format!("user add {name} --no-password"));
    }
    new.ok("auth enable");
    assert!(can_log_in(&new, "copied:old"));

    // The file is as PowerShell writes it, and changes the password that the command itself uses.
    let text = "\u{feff}given:from:file\r\n\r\nroot:new\r\nnobody:x\r\n";
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let directory = clusters.server.dir();
    fs::write(directory.join("given"), bytes).unwrap();
    let run = clusters.migrate("--user=root:old --passwords=given --new-passwords=made").in_sync();
    assert!(run.log().contains("unknown users in --passwords: nobody"), "{}", run.log());
    drop(run);
    set_password(&new, "ann", "by-hand", "--user=root:new");

    clusters.migrate("--user=root:new --switch").exits(0, &["keeping passwords"]);
    let made = fs::read_to_string(directory.join("made")).unwrap();
    let generated = made.lines().find(|line| line.starts_with("generated:")).expect(&made);
    for login in ["root:new", "given:from:file", "ann:by-hand", generated] {
        assert!(can_log_in(&new, login), "{login}");
    }
}

#[test]
fn password_changes_are_copied_at_the_switch_and_block_a_rollback() {
    let mut clusters = Clusters::start();
    add_users(&clusters.old());
    clusters.old().ok("auth enable");
    clusters.restore_snapshot("--user=root:old");
    let (old, new) = (clusters.old(), clusters.new_side());
    set_password(&old, "ann", "changed", "--user=root:old");
    set_password(&old, "root", "changed", "--user=root:old");
    let switch = clusters.migrate("--switch --from-user=root:changed --user=root:old");
    switch.exits(0, &["copied the changed passwords of: ann, root"]);
    assert!(can_log_in(&new, "ann:changed") && can_log_in(&new, "root:changed"));
    assert!(!can_log_in(&new, "ann:old"));

    // etcd accepts no hashes.
    set_password(&new, "ann", "latest", "--user=root:changed");
    let rollback = "--reverse --switch --from-user=root:changed --user=root:changed";
    clusters.migrate(rollback).exits(1, &["cannot copy the new or changed passwords", ": ann\n"]);
    assert!(new.accepts_writes("--user=root:changed"));
    fs::write(clusters.server.dir().join("given"), "ann:latest").unwrap();
    clusters.migrate(&format!("{rollback} --passwords=given")).exits(0, &[]);
    assert!(can_log_in(&old, "ann:latest"));
}

#[test]
fn users_that_were_deleted_in_etcd_are_deleted_in_the_new_cluster() {
    let mut clusters = Clusters::start();
    clusters.old().ok("user add ann:old");
    clusters.old().ok("put a 1");
    clusters.restore_snapshot("");
    let (old, new) = (clusters.old(), clusters.new_side());
    old.ok("user delete ann");
    new.ok("user add local:new");
    clusters.migrate("--switch --keep-extra").exits(0, &["deleted the user ann"]);
    assert_eq!(new.ok("user list"), "local\n");
    // The password would matter as soon as authentication is enabled.
    clusters.migrate("--reverse --switch").exits(1, &["cannot copy the new", "--passwords"]);
}

#[test]
fn a_permission_that_was_reduced_in_etcd_is_reduced_in_the_new_cluster() {
    let mut clusters = Clusters::start();
    for line in ["role add app", "role grant-permission app readwrite /app/ --prefix", "put a 1"] {
        clusters.old().ok(line);
    }
    clusters.restore_snapshot("");
    let (old, new) = (clusters.old(), clusters.new_side());
    old.ok("role grant-permission app read /app/ --prefix");
    let reduced = old.ok("role get app");
    assert_ne!(new.ok("role get app"), reduced);
    clusters.migrate("--switch").exits(0, &[]);
    assert_eq!(new.ok("role get app"), reduced);
}

#[test]
fn permissions_that_cover_no_keys_in_etcd_are_skipped() {
    let clusters = Clusters::start();
    clusters.old().ok("role add app");
    clusters.old().ok("role grant-permission app read kept");
    let expected = clusters.old().ok("role get app");
    let (mut etcd, mut notices) = (Client::new(clusters.etcd.client_addr()), Vec::new());
    // From the empty key to the end, and from "m" to "c". Later releases of etcd reject both.
    for range in [r#"{"range_end":"AA=="}"#, r#"{"key":"bQ==","range_end":"Yw=="}"#] {
        let body = format!(r#"{{"name":"app","perm":{range}}}"#);
        let response = etcd.send(&Request::new("POST", "/v3/auth/role/grant").body(body)).unwrap();
        notices.extend((response.status() == 200).then_some("that cover no keys"));
    }
    clusters.migrate("--switch").exits(0, &notices);
    assert_eq!(clusters.new_side().ok("role get app"), expected);
}

#[test]
fn cutover_fails_while_a_deleted_user_would_keep_its_roles() {
    let clusters = Clusters::start();
    let (old, new) = (clusters.old(), clusters.new_side());
    add_users(&old);
    old.ok("user add machine --no-password");
    for name in ["ann", "machine"] {
        old.ok(&format!("user grant-role {name} root"));
    }
    drop(clusters.migrate("--new-passwords=made").in_sync());
    for (side, status, text) in
        [(&old, 1, "user machine: only in the new"), (&new, 0, "point the clients")]
    {
        assert!(old.accepts_writes(""));
        side.ok("user delete ann");
        side.ok("user delete machine");
        clusters.migrate("--switch --new-passwords=made").exits(status, &[text]);
    }
    new.ok("user add later --no-password");
    new.ok("user grant-role later root");
    clusters.migrate("--switch").exits(0, &["already complete"]);
}

#[test]
fn cutover_fails_at_any_user_or_role_that_only_the_destination_has() {
    let mut clusters = Clusters::start();
    add_users(&clusters.old());
    clusters.old().ok("role add former");
    clusters.restore_snapshot("");
    let (old, new) = (clusters.old(), clusters.new_side());
    // Her hash no longer shows that she came from etcd.
    set_password(&new, "ann", "new", "");
    old.ok("user delete ann");
    old.ok("role delete former");
    let differences = ["user ann: only in the new", "role former: only in the new", "--keep-extra"];
    clusters.migrate("--switch").exits(1, &differences);
    assert!(old.accepts_writes(""));
    clusters.migrate("--switch --keep-extra").exits(0, &differences[..2]);
}
