//! Tests that `backup verify` fails for a backup that lacks changes which it should have.

use std::{fs, process::Command};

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
fn a_specified_cluster_must_confirm_an_old_backup() {
    let server = Server::start(&[]);
    let from = format!("--from={GOLDEN}/plain");
    assert_unconfirmed(&["verify", &from, &endpoint(&server)], "not of the running cluster");
    assert_unconfirmed(&["verify", &from], "--revision 5");
}

#[test]
fn a_backup_may_lag_by_the_clusters_interval() {
    let dir = tempfile::tempdir().unwrap();
    let (target, copy) = (dir.path().join("backup"), dir.path().join("copy"));
    let to = format!("--backup-to={}", target.display());
    let mut server = Server::start(&[&to]);
    let (from, live) = (format!("--from={}", copy.display()), endpoint(&server));
    put(&server, "a", "archived"); // revision 2
    succeed(&["now", &live]);
    // The copy has only the last full backup, whose name says that it is ten minutes old.
    let cluster = fs::read_dir(&target).unwrap().next().unwrap().unwrap();
    let files = fs::read_dir(cluster.path()).unwrap().map(|file| file.unwrap().path());
    let full = files.filter(|path| path.extension() == Some("full".as_ref())).max().unwrap();
    let (start, _) = full.file_name().unwrap().to_str().unwrap().rsplit_once('-').unwrap();
    let name = format!("{start}-{}.full", jiff::Timestamp::now().as_millisecond() - 600_000);
    fs::create_dir_all(copy.join(cluster.file_name())).unwrap();
    fs::copy(&full, copy.join(cluster.file_name()).join(name)).unwrap();
    assert!(succeed(&["verify", &from, &live]).contains("up to date"), "the cluster is idle");

    // The compaction hides that the missing changes are recent.
    put(&server, "a", "missing");
    put(&server, "a", "later");
    assert!(callboard(&[&live, "compaction", "4"], &[]).status.success());
    let output = backup(&["verify", &from, &live], &[]);
    assert!(!output.status.success() && text(&output).contains("has stopped"), "{output:?}");
    server.terminate();
    server.spawn_with(&["--backup-interval=1h"]);
    server.wait_ready();
    assert!(succeed(&["verify", &from, &live]).contains("2 revisions behind"));
}

#[test]
fn without_a_cluster_only_a_recent_file_shows_that_the_backup_is_current() {
    let original = fs::read_dir(format!("{GOLDEN}/plain")).unwrap().next().unwrap().unwrap();
    let files = fs::read_dir(original.path()).unwrap().map(|file| file.unwrap().path());
    let full = files.filter(|path| path.extension() == Some("full".as_ref())).max().unwrap();
    let (start, _) = full.file_name().unwrap().to_str().unwrap().rsplit_once('-').unwrap();
    let revision = format!("--revision={}", start.rsplit('-').next().unwrap());
    for (age_seconds, point, is_verified) in [
        (0, None, true),
        (40, None, false),
        (-3600, None, false),
        (40, Some(&*revision), true),
        (40, Some("--time=0s"), false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let cluster = dir.path().join(original.file_name());
        let millis = jiff::Timestamp::now().as_millisecond() - 1000 * age_seconds;
        fs::create_dir(&cluster).unwrap();
        fs::copy(&full, cluster.join(format!("{start}-{millis}.full"))).unwrap();
        // In a new network namespace, nothing listens at the default endpoint.
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net", "env", "-i", env!("CARGO_BIN_EXE_callboard")]);
        command.args(["backup", "verify", "--context=", "--from"]).arg(dir.path()).args(point);
        let output = command.output().unwrap();
        let outcome = (output.status.success(), text(&output).contains("has not confirmed"));
        assert_eq!(outcome, (is_verified, !is_verified), "{age_seconds} {point:?}: {output:?}");
    }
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
