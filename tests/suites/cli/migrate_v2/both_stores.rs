//! `migrate-v2` between etcd's separate v2 and v3 stores and Callboard's single keyspace.

use test_support::{etcd, gate, http::Request, process::Process, server::Server};

use super::{expect, start, v2};
use crate::harness::{command, run};

/// Runs commands that must succeed.
#[track_caller]
fn v3(server: &Server, lines: &[&str]) {
    for line in lines {
        let output = run(server, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status, 0, "{line}: {output:?}");
    }
}

/// Checks that `migrate-v2` with these options fails for `reason`, and names `--allow-incomplete`.
#[track_caller]
fn assert_incomplete(old: &Server, new: &Server, options: &str, reason: &str) {
    let line = format!("migrate-v2 --from={} {options}", old.endpoint());
    let output = run(new, &line.split(' ').collect::<Vec<_>>());
    let is_explained = [reason, "--allow-incomplete"].iter().all(|it| output.stderr.contains(it));
    assert!(output.status == 1 && is_explained, "{output:?}");
}

/// Returns etcd and Callboard after a cutover with the v2 key `/v2/key` and two v3 keys.
fn switch_both_stores() -> (Server, Server) {
    let (old, new) = (etcd::start(&["--enable-v2=true"]), Server::start(&["--bcrypt-cost=4"]));
    v3(&old, &["put /v3/key 1", "put /v2/v3 1"]);
    v2(&old, "set /v2/key 1");
    v2(&new, "set /v2/key 1");
    v3(&new, &[&format!("migrate --switch --from={}", old.endpoint())]);
    (old, new)
}

#[test]
fn reverse_copies_new_hidden_keys_and_directories_from_before_the_cutover() {
    let (old, new) = switch_both_stores();
    let mut migration = start(&old.endpoint(), &new, &["--reverse", "--overwrite"]);
    expect(&old, "get /v2/v3", "1\n");
    v3(&new, &["put /v3/new 1", "put /new/a 1", "put /new/a/nested 1"]);
    assert_eq!(migration.wait_exit().code(), Some(1));
    assert_incomplete(&old, &new, "--reverse", "/new/a/nested is not copied");
    let _migration = start(&old.endpoint(), &new, &["--reverse", "--allow-incomplete"]);
    v3(&new, &["put /_h/key 1"]);
    expect(&old, "get /_h/key", "1\n");
    assert_eq!(v2(&old, "ls --sort").stdout, "/new\n/v2\n/v3\n");
    v2(&new, "rm --recursive /_h");
    expect(&old, "get /_h/key", "");
}

#[test]
fn reverse_deletes_the_keys_of_a_range_but_not_those_of_etcd_clients() {
    for flags in [&[][..], &["--v2-poll-first-event-only"]] {
        let (old, new) = (etcd::start(&["--enable-v2=true"]), Server::start(flags));
        v3(&new, &["put /app/a 1", "put /app/b 1", "put /other 1"]);
        let _migration = start(&old.endpoint(), &new, &["--reverse"]);
        expect(&old, "ls --sort /app", "/app/a\n/app/b\n");
        v2(&old, "set /app/own 1");
        v3(&new, &["put /app/b 2", "put /app/new/c 2", "put /app/z 2"]);
        expect(&old, "get /app/z", "2\n");
        v3(&new, &["del --prefix /app/"]);
        expect(&old, "ls --sort /app", "/app/own\n");
    }
}

#[test]
fn reverse_does_not_publish_keys_that_require_a_login() {
    let (old, new) = switch_both_stores();
    v3(&new, &["user add root:pw", "role add root", "user grant-role root root", "auth enable"]);
    let options = ["--reverse", "--overwrite", "--allow-incomplete", "--user=root:pw"];
    let reverse = || start(&old.endpoint(), &new, &options);
    assert_eq!(reverse().wait_exit().code(), Some(1));
    v3(&new, &["--user=root:pw del /v2/v3"]);
    assert_incomplete(&old, &new, "--reverse --user=root:pw", "/v3 is not copied");
    let _migration = reverse();
    for value in ["2", "3"] {
        v3(
            &new,
            &["--user=root:pw put /secret/a 1", &format!("--user=root:pw put /v2/key {value}")],
        );
        expect(&old, "get /v2/key", &format!("{value}\n"));
    }
    assert_eq!(v2(&old, "ls --sort --recursive").stdout, "/v2\n/v2/key\n");
    let from = format!("--from={}", old.endpoint());
    let output = run(&new, &["--user=root:pw", "migrate", &from, "--reverse", "--switch"]);
    assert!(output.status == 1 && output.stderr.contains("require a login"), "{output:?}");
}

#[test]
fn v2_key_does_not_replace_the_v3_key_with_the_same_path() {
    let (old, new) = switch_both_stores();
    v2(&old, "set /v2/v3 late");
    assert_incomplete(&old, &new, "--overwrite", "a key with the same path");
    assert_eq!(v2(&new, "get /v2/v3").stdout, "1\n");

    // The copies that `migrate --reverse` makes in the v3 store are no conflict.
    v2(&old, "rm /v2/v3");
    v3(&old, &["alarm disarm", "put /v2/key 1"]);
    v2(&old, "set /v2/key late");
    let _migration = start(&old.endpoint(), &new, &["--overwrite", "--allow-incomplete"]);
    expect(&new, "get /v2/key", "late\n");
    assert_eq!(v2(&new, "get /v2/v3").stdout, "1\n");
}

