//! `ls`, `tree`, `cp` and `mv`.

use std::fmt::Write as _;

use test_support::{etcd, server::Server};

use crate::harness::{check_session, run, run_line, run_with_input};

#[test]
fn keys_are_listed_copied_and_moved_as_folders() {
    check_session(&Server::start(&[]), include_str!("folders.txt"));
}

/// Stores keys with four-digit names.
fn fill(server: &Server, folder: &str, numbers: std::ops::Range<usize>) {
    for first in numbers.clone().step_by(100) {
        let mut transaction = "\n".to_owned();
        for number in first..(first + 100).min(numbers.end) {
            _ = writeln!(transaction, "put {folder}{number:04} {number}");
        }
        let output = run_with_input(server, &["txn"], transaction + "\n\n");
        assert_eq!((output.status, output.stderr.as_str()), (0, ""));
    }
}

#[test]
fn large_folders_are_skipped_and_moved_in_several_transactions() {
    let server = etcd::start(&[]);
    for folder in ["/a/1/", "/a/2/x/", "/b/"] {
        fill(&server, folder, 0..300);
    }
    assert_eq!(
        run(&server, &["ls", "-l", "/a/"]).stdout,
        "300\t-\t-\t-\t-\t1/\n300\t-\t-\t-\t-\t2/\n"
    );
    let tree = run(&server, &["tree", "--depth=2", "-l"]).stdout;
    let expected =
        "├── /a/  600 keys\n│   ├── 1/  300 keys\n│   └── 2/  300 keys\n└── /b/  300 keys\n";
    assert!(tree.starts_with(expected), "{tree}");

    // As after an interruption: some keys are in both folders, some only in the new one.
    fill(&server, "/c/", 0..200);
    assert_eq!(run(&server, &["del", "--prefix", "/b/00"]).stdout, "100\n");
    let output = run(&server, &["mv", "/b/", "/c/", "--in-parts"]);
    assert_eq!((output.status, output.stdout.as_str()), (0, "moved 200 keys from /b/ to /c/\n"));
    assert!(output.stderr.contains("200 keys do not fit in one transaction"), "{}", output.stderr);
    let output = run(&server, &["diff", "/c/", "--rev=1"]).stdout;
    assert_eq!(output.matches("+++ /c/").count(), 300);
    assert_eq!(run(&server, &["ls"]).stdout, "/a/\n/c/\n");
}

#[test]
fn pruning_keeps_the_keys_of_skipped_entries() {
    let server = Server::start(&[]);
    for key in ["/app/db/host", "/app/dbx", "/app/dangling"] {
        assert_eq!(run(&server, &["put", key, "1"]).status, 0);
    }
    let dir = server.dir().join("config");
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(dir.join("port"), "80").unwrap();
    for (target, name) in [("..", "db"), ("nothing", "dangling")] {
        std::os::unix::fs::symlink(target, dir.join(name)).unwrap();
    }
    run(&server, &["put", "/leased", "1", "--ttl=600"]);
    let dump = run(&server, &["get", "/", "--prefix", "-w", "json"]).stdout;
    std::fs::write(server.dir().join("dump.json"), dump).unwrap();
    for source in ["config", "dump.json"] {
        let output = run(&server, &["apply", source, "/app/"]);
        assert!(output.status == 3 && output.stderr.contains("--allow-skipped"), "{output:?}");
    }
    assert_eq!(run(&server, &["apply", "config", "/app/", "--prune", "--allow-skipped"]).status, 0);
    let keys = run(&server, &["get", "--prefix", "/app/", "--keys-only"]).stdout;
    assert_eq!(
        keys.split_whitespace().collect::<Vec<_>>(),
        ["/app/dangling", "/app/db/host", "/app/port"]
    );
}

