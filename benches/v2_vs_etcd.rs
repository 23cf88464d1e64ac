//! Compares a single member with a single-member etcd through the v2 API. Both run in turn on the
//! same disk under the same load, and every response is checked.
//!
//! `cargo bench --bench v2_vs_etcd`, with these environment variables:
//! - `ETCD`: the etcd binary (3.4 or 3.5) to compare with, by default the one on `PATH`. Without
//!   one, only callboard is measured.
//! - `BENCH_SECONDS`: how long each workload runs in each round (3)
//! - `BENCH_ROUNDS`: how many times each server is started from scratch for the small workloads
//!   (3). The tables show medians.
//! - `BENCH_KEYS`: the number of keys in the large workloads, which run once for each server
//!   (500000; 0 skips them)
//! - `BENCH_ONLY`: parts of workload names, separated by commas. Only matching workloads are run.
//! - `BENCH_PROGRAM`: the binary to measure, by default the one from this build
//! - `BENCH_DIR`: the directory for the data, by default the target directory
//!
//! There are 10,000 keys with values of 256 bytes. "CPU" is the CPU time of all the server's
//! threads, user and system. It varies least between runs; what matters is its ratio to etcd in the
//! same run. "client" is the CPU time of the load generator.
//!
//! The results are in docs/performance.md.
#![allow(clippy::print_stdout, reason = "a bench prints its results")]

use std::{cell::Cell, rc::Rc, time::Duration};

use tokio::{
    sync::Barrier,
    task::{JoinHandle, spawn_local},
};

mod support;

use support::{
    comparison::{Setup, Table},
    http::Connection,
    is_wanted,
    load::{COLUMNS, LoadStats, clients, fill},
    now,
    server::{Program, Server},
    setting,
    v2::{self, Op, Requests},
};

const KEYS: usize = 10_000;
const POLLS: usize = 1000;
const IDLE_POLLS: usize = 10_000;
/// The number of clients that set the keys of the long-polls. Each sets an equal share of them.
const SETTERS: usize = 50;

fn main() {
    if !support::is_bench() {
        return;
    }
    let setup = Setup::from_environment();
    let (parent, time) = (&setup.parent, setup.time);
    let mut table = Table::default();
    for program in setup.runs() {
        let server = Server::start(program, parent);
        setup.block_on(run_small(&server, &program.name, time, &mut table));
    }
    for program in setup.programs.iter().filter(|_| is_wanted("parked")) {
        let server = Server::start(program, parent);
        setup.block_on(run_idle_polls(&server, &program.name, time, &mut table));
    }
    let keys = setting("BENCH_KEYS", 500_000) as usize;
    for program in setup.programs.iter().filter(|_| keys > 0 && is_wanted("large")) {
        let server = Server::start(program, parent);
        setup.block_on(run_large(server, program, keys, time, &mut table));
    }
    table.print(&setup.programs);
}

async fn run_small(server: &Server, name: &str, time: Duration, table: &mut Table) {
    type Choose = fn(&mut support::Random) -> Op;
    let requests = Rc::new(Requests::new(KEYS));
    fill(server, KEYS).await;
    let workloads: [(&str, usize, Choose); 5] = [
        ("set, 64 clients", 64, |random| Op::Set(random.below(KEYS))),
        ("set, 1 client", 1, |random| Op::Set(random.below(KEYS))),
        ("get, 64 clients", 64, |random| Op::Get(random.below(KEYS))),
        ("quorum get, 64 clients", 64, |random| Op::QuorumGet(random.below(KEYS))),
        ("80 % get, 20 % set, 64 clients", 64, |random| {
            let key = random.below(KEYS);
            if random.below(5) == 0 { Op::Set(key) } else { Op::Get(key) }
        }),
    ];
    for (workload, count, choose) in workloads.into_iter().filter(|w| is_wanted(w.0)) {
        let values = closed_loop(server, &requests, count, None, time, choose).await;
        table.add(workload, name, &COLUMNS, values);
    }
    if is_wanted("long-polls woken") {
        let stats = Rc::new(LoadStats::default());
        let tasks = polls_of_one_key(server, &stats);
        let values = stats.measure(server, time).await;
        stats.finish(tasks).await;
        table.add("1,000 long-polls woken by a set: poll", name, &COLUMNS, values);
    }
    if is_wanted("long-polls own") {
        let stats = Rc::new(LoadStats::default());
        let tasks = polls_of_own_keys(server, &stats);
        let values = stats.measure(server, time).await;
        stats.finish(tasks).await;
        table.add("1,000 long-polls, own keys: set", name, &COLUMNS, values);
    }
}