#[test]
fn v3_writes_since_a_rollback_are_not_replaced_by_v2_keys() {
    let (old, new) = switch_both_stores();
    v3(&new, &[&format!("migrate --reverse --switch --from={}", old.endpoint()), "alarm disarm"]);
    for server in [&old, &new] {
        v3(server, &["put /both v3", "put /dir/key v3"]);
    }
    for line in ["set /both v2", "set /dir v2", "set /last 1"] {
        v2(&old, line);
    }
    let _migration = start(&old.endpoint(), &new, &["--overwrite", "--allow-incomplete"]);
    expect(&new, "get /last", "1\n");
    v2(&old, "rm /both");
    v2(&old, "set /last 2");
    expect(&new, "get /last", "2\n");
    assert_eq!(["get /both", "get /dir/key"].map(|line| v2(&new, line).stdout), ["v3\n"; 2]);
}

/// Starts a proxy to a server that never forwards the requests that contain `text`.
fn without_responses_to(text: &'static str, server: &Server) -> String {
    gate::start(server.client_addr().to_string(), move |request| {
        String::from_utf8_lossy(request).contains(text)
    })
}

#[test]
fn reverse_copies_nothing_if_it_cannot_tell_whether_keys_require_a_login() {
    let (old, new) = switch_both_stores();
    let args = ["migrate-v2", "--from", &old.endpoint(), "--reverse", "--overwrite"];
    let mut command = command(&new, &args);
    command.env("ETCDCTL_ENDPOINTS", without_responses_to("/v2/auth/enable", &new));
    assert_eq!(Process::spawn(&mut command).wait_exit().code(), Some(1));
    assert_eq!(v2(&old, "ls").stdout, "/v2\n");
}

/// Enables v2 authentication. The user `app` may do everything with keys, and guests read `public`.
fn enable_v2_auth(server: &Server, public: &[&str]) {
    let role = |name: &str, read: &[&str], write: &[&str]| {
        format!(
            r#"{{"role":"{name}","permissions":{{"kv":{{"read":{read:?},"write":{write:?}}}}}}}"#
        )
    };
    for (path, body) in [
        ("roles/guest", &*role("guest", public, &[])),
        ("roles/app", &role("app", &["/*"], &["/*"])),
        ("users/root", r#"{"user":"root","password":"pw"}"#),
        ("users/app", r#"{"user":"app","password":"pw","roles":["app"]}"#),
        ("enable", ""),
    ] {
        let request = Request::new("PUT", &format!("/v2/auth/{path}")).body(body);
        let response = server.client().send(&request).unwrap();
        assert!(response.status() < 300, "{path}: {response:?}");
    }
}

#[test]
fn keys_that_require_a_login_are_not_copied_to_an_open_cluster() {
    let (old, new) = (etcd::start(&["--enable-v2=true"]), Server::start(&[]));
    v2(&old, "set /private/a 1");
    enable_v2_auth(&old, &["/public/*"]);
    let output = run(&new, &["migrate-v2", "--from", &old.endpoint(), "--from-user=root:pw"]);
    assert!(output.status == 1 && output.stderr.contains("requires a login"), "{output:?}");
    assert_eq!(v2(&new, "ls").stdout, "");
    let _migration =
        start(&old.endpoint(), &new, &["--from-user=root:pw", "--allow-anonymous-access"]);
    expect(&new, "get /private/a", "1\n");
}

#[test]
fn reverse_without_root_skips_only_directories_that_would_become_public() {
    let old = etcd::start(&["--enable-v2=true"]);
    let new = Server::start(&["--bcrypt-cost=4"]);
    v3(&new, &["put /exposed/a 1", "put /private/a 1", "put /public/a 1"]);
    enable_v2_auth(&old, &["/exposed*", "/public/*"]);
    enable_v2_auth(&new, &["/public/*"]);
    let options = "--reverse --overwrite --allow-incomplete --user=app:pw --from-user=app:pw";
    let _migration = start(&old.endpoint(), &new, &options.split(' ').collect::<Vec<_>>());
    expect(&old, "get /public/a", "1\n");
    v3(&new, &["--user=app:pw put /exposed-later/a 1", "--user=app:pw put /later/a 1"]);
    expect(&old, "-u app:pw ls --sort", "/later\n/private\n/public\n");
}

#[test]
fn reverse_stops_at_a_new_protected_key_in_a_shared_directory() {
    let (old, new) = switch_both_stores();
    v3(&new, &["del /v2/v3", "put /v2/key 2"]);
    v3(&new, &["user add root:pw", "role add root", "user grant-role root root", "auth enable"]);
    let options = ["--reverse", "--overwrite", "--allow-incomplete", "--user=root:pw"];
    let reverse = || start(&old.endpoint(), &new, &options);
    let mut migration = reverse();
    expect(&old, "get /v2/key", "2\n");
    v3(&new, &["--user=root:pw put /v2/secret 1"]);
    assert_eq!(migration.wait_exit().code(), Some(1));
    assert_eq!(reverse().wait_exit().code(), Some(1));
    assert_eq!(v2(&old, "ls /v2").stdout, "/v2/key\n");
}
