//! `PATCH /kv`, which changes several keys in one transaction.

use std::fs;

use test_support::{clock::poll, http::Request, process::WAIT, server::Server};

/// Returns the status and the body of a response.
fn send(server: &Server, method: &str, target: &str, body: &str) -> String {
    let response = server.client().send(&Request::new(method, target).body(body)).unwrap();
    format!("{} {}", response.status(), response.text().trim_end())
}

fn patch(server: &Server, body: &str) -> String {
    send(server, "PATCH", "/kv/app/?prefix", body)
}

#[test]
fn all_keys_change_in_one_revision_and_as_written() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let server = Server::start(&[&format!("--audit-log={}", log.path().display())]);
    send(&server, "PUT", "/kv/app/old?ttl=600", "x");
    let body = r#"{ "a/b" : "\u00e4\",}", "n":1.10,"big":12345678901234567890123e999, "on": true,
        "old": null, "%41": {"value": -0}, "bytes": {"value_base64": "/wA=", "mod_revision": 0}}"#;
    assert_eq!(patch(&server, &format!("\u{feff}\r\n{body}\r\n")), r#"200 {"revision":3}"#);
    for (name, value) in [
        ("a/b", "ä\",}".as_bytes()),
        ("n", b"1.10"),
        ("big", b"12345678901234567890123e999"),
        ("on", b"true"),
        ("%2541", b"-0"),
        ("bytes", b"\xff\0"),
    ] {
        let response = server.client().get(&format!("/kv/app/{name}")).unwrap();
        assert_eq!((response.header("ETag"), &response.body[..]), (Some("\"3\""), value), "{name}");
    }
    assert!(send(&server, "GET", "/kv/app/old", "").starts_with("404"));
    assert!(!send(&server, "POST", "/v3/lease/leases", "{}").contains("leases"));
    let audited = r#"{"op":"delete","key":"/app/old"}"#;
    poll(WAIT, || fs::read_to_string(&log).unwrap().find(audited)).unwrap();
}

#[test]
fn events_have_the_order_of_the_body() {
    let server = Server::start(&[]);
    patch(&server, r#"{"old": 1}"#);
    patch(&server, r#"{"port": 1, "old": null, "host": 1, "commit": 1}"#);
    let page = server.client().get("/kv/app/?prefix&wait&since=2").unwrap().text();
    let keys: Vec<_> = page.split("/app/").skip(1).filter_map(|it| it.split('"').next()).collect();
    assert_eq!(keys, ["port", "old", "host", "commit"]);
}

#[test]
fn failed_conditions_are_named_and_change_nothing() {
    let server = Server::start(&[]);
    patch(&server, r#"{"a": 1, "b": 1}"#);
    let body = r#"{"new": 1, "a": {"value": null, "mod_revision": 2},
        "b": {"value": 2, "mod_revision": 0}, "c\n": {"value": 2, "mod_revision": 7}}"#;
    let expected = "412 a condition failed, so nothing was changed\n\
                    /app/b has mod_revision 2, not 0\n/app/c%0A has mod_revision 0, not 7";
    assert_eq!(patch(&server, body), expected);
    assert_eq!(patch(&server, &body.replace('0', "2").replace('7', "0")), r#"200 {"revision":3}"#);
}

#[test]
fn a_change_has_up_to_ten_thousand_keys() {
    let server = Server::start(&["--max-txn-ops=2"]);
    let change = |count: usize| {
        let entries = (0..count).map(|n| format!(r#""{n}":{{"value":1,"mod_revision":0}}"#));
        format!("{{{}}}", entries.collect::<Vec<_>>().join(","))
    };
    assert!(
        patch(&server, &change(10_001)).starts_with("413 a change can have at most 10000 keys")
    );
    assert_eq!(patch(&server, &change(10_000)), r#"200 {"revision":2}"#);
}

#[test]
fn invalid_changes_are_rejected_with_their_cause() {
    let server = Server::start(&["--max-request-bytes=2000"]);
    let large = |len| format!(r#"{{"a": "{0}", "b": "{0}"}}"#, "x".repeat(len));
    for (body, expected) in [
        (large(1001).as_str(), "413 a change can have at most 2000 bytes"),
        (r#"{"a":1,"\u0061":null}"#, r#"400 "a": the name is repeated"#),
        (r#"{"a":1,"db":{"host":1}}"#, r#"400 "db": an object can have only"#),
        (r#"{"a":{"mod_revision":0}}"#, "must have value"),
        (r#"{"a":{"value":1,"value_base64":""}}"#, "two values"),
        (r#"{"a":{"value":1,"mod_revision":null}}"#, "whole number"),
        (r#"{"a":{"value":1,"mod_revision":5,"mod_revision":0}}"#, "repeated"),
        (r#"{"a":{"value_base64":"?"}}"#, "base64"),
        (r#"{"a":[1]}"#, "array"),
        (r#"{"a":1,"b":"\ud800"}"#, "surrogate"),
        (r#"{"/app/a":1}"#, "relative"),
        (r#"{"":1}"#, "empty"),
        (r#"{"a":1}{"b":1}"#, "not valid JSON"),
        (&"[".repeat(100_000), "not valid JSON"),
        ("[1]", "JSON object"),
        ("{}", "at least one key"),
    ] {
        let result = patch(&server, body);
        assert!(result.starts_with('4') && result.contains(expected), "{body}: {result}");
    }
    for target in ["/kv/app/", "/kv/app?prefix", "/kv/app/?prefix&ttl=5"] {
        assert!(send(&server, "PATCH", target, r#"{"a":1}"#).starts_with("400"), "{target}");
    }
    assert_eq!(send(&server, "PATCH", "/kv?prefix", r#"{"/a":1,"b":1}"#), r#"200 {"revision":2}"#);
}

#[test]
fn a_web_page_may_use_the_method() {
    let server = Server::start(&["--cors=*"]);
    let preflight = Request::new("OPTIONS", "/kv/app/?prefix").header("Origin", "http://a.example");
    let response = server.client().send(&preflight).unwrap();
    assert!(response.header("Access-Control-Allow-Methods").unwrap().contains("PATCH"));
}
