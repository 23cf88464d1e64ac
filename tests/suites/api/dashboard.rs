//! Tests how the dashboard's files and supporting routes are served, and who can access them.
//! `tests/suites/browser/` tests the dashboard itself.

use std::{fs, path::Path, time::Duration};

use serde_json::{Value, json};
use test_support::{
    clock::poll,
    http::{Client, Request, Response},
    server::{Server, free_addrs},
};

const READY_TIMEOUT: Duration = Duration::from_secs(30);

fn get(http: &mut Client, target: &str, headers: &[(&str, &str)]) -> Response {
    let request = Request::new("GET", target);
    let request =
        headers.iter().fold(request, |request, (name, value)| request.header(name, value));
    http.send(&request).expect("a response")
}

#[test]
fn index_has_a_strict_content_security_policy() {
    let server = Server::start(&[]);
    let mut http = Client::new(server.client_addr());
    let page = get(&mut http, "/ui/", &[]);
    assert_eq!(
        (page.status(), page.header("Content-Type")),
        (200, Some("text/html; charset=utf-8"))
    );
    let policy = page.header("Content-Security-Policy").expect("a policy");
    assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
    assert!(!policy.contains("unsafe"), "{policy}");
}

#[test]
fn every_file_is_served_and_revalidated() {
    let server = Server::start(&[]);
    let mut http = Client::new(server.client_addr());
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("ui");
    let (mut pending, mut served) = (vec![root.clone()], Vec::new());
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let target = format!("/ui/{}", path.strip_prefix(&root).unwrap().display());
        let content = fs::read_to_string(&path).unwrap();
        let file = get(&mut http, &target, &[("If-None-Match", "\"stale\"")]);
        assert_eq!((file.status(), file.text()), (200, content), "{target}");
        let etag = file.header("ETag").expect("an ETag");
        let cached = get(&mut http, &target, &[("If-None-Match", etag)]);
        assert_eq!((cached.status(), cached.text().as_str()), (304, ""), "{target}");
        served.push(target);
    }
    assert!(served.iter().any(|target| target == "/ui/views/keys/index.js"), "{served:?}");
}

#[test]
fn other_requests_are_redirected_or_rejected() {
    let server = Server::start(&[]);
    let mut http = Client::new(server.client_addr());
    for (target, accept, status, location) in [
        ("/", "text/html,*/*", 302, Some("ui/")),
        ("/", "*/*", 404, None),
        ("/ui", "*/*", 302, Some("ui/")),
        ("/ui/no.js", "*/*", 404, None),
        ("/ui/views", "*/*", 404, None),
        ("/ui/views/", "*/*", 404, None),
        ("/uix", "*/*", 404, None),
    ] {
        let response = get(&mut http, target, &[("Accept", accept)]);
        let found = (response.status(), response.header("Location"));
        assert_eq!(found, (status, location), "{target}");
    }
    assert_eq!(http.send(&Request::new("POST", "/ui/")).unwrap().status(), 405);
}

/// Returns the status codes of `/ui/`, `/kv?prefix` and `/cluster`.
fn statuses(addr: std::net::SocketAddr) -> [u16; 3] {
    let mut http = Client::new(addr);
    ["/ui/", "/kv?prefix", "/cluster"].map(|target| get(&mut http, target, &[]).status())
}

#[test]
fn dashboard_can_be_restricted_or_disabled() {
    let [http, probes] = free_addrs();
    let listeners = [
        format!("--listen-client-http-urls=http://{http}"),
        format!("--listen-metrics-urls=http://{probes}"),
    ];
    for (flag, at_http, at_probes) in [
        ("--ui=true", [200, 200, 200], [404, 404, 404]),
        ("--ui=false", [404, 200, 200], [404, 404, 404]),
        ("--ui-listeners=http", [200, 200, 200], [404, 404, 404]),
        ("--ui-listeners=metrics", [404, 200, 200], [200, 200, 200]),
    ] {
        let mut server = Server::prepare(&[flag, &listeners[0], &listeners[1]]);
        server.spawn();
        server.wait_listening(); // the client port serves only gRPC
        // The other listeners may open later than the client port.
        for addr in [http, probes] {
            let is_ready =
                || (Client::new(addr).get("/readyz").ok()?.status() == 200).then_some(());
            assert!(poll(READY_TIMEOUT, is_ready).is_some(), "{addr} is not ready with {flag}");
        }
        assert_eq!((statuses(http), statuses(probes)), (at_http, at_probes), "{flag}");
    }
}

#[test]
fn listings_are_filtered_by_permissions() {
    let server = Server::start(&[]);
    let mut http = Client::new(server.client_addr());
    for key in ["app/a", "app/db/x", "app/db/y", "other"] {
        http.send(&Request::new("PUT", &format!("/kv/{key}")).body("v")).unwrap();
    }
    // The range from "/app/db/" to "/app/db0", in base64.
    let permission =
        json!({"permType": "READ", "key": "L2FwcC9kYi8=", "range_end": "L2FwcC9kYjA="});
    for (rpc, message) in [
        ("user/add", json!({"name": "root", "password": "r"})),
        ("user/add", json!({"name": "ann", "password": "a"})),
        ("user/add", json!({"name": "eve", "password": "e"})),
        ("role/add", json!({"name": "root"})),
        ("role/add", json!({"name": "db"})),
        ("role/grant", json!({"name": "db", "perm": permission})),
        ("user/grant", json!({"user": "root", "role": "root"})),
        ("user/grant", json!({"user": "ann", "role": "db"})),
        ("enable", json!({})),
    ] {
        let request = Request::new("POST", &format!("/v3/auth/{rpc}")).body(message.to_string());
        let response = http.send(&request).unwrap();
        assert_eq!(response.status(), 200, "{rpc}: {}", response.text());
    }
    let mut sign_in = |name: &str, password: &str| {
        let message = json!({"name": name, "password": password}).to_string();
        let request = Request::new("POST", "/v3/auth/authenticate").body(message);
        let response: Value = serde_json::from_str(&http.send(&request).unwrap().text()).unwrap();
        response["token"].as_str().expect("a token").to_owned()
    };
    let (ann, eve) = (sign_in("ann", "a"), sign_in("eve", "e"));
    for (target, token, status, expected) in [
        ("/kv?folders", ann.as_str(), 200, r#""keys":2,"entries":[{"folder":"/","keys":2}]}"#),
        ("/kv/app/?folders", &ann, 200, r#""keys":2,"entries":[{"folder":"/app/db/","keys":2}]}"#),
        ("/kv?prefix&contains=A&keys_only", &ann, 200, r#""keys":[{"key":"/app/db/x","#),
        ("/kv/other/?folders", &ann, 403, "permission denied"),
        ("/kv?folders", &eve, 403, "permission denied"),
        ("/kv?folders", "", 401, "user name is empty"),
        ("/cluster", &eve, 200, r#""authentication":true"#),
        ("/cluster", "", 401, "user name is empty"),
    ] {
        let headers = [("Authorization", token)];
        let headers = if token.is_empty() { &[][..] } else { &headers };
        let response = get(&mut http, target, headers);
        assert_eq!(response.status(), status, "{target}: {}", response.text());
        assert!(response.text().contains(expected), "{target}: {}", response.text());
        let is_folder = status == 200 && target.ends_with("folders");
        assert_eq!(response.header("Callboard-User"), is_folder.then_some("ann"), "{target}");
    }
}
