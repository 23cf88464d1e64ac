//! What a new or restricted user sees: hints, the causes of errors, and partial listings.

use std::fmt::Write as _;

use test_support::server::Server;

use crate::harness::{check_session, run, run_with_input};

#[test]
fn messages_state_the_cause_and_what_is_left_out() {
    check_session(&Server::start(&["--bcrypt-cost=4"]), include_str!("hints.txt"));
}

#[test]
fn a_restricted_listing_spans_pages_and_permissions() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    for folder in ["a/1", "a/2", "b", "c/1", "c/2"] {
        let mut transaction = "\n".to_owned();
        for number in 0..100 {
            _ = writeln!(transaction, "put /{folder}/{number:02} x");
        }
        assert_eq!(run_with_input(&server, &["txn"], transaction + "\n\n").status, 0);
    }
    for line in [
        "role add r",
        "role grant-permission r read /a/ --prefix",
        "role grant-permission r read /c/1/50 --from-key",
        "user add ann:secret",
        "user grant-role ann r",
        "user add root:secret",
        "auth enable",
    ] {
        assert_eq!(run(&server, &line.split(' ').collect::<Vec<_>>()).status, 0, "{line}");
    }
    let listed = run(&server, &["--user=ann:secret", "ls", "-l"]).stdout;
    assert_eq!(listed, "200\t-\t-\t-\t-\t/a/\n150\t-\t-\t-\t-\t/c/\n");
    let tree = run(&server, &["--user=ann:secret", "tree", "-l"]).stdout;
    assert_eq!(tree.matches("  1 B\n").count(), 350);
    assert!(tree.contains("└── /c/  150 keys\n    ├── 1/  50 keys\n"), "{tree}");
}
