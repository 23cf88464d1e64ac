//! Restore procedures that are common in etcd runbooks.

use std::{fs, path::Path, process::Output};

use test_support::{http::Client, programs::callboard_command, server::Server};

fn callboard(dir: &Path, args: &[&str]) -> Output {
    let mut command = callboard_command();
    command.env_clear().current_dir(dir).args(args).output().unwrap()
}

fn assert_success(output: &Output) {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Returns a stopped server without data. `dir` gets a backup of its key in `saved.db`, and another
/// in the backup destination `backup`.
fn back_up_and_wipe(dir: &Path) -> Server {
    let mut server = Server::prepare(&[]);
    server.spawn_with(&[&format!("--backup-to={}", dir.join("backup").display())]);
    server.wait_ready();
    assert_eq!(
        Client::new(server.client_addr()).put("/k", &[("value", "1")]).unwrap().status(),
        201
    );
    let endpoints = format!("--endpoints=http://{}", server.client_addr());
    assert_success(&callboard(dir, &["snapshot", "save", "saved.db", &endpoints]));
    assert_success(&callboard(dir, &["backup", "now", &endpoints]));
    assert!(server.terminate().success());
    fs::remove_dir_all(server.data_dir()).unwrap();
    server
}

/// The member is restored under a host name, and started with the address of that name.
#[test]
fn every_restore_command_supports_host_names_and_moving_only_member() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let mut server = back_up_and_wipe(dir);
    let host_name = format!("http://localhost:{}", server.peer_addr().port());
    let cluster = format!("--initial-cluster=n1={host_name}");
    let by_address = format!("--initial-advertise-peer-urls=http://{}", server.peer_addr());
    let by_name = format!("--initial-advertise-peer-urls={host_name}");
    for command in [
        &["snapshot", "restore", "saved.db", "--data-dir=scratch", &cluster, &by_address][..],
        &["restore", "saved.db", "scratch", &by_name],
        &["backup", "restore", "--from=backup", "--data-dir=scratch", &by_name],
    ] {
        assert_success(&callboard(dir, &[command, &["--name=n1"]].concat()));
        fs::create_dir(server.data_dir()).unwrap();
        fs::rename(dir.join("scratch/member"), server.data_dir().join("member")).unwrap();
        fs::remove_dir_all(dir.join("scratch")).unwrap();
        assert_success(&callboard(&server.data_dir(), &["check-data-dir", "."]));

        server.restart();
        let response = Client::new(server.client_addr()).get("/v2/keys/k").unwrap();
        assert!(response.text().contains(r#""value":"1""#), "{command:?}: {}", response.text());
        server.kill();
        fs::remove_dir_all(server.data_dir()).unwrap();
    }
}

#[test]
fn snapshot_restore_explains_an_invalid_member_list() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    back_up_and_wipe(dir);
    for (cluster, reason) in [
        ("--initial-cluster=default=http://localhost:2", "http://localhost:2"),
        ("--initial-cluster=default=http://127.0.0.1:1,", "expected name=url"),
    ] {
        let advertised = "--initial-advertise-peer-urls=http://127.0.0.1:1";
        let output = callboard(dir, &["snapshot", "restore", "saved.db", cluster, advertised]);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(reason), "{cluster}: {error}");
        assert!(!dir.join("default.etcd").exists());
    }
}

#[test]
fn restore_recognizes_a_callboard_directory_without_its_format_file() {
    let mut server = Server::start(&[]);
    server.kill();
    let data = server.data_dir();
    fs::remove_file(data.join("format")).unwrap();
    for source in [data.join("member"), data.clone()] {
        let mut restore = callboard_command();
        let output = restore.arg("restore").args([source, data.join("new")]).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && error.contains("a Callboard data directory"),
            "{error}"
        );
    }
}