async fn closed_loop(
    server: &Server,
    requests: &Rc<Requests>,
    count: usize,
    interval: Option<Duration>,
    time: Duration,
    choose: impl Fn(&mut support::Random) -> Op + Copy + 'static,
) -> Vec<f64> {
    let stats = Rc::new(LoadStats::default());
    let tasks = clients(server, requests, &stats, count, interval, choose);
    let values = stats.measure(server, time).await;
    stats.finish(tasks).await;
    values
}

/// Starts long-polls that all wait on one key. The key is set once all response headers have
/// arrived, which means that all polls are waiting. Each completed long-poll is counted and
/// restarted.
fn polls_of_one_key(server: &Server, stats: &Rc<LoadStats>) -> Vec<JoinHandle<()>> {
    const PATH: &str = "/bench/woken";
    let address = server.address();
    let waiting = Rc::new(Barrier::new(POLLS + 1));
    let (set_at, is_last_round) = (Rc::new(Cell::new(now())), Rc::new(Cell::new(false)));
    let mut tasks = Vec::new();
    for _ in 0..POLLS {
        let (stats, waiting) = (Rc::clone(stats), Rc::clone(&waiting));
        let (set_at, is_last_round) = (Rc::clone(&set_at), Rc::clone(&is_last_round));
        tasks.push(spawn_local(async move {
            let mut connection =
                Connection::open(address).await.expect("a connection to the server");
            let mut since = 0;
            while !is_last_round.get() {
                connection.send(&v2::poll(PATH, since)).await.expect("an open connection");
                connection.head().await.expect("the response head");
                waiting.wait().await;
                let response = connection.read_response().await.expect("an event");
                let body = connection.body_of(&response);
                since = v2::modified_index(body).map_or(0, |revision| revision + 1);
                stats.record(set_at.get(), v2::check(true, PATH, response.status, body));
            }
        }));
    }
    let stats = Rc::clone(stats);
    tasks.push(spawn_local(async move {
        let mut connection = Connection::open(address).await.expect("it serves");
        let request = v2::set_at(PATH);
        while !is_last_round.get() {
            waiting.wait().await;
            is_last_round.set(stats.is_stopped());
            set_at.set(now());
            let response = connection.call(&request).await.expect("an open connection");
            stats.count_write();
            let body = connection.body_of(&response);
            v2::check(true, PATH, response.status, body).expect("the key is set");
        }
    }));
    tasks
}

/// Starts long-polls on separate keys. Each setter sets one of its keys, waits for the response and
/// the event, and restarts that long-poll.
fn polls_of_own_keys(server: &Server, stats: &Rc<LoadStats>) -> Vec<JoinHandle<()>> {
    let address = server.address();
    let setter = |number: usize| {
        let stats = Rc::clone(stats);
        spawn_local(async move {
            let mut setter = Connection::open(address).await.expect("a connection to the server");
            let mut polls = Vec::new();
            for key in 0..POLLS / SETTERS {
                let path = format!("/bench/own/{number:03}-{key:03}");
                let mut poll = Connection::open(address).await.expect("a connection to the server");
                poll.send(&v2::poll(&path, 0)).await.expect("an open connection");
                poll.head().await.expect("the response head");
                polls.push((v2::set_at(&path), path, poll));
            }
            let mut random = support::Random::new(number as u64 + 1);
            while !stats.is_stopped() {
                let at = random.below(polls.len());
                let (set, path, poll) = &mut polls[at];
                let started = now();
                let response = setter.call(set).await.expect("an open connection");
                stats.count_write();
                let outcome = v2::check(true, path, response.status, setter.body_of(&response));
                let event = poll.read_response().await.expect("an event");
                let body = poll.body_of(&event);
                let since = v2::modified_index(body).map_or(0, |revision| revision + 1);
                let outcome = outcome.and(v2::check(true, path, event.status, body));
                stats.record(started, outcome);
                poll.send(&v2::poll(path, since)).await.expect("an open connection");
                poll.head().await.expect("the response head");
            }
        })
    };
    (0..SETTERS).map(setter).collect()
}

