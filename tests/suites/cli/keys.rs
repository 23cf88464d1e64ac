//! `get`, `put`, `del`, `txn` and `compaction`.

use std::fmt::Write as _;

use test_support::server::Server;

use crate::harness::{check_session, run, run_with_input};

#[test]
fn output_matches_etcdctl() {
    check_session(&Server::start(&[]), include_str!("keys.txt"));
}

#[test]
fn a_range_of_many_pages_is_printed_as_one_response() {
    let server = Server::start(&[]);
    let mut expected = String::new();
    for part in 0..4 {
        let mut transaction = "\n".to_owned();
        for number in part * 100..(part + 1) * 100 {
            _ = writeln!(transaction, "put /key/{number:03} {number}");
            _ = writeln!(expected, "/key/{number:03}\n{number}");
        }
        let output = run_with_input(&server, &["txn"], transaction + "\n\n");
        assert_eq!((output.status, output.stderr.as_str()), (0, ""));
    }
    assert_eq!(run(&server, &["get", "--prefix", "/"]).stdout, expected);

    let json = run(&server, &["get", "--prefix", "/", "--limit=300", "-w=json"]).stdout;
    assert_eq!(json.matches("\"key\":").count(), 300);
    assert!(
        json.starts_with("{\"header\":{") && json.ends_with("}],\"more\":true,\"count\":400}\n")
    );
}

#[test]
fn loosely_formatted_input_is_accepted() {
    let server = Server::start(&[]);
    let transaction = "\u{feff}version(/a)=0\r\n\r\n# both\r\nput /a 1\r\nput /b \"2 3\"";
    let output = run_with_input(&server, &["txn"], transaction);
    assert_eq!((output.status, output.stdout.as_str()), (0, "SUCCESS\n\nOK\n\nOK\n"));
    assert_eq!(run(&server, &["get", "/", "--prefix", "--count-only"]).stdout, "2\n");
    assert!(
        run(&server, &["get", "/", "--prefix", "-w", "table"]).stdout.contains("|  /b |   2 3 |")
    );

    let incomplete = run_with_input(&server, &["txn"], "version(/a) = 0\n");
    assert_eq!(incomplete.status, 3);
    assert!(incomplete.stderr.contains("ended in the conditions section"));
}

#[test]
fn a_stream_is_sorted_like_pages() {
    let server = Server::start(&[]);
    for (key, value) in [("/s/a", "3"), ("/s/b", "1"), ("/s/c", "2")] {
        run(&server, &["put", key, value]);
    }
    let get = ["get", "/s/", "--prefix", "--print-value-only", "--stream", "--sort-by=VALUE"];
    assert_eq!(run(&server, &get).stdout, "1\n2\n3\n");
}
