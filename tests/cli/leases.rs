//! `lease`, `lock` and `elect`.

use std::process::Command;

use crate::harness::{Server, check_session, command, run, wait_for_output, write_script};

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
    let mut first = command(&server, &["lock", "job"]).spawn().unwrap();
    wait_for_keys("1");
    let mut second =
        command(&server, &["lock", "job", "--", "sh", "-c", "exit 7"]).spawn().unwrap();
    wait_for_keys("2");
    let mut third = command(&server, &["elect", "job", "value"]).spawn().unwrap();
    wait_for_keys("3");

    for (child, signal, status) in [(&mut third, "-INT", 1), (&mut first, "-TERM", 0)] {
        let pid = child.id().to_string();
        assert!(Command::new("kill").args([signal, &pid]).status().unwrap().success());
        assert_eq!(child.wait().unwrap().code(), Some(status));
    }
    assert_eq!(second.wait().unwrap().code(), Some(7));
    assert_eq!(run(&server, &["lease", "list"]).stdout, "found 0 leases\n");
}
