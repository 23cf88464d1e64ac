//! The JSON gateway of a real server. The expected responses of `/v3/kv` are etcd's for the same
//! requests, except for the messages about invalid JSON.

use std::fmt::Write as _;

use callboard::http::v3::pb::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use prost::Message as _;
use test_support::{
    grpc::Grpc,
    http::{Client, Request, StreamingResponse, TIMEOUT},
    server::Server,
};

/// A server with its gateway, and the constant parts of the response header.
struct Gateway {
    server: Server,
    /// The header's JSON before and after the revision.
    header: (String, String),
}

impl Gateway {
    fn start(flags: &[&str]) -> Gateway {
        let server = Server::start(flags);
        let mut gateway = Gateway { server, header: (String::new(), String::new()) };
        let (_, response) = gateway.post("/v3/kv/range", r#"{"key":"YQ=="}"#);
        let (before, rest) = response.split_once("\"revision\":\"").expect("a header");
        let before = before.strip_prefix("{\"header\":").expect("the header comes first");
        let (_, after) = rest.split_once('"').expect("a revision");
        let after = after.strip_suffix('}').expect("and nothing else");
        for name in ["\"cluster_id\":\"", "\"member_id\":\""] {
            assert!(before.contains(name), "{response}");
        }
        assert!(after.contains("\"raft_term\":\""), "{response}");
        gateway.header = (format!("{before}\"revision\":\""), format!("\"{after}"));
        gateway
    }

    fn send(&self, request: &Request) -> test_support::http::Response {
        Client::new(self.server.client_addr()).send(request).expect("a response")
    }

    fn post(&self, path: &str, body: impl Into<Vec<u8>>) -> (u16, String) {
        let response = self.send(&Request::new("POST", path).body(body));
        assert_eq!(response.header("Content-Type"), Some("application/json"), "{path}");
        (response.status(), response.text())
    }

    /// Expands placeholders: `<N>` is the header at revision N, `<?TEXT>` an error with code 3,
    /// `<N?TEXT>` an error with code N.
    fn expected(&self, text: &str) -> String {
        let mut out = String::new();
        let mut rest = text;
        while let Some((before, rest_after)) = rest.split_once('<') {
            let (placeholder, after) = rest_after.split_once('>').expect("a closing >");
            out.push_str(before);
            match placeholder.split_once('?') {
                None => {
                    _ = write!(out, "\"header\":{}{placeholder}{}", self.header.0, self.header.1);
                }
                Some((code, text)) => {
                    let code = if code.is_empty() { "3" } else { code };
                    _ = write!(out, r#"{{"error":"{text}","code":{code},"message":"{text}"}}"#);
                }
            }
            rest = after;
        }
        out + rest
    }
}

#[test]
fn kv_responses_match_etcd() {
    let gateway = Gateway::start(&[]);
    for (path, body, status, expected) in [
        ("kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#, 200, "{<2>}"),
        (
            "kv/range",
            r#"{"key":"Zm9v"}"#,
            200,
            r#"{<2>,"kvs":[{"key":"Zm9v","create_revision":"2","mod_revision":"2","version":"1","value":"YmFy"}],"count":"1"}"#,
        ),
        ("kv/range", r#"{"key":"bm8="}"#, 200, "{<2>}"),
        ("kv/range", r#"{"key":"Zm9v","count_only":true}"#, 200, r#"{<2>,"count":"1"}"#),
        (
            "kv/range",
            r#"{"key":"AA==","rangeEnd":"AA==","keysOnly":true,"limit":"5","sort_order":"DESCEND","sortTarget":1}"#,
            200,
            r#"{<2>,"kvs":[{"key":"Zm9v","create_revision":"2","mod_revision":"2","version":"1"}],"count":"1"}"#,
        ),
        (
            "kv/txn",
            r#"{"compare":[{"target":"CREATE","key":"Zm9v","createRevision":"2"}],
                "success":[{"requestPut":{"key":"Zm9v","value":"eA==","prevKv":true}},
                    {"request_range":{"key":"Zm9v"}},{"request_delete_range":{"key":"Zn9v","prev_kv":true}},
                    {"request_txn":{}}]}"#,
            200,
            r#"{<3>,"succeeded":true,"responses":[{"response_put":{"header":{"revision":"3"},"prev_kv":{"key":"Zm9v","create_revision":"2","mod_revision":"2","version":"1","value":"YmFy"}}},{"response_range":{"header":{"revision":"3"},"kvs":[{"key":"Zm9v","create_revision":"2","mod_revision":"3","version":"2","value":"eA=="}],"count":"1"}},{"response_delete_range":{"header":{"revision":"3"}}},{"response_txn":{"header":{},"succeeded":true}}]}"#,
        ),
        (
            "kv/txn",
            r#"{"compare":[{"target":3,"result":"EQUAL","key":"Zm9v","value":"bm8="}],
                "failure":[{"requestRange":{"key":"Zm9v","keys_only":true}}]}"#,
            200,
            r#"{<3>,"responses":[{"response_range":{"header":{"revision":"3"},"kvs":[{"key":"Zm9v","create_revision":"2","mod_revision":"3","version":"2"}],"count":"1"}}]}"#,
        ),
        (
            "kv/deleterange",
            r#"{"key":"Zm9v","prev_kv":true}"#,
            200,
            r#"{<4>,"deleted":"1","prev_kvs":[{"key":"Zm9v","create_revision":"2","mod_revision":"3","version":"2","value":"eA=="}]}"#,
        ),
        ("kv/deleterange", r#"{"key":"Zm9v"}"#, 200, "{<4>}"),
        ("kv/compaction", r#"{"revision":"3"}"#, 200, "{<4>}"),
        ("kv/txn", "{}", 200, r#"{<4>,"succeeded":true}"#),
        ("kv/txn", "", 200, r#"{<4>,"succeeded":true}"#),
        ("kv/range", "", 400, "<?etcdserver: key is not provided>"),
        ("kv/range", "null", 400, "<?etcdserver: key is not provided>"),
        ("kv/range", r#"{"key":null,"limit":null}"#, 400, "<?etcdserver: key is not provided>"),
        (
            "kv/range",
            r#"{"key":"Zm9v","revision":2}"#,
            400,
            "<11?etcdserver: mvcc: required revision has been compacted>",
        ),
        (
            "kv/range",
            r#"{"key":"Zm9v","revision":"99"}"#,
            400,
            "<11?etcdserver: mvcc: required revision is a future revision>",
        ),
        (
            "kv/put",
            r#"{"key":"YQ==","lease":"7"}"#,
            404,
            "<5?etcdserver: requested lease not found>",
        ),
        ("kv/put", r#"{"key":"YQ==","ignore_value":true}"#, 400, "<?etcdserver: key not found>"),
        ("kv/txn", r#"{"success":[{}]}"#, 400, "<?etcdserver: key not found>"),
    ] {
        for prefix in ["v3", "v3beta"] {
            if prefix == "v3beta" && status == 200 && !path.contains("range") {
                continue; // writes are sent only once
            }
            if prefix == "v3beta" && path == "kv/deleterange" {
                continue;
            }
            let response = gateway.post(&format!("/{prefix}/{path}"), body);
            assert_eq!(response, (status, gateway.expected(expected)), "{prefix}/{path} {body}");
        }
    }
}

#[test]
fn invalid_json_is_rejected_and_writes_nothing() {
    let gateway = Gateway::start(&["--max-request-bytes=100000"]);
    let deep = format!(r#"{{"key":"YQ==","x":{}"#, "[".repeat(100_000));
    let nested = r#"{"success":[{"request_txn":"#.repeat(5000);
    let closed = format!(
        "{}{}",
        r#"{"success":[{"request_txn":"#.repeat(60),
        "{}".to_owned() + &"}]}".repeat(60)
    );
    let rows: [(&[u8], u64); 25] = [
        (b"[]", 3),
        (b"7", 3),
        (b"\"\"", 3),
        (b"tru", 3),
        (b"{", 3),
        (b"{\"key\":\"YQ==\"", 3),
        (b"{\"key\":\"YQ==\",}", 3),
        (b"{\"key\":\"!\"}", 3),
        (b"{\"key\":\"Y\"}", 3),
        (b"{\"key\":7}", 3),
        (b"{\"key\":[\"YQ==\"]}", 3),
        (b"{\"key\":\"\xff\"}", 3),
        (b"\xff\xfe{}", 3),
        (b"\0", 3),
        (b"{\"key\":\"YQ==\",\"lease\":\"x\"}", 3),
        (b"{\"key\":\"YQ==\",\"lease\":1.5}", 3),
        (b"{\"key\":\"YQ==\",\"lease\":1e400}", 3),
        (b"{\"key\":\"YQ==\",\"lease\":9223372036854775808}", 3),
        (b"{\"key\":\"YQ==\",\"lease\":\"-9223372036854775809\"}", 3),
        (b"{\"key\":\"YQ==\",\"lease\":{}}", 3),
        (b"{\"key\":\"YQ==\",\"prev_kv\":\"true\"}", 3),
        (b"{\"success\":{},\"key\":7}", 3),
        (deep.as_bytes(), 3),
        (nested.as_bytes(), 3),
        (closed.as_bytes(), 3),
    ];
    for (body, code) in rows {
        for path in ["/v3/kv/put", "/v3/kv/txn"] {
            let shown = String::from_utf8_lossy(&body[..body.len().min(60)]).into_owned();
            // The other message does not know these fields and ignores them, so its error is the
            // missing key.
            let is_other = (path.ends_with("txn") && shown.starts_with("{\"key\""))
                || (path.ends_with("put") && shown.starts_with("{\"success"));
            let (status, text) = gateway.post(path, body);
            if is_other && status == 200 {
                assert!(path.ends_with("txn"), "{shown}");
                continue;
            }
            assert_eq!(status, 400, "{path} {shown}: {text}");
            assert!(text.contains(&format!(r#","code":{code},"message":""#)), "{shown}: {text}");
        }
    }
    for body in [r#"{"key":"YQ==","sort_order":"FOO"}"#, r#"{"key":"YQ==","sort_order":77}"#] {
        assert_eq!(gateway.post("/v3/kv/range", body).0, 400, "{body}");
    }
    let large = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(140_000));
    let expected = "<?etcdserver: request is too large>";
    assert_eq!(gateway.post("/v3/kv/put", large), (400, gateway.expected(expected)));
    let huge = Request::new("POST", "/v3/kv/put").header("Content-Length", "99999999999").body("{");
    assert_eq!(gateway.send(&huge).status(), 429);
    let all = r#"{"key":"AA==","range_end":"AA=="}"#;
    assert_eq!(gateway.post("/v3/kv/range", all), (200, gateway.expected("{<1>}")));
}

/// Request bodies that real scripts send, and the error messages for common mistakes.
#[test]
fn unusual_bodies_are_accepted_or_get_a_helpful_error() {
    let gateway = Gateway::start(&[]);
    let long = r#"{"key":"dGxzL2NlcnQ=\n","value":"YWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFh\nYQ==\n"}"#;
    assert_eq!(gateway.post("/v3/kv/put", long), (200, gateway.expected("{<2>}")));
    assert_eq!(
        gateway.post("/v3/kv/range", r#"{"key":"dGxzL2NlcnQ","keys_only":true,"sort_order":"descend","limit":1e3}"#),
        (200, gateway.expected(
            r#"{<2>,"kvs":[{"key":"dGxzL2NlcnQ=","create_revision":"2","mod_revision":"2","version":"1"}],"count":"1"}"#
        )),
    );
    let form = Request::new("POST", "/v3/kv/range")
        .header("Content-Type", "application/x-www-form-urlencoded")
        .body("\u{feff}{\"key\":\"bm8=\"}");
    assert_eq!(gateway.send(&form).text(), gateway.expected("{<2>}"));
    for (path, body, error) in [
        (
            "kv/put",
            r#"{"key":"app name","value":"x"}"#,
            r#"proto: (line 1:8): invalid value for bytes field key: \"app name\": illegal base64 data at input byte 3"#,
        ),
        (
            "kv/put",
            r#"{"lease":"x"}"#,
            r#"proto: (line 1:10): invalid value for int64 field lease: \"x\""#,
        ),
        (
            "kv/put",
            "{'key':1}",
            r"invalid character '\\'' looking for beginning of object key string",
        ),
        ("kv/put", "key=a", "invalid character 'k' looking for beginning of value"),
        (
            "watch",
            r#"{"create_request":{"key":"app name"}}"#,
            r#"proto: (line 1:26): invalid value for bytes field key: \"app name\": illegal base64 data at input byte 3"#,
        ),
    ] {
        let expected = gateway.expected(&format!("<?{error}>"));
        assert_eq!(gateway.post(&format!("/v3/{path}"), body), (400, expected), "{body}");
    }
}

/// As in etcd, whose gateway is a client of its own gRPC port.
#[test]
fn sent_and_received_bytes_are_counted_like_grpc_bytes() {
    let gateway = Gateway::start(&[]);
    let bytes = || {
        let metrics = gateway.send(&Request::new("GET", "/metrics")).text();
        ["received", "sent"].map(|direction| {
            let name = format!("etcd_network_client_grpc_{direction}_bytes_total ");
            let count = metrics.lines().find_map(|line| line.strip_prefix(&name)).expect(direction);
            count.parse::<usize>().expect(direction)
        })
    };
    let grpc = Grpc::connect(gateway.server.client_addr());
    let put = PutRequest { key: "foo".into(), value: "bar".into(), ..PutRequest::default() };
    let put_response: PutResponse = grpc.unary("/etcdserverpb.KV/Put", &put).unwrap();
    let range = RangeRequest { key: put.key, ..RangeRequest::default() };
    let range_response: RangeResponse = grpc.unary("/etcdserverpb.KV/Range", &range).unwrap();
    let mut before = bytes();
    let mut check = |received: usize, sent: usize| {
        let now = bytes();
        assert_eq!([now[0] - before[0], now[1] - before[1]], [received, sent]);
        before = now;
    };
    gateway.post("/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#);
    check(10, put_response.encoded_len());
    gateway.post("/v3/kv/range", r#"{"key":"Zm9v"}"#);
    check(5, range_response.encoded_len());
    gateway.post("/v3/kv/range", "{}"); // refused, so not counted
    gateway.post("/v3/kv/put", r#"{"key":"!"}"#);
    check(0, 0);
    let keep_alive = Request::new("POST", "/v3/lease/keepalive").body(r#"{"ID":7}"#);
    assert!(gateway.send(&keep_alive).text().starts_with("{\"result\":"));
    let [received, sent] = bytes();
    assert!(received == before[0] + 2 && sent > before[1], "{received} {sent}");
}

#[test]
fn wrong_paths_and_methods_are_rejected() {
    let gateway = Gateway::start(&["--cors=*"]);
    for (method, target, status, allow) in [
        ("GET", "/v3/kv/range", 405, Some("POST")),
        ("HEAD", "/v3/kv/range", 405, Some("POST")),
        ("PUT", "/v3beta/watch", 405, Some("POST")),
        ("DELETE", "/v3/kv/deleterange", 405, Some("POST")),
        ("OPTIONS", "/v3/kv/range", 200, None),
        ("POST", "/v3/kv/nope", 404, None),
        ("POST", "/v3/kv/range/", 404, None),
        ("POST", "/v3/", 404, None),
        ("GET", "/v3", 301, None),
        ("POST", "/v3//kv/range", 301, None),
        ("POST", "/v3/%", 400, None),
        ("POST", "/v3/%ff", 404, None),
    ] {
        let response = gateway.send(&Request::new(method, target).header("Origin", "http://a"));
        assert_eq!(response.status(), status, "{method} {target}");
        assert_eq!(response.header("Allow"), allow, "{method} {target}");
        let origin = response.header("Access-Control-Allow-Origin");
        assert!(origin == Some("*") || status == 400, "{method} {target}");
    }
    let without_gateway = Server::start(&["--enable-grpc-gateway=false"]);
    for path in ["/v3/kv/range", "/v3beta/watch", "/v3/", "/v3"] {
        let response =
            Client::new(without_gateway.client_addr()).send(&Request::new("POST", path).body("{}"));
        assert_eq!(response.expect("a response").status(), 404, "{path}");
    }
}

#[test]
fn a_connection_stays_open_after_an_error() {
    let server = Server::start(&[]);
    let mut client = Client::new(server.client_addr());
    for (body, status) in [("{", 400), (r#"{"key":"YQ=="}"#, 200), ("[]", 400), ("{}", 400)] {
        let response = client.send(&Request::new("POST", "/v3/kv/range").body(body));
        assert_eq!(response.expect("a response").status(), status, "{body}");
    }
}

#[test]
fn a_streaming_call_with_invalid_json_gets_an_error() {
    let server = Server::start(&[]);
    for path in
        ["/v3/watch", "/v3/lease/keepalive", "/v3/maintenance/snapshot", "/v3/election/observe"]
    {
        for body in ["[]", "{\"create_request\":7,\"ID\":[],\"name\":7}"] {
            if path.ends_with("snapshot") && body != "[]" {
                continue; // its request has no fields: unknown ones are ignored
            }
            let request = Request::new("POST", path).body(body);
            let opened = StreamingResponse::open(server.client_addr(), &request, TIMEOUT);
            let mut response = opened.expect("a response head");
            let text = if response.head.status == 200 {
                let line = response.next_line(TIMEOUT).expect("no error").expect("a line");
                String::from_utf8_lossy(&line).into_owned()
            } else {
                String::from_utf8_lossy(&response.read_rest(TIMEOUT).expect("a body")).into_owned()
            };
            assert!(text.starts_with("{\"error\":"), "{path} {body}: {text}");
        }
    }
}

#[test]
fn calls_end_at_their_deadline_and_are_counted() {
    let gateway = Gateway::start(&["--metrics=extensive"]);
    let deadline_exceeded =
        r#"{"error":"context deadline exceeded","code":4,"message":"context deadline exceeded"}"#;
    let invalid =
        r#"{"error":"invalid grpc-timeout: soon","code":3,"message":"invalid grpc-timeout: soon"}"#;
    // The lock is taken, so the next request waits until its deadline.
    let (status, held) = gateway.post("/v3/lock/lock", r#"{"name":"bA=="}"#);
    assert_eq!(status, 200, "{held}");
    for (path, timeout, body, expected) in [
        ("/v3/lock/lock", "30m", r#"{"name":"bA=="}"#, (504, deadline_exceeded)),
        ("/v3/kv/range", "soon", r#"{"key":"YQ=="}"#, (400, invalid)),
        ("/v3/watch", "soon", r#"{"create_request":{"key":"YQ=="}}"#, (400, invalid)),
    ] {
        let request = Request::new("POST", path).header("Grpc-Timeout", timeout).body(body);
        let response = gateway.send(&request);
        assert_eq!((response.status(), response.text().as_str()), expected, "{path}");
    }
    let request = Request::new("POST", "/v3/watch")
        .header("Grpc-Timeout", "300m")
        .body(r#"{"create_request":{"key":"YQ=="}}"#);
    let mut watch =
        StreamingResponse::open(gateway.server.client_addr(), &request, TIMEOUT).unwrap();
    let created = watch.next_line(TIMEOUT).unwrap().expect("the watch is created");
    assert!(created.starts_with(b"{\"result\":"), "{}", String::from_utf8_lossy(&created));
    let last = String::from_utf8(watch.next_line(TIMEOUT).unwrap().expect("a last line")).unwrap();
    assert!(last.contains("\"grpc_code\":4") && last.contains("\"http_code\":504"), "{last}");
    assert_eq!(watch.next_line(TIMEOUT).unwrap(), None, "the stream ends");

    let metrics = gateway.send(&Request::new("GET", "/metrics")).text();
    let lock = r#"grpc_method="Lock",grpc_service="v3lockpb.Lock",grpc_type="unary""#;
    let watch = r#"grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream""#;
    for line in [
        format!("grpc_server_started_total{{{lock}}} 2"),
        format!("grpc_server_handled_total{{grpc_code=\"OK\",{lock}}} 1"),
        format!("grpc_server_handled_total{{grpc_code=\"DeadlineExceeded\",{lock}}} 1"),
        format!("grpc_server_msg_received_total{{{lock}}} 2"),
        format!("grpc_server_msg_sent_total{{{lock}}} 1"),
        format!("grpc_server_handled_total{{grpc_code=\"DeadlineExceeded\",{watch}}} 1"),
        format!("grpc_server_msg_received_total{{{watch}}} 1"),
        format!("grpc_server_msg_sent_total{{{watch}}} 1"),
        format!("grpc_server_handling_seconds_count{{{lock}}} 2"),
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} is missing");
    }
}

#[test]
fn leases_are_granted_renewed_and_revoked() {
    let gateway = Gateway::start(&[]);
    for (path, body, expected) in [
        ("lease/grant", r#"{"TTL":60,"ID":"7"}"#, r#"{<1>,"ID":"7","TTL":"60"}"#),
        ("lease/grant", r#"{"TTL":60,"ID":7}"#, "<9?etcdserver: lease already exists>"),
        ("lease/leases", "", r#"{<1>,"leases":[{"ID":"7"}]}"#),
        ("kv/lease/leases", "{}", r#"{<1>,"leases":[{"ID":"7"}]}"#),
        ("kv/put", r#"{"key":"YQ==","lease":7}"#, "{<2>}"),
        ("lease/revoke", r#"{"ID":8}"#, "<5?etcdserver: requested lease not found>"),
    ] {
        let (_, response) = gateway.post(&format!("/v3/{path}"), body);
        assert_eq!(response, gateway.expected(expected), "{path} {body}");
    }
    // Several requests in one body; each gets a line in the response.
    let body = r#"{"ID":"7"}{"ID":8}"#;
    let request = Request::new("POST", "/v3/lease/keepalive").body(body);
    let opened = StreamingResponse::open(gateway.server.client_addr(), &request, TIMEOUT);
    let mut responses = opened.expect("a response head");
    for expected in [r#"{"result":{<2>,"ID":"7","TTL":"60"}}"#, r#"{"result":{<2>,"ID":"8"}}"#] {
        let line = responses.next_line(TIMEOUT).unwrap().expect("a line");
        let line = String::from_utf8(line).unwrap();
        assert_eq!(line.trim_end(), gateway.expected(expected));
    }
    assert_eq!(
        responses.next_line(TIMEOUT).unwrap(),
        None,
        "the response ends after the last request"
    );
}
