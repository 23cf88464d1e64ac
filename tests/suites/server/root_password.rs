//! A cluster that requires authentication from its founding.

use std::fs;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use tempfile::NamedTempFile;
use test_support::{cluster::Cluster, http::Request, server::Server};

/// Returns a file with this text, and the flags that make it root's password.
fn password_file(text: &str) -> (NamedTempFile, [String; 2]) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    let flag = format!("--initial-root-password-file={}", file.path().display());
    (file, [flag, "--bcrypt-cost=4".to_owned()])
}

/// Returns the status of a request as root, or of an anonymous one if the password is empty.
fn status(server: &Server, method: &str, path: &str, password: &str) -> u16 {
    let mut request = Request::new(method, path);
    if !password.is_empty() {
        let credentials = STANDARD.encode(format!("root:{password}"));
        request = request.header("Authorization", &format!("Basic {credentials}"));
    }
    server.client().send(&request).unwrap().status()
}

#[track_caller]
fn assert_secured(server: &Server, password: &str) {
    let statuses = ["", password].map(|password| status(server, "GET", "/v2/keys/", password));
    assert_eq!(statuses, [401, 200]);
}

#[test]
fn a_late_founder_gets_the_first_password_and_one_without_the_option_stays_out() {
    let ((_first, flags), (_late, late_flags)) = (password_file("first\n"), password_file("late"));
    let mut cluster = Cluster::stopped(3, &["--unsafe-quorum-bootstrap"]);
    for n in 0..2 {
        cluster.member(n).spawn_with(&[&flags[0], &flags[1]]);
    }
    for n in 0..2 {
        cluster.member(n).wait_ready();
        assert_secured(cluster.member(n), "first");
    }
    let late = cluster.member(2);
    late.spawn();
    late.wait_for_log("initial-root-password-file must be set on all founders or on none");
    late.kill();
    late.spawn_with(&[&late_flags[0], &late_flags[1]]);
    late.wait_ready();
    assert_secured(late, "first");
    assert_eq!(status(late, "GET", "/v2/keys/", "late"), 401);
}

#[test]
fn an_interrupted_founding_sets_the_password_after_the_restart() {
    let (_file, flags) = password_file("secret");
    let mut cluster = Cluster::stopped(2, &[&flags[0], &flags[1]]);
    // The first member writes its initial files, and gets no quorum: the other one waits to join a
    // cluster of another size.
    let others = format!("--initial-cluster={},x=http://127.0.0.1:1", cluster.initial_cluster());
    cluster.member(0).spawn();
    cluster.member(1).spawn_with(&["--initial-cluster-state=existing", &others]);
    cluster.member(0).wait_for_log("data loaded");
    for n in 0..2 {
        cluster.member(n).kill();
    }
    assert!(!cluster.member(0).log().contains("set the initial password"));
    for n in 0..2 {
        cluster.member(n).spawn();
    }
    for n in 0..2 {
        cluster.member(n).wait_ready();
        assert_secured(cluster.member(n), "secret");
    }
}

#[test]
fn the_file_never_changes_an_existing_cluster() {
    let (file, flags) = password_file("first");
    let mut open = Server::start(&[]).with(&flags);
    open.restart();
    assert_eq!(status(&open, "GET", "/v2/keys/", ""), 200);
    open.wait_for_log("applies only to a new cluster");

    let mut server = Server::prepare(&[]).with(&flags).started();
    fs::write(&file, "second").unwrap();
    server.restart();
    assert_secured(&server, "first");
    assert_eq!(status(&server, "DELETE", "/v2/auth/enable", "first"), 200);
    drop(file);
    server.restart();
    assert_eq!(status(&server, "GET", "/v2/keys/", ""), 200);
}

#[test]
fn a_lost_first_snapshot_does_not_open_the_cluster() {
    let (_file, flags) = password_file("secret");
    let mut server = Server::prepare(&[]).with(&flags).started();
    server.kill();
    let files = fs::read_dir(server.data_dir().join("member/snap")).unwrap();
    let snapshots =
        files.map(|file| file.unwrap().path()).filter(|path| path.extension().is_some());
    let [snapshot] = &snapshots.collect::<Vec<_>>()[..] else { panic!("expected one snapshot") };
    fs::remove_file(snapshot).unwrap();
    server.restart();
    assert_secured(&server, "secret");
}

#[test]
fn no_cluster_is_founded_without_a_password() {
    let (_file, flags) = password_file("\n");
    let mut server = Server::prepare(&[]).with(&flags);
    for flags in [&["--check-config"][..], &[]] {
        server.spawn_with(flags);
        assert_eq!(server.wait_exit().code(), Some(1));
    }
    assert_eq!(server.log().matches("expected one line with a password").count(), 2);
    assert!(!server.data_dir().join("member/founded").exists());
}

#[test]
fn spaces_and_quotes_around_the_password_are_kept_with_a_warning() {
    for (password, warning) in
        [("s3cret ", Some("spaces")), ("\"s3cret\"", Some("quotes")), ("s3cret's x", None)]
    {
        let (_file, flags) = password_file(&format!("{password}\r\n"));
        let server = Server::start(&[&flags[0], &flags[1]]);
        assert_secured(&server, password);
        server.wait_for_log("set the initial password");
        let (log, text) = (server.log(), format!("{} around the", warning.unwrap_or_default()));
        assert!(log.contains(&text) == warning.is_some() && !log.contains("s3cret"), "{log}");
    }
}
