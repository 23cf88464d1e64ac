//! Keys with a TTL on `/kv`: registration, heartbeats, expiry, and the leases behind them.

use std::{net::SocketAddr, thread};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    http::{Client, Request, Response},
    server::{SHORT_TIMEOUTS, Server},
};

pub fn send(addr: SocketAddr, request: &Request) -> Response {
    Client::new(addr).send(request).expect("a response")
}

pub fn get(addr: SocketAddr, target: &str) -> Response {
    send(addr, &Request::new("GET", target))
}

pub fn put(addr: SocketAddr, target: &str, value: &str) -> Response {
    send(addr, &Request::new("PUT", target).body(value))
}

pub fn json_of(response: &Response) -> Value {
    assert_eq!(response.status(), 200, "{}", response.text());
    serde_json::from_str(&response.text()).expect("JSON")
}

/// Calls the JSON gateway.
pub fn rpc(addr: SocketAddr, path: &str, body: &Value) -> Value {
    json_of(&send(addr, &Request::new("POST", &format!("/v3/{path}")).body(body.to_string())))
}

/// Enables authentication, with users whose password is `pw` and who have one permission on `/in/`.
pub fn enable_auth(addr: SocketAddr, users: &[(&str, &str)]) {
    let (key, range_end) = (STANDARD.encode("/in/"), STANDARD.encode("/in0"));
    for (name, access) in users.iter().chain(&[("root", "READWRITE")]) {
        rpc(addr, "auth/user/add", &json!({"name": name, "password": "pw"}));
        rpc(addr, "auth/role/add", &json!({"name": name}));
        let perm = json!({"permType": access, "key": key, "range_end": range_end});
        rpc(addr, "auth/role/grant", &json!({"name": name, "perm": perm}));
        rpc(addr, "auth/user/grant", &json!({"user": name, "role": name}));
    }
    rpc(addr, "auth/enable", &json!({}));
}

pub fn as_user(request: Request, user: &str) -> Request {
    request.header("Authorization", &format!("Basic {}", STANDARD.encode(format!("{user}:pw"))))
}

/// Returns the IDs of all leases, sorted.
fn leases(addr: SocketAddr) -> Vec<String> {
    let listed = rpc(addr, "lease/leases", &json!({}));
    let leases = listed["leases"].as_array().into_iter().flatten();
    let mut ids: Vec<_> = leases.map(|lease| lease["ID"].as_str().unwrap().to_owned()).collect();
    ids.sort();
    ids
}

fn lease_of(response: &Response) -> String {
    response.header("Callboard-Lease").expect("a lease").to_owned()
}

fn remaining(addr: SocketAddr, key: &str) -> u64 {
    get(addr, &format!("/kv{key}?ttl")).header("Callboard-Ttl").expect("a TTL").parse().unwrap()
}

fn outcome(response: &Response) -> (u16, Option<&str>) {
    (response.status(), response.header("ETag"))
}

#[test]
fn a_repeated_put_renews_the_lease_and_writes_nothing() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    let created = put(addr, "/kv/a?ttl=200", "up");
    assert_eq!(outcome(&created), (201, Some("\"2\"")));
    assert_eq!(created.header("Callboard-Ttl"), Some("200"));
    put(addr, "/kv/other", "x");
    let log_index = || rpc(addr, "maintenance/status", &json!({}))["raftIndex"].clone();
    let before = log_index();
    poll(SETTLE, || (remaining(addr, "/a") < 199).then_some(())).expect("the TTL decreases");
    let renewed = poll(SETTLE, || {
        let heartbeat = put(addr, "/kv/a?ttl=3m20s", "up");
        assert_eq!(outcome(&heartbeat), (200, Some("\"2\"")));
        assert_eq!(heartbeat.header("Callboard-Revision"), Some("3"));
        assert_eq!(lease_of(&heartbeat), lease_of(&created));
        (remaining(addr, "/a") == 199).then_some(())
    });
    renewed.expect("a heartbeat restores the TTL");
    assert_eq!(log_index(), before);
}

#[test]
fn an_expired_key_is_created_again() {
    let server = Server::start(&SHORT_TIMEOUTS);
    let addr = server.client_addr();
    assert_eq!(outcome(&put(addr, "/kv/a?ttl=1", "up")), (201, Some("\"2\"")));
    assert_eq!(json_of(&get(addr, "/kv/a?wait&since=2"))["events"][0]["type"], "delete");
    // With `If-Match`, a heartbeat reports the expiry instead.
    let only_renew = Request::new("PUT", "/kv/a?ttl=1").header("If-Match", "\"2\"").body("up");
    assert_eq!(outcome(&send(addr, &only_renew)), (412, None));
    assert_eq!(outcome(&put(addr, "/kv/a?ttl=1", "up")), (201, Some("\"4\"")));
}

