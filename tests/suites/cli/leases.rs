//! `lease`, `lock` and `elect`.

use rustix::process::Signal;
use test_support::{process::Process, server::Server};

use crate::{
    harness::{
        check_session, command, eventually, restore_from, run, wait_for_output, write_script,
    },
    running,
};

#[test]
fn output_is_that_of_etcdctl() {
    let server = Server::start(&[]);
    write_script(&server, "shown", include_str!("shown.sh"));
    write_script(&server, "wait_for", include_str!("wait_for.sh"));
    check_session(&server, include_str!("leases.txt"));
}

#[test]
fn a_signal_releases_a_lock_with_its_lease() {
    let server = Server::start(&[]);
    let count_keys = ["get", "--prefix", "job/", "--count-only"];
    let wait_for_keys = |count: &str| wait_for_output(&server, &count_keys, &format!("{count}\n"));
    let mut first = Process::spawn(&mut command(&server, &["lock", "job"]));
    wait_for_keys("1");
    let mut second =
        Process::spawn(&mut command(&server, &["lock", "job", "--", "sh", "-c", "exit 7"]));
    wait_for_keys("2");
    let mut third = Process::spawn(&mut command(&server, &["elect", "job", "value"]));
    wait_for_keys("3");

    third.signal(Signal::INT);
    assert_eq!(third.wait_exit().code(), Some(1));
    assert_eq!(first.terminate().code(), Some(0));
    assert_eq!(second.wait_exit().code(), Some(7));
    assert_eq!(run(&server, &["lease", "list"]).stdout, "found 0 leases\n");
}

#[test]
fn observers_and_candidates_follow_a_restore() {
    let mut server = Server::start(&[]);
    run(&server, &["put", "job/a", "first"]);
    run(&server, &["put", "job/b", "second"]);
    let candidate = running::start(&server, &["elect", "job", "third"]);
    eventually(|| run(&server, &["get", "--prefix", "job/"]).stdout.find("third").ok_or("absent"));
    assert_eq!(run(&server, &["snapshot", "save", "good.db"]).status, 0);
    for _ in 0..3 {
        run(&server, &["put", "job/a", "lost"]);
    }
    // The candidate starts another watch, at a revision that the snapshot lacks.
    run(&server, &["del", "job/b"]);
    let observer = running::start(&server, &["elect", "--listen", "job"]);
    observer.wait_for_line("lost");
    restore_from(&mut server, "good.db");
    observer.wait_for_line("first");
    run(&server, &["del", "job/a"]);
    run(&server, &["del", "job/b"]);
    observer.wait_for_line("third");
    candidate.wait_for_line("third");
}
