//! The `/kv` API of a real server, where each key is a resource.

use test_support::{
    http::{Client, Request, Response, StreamingResponse, TIMEOUT},
    server::Server,
};

/// Sends requests on one connection and checks the complete responses.
struct RestClient {
    client: Client,
    _server: Server,
}

/// The expected status, entity tag and body (a value, or the beginning of a text).
type Expected<'a> = (u16, Option<&'a str>, &'a str);

impl RestClient {
    fn start(flags: &[&str]) -> RestClient {
        let server = Server::start(flags);
        RestClient { client: Client::new(server.client_addr()), _server: server }
    }

    fn send(&mut self, request: &Request) -> Response {
        self.client.send(request).expect("a response")
    }

    /// Sends a request and checks the response. `line` is method and target, then headers and `=
    /// body`, separated by ` | `.
    fn check(&mut self, line: &str, expected: Expected<'_>) -> Response {
        let mut parts = line.split(" | ");
        let (method, target) = parts.next().expect("a request").split_once(' ').expect("a target");
        let mut request = Request::new(method, target);
        for part in parts {
            request = if let Some(body) = part.strip_prefix("= ") {
                request.body(body)
            } else {
                let (name, value) = part.split_once(": ").expect("a header");
                request.header(name, value)
            };
        }
        let response = self.send(&request);
        let (status, tag, body) = expected;
        assert_eq!(response.status(), status, "{line}: {}", response.text());
        assert_eq!(response.header("ETag"), tag, "{line}");
        let text = response.text();
        assert!(
            if body.is_empty() { text.is_empty() } else { text.starts_with(body) },
            "{line}: {text}"
        );
        response
    }
}

