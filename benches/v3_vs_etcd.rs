//! Compares Callboard with etcd through the v3 API, over gRPC. Both run in turn on the same disk
//! under the same load, and every response is checked.
//!
//! `cargo bench --bench v3_vs_etcd`, with these environment variables:
//! - `ETCD`: the etcd binary (3.4 or 3.5) to compare with, by default the one on `PATH`. Without
//!   one, only callboard is measured.
//! - `BENCH_SECONDS`: how long each workload runs in each round (3)
//! - `BENCH_ROUNDS`: how many times each server is started from scratch (3). The table shows
//!   medians.
//! - `BENCH_KEYS`: the number of keys in the large workloads (1000000; 0 skips them)
//! - `BENCH_ONLY`: parts of workload names, separated by commas. Only matching workloads are run.
//! - `BENCH_PROGRAM`: the binary to measure, by default the one from this build
//! - `BENCH_DIR`: the directory for the data, by default the target directory
//!
//! There are 10,000 keys with values of 256 bytes. "CPU" is the CPU time of all the server's
//! threads, user and system: what matters is its ratio to etcd in the same run. "client" is the CPU
//! time of the load generator, which limits the throughput.
//!
//! The results are in docs/performance.md.
#![allow(clippy::print_stdout, reason = "a bench prints its results")]

use std::{cell::Cell, path::Path, rc::Rc, time::Duration};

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
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::{
    sync::Notify,
    task::{JoinHandle, spawn_local},
};

mod support;

use support::{
    Random,
    comparison::{Setup, Table},
    grpc::{Call, Channel},
    is_wanted,
    load::{COLUMNS, LoadStats},
    now,
    server::{Program, Server},
    setting,
};

const KEYS: usize = 10_000;
const VALUE: Bytes = Bytes::from_static(&[b'v'; 256]);
const WATCHES: usize = 1000;
const IDLE_WATCHES: usize = 10_000;
const WATCH_STREAMS: usize = 10;

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";

#[derive(Clone, Copy)]
enum Op {
    Put,
    Get {
        is_serializable: bool,
    },
    /// 100 keys.
    Range,
    /// Puts a key if it has not changed since it was read, like an update by the Kubernetes API
    /// server.
    Update,
    /// Renews a lease on a stream.
    KeepAlive,
}

const GET: Op = Op::Get { is_serializable: false };

/// The name, the number of clients and connections, and what each client does.
type Workload = (&'static str, usize, usize, Op);

const WORKLOADS: [Workload; 8] = [
    ("put, 64 clients", 64, 8, Op::Put),
    ("put, 1,000 clients", 1000, 100, Op::Put),
    ("put, 1 client", 1, 1, Op::Put),
    ("get, 64 clients", 64, 8, GET),
    ("serializable get, 64 clients", 64, 8, Op::Get { is_serializable: true }),
    ("range of 100 keys, 64 clients", 64, 8, Op::Range),
    ("update in a transaction, 64 clients", 64, 8, Op::Update),
    ("lease keep-alive, 64 clients", 64, 8, Op::KeepAlive),
];

fn main() {
    if !support::is_bench() {
        return;
    }
    let setup = Setup::from_environment();
    let mut table = Table::default();
    for program in setup.runs() {
        let mut run = Run { program, time: setup.time, keys: KEYS, table: &mut table };
        setup.block_on(run.all(&setup.parent)).expect("no request fails");
    }
    table.print(&setup.programs);
}

/// One round of a program.
struct Run<'a> {
    program: &'a Program,
    time: Duration,
    /// The number of keys that clients use.
    keys: usize,
    table: &'a mut Table,
}

