//! Tests continuous backup on a real member, and the `callboard backup` commands.

mod buckets;
mod credentials;
mod destinations;
mod forced_cluster;
mod freshness;
mod prefixes;
mod restore_points;
mod revisions;

use std::{
    path::Path,
    process::{Command, Output},
    time::Duration,
};

use test_support::{
    clock::poll,
    cluster::Cluster,
    http::{Client, Request},
    process::free_addr,
    programs::callboard_command,
    server::Server,
};

const WAIT: Duration = Duration::from_mins(1);
const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/backup-0.1.0");

/// Runs `callboard`. Unless the arguments name endpoints, it finds no cluster.
fn callboard(args: &[&str], variables: &[(&str, String)]) -> Output {
    let mut command = callboard_command();
    command.env("CALLBOARD_ENDPOINTS", free_addr().to_string());
    command.args(args).envs(variables.iter().map(|(name, value)| (name, value))).output().unwrap()
}

fn backup(args: &[&str], variables: &[(&str, String)]) -> Output {
    callboard(&[&["backup"], args].concat(), variables)
}

fn endpoint(server: &Server) -> String {
    format!("--endpoints=http://{}", server.client_addr())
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
    let args = ["restore", "--from", &target, "--to", "4", "--only", "/app"];
    let args = [&args[..], &["--endpoints", &endpoint, "--yes"]].concat();
    let output = backup(&with_key(&args, &key), &[]);
    assert!(output.status.success(), "{}", text(&output));
    assert_eq!((get(&server, "app/a"), get(&server, "other")), ("3".to_owned(), "new".to_owned()));

    let output = backup(&["now", "--endpoints", &endpoint], &[]);
    assert!(output.status.success(), "{}", text(&output));
    put(&server, "last", "x"); // revision 8
    server.terminate(); // uploads the remaining changes
    let output = backup(&with_key(&["verify", "--from", &target], &key), &[]);
    assert!(text(&output).starts_with("revision 8 "), "{}", text(&output));

    let restored = dir.path().join("data").display().to_string();
    let args = ["restore", "--from", &target, "--revision", "5", "--data-dir", &restored];
    let output = backup(&with_key(&args, &key), &[]);
    assert!(output.status.success(), "{}", text(&output));
    let server = start_restored(Path::new(&restored));
    assert_eq!(
        (get(&server, "app/a"), get(&server, "other").contains("no such key")),
        ("4".to_owned(), true)
    );

    assert!(text(&backup(&["list", "--help"], &[])).contains("Usage: callboard backup list"));
    let occupied = server.data_dir().display().to_string();
    for (args, expected) in [
        (&["list"][..], "no backup location specified"),
        (&["list", "--from", "/nowhere"], "/nowhere has no backup"),
        (&["verify", "--from", &target], "file is encrypted; specify the key"),
        (&["verify", "--from", &target, "--to", "900"], "revision 900 is outside the backup's"),
        (&["verify", "--from", &target, "--to", "soon"], "--to: expected a revision"),
        (&["verify", "--from", &target, "--time", "5"], "for a revision use --revision"),
        (&["verify", "--from", &target, "--time", "1h"], "is outside the backup's range"),
        (&["restore", "--from", &target], "--data-dir DIR or --only PREFIX"),
        (&with_key(&["restore", "--from", &target, "--data-dir", &occupied], &key), "is locked by"),
    ] {
        let output = backup(args, &[]);
        assert!(!output.status.success() && text(&output).contains(expected), "{}", text(&output));
    }
}

