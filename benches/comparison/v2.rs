//! The v2 workloads, over HTTP/1.1 with prebuilt requests.

use std::rc::Rc;

use futures_util::future::join_all;

use super::{Bench, KEYS, VALUE_BYTES, load::Load};
use crate::support::{Random, http::Connection, now, server::Program};

const CLIENTS: usize = 64;

/// Measures sets and gets on a single member.
pub async fn throughput(bench: &mut Bench, program: &Program) {
    let server = bench.start(program, &[]);
    let address = server.address();
    // Every directory has a thousand keys.
    let paths: Rc<[String]> =
        (0..KEYS).map(|key| format!("/bench/{:04}/key-{key:08}", key / 1000)).collect();
    let fill = paths.chunks(KEYS.div_ceil(CLIENTS)).map(async |paths| {
        let mut connection = Connection::open(address).await.expect("a connection");
        for path in paths {
            call(&mut connection, &set(path), "set", path).await;
        }
    });
    join_all(fill).await;
    for action in ["set", "get"] {
        let request = |path: &String| if action == "set" { set(path) } else { get(path, "") };
        let requests: Rc<[Vec<u8>]> = paths.iter().map(request).collect();
        let mut load = Load::default();
        for client in 0..CLIENTS {
            let (paths, requests) = (Rc::clone(&paths), Rc::clone(&requests));
            load.spawn(async move |recorder| {
                let mut connection = Connection::open(address).await.expect("a connection");
                let mut random = Random::new(recorder.seed + client as u64);
                while !recorder.is_stopped() {
                    let (key, started) = (random.below(KEYS), now());
                    call(&mut connection, &requests[key], action, &paths[key]).await;
                    recorder.record(started);
                }
            });
        }
        let measurement = load.measure(&server, bench.time).await;
        bench.results.add_load(&format!("v2 {action}, 64 clients"), program, measurement);
    }
}

/// A request that sets the key at `path`.
pub fn set(path: &str) -> Vec<u8> {
    let value = "v".repeat(VALUE_BYTES);
    let length = value.len() + "value=".len();
    format!(
        "PUT /v2/keys{path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: \
         application/x-www-form-urlencoded\r\nContent-Length: {length}\r\n\r\nvalue={value}"
    )
    .into_bytes()
}

/// A request that gets the key at `path`.
pub fn get(path: &str, query: &str) -> Vec<u8> {
    format!("GET /v2/keys{path}{query} HTTP/1.1\r\nHost: localhost\r\n\r\n").into_bytes()
}

/// The query of a poll for the first change after `revision`.
pub fn wait_query(revision: u64) -> String {
    format!("?wait=true&waitIndex={}", revision + 1)
}

/// Sends a request and checks its response. Returns the node's `modifiedIndex`.
pub async fn call(connection: &mut Connection, request: &[u8], action: &str, path: &str) -> u64 {
    connection.send(request).await.expect("an open connection");
    receive(connection, action, path).await
}

/// Reads a response or event, and checks that it has the right action, key and value. Returns the
/// node's `modifiedIndex`.
pub async fn receive(connection: &mut Connection, action: &str, path: &str) -> u64 {
    let response = connection.read_response().await.expect("a response");
    check(response.status, connection.body_of(&response), action, path)
}

/// Checks that a body has the right action, key and value. Returns the node's `modifiedIndex`.
pub fn check(status: u16, body: &[u8], action: &str, path: &str) -> u64 {
    let modified_index = || {
        let parts = ["{\"action\":\"", action, "\",\"node\":{\"key\":\"", path, "\",\"value\":\""];
        let rest = parts.iter().try_fold(body, |rest, part| rest.strip_prefix(part.as_bytes()))?;
        let rest =
            rest.strip_prefix(&[b'v'; VALUE_BYTES])?.strip_prefix(b"\",\"modifiedIndex\":")?;
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit());
        Some(digits.fold(0, |number, digit| number * 10 + u64::from(digit - b'0')))
    };
    modified_index().unwrap_or_else(|| panic!("status {status}: {}", body.escape_ascii()))
}
