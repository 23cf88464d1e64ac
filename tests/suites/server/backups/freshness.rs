//! Tests `backup verify --time` for a time after the end of the backup.

use std::process::Command;

use test_support::server::Server;

use super::{GOLDEN, backup, callboard, endpoint, put, succeed, text};

fn assert_unconfirmed(args: &[&str], cause: &str) {
    let output = backup(args, &[]);
    let said = text(&output);
    let is_explained = said.contains("has not confirmed") && said.contains(cause);
    assert!(!output.status.success() && is_explained, "{said}");
}

#[test]
fn a_specified_cluster_must_confirm_the_time() {
    let server = Server::start(&[]);
    let (from, live) = (format!("--from={GOLDEN}/plain"), endpoint(&server));
    let verify = ["verify", &from, "--time=2200-01-01T00:00:00Z"];
    assert_unconfirmed(&[&verify[..], &[&live]].concat(), "not of the running cluster");
    assert_unconfirmed(&[&verify[..], &[&live.replace("http", "https")]].concat(), "https");
    // `CALLBOARD_ENDPOINTS` names a closed port.
    assert_unconfirmed(&verify, "");
}

#[test]
fn without_a_cluster_the_time_only_causes_a_warning() {
    // In a new network namespace, nothing listens at the default endpoint.
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "env", "-i", env!("CARGO_BIN_EXE_callboard")]);
    command.args(["backup", "verify", "--context=", "--time=2200-01-01T00:00:00Z"]);
    let output = command.arg(format!("--from={GOLDEN}/plain")).output().unwrap();
    let said = text(&output);
    assert!(output.status.success(), "{said}");
    assert!(said.contains("is after the end of the backup") && said.contains("not compared"));
}

#[test]
fn a_compaction_fails_the_check_only_if_it_hides_missing_changes() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().display().to_string();
    let mut server = Server::start(&[&format!("--backup-to={target}")]);
    put(&server, "a", "archived"); // revision 2
    succeed(&["now", &endpoint(&server)]);
    server.terminate();
    server.spawn_with(&["--backup-to="]);
    server.wait_ready();
    let live = endpoint(&server);
    let now = || format!("--time={}", jiff::Timestamp::now());
    let compact =
        |revision| assert!(callboard(&[&live, "compaction", revision], &[]).status.success());

    let reached = now();
    put(&server, "a", "missing");
    let missed = now();
    put(&server, "a", "later");
    compact("2");
    succeed(&["verify", "--from", &target, &reached, &live]);
    compact("4");
    assert_unconfirmed(&["verify", "--from", &target, &missed, &live], "2 revisions behind");
}
