//! Malformed requests to the v2 API of a real server.
//!
//! Each must get the API's own error or another 4xx, or close the connection; it must store
//! nothing, and the server must keep working. Where etcd's API defines the error, the test expects
//! exactly that one; where only HTTP matters, any clean rejection.
//!
//! `GOLDEN_ENDPOINT=http://host:port` tests that server instead of starting `callboard`.

use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;
use std::{env, io::Write};

use test_support::{
    http::{
        Client, RawResponse, Request, StreamingResponse, TIMEOUT, exchange_raw, exchange_until,
    },
    server::Server,
};

/// How long a connection must be silent before a test assumes that no further response comes.
const QUIET: Duration = Duration::from_millis(300);

/// The allowed outcomes of a malformed request.
#[derive(Clone, Copy, Debug)]
enum Outcome {
    /// The API's error with this code and its status.
    Code(u16),
    /// This status, whatever the body.
    Status(u16),
    /// A 4xx or 501, or a closed connection without a response.
    Rejected,
    /// The API's error, or any rejection because the request line is long: etcd closes the
    /// connection without a response when it exceeds 4 KiB.
    CodeOrRejected(u16),
    /// Rejected by Callboard. etcd 3.4, built with an older Go, accepts it.
    OnlyCallboardRejects,
}

/// The server under test.
struct Target {
    _server: Option<Server>,
    addr: SocketAddr,
    is_external: bool,
}

impl Target {
    /// Ignores `GOLDEN_ENDPOINT`, for tests of limits that etcd does not have.
    fn start_callboard(flags: &[&str]) -> Self {
        let server = Server::start(flags);
        let addr = server.client_addr();
        Self { _server: Some(server), addr, is_external: false }
    }

    fn start(flags: &[&str]) -> Self {
        let Ok(endpoint) = env::var("GOLDEN_ENDPOINT") else {
            return Self::start_callboard(flags);
        };
        let host = endpoint.trim_start_matches("http://").trim_end_matches('/');
        let addr = host.to_socket_addrs().unwrap().next().unwrap();
        Self { _server: None, addr, is_external: true }
    }

    /// Returns the store's index, and fails if the server does not respond.
    fn index(&self) -> u64 {
        let response =
            Client::new(self.addr).get("/v2/keys/_nothing").expect("the server still responds");
        assert_eq!(response.status(), 404, "{}", response.text());
        response.header("X-Etcd-Index").unwrap().parse().unwrap()
    }

    /// Sends each input on a new connection, and reports all that had a wrong outcome or changed
    /// the index.
    fn check_all(&self, inputs: &[(&str, Vec<u8>, Outcome)]) {
        let mut failures = Vec::new();
        for (name, bytes, outcome) in inputs {
            if self.is_external && matches!(outcome, Outcome::OnlyCallboardRejects) {
                continue;
            }
            let before = self.index();
            let is_expected = |response: &RawResponse| check(response, *outcome).is_ok();
            let response = exchange_until(self.addr, bytes, QUIET, is_expected).unwrap();
            if let Err(reason) = check(&response, *outcome) {
                failures.push(format!(
                    "{name}: {reason}; expected {outcome:?}, got {}",
                    describe(&response)
                ));
            }
            let after = self.index();
            if after != before {
                failures.push(format!("{name}: the index went from {before} to {after}"));
            }
        }
        assert!(failures.is_empty(), "{} inputs:\n{}", failures.len(), failures.join("\n"));
    }
}