#[test]
fn a_ttl_below_the_minimum_is_raised_and_still_renews() {
    let server = Server::start(&["--election-timeout=40000", "--heartbeat-interval=100"]);
    for status in [201, 200] {
        let response = put(server.client_addr(), "/kv/a?ttl=1", "up");
        assert_eq!(outcome(&response), (status, Some("\"2\"")));
        assert_eq!(response.header("Callboard-Ttl"), Some("60"));
    }
}

#[test]
fn changes_leave_no_leases_behind() {
    let server = Server::start(&["--max-request-bytes=1000"]);
    let addr = server.client_addr();
    let first = lease_of(&put(addr, "/kv/a?ttl=600", "1"));
    let new_value = put(addr, "/kv/a?ttl=600", "2");
    assert_eq!((outcome(&new_value), lease_of(&new_value)), ((200, Some("\"3\"")), first));
    let new_ttl = put(addr, "/kv/a?ttl=900", "2");
    assert_eq!(outcome(&new_ttl), (200, Some("\"4\"")));
    let only_lease = [lease_of(&new_ttl)];
    assert_eq!(leases(addr), only_lease);

    let create = Request::new("PUT", "/kv/a?ttl=900").header("If-None-Match", "*").body("2");
    assert_eq!(outcome(&send(addr, &create)), (412, Some("\"4\"")));
    // The body is within the limit, so this fails only after the lease has been granted.
    assert_eq!(put(addr, "/kv/large?ttl=600", &"x".repeat(999)).status(), 413);
    assert_eq!(put(addr, &format!("/kv/a?lease={}", only_lease[0]), "3").status(), 200);
    assert_eq!(leases(addr), only_lease);

    assert_eq!(put(addr, "/kv/a", "permanent").status(), 200);
    assert_eq!(put(addr, "/kv/b?ttl=600", "1").status(), 201);
    assert_eq!(send(addr, &Request::new("DELETE", "/kv/b")).status(), 204);
    assert_eq!(leases(addr), [""; 0]);
    assert_eq!(get(addr, "/kv/a").text(), "permanent");
}

#[test]
fn leases_that_others_use_are_left_alone() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    // A client's lease, with the same TTL and no other key.
    rpc(addr, "lease/grant", &json!({"ID": 7, "TTL": 600}));
    put(addr, "/kv/a?lease=7", "up");
    let moved = put(addr, "/kv/a?ttl=600", "up");
    assert_eq!(outcome(&moved), (200, Some("\"3\"")));
    let own = lease_of(&moved);
    assert_eq!(leases(addr), [own.as_str(), "7"]);

    // A key that is attached to another key's lease lives as long as that lease.
    put(addr, &format!("/kv/b?lease={own}"), "up");
    assert_eq!(outcome(&put(addr, "/kv/a?ttl=600", "up")), (200, Some("\"3\"")));
    assert_eq!(send(addr, &Request::new("DELETE", "/kv/a")).status(), 204);
    assert_eq!(lease_of(&get(addr, "/kv/b")), own);
}

#[test]
fn concurrent_registrations_through_all_members_share_one_lease() {
    let cluster = Cluster::start(3, &[]);
    cluster.leader();
    let addrs: Vec<_> = (0..3).map(|n| cluster.client(n).addr()).collect();
    let race = |target: &(dyn Fn(usize) -> String + Sync)| -> Vec<Response> {
        thread::scope(|scope| {
            let addrs = addrs.iter().cycle().take(12).enumerate();
            let racers: Vec<_> =
                addrs.map(|(n, &addr)| scope.spawn(move || put(addr, &target(n), "up"))).collect();
            racers.into_iter().map(|racer| racer.join().unwrap()).collect()
        })
    };
    let responses = race(&|_| "/kv/a?ttl=600".to_owned());
    assert_eq!(responses.iter().filter(|response| response.status() == 201).count(), 1);
    assert!(responses.iter().all(|response| response.header("ETag") == Some("\"2\"")));
    assert_eq!(leases(addrs[0]), [lease_of(&responses[0])]);

    let responses = race(&|n| format!("/kv/a?ttl={}", 700 + n));
    assert!(responses.iter().all(|response| response.status() == 200));
    let key = get(addrs[1], "/kv/a");
    assert_eq!(key.header("Callboard-Create-Revision"), Some("2"), "the key was never deleted");
    assert_eq!(leases(addrs[2]), [lease_of(&key)]);
    assert!(addrs.iter().all(|&addr| remaining(addr, "/a") > 600));
}

