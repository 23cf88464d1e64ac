//! Repeatedly kills the server with SIGKILL under load. After each restart, every acknowledged
//! write must exist exactly once, with its index, TTL and history event, and an unacknowledged
//! write must be applied completely or not at all. Meanwhile the server rotates log segments, saves
//! snapshots and deletes old segments.
//!
//! `CALLBOARD_KILLS=1000` sets the number of kills, `CALLBOARD_SEED` the random load.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc;
use std::{env, fs, thread};

use test_support::{
    clock::{pause, poll},
    http::{Client, Request, Response, TIMEOUT},
    json::Json,
    matrix::few_or_all,
    random::Random,
    server::Server,
};

/// Default number of kills.
const KILLS: u64 = 20;
const WORKERS: u64 = 4;
/// Number of keys that each worker overwrites repeatedly.
const KEYS: u64 = 8;
/// Maximum number of keys per worker, so that long runs do not slow down.
const KEYS_MAX: usize = 60;
/// Maximum number of acknowledged writes between two kills.
const WRITES_MAX: u64 = 240;

fn env_number(name: &str, default: u64) -> u64 {
    env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// The expected state of a key.
#[derive(Clone, Debug, PartialEq)]
struct KeyState {
    value: String,
    index: u64,
    expiration: Option<String>,
}

/// A write of a worker.
#[derive(Clone, Debug)]
enum Op {
    Put {
        key: String,
        value: String,
        ttl: Option<&'static str>,
    },
    Delete {
        key: String,
    },
    /// Creates an in-order key below the worker's queue.
    Post {
        value: String,
    },
}

/// A client that writes its own keys sequentially on one connection.
struct Worker {
    name: u64,
    random: Random,
    sequence: u64,
    keys: BTreeMap<String, KeyState>,
    /// The write that had no response when the server was killed.
    in_flight: Option<Op>,
    /// The indexes of all acknowledged writes, and the writes since the last restart, to be looked
    /// up in the history.
    indexes: Vec<u64>,
    recent_writes: Vec<(String, KeyState)>,
}

fn key_state(node: &Json) -> (String, KeyState) {
    let text = |name| node.get(name).and_then(Json::as_str).map(str::to_owned);
    let index = node.get("modifiedIndex").and_then(Json::as_i64).expect("an index");
    let key = text("key").expect("a key");
    let value = text("value").unwrap_or_default();
    (key, KeyState { value, index: index as u64, expiration: text("expiration") })
}

fn node(response: &Response) -> Json {
    let text = response.text();
    let json = Json::parse(text.trim_end()).unwrap_or_else(|| panic!("no JSON: {text}"));
    json.get("node").unwrap_or_else(|| panic!("no node: {text}")).clone()
}

/// Collects all keys below a node.
fn collect_keys(node: &Json, found: &mut BTreeMap<String, KeyState>) {
    match node.get("nodes") {
        Some(Json::Array(nodes)) => nodes.iter().for_each(|node| collect_keys(node, found)),
        _ if node.get("dir").is_some() => {}
        _ => assert!(
            found.insert(key_state(node).0, key_state(node).1).is_none(),
            "a key listed twice"
        ),
    }
}

impl Worker {
    fn new(name: u64, seed: u64) -> Worker {
        let random = Random(seed.wrapping_mul(1_000_003) + name);
        let (keys, in_flight) = (BTreeMap::new(), None);
        let (indexes, recent_writes) = (Vec::new(), Vec::new());
        Worker { name, random, sequence: 0, keys, in_flight, indexes, recent_writes }
    }

    fn directory(&self) -> String {
        format!("/w{}", self.name)
    }

    fn next_write(&mut self) -> Op {
        self.sequence += 1;
        let (directory, sequence) = (self.directory(), self.sequence);
        let queue = format!("{directory}/queue/");
        if self.keys.len() > KEYS_MAX
            && let Some(key) = self.keys.keys().find(|key| key.starts_with(&queue))
        {
            return Op::Delete { key: key.clone() }; // deletes the oldest entry of the queue
        }
        let value = format!("{sequence}-{}", "x".repeat(self.random.below(4000) as usize));
        let key = format!("{directory}/d{}/k{}", sequence % 3, self.random.below(KEYS));
        match self.random.below(10) {
            0 | 1 => Op::Post { value },
            2 | 3 if self.keys.contains_key(&key) => Op::Delete { key },
            4 => Op::Put { key, value, ttl: Some("5000") },
            _ => Op::Put { key, value, ttl: None },
        }
    }

    fn request(&self, op: &Op) -> Request {
        let request = |method, key: &str| Request::new(method, &format!("/v2/keys{key}"));
        match op {
            Op::Put { key, value, ttl: Some(ttl) } => {
                request("PUT", key).form(&[("value", value), ("ttl", ttl)])
            }
            Op::Put { key, value, ttl: None } => request("PUT", key).form(&[("value", value)]),
            Op::Delete { key } => request("DELETE", key),
            Op::Post { value } => {
                request("POST", &format!("{}/queue", self.directory())).form(&[("value", value)])
            }
        }
    }

    /// Writes until the server is killed, and reports each response.
    fn work(&mut self, server: std::net::SocketAddr, responded: &mpsc::Sender<()>) {
        let mut client = Client::new(server);
        loop {
            let op = self.next_write();
            self.in_flight = Some(op.clone());
            let Ok(response) = client.send(&self.request(&op)) else { return };
            self.in_flight = None;
            let status = response.status();
            assert!(matches!(status, 200 | 201), "{op:?}: {status} {}", response.text());
            let (key, state) = key_state(&node(&response));
            self.indexes.push(state.index);
            if let Op::Delete { key } = &op {
                self.keys.remove(key);
            } else {
                self.recent_writes.push((key.clone(), state.clone()));
                self.keys.insert(key, state);
            }
            _ = responded.send(()); // fails when the server was killed and the counter has stopped
        }
    }

    /// Compares the data after a restart with the acknowledged writes.
    fn check(&mut self, client: &mut Client) {
        let response = client.get(&format!("/v2/keys{}?recursive=true", self.directory())).unwrap();
        let mut found = BTreeMap::new();
        if response.status() == 200 {
            collect_keys(&node(&response), &mut found);
        }
        if found != self.keys
            && let Some(op) = self.in_flight.take()
        {
            self.accept_in_flight(&op, &found);
        }
        self.in_flight = None;
        let lost: Vec<_> = self.keys.iter().filter(|(k, v)| found.get(*k) != Some(v)).collect();
        let extra: Vec<_> = found.keys().filter(|key| !self.keys.contains_key(*key)).collect();
        assert!(lost.is_empty() && extra.is_empty(), "lost or changed: {lost:?}\nextra: {extra:?}");
        for (key, state) in self.recent_writes.split_off(self.recent_writes.len().saturating_sub(3))
        {
            let target = format!("/v2/keys{key}?wait=true&waitIndex={}", state.index);
            assert_eq!(key_state(&node(&client.get(&target).unwrap())), (key, state), "in history");
        }
        self.recent_writes.clear();
    }

    /// Accepts the write without a response if it was executed.
    fn accept_in_flight(&mut self, op: &Op, found: &BTreeMap<String, KeyState>) {
        let queue = format!("{}/queue/", self.directory());
        let new = match op {
            Op::Delete { key } => {
                self.keys.remove(key);
                return;
            }
            Op::Put { key, value, ttl } => found.get_key_value(key).filter(|(_, state)| {
                state.value == *value && state.expiration.is_some() == ttl.is_some()
            }),
            Op::Post { value } => {
                found.iter().find(|(key, state)| key.starts_with(&queue) && state.value == *value)
            }
        };
        if let Some((key, state)) = new {
            let last = self.indexes.last().copied().unwrap_or_default();
            assert!(state.index > last, "{op:?} was sent after {last}, but is {}", state.index);
            self.indexes.push(state.index);
            self.keys.insert(key.clone(), state.clone());
        }
    }
}

#[test]
fn acknowledged_writes_survive_kills() {
    let kills = env_number("CALLBOARD_KILLS", few_or_all(KILLS, 2 * KILLS));
    let seed = env_number("CALLBOARD_SEED", 1);
    eprintln!("CALLBOARD_SEED={seed} CALLBOARD_KILLS={kills}");
    let mut random = Random(seed);
    let mut server = Server::start(&[
        "--wal-segment-bytes=1048576",
        "--snapshot-wal-bytes-min=200000",
        "--snapshot-wal-ratio-percent=20",
        "--max-snapshots=2",
    ]);
    let addr = server.client_addr();
    let mut workers: Vec<_> = (0..WORKERS).map(|name| Worker::new(name, seed)).collect();
    for kill in 0..kills {
        let writes = 1 + random.below(WRITES_MAX);
        let (responded, responses) = mpsc::channel();
        thread::scope(|scope| {
            for worker in &mut workers {
                let responded = responded.clone();
                scope.spawn(move || worker.work(addr, &responded));
            }
            for _ in 0..writes {
                if responses.recv_timeout(TIMEOUT).is_err() {
                    break; // the workers report the reason when they are joined
                }
            }
            server.kill();
        });
        for _ in 0..if kill % 3 == 0 { 1 + random.below(2) } else { 0 } {
            server.spawn(); // killed during startup
            (0..random.below(6)).for_each(|_| pause());
            server.kill();
        }
        server.spawn();
        server.wait_ready();
        let mut client = Client::new(addr);
        for worker in &mut workers {
            worker.check(&mut client);
        }
        let last = workers.iter().filter_map(|worker| worker.indexes.last()).max();
        let index = client.get("/v2/keys/").unwrap();
        let index: Option<u64> = index.header("X-Etcd-Index").and_then(|index| index.parse().ok());
        assert!(index.as_ref() >= last, "the index fell from {last:?} to {index:?}");
    }
    let indexes: Vec<u64> = workers.iter().flat_map(|worker| worker.indexes.clone()).collect();
    let different: BTreeSet<u64> = indexes.iter().copied().collect();
    assert_eq!(different.len(), indexes.len(), "two writes have the same index");
    let log = server.log();
    let count = |text: &str| log.matches(text).count();
    let segments = fs::read_dir(server.data_dir().join("member/wal")).unwrap();
    let segments = segments.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let first_segment = segments.filter(|name| name.contains(".wal")).min().unwrap_or_default();
    eprintln!(
        "{kills} kills, {} acknowledged writes, {} snapshots, {} torn tails, log begins with {first_segment}",
        indexes.len(),
        count("saved snapshot"),
        count("torn write"),
    );
    if kills >= KILLS {
        assert!(count("saved snapshot") > 0, "no snapshot was taken");
        assert!(!first_segment.starts_with("0000000000000000-"), "no segment was released");
    }
}

/// A key with a TTL expires in time, however often the server is killed in between.
#[test]
fn ttls_continue_across_restarts() {
    let mut server = Server::start(&[]);
    let mut client = Client::new(server.client_addr());
    let put = client.put("/short/a", &[("value", "1"), ("ttl", "2")]).unwrap();
    let index = key_state(&node(&put)).1.index;
    client.put("/dir/b", &[("value", "1")]).unwrap();
    let dir_ttl = [("dir", "true"), ("ttl", "2"), ("prevExist", "true")];
    let put = client.put("/dir", &dir_ttl).unwrap();
    let dir_index = node(&put).get("modifiedIndex").and_then(Json::as_i64).expect("an index");
    client.put("/long", &[("value", "1"), ("ttl", "1000")]).unwrap();
    for _ in 0..3 {
        server.restart();
    }
    let mut client = Client::new(server.client_addr());
    for key in ["/short/a", "/dir"] {
        let expired = poll(TIMEOUT, || {
            let response = client.get(&format!("/v2/keys{key}")).unwrap();
            (response.status() == 404).then_some(())
        });
        assert!(expired.is_some(), "{key} does not expire");
    }
    assert_eq!(client.get("/v2/keys/long").unwrap().status(), 200);
    server.restart();
    let mut client = Client::new(server.client_addr());
    for (key, after) in [("/short/a", index), ("/dir/b", dir_index as u64)] {
        let target = format!("/v2/keys{key}?wait=true&waitIndex={}", after + 1);
        let event = client.get(&target).unwrap().text();
        assert!(event.contains(r#""action":"expire""#), "{key}: {event}");
    }
}