fn check(response: &RawResponse, outcome: Outcome) -> Result<(), String> {
    let statuses = response.statuses();
    let outcome = match outcome {
        Outcome::CodeOrRejected(code) if statuses == [400] => Outcome::Code(code),
        Outcome::CodeOrRejected(_) | Outcome::OnlyCallboardRejects => Outcome::Rejected,
        outcome => outcome,
    };
    match (outcome, &statuses[..]) {
        (Outcome::Rejected, []) if response.closed => Ok(()),
        (Outcome::Rejected, []) => Err("no response, and not closed".into()),
        (Outcome::Rejected, all) => {
            let clean = all.iter().all(|status| (400..500).contains(status) || *status == 501);
            if clean { Ok(()) } else { Err("not refused".into()) }
        }
        (Outcome::Status(expected), [status]) if *status == expected => Ok(()),
        (Outcome::Code(code), [status])
            if *status == if code == 100 { 404 } else { 400 }
                && response.text().contains(&format!("\"errorCode\":{code},")) =>
        {
            Ok(())
        }
        (_, []) => Err("no response".into()),
        (_, [_, _, ..]) => Err("more than one response".into()),
        _ => Err("another response".into()),
    }
}

/// Shows the beginning of a response in a failure message.
fn describe(response: &RawResponse) -> String {
    let text: String = response.text().chars().take(300).collect();
    format!("{text:?}, {}", if response.closed { "closed" } else { "open" })
}

fn get(target: impl AsRef<[u8]>) -> Vec<u8> {
    [b"GET ", target.as_ref(), b" HTTP/1.1\r\nHost: localhost\r\n\r\n"].concat()
}

/// Returns a PUT of `/v2/keys/k` with this form.
fn put_form(form: impl AsRef<[u8]>) -> Vec<u8> {
    put("Content-Type: application/x-www-form-urlencoded\r\n", form.as_ref())
}

