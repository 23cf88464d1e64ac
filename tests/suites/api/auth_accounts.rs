//! Changes to accounts never open access by accident, and no member denies a request because it has
//! missed a change.

use std::{net::SocketAddr, thread};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use test_support::commands::{expect, run};
use test_support::{
    cluster::{Cluster, SETTLE},
    http::{Client, Request},
    server::Server,
};

use crate::rest_ttl::{as_user, enable_auth, get, put, rpc, send};

fn call(token: &str, path: &str, body: &Value) -> Request {
    let request = Request::new("POST", &format!("/v3/{path}"));
    request.header("Authorization", token).body(body.to_string())
}

fn login(name: &str, password: &str) -> Request {
    call("", "auth/authenticate", &json!({"name": name, "password": password}))
}

fn token(addr: SocketAddr, name: &str) -> String {
    let response = rpc(addr, "auth/authenticate", &json!({"name": name, "password": "pw"}));
    response["token"].as_str().unwrap().to_owned()
}

#[test]
fn a_missing_password_never_opens_an_account() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let addr = server.client_addr();
    let status = |request: Request| send(addr, &request).status();
    assert_eq!(status(call("", "auth/user/add", &json!({"name": "root"}))), 400);
    enable_auth(addr, &[("ann", "READ")]);
    let (root, hash) = (token(addr, "root"), STANDARD.encode(bcrypt::hash("hashed", 4).unwrap()));
    for (action, name, hash, expected, password) in [
        ("changepw", "ann", "", 400, Some("pw")),
        ("changepw", "ann", "bm8gaGFzaA==", 400, Some("pw")),
        ("changepw", "ann", hash.as_str(), 200, Some("hashed")),
        ("add", "bob", hash.as_str(), 200, Some("hashed")),
        ("add", "eve", "", 200, None),
        ("changepw", "eve", hash.as_str(), 200, Some("hashed")),
    ] {
        let body = json!({"name": name, "hashedPassword": hash});
        assert_eq!(status(call(&root, &format!("auth/user/{action}"), &body)), expected, "{body}");
        assert_eq!(status(login(name, "")), 400, "{action} {body}");
        assert!(password.is_none_or(|it| status(login(name, it)) == 200), "{action} {body}");
    }
}

#[test]
fn a_leftover_guest_role_prevents_enabling_authentication() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let addr = server.client_addr();
    rpc(addr, "auth/user/add", &json!({"name": "root", "password": "pw"}));
    assert_eq!(put(addr, "/v2/auth/enable", "").status(), 200);
    let root = token(addr, "root");
    assert_eq!(send(addr, &call(&root, "auth/enable", &json!({}))).status(), 200);
    let disable = as_user(Request::new("DELETE", "/v2/auth/enable"), "root");
    assert_eq!(send(addr, &disable).status(), 200);
    let rejected = send(addr, &call("", "auth/enable", &json!({}))).text();
    assert!(rejected.contains("role delete guest"), "{rejected}");
    rpc(addr, "auth/role/delete", &json!({"role": "guest"}));
    rpc(addr, "auth/enable", &json!({}));
    assert_eq!(get(addr, "/v2/keys/").status(), 401);
}

#[test]
fn enabling_authentication_through_v2_opens_no_existing_key() {
    const GRANT: &str = "role grant-permission guest readwrite / --prefix";
    let server = Server::start(&["--bcrypt-cost=4"]);
    let addr = server.client_addr();
    expect(&server, "put /secret 1", "OK");
    assert_eq!(put(addr, "/v2/auth/enable", "").status(), 409, "there is no root");
    assert!(!run(&server, "role list").contains("guest"));
    rpc(addr, "auth/user/add", &json!({"name": "root", "password": "pw"}));
    assert_eq!(put(addr, "/v2/auth/enable", "").status(), 200);
    assert_eq!(get(addr, "/v2/keys/secret").status(), 401);
    server.wait_for_log(GRANT);
    expect(&server, &format!("--user=root:pw {GRANT}"), "updated");
    assert_eq!(get(addr, "/v2/keys/secret").status(), 200);
    assert_eq!(get(addr, "/v2/keys/?recursive=true").status(), 200);
}

#[test]
fn anonymous_v2_access_returns_after_maintenance() {
    let mut server = Server::start(&["--bcrypt-cost=4"]);
    let addr = server.client_addr();
    let as_root = |path: &str| send(addr, &call(&token(addr, "root"), path, &json!({})));
    let enable = || send(addr, &call("", "auth/enable", &json!({}))).status();
    rpc(addr, "auth/user/add", &json!({"name": "root", "password": "pw"}));
    assert_eq!(put(addr, "/v2/auth/enable", "").status(), 200);

    assert_eq!(as_root("auth/disable").status(), 200);
    rpc(addr, "auth/user/add", &json!({"name": "ann", "password": "pw"}));
    server.restart();
    assert_eq!(enable(), 200);
    assert_eq!(get(addr, "/v2/keys/").status(), 200);
    assert_ne!(send(addr, &call("", "auth/user/list", &json!({}))).status(), 200);
    let roles = as_root("auth/role/list").text();
    assert!(roles.ends_with(r#""roles":["guest"]}"#), "{roles}");

    // Access that was not in effect before the maintenance does not appear with its end.
    let delete = call(&token(addr, "root"), "auth/role/delete", &json!({"role": "guest"}));
    assert_eq!(send(addr, &delete).status(), 200);
    assert_eq!(as_root("auth/disable").status(), 200);
    rpc(addr, "auth/role/add", &json!({"name": "guest"}));
    let all = json!({"permType": "READWRITE", "key": "Lw==", "range_end": "MA=="});
    rpc(addr, "auth/role/grant", &json!({"name": "guest", "perm": all}));
    assert_eq!(enable(), 400);
}

#[test]
fn a_member_without_a_quorum_denies_only_what_it_could_serve() {
    let mut cluster = Cluster::start(2, &["--bcrypt-cost=4"]);
    let addr = cluster.client(0).addr();
    enable_auth(addr, &[("ann", "READ")]);
    let (ann, key) = (token(addr, "ann"), STANDARD.encode("health"));
    cluster.member(1).kill();
    let http = |method, target| as_user(Request::new(method, target), "ann");
    let requests = [
        (login("ann", "new"), 503),
        (call(&ann, "kv/range", &json!({"key": key})), 503),
        (call(&ann, "kv/put", &json!({"key": key})), 503),
        (call(&ann, "auth/user/add", &json!({"name": "bob"})), 503),
        (http("GET", "/kv/out"), 503),
        (http("GET", "/kv/out?wait"), 503),
        (as_user(Request::new("GET", "/kv/out"), "bob"), 503),
        (http("GET", "/v2/keys/out?quorum=true"), 500),
        (http("DELETE", "/v2/keys/out"), 500),
        (http("GET", "/v2/keys/out"), 401),
        (call(&ann, "kv/range", &json!({"key": key, "serializable": true})), 403),
        (call("unknown", "maintenance/status", &json!({})), 401),
    ];
    thread::scope(|scope| {
        for (row, (request, expected)) in requests.into_iter().enumerate() {
            scope.spawn(move || {
                let response = Client::new(addr).timeout(SETTLE).send(&request).unwrap();
                assert_eq!(response.status(), expected, "row {row}: {}", response.text());
            });
        }
    });
}
