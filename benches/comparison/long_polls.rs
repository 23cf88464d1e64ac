//! Long polls on one key: the cost of waking them, and the memory that they hold while they wait.

use std::{cell::Cell, net::SocketAddr, rc::Rc, time::Duration};

use futures_util::future::join_all;
use rustix::process::{Resource, getrlimit};
use tokio::sync::{Barrier, Notify};

use super::{
    Bench,
    consul::{self, Consul},
    floor::Floor,
    load::{Load, Measurement},
    results::{FLOOR, number},
    v2,
};
use crate::support::{
    http::{Connection, connect_from},
    now, process,
    server::{Program, Server},
    setting,
};

/// The polled key.
pub const PATH: &str = "/bench/polled";
const WOKEN_POLLS: usize = 1000;
const PARKED_POLLS_MAX: u64 = 50_000;
/// The file descriptors that are left for other purposes than parked polls.
const RESERVED_FILES: u64 = 2000;

#[derive(Clone, Copy)]
pub enum Api {
    V2,
    Kv,
    Consul,
}

impl Api {
    /// Starts a poll for the first change after `revision`.
    async fn poll(self, connection: &mut Connection, revision: u64) {
        self.send(connection, revision).await;
        if let Api::V2 = self {
            connection.head().await.expect("the response head, which v2 sends first");
        }
    }

    /// Like [`Api::poll`], without waiting for anything.
    pub async fn send(self, connection: &mut Connection, revision: u64) {
        let request = match self {
            Api::V2 => v2::get(PATH, &v2::wait_query(revision)),
            Api::Consul => consul::get_after(PATH, revision),
            Api::Kv => {
                format!("GET /kv{PATH}?wait&since={revision} HTTP/1.1\r\nHost: localhost\r\n\r\n")
                    .into()
            }
        };
        connection.send(&request).await.expect("an open connection");
    }

    /// Sets the key, whose revision is `previous`, and returns its new revision.
    pub async fn set(self, connection: &mut Connection, previous: u64) -> u64 {
        match self {
            Api::V2 | Api::Kv => v2::call(connection, &v2::set(PATH), "set", PATH).await,
            Api::Consul => consul::set(connection, PATH, previous).await,
        }
    }

    /// Waits for the event that follows the revision `previous`, and returns its revision.
    pub async fn event(self, connection: &mut Connection, previous: u64) -> u64 {
        let revision = previous + 1;
        match self {
            Api::Consul => return consul::receive(connection, PATH, previous).await,
            Api::V2 => assert_eq!(v2::receive(connection, "set", PATH).await, revision),
            Api::Kv => {
                let response = connection.read_response().await.expect("an event");
                let (body, start) = (connection.body_of(&response), "{\"revision\":");
                let start = format!("{start}{revision},\"events\":[{{\"type\":\"put\"");
                assert!(body.starts_with(start.as_bytes()), "{}", body.escape_ascii());
            }
        }
        revision
    }
}

/// Measures polls that are woken by a write and immediately sent again.
pub async fn woken(bench: &mut Bench, program: &Program) {
    let server = bench.start(program, &[]);
    let apis = [("v2", Api::V2), ("`/kv`", Api::Kv)];
    for (name, api) in &apis[..if program.is_etcd() { 1 } else { 2 }] {
        let polls = measure_woken(server.address(), server.pid(), *api, bench.time).await;
        bench.results.add_load(&format!("{name} long poll, 1,000 on one key"), program, polls);
        bench.results.add_polls(&format!("{}, {name}", program.name), polls);
    }
}

/// Returns the CPU time of a change with 1,000 polls, in milliseconds: through v2, or else `/kv`.
pub async fn change_cpu_millis(server: &Server, is_v2: bool, time: Duration) -> f64 {
    let api = if is_v2 { Api::V2 } else { Api::Kv };
    let polls = measure_woken(server.address(), server.pid(), api, time).await;
    polls.cpu_micros * WOKEN_POLLS as f64 / 1e3
}

