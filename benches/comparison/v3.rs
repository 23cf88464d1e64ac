//! The v3 workloads, over gRPC.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use callboard::http::v3::pb::{
    KeyValue,
    etcdserverpb::{
        CompactionRequest, CompactionResponse, Compare, LeaseGrantRequest, LeaseGrantResponse,
        LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse, RangeRequest,
        RangeResponse, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
        WatchResponse,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
        watch_request::RequestUnion,
    },
};
use futures_util::{StreamExt as _, future::join_all, stream};

use super::{
    Bench, KEYS, VALUE_BYTES,
    grpc::{Call, Channel},
    load::{Load, Measurement, Recorder},
    tls::Endpoint,
};
use crate::support::{
    Random, now,
    server::{Program, Server},
};

pub const VALUE: Bytes = Bytes::from_static(&[b'v'; VALUE_BYTES]);
pub const PUT: &str = "/etcdserverpb.KV/Put";
pub const RANGE: &str = "/etcdserverpb.KV/Range";
/// The number of clients that share a connection.
const CLIENTS_PER_CONNECTION: usize = 8;

/// What each client does in a closed loop.
#[derive(Clone, Copy)]
pub enum Op {
    Put,
    /// A put of a value that differs from the previous one.
    Change,
    /// A linearizable read of this many keys.
    Range(usize),
    /// Puts a key if it has not changed since it was read, like an update by the Kubernetes API
    /// server.
    Update,
    /// Renews a lease on a stream.
    KeepAlive,
}

/// A server, and how its clients use it.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub server: &'a Server,
    /// The number of keys that the clients choose from.
    pub keys: usize,
    /// `None` for the listener without TLS.
    pub tls: Option<&'a Endpoint>,
}

impl<'a> Target<'a> {
    /// Writes the default number of keys to `server`.
    pub async fn filled(server: &'a Server) -> Target<'a> {
        fill(server, 0..KEYS).await;
        Target { server, keys: KEYS, tls: None }
    }

    /// Like [`Target::filled`], through a TLS endpoint.
    pub async fn filled_through(server: &'a Server, endpoint: &'a Endpoint) -> Target<'a> {
        fill_through(&endpoint.channel().await, 0..KEYS).await;
        Target::of(server, endpoint)
    }

    /// Uses a TLS endpoint of a server that has the default number of keys.
    pub fn of(server: &'a Server, endpoint: &'a Endpoint) -> Target<'a> {
        Target { server, keys: KEYS, tls: Some(endpoint) }
    }

    pub fn endpoint(self) -> Endpoint {
        self.tls.cloned().unwrap_or_else(|| Endpoint::plain(self.server.address()))
    }

    /// Opens the connections for this many clients.
    pub async fn connect(self, clients: usize) -> Vec<Channel> {
        let (endpoint, mut channels) = (self.endpoint(), Vec::new());
        for _ in 0..clients.div_ceil(CLIENTS_PER_CONNECTION) {
            channels.push(endpoint.channel().await);
        }
        channels
    }

    /// Starts closed-loop clients on new connections.
    pub async fn start(self, clients: usize, op: Op) -> Load {
        self.start_on(&self.connect(clients).await, clients, op)
    }

    /// Starts closed-loop clients on open connections.
    pub fn start_on(self, channels: &[Channel], clients: usize, op: Op) -> Load {
        let (mut load, keys) = (Load::default(), self.keys);
        for client in 0..clients {
            let channel = channels[client % channels.len()].clone();
            load.spawn(async move |recorder| run(&channel, recorder, client, op, keys).await);
        }
        load
    }

    /// Runs closed-loop clients for `time`.
    pub async fn measure(self, clients: usize, op: Op, time: Duration) -> Measurement {
        self.start(clients, op).await.measure(self.server, time).await
    }
}

