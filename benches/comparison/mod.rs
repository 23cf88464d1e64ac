//! Selects the workloads, and runs them on each server.

mod adoption;
mod chart;
mod clients;
mod cluster;
mod columns;
mod configuration;
mod consul;
mod fleet;
mod floor;
mod folder;
mod follow;
mod grpc;
mod herd;
mod hpack;
mod http2;
mod idle;
mod kubernetes;
mod large;
mod leases;
mod load;
mod long_polls;
mod mailboxes;
mod named;
mod operations;
mod overhead;
mod poll_cost;
mod probe;
mod proxy;
mod reconnect;
mod replicas;
mod results;
mod rolling;
mod side_by_side;
mod tls;
mod tracking;
mod trials;
mod users;
mod v2;
mod v3;

use std::{env, path::PathBuf, time::Duration};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::support::{
    self, is_wanted,
    server::{Program, Server},
    setting,
};
use consul::Consul;
use folder::PollKind;
use load::block_on;
use results::Results;

/// The number of keys in all workloads except `large`.
const KEYS: usize = 10_000;
/// The length of each value.
const VALUE_BYTES: usize = 256;
/// The time of an election is random, so its median needs more rounds.
const RESTART_ROUNDS_MIN: usize = 9;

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

pub fn main() {
    floor::serve_if_requested().expect("the floor serves");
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
    if cfg!(debug_assertions) {
        let note = "The clients and the floor are not optimized in this build; use `cargo bench`.";
        bench.results.add_note(note.to_owned());
    }
    block_on(run(&mut bench));
    bench.results.print();
    if let Some(path) = env::var_os("BENCH_CHART") {
        std::fs::write(path, chart::svg(&bench.results)).expect("the chart is written");
    }
}

async fn run(bench: &mut Bench) {
    let etcd = find_server(bench, "etcd", Program::etcd);
    let has_polls = is_wanted("polls-woken");
    let needs_consul = has_polls || follow::is_selected(PollKind::Consul);
    let consul = if needs_consul { find_server(bench, "consul", Consul::find) } else { None };
    let mut programs: Vec<_> = etcd.iter().cloned().chain([Program::callboard()]).collect();
    compare_releases(bench, etcd.as_ref()).await;
    for _ in 0..bench.rounds {
        compare(bench, &programs, "v3", v3::throughput).await;
        compare(bench, &programs, "v2", v2::throughput).await;
        compare(bench, &programs, "latency", v3::latency).await;
        compare(bench, &programs, "polls-woken", long_polls::woken).await;
        if has_polls && is_compared("floor") {
            long_polls::woken_floor(bench).await;
        }
        if has_polls && let Some(consul) = &consul {
            long_polls::woken_consul(bench, consul).await;
        }
        compare(bench, &programs, "polls-parked", long_polls::parked).await;
        follow::run(bench, &programs, consul.as_ref()).await;
        compare(bench, &programs, "herd-http1", herd::http1).await;
        compare(bench, &[Program::callboard()], "herd-http2", herd::http2).await;
        compare(bench, &programs, "handshakes", tls::handshakes).await;
        compare(bench, &programs, "cluster", cluster::throughput).await;
        compare(bench, &programs, "cluster", cluster::failover).await;
        compare(bench, &[Program::callboard()], "replicas", replicas::run).await;
        mailboxes::run(bench).await;
        programs.reverse(); // so that drift in the machine's speed affects both equally
    }
    for _ in 0..bench.rounds.max(RESTART_ROUNDS_MIN) {
        compare(bench, &programs, "restart", cluster::restart).await;
        programs.reverse();
    }
    compare(bench, &programs, "memory", v3::memory).await;
    compare(bench, &programs, "kubernetes", kubernetes::run).await;
    if is_wanted("leases") {
        leases::expire_together(bench).await;
    }
    if is_wanted("overhead-security") {
        overhead::security(bench).await;
    }
    if is_wanted("overhead-features") {
        overhead::features(bench).await;
    }
    if is_wanted("named") {
        named::run(bench).await;
    }
    if is_wanted("trials") {
        trials::run(bench).await;
    }
    if is_wanted("rolling") {
        rolling::run(bench);
    }
    if is_wanted("tracking") {
        tracking::run(bench).await;
    }
    if let Some(etcd) = etcd.filter(|_| is_wanted("adoption")) {
        for _ in 0..bench.rounds {
            adoption::cluster(bench, &etcd).await;
        }
        adoption::large(bench, &etcd).await;
    }
    if is_wanted("large") {
        large::run(bench, setting("BENCH_KEYS", 10_000_000) as usize).await;
    }
}

/// Runs the workloads that also measure the previous release.
async fn compare_releases(bench: &mut Bench, etcd: Option<&Program>) {
    let has_secure = side_by_side::SECURE_GROUPS.into_iter().any(is_wanted);
    let has_configuration = configuration::GROUPS.into_iter().any(is_wanted);
    let has_others =
        ["open", "operations", "poll-cost", "idle", "proxy"].into_iter().any(is_wanted);
    if !has_secure && !has_configuration && !has_others && !reconnect::is_selected() {
        return;
    }
    let previous = find_server(bench, "previous", Program::previous);
    let mut releases: Vec<_> = previous.into_iter().chain([Program::callboard()]).collect();
    let programs: Vec<_> = etcd.into_iter().chain(&releases).cloned().collect();
    if has_configuration {
        configuration::run(bench, &programs).await;
    }
    if has_secure {
        side_by_side::secure(bench, &programs).await;
    }
    if is_wanted("poll-cost") {
        poll_cost::run(bench, &programs).await;
    }
    if is_wanted("operations") {
        operations::run(bench, &programs).await;
    }
    if is_wanted("idle") {
        idle::run(bench, &programs).await;
    }
    for _ in 0..bench.rounds {
        compare(bench, &programs, "proxy", proxy::run).await;
    }
    if is_wanted("open") {
        side_by_side::open(bench, &releases).await;
    }
    for round in 0..bench.rounds {
        for program in &releases {
            reconnect::run(bench, program, round).await;
        }
        releases.reverse();
    }
}

/// Whether `BENCH_AGAINST` is unset or lists `server`.
fn is_compared(server: &str) -> bool {
    env::var("BENCH_AGAINST").ok().is_none_or(|list| list.split(',').any(|name| name == server))
}

/// Returns a server to compare with, if it is selected. A missing one is noted in the results.
fn find_server<T>(bench: &mut Bench, name: &str, find: fn() -> Option<T>) -> Option<T> {
    let found = is_compared(name).then(find)?;
    if found.is_none() {
        let variable = name.to_uppercase();
        let note =
            format!("`{name}` was not found and is not measured; set `{variable}` to its path.");
        bench.results.add_note(note);
    }
    found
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
