//! The workloads of configuration: one write at a time, its pollers, and `/kv`.
//! The servers and a floor take turns in short rounds.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use futures_util::future::join_all;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::{
    Bench, KEYS, VALUE_BYTES,
    clients::{Clients, KvClients},
    floor::Floor,
    load::Load,
    long_polls,
    side_by_side::{self, OPS, ROUND_TIME, rounds},
    tls::Endpoint,
    v3::{Op, Target, VALUE},
};
use crate::support::{
    is_wanted, now,
    server::{Program, Server},
};

/// The parts of [`run`].
pub const GROUPS: [&str; 3] = ["configuration-put", "configuration-kv", "configuration-polls"];
const TABLE: &str = "Configuration";

/// Starts the clients of one server for a round.
type Start<'a> = Box<dyn Fn() -> Load + 'a>;

pub async fn run(bench: &mut Bench, programs: &[Program]) {
    let servers: Vec<_> = programs.iter().map(|program| bench.start(program, &[])).collect();
    let targets = join_all(servers.iter().map(Target::filled)).await;
    let sides: Vec<_> = programs.iter().zip(targets).collect();
    if is_wanted("configuration-put") {
        lone_puts(bench, "One client's put", &sides).await;
        let neighbors = BusyNeighbors::start();
        lone_puts(bench, "One client's put on busy cores", &sides).await;
        drop(neighbors);
        lone_puts_on_three_members(bench, programs).await;
    }
    if is_wanted("configuration-kv") {
        plain_http(bench, &sides).await;
    }
    if is_wanted("configuration-polls") {
        polls(bench, programs.iter().zip(&servers).collect()).await;
    }
}

/// One client puts through gRPC. The floor is a round trip and a sync.
async fn lone_puts(bench: &mut Bench, name: &str, targets: &[(&Program, Target<'_>)]) {
    let (floor, (process, address)) = (Program::floor(), Floor::Syncs.start(&bench.parent));
    let echo = move || {
        let mut load = Load::default();
        load.spawn(async move |recorder| {
            let mut stream = TcpStream::connect(address).await.expect("a connection");
            stream.set_nodelay(true).expect("a TCP socket");
            while !recorder.is_stopped() {
                let started = now();
                stream.write_all(&VALUE).await.expect("an open connection");
                stream.read_exact(&mut [0; VALUE_BYTES]).await.expect("the echo");
                recorder.record(started);
            }
        });
        load
    };
    let mut sides: Vec<(_, _, Start<'_>)> = vec![(&floor, process.pid(), Box::new(echo))];
    for &(program, target) in targets {
        let channels = target.connect(1).await;
        let start = move || target.start_on(&channels, 1, Op::Put);
        sides.push((program, target.server.pid(), Box::new(start)));
    }
    take_turns(bench, name, sides).await;
}

/// One client puts through the leader.
async fn lone_puts_on_three_members(bench: &mut Bench, programs: &[Program]) {
    let start = |program| Server::start_cluster(program, &bench.parent, 3, &[]);
    let servers: Vec<_> = programs.iter().map(start).collect();
    let mut sides = Vec::new();
    for (program, server) in programs.iter().zip(&servers) {
        sides.push((program, Clients::lone_grpc(Target::filled(server).await, Op::Put).await));
    }
    side_by_side::take_turns(bench, TABLE, "One client's put on three members", sides).await;
}

/// Threads that keep all cores busy until they are dropped.
struct BusyNeighbors(Arc<AtomicBool>);

impl BusyNeighbors {
    fn start() -> BusyNeighbors {
        let is_stopped = Arc::new(AtomicBool::new(false));
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            let is_stopped = Arc::clone(&is_stopped);
            thread::spawn(move || {
                while !is_stopped.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        BusyNeighbors(is_stopped)
    }
}

impl Drop for BusyNeighbors {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// 64 clients use `/kv`. The floor is actix-web alone.
async fn plain_http(bench: &mut Bench, targets: &[(&Program, Target<'_>)]) {
    let (floor, (process, address)) = (Program::floor(), Floor::Web.start(&bench.parent));
    let members = targets.iter().filter(|(program, _)| !program.is_etcd());
    let members = members.map(|(program, it)| (*program, it.server.pid(), it.server.address()));
    let servers: Vec<_> = members.chain([(&floor, process.pid(), address)]).collect();
    for (name, op) in OPS {
        let mut sides: Vec<(_, _, Start<'_>)> = Vec::new();
        for &(program, pid, address) in &servers {
            let clients = KvClients::connect(&Endpoint::plain(address), KEYS, op, "").await;
            sides.push((program, pid, Box::new(move || clients.start())));
        }
        take_turns(bench, &format!("`/kv` {name}"), sides).await;
    }
}

/// Runs each side once per round, in alternating order. The first round is a warm-up.
async fn take_turns(bench: &mut Bench, name: &str, mut sides: Vec<(&Program, u32, Start<'_>)>) {
    for round in 0..=rounds() {
        for (program, pid, start) in &sides {
            let load = start().measure_process(*pid, ROUND_TIME).await;
            let figures = [("per second", load.per_second), ("CPU (µs)", load.cpu_micros)];
            for (unit, value) in figures.into_iter().filter(|_| round > 0) {
                bench.results.add_cell(TABLE, &format!("{name}, {unit}"), program, value);
            }
        }
        sides.reverse();
    }
}

/// A change wakes 1,000 polls. etcd has only v2, so its figure is in both rows.
async fn polls(bench: &mut Bench, mut sides: Vec<(&Program, &Server)>) {
    for _ in 0..rounds().div_ceil(2) {
        for &(program, server) in &sides {
            let v2 = long_polls::change_cpu_millis(server, true, 2 * ROUND_TIME).await;
            let mut kv = v2;
            if !program.is_etcd() {
                kv = long_polls::change_cpu_millis(server, false, 2 * ROUND_TIME).await;
            }
            for (api, millis) in [("v2", v2), ("`/kv`", kv)] {
                let name = format!("A change with 1,000 {api} polls, CPU (ms)");
                bench.results.add_cell(TABLE, &name, program, millis);
            }
        }
        sides.reverse();
    }
}
