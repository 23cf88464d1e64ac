//! Tests the revision at which a restored cluster starts, and what remains of its history.

use test_support::{http::Client, server::Server};

use super::{callboard, endpoint, put, start_restored, succeed, text};

#[test]
fn only_snapshot_restore_reuses_revisions_by_default() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (target, file) = (path("backup"), path("saved.db"));
    let mut server = Server::start(&[&format!("--backup-to={target}")]);
    put(&server, "a", "1");
    succeed(&["now", &endpoint(&server)]);
    assert!(callboard(&["snapshot", "save", &file, &endpoint(&server)], &[]).status.success());
    server.terminate();
    let (data, restored) = (server.data_dir().display().to_string(), path("restored"));
    let from_backup = ["backup", "restore", "--from", &target, "--data-dir", &restored];
    let members = ["--name=a", "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2"];
    let (bumped, kept) = ("revision 1000000002, compacted 1000000002,", "revision 2, compacted 0,");
    for (command, default) in [
        (&["restore", &file, &restored][..], bumped),
        (&["restore", &data, &restored, "--revision=2"], bumped),
        (&from_backup, bumped),
        (&[&from_backup[..], &members].concat(), bumped),
        (&["snapshot", "restore", &file, "--data-dir", &restored], kept),
    ] {
        for (flags, expected) in [
            (&[][..], default),
            (&["--bump-revision=0"], kept),
            (&["--bump-revision=7", "--mark-compacted"], "revision 9, compacted 9,"),
        ] {
            let output = callboard(&[command, flags].concat(), &[]);
            assert!(output.status.success(), "{output:?}");
            let checked = text(&callboard(&["check-data-dir", &restored], &[]));
            assert!(checked.contains(expected), "{command:?} {flags:?}: {checked}");
            std::fs::remove_dir_all(&restored).unwrap();
        }
        let conflict = [command, &["--bump-revision=0", "--mark-compacted"]].concat();
        assert!(!callboard(&conflict, &[]).status.success(), "{command:?}");
    }
}

#[test]
fn a_second_restore_does_not_reuse_the_revisions_of_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("backup").display().to_string();
    let to = format!("--backup-to={target}");
    let mut server = Server::start(&[&to]);
    put(&server, "a", "1");
    succeed(&["now", &endpoint(&server)]);
    server.terminate();
    let original = std::fs::read_dir(&target).unwrap().next().unwrap().unwrap().file_name();
    let restore = ["restore", "--from", &target, "--cluster", original.to_str().unwrap()];
    let data = dir.path().join("data");
    let restore = [&restore[..], &["--data-dir", data.to_str().unwrap()]].concat();
    succeed(&restore);
    let mut first = Server::prepare(&[&to]);
    std::fs::rename(&data, first.data_dir()).unwrap();
    first.restart();
    put(&first, "a", "2");
    succeed(&["now", &endpoint(&first)]);

    let said = succeed(&restore);
    assert!(said.contains("revision 2000000002,"), "{said}");
}

#[test]
fn replayed_v2_events_keep_their_ttl_after_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    let (file, data) = (dir.path().join("saved.db"), dir.path().join("data"));
    let (file, server) = (file.to_str().unwrap(), Server::start(&[]));
    server.client().put("/a", &[("value", "1"), ("ttl", "600")]).unwrap();
    assert!(callboard(&["snapshot", "save", file, &endpoint(&server)], &[]).status.success());
    let restore = ["restore", file, data.to_str().unwrap(), "--bump-revision=0"];
    assert!(callboard(&restore, &[]).status.success());
    let restored = start_restored(&data);
    // The TTL counts from the time of the change, which has a higher precision.
    for route in ["/v2/keys/a?wait=true&waitIndex=2", "/kv/a?history"] {
        let read = |server: &Server| Client::new(server.client_addr()).get(route).unwrap().text();
        assert_eq!(read(&restored), read(&server));
    }
}
