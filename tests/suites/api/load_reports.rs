//! `/clients`, `/usage`, and the warnings that name who causes the load.

use std::net::SocketAddr;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use callboard::http::v3::pb::etcdserverpb::{PutRequest, PutResponse};
use callboard_common::activity::{ClientLoad, ClientsReport, UsageReport};
use serde_json::{Value, json};
use test_support::{
    clock::poll,
    cluster::SETTLE,
    grpc::Grpc,
    http::{Client, Request, StreamingResponse, TIMEOUT},
    server::Server,
};

use crate::rest_ttl::{as_user, enable_auth, get, json_of, put, rpc, send};

fn clients(addr: SocketAddr, query: &str) -> ClientsReport {
    let request = as_user(Request::new("GET", &format!("/clients?{query}")), "root");
    serde_json::from_value(json_of(&send(addr, &request))).unwrap()
}

/// Waits until a client matches `is_wanted`.
#[track_caller]
fn find_client(addr: SocketAddr, is_wanted: impl Fn(&ClientLoad) -> bool) -> ClientLoad {
    let found = poll(SETTLE, || clients(addr, "").clients.into_iter().find(&is_wanted));
    found.unwrap_or_else(|| panic!("{:#?}", clients(addr, "")))
}

/// Waits for a line of a JSON log that contains `text`, and returns its fields.
fn logged(server: &Server, text: &str) -> Value {
    server.wait_for_log(text);
    let log = server.log();
    serde_json::from_str(log.lines().find(|line| line.contains(text)).unwrap()).unwrap()
}

#[test]
fn clients_are_distinguished_by_user_agent_and_forwarded_address() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let addr = server.client_addr();
    enable_auth(addr, &[("ann", "READWRITE")]);
    let write = |key: &str| {
        let request = Request::new("PUT", key).header("User-Agent", "job/1").body([0; 5000]);
        as_user(request.header("X-Forwarded-For", "192.0.2.7"), "ann")
    };
    let mut client = Client::new(addr);
    for key in ["/kv/in/a", "/kv/in/b", "/kv/out"] {
        client.send(&write(key)).unwrap();
    }
    let load = find_client(addr, |load| load.client.user == "ann" && load.requests == 3);
    let name = "ann at 127.0.0.1 (job/1) forwarded for 192.0.2.7 (unverified)";
    assert_eq!((&*load.client.to_string(), load.connections), (name, 1));
    let per_request = |rate: f64| rate / load.requests_per_second;
    assert_eq!(per_request(load.received_bytes_per_second).round() as u64, 5000);
    assert_eq!((3.0 * per_request(load.rejections_per_second)).round() as u64, 1);
    assert_eq!(clients(addr, "sort=rejections&limit=1").clients[0].client, load.client);

    drop(client);
    find_client(addr, |it| it.client == load.client && it.connections == 0);
    let metrics = send(addr, &as_user(Request::new("GET", "/metrics"), "root")).text();
    assert!(!["job/1", "192.0.2.7", "/in/"].iter().any(|text| metrics.contains(text)));
}

#[test]
fn a_client_that_keeps_changing_its_agent_does_not_grow_the_table() {
    let server = Server::start(&[]);
    let (addr, mut client) = (server.client_addr(), Client::new(server.client_addr()));
    for number in 0..400 {
        let agent = format!("{number}{}", "x".repeat(1000));
        client.send(&Request::new("GET", "/version").header("User-Agent", &agent)).unwrap();
    }
    for _ in 0..20 {
        send(addr, &Request::new("GET", "/version").header("User-Agent", "newcomer"));
    }
    let page = |path| serde_json::from_value::<ClientsReport>(json_of(&get(addr, path))).unwrap();
    let first = page("/clients");
    assert_eq!((first.clients.len(), first.next.as_deref()), (100, Some("100")));
    // The order depends on the request rates, and so on the machine's load.
    let report = page("/clients?limit=1000");
    assert!(report.clients.iter().any(|load| load.client.agent == "newcomer"));
    assert!(report.total <= 257, "{}", report.total);
    assert!(report.clients.iter().all(|load| load.client.agent.len() <= 128));
    assert!(report.clients.iter().any(|load| load.client.agent == "(others)"));
}

#[test]
fn large_reads_count_as_queued() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    put(addr, "/kv/large", &"x".repeat(1_000_000));
    let range = json!({"key": STANDARD.encode("/large")}).to_string();
    send(addr, &Request::new("POST", "/v3/kv/range").header("User-Agent", "lister").body(range));
    let first = poll(SETTLE, || {
        let report = json_of(&get(addr, "/clients?sort=queued"));
        let load: ClientLoad = serde_json::from_value(report["clients"][0].clone()).unwrap();
        (load.queued_reads_per_second > 0.0).then_some(load)
    });
    let load = first.expect("a client with queued reads");
    assert_eq!(load.client.agent, "lister");
    assert!(load.sent_bytes_per_second / load.requests_per_second > 1e6, "{load:?}");
}

