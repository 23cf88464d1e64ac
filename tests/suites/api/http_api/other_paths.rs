//! All routes other than `/v2/keys`.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use callboard::http::{grpc::health, v3::pb::grpc::health::v1::HealthCheckResponse};
use prost::Message as _;

use super::{
    client::Client,
    member::{Limits, Member},
};

/// A request (method, path) and its response: status, body, and a header with its value.
type Exchange =
    (&'static str, &'static str, u16, &'static str, (&'static str, Option<&'static str>));

const EXCHANGES: &[Exchange] = &[
    ("GET", "/", 404, "404 page not found\n", ("X-Content-Type-Options", Some("nosniff"))),
    (
        "GET",
        "/v2",
        404,
        "404 page not found\n",
        ("Content-Type", Some("text/plain; charset=utf-8")),
    ),
    ("GET", "/v2/keysx", 404, "404 page not found\n", ("Allow", None)),
    (
        "PATCH",
        "/v2/keys/a",
        405,
        "Method Not Allowed\n",
        ("Allow", Some("HEAD,GET,PUT,POST,DELETE")),
    ),
    ("get", "/v2/keys/a", 405, "Method Not Allowed\n", ("X-Etcd-Cluster-Id", None)),
    ("HEAD", "/version", 405, "", ("Allow", Some("GET"))),
    ("POST", "/v2/machines", 405, "Method Not Allowed\n", ("Allow", Some("GET,HEAD"))),
    ("GET", "/v2/machines", 200, "http://127.0.0.1:2379", ("Allow", None)),
    ("OPTIONS", "/any/thing", 200, "", ("Access-Control-Allow-Origin", Some("*"))),
    (
        "OPTIONS",
        "/v2/keys",
        200,
        "",
        ("Access-Control-Allow-Methods", Some("POST, GET, OPTIONS, PUT, DELETE")),
    ),
    (
        "GET",
        "/v2/keys//a?x=1&y=%20",
        301,
        "<a href=\"/v2/keys/a?x=1&amp;y=%20\">Moved Permanently</a>.\n\n",
        ("Location", Some("/v2/keys/a?x=1&y=%20")),
    ),
    (
        "GET",
        "/v2/keys/<ä>//y",
        301,
        "<a href=\"/v2/keys/%3C%C3%A4%3E/y\">Moved Permanently</a>.\n\n",
        ("Location", Some("/v2/keys/%3C%C3%A4%3E/y")),
    ),
    ("DELETE", "/v2/keys/%2e%2e/a", 301, "", ("Location", Some("/v2/a"))),
    ("GET", "/v2/keys/%zz", 400, "400 Bad Request", ("Connection", Some("close"))),
    (
        "GET",
        "/v2/members",
        200,
        "{\"members\":[{\"id\":\"a\",\"name\":\"one\",\"peerURLs\":[\"http://127.0.0.1:2380\"],\"clientURLs\":[\"http://127.0.0.1:2379\"]}]}\n",
        ("X-Etcd-Cluster-Id", Some("c0ffee")),
    ),
    (
        "GET",
        "/v2/members/leader",
        200,
        "{\"id\":\"a\",\"name\":\"one\",\"peerURLs\":[\"http://127.0.0.1:2380\"],\"clientURLs\":[\"http://127.0.0.1:2379\"]}\n",
        ("X-Etcd-Index", None),
    ),
    ("GET", "/v2/members/x", 404, r#"{"message":"Not found"}"#, ("Allow", None)),
    ("DELETE", "/v2/members", 405, "Method Not Allowed\n", ("Allow", None)),
    ("HEAD", "/v2/members", 405, "", ("Allow", Some("GET,POST,DELETE,PUT"))),
    ("DELETE", "/v2/members/00abc", 404, r#"{"message":"No such member: abc"}"#, ("Allow", None)),
    ("DELETE", "/v2/members/zz", 404, r#"{"message":"No such member: zz"}"#, ("Allow", None)),
    ("DELETE", "/v2/members/a", 500, r#"{"message":"Internal Server Error"}"#, ("Allow", None)),
    (
        "POST",
        "/v2/members",
        415,
        r#"{"message":"Bad Content-Type application/x-www-form-urlencoded, accept application/json"}"#,
        ("Content-Type", Some("application/json")),
    ),
    ("GET", "/v2/stats/leader", 200, r#"{"leader":"a","followers":{}}"#, ("Allow", None)),
    ("GET", "/v2/auth/enable", 200, "{\"enabled\":false}\n", ("Allow", None)),
    ("GET", "/v2/auth/users", 200, "{\"users\":null}\n", ("X-Etcd-Cluster-Id", Some("c0ffee"))),
    ("GET", "/v2/auth/nothing", 404, "404 page not found\n", ("X-Etcd-Cluster-Id", None)),
    ("GET", "/health", 200, r#"{"health":"true","reason":""}"#, ("Allow", None)),
    ("GET", "/livez", 200, "ok\n", ("Allow", None)),
    ("GET", "/livez?verbose", 200, "[+]serializable_read ok\nok\n", ("Allow", None)),
    ("GET", "/readyz", 200, "ok\n", ("Allow", None)),
    (
        "GET",
        "/readyz?verbose&exclude=data_corruption",
        200,
        "[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n",
        ("Allow", None),
    ),
    ("GET", "/readyz/linearizable_read", 200, "ok\n", ("Allow", None)),
    ("POST", "/readyz", 405, "Method Not Allowed\n", ("Allow", Some("GET"))),
];

#[actix::test]
async fn responses_match_etcd() {
    let member = Member::start(Limits::default()).await;
    for &(method, path, status, body, (header, value)) in EXCHANGES {
        let mut client = Client::connect(member.clients).await;
        let response = client.request(method, path, "").await;
        assert_eq!((response.status, &*response.body), (status, body), "{method} {path}");
        assert_eq!(response.header(header), value, "{method} {path}");
    }
}

#[actix::test]
async fn health_reports_a_missing_leader() {
    let member = Member::start(Limits::default()).await;
    let raft = &member.api.published.raft;
    raft.set_leadership(callboard::types::Leadership { leader: None, ..raft.leadership() });
    let mut client = Client::connect(member.clients).await;
    let response = client.request("GET", "/health", "").await;
    let expected = "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n";
    assert_eq!((response.status, &*response.body), (503, expected));
    assert_eq!(client.request("GET", "/health?serializable=true", "").await.status, 200);
    assert_eq!(client.request("GET", "/health?serializable=false", "").await.status, 503);
    assert_eq!(client.request("GET", "/v2/members/leader", "").await.status, 503);
    assert_eq!(client.request("GET", "/v2/stats/leader", "").await.status, 403);
}

#[actix::test]
async fn grpc_health_reports_a_stopping_member_as_not_serving() {
    let member = Member::start(Limits::default()).await;
    let status = || {
        let framed = health::check(&member.api, Bytes::new()).unwrap();
        HealthCheckResponse::decode(&framed[5..]).unwrap().status
    };
    assert_eq!(status(), 1, "serving");
    member.api.published.obstacles.is_stopping.store(true, Ordering::Release);
    assert_eq!(status(), 2, "not serving");
}

#[actix::test]
async fn metrics_are_in_the_prometheus_text_format() {
    let member = Member::start(Limits::default()).await;
    let mut client = Client::connect(member.clients).await;
    client.request("PUT", "/v2/keys/a", "value=1").await;
    client.request("GET", "/kv/a?wait&since=1", "").await;
    client.request("GET", "/kv/a?since=never", "").await;
    let page = client.request("GET", "/metrics", "").await.body;
    for line in [
        r#"callboard_http_kv_requests_total{code="2xx",kind="watch"} 1"#,
        r#"callboard_http_kv_requests_total{code="2xx",kind="read"} 0"#,
        r#"callboard_http_errors_total{api="kv",status="400"} 1"#,
        "etcd_server_has_leader 1",
        r#"etcd_server_id{server_id="a"} 1"#,
        "etcd_debugging_mvcc_keys_total 1",
        r#"etcd_debugging_store_writes_total{action="set"} 1"#,
        r#"callboard_mailbox_capacity{mailbox="raft-node"} 64"#,
        r#"callboard_mailbox_queue_seconds_count{mailbox="raft-node"} 1"#,
        r#"callboard_http_v2_requests_total{code="201",kind="write"} 1"#,
    ] {
        assert!(page.lines().any(|found| found == line), "{line} is missing from\n{page}");
    }
    for line in page.lines().filter(|line| !line.starts_with('#')) {
        let (_, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("no value: {line}"));
        assert!(value.parse::<f64>().is_ok(), "no number: {line}");
    }
    let mut types: Vec<&str> = page.lines().filter(|line| line.starts_with("# TYPE")).collect();
    types.sort_unstable();
    let all = types.len();
    types.dedup();
    assert_eq!(types.len(), all, "a metric family is listed twice");
}

#[actix::test]
async fn every_metric_is_documented() {
    let documented = include_str!("../../../../docs/metrics.md");
    let member = Member::start(Limits::default()).await;
    let mut client = Client::connect(member.probes).await;
    let page = client.request("GET", "/metrics", "").await.body;
    for line in page.lines().filter(|line| line.starts_with("# TYPE")) {
        let name = line.split(' ').nth(2).expect("a name");
        assert!(documented.contains(&format!("`{name}`")), "{name} is not in docs/metrics.md");
    }
}

#[actix::test]
async fn the_metrics_listener_serves_no_keys() {
    let member = Member::start(Limits::default()).await;
    let mut client = Client::connect(member.probes).await;
    assert_eq!(client.request("GET", "/v2/keys", "").await.status, 404);
    for path in ["/metrics", "/health", "/livez", "/readyz", "/version"] {
        assert_eq!(client.request("GET", path, "").await.status, 200, "{path}");
    }
}
