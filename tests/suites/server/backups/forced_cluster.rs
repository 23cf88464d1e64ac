//! Tests the backup of a cluster that is forced from a survivor which is behind that backup.

use std::{fs, process::Command};

use test_support::{clock::poll, server::Server};

use super::{WAIT, endpoint, get, metric, put, start_restored, succeed, wait_for, wait_for_no_lag};

#[test]
fn both_histories_can_be_restored() {
    let dir = tempfile::tempdir().unwrap();
    let [target, copy] = ["backup", "copy"].map(|name| dir.path().join(name));
    let from = target.to_str().unwrap();
    let mut server = Server::start(&[&format!("--backup-to={from}"), "--backup-interval=100ms"]);
    wait_for_no_lag(&server);
    put(&server, "a", "kept"); // revision 2
    server.terminate();
    fs::rename(server.data_dir(), &copy).unwrap();
    let start_on_copy = |server: &mut Server, flags: &[&str]| {
        // Without its files' times, only the recorded history shows whose backup this is.
        let copied = Command::new("cp").arg("-r").arg(&copy).arg(server.data_dir()).status();
        assert!(copied.unwrap().success());
        server.spawn_with(flags);
        server.wait_ready();
    };
    start_on_copy(&mut server, &[]);
    (0..5).for_each(|_| put(&server, "a", "lost"));
    wait_for(from, &[], 7);
    let is_recorded = || {
        let cluster = fs::read_dir(&target).unwrap().flatten().find(|it| it.path().is_dir())?;
        let mut files = fs::read_dir(cluster.path()).unwrap().flatten();
        files.find(|file| file.file_name().to_string_lossy().contains(".full.history-"))
    };
    poll(WAIT, is_recorded).expect("the history is recorded");
    server.terminate();
    fs::remove_dir_all(server.data_dir()).unwrap();

    start_on_copy(&mut server, &["--force-new-cluster"]);
    wait_for_no_lag(&server);
    put(&server, "b", "new");
    let revision = metric(&server, "etcd_debugging_mvcc_current_revision").unwrap();
    wait_for(from, &[], revision);
    let listed = succeed(&["list", "--from", from]);
    let gap = format!("gap: revisions 8 to {} were skipped by a recovery", revision - 2);
    assert!(listed.contains(" to 7\n") && listed.contains(&gap), "{listed}");
    let verified = succeed(&["verify", "--from", from, &endpoint(&server)]);
    assert!(verified.starts_with(&format!("revision {revision} ")), "{verified}");
    for (point, value, has_new_key) in [(None, "kept", true), (Some("--revision=7"), "lost", false)]
    {
        let data = dir.path().join(value);
        let args = ["restore", "--from", from, "--data-dir", data.to_str().unwrap()];
        succeed(&[&args[..], point.as_slice()].concat());
        let restored = start_restored(&data);
        assert_eq!(get(&restored, "a"), value);
        assert_eq!(get(&restored, "b") == "new", has_new_key);
    }
}