/// Measures a single member with concurrent clients.
pub async fn throughput(bench: &mut Bench, program: &Program) {
    let server = bench.start(program, &[]);
    let target = Target::filled(&server).await;
    for (name, clients, op) in [
        ("Put, 64 clients", 64, Op::Put),
        ("Put, 1,000 clients", 1000, Op::Put),
        ("Conditional put, 64 clients", 64, Op::Update),
        ("Linearizable get, 64 clients", 64, Op::Range(1)),
        ("Range of 100 keys, 64 clients", 64, Op::Range(100)),
        ("Lease keep-alive, 64 clients", 64, Op::KeepAlive),
    ] {
        bench.results.add_load(name, program, target.measure(clients, op, bench.time).await);
    }
    let events = watches_of_one_key(&server).await.measure(&server, bench.time).await;
    bench.results.add_load("Watch event, 1,000 watches of one key", program, events);
}

/// Measures the peak memory of a member while its keys are overwritten. The default history keeps all
/// of these puts.
pub async fn memory(bench: &mut Bench, program: &Program) {
    let server = bench.start(program, &[]);
    let channel = Channel::open(server.address()).await;
    let puts = stream::iter(0..500_000);
    puts.for_each_concurrent(64, |number| put(&channel, key(number % KEYS), 0)).await;
    let peak = server.peak_resident() as f64 / f64::from(1 << 20);
    bench.results.add_figure("Peak memory during 500,000 puts (MiB)", program, peak);
}

/// Measures a single client that waits for each put.
pub async fn latency(bench: &mut Bench, program: &Program) {
    for (name, size) in [("one member", 1), ("three members", 3)] {
        let server = Server::start_cluster(program, &bench.parent, size, &[]);
        let puts = Target::filled(&server).await.measure(1, Op::Put, bench.time).await;
        let name = format!("Median put latency, one client, {name} (ms)");
        bench.results.add_figure(&name, program, puts.p50_millis);
    }
}

pub fn key(number: usize) -> Bytes {
    format!("/bench/key-{number:08}").into()
}

/// Writes the keys with these numbers.
pub async fn fill(server: &Server, numbers: Range<usize>) {
    fill_through(&Channel::open(server.address()).await, numbers).await;
}

async fn fill_through(channel: &Channel, numbers: Range<usize>) {
    stream::iter(numbers).for_each_concurrent(200, |number| put(channel, key(number), 0)).await;
}

pub async fn put(channel: &Channel, key: Bytes, lease: i64) {
    let request = PutRequest { key, value: VALUE, lease, ..PutRequest::default() };
    let response: PutResponse = channel.call(PUT, &request).await.expect("a put");
    assert!(response.header.is_some_and(|header| header.revision > 1));
}

/// Puts a value that ends with `number`.
pub async fn change(channel: &Channel, key: Bytes, number: u64) {
    let value = [&VALUE[size_of::<u64>()..], &number.to_le_bytes()].concat().into();
    let request = PutRequest { key, value, ..PutRequest::default() };
    channel.call::<PutResponse>(PUT, &request).await.expect("a put");
}

pub async fn compact(channel: &Channel, revision: i64) {
    let request = CompactionRequest { revision, physical: true };
    let response = channel.call::<CompactionResponse>("/etcdserverpb.KV/Compact", &request);
    response.await.expect("a compaction");
}

/// Reads `count` keys starting at key `number`. Returns the revision of the first.
pub async fn range(channel: &Channel, number: usize, count: usize) -> i64 {
    let range_end = if count == 1 { Bytes::new() } else { key(number + count) };
    let request = RangeRequest { key: key(number), range_end, ..RangeRequest::default() };
    let response: RangeResponse = channel.call(RANGE, &request).await.expect("a range");
    assert_eq!(response.kvs.len(), count);
    let first = KeyValue::fields(&response.kvs[0]);
    assert!(first.value == VALUE);
    first.mod_revision
}

/// Grants a lease and returns its ID.
pub async fn grant(channel: &Channel, ttl: i64) -> i64 {
    let request = LeaseGrantRequest { ttl, id: 0 };
    let granted = channel.call::<LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", &request);
    granted.await.expect("a lease").id
}

