//! A member makes no second copy of its data unless that fits in its memory.

use test_support::{
    cluster::Cluster,
    programs::{callboard_command, require_namespaces},
};

use super::*;

/// The capacity of a small member is 80 MiB, so this many values of 100 kB fit only once.
const VALUES: usize = 440;

/// Makes a member see a machine with 128 MiB from its next start on.
fn make_small(server: &mut Server) {
    let meminfo = server.dir().join("meminfo");
    fs::write(&meminfo, "MemTotal: 131072 kB\n").unwrap();
    let script = r#"mount --bind "$0" /proc/meminfo && exec "$@""#;
    let wrapper = ["-Urm", "sh", "-c", script, meminfo.to_str().unwrap()];
    require_namespaces(&wrapper);
    let serve = [env!("CARGO_BIN_EXE_callboard"), "serve"];
    server.set_command("unshare", &[&wrapper[..], &serve[..]].concat());
}

fn start_small(flags: &[&str]) -> (Server, Grpc) {
    let mut server =
        Server::prepare(&["--election-timeout=50000", "--unsafe-no-fsync"]).with(flags);
    make_small(&mut server);
    restart(&mut server);
    let grpc = Grpc::connect(server.client_addr());
    (server, grpc)
}

fn keys() -> impl Iterator<Item = String> {
    (0..VALUES).map(|key| format!("a/{key}"))
}

/// Writes in one transaction, and returns the message if it fails.
fn put_together(grpc: &Grpc, puts: impl Iterator<Item = pb::PutRequest>) -> Option<String> {
    let ops = puts.map(|put| pb::RequestOp { request: Some(request_op::Request::RequestPut(put)) });
    let txn = pb::TxnRequest { success: ops.collect(), ..Default::default() };
    grpc.unary::<_, pb::TxnResponse>("/etcdserverpb.KV/Txn", &txn).err().map(|it| it.message)
}

