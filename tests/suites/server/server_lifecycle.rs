//! The lifecycle of a real process: graceful shutdown, restart, a second process on the same data,
//! corrupt data, restore, and the output of `check-data-dir`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::{fs, thread};

use callboard::http::v3::pb::etcdserverpb::{
    CompactionRequest, CompactionResponse, DefragmentRequest, DefragmentResponse, HashKvRequest,
    HashKvResponse, HashRequest, HashResponse, MemberPromoteRequest, MemberPromoteResponse,
    PutRequest, PutResponse, SnapshotRequest, SnapshotResponse,
};
use rustix::process::{Pid, Signal, kill_process};
use test_support::{
    clock::poll,
    grpc::Grpc,
    http::{Client, Request, StreamingResponse, TIMEOUT},
    process::Process,
    programs::callboard_command,
    server::{Server, free_addrs},
};

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs `callboard` with these arguments until it exits.
fn callboard(args: &[&str]) -> Output {
    let mut child = callboard_command()
        .args(args)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    if poll(TIMEOUT, || child.try_wait().unwrap()).is_none() {
        child.kill().unwrap();
        panic!("the process does not exit: {}", text(&child.wait_with_output().unwrap().stderr));
    }
    child.wait_with_output().unwrap()
}

/// Runs `callboard check-data-dir`. Returns whether it succeeded, and its output.
fn check_data_dir(dir: &Path) -> (bool, String) {
    let output = callboard(&["check-data-dir", dir.to_str().unwrap()]);
    (output.status.success(), text(&output.stdout) + &text(&output.stderr))
}

/// Returns the files in a subdirectory of `member` except the adoption record, oldest first.
fn member_files(server: &Server, dir: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(server.data_dir().join("member").join(dir)).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| !path.ends_with("db") && !path.ends_with("adoption"));
    paths.sort();
    paths
}

fn flip_bit(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 0x10;
    fs::write(path, bytes).unwrap();
}

fn find(bytes: &[u8], needle: &str) -> usize {
    bytes.windows(needle.len()).position(|window| window == needle.as_bytes()).unwrap()
}

/// Starts the server on data that it must reject, and returns the log of that attempt.
fn start_rejected(server: &mut Server) -> String {
    let before = server.log().len();
    server.spawn();
    let status = poll(TIMEOUT, || server.exited()).expect("the server exits");
    assert!(!status.success(), "{status}");
    server.kill(); // it has exited already; this only resets the handle
    server.log()[before..].to_owned()
}

/// Requests a snapshot with SIGUSR1 and waits until it is saved.
fn save_snapshot(server: &Server) {
    let before = server.log().matches("saved snapshot").count();
    kill_process(Pid::from_raw(server.pid() as i32).unwrap(), Signal::USR1).unwrap();
    let saved =
        poll(TIMEOUT, || (server.log().matches("saved snapshot").count() > before).then_some(()));
    assert!(saved.is_some(), "no snapshot: {}", server.log());
}

fn read_key(client: &mut Client, key: &str) -> String {
    client.get(&format!("/v2/keys{key}")).unwrap().text()
}

