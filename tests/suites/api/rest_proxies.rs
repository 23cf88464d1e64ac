//! What caches and proxies need from a member. `tests/suites/real_clients/applications.py` runs real ones.

use std::thread;

use test_support::{
    http::{Request, escape},
    server::Server,
};

const KEY: &str = "/kv/services/web/a";

fn start() -> Server {
    let server = Server::start(&[]);
    server.client().send(&Request::new("PUT", KEY).body("10.0.0.1:80")).unwrap();
    server
}

#[test]
fn no_response_may_be_reused_unchecked() {
    let server = start();
    let revalidated = [KEY, "/services", "/ui/"].map(|target| (target, "no-cache"));
    let discarded = [
        "/kv/none",
        "/kv?prefix",
        "/kv?prefix&wait&tag=0",
        "/kv?prefix&wait&since=99&timeout=1",
        "/v2/keys/",
        "/v2//keys",
        "/health",
        "/metrics",
        "/watchers",
        "/none",
    ];
    for (target, expected) in discarded.map(|it| (it, "no-store")).into_iter().chain(revalidated) {
        let response = server.client().get(target).unwrap();
        assert_eq!(response.header("Cache-Control"), Some(expected), "{target}");
    }
}

#[test]
fn a_tag_is_recognized_in_the_query_and_after_compression() {
    let server = start();
    let mut client = server.client();
    for (poll, name) in [
        ("/kv/services/web/a?wait&timeout=2", "tag"),
        ("/kv/services/?prefix&wait&timeout=2&max_stale=1h", "tag"),
        ("/services/web?wait&timeout=2", "etag"),
    ] {
        let first = client.get(&format!("{poll}&{name}=0")).unwrap();
        assert_eq!(first.status(), 200, "{poll}");
        let tag = first.header("ETag").unwrap();
        let compressed = format!("{}-gzip\"", tag.strip_suffix('"').unwrap());
        let bare = tag.trim_start_matches("W/").trim_matches('"');
        let in_query = |tag: &str| Request::new("GET", &format!("{poll}&{name}={tag}"));
        thread::scope(|scope| {
            for (request, status) in [
                (in_query(&escape(&compressed)), 204),
                (in_query(bare), 204),
                (in_query(tag), 204),
                (in_query("0").header("If-None-Match", tag), 200),
                (Request::new("GET", poll).header("If-None-Match", &compressed), 304),
            ] {
                let mut client = server.client();
                scope.spawn(move || {
                    let response = client.send(&request).unwrap();
                    assert_eq!((response.status(), response.header("ETag")), (status, Some(tag)));
                });
            }
        });
    }
    let write = Request::new("PUT", KEY).header("If-Match", "\"2-br\"");
    assert_eq!([(); 2].map(|()| client.send(&write).unwrap().status()), [200, 412]);
    for target in ["/kv/a?tag=0", "/kv/a?wait&tag=0&since=1", "/services?wait&etag=0&since=1"] {
        assert_eq!(client.get(target).unwrap().status(), 400, "{target}");
    }
}

#[test]
fn head_on_an_event_stream_leaves_the_connection_usable() {
    let server = start();
    let mut client = server.client();
    let head = client.send(&Request::new("HEAD", KEY).header("Accept", "text/event-stream"));
    assert_eq!(head.unwrap().header("Content-Type"), Some("text/event-stream"));
    assert_eq!(client.get(KEY).unwrap().text(), "10.0.0.1:80");
}