fn metric(server: &Server, series: &str) -> Option<u64> {
    let metrics = Client::new(server.client_addr()).get("/metrics").unwrap().text();
    metrics.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

fn wait_for_problem(server: &Server, reason: &str) {
    let series = format!("callboard_backup_problem{{reason=\"{reason}\"}}");
    let is_reported = || (metric(server, &series) == Some(1)).then_some(());
    poll(WAIT, is_reported).unwrap_or_else(|| panic!("the problem {reason} is not reported"));
}

/// Waits until a leader has a verified backup and reports no lag.
fn wait_for_no_lag(server: &Server) {
    let is_current = || {
        let has_backup = metric(server, "callboard_backup_last_success_seconds") > Some(0);
        (has_backup && metric(server, "callboard_backup_lag_seconds") == Some(0)).then_some(())
    };
    poll(WAIT, is_current).expect("the lag returns to 0");
}

fn wait_for_any(target: &str) {
    let listed =
        || text(&backup(&["list", "--from", target], &[])).contains("revision").then_some(());
    poll(WAIT, listed).expect("there is a backup");
}

fn succeed(args: &[&str]) -> String {
    let output = backup(args, &[]);
    assert!(output.status.success(), "{}", text(&output));
    text(&output)
}

#[test]
fn backups_written_by_0_1_0_can_be_restored() {
    let key = format!("{GOLDEN}/key");
    for (kind, flags) in [("plain", &[][..]), ("encrypted", &["--key-file", &key])] {
        let dir = tempfile::tempdir().unwrap();
        let (from, data) = (format!("{GOLDEN}/{kind}"), dir.path().join("data"));
        // This also rebuilds the second full backup from the first one and the log.
        succeed(&[&["verify", "--from", &from, "--revision=5"], flags].concat());
        let args = ["restore", "--from", &from, "--data-dir", data.to_str().unwrap()];
        succeed(&[&args[..], flags].concat());
        assert_eq!(get(&start_restored(&data), "app/a"), "3");
    }
}

#[test]
fn missing_log_file_fails_verification_and_restore() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = std::fs::read_dir(format!("{GOLDEN}/plain")).unwrap().next().unwrap().unwrap();
    let copy = dir.path().join(cluster.file_name());
    std::fs::create_dir(&copy).unwrap();
    for file in std::fs::read_dir(cluster.path()).unwrap().map(Result::unwrap) {
        // Omits the second full backup and the log file before it.
        if !file.file_name().to_string_lossy().starts_with("0000000000000007") {
            std::fs::copy(file.path(), copy.join(file.file_name())).unwrap();
        }
    }
    let from = format!("--from={}", dir.path().display());
    let expected = "up to revision 5, cannot be restored";
    let output = backup(&["verify", &from], &[]);
    assert!(!output.status.success() && text(&output).contains(expected), "{}", text(&output));
    assert!(succeed(&["verify", &from, "--revision=2"]).contains("users, roles or leases"));
    let restore = ["restore", &from, &format!("--data-dir={}/data", dir.path().display())];
    for point in [&[][..], &["--time=0s"], &["--name=a", "--initial-cluster=a=http://127.0.0.1:1"]]
    {
        let output = backup(&[&restore, point].concat(), &[]);
        assert!(
            !output.status.success() && text(&output).contains("--accept-earlier"),
            "{output:?}"
        );
        assert!(!dir.path().join("data").exists());
    }
    let said = succeed(&[&restore[..], &["--accept-earlier"]].concat());
    assert!(said.contains(expected) && said.starts_with("revision 2 "), "{said}");
}

#[test]
fn restore_point_that_the_backup_does_not_reach_needs_confirmation() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("backup").display().to_string();
    let mut server = Server::start(&[&format!("--backup-to={target}"), "--backup-interval=100ms"]);
    wait_for_any(&target);
    for revision in 2..=4 {
        put(&server, &format!("app/{revision}"), "x");
        wait_for(&target, &[], revision);
    }
    server.terminate();
    let live = Server::start(&[]);
    put(&live, "app/live", "x");
    let from = format!("--from={target}");
    let fails_with = |args: &[&str], expected: &str| {
        let output = backup(args, &[]);
        assert!(!output.status.success() && text(&output).contains(expected), "{}", text(&output));
    };
    let restore = ["restore", &from, "--time=0s", "--only=/app/", "--yes", &endpoint(&live)];
    fails_with(&restore, "is after the end of the backup, revision 4");

    // Cut the log files of revision 3 short.
    let cluster = std::fs::read_dir(&target).unwrap().next().unwrap().unwrap().path();
    for path in std::fs::read_dir(cluster).unwrap().map(|file| file.unwrap().path()) {
        let name = path.file_name().unwrap().to_str().unwrap();
        if name.split('-').nth(3) == Some("3") && path.extension() == Some("log".as_ref()) {
            let bytes = std::fs::read(&path).unwrap();
            std::fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
        }
    }
    let gap = "the changes after revision 2 of ";
    assert!(succeed(&["list", &from]).contains(&format!("  gap: {gap}")));
    fails_with(&["verify", &from, "--time=0s"], gap);
    fails_with(&restore, gap);
    fails_with(&["restore", &from, "--only=/app/", "--yes", &endpoint(&live)], "--accept-earlier");
    fails_with(&["restore", &from, "--only=/app/", &endpoint(&live)], "--accept-earlier");
    assert_eq!(get(&live, "app/live"), "x");
    assert!(succeed(&[&restore[..], &["--accept-earlier"]].concat()).contains(gap));
    assert!(get(&live, "app/2") == "x" && get(&live, "app/live").contains("no such key"));
}