/// Measures the memory used by an idle connection and by a long-poll, and whether many of them slow
/// down sets.
async fn run_idle_polls(server: &Server, name: &str, time: Duration, table: &mut Table) {
    let requests = Rc::new(Requests::new(KEYS));
    fill(server, KEYS).await;
    let set = |random: &mut support::Random| Op::Set(random.below(KEYS));
    let before = closed_loop(server, &requests, 64, None, time, set).await;
    let idle = server.resident();
    let mut connections = Vec::new();
    for key in 0..IDLE_POLLS {
        let mut connection =
            Connection::open(server.address()).await.expect("a connection to the server");
        let op = Op::Get(key % KEYS);
        let response = connection.call(requests.bytes(op)).await.expect("a response");
        requests
            .check(op, response.status, connection.body_of(&response))
            .expect("the key is there");
        connections.push(connection);
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let connected = server.resident();
    let path = |number: usize| format!("/bench/parked/{number:05}");
    for (number, connection) in connections.iter_mut().enumerate() {
        connection.send(&v2::poll(&path(number), 0)).await.expect("an open connection");
        connection.head().await.expect("the response head");
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let waiting = server.resident();
    let each = |more: u64, less: u64| more.saturating_sub(less) as f64 / IDLE_POLLS as f64;
    table.add(
        "10,000 long-polls parked",
        name,
        &["conn bytes", "poll bytes", "RSS MiB"],
        vec![each(connected, idle), each(waiting, connected), waiting as f64 / f64::from(1 << 20)],
    );
    table.add("set, 64 clients, before parking", name, &COLUMNS, before);
    let parked = closed_loop(server, &requests, 64, None, time, set).await;
    table.add("set, 64 clients, with 10,000 parked", name, &COLUMNS, parked);
    // The long-polls must still receive events.
    let mut setter = Connection::open(server.address()).await.expect("a connection to the server");
    for number in (0..IDLE_POLLS).step_by(IDLE_POLLS / 100) {
        setter.call(&v2::set_at(&path(number))).await.expect("a response");
        let event = connections[number].read_response().await.expect("an event");
        let body = connections[number].body_of(&event);
        v2::check(true, &path(number), event.status, body).expect("the event of this set");
    }
}

/// Measures a large keyspace: filling, overwriting, memory use, restart time, and the effect of a
/// snapshot on a steady light load.
async fn run_large(
    mut server: Server,
    program: &Program,
    keys: usize,
    time: Duration,
    table: &mut Table,
) {
    const SLOW_CLIENTS: usize = 16;
    const SLOW_INTERVAL: Duration = Duration::from_millis(8); // 2,000 sets a second in total
    let name = &program.name[..];
    let mebibytes = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let requests = Rc::new(Requests::new(KEYS));
    let (rate, cpu) = fill(&server, keys).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let columns = ["sets/s", "CPU µs/set", "RSS MiB"];
    let values = vec![rate, cpu, mebibytes(server.resident())];
    table.add("large: fill, 64 clients", name, &columns, values);
    let (rate, cpu) = fill(&server, keys).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let values = vec![rate, cpu, mebibytes(server.resident())];
    table.add("large: overwrite all, 64 clients", name, &columns, values);

    let set = |random: &mut support::Random| Op::Set(random.below(KEYS));
    let before =
        closed_loop(&server, &requests, SLOW_CLIENTS, Some(SLOW_INTERVAL), time, set).await;
    table.add("large: set, 2,000 a second", name, &COLUMNS, before);

    server.kill();
    // etcd has no command to trigger a snapshot, so it is configured to take one every 5,000 sets.
    let snapshot_flags: &[&str] = if program.is_etcd() { &["--snapshot-count=5000"] } else { &[] };
    let elapsed = server.restart(snapshot_flags);
    let restarted = server.resident();
    let mut connection =
        Connection::open(server.address()).await.expect("a connection to the server");
    for key in (0..keys).step_by((keys / 100).max(1)) {
        let response = connection.call(&v2::get(&v2::path(key), "")).await.expect("a response");
        let body = connection.body_of(&response);
        v2::check(false, &v2::path(key), response.status, body).expect("nothing was lost");
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    let columns = ["seconds", "RSS MiB", "after 2 s"];
    let memory = [mebibytes(restarted), mebibytes(server.resident())];
    let values = vec![elapsed.as_secs_f64(), memory[0], memory[1]];
    table.add("large: restart after kill -9", name, &columns, values);

    let stats = Rc::new(LoadStats::default());
    let tasks = clients(&server, &requests, &stats, SLOW_CLIENTS, Some(SLOW_INTERVAL), set);
    let measure = stats.measure(&server, time.max(Duration::from_secs(5)));
    let snapshot = async {
        tokio::time::sleep(Duration::from_millis(1500)).await;
        if !program.is_etcd() {
            server.request_snapshot();
        }
    };
    let (values, ()) = tokio::join!(measure, snapshot);
    stats.finish(tasks).await;
    table.add("large: the same, with a snapshot", name, &COLUMNS, values);
}
