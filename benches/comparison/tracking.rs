//! The cost of the versions that `callboard track` keeps.

use bytes::Bytes;
use callboard::http::v3::pb::callboardpb::{
    ListTrackedRequest, ListTrackedResponse, TrackRequest, TrackResponse, track_request::Action,
};
use futures_util::{StreamExt as _, stream};

use super::{
    Bench, KEYS,
    grpc::Channel,
    overhead::compare,
    v3::{self, Op, Target},
};
use crate::support::{
    now,
    server::{Program, Server, get},
};

const VERSIONS: usize = 1_000_000;

async fn send(server: &Server, request: &TrackRequest) {
    let channel = Channel::open(server.address()).await;
    channel.call::<TrackResponse>("/callboardpb.Tracking/Track", request).await.expect("tracking");
}

async fn track(server: &Server, prefix: &'static str, versions: usize) {
    let (key, versions_max) = (Bytes::from(prefix), versions as i64);
    send(server, &TrackRequest { key, versions_max, ..TrackRequest::default() }).await;
}

/// Changes each key this many times.
async fn change_all(server: &Server, times: usize) {
    let channel = Channel::open(server.address()).await;
    let change = |number: usize| v3::change(&channel, v3::key(number % KEYS), number as u64);
    stream::iter(0..times * KEYS).for_each_concurrent(200, change).await;
}

/// Compares a member that tracks keys with one that has received the same writes.
pub async fn run(bench: &mut Bench) {
    let program = Program::callboard();
    let (baseline, mut server) = (bench.start(&program, &[]), bench.start(&program, &[]));
    let targets = [Target::filled(&baseline).await, Target::filled(&server).await];
    track(&server, "/other/", 20).await;
    compare(bench, "Put outside a tracked prefix", Op::Change, targets).await;

    for (versions, name) in
        [(10, "Put in a tracked prefix"), (20, "Put at the size limit of the versions")]
    {
        track(&server, "/bench/", versions).await;
        for server in [&baseline, &server] {
            change_all(server, versions).await;
        }
        compare(bench, name, Op::Change, targets).await;
    }

    let limit = TrackRequest { action: Action::Limit.into(), bytes_max: 1 << 30, ..<_>::default() };
    send(&server, &limit).await;
    track(&server, "/bench/", VERSIONS / KEYS).await;
    for server in [&baseline, &server] {
        change_all(server, VERSIONS / KEYS + 1).await;
    }
    compare(bench, "Put with a million kept versions", Op::Change, targets).await;

    let channel = Channel::open(server.address()).await;
    let list = channel.call("/callboardpb.Tracking/ListTracked", &ListTrackedRequest {}).await;
    let list: ListTrackedResponse = list.expect("the tracked prefixes");
    assert_eq!(list.prefixes[0].versions, VERSIONS as i64);
    let mut add = |name: &str, value| {
        bench.results.add_figure(&format!("A million kept versions: {name}"), &program, value);
    };
    add("size (MB)", list.bytes as f64 / 1e6);
    for (name, target) in [
        ("history of a key (ms)", "/kv/bench/key-00000007?history"),
        ("history of a folder that needs a full scan (ms)", "/kv/bench/none/?prefix&history"),
    ] {
        let started = now();
        get(server.address(), target).expect("the history");
        add(name, started.elapsed().as_secs_f64() * 1e3);
    }
    let revision = list.header.expect("a header").revision;
    v3::compact(&channel, revision).await;
    server.snapshot().await;
    server.kill();
    add("restart (s)", server.restart().as_secs_f64());
    add("memory after the restart (MB)", server.resident() as f64 / 1e6);
    let started = now();
    send(&server, &TrackRequest { action: Action::Stop.into(), key: "/bench/".into(), ..limit })
        .await;
    add("discarding them (ms)", started.elapsed().as_secs_f64() * 1e3);
}