#[test]
fn time_after_the_end_of_the_backup_is_checked_against_the_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let (target, copy) = (dir.path().join("backup"), dir.path().join("copy"));
    let location = target.display().to_string();
    let server = Server::start(&[&format!("--backup-to={location}"), "--backup-interval=100ms"]);
    wait_for_any(&location);
    put(&server, "app/a", "1");
    wait_for(&location, &[], 2);
    assert!(Command::new("cp").arg("-r").args([&target, &copy]).status().unwrap().success());
    let (from, live) = (format!("--from={}", copy.display()), endpoint(&server));
    let idle = format!("--time={}", jiff::Timestamp::now());
    assert!(succeed(&["verify", &from, &idle, &live]).contains("no key changed in between"));

    let data = format!("--data-dir={}/data", dir.path().display());
    succeed(&["restore", &from, &idle, &format!("{data}-idle"), &live]);

    put(&server, "app/a", "2");
    for args in [&["verify"][..], &["restore", "--only=/app/", "--yes"], &["restore", &data]] {
        let output = backup(&[args, &[&from, "--time=0s", &live]].concat(), &[]);
        assert!(!output.status.success() && get(&server, "app/a") == "2", "{}", text(&output));
    }
    for (time, only, reason) in [
        ("--time=2200-01-01T00:00:00Z", "--only=/app/", "is in the future"),
        (&idle[..], "--only=", "the prefix is empty"),
    ] {
        let output = backup(&["restore", &from, time, only, "--yes", &live], &[]);
        assert!(!output.status.success() && text(&output).contains(reason), "{}", text(&output));
    }
    succeed(&["restore", &from, "--time=0s", &data, "--accept-earlier"]);
    succeed(&["restore", &from, &idle, "--only=/app/", "--yes", &live]);
    assert_eq!(get(&server, "app/a"), "1");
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
            let live = endpoint(&server);
            let output = backup(&["verify", "--from", &target, "--key-file", &key, &live], &[]);
            (output.status.success() && text(&output).contains(revision)).then_some(())
        };
        poll(WAIT, is_restorable).expect("the change can be restored with the current key");
        succeed(&["now", "--endpoints", &format!("http://{}", server.client_addr())]);
        std::fs::rename(&key, path(digit)).unwrap();
        wait_for_problem(&server, "key_file");
        server.terminate();
    }
    let (old, new) = (format!("--key-file={}", path("1")), format!("--key-file={}", path("2")));
    let listed = succeed(&["list", "--from", &target, &new]);
    assert_eq!(listed.matches("encrypted with key").count(), 2, "{listed}");
    assert_eq!(listed.matches("cannot be read with the given keys").count(), 1, "{listed}");
    assert!(!succeed(&["list", "--from", &target, &new, &old]).contains("cannot be read"));
    assert!(text(&backup(&["verify", "--from", &target, &old], &[])).contains("wrong key"));
    for keys in [[&*old, &*new], [&*new, &*old]] {
        succeed(&[&["verify", "--from", &target, "--revision=3"], &keys[..]].concat());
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
    let args = ["restore", "--from", &target, "--revision", "6", "--only", "/app"];
    let args = [&args[..], &["--endpoints", &endpoint, "--yes"]].concat();
    let output = backup(&args, &[]);
    assert!(!output.status.success() && text(&output).contains("--ignore-expiry"), "{output:?}");
    let said = succeed(&[&["restore", "--ignore-expiry"], &args[1..]].concat());
    assert!(said.contains("had a lease or a TTL: 2"), "{said}");
    assert_eq!([get(&server, "app/plain"), get(&server, "app/live")], ["old", "new"]);
    for path in ["/kv/app/ttl", "/kv/app/dir/a"] {
        assert_eq!(server.client().get(path).unwrap().status(), 404, "{path}");
    }
}

