//! etcdctl's global options, environment variables and exit statuses.

use test_support::server::Server;

use crate::harness::{check_session, run_as_etcdctl, start_cluster};

#[test]
fn errors_and_variables_match_etcdctl() {
    check_session(&Server::start(&[]), include_str!("etcdctl_options.txt"));
}

#[test]
fn the_flags_of_etcdctl_3_6_work() {
    let [server, mut other] = start_cluster::<2>(&[]);
    let etcdctl = |line: &str| run_as_etcdctl(&server, &line.split(' ').collect::<Vec<_>>());
    assert_eq!(etcdctl("put k 0123456789 --max-request-bytes=100").stdout, "OK\n");
    assert_eq!(
        etcdctl("put k 0123456789 --max-request-bytes=10").stderr,
        "Error: rpc error: code = ResourceExhausted desc = trying to send message larger than max \
         (15 vs. 10)\n"
    );
    assert_eq!(etcdctl("get k --max-recv-bytes=100").stdout, "k\n0123456789\n");
    assert!(etcdctl("get k --max-recv-bytes=10").stderr.contains("received message larger"));
    assert_eq!(etcdctl("member list --consistency=x").status, 4);

    other.kill();
    assert_eq!(etcdctl("member list --consistency=s").stdout.lines().count(), 2);
}
