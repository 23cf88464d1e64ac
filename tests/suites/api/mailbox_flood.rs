//! Floods a server whose mailboxes hold one request each. Rejected requests get an error at once
//! and change nothing, accepted ones are served, ticks are not lost, and afterwards the server
//! works as before.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use test_support::{
    bursts::during_bursts,
    clock::Deadline,
    http::{Client, Request, Response, StreamingResponse, TIMEOUT},
    json::Json,
    server::Server,
};

const WRITERS: usize = 24;
const WATCHERS: usize = 6;

/// Results of one client of the flood.
#[derive(Debug, Default)]
struct Tally {
    written: BTreeSet<String>,
    rejected: u64,
    read: u64,
    events: u64,
}

/// Checks v2's error for a full mailbox, which says when to retry.
fn assert_busy(response: &Response) {
    let text = response.text();
    assert_eq!(response.status(), 503, "{text}");
    assert_eq!(response.header("Retry-After"), Some("1"), "{text}");
    assert_eq!(response.header("Content-Type"), Some("application/json"));
    let expected = concat!(
        r#"{"errorCode":300,"message":"Raft Internal Error","#,
        r#""cause":"etcdserver: too many requests","index":0}"#,
        "\n"
    );
    assert_eq!(text, expected);
}

/// Writes each of its own keys once, and reads it. On a busy machine the flood consists of few
/// requests, so the first writer continues until a read has succeeded.
fn write(addr: SocketAddr, writer: usize, stop: &AtomicBool) -> Tally {
    let mut client = Client::new(addr);
    let mut tally = Tally::default();
    let deadline = Deadline::after(TIMEOUT);
    for n in 0.. {
        let must_continue = writer == 0 && tally.read == 0 && deadline.left().is_some();
        if stop.load(Ordering::Relaxed) && !must_continue {
            break;
        }
        let key = format!("/flood/{writer}-{n}");
        let response = client.put(&key, &[("value", &n.to_string())]).unwrap();
        if response.status() != 201 {
            assert_busy(&response);
            tally.rejected += 1;
            continue;
        }
        let response = client.get(&format!("/v2/keys{key}?quorum=true")).unwrap();
        if response.status() == 200 {
            assert!(response.text().contains(&format!(r#""value":"{n}""#)), "{}", response.text());
            tally.read += 1;
        } else {
            assert_busy(&response);
            tally.rejected += 1;
        }
        tally.written.insert(key);
    }
    tally
}

/// Repeatedly starts a watch, writes its key and receives the event. The first watcher continues
/// until it has received one.
fn watch(addr: SocketAddr, watcher: usize, stop: &AtomicBool) -> Tally {
    let mut client = Client::new(addr);
    let mut tally = Tally::default();
    let deadline = Deadline::after(TIMEOUT);
    for n in 0.. {
        let must_continue = watcher == 0 && tally.events == 0 && deadline.left().is_some();
        if stop.load(Ordering::Relaxed) && !must_continue {
            break;
        }
        let key = format!("/flood/watched-{watcher}-{n}");
        let request = Request::new("GET", &format!("/v2/keys{key}?wait=true"));
        let mut watch = StreamingResponse::open(addr, &request, TIMEOUT).unwrap();
        if watch.head.status != 200 {
            let (head, body) = (watch.head.clone(), watch.read_rest(TIMEOUT).unwrap());
            assert_busy(&Response { head, body });
            tally.rejected += 1;
            continue;
        }
        let deadline = Deadline::after(TIMEOUT);
        loop {
            let response = client.put(&key, &[("value", "v")]).unwrap();
            if response.status() == 201 {
                break;
            }
            assert_busy(&response);
            tally.rejected += 1;
            assert!(deadline.left().is_some(), "no write accepted for {TIMEOUT:?}");
        }
        let event = watch.read_rest(TIMEOUT).unwrap();
        let event = String::from_utf8(event).unwrap();
        assert!(event.contains(&format!(r#""key":"{key}","value":"v""#)), "event: {event}");
        tally.written.insert(key);
        tally.events += 1;
    }
    tally
}

/// Returns a metric of each mailbox.
fn mailbox_metric(page: &str, name: &str) -> Vec<(String, u64)> {
    let prefix = format!("{name}{{mailbox=\"");
    let lines = page.lines().filter_map(|line| line.strip_prefix(&prefix)?.split_once("\"} "));
    lines.map(|(mailbox, value)| (mailbox.to_owned(), value.parse().unwrap())).collect()
}

fn keys_in(response: &Response) -> BTreeSet<String> {
    let json = Json::parse(response.text().trim_end()).unwrap();
    let Some(Json::Array(nodes)) = json.get("node").and_then(|node| node.get("nodes")) else {
        return BTreeSet::new();
    };
    nodes.iter().map(|node| node.get("key").and_then(Json::as_str).unwrap().to_owned()).collect()
}

#[test]
fn a_flood_of_writes_rejects_no_other_request() {
    let server = Server::start(&["--mailbox-raft-node=1", "--mailbox-store=1"]);
    let (addr, mut client) = (server.client_addr(), server.client());
    let heartbeat = Request::new("PUT", "/kv/services/web/a?ttl=600").body("127.0.0.1:80");
    assert_eq!(client.send(&heartbeat).unwrap().status(), 201);
    let others = [
        heartbeat,
        Request::new("GET", "/kv/services/web/a"),
        Request::new("GET", "/v2/keys/services/web/a?quorum=true"),
        Request::new("GET", "/services/web"),
        Request::new("GET", "/health"),
        Request::new("POST", "/v3/lease/grant").body(r#"{"TTL":600}"#),
        Request::new("POST", "/v3/lease/leases").body("{}"),
    ];
    let send_until_overload = |request: &Request| {
        let (mut client, deadline) = (Client::new(addr), Deadline::after(TIMEOUT));
        loop {
            for _ in 0..10 {
                let response = client.send(request).unwrap();
                assert!(response.status() < 300, "{request:?}: {}", response.text());
            }
            let page = client.get("/metrics").unwrap().text();
            let rejected = mailbox_metric(&page, "callboard_mailbox_rejected_total");
            if rejected.iter().any(|(name, count)| name == "raft-node" && *count > 200) {
                return;
            }
            assert!(deadline.left().is_some(), "the writes do not fill the mailbox");
        }
    };
    during_bursts(addr, || {
        thread::scope(|scope| {
            for request in &others {
                scope.spawn(|| send_until_overload(request));
            }
        });
    });
}

#[test]
fn a_flood_through_mailboxes_of_size_one_loses_nothing() {
    let flags = ["raft-node", "wal-writer", "apply", "store", "snapshotter", "watch"];
    let flags = flags.map(|name| format!("--mailbox-{name}=1"));
    let mut server = Server::start(&flags.each_ref().map(String::as_str));
    let addr = server.client_addr();
    let mut client = Client::new(addr);
    let put = client.put("/ends", &[("value", "1"), ("ttl", "2")]).unwrap();
    let term = put.header("X-Raft-Term").expect("a term").to_owned();
    let index: u64 = put.header("X-Etcd-Index").and_then(|index| index.parse().ok()).unwrap();
    let expiry = format!("/v2/keys/ends?wait=true&waitIndex={}", index + 1);
    let expiry = Request::new("GET", &expiry);
    let mut expiry = StreamingResponse::open(addr, &expiry, TIMEOUT).unwrap();
    assert_eq!(expiry.head.status, 200);

    let stop = AtomicBool::new(false);
    let tallies: Vec<Tally> = thread::scope(|scope| {
        let stop = &stop;
        let writers = (0..WRITERS).map(|n| scope.spawn(move || write(addr, n, stop)));
        let watchers = (0..WATCHERS).map(|n| scope.spawn(move || watch(addr, n, stop)));
        let clients: Vec<_> = writers.collect::<Vec<_>>().into_iter().chain(watchers).collect();
        // The flood continues until the key with a TTL has expired: that needs Store ticks and a
        // proposal of its own while all mailboxes are full. Meanwhile no mailbox exceeds its limit.
        let depths = scope.spawn(move || {
            let mut client = Client::new(addr);
            while !stop.load(Ordering::Relaxed) {
                let page = client.get("/metrics").unwrap().text();
                let depths = mailbox_metric(&page, "callboard_mailbox_depth");
                // Entries that are in the log already still commit, among them the Store's own.
                let limit = |name: &str| if name == "apply" { WRITERS + WATCHERS + 2 } else { 1 };
                let are_bounded = depths.iter().all(|(name, n)| *n <= limit(name) as u64);
                assert!(depths.len() >= 4 && are_bounded, "{depths:?}");
            }
        });
        let event = expiry.read_rest(TIMEOUT);
        stop.store(true, Ordering::Relaxed);
        let event = String::from_utf8(event.expect("an event in time")).unwrap();
        assert!(event.starts_with(r#"{"action":"expire""#), "{event}");
        depths.join().unwrap();
        clients.into_iter().map(|player| player.join().unwrap()).collect()
    });

    let page = client.get("/metrics").unwrap().text();
    let by_mailbox = mailbox_metric(&page, "callboard_mailbox_rejected_total");
    let rejected: u64 = tallies.iter().map(|tally| tally.rejected).sum();
    let counted: u64 = by_mailbox
        .iter()
        .filter(|(mailbox, _)| ["raft-node", "store"].contains(&mailbox.as_str()))
        .map(|(_, count)| count)
        .sum();
    assert!(rejected > 0, "no request was refused, so there was no flood");
    assert_eq!(counted, rejected, "each rejection is counted: {by_mailbox:?}");
    let response = client.get("/v2/keys/flood").unwrap();
    let written: BTreeSet<String> = tallies.iter().flat_map(|t| t.written.clone()).collect();
    assert_eq!(keys_in(&response), written, "what was acknowledged, and nothing else");
    assert_eq!(response.header("X-Raft-Term"), Some(&*term), "the leader has not changed");
    let sum = |count: fn(&Tally) -> u64| tallies.iter().map(count).sum::<u64>();
    let (read, events) = (sum(|t| t.read), sum(|t| t.events));
    eprintln!("{} written, {rejected} refused, {read} read, {events} watches", written.len());
    assert!(read > 0 && events > 0);

    for n in 0..50 {
        let response = client.put("/calm", &[("value", &n.to_string())]).unwrap();
        assert!(
            matches!(response.status(), 200 | 201),
            "the server works as before: {}",
            response.text()
        );
    }
    server.restart();
    let response = Client::new(addr).get("/v2/keys/flood").unwrap();
    assert_eq!(keys_in(&response), written, "also after a restart");
}
