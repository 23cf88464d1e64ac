//! `user`, `role` and `auth`.

use test_support::server::Server;

use crate::harness::{check_session, run, run_with_input};

#[test]
fn output_matches_etcdctl() {
    check_session(&Server::start(&[]), include_str!("users.txt"));
}

#[test]
fn a_password_is_a_whole_line() {
    let server = Server::start(&[]);
    let add = ["user", "add", "root", "--interactive=false"];
    let output = run_with_input(&server, &add, "\r\n");
    assert_eq!((output.status, output.stdout.as_str()), (128, ""));
    assert!(output.stderr.starts_with("callboard: empty password\n"), "{}", output.stderr);

    let password = "\u{feff}correct horse\r\n";
    assert_eq!(run_with_input(&server, &add, password).stdout, "User root created\n");
    assert_eq!(run(&server, &["auth", "enable"]).stdout, "Authentication Enabled\n");
    let list = ["user", "list", "--user=root", "--password=correct horse"];
    assert_eq!(run(&server, &list).stdout, "root\n");
    let output = run(&server, &["endpoint", "status", "--cluster", "--user=root:correct horse"]);
    assert_eq!(output.status, 0, "{output:?}");
    let output = run(&server, &["user", "list", "--user=root:correct"]);
    assert_eq!(output.status, 2);
    assert!(output.stderr.contains("check --user and --password"), "{}", output.stderr);
}
