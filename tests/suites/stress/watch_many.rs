//! Many watchers, watchers that disconnect, and watchers that do not read.

use std::fs;
use std::net::SocketAddr;
use std::sync::mpsc;
use std::thread;

use test_support::{
    clock::poll,
    http::{Client, Request, StreamingResponse, TIMEOUT},
    json::Json,
    server::Server,
};

const MANY: usize = 500;

fn open(addr: SocketAddr, target: &str) -> StreamingResponse {
    let incoming = StreamingResponse::open(addr, &Request::new("GET", target), TIMEOUT).unwrap();
    assert_eq!(incoming.head.status, 200, "{target}");
    incoming
}

fn watchers(client: &mut Client) -> i64 {
    let stats = client.get("/v2/stats/store").unwrap().text();
    Json::parse(&stats).unwrap().get("watchers").and_then(Json::as_i64).unwrap()
}

/// Waits until the server reports this number of watchers.
fn wait_for_watchers(client: &mut Client, expected: i64) {
    let mut last = -1;
    let reached = poll(TIMEOUT, || {
        last = watchers(client);
        (last == expected).then_some(())
    });
    assert!(reached.is_some(), "{last} watchers instead of {expected}");
}

/// Returns the number of open file descriptors of the server.
fn descriptors(server: &Server) -> usize {
    fs::read_dir(format!("/proc/{}/fd", server.pid())).unwrap().count()
}

fn resident_bytes(server: &Server) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}

fn index_of(line: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(line);
    let json = Json::parse(&text).unwrap_or_else(|| panic!("no JSON: {text}"));
    json.get("node").and_then(|n| n.get("modifiedIndex")).and_then(Json::as_i64).unwrap() as u64
}