#[test]
fn registration_needs_only_write_permission() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let addr = server.client_addr();
    enable_auth(addr, &[("reader", "READ"), ("writer", "WRITE")]);
    let register =
        |user, ttl| as_user(Request::new("PUT", &format!("/kv/in/a?ttl={ttl}")).body("up"), user);
    for (ttl, revision) in [(600, "2"), (600, "2"), (900, "3")] {
        let response = send(addr, &register("writer", ttl));
        assert_eq!(outcome(&response), (200, None), "a writer learns nothing about the key");
        assert_eq!(response.header("Callboard-Lease"), None);
        assert_eq!(response.header("Callboard-Revision"), Some(revision));
    }
    assert_eq!(send(addr, &register("reader", 900)).status(), 403, "even as a heartbeat");
    assert_eq!(send(addr, &register("writer", 900).header("If-Match", "*")).status(), 403);
    assert_eq!(put(addr, "/kv/in/a?ttl=900", "up").status(), 401);
    let read = send(addr, &as_user(Request::new("GET", "/kv/in/a?ttl"), "reader"));
    assert!(read.header("Callboard-Ttl").is_some());

    // The writer may not keep a key outside `/in/` alive, so its key gets another lease.
    let attach = Request::new("PUT", &format!("/kv/out?lease={}", lease_of(&read))).body("x");
    assert_eq!(send(addr, &as_user(attach, "root")).status(), 201);
    assert_eq!(send(addr, &register("writer", 900)).header("Callboard-Revision"), Some("5"));
    assert_eq!(send(addr, &as_user(Request::new("GET", "/kv/out"), "root")).status(), 200);
}

#[test]
fn lease_ids_are_decimal_or_hexadecimal() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    for id in [0x10, 0x11, 11, 0x694d_7aac_0000_0f03_i64] {
        rpc(addr, "lease/grant", &json!({"ID": id.to_string(), "TTL": 600}));
    }
    for (text, id) in [
        ("694d7aac00000f03", 0x694d_7aac_0000_0f03_i64),
        ("0x694D7AAC00000F03%0D", 0x694d_7aac_0000_0f03),
        ("0000000000000010", 0x10),
        ("0000000000000011", 11),
        ("17", 0x11),
    ] {
        assert!(put(addr, &format!("/kv/a?lease={text}"), "x").status() < 300, "{text}");
        assert_eq!(lease_of(&get(addr, "/kv/a")), id.to_string(), "{text}");
    }
    assert_eq!(put(addr, "/kv/a?lease=10", "x").status(), 404, "the CLI prints 16 digits");
}

#[test]
fn listings_show_ttls_text_values_and_previews_on_every_page() {
    let server = Server::start(&["--enable-v2=true"]);
    let addr = server.client_addr();
    send(addr, &Request::new("PUT", "/kv/p/binary").body(*b"\xff\0"));
    put(addr, "/kv/p/text?ttl=600", "ä\"\n");
    put(addr, "/v2/keys/p/v2?value=x&ttl=600", "");
    let pages = |first: &str, list: &str| {
        let (mut next, mut keys) = (Some(first.to_owned()), Vec::new());
        while let Some(target) = next {
            let page = json_of(&get(addr, &target));
            keys.push(page[list][0].clone());
            next = page["next"].as_str().map(str::to_owned);
        }
        let has_ttl = |key: &Value| key["ttl"].as_u64().is_some_and(|ttl| ttl > 400 && ttl <= 600);
        assert_eq!(keys.iter().map(has_ttl).collect::<Vec<_>>(), [false, true, true], "{first}");
        keys
    };
    let keys = pages("/kv/p/?prefix&limit=1&ttl&values=text", "keys");
    assert_eq!((keys[0].get("value"), &keys[0]["value_base64"]), (None, &json!("/wA=")));
    assert_eq!((&keys[1]["value"], keys[1].get("value_base64")), (&json!("ä\"\n"), None));
    let entries = pages("/kv/p/?folders&limit=1&ttl&preview=2", "entries");
    assert_eq!((&entries[1]["preview"], &entries[1]["size"]), (&json!("w6Q="), &json!(4)));
    assert_eq!(json_of(&get(addr, "/kv/p/?prefix"))["keys"][1].get("ttl"), None);
    assert_eq!(get(addr, "/kv/p/text").header("Callboard-Ttl"), None);
    assert_eq!(get(addr, "/kv/p/binary?ttl").header("Callboard-Ttl"), None);
}
