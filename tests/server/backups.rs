//! Tests continuous backup on a real member, and the `callboard backup` commands.

use std::{
    path::Path,
    process::{Command, Output},
    time::Duration,
};

use crate::support::{
    bucket::Bucket,
    clock::poll,
    http::{Client, Request},
    server::Server,
};

const WAIT: Duration = Duration::from_secs(30);

fn backup(args: &[&str], variables: &[(&str, String)]) -> Output {
    let program = env!("CARGO_BIN_EXE_callboard");
    let variables = variables.iter().map(|(name, value)| (name, value));
    Command::new(program).arg("backup").args(args).envs(variables).output().unwrap()
}

/// Adds `--key-file` to a command line.
fn with_key<'a>(args: &[&'a str], key: &'a str) -> Vec<&'a str> {
    let (command, rest) = args.split_first().unwrap();
    [&[*command, "--key-file", key], rest].concat()
}

fn text(output: &Output) -> String {
    let (out, err) = (&output.stdout, &output.stderr);
    String::from_utf8_lossy(&[&out[..], err].concat()).into_owned()
}

fn put(server: &Server, key: &str, value: &str) {
    let request = Request::new("PUT", &format!("/kv/{key}")).body(value);
    assert!(Client::new(server.client_addr()).send(&request).unwrap().status() < 300);
}

fn get(server: &Server, key: &str) -> String {
    Client::new(server.client_addr()).get(&format!("/kv/{key}")).unwrap().text()
}

/// Waits until the backup reaches `revision`.
fn wait_for(target: &str, variables: &[(&str, String)], revision: u64) {
    let wanted = format!("to {revision}\n");
    let listed = || {
        let listed = text(&backup(&["list", "--from", target], variables));
        listed.contains(&wanted).then_some(())
    };
    poll(WAIT, listed).expect("the backup reaches the revision");
}

/// Starts a server from a restored data directory.
fn start_restored(dir: &Path) -> Server {
    let mut server = Server::prepare(&[]);
    std::fs::rename(dir, server.data_dir()).unwrap();
    server.spawn();
    server.wait_ready();
    server
}

#[test]
fn any_revision_can_be_restored_from_a_directory() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("backup").display().to_string();
    let key = dir.path().join("key").display().to_string();
    std::fs::write(&key, format!("{}\n", "0fB3".repeat(16))).unwrap();
    let flags = [format!("--backup-to={target}"), format!("--backup-key-file={key}")];
    let mut server = Server::start(&[&flags[0], &flags[1], "--backup-interval=100ms"]);
    let endpoint = format!("http://{}", server.client_addr());
    put(&server, "app/a", "1"); // revision 2
    wait_for_any(&target);
    for value in ["2", "3", "4"] {
        put(&server, "app/a", value);
    }
    put(&server, "other", "new"); // revision 6
    wait_for(&target, &[], 6);

    // Restore one prefix into the running cluster.
    let args = ["restore", "--from", &target, "--to", "4", "--only", "/app", "--"];
    let args = [&args[..], &["--endpoints", &endpoint, "--yes"]].concat();
    let output = backup(&with_key(&args, &key), &[]);
    assert!(output.status.success(), "{}", text(&output));
    assert_eq!((get(&server, "app/a"), get(&server, "other")), ("3".to_owned(), "new".to_owned()));

    let output = backup(&["now", "--endpoints", &endpoint], &[]);
    assert!(output.status.success(), "{}", text(&output));
    put(&server, "last", "x"); // revision 8
    server.terminate(); // uploads the remaining changes
    let output = backup(&with_key(&["verify", "--from", &target], &key), &[]);
    assert!(output.status.success(), "{}", text(&output));
    assert!(text(&output).contains("revision 8"), "{}", text(&output));

    let restored = dir.path().join("data").display().to_string();
    let args = ["restore", "--from", &target, "--revision", "5", "--data-dir", &restored];
    let output = backup(&with_key(&args, &key), &[]);
    assert!(output.status.success(), "{}", text(&output));
    let server = start_restored(Path::new(&restored));
    assert_eq!(
        (get(&server, "app/a"), get(&server, "other").contains("no such key")),
        ("4".to_owned(), true)
    );

    let occupied = server.data_dir().display().to_string();
    for (args, expected) in [
        (&["list"][..], "no backup location specified"),
        (&["list", "--from", "/nowhere"], "/nowhere has no backup"),
        (&["verify", "--from", &target], "file is encrypted; specify the key"),
        (&["verify", "--from", &target, "--to", "900"], "revision 900 is outside the backup's"),
        (&["verify", "--from", &target, "--to", "soon"], "--to: allowed: a revision"),
        (&["verify", "--from", &target, "--time", "5"], "for a revision use --revision"),
        (&["verify", "--from", &target, "--time", "1h"], "is outside the backup's range"),
        (&["restore", "--from", &target], "--data-dir DIR or --only PREFIX"),
        (&with_key(&["restore", "--from", &target, "--data-dir", &occupied], &key), "is locked by"),
    ] {
        let output = backup(args, &[]);
        assert!(!output.status.success() && text(&output).contains(expected), "{}", text(&output));
    }
}

fn lag_seconds(server: &Server) -> u64 {
    let metrics = Client::new(server.client_addr()).get("/metrics").unwrap().text();
    let lag = metrics.lines().find_map(|line| line.strip_prefix("callboard_backup_lag_seconds "));
    lag.unwrap().parse().unwrap()
}

