//! `history`, `diff`, `revert` and `edit`.

use test_support::server::Server;

use crate::harness::{check_session, command, output_of, run};

#[test]
fn earlier_values_are_shown_and_restored() {
    check_session(&Server::start(&[]), include_str!("history.txt"));
}

#[test]
fn values_are_edited_without_loss() {
    check_session(&Server::start(&[]), include_str!("edit.txt"));
}

#[test]
fn times_are_shown_in_both_zones_and_the_future_is_not_reverted_to() {
    let server = Server::start(&[]);
    assert_eq!(run(&server, &["put", "/a", "1"]).status, 0);
    let mut revert = command(&server, &["revert", "/a", "--to=2200-01-01T23:00:00Z"]);
    let output = output_of(revert.env("TZ", "CET-1"), b"");
    let warning = "2200-01-01T23:00:00Z (2200-01-02 00:00:00 local time) is in the future";
    assert!(output.status == 3 && output.stderr.contains(warning), "{output:?}");
}

#[test]
fn a_folder_needs_no_slash_for_a_user_who_may_read_only_it() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    for line in [
        "put /app/a 1",
        "put /app/a 2",
        "role add app",
        "role grant-permission --prefix app read /app/",
        "user add ann:ann",
        "user grant-role ann app",
        "user add root:root",
        "auth enable",
        "--user=ann:ann history /app",
        "--user=ann:ann diff /app",
        "--user=ann:ann revert /app --dry-run",
    ] {
        let output = run(&server, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status, 0, "{line}: {output:?}");
    }
}