#[test]
fn sigterm_completes_accepted_writes_and_ends_watches() {
    // The defaults of these options cause warnings at every start.
    let mut server = Server::start(&["--cors=none", "--max-connections=1000"]);
    let addr = server.client_addr();
    let open = |target: &str| {
        StreamingResponse::open(addr, &Request::new("GET", target), TIMEOUT).unwrap()
    };
    let mut watches: Vec<_> = (0..5).map(|n| open(&format!("/v2/keys/p{n}?wait=true"))).collect();
    watches.push(open("/v2/keys/q?wait=true&stream=true&recursive=true"));
    watches.push(open("/v2/keys/r?wait=true&waitIndex=1000000"));

    // Each writer continues until the shutdown causes an error or a missing response.
    let (responded, responses) = mpsc::channel();
    let write = |writer: u32, responded: mpsc::Sender<()>| {
        let mut client = Client::new(addr);
        for n in 0.. {
            match client.put(&format!("/w/{writer}/{n}"), &[("value", &n.to_string())]) {
                Ok(response) if response.status() == 201 => _ = responded.send(()),
                Ok(response) => {
                    assert_eq!(response.status(), 503, "{}", response.text());
                    return n;
                }
                Err(_) => return n,
            }
        }
        unreachable!("the server ends first")
    };
    let writes: Vec<u32> = thread::scope(|scope| {
        let write = &write;
        let start = |n| {
            let responded = responded.clone();
            scope.spawn(move || write(n, responded))
        };
        let writers: Vec<_> = (0..4).map(start).collect();
        (0..100).for_each(|_| responses.recv_timeout(TIMEOUT).unwrap());
        let status = server.terminate();
        assert_eq!(status.code(), Some(0), "{status}");
        writers.into_iter().map(|writer| writer.join().unwrap()).collect()
    });
    for (n, watch) in watches.iter_mut().enumerate() {
        // As in etcd. Clients would take a complete response for an event.
        let error = watch.read_rest(TIMEOUT).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof, "watch {n}");
    }

    let before = server.log();
    assert!(before.contains("stopped"), "{before}");
    server.restart();
    let is_complete = |log: &String| log.contains("ready to serve") && log.ends_with('\n');
    let restart_log =
        poll(TIMEOUT, || Some(server.log().split_off(before.len())).filter(is_complete));
    let restart_log = restart_log.expect("the restart is logged");
    for line in restart_log.lines() {
        let entry: serde_json::Value = serde_json::from_str(line).unwrap();
        let level = entry["level"].as_str().unwrap();
        // A busy machine may cause warnings about slow operations.
        let is_about_speed = entry.get("took").is_some();
        assert!(level.eq_ignore_ascii_case("info") || is_about_speed, "after a shutdown: {line}");
    }
    let mut client = Client::new(addr);
    for (writer, &count) in writes.iter().enumerate() {
        for n in [0, count - 1] {
            let node = read_key(&mut client, &format!("/w/{writer}/{n}"));
            assert!(node.contains(&format!(r#""value":"{n}""#)), "acknowledged: {node}");
        }
        let next = client.get(&format!("/v2/keys/w/{writer}/{count}")).unwrap();
        assert_eq!(next.status(), 404, "executed without a response: {}", next.text());
    }
}

#[test]
fn all_data_is_restored_after_a_restart() {
    let mut server = Server::start(&[]);
    let mut client = Client::new(server.client_addr());
    let form = |method: &str, key: &str, fields: &[(&str, &str)]| {
        Request::new(method, &format!("/v2/keys{key}")).form(fields)
    };
    let requests = [
        form("PUT", "/a/b", &[("value", "1")]),
        form("PUT", "/a/b", &[("value", "2"), ("ttl", "500")]),
        form("PUT", "/empty", &[("dir", "true")]),
        form("PUT", "/short", &[("dir", "true"), ("ttl", "600")]),
        form("PUT", "/short/x", &[("value", "")]),
        form("POST", "/queue", &[("value", "first")]),
        form("POST", "/queue", &[("value", "second")]),
        form("PUT", "/_hidden", &[("value", "h")]),
        form("PUT", "/gone", &[("value", "g")]),
        Request::new("DELETE", "/v2/keys/gone"),
        form("PUT", "/a/b", &[("value", "3"), ("prevValue", "2"), ("ttl", "700")]),
        form("PUT", "/a/b", &[("refresh", "true"), ("ttl", "800"), ("prevExist", "true")]),
    ];
    for (n, request) in requests.iter().enumerate() {
        let response = client.send(request).unwrap();
        assert!(matches!(response.status(), 200 | 201), "{n}: {}", response.text());
        if n == 6 {
            save_snapshot(&server); // recovery then needs both the snapshot and the log
        }
    }
    let read_everything = |client: &mut Client| {
        let mut contents = BTreeMap::new();
        let history =
            (2..13).map(|index| format!("/v2/keys/?wait=true&recursive=true&waitIndex={index}"));
        let gets =
            ["/?recursive=true&sorted=true", "/a", "/_hidden", "/gone", "/short?recursive=true"];
        let targets = gets.map(|target| format!("/v2/keys{target}"));
        for target in targets.into_iter().chain(history) {
            let response = client.get(&target).unwrap_or_else(|e| panic!("{target}: {e}"));
            let index = response.header("X-Etcd-Index").map(str::to_owned);
            // Remove the TTLs, which decrease over time.
            let text = response.text();
            let parts =
                text.split(r#","ttl":"#).map(|part| part.trim_start_matches(char::is_numeric));
            contents.insert(target, (response.status(), index, parts.collect::<String>()));
        }
        contents
    };
    let before = read_everything(&mut client);
    for is_graceful in [false, true, false] {
        if is_graceful {
            assert!(server.terminate().success());
        }
        server.restart();
        let after = read_everything(&mut Client::new(server.client_addr()));
        for (target, contents) in &before {
            assert_eq!(&after[target], contents, "{target}");
        }
    }
}

#[test]
fn a_second_process_on_the_same_data_is_rejected() {
    let server = Server::start(&[]);
    let dir = server.data_dir();
    let data_dir = dir.to_str().unwrap();
    // The ports may be the same, because the data directory is locked first.
    let urls = format!("http://{}", server.client_addr());
    let output = callboard(&[
        "serve",
        "--name=n1",
        &format!("--data-dir={data_dir}"),
        &format!("--listen-client-urls={urls}"),
        &format!("--advertise-client-urls={urls}"),
    ]);
    let message = text(&output.stderr) + &text(&output.stdout);
    assert!(!output.status.success(), "{message}");
    assert!(message.contains("is in use") && message.contains(data_dir), "{message}");
    let pid = server.pid().to_string();
    assert!(message.contains(&pid), "the message has the pid of the other process: {message}");
    let (is_good, output) = check_data_dir(&dir);
    assert!(!is_good && output.contains("is in use"), "{output}");
    assert_eq!(Client::new(server.client_addr()).get("/health").unwrap().status(), 200);
}

#[test]
fn a_corrupt_log_prevents_startup() {
    let mut server = Server::start(&[]);
    let mut client = Client::new(server.client_addr());
    for n in 0..20 {
        client.put(&format!("/k{n}"), &[("value", &format!("needle-{n}."))]).unwrap();
    }
    assert!(server.terminate().success());
    let (is_good, output) = check_data_dir(&server.data_dir());
    assert!(is_good && output.contains("log       good"), "{output}");

    let segments = member_files(&server, "wal");
    let segment =
        segments.iter().find(|path| path.extension().is_some_and(|e| e == "wal")).unwrap();
    let at = find(&fs::read(segment).unwrap(), "needle-7.");
    flip_bit(segment, at);
    let corrupt = fs::read(segment).unwrap();
    let (is_good, check_output) = check_data_dir(&server.data_dir());
    assert!(!is_good, "{check_output}");
    let start_log = start_rejected(&mut server);
    for output in [check_output, start_log] {
        assert!(output.contains(segment.to_str().unwrap()), "the message names the file: {output}");
        let offset =
            output.split("is damaged at byte ").nth(1).expect("the message has the offset");
        let digits: String = offset.chars().take_while(char::is_ascii_digit).collect();
        let offset: usize = digits.parse().unwrap();
        assert!(offset <= at && at < offset + 500, "{offset} for corruption at {at}: {output}");
    }
    assert_eq!(fs::read(segment).unwrap(), corrupt, "rejected data is not changed");

    flip_bit(segment, at); // as if restored from a backup
    server.spawn();
    server.wait_ready();
    assert!(read_key(&mut Client::new(server.client_addr()), "/k19").contains("needle-19."));
}

#[test]
fn corrupt_snapshots_are_renamed_and_skipped() {
    let mut server = Server::start(&["--max-snapshots=3"]);
    let mut client = Client::new(server.client_addr());
    for n in 0..3 {
        client.put(&format!("/k{n}"), &[("value", &format!("needle-{n}."))]).unwrap();
        save_snapshot(&server);
    }
    client.put("/last", &[("value", "needle-last")]).unwrap();
    assert!(server.terminate().success());
    let snapshots = member_files(&server, "snap");
    let [oldest, middle, newest] = &snapshots[..] else { panic!("{snapshots:?}") };
    let at = |path: &Path| find(&fs::read(path).unwrap(), "needle-0.");
    let name = |path: &Path| path.file_name().unwrap().to_str().unwrap().to_owned();

    flip_bit(newest, at(newest));
    let (is_good, output) = check_data_dir(&server.data_dir());
    assert!(!is_good && output.contains(&format!("{}: BAD", name(newest))), "{output}");
    assert!(output.contains("log       good"), "the member can still start: {output}");
    server.spawn();
    server.wait_ready();
    server.wait_for_log(&name(newest));
    let mut client = Client::new(server.client_addr());
    for (key, needle) in [("/k0", "needle-0."), ("/k2", "needle-2."), ("/last", "needle-last")] {
        assert!(read_key(&mut client, key).contains(needle), "{key}");
    }
    assert!(server.terminate().success());
    assert!(!newest.exists() && newest.with_extension("snap.broken").exists());

    // Here the log still has its first entry, so no snapshot is needed.
    flip_bit(middle, at(middle));
    flip_bit(oldest, at(oldest));
    server.spawn();
    server.wait_ready();
    assert!(read_key(&mut Client::new(server.client_addr()), "/last").contains("needle-last"));
}

#[test]
fn corrupt_snapshots_without_a_complete_log_prevent_startup() {
    let mut server = Server::start(&["--wal-segment-bytes=1048576", "--max-snapshots=2"]);
    let mut client = Client::new(server.client_addr());
    let filler = "x".repeat(600_000);
    client.put("/k", &[("value", "needle")]).unwrap();
    for _ in 0..3 {
        (0..3).for_each(|_| _ = client.put("/filler", &[("value", &filler)]).unwrap());
        save_snapshot(&server);
    }
    assert!(server.terminate().success());
    let snapshots = member_files(&server, "snap");
    let [older, newest] = &snapshots[..] else { panic!("{snapshots:?}") };
    let intact = fs::read(older).unwrap();
    for path in [older, newest] {
        flip_bit(path, find(&fs::read(path).unwrap(), "needle"));
    }
    let (is_good, check_output) = check_data_dir(&server.data_dir());
    assert!(!is_good, "{check_output}");
    for output in [check_output, start_rejected(&mut server)] {
        for path in [older, newest] {
            assert!(output.contains(path.file_name().unwrap().to_str().unwrap()), "{output}");
        }
    }
    assert_eq!(member_files(&server, "snap"), snapshots, "rejected data is not changed");

    fs::write(older, intact).unwrap(); // one good snapshot is enough, with the log after it
    server.spawn();
    server.wait_ready();
    assert!(read_key(&mut Client::new(server.client_addr()), "/k").contains("needle"));
}

#[test]
fn a_member_is_restored_from_a_snapshot_file() {
    let mut server = Server::start(&[]);
    let mut client = Client::new(server.client_addr());
    client.put("/kept", &[("value", "1")]).unwrap();
    save_snapshot(&server);
    let newest = member_files(&server, "snap").pop().unwrap();
    client.put("/later", &[("value", "2")]).unwrap();
    let ids_of = |client: &mut Client| {
        let response = client.get("/v2/members").unwrap();
        let listed: serde_json::Value = serde_json::from_str(&response.text()).unwrap();
        let text = |name| listed["members"][0][name].as_str().unwrap().to_owned();
        (text("name"), text("id"), response.header("X-Etcd-Cluster-Id").unwrap().to_owned())
    };
    let before = ids_of(&mut client);
    server.terminate();

    // Without its log the data is rejected, or changes after the snapshot would be silently lost.
    let wal = server.data_dir().join("member/wal");
    fs::remove_dir_all(&wal).unwrap();
    let log = start_rejected(&mut server);
    assert!(log.contains("holds no log"), "{log}");

    // After an explicit restore the member continues from the snapshot, as the first member of a
    // new cluster.
    let restored = server.data_dir().with_file_name("restored");
    let output = callboard(&["restore", newest.to_str().unwrap(), restored.to_str().unwrap()]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(check_data_dir(&restored).0, "{}", check_data_dir(&restored).1);
    let second = callboard(&["restore", newest.to_str().unwrap(), restored.to_str().unwrap()]);
    assert!(!second.status.success(), "restore does not overwrite data");
    fs::remove_dir_all(server.data_dir()).unwrap();
    fs::rename(&restored, server.data_dir()).unwrap();
    server.restart();
    let mut client = Client::new(server.client_addr());
    assert_eq!(client.get("/v2/keys/kept").unwrap().status(), 200);
    assert_eq!(client.get("/v2/keys/later").unwrap().status(), 404);
    let after = ids_of(&mut client);
    assert_eq!(after.0, before.0);
    assert!(after.1 != before.1 && after.2 != before.2, "it has a new member id and cluster id");
    assert_eq!(client.put("/new", &[("value", "3")]).unwrap().status(), 201);
}

fn metric(page: &str, name: &str) -> Option<f64> {
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// The golden file lists the metrics that etcd 3.5.1 exports under load, with types and labels.
#[test]
fn metrics_of_etcd_are_exported() {
    let server = Server::start(&["--warning-apply-duration=1ns"]);
    let mut http = Client::new(server.client_addr());
    let empty = http.get("/metrics").unwrap().text();
    let size = metric(&empty, "etcd_mvcc_db_total_size_in_bytes").unwrap();
    assert!(size > 0.0 && Some(size) == metric(&empty, "etcd_mvcc_db_total_size_in_use_in_bytes"));

    let grpc = Grpc::connect(server.client_addr());
    for _ in 0..2 {
        let (key, value) = ("a".into(), "bc".into());
        let put = PutRequest { key, value, ..PutRequest::default() };
        let _: PutResponse = grpc.unary("/etcdserverpb.KV/Put", &put).unwrap();
    }
    let compact = CompactionRequest { revision: 2, ..CompactionRequest::default() };
    let _: CompactionResponse = grpc.unary("/etcdserverpb.KV/Compact", &compact).unwrap();
    let path = "/etcdserverpb.Maintenance/Hash";
    let client = [("client-api-version", "3.5")];
    let _: HashResponse = grpc.unary_with(&client, path, &HashRequest {}).unwrap();
    let path = "/etcdserverpb.Maintenance/HashKV";
    let _: HashKvResponse = grpc.unary(path, &HashKvRequest { revision: 0 }).unwrap();
    let path = "/etcdserverpb.Maintenance/Defragment";
    let _: DefragmentResponse = grpc.unary(path, &DefragmentRequest {}).unwrap();
    let promote = MemberPromoteRequest { id: 77 };
    grpc.unary::<_, MemberPromoteResponse>("/etcdserverpb.Cluster/MemberPromote", &promote)
        .unwrap_err();
    let mut call = grpc.stream("/etcdserverpb.Maintenance/Snapshot");
    call.send(&SnapshotRequest {});
    call.half_close();
    while call.recv::<SnapshotResponse>().unwrap().is_some() {}
    save_snapshot(&server);

    let expected = [
        ("etcd_server_slow_apply_total", 4.0),
        ("etcd_disk_backend_snapshot_duration_seconds_count", 1.0),
        ("etcd_mvcc_hash_duration_seconds_count", 1.0),
        ("etcd_mvcc_hash_rev_duration_seconds_count", 1.0),
        ("etcd_debugging_mvcc_total_put_size_in_bytes", 6.0),
        ("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count", 1.0),
        ("etcd_debugging_mvcc_db_compaction_last", 1.0),
        ("etcd_snap_fsync_duration_seconds_count", 1.0),
        ("promhttp_metric_handler_requests_total{code=\"200\"}", 1.0),
    ];
    let page = poll(TIMEOUT, || {
        let page = http.get("/metrics").unwrap().text();
        let is_reached = |(name, least): &(&str, f64)| metric(&page, name) >= Some(*least);
        expected.iter().all(is_reached).then_some(page)
    });
    let page = page.unwrap_or_else(|| panic!("{}", http.get("/metrics").unwrap().text()));
    assert!(page.contains("etcd_server_learner_promote_failures{Reason=\""), "{page}");
    assert_eq!(metric(&page, "etcd_mvcc_hash_duration_seconds_count"), Some(1.0));
    assert_eq!(metric(&page, "etcd_disk_backend_defrag_duration_seconds_count"), Some(1.0));

    let etcd_metrics = fs::read_to_string("tests/golden/metrics/etcd-3.5.1.txt").unwrap();
    let missing: Vec<_> = etcd_metrics.lines().filter(|line| !exports(&page, line)).collect();
    // A counter here, because it never decreases; etcd declares it as a gauge.
    assert_eq!(missing, ["etcd_disk_wal_write_bytes_total gauge"]);
}

/// Returns whether a metrics page has a metric with this name, type and labels, given as `name type
/// label,label`.
fn exports(page: &str, metric: &str) -> bool {
    let mut words = metric.split(' ');
    let (name, kind) = (words.next().unwrap(), words.next().unwrap());
    let labels: Vec<&str> = words.next().unwrap_or_default().split_terminator(',').collect();
    let has_labels = |line: &str| {
        let Some(rest) = line.strip_prefix(name) else { return false };
        let end = rest.trim_start_matches("_bucket").trim_start_matches("_count");
        end.starts_with(['{', ' '])
            && labels.iter().all(|label| end.contains(&format!("{label}=\"")))
    };
    page.contains(&format!("# TYPE {name} {kind}\n")) && page.lines().any(has_labels)
}

/// Runs the service unit's command with the environment file of an etcd unit whose data is in
/// another directory.
#[test]
fn the_service_unit_accepts_the_environment_of_an_etcd_unit() {
    let unit = fs::read_to_string("config/callboard.service").unwrap();
    let values = |name: &str| -> Vec<&str> {
        unit.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('=')).collect()
    };
    assert_eq!(values("ProtectSystem"), ["full"], "data may be anywhere but in /usr and /etc");
    for directive in ["ProtectHome", "PrivateTmp", "ReadOnlyPaths", "InaccessiblePaths"] {
        assert!(values(directive).is_empty(), "{directive}");
    }

    let temporary = tempfile::tempdir().unwrap();
    let data_dir = temporary.path().join("default");
    let [clients, peers] = free_addrs();
    let (clients, peers) = (format!("http://{clients}"), format!("http://{peers}"));
    let mut environment: BTreeMap<&str, String> = BTreeMap::new();
    for value in values("Environment") {
        let (name, value) = value.split_once('=').unwrap();
        environment.insert(name, value.to_owned());
    }
    environment.extend([
        ("ETCD_NAME", "n1".to_owned()),
        ("ETCD_DATA_DIR", data_dir.to_str().unwrap().to_owned()),
        ("ETCD_INITIAL_CLUSTER", format!("n1={peers}")),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", peers.clone()),
        ("ETCD_LISTEN_PEER_URLS", peers),
        (
            "DAEMON_ARGS",
            format!("--listen-client-urls {clients} --advertise-client-urls {clients}"),
        ),
    ]);
    let command = values("ExecStart")[0].replace("$DAEMON_ARGS", &environment["DAEMON_ARGS"]);
    let mut serve = callboard_command();
    serve.args(command.split_whitespace().skip(1)).env_clear().envs(&environment);
    let mut process = Process::spawn(serve.stderr(Stdio::null()));
    let address = clients.strip_prefix("http://").unwrap().parse().unwrap();
    let is_healthy = || Client::new(address).get("/health").is_ok_and(|it| it.status() == 200);
    process.wait_until("healthy", TIMEOUT, is_healthy);
    let status = process.terminate();
    assert!(status.success(), "{status}");
    assert!(data_dir.join("member").is_dir());
}

/// A failed liveness probe counts toward a restart.
#[test]
fn no_probe_fails_when_the_member_begins_to_serve() {
    let [probes, absent] = free_addrs();
    let metrics = format!("--listen-metrics-urls=http://{probes}");
    let mut server =
        Server::start(&[&metrics, "--heartbeat-interval=10", "--election-timeout=100"]);
    // Without a quorum, the startup lasts for ten election timeouts.
    let member = format!(r#"{{"peerURLs":["http://{absent}"]}}"#);
    let add = Request::new("POST", "/v3/cluster/member/add").body(member);
    assert_eq!(Client::new(server.client_addr()).send(&add).unwrap().status(), 200);
    // After a kill, the log might lack the commit of the change, and the member would elect itself.
    assert!(server.terminate().success());
    let probe = || Client::new(probes).get("/livez").map(|response| response.status());
    for starts in 1..=12 {
        server.kill();
        server.spawn();
        poll(TIMEOUT, || probe().ok()).expect("the port opens");
        let is_serving = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                while !is_serving.load(Ordering::Relaxed) {
                    assert_eq!(probe().unwrap(), 200);
                }
            });
            let served = || server.log().matches("no quorum; serving").count();
            let has_started = poll(TIMEOUT, || (served() == starts).then_some(()));
            is_serving.store(true, Ordering::Relaxed);
            assert!(has_started.is_some());
        });
    }
}
