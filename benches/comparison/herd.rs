//! A thundering herd: one key repeatedly wakes many v2 polls on the leader of three members. The
//! workload measures the latency of unrelated puts meanwhile, and counts elections.

use std::{cell::Cell, net::SocketAddr, rc::Rc, time::Duration};

use futures_util::future::join_all;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    Bench,
    grpc::Channel,
    long_polls::{self, PATH},
    probe::{Probe, try_put},
    results::{HerdRound, number},
    tls::Endpoint,
    v2,
};
use crate::support::{
    http::Connection,
    now,
    server::{Program, Server},
    setting,
};

const POLLS_PER_HTTP2_CONNECTION: usize = 1000;
/// The workload exceeds its time if it needs that for this many wake-ups.
const WAKE_UPS_MIN: usize = 3;
/// How long a wake-up or an election may take.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Measures a herd in which each poller has an HTTP/1.1 connection.
pub async fn http1(bench: &mut Bench, program: &Program) {
    let count = setting("BENCH_POLLERS", long_polls::connections_max().min(18_000)) as usize;
    measure(bench, program, "HTTP/1.1", count, async |herd, address| {
        let connection = long_polls::connect(address, herd.pollers.len()).await;
        herd.pollers.spawn_local(poll_http1(connection, Rc::clone(&herd.progress)));
    })
    .await;
}

/// Measures a herd whose pollers share HTTP/2 connections.
pub async fn http2(bench: &mut Bench, program: &Program) {
    let count = setting("BENCH_HTTP2_POLLERS", 100_000) as usize;
    measure(bench, program, "HTTP/2", count, async |herd, address| {
        let channel = Channel::open(address).await;
        for _ in 0..POLLS_PER_HTTP2_CONNECTION.min(count - herd.pollers.len()) {
            herd.pollers.spawn_local(poll_http2(channel.clone(), Rc::clone(&herd.progress)));
        }
    })
    .await;
}

/// Runs the workload. `connect` adds the pollers of one connection.
async fn measure(
    bench: &mut Bench,
    program: &Program,
    protocol: &str,
    count: usize,
    connect: impl AsyncFn(&mut Herd, SocketAddr),
) {
    let name = format!("{} over {protocol}, {}", number(count as f64), program.name);
    let time = Duration::from_secs(setting("BENCH_HERD_SECONDS", 15));
    let cluster = Server::start_cluster(program, &bench.parent, 3, &[]);
    let (leader, follower) = (cluster.address(), cluster.followers()[0].address());
    let first_term = term(follower).await.expect("a leader");
    let mut writer = Connection::open(leader).await.expect("a connection");
    let mut herd = Herd::default();
    let revision = set(&mut writer).await;
    herd.progress.revision.set(revision);
    while herd.pollers.len() < count {
        connect(&mut herd, leader).await;
    }
    timeout(STALL_TIMEOUT, herd.wait_until_parked(revision)).await.expect("the polls are accepted");

    let probes = join_all([follower, leader].map(Endpoint::plain).map(Probe::start)).await;
    let (started, mut wake_ups) = (now(), 0);
    while started.elapsed() < time || wake_ups < WAKE_UPS_MIN {
        let wake_up = async { herd.wait_until_parked(set(&mut writer).await).await };
        if timeout(STALL_TIMEOUT, wake_up).await.is_err() {
            bench.results.add_note(format!("{name}: a wake-up exceeded {STALL_TIMEOUT:?}."));
            break;
        }
        wake_ups += 1;
    }
    let polls_per_second = (wake_ups * count) as f64 / started.elapsed().as_secs_f64();
    let samples = join_all(probes.into_iter().map(Probe::finish)).await;
    let elections = term(follower).await.map(|term| term - first_term);
    herd.pollers.shutdown().await;
    bench.results.add_herd(&name, HerdRound { wake_ups, polls_per_second, samples, elections });
}

/// Returns the Raft term as soon as a put succeeds, or `None` if the cluster stays unavailable.
async fn term(address: SocketAddr) -> Option<u64> {
    let (channel, started) = (Channel::open(address).await, now());
    while started.elapsed() < STALL_TIMEOUT {
        if let Some(response) = try_put(&channel).await {
            return Some(response.header.expect("a header").raft_term);
        }
        sleep(RETRY_INTERVAL).await;
    }
    None
}

/// Sets the polled key and returns its revision. Server errors, which an election causes, are
/// retried.
async fn set(writer: &mut Connection) -> u64 {
    loop {
        let response = writer.call(&v2::set(PATH)).await.expect("a response");
        let body = writer.body_of(&response);
        if response.status < 500 {
            return v2::check(response.status, body, "set", PATH);
        }
        eprintln!("retrying a set after status {}: {}", response.status, body.escape_ascii());
        sleep(RETRY_INTERVAL).await;
    }
}

/// Clients that poll again as soon as they receive an event.
#[derive(Default)]
struct Herd {
    pollers: JoinSet<()>,
    progress: Rc<Progress>,
}

impl Herd {
    /// Waits until every poller has received `revision`, and the server has accepted its next poll.
    async fn wait_until_parked(&mut self, revision: u64) {
        let progress = &self.progress;
        while progress.revision.get() < revision || progress.parked.get() < self.pollers.len() {
            assert!(self.pollers.try_join_next().is_none(), "a poll has failed");
            sleep(Duration::from_millis(1)).await;
        }
    }
}

/// Counts the pollers that are up to date.
#[derive(Default)]
struct Progress {
    /// The newest revision that a poller has received.
    revision: Cell<u64>,
    /// The number of accepted polls for a change after that revision.
    parked: Cell<usize>,
}

impl Progress {
    fn record_parked(&self, revision: u64) {
        if revision > self.revision.get() {
            self.revision.set(revision);
            self.parked.set(0);
        }
        if revision == self.revision.get() {
            self.parked.update(|parked| parked + 1);
        }
    }
}

async fn poll_http1(mut connection: Connection, progress: Rc<Progress>) {
    let mut revision = progress.revision.get();
    loop {
        let request = v2::get(PATH, &v2::wait_query(revision));
        connection.send(&request).await.expect("an open connection");
        connection.head().await.expect("the response head");
        progress.record_parked(revision);
        let next = v2::receive(&mut connection, "set", PATH).await;
        assert!(next > revision, "an event is repeated");
        revision = next;
    }
}

async fn poll_http2(channel: Channel, progress: Rc<Progress>) {
    let mut revision = progress.revision.get();
    loop {
        let target = format!("/v2/keys{PATH}{}", v2::wait_query(revision));
        let call = channel.get(&target);
        let status = call.status().await.expect("the response head");
        if status == 200 {
            progress.record_parked(revision);
        }
        let body = call.body().await.expect("an event");
        let next = v2::check(status, &body, "set", PATH);
        assert!(next > revision, "an event is repeated");
        revision = next;
    }
}