#[test]
fn a_backup_is_streamed_if_a_copy_does_not_fit() {
    let dir = tempfile::tempdir().unwrap();
    let (server, grpc) = start_small(&[&format!("--backup-to={}", dir.path().display())]);
    server.wait_for_log("verified a full backup by restoring it");
    put_all(&grpc, keys(), 100_000);
    let mut command = callboard_command();
    let output =
        command.args(["--endpoints", &server.endpoint(), "backup", "now"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    server.wait_for_log("verified the checksums and completeness");
    let metrics = client(&server).get("/metrics").unwrap().text();
    assert!(metrics.contains("\ncallboard_backup_verified_by_streaming 1"));
}

#[test]
fn a_transaction_does_not_copy_more_values_than_fit() {
    let (_server, grpc) = start_small(&["--max-txn-ops=1000"]);
    put_all(&grpc, keys(), 100_000);
    let copy =
        |key: String| pb::PutRequest { key: key.into(), ignore_value: true, ..Default::default() };
    assert!(put_together(&grpc, keys().map(copy)).unwrap().contains("split the transaction"));
    assert_eq!(put_together(&grpc, keys().take(20).map(copy)), None);
}

#[test]
fn a_catalog_that_does_not_fit_raises_the_alarm_until_keys_are_deleted() {
    let (server, grpc) = start_small(&[]);
    put_all(&grpc, keys(), 100_000);
    // Each instance takes fifteen times as much in the catalog as in the store.
    let meta: Vec<_> = (0..300).map(|name| format!(r#""{name}":"v""#)).collect();
    let value = Bytes::from(format!(r#"{{"Addr":"h:1","meta":{{{}}}}}"#, meta.join(",")));
    let put = |key: String| pb::PutRequest {
        key: key.into(),
        value: value.clone(),
        ..Default::default()
    };
    for service in 0..8 {
        let keys = (0..100).map(|id| format!("/services/s{service}/{id}"));
        assert_eq!(put_together(&grpc, keys.map(put)), None);
    }
    let lookup = || client(&server).get("/services/other").unwrap();
    assert!(lookup().text().contains("does not fit"), "{}", lookup().text());
    let rejection = poll(WAIT, || put_together(&grpc, [put("b".to_owned())].into_iter()));
    assert!(rejection.unwrap().contains("database space exceeded"));
    compact(&grpc, delete_all(&grpc, false).header.unwrap().revision);
    poll(WAIT, || (lookup().status() == 200).then_some(())).expect("the catalog is served again");
}

#[test]
fn a_follower_restarts_in_place_to_load_a_snapshot() {
    let flags = ["--unsafe-no-fsync", "--election-timeout=5000", "--snapshot-catchup-entries=1"];
    let mut cluster = Cluster::start(3, &flags);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let grpc = Grpc::connect(cluster.member(leader).client_addr());
    put_all(&grpc, keys(), 100_000);
    cluster.put(follower, "/phase", "old");
    cluster.member(follower).terminate();
    compact(&grpc, delete_all(&grpc, false).header.unwrap().revision);
    compact(&grpc, put_all(&grpc, keys(), 100_000));
    cluster.put(leader, "/phase", "new");

    let member = cluster.member(follower);
    make_small(member);
    // Only the first process finds a valid file.
    let file = member.dir().join("callboard.toml");
    fs::write(&file, "merge-with-flags = true\n").unwrap();
    cluster[leader].signal(Signal::STOP);
    let member = cluster.member(follower);
    member.spawn_with(&[&format!("--config-file={}", file.display())]);
    member.wait_listening();
    fs::write(&file, "typo = 1\n").unwrap();
    cluster[leader].signal(Signal::CONT);
    let member = cluster.member(follower);
    let read = || client(member).get("/v2/keys/phase").ok().filter(|it| it.status() != 503);
    assert_eq!(poll(WAIT, read).unwrap().status(), 200, "it never serves an empty store");
    member.wait_for_ok("/readyz", WAIT);
    member.wait_for_log("restarting to load the leader's snapshot");
    member.wait_for_log("using the last valid configuration");
    assert_eq!(cluster.get(follower, "/phase").as_deref(), Some("new"));

    // The variable keeps such a restart from repeating an operator's `--force-new-cluster`.
    let member = cluster.member(follower);
    let environment = fs::read(format!("/proc/{}/environ", member.pid())).unwrap();
    assert!(String::from_utf8_lossy(&environment).contains("_CALLBOARD_RESTARTED=1"));
    member.kill();
    assert!(String::from_utf8_lossy(&environment).contains("_CALLBOARD_PROCESS_NAME=callboard"));
    let variables = [
        ("_CALLBOARD_RESTARTED", "1"),
        ("_CALLBOARD_PROCESS_NAME", "etcd\n"),
        ("ETCD_FORCE_NEW_CLUSTER", "true"),
    ];
    member.spawn_with_variables(&variables.map(|(name, value)| (name, value.to_owned())));
    member.wait_for_ok("/readyz", WAIT);
    assert_eq!(fs::read_to_string(format!("/proc/{}/comm", member.pid())).unwrap(), "etcd\n");
    assert_eq!(cluster.members_at(follower).len(), 3);
}

#[test]
fn the_start_time_is_that_of_the_last_exec() {
    let mut server = Server::prepare(&[]);
    let script = r#"sleep 2 && exec "$0" serve "$@""#;
    server.set_command("sh", &["-c", script, env!("CARGO_BIN_EXE_callboard")]);
    let launched = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    restart(&mut server);
    let page = client(&server).get("/metrics").unwrap().text();
    let started = page.lines().find_map(|it| it.strip_prefix("process_start_time_seconds "));
    assert!(started.unwrap().parse::<u64>().unwrap() >= launched + 2);
}

#[test]
fn the_option_replaces_a_higher_detected_limit() {
    let flags = ["--memory-limit=268435456"];
    for (server, applies) in [(Server::start(&flags), true), (start_small(&flags).0, false)] {
        let page = client(&server).get("/metrics").unwrap().text();
        assert_eq!(page.contains("callboard_memory_limit_bytes 268435456\n"), applies);
        assert_eq!(page.contains("callboard_memory_capacity_bytes 200487732\n"), applies);
    }
}