#[test]
fn restoring_a_prefix_keeps_keys_that_became_permanent_and_recreates_empty_directories() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().display().to_string();
    let server = Server::start(&[&format!("--backup-to={target}"), "--backup-interval=100ms"]);
    let endpoint = endpoint(&server);
    let v2 = |method, path: &str| {
        let request = Request::new(method, &format!("/v2/keys/app/{path}"));
        Client::new(server.client_addr()).send(&request).unwrap().status()
    };
    wait_for_any(&target);
    for path in ["lock?value=old&ttl=600", "a%20b/empty?dir=true", "brief?dir=true&ttl=600"] {
        assert_eq!(v2("PUT", path), 201);
    }
    v2("PUT", "lock?value=new"); // revision 5
    v2("PUT", "added?value=new");
    v2("DELETE", "a%20b?recursive=true");
    v2("DELETE", "brief?dir=true");
    for args in [
        &["user", "add", "root:secret"][..],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ] {
        assert!(callboard(&[args, &[&endpoint]].concat(), &[]).status.success(), "{args:?}");
    }
    wait_for(&target, &[], 8);

    let args = [&endpoint, "--user", "root:secret", "backup", "restore", "--from", &target];
    let args = [&args[..], &["--revision=4", "--only=/app"]].concat();
    let output = callboard(&[&args[..], &["--dry-run"]].concat(), &[]);
    assert_eq!(output.status.code(), Some(2), "{}", text(&output));
    assert!(text(&output).contains("+ /app/a b/empty/ (empty directory)"), "{}", text(&output));
    let output = callboard(&args, &[]);
    assert!(output.status.success(), "{}", text(&output));
    assert!(text(&callboard(&args, &[])).contains("no differences"));
    assert!(callboard(&[&endpoint, "--user=root:secret", "auth", "disable"], &[]).status.success());
    assert_eq!(get(&server, "app/lock"), "new");
    assert_eq!(["a%20b/empty", "brief", "added"].map(|path| v2("GET", path)), [200, 404, 404]);
}

#[test]
fn verify_fails_once_the_backup_has_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().display().to_string();
    let mut server = Server::start(&[&format!("--backup-to={target}"), "--backup-interval=1h"]);
    let endpoint = endpoint(&server);
    put(&server, "a", "1");
    assert!(callboard(&[&endpoint, "backup", "now"], &[]).status.success());
    let verify = ["verify", "--from", &target];
    let said = succeed(&[&[&*endpoint], &verify[..]].concat());
    assert!(said.contains("up to date"), "{said}");
    server.terminate();
    server.spawn_with(&["--backup-to="]);
    server.wait_ready();
    put(&server, "a", "2");
    put(&server, "a", "3");
    let output = backup(&[&verify[..], &[&endpoint]].concat(), &[]);
    let expected = "has stopped: the backup is 2 revisions behind the cluster, which is at 4";
    assert!(!output.status.success() && text(&output).contains(expected), "{output:?}");
}

#[test]
fn three_members_are_restored_with_one_command_each() {
    let from = format!("--from={GOLDEN}/plain");
    let mut servers = Cluster::of((0..3).map(|n| Server::named(&format!("n{n}"))));
    let initial_cluster = format!("--initial-cluster={}", servers.initial_cluster());
    let mut printed: Vec<String> = Vec::new();
    for (n, server) in servers.iter_mut().enumerate() {
        let name = format!("--name=n{n}");
        let dir = format!("--data-dir={}", server.data_dir().display());
        let output = backup(&["restore", &from, &dir, "--name=n9", &initial_cluster], &[]);
        assert!(text(&output).contains("no member is named \"n9\""), "{}", text(&output));
        let mut args = vec!["restore", &from, &dir, &name, &initial_cluster];
        args.extend(printed.iter().map(String::as_str));
        if n > 0 {
            let without_bump = backup(&args[..args.len() - 2], &[]);
            assert!(text(&without_bump).contains("nothing was restored"), "{without_bump:?}");
        }
        let said = succeed(&args);
        let flags = said.split_once("restore the others with ").unwrap().1;
        printed = flags.split(' ').take(4).map(str::to_owned).collect();
        server.spawn();
    }
    servers.iter_mut().for_each(Server::wait_ready);
    put(&servers[0], "new", "x");
    for server in servers.iter() {
        assert_eq!([get(server, "app/a"), get(server, "new")], ["3", "x"]);
    }
}

#[test]
fn verifying_a_time_after_the_end_fails_if_the_login_is_rejected() {
    let server = Server::start(&[]);
    let (from, live) = (format!("--from={GOLDEN}/plain"), endpoint(&server));
    for line in ["user add root:pw", "role add root", "user grant-role root root", "auth enable"] {
        let args: Vec<_> = line.split(' ').chain([&*live]).collect();
        assert!(callboard(&args, &[]).status.success());
    }
    let verify = ["verify", &from, "--time=2200-01-01T00:00:00Z"];
    for options in [&[&*live][..], &[&live, "--user=root:wrong"]] {
        let output = backup(&[&verify, options].concat(), &[]);
        assert!(!output.status.success() && text(&output).contains("--user"), "{output:?}");
    }
    succeed(&["verify", &from, "--revision=5", &live]);
}