/// Returns a PUT of `/v2/keys/k` with these header lines and this body.
fn put(headers: &str, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "PUT /v2/keys/k HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {}\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

/// Returns a request with these header lines and no body.
fn with_headers(headers: impl AsRef<[u8]>) -> Vec<u8> {
    [b"PUT /v2/keys/k?value=x HTTP/1.1\r\n", headers.as_ref(), b"\r\n"].concat()
}

#[test]
fn malformed_paths_are_rejected() {
    let target = Target::start(&[]);
    let long = |part: &str, len: usize| format!("/v2/keys/{}?prevIndex=x", part.repeat(len));
    target.check_all(&[
        ("bad escape", get("/v2/keys/%zz"), Outcome::Status(400)),
        ("cut escape", get("/v2/keys/a%4"), Outcome::Status(400)),
        ("lone percent", get("/v2/keys/%"), Outcome::Status(400)),
        ("bad escape in the prefix", get("/v2/%6/keys"), Outcome::Status(400)),
        ("escaped NUL, absent key", get("/v2/keys/a%00b"), Outcome::Code(100)),
        ("overlong UTF-8, absent key", get("/v2/keys/%C0%AE%C0%AE"), Outcome::Code(100)),
        ("half a surrogate, absent key", get("/v2/keys/%ED%A0%80"), Outcome::Code(100)),
        ("raw NUL", get(b"/v2/keys/a\0b"), Outcome::Rejected),
        ("raw control byte", get(b"/v2/keys/a\x01b"), Outcome::Rejected),
        ("raw delete byte", get(b"/v2/keys/a\x7fb"), Outcome::Rejected),
        ("space in the path", get("/v2/keys/a b"), Outcome::Rejected),
        ("tab in the path", get("/v2/keys/a\tb"), Outcome::Rejected),
        ("no leading slash", get("v2/keys/a"), Outcome::Rejected),
        ("only a query", get("?recursive=true"), Outcome::Rejected),
        ("empty target", get(""), Outcome::Rejected),
        (
            "no target at all",
            b"GET HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec(),
            Outcome::Rejected,
        ),
        ("non-numeric port", get("http://a:b/v2/keys"), Outcome::Rejected),
        ("climbing out", get("/v2/keys/../../../../etc/passwd"), Outcome::Status(301)),
        ("climbing out, escaped", get("/v2/keys/%2e%2e/%2e%2e/etc/passwd"), Outcome::Status(301)),
        ("backslashes, absent key", get("/v2/keys/..\\..\\x"), Outcome::Code(100)),
        ("long name", get(long("n", 8 << 10)), Outcome::CodeOrRejected(203)),
        ("longer name", get(long("n", 60 << 10)), Outcome::Rejected),
        ("name of 2 MiB", get(long("n", 2 << 20)), Outcome::Rejected),
        ("deep path", get(long("d/", 4 << 10)), Outcome::CodeOrRejected(203)),
        ("deeper path", get(long("d/", 30 << 10)), Outcome::Rejected),
        ("climbing for long", get(long("../", 1000)), Outcome::Status(301)),
    ]);
}

#[test]
fn malformed_parameters_are_rejected() {
    let target = Target::start(&[]);
    let many = "a=b&".repeat(100_000) + "ttl=x";
    target.check_all(&[
        ("bad escape in the query", get("/v2/keys/k?recursive=%zz"), Outcome::Code(210)),
        ("truncated escape in the query", get("/v2/keys/k?x=%e"), Outcome::Code(210)),
        ("semicolon in the query", get("/v2/keys/k?a;b"), Outcome::Code(210)),
        ("bad escape in the form", put_form("value=%G1"), Outcome::Code(210)),
        ("truncated escape in the form", put_form("value=x&%"), Outcome::Code(210)),
        ("semicolon in the form", put_form("value=x;ttl=5"), Outcome::Code(210)),
        ("binary boolean", get("/v2/keys/k?recursive=%FF%FE"), Outcome::Code(209)),
        ("boolean with NUL", get("/v2/keys/k?recursive=true%00"), Outcome::Code(209)),
        (
            "long boolean",
            get(format!("/v2/keys/k?dir={}", "1".repeat(20_000))),
            Outcome::CodeOrRejected(209),
        ),
        ("number with NUL", put_form("value=x&prevIndex=1%00"), Outcome::Code(203)),
        ("non-ASCII digits", put_form("value=x&prevIndex=%D9%A1"), Outcome::Code(203)),
        (
            "number too large",
            put_form("value=x&prevIndex=18446744073709551616"),
            Outcome::Code(203),
        ),
        ("long number", put_form(format!("prevIndex={}", "9".repeat(100_000))), Outcome::Code(203)),
        ("negative wait", get("/v2/keys/k?wait=true&waitIndex=-1"), Outcome::Code(203)),
        ("ttl too large", put_form("value=x&ttl=99999999999999999999"), Outcome::Code(202)),
        ("non-numeric ttl", put_form("value=x&ttl=NaN"), Outcome::Code(202)),
        ("ttl in hexadecimal", put_form("value=x&ttl=0x10"), Outcome::Code(202)),
        ("negative ttl", put_form("value=x&ttl=-9223372036854775808"), Outcome::Code(202)),
        ("many parameters", put_form(&many), Outcome::Code(202)),
        ("binary form", put_form([b"ttl=".as_slice(), &[0xff; 64]].concat()), Outcome::Code(202)),
        ("nothing but separators", put_form("&".repeat(50_000) + "dir="), Outcome::Code(209)),
        ("wait with PUT", put_form("value=x&wait=true"), Outcome::Code(209)),
        ("wait with quorum, absent key", get("/v2/keys/k?wait=1&quorum=1"), Outcome::Code(100)),
    ]);
}

#[test]
fn wrong_content_types_are_rejected() {
    let target = Target::start(&[]);
    let put_with_type = |kind: &str| put(&format!("Content-Type: {kind}\r\n"), b"value=x");
    target.check_all(&[
        ("type without a slash", put_with_type("a b"), Outcome::Code(210)),
        ("type that is only a slash", put_with_type("/"), Outcome::Code(210)),
        (
            "bad parameter",
            put_with_type("application/x-www-form-urlencoded; ="),
            Outcome::Code(210),
        ),
    ]);
}

#[test]
fn malformed_member_requests_are_rejected() {
    let target = Target::start(&[]);
    let members = |kind: &str, body: &str| {
        let head =
            format!("POST /v2/members HTTP/1.1\r\nHost: localhost\r\nContent-Type: {kind}\r\n");
        format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
    };
    let json = |body: &str| members("application/json", body);
    target.check_all(&[
        ("form", members("application/x-www-form-urlencoded", "x"), Outcome::Status(415)),
        ("no JSON", json("peerURLs"), Outcome::Status(400)),
        ("cut JSON", json("{\"peerURLs\":[\"http"), Outcome::Status(400)),
        ("array", json("[]"), Outcome::Status(400)),
        ("number", json("{\"peerURLs\":7}"), Outcome::Status(400)),
        ("list of numbers", json("{\"peerURLs\":[7]}"), Outcome::Status(400)),
        ("null", json("{\"peerURLs\":null}"), Outcome::Status(400)),
        ("empty", json(""), Outcome::Status(400)),
        ("no URL", json("{\"peerURLs\":[\"\\u0000\"]}"), Outcome::Status(400)),
        ("deep", json(&"[".repeat(100_000)), Outcome::Rejected),
        ("deep in it", json(&format!("{{\"x\":{}", "[".repeat(100_000))), Outcome::Rejected),
    ]);
}

#[test]
fn unknown_methods_are_rejected() {
    let target = Target::start(&[]);
    let method =
        |name: &str| format!("{name} /v2/keys/k?value=x HTTP/1.1\r\nHost: localhost\r\n\r\n");
    target.check_all(&[
        ("lower case", method("put").into(), Outcome::Status(405)),
        ("unknown", method("BREW").into(), Outcome::Status(405)),
        ("PATCH", method("PATCH").into(), Outcome::Status(405)),
        ("TRACE", method("TRACE").into(), Outcome::Status(405)),
        ("no method", method("").into(), Outcome::Rejected),
        ("no word", method("P()T").into(), Outcome::Rejected),
        ("bytes", [b"\xff\xfe", method("").as_bytes()].concat(), Outcome::Rejected),
        ("of 2 MiB", method(&"M".repeat(2 << 20)).into(), Outcome::Rejected),
    ]);
}

#[test]
fn other_protocols_are_rejected() {
    let target = Target::start(&[]);
    let hello = [b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".as_slice(), &[7; 600]].concat();
    target.check_all(&[
        (
            "garbage",
            [b"\x00\x01\x02\x03".repeat(100), b"\r\n\r\n".to_vec()].concat(),
            Outcome::Rejected,
        ),
        ("TLS on a plain port", [hello, b"\r\n\r\n".to_vec()].concat(), Outcome::Rejected),
        (
            "HTTP/3.0",
            b"GET /v2/keys HTTP/3.0\r\nHost: localhost\r\n\r\n".to_vec(),
            Outcome::Rejected,
        ),
        (
            "HTTP/1.1x",
            b"GET /v2/keys HTTP/1.1x\r\nHost: localhost\r\n\r\n".to_vec(),
            Outcome::Rejected,
        ),
        ("no version", b"GET /v2/keys\r\nHost: localhost\r\n\r\n".to_vec(), Outcome::Rejected),
        (
            "another protocol",
            b"GET /v2/keys FTP/1.1\r\nHost: localhost\r\n\r\n".to_vec(),
            Outcome::Rejected,
        ),
        ("JSON", b"{\"action\":\"set\"}\r\n\r\n".to_vec(), Outcome::Rejected),
        ("unterminated line, 2 MiB", vec![b'A'; 2 << 20], Outcome::Rejected),
    ]);
    // An invalid HTTP/2 frame ends its own connection and nothing else.
    let before = target.index();
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    for frame in [vec![0xff; 64], vec![0; 64], b"\xff\xff\xff\x00\x00\x00\x00\x00\x01".to_vec()] {
        let bytes = [preface.as_slice(), &frame].concat();
        exchange_raw(target.addr, &bytes, true, QUIET).unwrap();
    }
    assert_eq!(target.index(), before);
}

#[test]
fn malformed_headers_are_rejected() {
    let target = Target::start(&[]);
    let host = "Host: localhost\r\n";
    target.check_all(&[
        ("no host", with_headers(""), Outcome::Rejected),
        ("two hosts", with_headers("Host: localhost\r\nHost: y\r\n"), Outcome::Rejected),
        ("no colon", with_headers(format!("{host}Colon\r\n")), Outcome::Rejected),
        ("space in a name", with_headers(format!("{host}A B: c\r\n")), Outcome::Rejected),
        ("space before the colon", with_headers(format!("{host}A : c\r\n")), Outcome::Rejected),
        ("no name", with_headers(format!("{host}: c\r\n")), Outcome::OnlyCallboardRejects),
        ("NUL in a value", with_headers(format!("{host}A: b\0c\r\n")), Outcome::Rejected),
        ("bytes in a name", with_headers(b"Host: localhost\r\nA\xff: b\r\n"), Outcome::Rejected),
        (
            "a header of 2 MiB",
            with_headers(format!("{host}A: {}\r\n", "b".repeat(2 << 20))),
            Outcome::Rejected,
        ),
        (
            "100,000 headers",
            with_headers(format!("{host}{}", "A: bcdefghijkl\r\n".repeat(100_000))),
            Outcome::Rejected,
        ),
    ]);
}

/// Requests that two HTTP parsers could split differently. The hidden second request must never be
/// processed.
#[test]
fn smuggled_requests_are_not_processed() {
    let target = Target::start(&[]);
    let form = "Host: localhost\r\nContent-Type: application/x-www-form-urlencoded\r\n";
    let hidden = "PUT /v2/keys/smuggled?value=x HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let put = |headers: &str, body: &str| {
        format!("PUT /v2/keys/k?ttl=x HTTP/1.1\r\n{form}{headers}\r\n{body}").into_bytes()
    };
    let hidden_len = hidden.len();
    let chunked = "Transfer-Encoding: chunked\r\n";
    target.check_all(&[
        (
            "two lengths",
            put("Content-Length: 0\r\nContent-Length: 5\r\n", hidden),
            Outcome::Rejected,
        ),
        ("list of lengths", put("Content-Length: 0, 5\r\n", hidden), Outcome::Rejected),
        ("length with a sign", put("Content-Length: +0\r\n", hidden), Outcome::Rejected),
        ("negative length", put("Content-Length: -1\r\n", hidden), Outcome::Rejected),
        ("length in hexadecimal", put("Content-Length: 0x0\r\n", hidden), Outcome::Rejected),
        (
            "length that overflows",
            put("Content-Length: 18446744073709551616\r\n", hidden),
            Outcome::Rejected,
        ),
        ("no length at all", put("Content-Length: \r\n", hidden), Outcome::OnlyCallboardRejects),
        ("unknown encoding", put("Transfer-Encoding: xchunked\r\n", hidden), Outcome::Rejected),
        (
            "encoding twice",
            put("Transfer-Encoding: chunked, chunked\r\n", &format!("0\r\n\r\n{hidden}")),
            Outcome::Rejected,
        ),
        (
            "chunked is not last",
            put("Transfer-Encoding: chunked, identity\r\n", &format!("0\r\n\r\n{hidden}")),
            Outcome::Rejected,
        ),
        ("chunk size with a sign", put(chunked, &format!("+0\r\n\r\n{hidden}")), Outcome::Rejected),
        (
            "chunk size that overflows",
            put(chunked, &format!("fffffffffffffffff\r\n{hidden}")),
            Outcome::Rejected,
        ),
        ("non-numeric chunk size", put(chunked, &format!("zz\r\n{hidden}")), Outcome::Rejected),
        (
            "unterminated chunk",
            put(chunked, &format!("1\r\nab\r\n0\r\n\r\n{hidden}")),
            Outcome::Rejected,
        ),
        (
            "body of a refused request",
            put(&format!("Content-Length: {hidden_len}\r\n"), hidden),
            Outcome::Code(202),
        ),
    ]);
    // If both headers are present, etcd uses the encoding and treats the rest as a second request.
    // A proxy in front that uses the length has forwarded only one request, so Callboard processes
    // none after it.
    let body = format!("0\r\n\r\n{hidden}");
    let headers = format!("Content-Length: {}\r\n{chunked}", body.len());
    target.check_all(&[(
        "length and encoding",
        put(&headers, &body),
        Outcome::OnlyCallboardRejects,
    )]);
    let response = Client::new(target.addr).get("/v2/keys/smuggled").unwrap();
    assert_eq!(response.status(), 404, "{}", response.text());
}

#[test]
fn huge_bodies_are_rejected() {
    let target = Target::start(&[]);
    let form = "Content-Type: application/x-www-form-urlencoded\r\n";
    let large = vec![b'x'; 11 << 20];
    let head = format!(
        "PUT /v2/keys/k HTTP/1.1\r\nHost: localhost\r\n{form}Transfer-Encoding: chunked\r\n\r\n"
    );
    let chunk = [b"100000\r\n".as_slice(), &large[..1 << 20], b"\r\n"].concat();
    let in_chunks = [head.as_bytes(), &chunk.repeat(11), b"0\r\n\r\n"].concat();
    target.check_all(&[
        ("form over 10 MiB", put_form([b"value=".as_slice(), &large].concat()), Outcome::Code(210)),
        ("form over 10 MiB in chunks", in_chunks, Outcome::Code(210)),
        ("name over 10 MiB", put_form(&large), Outcome::Code(210)),
        ("NUL in the query", get("/v2/keys/k?recursive=x\0"), Outcome::Rejected),
    ]);
    // The declared length never arrives: no memory is reserved for it and nothing is stored.
    let before = target.index();
    let announced = format!(
        "PUT /v2/keys/k HTTP/1.1\r\nHost: localhost\r\n{form}Content-Length: 109951162777600\r\n\r\nvalue=x"
    );
    let response = exchange_raw(target.addr, announced.as_bytes(), true, QUIET).unwrap();
    assert_eq!(check(&response, Outcome::Rejected), Ok(()), "{}", describe(&response));
    assert_eq!(target.index(), before);
}

/// `--max-request-bytes` limits v2 too. etcd accepts forms of up to 10 MiB regardless.
#[test]
fn a_value_above_the_limit_is_rejected() {
    let target = Target::start_callboard(&["--max-request-bytes=65536"]);
    let form = |len| put_form(format!("value={}", "x".repeat(len)));
    target.check_all(&[
        ("just above the limit", form(65_537), Outcome::Code(210)),
        ("far above the limit", form(200_000), Outcome::Code(210)),
    ]);
    let (mut client, value) = (Client::new(target.addr), "x".repeat(65_000));
    assert_eq!(client.put("/k", &[("value", &value)]).unwrap().status(), 201);
    assert!(client.get("/v2/keys/k").unwrap().text().contains(&value));
}

/// Requests that end early: the connection is closed after every possible number of bytes.
#[test]
fn incomplete_requests_change_nothing() {
    let target = Target::start(&[]);
    let request = put_form("value=x");
    let before = target.index();
    for cut in 0..request.len() {
        let mut stream = TcpStream::connect(target.addr).unwrap();
        stream.write_all(&request[..cut]).unwrap();
    }
    assert_eq!(target.index(), before, "an incomplete request was executed");
}

/// 500 clients that send part of a request and then nothing do not block other clients.
#[test]
fn silent_clients_do_not_block_others() {
    let target = Target::start(&[]);
    let before = target.index();
    let beginnings: [&[u8]; 4] =
        [b"", b"PUT", b"PUT /v2/keys/k HTTP/1.1\r\nHost", &put_form("value=x")[..100]];
    let silent: Vec<_> = (0..500)
        .map(|i| {
            let mut stream = TcpStream::connect(target.addr).unwrap();
            stream.write_all(beginnings[i % beginnings.len()]).unwrap();
            stream
        })
        .collect();
    assert_eq!(target.index(), before);
    let response = Client::new(target.addr).put("/served", &[("value", "x")]).unwrap();
    assert!(response.status() < 300, "{}", response.text());
    drop(silent);
    assert_eq!(target.index(), before + 1);
}

/// Watches whose clients disconnect at any stage are removed.
#[test]
fn abandoned_watches_are_removed() {
    let target = Target::start(&[]);
    let before = target.index();
    let watch = |query: &str| Request::new("GET", &format!("/v2/keys/left?wait=true{query}"));
    for query in ["", "&recursive=true", "&stream=true", "&waitIndex=18446744073709551615"] {
        for _ in 0..50 {
            StreamingResponse::open(target.addr, &watch(query), TIMEOUT).unwrap().hangup();
            let bytes = watch(query).to_bytes("localhost");
            // This client disconnects before the response head arrives.
            TcpStream::connect(target.addr).unwrap().write_all(&bytes).unwrap();
        }
    }
    assert_eq!(target.index(), before);
    let watchers = || {
        let stats = Client::new(target.addr).get("/v2/stats/store").unwrap().text();
        stats.contains("\"watchers\":0").then_some(())
    };
    assert!(test_support::clock::poll(TIMEOUT, watchers).is_some(), "watchers are still counted");
}

/// A key has at most 256 components, which bounds recursion. etcd has no such limit.
#[test]
fn keys_deeper_than_the_limit_are_rejected() {
    let target = Target::start_callboard(&[]);
    let key = |components: usize| "/d".repeat(components);
    let put = |components| {
        let request = Request::new("PUT", &format!("/v2/keys{}", key(components)));
        request.form(&[("value", "x")]).to_bytes("localhost")
    };
    target.check_all(&[
        ("257 components", put(257), Outcome::Code(209)),
        ("10,000 components", put(10_000), Outcome::Code(209)),
    ]);
    let mut client = Client::new(target.addr);
    assert_eq!(client.put(&key(256), &[("value", "x")]).unwrap().status(), 201);
    let listing = client.get("/v2/keys/d?recursive=true&sorted=true").unwrap();
    assert!(listing.text().contains(&key(256)), "{}", listing.text());
    let deleted = client.send(&Request::new("DELETE", "/v2/keys/d?recursive=true")).unwrap();
    assert_eq!(deleted.status(), 200);
    assert_eq!(client.get("/v2/keys/d").unwrap().status(), 404);
}

/// Pipelined requests get their responses in order, and an invalid one ends the connection.
#[test]
fn pipelined_requests_are_processed_in_order() {
    let target = Target::start(&[]);
    let before = target.index();
    let bytes = [get("/v2/keys/none"), get("/v2/keys/k?ttl=x"), get("/v2/keys/none")].concat();
    let response =
        exchange_until(target.addr, &bytes, QUIET, |it| it.statuses().len() >= 3).unwrap();
    assert_eq!(response.statuses(), [404, 400, 404], "{}", describe(&response));
    let bytes = [get("/v2/keys/none"), b"GARBAGE\r\n\r\n".to_vec(), put_form("value=x")].concat();
    let response = exchange_raw(target.addr, &bytes, false, TIMEOUT).unwrap();
    assert_eq!(response.statuses().first(), Some(&404), "{}", describe(&response));
    assert!(response.closed && response.statuses().len() <= 2, "{}", describe(&response));
    assert_eq!(target.index(), before, "a request after the garbage was executed");
}