impl Run<'_> {
    async fn all(&mut self, parent: &Path) -> Result<(), String> {
        self.small(&Server::start(self.program, parent)).await?;
        if is_wanted("3 members") {
            let leader = Server::start_cluster(self.program, parent, 3);
            self.fill(&leader).await?;
            self.measure(&leader, ("3 members: put, 64 clients", 64, 8, Op::Put)).await?;
            self.measure(&leader, ("3 members: put, 1 client", 1, 1, Op::Put)).await?;
            self.measure(&leader, ("3 members: get, 64 clients", 64, 8, GET)).await?;
        }
        self.keys = setting("BENCH_KEYS", 1_000_000) as usize;
        if is_wanted("large") && self.keys > 0 {
            self.large(&Server::start(self.program, parent)).await?;
        }
        Ok(())
    }

    async fn small(&mut self, server: &Server) -> Result<(), String> {
        let channel = self.fill(server).await?;
        for workload in WORKLOADS.into_iter().filter(|workload| is_wanted(workload.0)) {
            self.measure(server, workload).await?;
        }
        if is_wanted("watches") {
            let stats = Rc::new(LoadStats::default());
            let tasks = watches_of_one_key(&channel, &stats).await?;
            let values = stats.measure(server, self.time).await;
            stats.finish(tasks).await;
            self.table.add("1,000 watches of a key: event", &self.program.name, &COLUMNS, values);
            let _idle = watch(&channel, (KEYS..KEYS + IDLE_WATCHES).map(key)).await?;
            self.measure(server, ("put with 10,000 idle watches", 64, 8, Op::Put)).await?;
        }
        Ok(())
    }

    async fn large(&mut self, server: &Server) -> Result<(), String> {
        let channel = self.fill(server).await?;
        self.measure(server, ("large: put, 64 clients", 64, 8, Op::Put)).await?;
        self.measure(server, ("large: get, 64 clients", 64, 8, GET)).await?;
        self.measure(server, ("large: put, 1 client", 1, 1, Op::Put)).await?;
        put(&channel, key(0)).await?;
        let request =
            CompactionRequest { revision: range(&channel, 0, 1, false).await?, physical: false };
        let _: CompactionResponse = channel.call("/etcdserverpb.KV/Compact", &request).await?;
        self.measure(server, ("large: the same, with a compaction", 1, 1, Op::Put)).await?;
        if !self.program.is_etcd() {
            server.request_snapshot();
            self.measure(server, ("large: the same, with a snapshot", 1, 1, Op::Put)).await?;
        }
        Ok(())
    }

    /// Puts all keys, and returns the connection used.
    async fn fill(&self, server: &Server) -> Result<Channel, String> {
        let channel = Channel::open(server.address()).await?;
        let puts = stream::iter(0..self.keys).map(|number| put(&channel, key(number)));
        puts.buffer_unordered(200).try_collect::<()>().await?;
        Ok(channel)
    }

    async fn measure(&mut self, server: &Server, workload: Workload) -> Result<(), String> {
        let (name, clients, connections, op) = workload;
        let (stats, keys) = (Rc::new(LoadStats::default()), self.keys);
        let mut channels = Vec::new();
        for _ in 0..connections {
            channels.push(Channel::open(server.address()).await?);
        }
        let client = |number: usize| {
            let (channel, stats) = (channels[number % connections].clone(), Rc::clone(&stats));
            spawn_local(async move {
                if let Err(error) = run_client(&channel, &stats, number, op, keys).await {
                    stats.record(now(), Err(error));
                }
            })
        };
        let tasks = (0..clients).map(client).collect();
        let values = stats.measure(server, self.time).await;
        stats.finish(tasks).await;
        self.table.add(name, &self.program.name, &COLUMNS, values);
        Ok(())
    }
}

fn key(number: usize) -> Bytes {
    format!("/bench/key-{number:08}").into()
}

async fn put(channel: &Channel, key: Bytes) -> Result<(), String> {
    let request = PutRequest { key, value: VALUE, ..PutRequest::default() };
    let response: PutResponse = channel.call(PUT, &request).await?;
    let revision = response.header.map_or(0, |header| header.revision);
    if revision > 1 { Ok(()) } else { Err(format!("revision {revision} after a put")) }
}

/// Reads `count` keys starting at key `number`. Returns the revision of the first.
async fn range(
    channel: &Channel,
    number: usize,
    count: usize,
    is_serializable: bool,
) -> Result<i64, String> {
    let range_end = if count == 1 { Bytes::new() } else { key(number + count) };
    let serializable = is_serializable;
    let request =
        RangeRequest { key: key(number), range_end, serializable, ..RangeRequest::default() };
    let response: RangeResponse = channel.call(RANGE, &request).await?;
    match response.kvs.first().map(KeyValue::fields) {
        Some(first) if response.kvs.len() == count && first.value == VALUE => {
            Ok(first.mod_revision)
        }
        _ => Err(format!("expected {count} keys, got {}", response.kvs.len())),
    }
}

/// Runs operations in a closed loop until the clients are stopped.
async fn run_client(
    channel: &Channel,
    stats: &LoadStats,
    client: usize,
    op: Op,
    keys: usize,
) -> Result<(), String> {
    let mut random = Random::new(client as u64 + 1);
    let mut revision = match op {
        Op::Update => range(channel, client, 1, false).await?,
        _ => 0,
    };
    let mut lease = match op {
        Op::KeepAlive => Some(Lease::grant(channel).await?),
        _ => None,
    };
    while !stats.is_stopped() {
        let started = now();
        match op {
            Op::Put => put(channel, key(random.below(keys))).await?,
            Op::Get { is_serializable } => {
                range(channel, random.below(keys), 1, is_serializable).await?;
            }
            Op::Range => _ = range(channel, random.below(keys - 100), 100, false).await?,
            Op::Update => revision = update(channel, client, revision).await?,
            Op::KeepAlive => {
                if let Some(lease) = &mut lease {
                    lease.extend().await?;
                }
            }
        }
        if matches!(op, Op::Put | Op::Update) {
            stats.count_write();
        }
        stats.record(started, Ok(()));
    }
    Ok(())
}

