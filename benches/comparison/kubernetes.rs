//! A store that is used as the Kubernetes API server uses it: objects of 3 KB, compare-and-put with
//! watchers, paged lists and compaction.

use std::{cell::RefCell, rc::Rc, time::Duration};

use bytes::Bytes;
use callboard::http::v3::pb::etcdserverpb::{
    CompactionRequest, CompactionResponse, RangeRequest, RangeResponse, WatchCreateRequest,
    WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use futures_util::{StreamExt as _, future::join_all, stream};
use tokio::{task::spawn_local, time::sleep};

use super::{
    Bench,
    grpc::Channel,
    load::Load,
    v3::{RANGE, compare_and_put},
};
use crate::support::{
    Random, now,
    server::{Program, Server},
    setting,
    stats::median,
};

const OBJECT_BYTES: usize = 3000;
const CLIENTS: usize = 64;
const UPDATES: usize = 100_000;
/// In a virtual machine, the first use of free memory can make one restart several times slower.
const RESTARTS: usize = 5;
const PAGE_KEYS: i64 = 500;
/// The end of the range of all objects.
const END: &str = "/registry/pods0";

/// The objects, and the revision of each.
#[derive(Clone)]
struct Objects {
    channel: Channel,
    value: Bytes,
    revisions: Rc<RefCell<Vec<i64>>>,
}

fn key(number: usize) -> Bytes {
    format!("/registry/pods/namespace-{:04}/pod-{number:08}", number / 3000).into()
}

impl Objects {
    async fn write(&self, number: usize) {
        let before = self.revisions.borrow()[number];
        let after = compare_and_put(&self.channel, key(number), self.value.clone(), before).await;
        self.revisions.borrow_mut()[number] = after;
    }

    /// Starts clients that update random objects, each its own share of them.
    fn update(&self) -> Load {
        let mut load = Load::default();
        for client in 0..CLIENTS {
            let objects = self.clone();
            load.spawn(async move |recorder| {
                let share = objects.revisions.borrow().len() / CLIENTS;
                let mut random = Random::new(recorder.seed + client as u64);
                while !recorder.is_stopped() {
                    let started = now();
                    objects.write(random.below(share) * CLIENTS + client).await;
                    recorder.record(started);
                }
            });
        }
        load
    }

    async fn page(&self, key: Bytes, revision: i64, limit: i64) -> RangeResponse {
        let request =
            RangeRequest { key, range_end: END.into(), revision, limit, ..RangeRequest::default() };
        self.channel.call(RANGE, &request).await.expect("a page")
    }

    async fn revision(&self) -> i64 {
        self.page(key(0), 0, 1).await.header.expect("a header").revision
    }

    /// Lists all objects in pages at one revision. Returns the time of each page in milliseconds.
    async fn list(&self, revision: i64) -> Vec<f64> {
        let (mut from, mut count, mut millis) = (key(0), 0, Vec::new());
        loop {
            let started = now();
            let page = self.page(from, revision, PAGE_KEYS).await;
            millis.push(started.elapsed().as_secs_f64() * 1e3);
            count += page.kvs.len();
            if !page.more {
                assert_eq!(count, self.revisions.borrow().len());
                return millis;
            }
            from = [page.kvs.last().expect("a key").key(), b"\0"].concat().into();
        }
    }
}

/// Follows all objects with their previous values, as an API server's cache does.
async fn watch(server: &Server) -> tokio::task::JoinHandle<()> {
    let channel = Channel::open(server.address()).await;
    let mut events = channel.start("/etcdserverpb.Watch/Watch");
    let create = WatchCreateRequest {
        key: key(0),
        range_end: END.into(),
        prev_kv: true,
        ..Default::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    events.send(&request, false);
    spawn_local(async move {
        while let Some(response) = events.receive::<WatchResponse>().await.expect("events") {
            assert!(!response.canceled);
        }
    })
}

/// Measures one member with `BENCH_OBJECTS` objects.
pub async fn run(bench: &mut Bench, program: &Program) {
    let count = setting("BENCH_OBJECTS", 300_000) as usize;
    let quota = (8 << 30).max(2 * count * OBJECT_BYTES);
    let mut server = bench.start(program, &[format!("--quota-backend-bytes={quota}")]);
    let mut random = Random::new(1);
    let objects = Objects {
        channel: Channel::open(server.address()).await,
        value: (0..OBJECT_BYTES).map(|_| random.below(256) as u8).collect(),
        revisions: Rc::new(RefCell::new(vec![0; count])),
    };
    stream::iter(0..count).for_each_concurrent(200, |number| objects.write(number)).await;
    let filled = objects.revision().await;

    let watchers = join_all([(); 3].map(|()| watch(&server))).await;
    let updated = async {
        while objects.revision().await < filled + UPDATES as i64 {
            sleep(Duration::from_millis(50)).await;
        }
    };
    let (updates, ()) = objects.update().measure_during(&server, updated).await;
    bench.results.add_load("Kubernetes: update with three watchers, 64 clients", program, updates);
    assert!(watchers.iter().all(|watcher| !watcher.is_finished()), "a watch has ended");
    watchers.iter().for_each(tokio::task::JoinHandle::abort);

    let mut figures = Vec::new();
    let current = objects.list(objects.revision().await).await;
    figures.push(("list in pages of 500 (s)", current.iter().sum::<f64>() / 1e3));
    figures.push(("median page (ms)", median(&current)));
    let older = objects.list(filled).await;
    figures.push(("median page, 100,000 writes later (ms)", median(&older)));
    figures.push(("first such page (ms)", older[0]));
    let compaction = CompactionRequest { revision: filled, physical: true };
    let compacted =
        objects.channel.call::<CompactionResponse>("/etcdserverpb.KV/Compact", &compaction);
    compacted.await.expect("a compaction");
    if !program.is_etcd() {
        let (updates, seconds) = objects.update().measure_during(&server, server.snapshot()).await;
        figures.push(("snapshot while updates saturate the machine (s)", seconds));
        figures.push(("update p99 meanwhile (ms)", updates.p99_millis));
        // Otherwise the restart would have almost no log to replay.
        stream::iter(0..UPDATES.min(count))
            .for_each_concurrent(200, |number| objects.write(number))
            .await;
    }
    figures.push(("peak memory (GiB)", server.peak_resident() as f64 / f64::from(1 << 30)));
    figures.push(("disk space (GiB)", server.disk_bytes() as f64 / f64::from(1 << 30)));
    let (seconds, cpu): (Vec<_>, Vec<_>) = (0..RESTARTS)
        .map(|_| {
            server.kill();
            (server.restart().as_secs_f64(), server.cpu())
        })
        .unzip();
    figures.push(("restart after `kill -9` (s)", median(&seconds)));
    figures.push(("CPU for that restart (s)", median(&cpu)));
    for (name, value) in figures {
        bench.results.add_figure(&format!("Kubernetes: {name}"), program, value);
    }
}