#[test]
fn watches_of_disconnected_clients_are_removed() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    let mut client = Client::new(addr);
    assert_eq!(watchers(&mut client), 0);
    let descriptors_before = descriptors(&server);
    let resident_before = resident_bytes(&server);
    let open_watch = |n: usize| match n % 4 {
        0 => open(addr, &format!("/v2/keys/many/{}?wait=true", n % 10)),
        1 => open(addr, "/v2/keys/many?wait=true&recursive=true"),
        2 => open(addr, "/v2/keys/?wait=true&recursive=true&waitIndex=100000"),
        _ => open(addr, "/v2/keys/many?wait=true&recursive=true&stream=true"),
    };
    let mut watches: Vec<StreamingResponse> = (0..MANY).map(open_watch).collect();
    wait_for_watchers(&mut client, MANY as i64);
    let bytes_each = (resident_bytes(&server) - resident_before) / MANY as u64;
    eprintln!("{bytes_each} bytes of resident memory for each open watch and its connection");

    let remaining = watches.split_off(MANY / 2);
    watches.into_iter().for_each(StreamingResponse::hangup);
    wait_for_watchers(&mut client, remaining.len() as i64);

    // A write notifies only the watches that match; streams stay open.
    client.put("/many/4", &[("value", "1")]).unwrap();
    let mut unaffected = 0;
    let mut streams = Vec::new();
    for (n, mut watch) in (MANY / 2..MANY).zip(remaining) {
        let interested = match n % 4 {
            0 => n % 10 == 4,
            1 => true,
            2 => false,
            _ => {
                let line = watch.next_line(TIMEOUT).unwrap().expect("the stream continues");
                assert!(String::from_utf8_lossy(&line).contains(r#""key":"/many/4""#));
                streams.push(watch);
                continue;
            }
        };
        if interested {
            let event = String::from_utf8(watch.read_rest(TIMEOUT).unwrap()).unwrap();
            assert!(event.contains(r#""key":"/many/4""#), "{event}");
        } else {
            unaffected += 1;
            streams.push(watch); // still waiting
        }
    }
    assert!(unaffected > 0);
    wait_for_watchers(&mut client, streams.len() as i64);
    streams.into_iter().for_each(StreamingResponse::hangup);
    wait_for_watchers(&mut client, 0);
    let closed = poll(TIMEOUT, || (descriptors(&server) <= descriptors_before + 1).then_some(()));
    assert!(closed.is_some(), "{} descriptors, {descriptors_before} before", descriptors(&server));
}

#[test]
fn polls_that_share_a_subscription_get_only_the_changes_after_their_index() {
    let server = Server::start(&["--http-workers=1"]);
    let addr = server.client_addr();
    let mut client = Client::new(addr);
    let mut write = || {
        let response = client.put("/shared", &[("value", "v")]).unwrap();
        response.header("X-Etcd-Index").unwrap().parse::<u64>().unwrap()
    };
    let index = write();
    let polls = [2, 1, 3].map(|ahead| {
        (ahead, open(addr, &format!("/v2/keys/shared?wait=true&waitIndex={}", index + ahead)))
    });
    assert_eq!([write(), write(), write()], [index + 1, index + 2, index + 3]);
    for (ahead, mut poll) in polls {
        assert_eq!(index_of(&poll.next_line(TIMEOUT).unwrap().unwrap()), index + ahead);
    }
}

#[test]
fn a_poll_of_a_quiet_key_outlasts_a_compaction_and_a_new_role() {
    let server = Server::start(&[]);
    let mut client = Client::new(server.client_addr());
    let mut poll = open(server.client_addr(), "/v2/keys/quiet?wait=true");
    // Revisions 2 to 21. The poll has subscribed long before the last.
    (0..20).for_each(|_| drop(client.put("/busy", &[("value", "v")]).unwrap()));
    for (path, body) in
        [("/v3/kv/compaction", r#"{"revision":21}"#), ("/v3/auth/role/add", r#"{"name":"r"}"#)]
    {
        assert_eq!(client.send(&Request::new("POST", path).body(body)).unwrap().status(), 200);
    }
    client.put("/quiet", &[("value", "v")]).unwrap();
    assert_eq!(index_of(&poll.next_line(TIMEOUT).unwrap().expect("an event")), 22);
}

#[test]
fn a_stalled_stream_catches_up_without_gaps_or_duplicates() {
    const WRITES: u64 = 400;
    // More than the sockets' buffers can hold.
    const VALUE_BYTES: usize = 64 << 10;
    let server = Server::start(&["--mailbox-watch=4"]);
    let addr = server.client_addr();
    let mut client = Client::new(addr);
    let mut stalled = open(addr, "/v2/keys/s?wait=true&recursive=true&stream=true");
    let mut from_later_index =
        open(addr, "/v2/keys/s?wait=true&recursive=true&stream=true&waitIndex=100");
    stalled.limit_receive_buffer();
    from_later_index.limit_receive_buffer();
    wait_for_watchers(&mut client, 2);
    let value = "x".repeat(VALUE_BYTES);
    let write = |client: &mut Client, n: u64| {
        let key = format!("/s/k{n}");
        let response = client.put(&key, &[("value", &value)]).unwrap();
        response.header("X-Etcd-Index").and_then(|index| index.parse::<u64>().ok()).unwrap()
    };
    let mut expected: Vec<u64> = (0..WRITES / 2).map(|n| write(&mut client, n)).collect();
    assert_eq!(watchers(&mut client), 2, "they are behind, and still open");

    // Now both are read while writes continue.
    let (sender, indexes) = mpsc::channel();
    thread::scope(|scope| {
        let write = &write;
        scope.spawn(move || {
            for n in WRITES / 2..WRITES {
                sender.send(write(&mut client, n)).unwrap();
            }
        });
        let next = |watch: &mut StreamingResponse, expected: u64| {
            let line = watch.next_line(TIMEOUT).unwrap().expect("the stream continues");
            assert_eq!(index_of(&line), expected);
        };
        for &index in &expected {
            next(&mut stalled, index);
        }
        for index in indexes {
            expected.push(index);
            next(&mut stalled, index);
        }
        for &index in expected.iter().filter(|index| **index >= 100) {
            next(&mut from_later_index, index);
        }
    });
    let mut client = Client::new(addr);
    let index = write(&mut client, WRITES);
    for mut watch in [stalled, from_later_index] {
        assert_eq!(index_of(&watch.next_line(TIMEOUT).unwrap().unwrap()), index);
        watch.hangup();
    }
    wait_for_watchers(&mut client, 0);
}

#[test]
fn streams_that_are_never_read_do_not_keep_the_history_in_memory() {
    const WRITES: u64 = 300;
    const VALUE_BYTES: usize = 256 << 10;
    const STREAMS: usize = 8;
    let server = Server::start(&[
        "--mailbox-watch=4",
        "--history-bytes-max=2097152",
        "--auto-compaction-retention=0",
    ]);
    let addr = server.client_addr();
    let mut client = Client::new(addr);
    let target = "/v2/keys/s?wait=true&stream=true&waitIndex=2";
    let value = "x".repeat(VALUE_BYTES);
    client.put("/s", &[("value", &value)]).unwrap();
    let streams: Vec<_> = (0..STREAMS).map(|_| open(addr, target)).collect();
    streams.iter().for_each(StreamingResponse::limit_receive_buffer);
    let before = resident_bytes(&server);
    for _ in 0..WRITES {
        assert_eq!(client.put("/s", &[("value", &value)]).unwrap().status(), 200);
    }
    let written = WRITES * VALUE_BYTES as u64;
    let growth = resident_bytes(&server).saturating_sub(before);
    eprintln!(
        "{written} bytes written past {STREAMS} stalled streams: {growth} bytes more resident"
    );
    assert!(growth < written / 2, "{growth} of {written} bytes are kept in memory");
    // Each stream delivers events in order until the next one is no longer in the history.
    for mut stream in streams {
        let mut next = 2;
        while let Ok(Some(line)) = stream.next_line(TIMEOUT) {
            assert_eq!(index_of(&line), next);
            next += 1;
        }
        assert!(next > 2, "it delivered some events");
    }
    wait_for_watchers(&mut client, 0);
}