/// Puts the client's own key if it still has this revision. Returns the next one.
async fn update(channel: &Channel, client: usize, revision: i64) -> Result<i64, String> {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key(client),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    let put = PutRequest { key: key(client), value: VALUE, ..PutRequest::default() };
    let get = RangeRequest { key: key(client), ..RangeRequest::default() };
    let op = |request| vec![RequestOp { request: Some(request) }];
    let request = TxnRequest {
        compare: vec![compare],
        success: op(Request::RequestPut(put)),
        failure: op(Request::RequestRange(get)),
    };
    let response: TxnResponse = channel.call(TXN, &request).await?;
    let revision = response.header.map_or(0, |header| header.revision);
    if response.succeeded {
        Ok(revision)
    } else {
        Err("the key was modified concurrently".to_owned())
    }
}

struct Lease {
    id: i64,
    stream: Call,
}

impl Lease {
    async fn grant(channel: &Channel) -> Result<Lease, String> {
        let request = LeaseGrantRequest { ttl: 600, id: 0 };
        let granted: LeaseGrantResponse =
            channel.call("/etcdserverpb.Lease/LeaseGrant", &request).await?;
        let stream = channel.start("/etcdserverpb.Lease/LeaseKeepAlive").await?;
        Ok(Lease { id: granted.id, stream })
    }

    async fn extend(&mut self) -> Result<(), String> {
        self.stream.send(&LeaseKeepAliveRequest { id: self.id }, false)?;
        let response: Option<LeaseKeepAliveResponse> = self.stream.receive().await?;
        let ttl = response.map_or(0, |response| response.ttl);
        if ttl == 600 { Ok(()) } else { Err(format!("unexpected TTL {ttl}")) }
    }
}

/// Opens a stream with a watch for each key.
async fn watch(channel: &Channel, keys: impl Iterator<Item = Bytes>) -> Result<Call, String> {
    let mut stream = channel.start("/etcdserverpb.Watch/Watch").await?;
    for key in keys {
        let create = RequestUnion::CreateRequest(WatchCreateRequest {
            key,
            ..WatchCreateRequest::default()
        });
        stream.send(&WatchRequest { request_union: Some(create) }, false)?;
        let created = stream.receive::<WatchResponse>().await?;
        if !created.is_some_and(|response| response.created) {
            return Err("failed to create a watch".to_owned());
        }
    }
    Ok(stream)
}

/// Starts watches on a single key, spread over a few streams. The key is put again once all watches
/// have seen the previous put.
async fn watches_of_one_key(
    channel: &Channel,
    stats: &Rc<LoadStats>,
) -> Result<Vec<JoinHandle<()>>, String> {
    let (put_at, events) = (Rc::new(Cell::new(now())), Rc::new(Cell::new(0)));
    let all_seen = Rc::new(Notify::new());
    let mut tasks = Vec::new();
    for _ in 0..WATCH_STREAMS {
        let mut stream =
            watch(channel, std::iter::repeat_n(key(0), WATCHES / WATCH_STREAMS)).await?;
        let (stats, put_at) = (Rc::clone(stats), Rc::clone(&put_at));
        let (events, all_seen) = (Rc::clone(&events), Rc::clone(&all_seen));
        tasks.push(spawn_local(async move {
            while let Ok(Some(response)) = stream.receive::<WatchResponse>().await {
                for event in &response.events {
                    let is_right = event.kv.as_ref().is_some_and(|kv| kv.fields().value == VALUE);
                    let outcome =
                        if is_right { Ok(()) } else { Err("unexpected event".to_owned()) };
                    stats.record(put_at.get(), outcome);
                    events.set(events.get() + 1);
                }
                if events.get() == WATCHES {
                    all_seen.notify_one();
                }
            }
        }));
    }
    let (channel, stats) = (channel.clone(), Rc::clone(stats));
    let readers: Vec<_> = tasks.iter().map(JoinHandle::abort_handle).collect();
    let putter = spawn_local(async move {
        while !stats.is_stopped() {
            put_at.set(now());
            events.set(0);
            stats.count_write();
            if let Err(error) = put(&channel, key(0)).await {
                stats.record(now(), Err(error));
                break;
            }
            all_seen.notified().await;
        }
        for reader in readers {
            reader.abort();
        }
    });
    Ok(vec![putter])
}