#[test]
fn a_key_is_written_read_and_deleted_with_conditions() {
    let mut rest = RestClient::start(&[]);
    for (line, expected) in [
        ("GET /kv/a/b", (404, None, "there is no such key\n")),
        (
            "GET /kv/a/",
            (404, None, "there is no such key\nto list the keys in this folder, add ?prefix\n"),
        ),
        ("DELETE /kv/a/b", (404, None, "there is no such key\n")),
        ("PUT /kv/a/b | = one", (201, Some("\"2\""), "")),
        ("PUT /kv/a/b | = two", (200, Some("\"3\""), "")),
        ("GET /kv/a/b", (200, Some("\"3\""), "two")),
        ("GET /kv?key=/a/b", (200, Some("\"3\""), "two")),
        ("GET /kv?key=%2fa%2Fb&serializable", (200, Some("\"3\""), "two")),
        ("GET /kv/%61/b?rev=2", (200, Some("\"2\""), "one")),
        ("GET /kv/a/b?rev=1", (404, None, "there is no such key\n")),
        ("GET /kv/a/b?rev=9", (400, None, "etcdserver: mvcc: required revision is a future")),
        ("HEAD /kv/a/b", (200, Some("\"3\""), "")),
        ("GET /kv/a/b | If-None-Match: \"3\"", (304, Some("\"3\""), "")),
        ("GET /kv/a/b | If-None-Match: W/\"1\", W/\"3\"", (304, Some("\"3\""), "")),
        ("GET /kv/a/b | If-None-Match: *", (304, Some("\"3\""), "")),
        ("GET /kv/a/b | If-None-Match: \"2\"", (200, Some("\"3\""), "two")),
        ("GET /kv/a/b | If-Match: \"2\"", (412, Some("\"3\""), "the key is there")),
        ("GET /kv/no | If-Match: *", (412, None, "there is no such key")),
        // Compare and swap.
        ("PUT /kv/a/b | If-Match: \"2\" | = no", (412, Some("\"3\""), "the key is there")),
        ("PUT /kv/a/b | If-None-Match: * | = no", (412, Some("\"3\""), "the key is there")),
        ("PUT /kv/no | If-Match: * | = no", (412, None, "there is no such key")),
        ("PUT /kv/no | If-Match: \"3\" | = no", (412, None, "there is no such key")),
        ("PUT /kv/a/b | If-None-Match: \"3\" | = no", (412, Some("\"3\""), "the key is there")),
        ("DELETE /kv/a/b | If-Match: \"2\"", (412, Some("\"3\""), "the key is there")),
        ("DELETE /kv/no | If-Match: *", (412, None, "there is no such key")),
        ("GET /kv/a/b", (200, Some("\"3\""), "two")),
        ("PUT /kv/a/b | If-Match: \"3\" | = three", (200, Some("\"4\""), "")),
        ("PUT /kv/c | If-None-Match: * | = new", (201, Some("\"5\""), "")),
        ("PUT /kv/c | If-None-Match: \"4\" | = newer", (200, Some("\"6\""), "")),
        ("DELETE /kv/a/b | If-Match: \"4\"", (204, None, "")),
        ("DELETE /kv/c", (204, None, "")),
        ("GET /kv/c", (404, None, "there is no such key\n")),
        ("GET /kv/c?rev=6", (200, Some("\"6\""), "newer")),
        // Keys of every kind.
        ("PUT /kv?key=plain | = x", (201, Some("\"9\""), "")),
        ("PUT /kv?key=a+b%2B | = x", (201, Some("\"10\""), "")),
        ("PUT /kv//a/../b/ | = dots", (201, Some("\"11\""), "")),
        ("GET /kv?key=//a/../b/", (200, Some("\"11\""), "dots")),
        ("PUT /kv/%ff%00 | = bytes", (201, Some("\"12\""), "")),
        ("PUT /kv/ | = root", (201, Some("\"13\""), "")),
        ("PUT /kv/empty | = ", (201, Some("\"14\""), "")),
        ("GET /kv/empty", (200, Some("\"14\""), "")),
    ] {
        rest.check(line, expected);
    }
    let listed = rest
        .check("GET /kv?prefix&keys_only", (200, None, r#"{"revision":14,"keys":[{"key":"/","#));
    for key in ["\"//a/../b/\"", "\"/%FF%00\"", "\"plain\"", "\"a%20b%2B\""] {
        assert!(listed.text().contains(key), "{key} in {}", listed.text());
    }
}

#[test]
fn a_part_of_a_value_does_not_replace_it() {
    let mut rest = RestClient::start(&[]);
    rest.check("PUT /kv/a | Content-Range: bytes 0-3/4 | = abcd", (201, Some("\"2\""), ""));
    for range in ["2-3/4", "0-1/4", "0-1/*"] {
        let line = format!("PUT /kv/a | Content-Range: bytes {range} | = xy");
        rest.check(&line, (400, None, "a part of a value cannot be written"));
    }
    rest.check("GET /kv/a", (200, Some("\"2\""), "abcd"));
}

#[test]
fn headers_describe_the_key() {
    let mut rest = RestClient::start(&[]);
    rest.check("PUT /kv/a | = 1", (201, Some("\"2\""), ""));
    rest.check("PUT /kv/a | = 2", (200, Some("\"3\""), ""));
    rest.check("PUT /kv/b | = 3", (201, Some("\"4\""), ""));
    for (line, status) in
        [("GET /kv/a", 200), ("HEAD /kv/a", 200), ("GET /kv/a | If-None-Match: *", 304)]
    {
        let body = if line == "GET /kv/a" { "2" } else { "" };
        let response = rest.check(line, (status, Some("\"3\""), body));
        for (name, value) in [
            ("Callboard-Revision", Some("4")),
            ("Callboard-Create-Revision", Some("2")),
            ("Callboard-Version", Some("2")),
            ("Callboard-Lease", None),
            ("Cache-Control", Some("no-cache")),
            ("X-Content-Type-Options", Some("nosniff")),
        ] {
            assert_eq!(response.header(name), value, "{line}: {name}");
        }
        if status == 200 {
            assert_eq!(response.header("Content-Type"), Some("application/octet-stream"));
            assert_eq!(response.header("Content-Length"), Some("1"), "{line}");
        }
    }
    let missing = rest.check("GET /kv/no", (404, None, "there is no such key"));
    assert_eq!(missing.header("Callboard-Revision"), Some("4"));
}

#[test]
fn many_keys_are_listed_in_pages_and_deleted() {
    let mut rest = RestClient::start(&[]);
    for (key, revision) in [("p/1", 2), ("p/2", 3), ("p/3", 4), ("q", 5)] {
        rest.check(&format!("PUT /kv/{key} | = v"), (201, Some(&format!("\"{revision}\"")), ""));
    }
    let first = rest.check(
        "GET /kv/p/?prefix&limit=2",
        (200, None, concat!(
            r#"{"revision":5,"keys":[{"key":"/p/1","create_revision":2,"mod_revision":2,"version":1,"value":"dg=="},"#,
            r#"{"key":"/p/2","create_revision":3,"mod_revision":3,"version":1,"value":"dg=="}],"#,
            r#""next":"/kv?key=/p/&prefix&after=/p/2&rev=5&limit=2"}"#,
        )),
    );
    assert_eq!(first.header("Content-Type"), Some("application/json"));
    assert_eq!(first.header("Callboard-Revision"), Some("5"));
    // Later changes do not appear on the next page: it shows the same revision.
    rest.check("PUT /kv/p/4 | = v", (201, Some("\"6\""), ""));
    let text = first.text();
    let next =
        text.split("\"next\":\"").nth(1).and_then(|rest| rest.split('"').next()).expect("next");
    let second =
        rest.check(&format!("GET {next}"), (200, None, r#"{"revision":5,"keys":[{"key":"/p/3","#));
    assert!(!second.text().contains("next"), "{}", second.text());
    rest.check("GET /kv/none?prefix", (200, None, "{\"revision\":6,\"keys\":[]}\n"));
    rest.check("DELETE /kv/p/?prefix&unchanged_since=5", (412, None, "a key with this prefix"));
    rest.check("DELETE /kv/p/1?unchanged_since=6", (400, None, "parameter unchanged_since"));
    let deleted = "{\"revision\":7,\"deleted\":4}\n";
    rest.check("DELETE /kv/p/?prefix&unchanged_since=6", (200, None, deleted));
    rest.check("DELETE /kv/p/?prefix", (200, None, "{\"revision\":7,\"deleted\":0}\n"));
    rest.check("GET /kv?prefix&keys_only", (200, None,
        "{\"revision\":7,\"keys\":[{\"key\":\"/q\",\"create_revision\":5,\"mod_revision\":5,\"version\":1}]}\n"));
}

#[test]
fn folders_are_listed_and_keys_are_found_by_substring() {
    let mut rest = RestClient::start(&[]);
    for (at, key) in ["/a", "/b/B%20c", "/b/d/e", "/b/d/f", "plain"].iter().enumerate() {
        let tag = format!("\"{}\"", at + 2);
        rest.check(&format!("PUT /kv?key={key} | = 12345"), (201, Some(&tag), ""));
    }
    let key = |key: &str, revision: u8, size: &str| {
        format!(
            r#"{{"key":"{key}","create_revision":{revision},"mod_revision":{revision},"version":1{size}}}"#
        )
    };
    let (a, plain) = (key("/a", 2, r#","size":5"#), key("plain", 6, r#","size":5"#));
    let top = format!(r#"{{"revision":6,"keys":5,"entries":[{{"folder":"/","keys":4}},{plain}]}}"#);
    rest.check("GET /kv?folders", (200, None, &format!("{top}\n")));
    let next = r#""next":"/kv?key=/&folders&after=/a&limit=1""#;
    let first = format!(r#"{{"revision":6,"keys":4,"entries":[{a}],{next}}}"#);
    rest.check("GET /kv/?folders&limit=1", (200, None, &first));
    let second = r#"{"revision":6,"keys":4,"entries":[{"folder":"/b/","keys":3}]}"#;
    rest.check("GET /kv?key=/&folders&after=/a&limit=1", (200, None, second));
    rest.check("GET /kv/none/?folders", (200, None, r#"{"revision":6,"keys":0,"entries":[]}"#));
    let found = format!(r#"{{"revision":6,"keys":[{}]}}"#, key("/b/B%20c", 3, ""));
    rest.check("GET /kv?prefix&contains=%20C&keys_only", (200, None, &found));
    let next = r#""next":"/kv?key=/b/&prefix&keys_only&contains=D/&after=/b/d/e&limit=1""#;
    let found = format!(r#"{{"revision":6,"keys":[{}],{next}}}"#, key("/b/d/e", 4, ""));
    rest.check("GET /kv/b/?prefix&contains=D/&keys_only&limit=1", (200, None, &found));
}

#[test]
fn next_links_begin_with_the_prefix_of_a_proxy() {
    let mut rest = RestClient::start(&[]);
    rest.check("PUT /kv/a | = 1", (201, Some("\"2\""), ""));
    rest.check("PUT /kv/b | = 1", (201, Some("\"3\""), ""));
    for (prefix, expected) in [
        ("/callboard", "/callboard"),
        ("/callboard/", "/callboard"),
        ("/ops, /callboard", "/ops/callboard"),
        ("//host", "/host"),
        ("/", ""),
        ("/a\"b", ""),
        ("/\\host", ""),
    ] {
        for query in ["prefix", "folders", "prefix&keys_only&contains=/"] {
            let line = format!("GET /kv/?{query}&limit=1 | X-Forwarded-Prefix: {prefix}");
            let text = rest.check(&line, (200, None, "{")).text();
            assert!(text.contains(&format!(r#""next":"{expected}/kv?key="#)), "{line}: {text}");
        }
    }
}

#[test]
fn invalid_requests_are_rejected_and_write_nothing() {
    let mut rest = RestClient::start(&["--max-request-bytes=1000"]);
    let long = "x".repeat(2000);
    let large = format!("PUT /kv/a | = {long}");
    let many_tags = format!("PUT /kv/a | If-None-Match: {} | = x", "\"1\", ".repeat(40));
    for (line, status) in [
        ("GET /kv", 400),
        ("PUT /kv | = x", 400),
        ("DELETE /kv", 400),
        ("PUT /kv?key= | = x", 400),
        ("PUT /kv/a?key=b | = x", 400),
        ("GET /kv/%", 400),
        ("GET /kv/%zz", 400),
        ("GET /kv?key=%", 400),
        ("GET /kv?key=%zz", 400),
        ("PUT /kv/a?ttl | = x", 400),
        ("PUT /kv/a?ttl=0 | = x", 400),
        ("PUT /kv/a?ttl=-5 | = x", 400),
        ("PUT /kv/a?ttl=1.5 | = x", 400),
        ("PUT /kv/a?ttl=9100000000 | = x", 400),
        ("PUT /kv/a?ttl=5&lease=7 | = x", 400),
        ("GET /kv/a?ttl=5", 400),
        ("GET /kv/a?timeout=5", 400),
        ("GET /kv/a?wait&timeout=11m", 400),
        ("GET /kv/a?values=text", 400),
        ("GET /kv/a?prefix&keys_only&values=text", 400),
        ("GET /kv/a?wait&since=1 | If-None-Match: \"1\"", 400),
        ("GET /kv/a?wait&prefix&since=1 | If-None-Match: \"1\"", 400),
        ("GET /kv/a?wait | If-Match: \"1\"", 400),
        ("PUT /kv/a?rev=5 | = x", 400),
        ("PUT /kv/a?prefix | = x", 400),
        ("PUT /kv/a?lease=x | = x", 400),
        ("PUT /kv/a?lease=99999999999999999999 | = x", 400),
        ("PUT /kv/a?lease=7 | = x", 404),
        ("GET /kv/a?lease=7", 400),
        ("GET /kv/a?limit=7", 400),
        ("GET /kv/a?rev=-1", 400),
        ("GET /kv/a?rev=x", 400),
        ("GET /kv/a?prefix=maybe", 400),
        ("GET /kv/a?prefix&limit=0", 400),
        ("GET /kv/a?prefix&prefix", 400),
        ("GET /kv/a?since=1", 400),
        ("GET /kv/a?folders", 400),
        ("GET /kv/?folders&prefix", 400),
        ("GET /kv/?folders&rev=2", 400),
        ("GET /kv/a?contains=x", 400),
        ("GET /kv/a?contains=x&prefix", 400),
        ("PUT /kv/a?contains=x | = x", 400),
        ("DELETE /kv/a/?folders", 400),
        ("GET /kv/a?wait&since=-1", 400),
        ("GET /kv/a?list | Accept: text/event-stream | Last-Event-ID: x", 400),
        ("GET /kv/a?list&since=1 | Accept: text/event-stream", 400),
        ("GET /kv/a?prefix | If-None-Match: *", 400),
        ("DELETE /kv/a?prefix | If-Match: *", 400),
        ("PUT /kv/a | If-Match: 1 | = x", 400),
        ("PUT /kv/a | If-Match: \"1\", 2 | = x", 400),
        (many_tags.as_str(), 400),
        (large.as_str(), 413),
        ("PUT /kv/a | Content-Length: 99999999999 | = x", 413),
        ("POST /kv/a | = x", 405),
        ("PATCH /kv/a | = x", 400),
        ("OPTIONS /kv/a", 200),
    ] {
        let mut client = Client::new(rest.client.addr());
        std::mem::swap(&mut client, &mut rest.client); // some responses close their connection
        let mut parts = line.split(" | ");
        let (method, target) = parts.next().unwrap().split_once(' ').unwrap();
        let request = parts.fold(Request::new(method, target), |request, part| {
            if let Some(body) = part.strip_prefix("= ") {
                request.body(body)
            } else {
                let (name, value) = part.split_once(": ").unwrap();
                request.header(name, value)
            }
        });
        let response = rest.send(&request);
        let text = response.text();
        assert_eq!(response.status(), status, "{line}: {text}");
        if status >= 400 && !target.ends_with('%') && !target.ends_with("/%zz") {
            assert!(text.ends_with('\n') && text.lines().count() == 1, "{line}: {text}");
            let content_type = response.header("Content-Type");
            assert_eq!(content_type, Some("text/plain; charset=utf-8"), "{line}");
        }
        let allow = response.header("Allow");
        assert_eq!(allow, (status == 405).then_some("GET, HEAD, PUT, PATCH, DELETE"), "{line}");
    }
    rest.check("GET /kv?prefix", (200, None, "{\"revision\":1,\"keys\":[]}\n"));
}

#[test]
fn compacted_revisions_are_gone() {
    let mut rest = RestClient::start(&[]);
    for n in 2..6 {
        let tag = format!("\"{n}\"");
        rest.check("PUT /kv/a | = x", (if n == 2 { 201 } else { 200 }, Some(&tag), ""));
    }
    let compact = Request::new("POST", "/v3/kv/compaction").body("{\"revision\":4}");
    assert_eq!(rest.send(&compact).status(), 200);
    rest.check("GET /kv/a?rev=4", (200, Some("\"4\""), "x"));
    rest.check(
        "GET /kv/a?rev=3",
        (410, None, "etcdserver: mvcc: required revision has been compacted\n"),
    );
    let since = "GET /kv/a?since=2 | Accept: text/event-stream";
    rest.check(since, (410, None, "etcdserver: mvcc: required revision has been compacted\n"));
}

#[test]
fn conditions_may_list_several_tags() {
    let mut rest = RestClient::start(&[]);
    for (line, expected) in [
        ("PUT /kv/a | = 1", (201, Some("\"2\""), "")),
        ("PUT /kv/a | If-Match: \"9\", \"2\" | = 2", (200, Some("\"3\""), "")),
        (
            "PUT /kv/a | If-Match: \"2\" | If-Match: \"a,b\", W/\"9\",, \"3\" | = 3",
            (200, Some("\"4\""), ""),
        ),
        ("PUT /kv/a | If-Match: \"2\", \"3\" | = no", (412, Some("\"4\""), "the key is there")),
        ("PUT /kv/a | If-Match: W/\"4\" | = no", (412, Some("\"4\""), "the key is there")),
        (
            "PUT /kv/a | If-Match: \"9\", \"4\" | If-None-Match: \"4\" | = no",
            (412, Some("\"4\""), "the key is there"),
        ),
        ("GET /kv/a | If-None-Match: \"x,y\" | If-None-Match: W/\"4\"", (304, Some("\"4\""), "")),
        ("GET /kv/a | If-Match: \"9\", \"4\"", (200, Some("\"4\""), "3")),
        ("DELETE /kv/a | If-Match: \"9\", \"4\"", (204, None, "")),
        ("DELETE /kv/a | If-Match: \"9\", \"4\"", (412, None, "there is no such key")),
    ] {
        rest.check(line, expected);
    }
}

/// Watches changes below `/app/` like an `EventSource`, with the last event ID that it received.
fn events(rest: &RestClient, last_id: Option<&str>) -> StreamingResponse {
    let mut request = Request::new("GET", "/kv/app/?prefix").header("Accept", "text/event-stream");
    if let Some(id) = last_id {
        request = request.header("Last-Event-ID", id);
    }
    let response =
        StreamingResponse::open(rest.client.addr(), &request, TIMEOUT).expect("a response head");
    assert_eq!(response.head.status, 200, "an EventSource does not reconnect after another status");
    response
}

/// Checks that the next lines of a stream begin with these texts.
fn expect_lines(stream: &mut StreamingResponse, expected: &[&str]) {
    for expected in expected {
        let line = stream.next_line(TIMEOUT).expect("in time").expect("the stream continues");
        let line = String::from_utf8(line).expect("text");
        let is_same =
            if expected.is_empty() { line.is_empty() } else { line.starts_with(expected) };
        assert!(is_same, "{line:?} instead of {expected:?}");
    }
}

#[test]
fn a_reconnected_event_source_misses_nothing() {
    let mut rest = RestClient::start(&[]);
    let mut stream = events(&rest, None);
    expect_lines(&mut stream, &["id: 1", ""]);
    drop(stream); // before any event
    rest.check("PUT /kv/app/a | = 1", (201, Some("\"2\""), ""));
    let mut stream = events(&rest, Some("1"));
    let event = ["event: put", "id: 2", r#"data: {"key":"/app/a","#, ""];
    expect_lines(&mut stream, &["id: 1", ""]);
    expect_lines(&mut stream, &event);
}

#[test]
fn an_event_source_is_reset_when_its_history_was_compacted() {
    let mut rest = RestClient::start(&[]);
    rest.check("PUT /kv/app/a | = 1", (201, Some("\"2\""), ""));
    rest.check("PUT /kv/app/b | = 1", (201, Some("\"3\""), ""));
    rest.check("DELETE /kv/app/b", (204, None, ""));
    rest.check("PUT /kv/other | = 1", (201, Some("\"5\""), ""));
    let compact = Request::new("POST", "/v3/kv/compaction").body("{\"revision\":5}");
    assert_eq!(rest.send(&compact).status(), 200);
    // An ID that is too old, and one from a store that was replaced by an older one.
    for (id, key, next) in [("3", "c", "6"), ("99", "d", "7")] {
        let mut stream = events(&rest, Some(id));
        expect_lines(&mut stream, &["event: reset", "data: {}", ""]);
        expect_lines(&mut stream, &["event: put", r#"data: {"key":"/app/a","#, ""]);
        if key == "d" {
            expect_lines(&mut stream, &["event: put", r#"data: {"key":"/app/c","#, ""]);
        }
        let now = if key == "d" { "id: 6" } else { "id: 5" };
        expect_lines(&mut stream, &["event: synced", now, "data: {\"revision\":", ""]);
        let tag = format!("\"{next}\"");
        rest.check(&format!("PUT /kv/app/{key} | = 1"), (201, Some(&tag), ""));
        let id = format!("id: {next}");
        expect_lines(&mut stream, &["event: put", &id, "data: {\"key\":\"/app/", ""]);
    }
    // The compacted changes affected other keys, so nothing was missed.
    let mut stream = events(&rest, Some("4"));
    expect_lines(&mut stream, &["id: 4", "", "event: put", "id: 6"]);
}

#[test]
fn cors_allows_the_configured_origin_in_every_api() {
    let server = Server::start(&["--cors=http://page", "--enable-v2=true"]);
    let mut client = Client::new(server.client_addr());
    let mut send = |method: &str, path: &str, origin: &str, headers: &[(&str, &str)]| {
        let request = Request::new(method, path).header("Origin", origin);
        let request =
            headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        client.send(&request).expect("a response")
    };
    let lists_all = |response: &Response, header: &str, expected: &[&str]| {
        let list = response.header(header).unwrap_or_default().to_ascii_lowercase();
        let lists_all: Vec<_> = list.split(", ").collect();
        expected.iter().all(|expected| lists_all.contains(&&*expected.to_ascii_lowercase()))
    };
    for (path, methods) in [
        ("/kv/a", &["GET", "PUT", "DELETE"][..]),
        ("/v2/keys/a", &["GET", "PUT", "POST", "DELETE"]),
        ("/v2/members", &["GET", "PUT", "POST", "DELETE"]),
        ("/v3/kv/range", &["POST"]),
        ("/health", &["GET"]),
    ] {
        for method in methods {
            let expected = "if-match,if-none-match,last-event-id,authorization,content-type";
            let preflight = [
                ("Access-Control-Request-Method", *method),
                ("Access-Control-Request-Headers", expected),
            ];
            let response = send("OPTIONS", path, "http://page", &preflight);
            assert_eq!(response.status(), 200, "{method} {path}");
            assert_eq!(response.header("Access-Control-Allow-Origin"), Some("http://page"));
            let expected: Vec<_> = expected.split(',').collect();
            assert!(
                lists_all(&response, "Access-Control-Allow-Headers", &expected),
                "{method} {path}"
            );
            assert!(
                lists_all(&response, "Access-Control-Allow-Methods", &[method]),
                "{method} {path}"
            );
            let rejected = send("OPTIONS", path, "http://other", &preflight);
            assert_eq!(rejected.header("Access-Control-Allow-Origin"), None, "{method} {path}");
        }
    }
    for path in ["/kv/a", "/v2/keys/a", "/health"] {
        let response = send("GET", path, "http://page", &[]);
        let readable = [
            "ETag",
            "Callboard-Revision",
            "X-Etcd-Index",
            "X-Etcd-Cluster-Id",
            "X-Raft-Index",
            "X-Raft-Term",
        ];
        assert!(lists_all(&response, "Access-Control-Expose-Headers", &readable), "{path}");
        assert_eq!(response.header("Vary"), Some("Origin"), "{path}");
    }
}

/// `/kv`, v2 and v3 share the same keys.
#[test]
fn v2_and_v3_see_the_same_keys() {
    let mut rest = RestClient::start(&["--enable-v2=true"]);
    rest.check("PUT /kv/a/b | = x", (201, Some("\"2\""), ""));
    let v2 = rest.check("GET /v2/keys/a/b", (200, None, "{\"action\":\"get\""));
    assert!(v2.text().contains("\"value\":\"x\""), "{}", v2.text());
    let v3 = Request::new("POST", "/v3/kv/range").body("{\"key\":\"L2EvYg==\"}");
    assert!(rest.send(&v3).text().contains("\"value\":\"eA==\""));
}
