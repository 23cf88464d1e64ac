//! Poll loops miss no change: over several keys of one revision, unrelated writes, and a failover.

use std::{net::SocketAddr, thread, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use callboard::http::v3::pb::etcdserverpb::LeaseKeepAliveRequest;
use serde_json::{Value, json};
use test_support::{
    clock::{now, poll},
    cluster::{Cluster, SETTLE},
    grpc::Grpc,
    http::{Request, StreamingResponse, TIMEOUT},
    server::Server,
};

use crate::rest_ttl::{enable_auth, get, json_of, put, rpc, send};

/// Writes keys in one revision.
fn put_together<K: AsRef<[u8]>>(addr: SocketAddr, keys: impl IntoIterator<Item = K>) {
    let puts = keys.into_iter().map(|key| json!({"request_put": {"key": STANDARD.encode(key)}}));
    rpc(addr, "kv/txn", &json!({"success": puts.collect::<Vec<_>>()}));
}

#[test]
fn a_v2_poll_is_told_to_read_again_if_several_of_its_keys_change_together() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    let target =
        |path: &str, index| format!("/v2/keys{path}?wait=true&recursive=true&waitIndex={index}");
    let transaction = || put_together(addr, ["/db/port", "/a/1", "/db/host", "/a/_hidden", "/a//"]);
    let deletion = || drop(send(addr, &Request::new("DELETE", "/kv/?prefix")));
    for (revision, write) in [(2, &transaction as &dyn Fn()), (3, &deletion)] {
        let waiting = [("/db", revision), ("/db", 0), ("/a", revision)].map(|(path, index)| {
            StreamingResponse::open(addr, &Request::new("GET", &target(path, index)), TIMEOUT)
                .unwrap()
        });
        write();
        let indexes = waiting.map(|mut poll| {
            let event: Value = serde_json::from_slice(&poll.read_rest(TIMEOUT).unwrap()).unwrap();
            (event["node"]["modifiedIndex"].as_u64().unwrap(), event["revision"].as_u64())
        });
        let first_of_several = (revision - 1, Some(revision));
        assert_eq!(indexes, [first_of_several, first_of_several, (revision, None)]);

        let next = get(addr, &target("/db", revision));
        let error: Value = serde_json::from_slice(&next.body).unwrap();
        assert_eq!((next.status(), &error["errorCode"]), (400, &json!(401)), "{error}");
        let report = json_of(&get(addr, &format!("/watchers?key=/db/port&revision={revision}")));
        assert_eq!((&report["total"], &report["behind"]), (&json!(2), &json!(2)), "{report}");
        for path in ["/a", "/db/host"] {
            let event = json_of(&get(addr, &target(path, revision)));
            assert_eq!(event["node"]["modifiedIndex"], revision, "{path}");
        }
    }
}

#[test]
fn a_poll_of_a_folder_without_prefix_gets_a_hint() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    put(addr, "/kv/app/mode", "fast");
    let timed = get(addr, "/kv/app/?wait&timeout=1s");
    assert!(timed.status() == 204 && timed.header("Callboard-Hint").unwrap().contains("prefix"));
    // A key can end with a slash.
    let bare = thread::spawn(move || get(addr, "/kv/app/?wait"));
    let is_waiting = || get(addr, "/watchers?key=/app/").text().contains(r#""state":"open""#);
    poll(TIMEOUT, || (bare.is_finished() || is_waiting()).then_some(())).unwrap();
    put(addr, "/kv/app/", "x");
    let bare = bare.join().unwrap();
    assert_eq!((bare.status(), bare.header("Callboard-Revision")), (200, Some("3")));
    for (query, status) in [("since=2", 200), ("timeout=1s", 204)] {
        let response = get(addr, &format!("/kv/app/?wait&{query}"));
        assert_eq!((response.status(), response.header("Callboard-Hint")), (status, None));
    }
}

#[test]
fn a_token_in_use_stays_valid_on_all_members_and_an_unused_one_expires() {
    const TTL: Duration = Duration::from_secs(6);
    let cluster = Cluster::start(2, &["--auth-token-ttl=6", "--bcrypt-cost=4"]);
    let [first, second] = [0, 1].map(|n| cluster.client(n).addr());
    enable_auth(first, &[("ann", "READ")]);
    let tokens = [(); 3].map(|()| {
        let login = rpc(first, "auth/authenticate", &json!({"name": "ann", "password": "pw"}));
        login["token"].as_str().unwrap().to_owned()
    });
    let grpc = Grpc::connect(first);
    let mut renewals =
        grpc.stream_with(&[("token", &tokens[1])], "/etcdserverpb.Lease/LeaseKeepAlive");
    let [used, renewing, unused] =
        tokens.map(|token| Request::new("GET", "/kv/in/a").header("Authorization", &token));
    let start = now();
    let keep_using = || {
        assert_eq!(send(first, &used).status(), 404);
        renewals.send(&LeaseKeepAliveRequest { id: 1 });
        renewals.recv_bytes().unwrap();
        (now() - start > TTL + TTL / 3).then_some(())
    };
    poll(SETTLE, keep_using).unwrap();
    let statuses = [&used, &renewing, &unused].map(|request| send(second, request).status());
    assert_eq!(statuses, [404, 404, 401]);
}

#[test]
fn polls_from_every_revision_find_the_next_change_between_unrelated_writes() {
    let server = Server::start(&["--http-workers=1"]);
    let addr = server.client_addr();
    for revision in 2..=60 {
        put(addr, if revision % 20 == 0 { "/kv/rare" } else { "/kv/often" }, "v");
    }
    // Each poll can use what the earlier ones have found.
    for after in (1..60).rev().chain(1..60) {
        let expected = (after / 20 + 1) * 20;
        let v2 = json_of(&get(addr, &format!("/v2/keys/rare?wait=true&waitIndex={}", after + 1)));
        let kv = json_of(&get(addr, &format!("/kv/rare?wait&since={after}")));
        assert_eq!([&v2["node"]["modifiedIndex"], &kv["revision"]], [expected; 2], "{after}");
    }
}