#[test]
fn usage_separates_the_keys_from_their_history() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    let usage = |query: &str| -> UsageReport {
        serde_json::from_value(json_of(&get(addr, &format!("/usage?{query}")))).unwrap()
    };
    put(addr, "/kv/a/large/x/1", &"x".repeat(50_000));
    for _ in 0..4 {
        put(addr, "/kv/a/busy/k%FF", &"x".repeat(1000));
    }
    let report = usage("");
    let busy = &report.prefixes[0];
    assert_eq!((&*busy.prefix, busy.keys, busy.bytes), ("/a/busy/", 1, 1010));
    assert!((3000..5000).contains(&busy.history_bytes), "{busy:?}");
    let rewritten = &report.most_rewritten[0];
    assert_eq!((&*rewritten.key, rewritten.writes), ("/a/busy/k%FF", 4));
    let largest = usage("prefix=/a/&sort=size&limit=1");
    assert_eq!((&*largest.prefixes[0].prefix, largest.next.as_deref()), ("/a/large/x/", Some("1")));

    rpc(addr, "kv/compaction", &json!({"revision": 6, "physical": true}));
    assert!(usage("").sum.history_bytes < 2000);
    for invalid in ["depth=0", "limit=10001", "sort=x", "unknown"] {
        assert_eq!(get(addr, &format!("/usage?{invalid}")).status(), 400, "{invalid}");
    }
}

#[test]
fn slow_requests_of_every_api_name_the_client_and_the_key_but_no_value() {
    let flags = ["--warning-unary-request-duration=1ns", "--log-format=json", "--bcrypt-cost=4"];
    let server = Server::start(&flags);
    let addr = server.client_addr();
    enable_auth(addr, &[("ann", "READWRITE")]);
    let token = rpc(addr, "auth/authenticate", &json!({"name": "ann", "password": "pw"}));
    let (token, agent) = (token["token"].as_str().unwrap(), "job/1");
    let request =
        PutRequest { key: "/in/grpc".into(), value: "secret".into(), ..Default::default() };
    let metadata = [("token", token), ("user-agent", agent)];
    let grpc = Grpc::connect(addr);
    let _: PutResponse = grpc.unary_with(&metadata, "/etcdserverpb.KV/Put", &request).unwrap();
    let encoded = STANDARD.encode("secret");
    let put = json!({"key": STANDARD.encode("/in/gateway"), "value": encoded});
    let txn = json!({"success": [{"request_put": put}]}).to_string();
    for request in [
        Request::new("POST", "/v3/kv/txn").header("Authorization", token).body(txn),
        as_user(Request::new("PUT", "/kv/in/kv").body("secret"), "ann"),
        as_user(Request::new("PUT", "/v2/keys/in/v2?value=secret"), "ann"),
    ] {
        assert!(send(addr, &request.header("User-Agent", agent)).status() < 300);
    }
    for (key, method) in [
        ("/in/grpc", "/etcdserverpb.KV/Put"),
        ("/in/gateway", "/etcdserverpb.KV/Txn"),
        ("/in/kv", "PUT /kv"),
        ("/in/v2", "PUT /v2/keys"),
    ] {
        let line = logged(&server, &format!(r#""key":"{key}""#));
        let text = |field: &str| line[field].as_str().unwrap_or_default();
        assert_eq!((text("method"), text("user"), text("agent")), (method, "ann", agent), "{line}");
        assert!(text("client").starts_with("127.0.0.1:"), "{line}");
        assert!(text("stages").contains("consensus="), "{line}");
        assert!(line["request_bytes"].is_u64() && line["response_bytes"].is_u64(), "{line}");
    }
    assert!(logged(&server, "Auth/Authenticate")["request_bytes"].is_null());
    assert!(!server.log().contains("secret") && !server.log().contains(&encoded));
}

#[test]
fn the_quota_warning_names_the_largest_prefix() {
    let server = Server::start(&["--quota-backend-bytes=100000", "--log-format=json"]);
    let addr = server.client_addr();
    put(addr, "/kv/small/a", "x");
    let mut keys = (0..20).map(|number| format!("/kv/logs/app/{number}"));
    assert!(keys.any(|key| put(addr, &key, &"x".repeat(10_000)).status() >= 400));
    assert_eq!(logged(&server, "storage quota exceeded")["largest_prefix"], "/logs/app/");
}

#[test]
fn the_overload_warning_names_the_busiest_client() {
    let server = Server::start(&["--max-requests-held=2", "--log-format=json"]);
    let addr = server.client_addr();
    let watch = |agent: &str| {
        let request = Request::new("GET", "/v2/keys/a?wait=true").header("User-Agent", agent);
        StreamingResponse::open(addr, &request, TIMEOUT).unwrap()
    };
    let _held = [watch("greedy"), watch("greedy")];
    assert_eq!(watch("victim").head.status, 429);
    assert_eq!(logged(&server, "rejecting load")["busiest_client"], "127.0.0.1 (greedy)");
}