fn wait_for_any(target: &str) {
    let listed =
        || text(&backup(&["list", "--from", target], &[])).contains("revision").then_some(());
    poll(WAIT, listed).expect("there is a backup");
}

#[test]
fn bucket_outage_loses_no_changes() {
    let bucket = Bucket::new();
    let variables = bucket.variables();
    let mut server = Server::prepare(&["--backup-to=s3://b/backups", "--backup-interval=100ms"]);
    server.spawn_with_variables(&variables);
    server.wait_ready();
    put(&server, "a", "1");
    let is_verified = || bucket.names().into_iter().find(|name| name.ends_with(".verified"));
    poll(WAIT, is_verified).expect("a verified full backup");
    bucket.set_failing(true);
    for value in 2..30 {
        put(&server, "a", &value.to_string());
    }
    // The lag grows while the member is still retrying its first request to the bucket.
    poll(WAIT, || (lag_seconds(&server) > 0).then_some(())).expect("the lag grows");
    bucket.set_failing(false);
    wait_for("s3://b/backups", &variables, 30);
    poll(WAIT, || (lag_seconds(&server) == 0).then_some(())).expect("the lag returns to 0");
    let output = backup(&["verify", "--from", "s3://b/backups", "--to", "17"], &variables);
    assert!(output.status.success(), "{}", text(&output));
    assert!(text(&output).contains("revision 17"), "{}", text(&output));
    assert!(bucket.names().iter().all(|name| name.starts_with("backups/")));
}

fn succeed(args: &[&str]) -> String {
    let output = backup(args, &[]);
    assert!(output.status.success(), "{}", text(&output));
    text(&output)
}

#[test]
fn backups_written_by_0_1_0_can_be_restored() {
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/backup-0.1.0");
    let key = format!("{golden}/key");
    for (kind, flags) in [("plain", &[][..]), ("encrypted", &["--key-file", &key])] {
        let dir = tempfile::tempdir().unwrap();
        let (from, data) = (format!("{golden}/{kind}"), dir.path().join("data"));
        let args = ["restore", "--from", &from, "--data-dir", data.to_str().unwrap()];
        succeed(&[&args[..], flags].concat());
        assert_eq!(get(&start_restored(&data), "app/a"), "3");
    }
}

#[test]
fn changing_the_key_starts_a_new_full_backup() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (target, key) = (path("backup"), path("key"));
    let flags = [format!("--backup-to={target}"), format!("--backup-key-file={key}")];
    let mut server = Server::prepare(&[&flags[0], &flags[1], "--backup-interval=100ms"]);
    for (digit, revision) in [("1", "revision 2"), ("2", "revision 3")] {
        std::fs::write(&key, digit.repeat(64)).unwrap();
        assert!(!backup(&["list", "--from", &target, "--key-file", &key], &[]).status.success());
        // Verification must not depend on a writable temporary directory.
        server.spawn_with_variables(&[("TMPDIR", path("missing"))]);
        server.wait_ready();
        put(&server, "a", digit);
        let is_restorable = || {
            let output = backup(&["verify", "--from", &target, "--key-file", &key], &[]);
            (output.status.success() && text(&output).contains(revision)).then_some(())
        };
        poll(WAIT, is_restorable).expect("the change can be restored with the current key");
        succeed(&["now", "--endpoints", &format!("http://{}", server.client_addr())]);
        server.terminate();
    }
}

#[test]
fn restoring_a_prefix_makes_no_expiring_key_permanent() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().display().to_string();
    let server = Server::start(&[&format!("--backup-to={target}"), "--backup-interval=100ms"]);
    let endpoint = format!("http://{}", server.client_addr());
    let v2 = |method, path: &str| {
        let request = Request::new(method, &format!("/v2/keys/app/{path}"));
        assert!(Client::new(server.client_addr()).send(&request).unwrap().status() < 300);
    };
    wait_for_any(&target);
    for path in [
        "ttl?value=old&ttl=600",
        "dir?dir=true&ttl=600",
        "dir/a?value=old",
        "plain?value=old",
        "live?value=old",
    ] {
        v2("PUT", path);
    }
    v2("DELETE", "ttl"); // revision 7
    v2("DELETE", "dir?recursive=true");
    v2("PUT", "plain?value=new");
    v2("PUT", "live?value=new&ttl=600");
    wait_for(&target, &[], 10);
    let args = ["restore", "--from", &target, "--revision", "6", "--only", "/app", "--"];
    let said = succeed(&[&args[..], &["--endpoints", &endpoint, "--yes"]].concat());
    assert!(said.contains("had a lease or a TTL: 2"), "{said}");
    assert_eq!([get(&server, "app/plain"), get(&server, "app/live")], ["old", "new"]);
    assert!(["app/ttl", "app/dir/a"].iter().all(|key| get(&server, key) != "old"));
}

#[test]
fn bucket_prefix_may_contain_characters_that_are_escaped() {
    let (bucket, target) = (Bucket::new(), "s3://b/etcd~prod");
    let variables = bucket.variables();
    let mut server = Server::prepare(&[&format!("--backup-to={target}"), "--backup-interval=1h"]);
    server.spawn_with_variables(&variables);
    server.wait_ready();
    // The first full backup does not wait for the interval.
    let is_verified = || bucket.names().into_iter().find(|name| name.ends_with(".verified"));
    poll(WAIT, is_verified).expect("a verified full backup");
    let output = backup(&["verify", "--from", target], &variables);
    assert!(output.status.success(), "{}", text(&output));
}
