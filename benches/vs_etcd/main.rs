//! Compares Callboard with etcd. Both run in turn on the same disk under the same load, and an
//! incorrect response ends the run. The output is the Markdown tables of docs/performance.md.
//!
//! `cargo bench --bench vs_etcd`, with these environment variables:
//! - `ETCD`: the etcd binary (3.4 or 3.5 for the v2 API) to compare with, by default the one on `PATH`. Without
//!   one, only Callboard is measured.
//! - `BENCH_ONLY`: any of `v3`, `v2`, `latency`, `polls`, `handshakes`, `cluster`, `memory`,
//!   `restart`, `kubernetes`, `leases`, `overhead`, `adoption` and `large`, separated by commas
//! - `BENCH_SECONDS`: how long each workload runs in each round (2)
//! - `BENCH_ROUNDS`: how many times each server is started from scratch (3)
//! - `BENCH_KEYS`: the number of keys for `large` (10000000, which needs 6 GB of memory)
//! - `BENCH_OBJECTS`: the number of objects for `kubernetes` (300000)
//! - `BENCH_CHART`: an SVG file to write the chart to
//! - `BENCH_PROGRAM`: the binary to measure, by default the release build
//! - `BENCH_DIR`: the directory for the data, by default the target directory
#![allow(clippy::print_stdout, reason = "a bench prints its results")]

mod adoption;
mod chart;
mod cluster;
mod grpc;
mod kubernetes;
mod large;
mod leases;
mod load;
mod long_polls;
mod overhead;
mod results;
#[path = "../support/mod.rs"]
mod support;
mod tls;
mod v2;
mod v3;

use std::{env, path::PathBuf, time::Duration};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::task::LocalSet;

use results::Results;
use support::{
    is_wanted,
    server::{Program, Server},
    setting,
};

/// The number of keys in all workloads except `large`.
const KEYS: usize = 10_000;
/// The length of each value.
const VALUE_BYTES: usize = 256;

/// The settings and results that all workloads share.
struct Bench {
    /// The directory in which the servers store their data.
    parent: PathBuf,
    /// How long each workload runs in each round.
    time: Duration,
    rounds: usize,
    results: Results,
}

impl Bench {
    /// Starts a single member.
    fn start(&self, program: &Program, flags: &[String]) -> Server {
        Server::start(program, &self.parent, flags)
    }
}

fn main() {
    if !support::is_bench() {
        return;
    }
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("the hard limit");
    let parent = env::var_os("BENCH_DIR").unwrap_or_else(|| env!("CARGO_TARGET_TMPDIR").into());
    let mut bench = Bench {
        parent: parent.into(),
        time: Duration::from_secs(setting("BENCH_SECONDS", 2)),
        rounds: setting("BENCH_ROUNDS", 3) as usize,
        results: Results::default(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(LocalSet::new().run_until(run(&mut bench)));
    bench.results.print();
    if let Some(path) = env::var_os("BENCH_CHART") {
        std::fs::write(path, chart::svg(&bench.results)).expect("the chart is written");
    }
}

async fn run(bench: &mut Bench) {
    let mut programs: Vec<_> = Program::etcd().into_iter().chain([Program::callboard()]).collect();
    for _ in 0..bench.rounds {
        compare(bench, &programs, "v3", v3::throughput).await;
        compare(bench, &programs, "v2", v2::throughput).await;
        compare(bench, &programs, "latency", v3::latency).await;
        compare(bench, &programs, "polls", long_polls::woken).await;
        compare(bench, &programs, "polls", long_polls::parked).await;
        compare(bench, &programs, "handshakes", tls::handshakes).await;
        compare(bench, &programs, "cluster", cluster::throughput).await;
        compare(bench, &programs, "cluster", cluster::failover).await;
        compare(bench, &programs, "restart", cluster::restart).await;
        programs.reverse(); // so that drift in the machine's speed affects both equally
    }
    compare(bench, &programs, "memory", v3::memory).await;
    compare(bench, &programs, "kubernetes", kubernetes::run).await;
    if is_wanted("leases") {
        leases::expire_together(bench).await;
    }
    if is_wanted("overhead") {
        overhead::features(bench).await;
    }
    if let Some(etcd) = Program::etcd().filter(|_| is_wanted("adoption")) {
        for _ in 0..bench.rounds {
            adoption::cluster(bench, &etcd).await;
        }
        adoption::large(bench, &etcd).await;
    }
    if is_wanted("large") {
        large::run(bench, setting("BENCH_KEYS", 10_000_000) as usize).await;
    }
}

/// Runs workloads on each program, if their group is selected.
async fn compare(
    bench: &mut Bench,
    programs: &[Program],
    group: &str,
    workloads: impl AsyncFn(&mut Bench, &Program),
) {
    for program in programs.iter().filter(|_| is_wanted(group)) {
        workloads(bench, program).await;
    }
}
