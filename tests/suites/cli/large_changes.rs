//! Changes of many keys: one revision where the server allows it, and otherwise several on request.

use std::{
    collections::BTreeMap,
    fs,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use serde_json::Value;
use test_support::{etcd, process::Process, server::Server};

use crate::harness::{run_line, start_cluster, succeed, wait_for_output};

fn write_file(server: &Server, keys: std::ops::Range<usize>, value: &str) {
    let entries: BTreeMap<_, _> = keys.map(|number| (format!("k{number:04}"), value)).collect();
    fs::write(server.dir().join("app.json"), serde_json::to_string(&entries).unwrap()).unwrap();
}

#[test]
fn watchers_see_three_states_while_thousands_of_keys_are_applied_replaced_and_reverted() {
    let [writer, polled, watched] = start_cluster(&[]);
    let mut etcdctl = Command::new(etcd::etcdctl());
    etcdctl.env("ETCDCTL_API", "3").arg(format!("--endpoints={}", watched.endpoint()));
    let watch = ["watch", "--prefix", "/app/", "--rev=1", "--write-out=json"];
    let watcher = Process::spawn_piped(etcdctl.args(watch));
    // A debug build on busy cores can need more than the default timeout.
    let notes = |line: &str| succeed(&writer, &format!("{line} --command-timeout=1m")).stderr;
    write_file(&writer, 0..5000, "good");
    assert_eq!(notes("apply app.json /app/").lines().count(), 1);
    write_file(&writer, 2500..7500, "bad");
    assert_eq!(notes("apply app.json /app/ --prune").lines().count(), 1);
    assert_eq!(notes("revert /app/"), "");

    // Each response ends with a whole revision, so these are all states that a poller can see.
    let (mut keys, mut states, mut since) = (BTreeMap::new(), Vec::new(), 1);
    while since < 4 {
        let target = format!("/kv/app/?prefix&wait&since={since}&limit=1&values=text");
        let page = polled.client().get(&target).unwrap().text();
        let page: Value = serde_json::from_str(&page).unwrap_or_else(|_| panic!("{page}"));
        for event in page["events"].as_array().unwrap() {
            let key = event["key"].as_str().unwrap().to_owned();
            match event["value"].as_str() {
                Some(value) => keys.insert(key, value.to_owned()),
                None => keys.remove(&key),
            };
        }
        let count = |value| keys.values().filter(|it| *it == value).count();
        states.push((keys.keys().next().unwrap().clone(), count("good"), count("bad")));
        since = page["revision"].as_u64().unwrap();
    }
    let good = ("/app/k0000".to_owned(), 5000, 0);
    assert_eq!(states, [good.clone(), ("/app/k2500".to_owned(), 0, 5000), good]);

    let mut revisions = BTreeMap::new();
    while revisions.len() < 3 {
        let response: Value = serde_json::from_str(&watcher.wait_for_line("Events")).unwrap();
        let mut counts = BTreeMap::new();
        for event in response["Events"].as_array().unwrap() {
            *counts.entry(event["kv"]["mod_revision"].as_u64().unwrap()).or_insert(0) += 1;
        }
        revisions.append(&mut counts);
    }
    assert_eq!(revisions, [(2, 5000), (3, 7500), (4, 7500)].into());
}

#[test]
fn a_lower_limit_keeps_revisions_small_enough_for_the_mirror_of_etcdctl() {
    let source = Server::start(&["--max-batch-keys=128"]);
    let copy = Server::start(&["--max-txn-ops=128"]);
    succeed(&source, "put /app/first 1");
    let mut etcdctl = Command::new(etcd::etcdctl());
    etcdctl.env("ETCDCTL_API", "3").arg(format!("--endpoints={}", source.endpoint()));
    let _mirror = Process::spawn(etcdctl.args(["make-mirror", &copy.endpoint()]));
    let count = ["get", "/app/", "--prefix", "--count-only"];
    wait_for_output(&copy, &count, "1\n");

    write_file(&source, 0..300, "good");
    for (line, expected) in [
        ("apply app.json /app/a/", "301\n"),
        ("cp /app/a/ /app/b/", "601\n"),
        ("revert /app/ --to=2", "1\n"),
    ] {
        succeed(&source, &format!("{line} --in-parts"));
        wait_for_output(&copy, &count, expected);
    }
}

#[test]
fn revert_names_the_revision_before_a_change_that_was_split() {
    let small = || Server::start(&["--max-request-bytes=4000"]);
    let tracked = small();
    succeed(&tracked, "track /app/");
    for (name, server) in [("etcd", etcd::start(&[])), ("bytes", small()), ("tracked", tracked)] {
        write_file(&server, 0..300, "good");
        succeed(&server, "apply app.json /app/ --in-parts");
        write_file(&server, 0..300, "worse");
        let notes = succeed(&server, "apply app.json /app/ --in-parts").stderr;
        let to = notes.lines().find_map(|line| line.split_once(" with --to ")).unwrap().1;
        let output = run_line(&server, "revert /app/ --yes --in-parts");
        let names_revision = output.stderr.ends_with(&format!("all of them, use --to {to}\n"));
        assert!(output.status == 1 && names_revision, "{name}: {output:?}");
        succeed(&server, &format!("revert /app/ --to={to} --in-parts"));
        assert_eq!(succeed(&server, "export /app/").stdout.matches("good").count(), 300, "{name}");

        succeed(&server, "put /app/k0000 other");
        succeed(&server, "put /app/k0001 other");
        assert_eq!(succeed(&server, "revert /app/").stderr, "", "{name}");
    }
}

#[test]
fn a_limit_that_shows_only_in_the_write_does_not_split_a_change() {
    // etcd does not report this limit.
    let server = etcd::start(&["--max-request-bytes=4000"]);
    write_file(&server, 0..3, &"x".repeat(2000));
    succeed(&server, "import /a/ app.json --in-parts");
    for line in ["import /b/ app.json", "apply app.json /b/", "cp /a/ /b/", "mv /a/ /b/"] {
        let output = run_line(&server, line);
        let hint = "--in-parts accepts that\n  nothing was written\n";
        assert!(output.status == 1 && output.stderr.ends_with(hint), "{line}: {output:?}");
        assert_eq!(succeed(&server, "get /b/ --prefix").stdout, "", "{line}");
    }
}

#[test]
fn revert_recognizes_a_transaction_that_was_filled_in_another_folder() {
    let server = etcd::start(&[]);
    let folder = |name| (0..100).map(move |number| format!("/{name}/k{number:02}: x\n"));
    let document: String = folder("a").chain(folder("b")).collect();
    fs::write(server.dir().join("all.yaml"), document).unwrap();
    succeed(&server, "apply all.yaml --in-parts");
    let output = run_line(&server, "revert /b/");
    assert!(output.status == 1 && output.stderr.ends_with("use --to 1\n"), "{output:?}");
}

#[test]
fn a_key_that_changes_all_the_time_does_not_block_a_revert() {
    let server = Server::start(&[]);
    for value in ["good", "bad"] {
        write_file(&server, 0..1000, value);
        succeed(&server, "apply app.json /app/");
    }
    let (mut client, is_done) = (server.client(), AtomicBool::new(false));
    let output = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                client.put("/app/k0500", &[("value", "busy")]).unwrap();
            }
        });
        let output = run_line(&server, "revert /app/ --to=2");
        is_done.store(true, Ordering::Relaxed);
        output
    });
    assert_eq!(output.status, 0, "{output:?}");
    let values = succeed(&server, "get /app/ --prefix --print-value-only").stdout;
    assert!(!values.contains("bad") && values.matches("good").count() >= 999);
}
