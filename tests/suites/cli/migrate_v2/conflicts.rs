//! `migrate-v2` stops rather than overwriting what it has not copied.

use rustix::process::Signal;
use test_support::server::Server;

use super::{expect, start, start_with_matching_indexes, v2};

#[test]
fn replay_after_a_crash_undoes_no_write() {
    // The last case has the marker of a release before 0.4.0, which holds no index.
    for (copied, moved, index) in [
        ("set /d/a 2", "set /d/a 1", " 2"),
        ("set /d/job 1", "rm /d/job", " 2"),
        ("rm --recursive /d", "set /d/lock 1", " 2"),
        ("set /d/a 2", "set /d/a 3", ""),
    ] {
        let (old, new) = (Server::start(&[]), Server::start(&[]));
        let response = old.client().get("/v2/keys/").unwrap();
        let marker = format!("{}{index}", response.header("x-etcd-cluster-id").unwrap());
        v2(&old, "set /d/a 1");
        v2(&new, "set /d/a 1");
        new.client().put("/_callboard_migration", &[("value", marker.as_str())]).unwrap();
        for (server, line) in [(&old, copied), (&new, copied), (&new, moved)] {
            assert_eq!(v2(server, line).status, 0, "{line}");
        }
        let keys = || new.client().get("/v2/keys/?recursive=true").unwrap().text();
        let before = keys();
        assert_eq!(start(&old.endpoint(), &new, &[]).wait_exit().code(), Some(1), "{moved}");
        assert_eq!(keys(), before);

        v2(&old, moved);
        v2(&old, "set /last 1");
        let _migration = start(&old.endpoint(), &new, &[]);
        expect(&new, "get /last", "1\n");
    }
}

#[test]
fn replication_stops_if_the_source_has_another_history_with_the_same_id() {
    let (mut old, new, mut migration) = start_with_matching_indexes();
    migration.terminate();
    let mut migration = start(&old.endpoint(), &new, &["--hidden=/_signal"]);
    v2(&old, "set /_signal 1");
    expect(&new, "get /_signal", "1\n"); // the trees have been compared
    migration.signal(Signal::STOP);
    old.kill();
    std::fs::remove_dir_all(old.data_dir()).unwrap();
    old.spawn_with(&[]);
    old.wait_ready();
    for _ in 0..6 {
        v2(&old, "set /b other");
    }
    migration.signal(Signal::CONT);
    assert_eq!(migration.wait_exit().code(), Some(1));
    assert_eq!(v2(&new, "get /b").stdout, "1\n");
}
