//! The polls that catch up in one round trip: those with `limit`, and those of a whole folder.

use std::{collections::BTreeSet, thread};

use serde_json::json;
use test_support::{
    http::{Request, Response},
    server::Server,
};

use crate::{
    rest_poll::{revision_of, while_waiting},
    rest_ttl::{as_user, enable_auth, get, json_of, put, rpc, send},
};

/// Returns the revision of each event, and `more`.
fn batch_of(response: &Response) -> (Vec<u64>, bool) {
    let body = json_of(response);
    let events = body["events"].as_array().unwrap().iter();
    let revisions: Vec<u64> = events.map(|it| it["mod_revision"].as_u64().unwrap()).collect();
    assert_eq!(revisions.last(), Some(&revision_of(response)));
    assert_eq!(body["revision"], revision_of(response));
    (revisions, body["more"].as_bool().unwrap())
}

fn folder_poll(query: &str, tag: &str) -> Request {
    Request::new("GET", &format!("/kv/in/?prefix&wait{query}")).header("If-None-Match", tag)
}

fn tag_of(response: &Response) -> String {
    response.header("ETag").expect("a tag").to_owned()
}

#[test]
fn a_batch_has_whole_revisions_up_to_the_limit() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    for key in ["in/a", "in/b", "out", "in/c"] {
        put(addr, &format!("/kv/{key}"), "v");
    }
    send(addr, &Request::new("DELETE", "/kv/in/?prefix"));
    put(addr, "/kv/in/a", "v");
    put(addr, "/kv/out", "v");
    let target = |since, limit| format!("/kv/in/?prefix&wait&since={since}&limit={limit}");
    for (since, limit, revisions, more) in [
        (1, 1, &[2][..], true),
        (1, 5, &[2, 3, 5], true),
        (1, 6, &[2, 3, 5, 6, 6, 6], true),
        (1, 7, &[2, 3, 5, 6, 6, 6, 7], false),
        (5, 1, &[6, 6, 6], true),
        (6, 1000, &[7], false),
    ] {
        assert_eq!(batch_of(&get(addr, &target(since, limit))), (revisions.to_vec(), more));
    }
    assert_eq!(batch_of(&get(addr, "/kv/in/a?wait&since=1&limit=9")), (vec![2, 6, 7], false));
    assert!(json_of(&get(addr, "/kv/in/?prefix&wait&since=1")).get("more").is_none());

    let waiting = Request::new("GET", &target(7, 1000));
    let woken = while_waiting(addr, &waiting, || _ = put(addr, "/kv/in/a", "w"));
    assert_eq!(batch_of(&woken), (vec![9], false));
    rpc(addr, "kv/compaction", &json!({"revision": 7}));
    assert_eq!(batch_of(&get(addr, &target(6, 9))), (vec![7, 9], false));
    assert_eq!(get(addr, &target(5, 9)).status(), 410);
}

#[test]
fn neither_poll_exceeds_a_page() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    // Four of them fit as they are stored, but only three in base64.
    for key in 0..5 {
        put(addr, &format!("/kv/in/{key}"), &"x".repeat(1_000_000));
    }
    assert_eq!(batch_of(&get(addr, "/kv/in/?prefix&wait&since=1&limit=9")), (vec![2, 3, 4], true));
    for query in ["", "&keys_only&limit=4"] {
        let rejected = send(addr, &folder_poll(query, "\"0\""));
        assert_eq!(rejected.status(), 400);
        assert!(rejected.text().contains("&since=REVISION&limit="), "{}", rejected.text());
    }
    assert_eq!(send(addr, &folder_poll("&keys_only&limit=5", "\"0\"")).status(), 200);
}

#[test]
fn concurrent_pollers_each_receive_everything() {
    const LAST: u64 = 201;
    let server = Server::start(&["--unsafe-no-fsync"]);
    let addr = server.client_addr();
    thread::scope(|scope| {
        for limit in [1, 3, 3, 1000, 1000] {
            scope.spawn(move || {
                let mut seen = vec![1];
                while let Some(since @ ..LAST) = seen.last() {
                    let target = format!("/kv/in/?prefix&wait&since={since}&limit={limit}");
                    let (revisions, _) = batch_of(&get(addr, &target));
                    assert!(revisions.len() <= limit);
                    seen.extend(revisions);
                }
                assert!(seen.into_iter().eq(1..=LAST));
            });
            scope.spawn(move || {
                let (mut tag, mut revision) = ("\"0\"".to_owned(), 0);
                while revision < LAST {
                    let response = send(addr, &folder_poll("", &tag));
                    assert!(revision_of(&response) > revision);
                    (tag, revision) = (tag_of(&response), revision_of(&response));
                    let listed = get(addr, &format!("/kv/in/?prefix&rev={revision}"));
                    assert_eq!(response.text(), listed.text());
                }
            });
        }
        (2..=LAST).for_each(|n| _ = put(addr, &format!("/kv/in/{}", n % 7), &"v".repeat(600)));
    });
}