#[test]
fn a_change_is_split_only_on_request_and_names_the_revision_that_undoes_it() {
    let server = etcd::start(&[]);
    fill(&server, "/a/", 0..129);
    run(&server, &["export", "/a/", "a.yaml"]);
    for (command, revision) in [
        ("import /b/ a.yaml", 3),
        ("apply a.yaml /c/", 5),
        ("revert /b/ --to=3", 7),
        ("cp /a/ /d/", 9),
        ("mv /a/ /e/", 11),
    ] {
        let run_with = |option: &str| run_line(&server, &format!("{command} {option}"));
        let rejected = run_with("--yes");
        let hint = "--in-parts accepts that\n  nothing was written\n";
        assert!(rejected.status == 1 && rejected.stderr.ends_with(hint), "{rejected:?}");
        if command.starts_with("apply") || command.starts_with("revert") {
            assert!(run_with("--dry-run").stderr.contains("--in-parts"), "{command}");
        }
        // The revision shows that the rejected command has written nothing.
        let notes = run_with("--in-parts").stderr;
        assert!(notes.contains("129 keys do not fit in one transaction"), "{command}: {notes}");
        assert!(notes.contains(&format!("--to {revision}\n")), "{command}: {notes}");
    }
}

#[test]
fn a_split_change_that_fails_names_the_revision_that_undoes_it() {
    let server = etcd::start(&["--bcrypt-cost=4"]);
    let run = |line: &str| run(&server, &line.split(' ').collect::<Vec<_>>());
    fill(&server, "/a/", 0..129);
    for line in [
        "put /a/z 1",
        "export /a/ a.yaml",
        "role add app",
        "role grant-permission --prefix app read /",
        "role grant-permission app write /b/ /b/z",
        "user add ann:ann",
        "user grant-role ann app",
        "user add root:root",
        "auth enable",
    ] {
        assert_eq!(run(line).status, 0, "{line}");
    }
    for (line, revision) in [("import /b/ a.yaml", 4), ("apply a.yaml /b/", 6), ("cp /a/ /b/", 8)] {
        let output = run(&format!("--user=ann:ann {line} --in-parts"));
        let is_named = output.stderr.contains(&format!("--to {revision}\n"));
        assert!(output.status != 0 && is_named, "{line}: {output:?}");
        let output = run(&format!("--user=ann:ann revert /b/ --in-parts --to={revision}"));
        assert!(output.stdout.ends_with(" keys deleted)\n"), "{line}: {output:?}");
        assert_eq!(run("--user=ann:ann get --prefix /b/").stdout, "", "{line}");
    }
}

#[test]
fn folders_are_copied_and_moved_with_a_low_limit_on_operations() {
    let server = etcd::start(&["--max-txn-ops=6"]);
    for (command, keys, is_split) in
        [("cp", 6, false), ("cp", 7, true), ("mv", 3, false), ("mv", 4, true), ("mv", 70, true)]
    {
        let (from, to) = (format!("/{command}{keys}/"), format!("/to/{command}{keys}/"));
        for number in 0..keys {
            fill(&server, &from, number..number + 1);
        }
        let listing = |folder| run(&server, &["get", "--prefix", folder]).stdout;
        let expected = listing(&from).replace(&from, &to);
        let output = run(&server, &[command, &from, &to, &format!("--in-parts={is_split}")]);
        assert_eq!(output.status, 0, "{from}: {output:?}");
        assert_eq!(output.stderr.contains("do not fit in one transaction"), is_split, "{from}");
        assert_eq!(listing(&to), expected);
        assert_eq!(listing(&from).is_empty(), command == "mv");
    }
}

#[test]
fn a_raised_limit_of_etcd_is_used() {
    let server = etcd::start(&["--max-txn-ops=300"]);
    fill(&server, "/a/", 0..301);
    run(&server, &["export", "/a/", "a.yaml"]);
    assert!(run_line(&server, "import /b/ a.yaml --in-parts").stderr.contains("do not fit"));
    let listed = run(&server, &["history", "/b/", "--limit=0"]).stdout;
    assert_eq!(listed.lines().filter(|line| line.starts_with("6\t")).count(), 300, "{listed}");
}

#[test]
fn a_copy_that_fits_is_one_transaction_across_pages() {
    let server = Server::start(&[]);
    let copy = || run(&server, &["cp", "/a/", "/b/", "--write-out=json"]).stdout;
    fill(&server, "/a/", 100..228);
    assert_eq!(copy(), "{\"keys\":128,\"revision\":4}\n");
    // Only the first and the last key are missing at the destination.
    fill(&server, "/a/", 99..229);
    assert_eq!(copy(), "{\"keys\":130,\"revision\":7}\n");
}
