//! `make-mirror`.

use std::process::Stdio;

use test_support::{process::Process, server::Server};

use crate::harness::{command, run, run_with_input, wait_for_output};

fn start(source: &Server, args: &[&str]) -> Process {
    let args = [&["make-mirror"], args].concat();
    Process::spawn(command(source, &args).stdin(Stdio::null()).stderr(Stdio::null()))
}

#[test]
fn keys_and_changes_are_mirrored_across_a_restart() {
    let (source, mut copy) = (Server::start(&[]), Server::start(&[]));
    for user in ["role add writer", "user add root:pw", "user add mirror:pw"] {
        run(&copy, &user.split(' ').collect::<Vec<_>>());
    }
    run(&copy, &["role", "grant-permission", "writer", "readwrite", "/copy/", "--prefix"]);
    run(&copy, &["user", "grant-role", "mirror", "writer"]);
    assert_eq!(run(&copy, &["auth", "enable"]).status, 0);

    // More keys than fit in a page or a transaction.
    let mut count = 0;
    while count < 300 {
        let puts: Vec<String> =
            (count..count + 100).map(|n| format!("put /app/{n} {n}\n")).collect();
        let puts = puts.concat();
        assert_eq!(run_with_input(&source, &["txn"], format!("\n{puts}\n\n")).status, 0);
        count += 100;
    }
    run(&source, &["put", "/other", "1"]);

    let endpoint = copy.endpoint();
    let flags = ["--prefix=/app/", "--dest-prefix=/copy/", "--dest-user=mirror:pw", &endpoint];
    let _mirror = start(&source, &flags);
    let user = "--user=mirror:pw";
    wait_for_output(&copy, &["get", "/copy/", "--prefix", "--count-only", user], "300\n");

    run(&source, &["del", "/app/1", "--prefix"]);
    run(&source, &["put", "/app/new", "1"]);
    wait_for_output(&copy, &["get", "/copy/new", "--print-value-only", user], "1\n");
    wait_for_output(&copy, &["get", "/copy/1", "--prefix", "--count-only", user], "0\n");

    copy.kill();
    run(&source, &["put", "/app/new", "2"]);
    copy.restart();
    wait_for_output(&copy, &["get", "/copy/new", "--print-value-only", user], "2\n");
}

#[test]
fn mirror_resumes_from_a_revision() {
    let (source, copy) = (Server::start(&[]), Server::start(&[]));
    run(&source, &["put", "/a/old", "1"]); // revision 2
    run(&source, &["put", "/a/new", "1"]);
    let _mirror =
        start(&source, &["--prefix=/a/", "--no-dest-prefix", "--rev=3", &copy.endpoint()]);
    wait_for_output(&copy, &["get", "", "--prefix"], "new\n1\n");
}

#[test]
fn mirror_does_not_suggest_a_compacted_revision() {
    let (source, copy) = (Server::start(&[]), Server::start(&[]));
    for value in ["1", "2", "3"] {
        run(&source, &["put", "/a", value]);
    }
    assert_eq!(run(&source, &["compaction", "4"]).status, 0);
    let stderr = run(&source, &["make-mirror", "--rev=2", &copy.endpoint()]).stderr;
    assert!(stderr.contains("without --rev") && !stderr.contains("--rev=2"), "{stderr}");
}