/// Like [`woken`], for Consul's blocking queries.
pub async fn woken_consul(bench: &mut Bench, consul: &Consul) {
    let agent = consul.start(&bench.parent);
    let pid = process::innermost(agent.process.pid());
    let polls = measure_woken(agent.address, pid, Api::Consul, bench.time).await;
    bench.results.add_polls(&format!("{}, blocking query", consul.name), polls);
}

/// Like [`woken`], for the bare socket server.
pub async fn woken_floor(bench: &mut Bench) {
    let (server, address) = Floor::Polls.start(&bench.parent);
    let polls = measure_woken(address, server.pid(), Api::V2, bench.time).await;
    bench.results.add_polls(FLOOR, polls);
}

/// Runs the polls, and a writer that sets the key whenever all of them are waiting.
async fn measure_woken(address: SocketAddr, pid: u32, api: Api, time: Duration) -> Measurement {
    let mut writer = Connection::open(address).await.expect("a connection");
    let first = api.set(&mut writer, 0).await;
    let all_sent = Rc::new(Barrier::new(WOKEN_POLLS + 1));
    let (set_at, is_last_round) = (Rc::new(Cell::new(now())), Rc::new(Cell::new(false)));
    let mut load = Load::default();
    for _ in 0..WOKEN_POLLS {
        let mut connection = Connection::open(address).await.expect("a connection");
        let (all_sent, set_at) = (Rc::clone(&all_sent), Rc::clone(&set_at));
        let is_last_round = Rc::clone(&is_last_round);
        load.spawn(async move |recorder| {
            let mut revision = first;
            while !is_last_round.get() {
                api.poll(&mut connection, revision).await;
                all_sent.wait().await;
                revision = api.event(&mut connection, revision).await;
                recorder.record(set_at.get());
            }
        });
    }
    let cycle_end = Rc::new(Notify::new());
    let all_waiting = Rc::clone(&cycle_end);
    load.spawn(async move |recorder| {
        let mut revision = first;
        while !is_last_round.get() {
            all_sent.wait().await;
            // Only v2 confirms a poll. The others are waiting once the server is idle.
            while !matches!(api, Api::V2) && process::is_busy(pid) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            all_waiting.notify_waiters();
            tokio::task::yield_now().await; // lets the measurement start or end
            is_last_round.set(recorder.is_stopped());
            set_at.set(now());
            revision = api.set(&mut writer, revision).await;
        }
    });
    load.measure_cycles(pid, time, &cycle_end).await
}

/// The number of connections for polls that the open file limit allows.
pub fn connections_max() -> u64 {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    files.saturating_sub(RESERVED_FILES).max(100)
}

/// Opens the connection for one of many pollers.
pub async fn connect(address: SocketAddr, poller: usize) -> Connection {
    Connection::over(Box::new(connect_from(poller, address).await.expect("a connection")))
}

/// Parks as many v2 polls as the open file limit allows, and wakes them with one write.
pub async fn parked(bench: &mut Bench, program: &Program) {
    let count = setting("BENCH_POLLERS", connections_max().min(PARKED_POLLS_MAX)) as usize;
    let server = bench.start(program, &[]);
    let mut writer = Connection::open(server.address()).await.expect("a connection");
    let revision = v2::call(&mut writer, &v2::set(PATH), "set", PATH).await;
    let idle = server.resident();
    let mut polls = Vec::new();
    for at in 0..count {
        let mut poll = connect(server.address(), at).await;
        Api::V2.poll(&mut poll, revision).await;
        polls.push(poll);
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let kilobytes = server.resident().saturating_sub(idle) as f64 / 1e3 / count as f64;
    let name = "Memory per parked long poll, with its connection (kB)";
    bench.results.add_figure(name, program, kilobytes);

    let started = now();
    v2::call(&mut writer, &v2::set(PATH), "set", PATH).await;
    join_all(polls.iter_mut().map(|poll| Api::V2.event(poll, revision))).await;
    let name = format!("Time to notify {} parked long polls (ms)", number(count as f64));
    bench.results.add_figure(&name, program, started.elapsed().as_secs_f64() * 1e3);
}