/// Runs operations in a closed loop until the clients are stopped.
async fn run(channel: &Channel, recorder: &Recorder, client: usize, op: Op, keys: usize) {
    let mut random = Random::new(recorder.seed + client as u64);
    let (mut revision, mut lease) = (None, None);
    while !recorder.is_stopped() {
        let started = now();
        match op {
            Op::Put => put(channel, key(random.below(keys)), 0).await,
            Op::Change => {
                change(channel, key(random.below(keys)), random.below(1 << 30) as u64).await;
            }
            Op::Range(count) => _ = range(channel, random.below(keys - count), count).await,
            Op::Update => {
                revision = Some(match revision {
                    Some(revision) => compare_and_put(channel, key(client), VALUE, revision).await,
                    None => range(channel, client, 1).await,
                });
            }
            Op::KeepAlive => match &mut lease {
                Some(lease) => Lease::renew(lease).await,
                None => lease = Some(Lease::grant(channel).await),
            },
        }
        recorder.record(started);
    }
}

/// Puts a key if it still has this revision. Returns the next one.
pub async fn compare_and_put(channel: &Channel, key: Bytes, value: Bytes, revision: i64) -> i64 {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    let put = PutRequest { key: key.clone(), value, ..PutRequest::default() };
    let get = RangeRequest { key, ..RangeRequest::default() };
    let op = |request| vec![RequestOp { request: Some(request) }];
    let request = TxnRequest {
        compare: vec![compare],
        success: op(Request::RequestPut(put)),
        failure: op(Request::RequestRange(get)),
    };
    let response: TxnResponse =
        channel.call("/etcdserverpb.KV/Txn", &request).await.expect("a transaction");
    assert!(response.succeeded, "the key was modified concurrently");
    response.header.expect("a header").revision
}

struct Lease {
    id: i64,
    stream: Call,
}

impl Lease {
    const TTL: i64 = 600;

    async fn grant(channel: &Channel) -> Lease {
        let stream = channel.start("/etcdserverpb.Lease/LeaseKeepAlive");
        Lease { id: grant(channel, Lease::TTL).await, stream }
    }

    async fn renew(&mut self) {
        self.stream.send(&LeaseKeepAliveRequest { id: self.id }, false);
        let response = self.stream.receive::<LeaseKeepAliveResponse>().await.expect("a renewal");
        assert_eq!(response.map(|response| response.ttl), Some(Lease::TTL));
    }
}

/// Opens a stream with a watch for each key.
pub async fn watch(channel: &Channel, keys: impl Iterator<Item = Bytes>) -> Call {
    let mut stream = channel.start("/etcdserverpb.Watch/Watch");
    for key in keys {
        let create = WatchCreateRequest { key, ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        stream.send(&request, false);
        let created = stream.receive::<WatchResponse>().await.expect("a watch");
        assert!(created.is_some_and(|response| response.created));
    }
    stream
}

/// Starts watches on a single key, spread over a few streams. The key is put again once all watches
/// have seen the previous put.
async fn watches_of_one_key(server: &Server) -> Load {
    const STREAMS: usize = 10;
    const WATCHES_PER_STREAM: usize = 100;
    let channel = Channel::open(server.address()).await;
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        streams.push(watch(&channel, std::iter::repeat_n(key(0), WATCHES_PER_STREAM)).await);
    }
    let mut load = Load::default();
    load.spawn(async move |recorder| {
        while !recorder.is_stopped() {
            let started = now();
            let events = streams.iter_mut().map(async |stream| {
                for _ in 0..WATCHES_PER_STREAM {
                    let response = stream.receive::<WatchResponse>().await.expect("an event");
                    let event = &response.expect("an open stream").events[0];
                    assert!(event.kv.as_ref().is_some_and(|kv| kv.fields().value == VALUE));
                    recorder.record(started);
                }
            });
            tokio::join!(put(&channel, key(0), 0), join_all(events));
        }
    });
    load
}
