//! `migrate`, with a second Callboard as the old cluster, and with etcd if there is one.

use std::{
    env,
    fs::{self, File},
    net::TcpListener,
    os::unix::fs::PermissionsExt as _,
    process::{Child, Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use crate::support::{Output, Server, command, run, run_with_input};

/// A migration that runs until it is dropped. Its messages are in the file `migration` of the new cluster's folder.
struct Migration(Child);

impl Migration {
    fn start(old: &str, new: &Server, options: &[&str]) -> Migration {
        let log = File::options().create(true).append(true).open(new.folder().join("migration"));
        let args = [&["migrate", "--from", old], options].concat();
        let mut command = command(new, &args);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.unwrap());
        Migration(command.spawn().unwrap())
    }
}

impl Drop for Migration {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

/// Waits until a command succeeds and prints a text.
fn expect(server: &Server, args: &[&str], text: &str) -> Output {
    let started = Instant::now();
    loop {
        let output = run(server, args);
        if output.status == 0 && output.stdout.contains(text) {
            return output;
        }
        let log = fs::read_to_string(server.folder().join("migration")).unwrap_or_default();
        assert!(started.elapsed() < Duration::from_secs(30), "{args:?}: {output:?}\n{log}");
        sleep(Duration::from_millis(50));
    }
}

fn put(server: &Server, key: &str, value: &str) {
    assert_eq!(run(server, &["put", key, value]).status, 0);
}

fn value(server: &Server, key: &str) -> String {
    run(server, &["get", key, "--print-value-only"]).stdout
}

fn revision(server: &Server) -> String {
    let json = run(server, &["get", "x", "-w", "json"]).stdout;
    json.split("\"revision\":").nth(1).unwrap().split([',', '}']).next().unwrap().to_owned()
}

#[test]
fn a_cluster_moves_with_its_leases_and_users_and_can_go_back() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    let from = old.endpoint();
    // More keys than a transaction has.
    let puts: Vec<String> = (0..100).map(|n| format!("put /app/{n} {n}\n")).collect();
    let puts = puts.concat();
    for folder in ["/app/", "other/", "\u{7f}"] {
        let puts = puts.replace("/app/", folder);
        assert_eq!(run_with_input(&old, &["txn"], format!("\n{puts}\n\n")).status, 0);
    }
    put(&old, "empty", "");
    let granted = run(&old, &["lease", "grant", "100"]).stdout;
    let lease = granted.split(' ').nth(1).unwrap();
    put(&old, "leased", "1");
    assert_eq!(run(&old, &["put", "leased", "1", "--lease", lease]).status, 0);
    for text in ["role add reader", "user add alice:pw"] {
        assert_eq!(run(&old, &text.split(' ').collect::<Vec<_>>()).status, 0, "{text}");
    }
    run(&old, &["role", "grant-permission", "reader", "read", "/app/", "--prefix"]);
    run(&old, &["user", "grant-role", "alice", "reader"]);

    let passwords = new.folder().join("passwords");
    let new_passwords = format!("--new-passwords={}", passwords.display());
    let migration = Migration::start(&from, &new, &[&new_passwords]);
    let verify = ["migrate", "--from", &from, "--verify"];
    expect(&new, &verify, "equal: 302 keys, 1 leases, 1 users, 1 roles");
    assert_eq!(fs::metadata(&passwords).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(fs::read_to_string(&passwords).unwrap().starts_with("alice:"));
    assert!(run(&new, &["lease", "timetolive", lease]).stdout.contains("TTL(100s)"));

    // One revision with more deletions than a transaction may have, and the end of a lease.
    run(&old, &["del", "--prefix", "other/", "--yes"]);
    run(&old, &["lease", "revoke", lease]);
    put(&old, "/app/0", "changed");
    drop(migration);
    put(&old, "/app/1", "changed while no migration ran");
    let migration = Migration::start(&from, &new, &[]);
    expect(&new, &["get", "/app/1"], "changed while");
    expect(&new, &verify, "equal: 201 keys, 0 leases");
    drop(migration);

    let switched = run(&new, &["migrate", "--from", &from, "--switch"]);
    assert_eq!(switched.status, 0, "{}", switched.stderr);
    let refused = run(&old, &["put", "late", "1"]);
    assert!(refused.stderr.contains("corrupt cluster"), "{}", refused.stderr);

    put(&new, "/app/2", "written after the switch");
    let migration = Migration::start(&from, &new, &["--reverse"]);
    expect(&old, &["get", "/app/2"], "written after");
    // A client that still uses the old cluster.
    put(&old, "straggler", "1");
    expect(&new, &["get", "straggler"], "1");
    put(&new, "straggler", "2");
    expect(&old, &["get", "straggler"], "2");
    drop(migration);

    let switched = run(&new, &["migrate", "--from", &from, "--reverse", "--switch"]);
    assert_eq!(switched.status, 0, "{}", switched.stderr);
    assert_eq!(run(&new, &["put", "late", "1"]).status, 1);
    put(&old, "back", "1");
    let _migration = Migration::start(&from, &new, &[]);
    expect(&new, &["get", "back"], "1");
    expect(&new, &verify, "equal: 203 keys");
}

#[test]
fn revisions_stay_the_same_after_a_snapshot() {
    let (old, mut new) = (Server::start(&[]), Server::start(&[]));
    for n in 0..20 {
        put(&old, &format!("/a/{}", n % 7), &n.to_string());
    }
    restore(&old, &mut new);
    let _migration = Migration::start(&old.endpoint(), &new, &[]);
    put(&old, "/a/new", "1");
    run(&old, &["del", "/a/", "--prefix", "--yes"]);
    put(&old, "/a/last", "1");
    expect(&new, &["get", "/a/last"], "1");
    assert_eq!(revision(&new), revision(&old));
    let history = ["get", "/a/", "--prefix", "--rev=22", "-w", "fields"];
    let fields = |server| {
        let stdout = run(server, &history).stdout;
        stdout
            .lines()
            .filter(|line| line.contains("Revision"))
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    assert_eq!(fields(&new), fields(&old));

    for (option, message) in [("--switch", "refuses writes"), ("--finish", "nothing of it is left")]
    {
        let output = run(&new, &["migrate", "--from", &old.endpoint(), option]);
        assert!(output.stderr.contains(message), "{}", output.stderr);
    }
    assert_eq!(run(&new, &["get", "callboard/", "--prefix"]).stdout, "");
}

/// Gives `new` the data of a snapshot of `old`.
fn restore(old: &Server, new: &mut Server) {
    let snapshot = new.folder().join("snapshot").display().to_string();
    assert_eq!(run(old, &["snapshot", "save", &snapshot]).status, 0);
    let members = run(new, &["member", "list"]).stdout;
    let peer_url = members.split(", ").find(|field| field.starts_with("http")).unwrap().to_owned();
    new.kill();
    let data = new.folder().join("data");
    fs::remove_dir_all(&data).unwrap();
    let data = data.display().to_string();
    let args =
        ["restore", &snapshot, &data, "--name=n1", "--initial-advertise-peer-urls", &peer_url];
    let restored = run(new, &args);
    assert_eq!(restored.status, 0, "{}", restored.stderr);
    new.restart();
}

#[test]
fn a_wrong_cluster_is_refused_and_nothing_changes() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    put(&old, "a", "1");
    put(&new, "b", "1");
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let migrate = |from: &str| run(&new, &["migrate", "--dial-timeout=1s", "--from", from]);
    for (from, status, message) in [
        (old.endpoint(), 1, "has other keys than"),
        (new.endpoint(), 128, "are the same cluster"),
        (closed, 1, "the client URL of an etcd 3 cluster?"),
        (String::new(), 128, "--from has no endpoint"),
        ("no-context".to_owned(), 3, "there is no context"),
    ] {
        let output = migrate(&from);
        assert!(output.stderr.contains(message), "{from}: {}", output.stderr);
        assert_eq!(output.status, status, "{}", output.stderr);
    }
    assert_eq!(run(&new, &["get", "", "--prefix"]).stdout, "b\n1\n");
    assert_eq!(revision(&new), "2");

    let _migration = Migration::start(&old.endpoint(), &new, &["--overwrite"]);
    expect(&new, &["get", "a"], "1");
    expect(&new, &["migrate", "--from", &old.endpoint(), "--verify"], "equal: 1 keys");
    assert_eq!(value(&new, "b"), "");
}

/// The program in the variable `ETCD`, or else `etcd`.
#[test]
fn a_cluster_moves_from_etcd() {
    let etcd = env::var_os("ETCD").unwrap_or_else(|| "etcd".into());
    let is_there =
        Command::new(&etcd).arg("--version").output().is_ok_and(|it| it.status.success());
    if !is_there {
        eprintln!("skipped: there is no program `etcd`, and the variable ETCD names none");
        return;
    }
    let new = Server::start(&[]);
    let free = || TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let (client, peer) = (free(), free());
    let [client_url, peer_url] = [&client, &peer].map(|address| format!("http://{address}"));
    let mut server = Command::new(etcd);
    server.args(["--name=n1", "--listen-client-urls", &client_url]);
    server.args(["--advertise-client-urls", &client_url, "--listen-peer-urls", &peer_url]);
    server.args(["--initial-advertise-peer-urls", &peer_url]);
    server.args(["--initial-cluster", &format!("n1={peer_url}")]);
    server.arg("--data-dir").arg(new.folder().join("etcd"));
    let log = File::create(new.folder().join("etcd.log")).unwrap();
    let _etcd = Migration(server.stdout(Stdio::null()).stderr(log).spawn().unwrap());

    let at_etcd = |args: &[&str]| run(&new, &[&["--endpoints", &client], args].concat());
    expect(&new, &["--endpoints", &client, "put", "a", "1"], "OK");
    let migration = Migration::start(&client, &new, &[]);
    let verify = ["migrate", "--from", &client, "--verify"];
    expect(&new, &verify, "equal: 1 keys");
    assert_eq!(at_etcd(&["put", "b", "1"]).status, 0);
    expect(&new, &["get", "b"], "1");
    drop(migration);

    let switched = run(&new, &["migrate", "--from", &client, "--switch"]);
    assert_eq!(switched.status, 0, "{}", switched.stderr);
    assert_eq!(at_etcd(&["put", "late", "1"]).status, 1);
    put(&new, "c", "1");
    let _migration = Migration::start(&client, &new, &["--reverse"]);
    expect(&new, &["--endpoints", &client, "get", "c"], "1");
    expect(&new, &verify, "equal: 3 keys");
}
