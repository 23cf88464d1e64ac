//! Tests misconfigured backup directories and keys: each must show in the metrics, the log,
//! `doctor` and the dashboard.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use test_support::{clock::poll, cluster::Cluster, http::Client, server::Server};

use super::{
    WAIT, backup, callboard, endpoint, metric, put, text, wait_for, wait_for_no_lag,
    wait_for_problem,
};

/// Waits until `doctor` and the dashboard's `/cluster` both report `message`.
fn wait_for_diagnosis(server: &Server, message: &str) {
    let is_reported = || {
        let dashboard = Client::new(server.client_addr()).get("/cluster").unwrap().text();
        let doctor = || text(&callboard(&["doctor", &endpoint(server)], &[]));
        (dashboard.contains(message) && doctor().contains(message)).then_some(())
    };
    poll(WAIT, is_reported).unwrap_or_else(|| panic!("{message:?} is not reported"));
}

/// Starts three members, each with the flags that `flags` returns for its number. Returns them with
/// the leader's number, once that has a backup.
fn start_cluster(flags: impl Fn(usize) -> Vec<String>) -> (Cluster, usize) {
    let mut cluster = Cluster::stopped(3, &["--backup-interval=100ms"]);
    for n in 0..3 {
        cluster.member(n).spawn_with(&flags(n).iter().map(String::as_str).collect::<Vec<_>>());
    }
    (0..3).for_each(|n| cluster.member(n).wait_ready());
    let leader = cluster.leader();
    wait_for_no_lag(cluster.member(leader));
    (cluster, leader)
}

#[test]
fn path_that_is_local_to_each_member_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, leader) =
        start_cluster(|n| vec![format!("--backup-to={}/{n}", dir.path().display())]);
    let follower = cluster.member((leader + 1) % 3);
    wait_for_problem(follower, "not_shared");
    assert!(metric(follower, "callboard_backup_lag_seconds") > Some(0));
    follower.wait_for_log("not the same storage on all members");
    wait_for_diagnosis(follower, "backup is missing from the destination of");
}

#[test]
fn members_with_different_keys_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, leader) = start_cluster(|n| {
        let key = dir.path().join(n.to_string());
        fs::write(&key, n.to_string().repeat(64)).unwrap();
        let target = dir.path().join("backup");
        vec![
            format!("--backup-to={}", target.display()),
            format!("--backup-key-file={}", key.display()),
        ]
    });
    let follower = cluster.member((leader + 1) % 3);
    wait_for_problem(follower, "key_mismatch");
    follower.wait_for_log("wrong key: file is encrypted with key");
    wait_for_diagnosis(follower, "members have different backup keys");
}

#[test]
fn mount_that_is_missing_at_startup_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mount_point = dir.path().canonicalize().unwrap();
    let to = format!("--backup-to={}/backup", mount_point.display());
    let mut server = Server::start(&["--backup-interval=100ms"]);
    server.terminate();
    // An earlier run has recorded that the directory is a mount point.
    let record = server.data_dir().join("member/backup/mount-point");
    fs::create_dir_all(record.parent().unwrap()).unwrap();
    fs::write(&record, mount_point.to_str().unwrap()).unwrap();
    server.spawn_with(&[&to]);
    server.wait_ready();
    wait_for_problem(&server, "destination");
    server.wait_for_log("is not mounted");
    wait_for_diagnosis(&server, "the backup destination is unavailable");
    assert!(metric(&server, "callboard_backup_lag_seconds") > Some(0));
    assert_eq!(fs::read_dir(&mount_point).unwrap().count(), 0);

    server.terminate();
    fs::remove_file(record).unwrap();
    server.spawn_with(&[&to]);
    server.wait_ready();
    wait_for_no_lag(&server);
    wait_for_problem(&server, "local_disk");
}

#[test]
fn cluster_that_lost_its_data_does_not_replace_the_restore_point() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().display().to_string();
    let mut server = Server::start(&[&format!("--backup-to={target}"), "--backup-interval=100ms"]);
    wait_for_no_lag(&server);
    put(&server, "a", "1");
    wait_for(&target, &[], 2);
    server.terminate();
    fs::remove_dir_all(server.data_dir()).unwrap();
    server.spawn();
    server.wait_ready();
    wait_for_problem(&server, "unrelated");
    wait_for_diagnosis(&server, "holds another cluster");
    for value in ["1", "2", "3"] {
        let output = backup(&["verify", "--from", &target, &endpoint(&server)], &[]);
        assert!(
            !output.status.success() && text(&output).contains("another history"),
            "{output:?}"
        );
        put(&server, "other", value);
    }
    let output = backup(&["verify", "--from", &target, "--time=0s", &endpoint(&server)], &[]);
    assert!(!output.status.success() && text(&output).contains("another history"), "{output:?}");
    let output = backup(&["now", &endpoint(&server)], &[]);
    assert!(text(&output).contains("another cluster with the same ID"), "{}", text(&output));
    assert!(metric(&server, "callboard_backup_lag_seconds") > Some(0));
    server.terminate();
    assert!(text(&backup(&["verify", "--from", &target], &[])).starts_with("revision 2 "));
}

#[test]
fn only_the_original_cluster_continues_a_backup_that_it_cannot_compare() {
    for is_successor in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (target, key) = (dir.path().join("backup"), dir.path().join("key"));
        let to = format!("--backup-to={}", target.display());
        let mut server = Server::prepare(&[]);
        let live = endpoint(&server);
        server.spawn_with(&[&to]);
        server.wait_ready();
        put(&server, "a", "1");
        assert!(backup(&["now", &live], &[]).status.success());
        server.terminate();
        if is_successor {
            fs::remove_dir_all(server.data_dir()).unwrap();
        }

        // The cluster passes the end of the backup, compacts its history, and gets another key.
        server.restart();
        (0..20).for_each(|_| put(&server, "a", "2"));
        assert!(callboard(&["compaction", "20", &live], &[]).status.success());
        server.terminate();
        fs::write(&key, "1".repeat(64)).unwrap();
        server.spawn_with(&[&to, &format!("--backup-key-file={}", key.display())]);
        server.wait_ready();
        let output = backup(&["now", &live], &[]);
        let is_rejected = text(&output).contains("another cluster with the same ID");
        assert_eq!((is_rejected, output.status.success()), (is_successor, !is_successor));
    }
}

#[test]
fn files_get_the_group_access_that_the_umask_allows() {
    for (umask, dir_mode, file_mode) in [("007", 0o770, 0o660), ("077", 0o700, 0o600)] {
        let dir = tempfile::tempdir().unwrap();
        let mut server = Server::prepare(&[&format!("--backup-to={}", dir.path().display())]);
        let script = format!("umask {umask}; exec \"$0\" serve \"$@\"");
        server.set_command("sh", &["-c", &script, env!("CARGO_BIN_EXE_callboard")]);
        server.spawn();
        server.wait_ready();
        wait_for_no_lag(&server);
        server.terminate();
        let entries = |dir: &Path| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let cluster = entries(dir.path()).next().unwrap();
        let modes: Vec<u32> = entries(&cluster).map(|file| mode(&file)).collect();
        assert_eq!(mode(&cluster), dir_mode);
        assert!(modes.len() >= 2 && modes.iter().all(|mode| *mode == file_mode), "{modes:?}");
    }
}