#[test]
fn a_folder_is_returned_whenever_it_differs_from_the_tag() {
    let mut server = Server::start(&[]);
    let addr = server.client_addr();
    let empty = send(addr, &folder_poll("", "\"0\""));
    assert_eq!(json_of(&empty), json!({"revision": 1, "keys": []}));
    let (mut tag, mut tags) = (tag_of(&empty), BTreeSet::new());
    for (method, key) in [("PUT", "a"), ("PUT", "b"), ("PUT", "b"), ("DELETE", "a")] {
        let changed = while_waiting(addr, &folder_poll("", &tag), || {
            put(addr, "/kv/out", "v");
            send(addr, &Request::new(method, &format!("/kv/in/{key}")));
        });
        assert_eq!(changed.text(), get(addr, "/kv/in/?prefix").text());
        tag = tag_of(&changed);
        assert!(tags.insert(tag.clone()));
    }
    let revision = revision_of(&put(addr, "/kv/out", "v"));
    rpc(addr, "kv/compaction", &json!({"revision": revision}));
    server.terminate();
    server.restart();
    let unchanged = send(addr, &folder_poll("&timeout=1", tag.trim_start_matches("W/")));
    assert_eq!((unchanged.status(), revision_of(&unchanged)), (304, revision));
    assert_eq!(tag_of(&unchanged), tag);
    let (contents, _) = tag.split_once('@').expect("a revision");
    let again = send(addr, &folder_poll("", &tag_of(&empty)));
    assert_eq!(tag_of(&again), format!("{contents}@{revision}\""));
    assert_eq!(send(addr, &folder_poll("&since=1", &tag)).status(), 400);
}

#[test]
fn the_same_revision_of_another_history_has_another_tag() {
    let [first, second] = ["a", "b"].map(|value| {
        let server = Server::start(&[]);
        put(server.client_addr(), "/kv/in/a", value);
        tag_of(&send(server.client_addr(), &folder_poll("", "\"0\"")))
    });
    assert_ne!(first, second);
}

#[test]
fn a_folder_poll_needs_the_permission_for_all_of_it_throughout() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let addr = server.client_addr();
    enable_auth(addr, &[("reader", "READ"), ("writer", "WRITE")]);
    let wider = Request::new("GET", "/kv/?prefix&wait").header("If-None-Match", "\"0\"");
    assert_eq!(send(addr, &as_user(wider, "reader")).status(), 403);
    let tag = tag_of(&send(addr, &as_user(folder_poll("", "\"0\""), "reader")));
    let ended = while_waiting(addr, &as_user(folder_poll("", &tag), "reader"), || {
        assert_eq!(send(addr, &as_user(folder_poll("", "\"0\""), "writer")).status(), 403);
        let login = rpc(addr, "auth/authenticate", &json!({"name": "root", "password": "pw"}));
        let revoke = Request::new("POST", "/v3/auth/user/revoke")
            .header("Authorization", login["token"].as_str().unwrap());
        send(addr, &revoke.body(r#"{"name":"reader","role":"reader"}"#));
    });
    assert_eq!(ended.status(), 403);
}

#[test]
fn history_outlasts_a_retention_of_revisions_until_space_is_short() {
    let server = Server::start(&[
        "--auto-compaction-mode=revision",
        "--auto-compaction-retention=2",
        "--quota-backend-bytes=100000",
    ]);
    let addr = server.client_addr();
    (0..10).for_each(|_| _ = put(addr, "/kv/a", &"x".repeat(3000)));
    assert_eq!(get(addr, "/kv/a?wait&timeout=1").status(), 204); // ten ticks pass
    assert_eq!(get(addr, "/kv/a?rev=2").status(), 200);
    assert_eq!(put(addr, "/kv/b", &"x".repeat(80_000)).status(), 201);
    assert_eq!([8, 10].map(|rev| get(addr, &format!("/kv/a?rev={rev}")).status()), [410, 200]);
}
