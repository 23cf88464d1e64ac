//! Long polls on one key: the cost of waking them, and the memory that they hold while they wait.

use std::{cell::Cell, net::Ipv4Addr, rc::Rc, time::Duration};

use futures_util::future::join_all;
use rustix::process::{Resource, getrlimit};
use tokio::sync::Barrier;

use crate::{
    Bench,
    load::Load,
    results::number,
    support::{
        http::Connection,
        now,
        server::{Program, Server},
    },
    v2,
};

const PATH: &str = "/bench/polled";
const WOKEN_POLLS: usize = 1000;
const PARKED_POLLS_MAX: u64 = 50_000;
/// The file descriptors that are left for other purposes than parked polls.
const RESERVED_FILES: u64 = 2000;
/// One address has only about 28,000 ephemeral ports.
const POLLS_PER_ADDRESS: usize = 10_000;

#[derive(Clone, Copy)]
enum Api {
    V2,
    Kv,
}

impl Api {
    /// Starts a poll for the first change after `revision`.
    async fn poll(self, connection: &mut Connection, revision: u64) {
        let request = match self {
            Api::V2 => v2::get(PATH, &format!("?wait=true&waitIndex={}", revision + 1)),
            Api::Kv => {
                format!("GET /kv{PATH}?wait&since={revision} HTTP/1.1\r\nHost: bench\r\n\r\n")
                    .into()
            }
        };
        connection.send(&request).await.expect("an open connection");
        if let Api::V2 = self {
            connection.head().await.expect("the response head, which v2 sends at once");
        }
    }

    /// Waits for the event of `revision`.
    async fn event(self, connection: &mut Connection, revision: u64) {
        match self {
            Api::V2 => assert_eq!(v2::receive(connection, "set", PATH).await, revision),
            Api::Kv => {
                let response = connection.read_response().await.expect("an event");
                let (body, start) = (connection.body_of(&response), "{\"revision\":");
                let start = format!("{start}{revision},\"events\":[{{\"type\":\"put\"");
                assert!(body.starts_with(start.as_bytes()), "{}", body.escape_ascii());
            }
        }
    }
}

/// Measures polls that are woken by a write and immediately sent again.
pub async fn woken(bench: &mut Bench, program: &Program) {
    let server = bench.start(program, &[]);
    let apis = [("v2", Api::V2), ("`/kv`", Api::Kv)];
    for (name, api) in &apis[..if program.is_etcd() { 1 } else { 2 }] {
        let polls = start_woken(&server, *api).await.measure(&server, bench.time).await;
        bench.results.add_load(&format!("{name} long poll, 1,000 on one key"), program, polls);
    }
}

/// Starts the polls, and a writer that sets the key whenever all of them have been sent.
async fn start_woken(server: &Server, api: Api) -> Load {
    let mut writer = Connection::open(server.address()).await.expect("a connection");
    let first = v2::call(&mut writer, &v2::set(PATH), "set", PATH).await;
    let all_sent = Rc::new(Barrier::new(WOKEN_POLLS + 1));
    let (set_at, is_last_round) = (Rc::new(Cell::new(now())), Rc::new(Cell::new(false)));
    let mut load = Load::default();
    for _ in 0..WOKEN_POLLS {
        let mut connection = Connection::open(server.address()).await.expect("a connection");
        let (all_sent, set_at) = (Rc::clone(&all_sent), Rc::clone(&set_at));
        let is_last_round = Rc::clone(&is_last_round);
        load.spawn(async move |recorder| {
            for revision in (first..).take_while(|_| !is_last_round.get()) {
                api.poll(&mut connection, revision).await;
                all_sent.wait().await;
                api.event(&mut connection, revision + 1).await;
                recorder.record(set_at.get());
            }
        });
    }
    load.spawn(async move |recorder| {
        while !is_last_round.get() {
            all_sent.wait().await;
            // The server reads this request after the polls, so they are waiting by its response.
            v2::call(&mut writer, &v2::get(PATH, ""), "get", PATH).await;
            is_last_round.set(recorder.is_stopped());
            set_at.set(now());
            v2::call(&mut writer, &v2::set(PATH), "set", PATH).await;
        }
    });
    load
}

/// Parks as many v2 polls as the open file limit allows, and wakes them with one write.
pub async fn parked(bench: &mut Bench, program: &Program) {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let count = files.saturating_sub(RESERVED_FILES).clamp(100, PARKED_POLLS_MAX) as usize;
    let server = bench.start(program, &[]);
    let mut writer = Connection::open(server.address()).await.expect("a connection");
    let revision = v2::call(&mut writer, &v2::set(PATH), "set", PATH).await;
    let idle = server.resident();
    let mut polls = Vec::new();
    for at in 0..count {
        let from = Ipv4Addr::new(127, 0, 1, 1 + (at / POLLS_PER_ADDRESS) as u8);
        let mut poll = Connection::open_from(from, server.address()).await.expect("a connection");
        Api::V2.poll(&mut poll, revision).await;
        polls.push(poll);
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let kilobytes = server.resident().saturating_sub(idle) as f64 / 1e3 / count as f64;
    let name = "Memory per parked long poll, with its connection (kB)";
    bench.results.add_figure(name, program, kilobytes);

    let started = now();
    v2::call(&mut writer, &v2::set(PATH), "set", PATH).await;
    join_all(polls.iter_mut().map(|poll| Api::V2.event(poll, revision + 1))).await;
    let name = format!("Time to notify {} parked long polls (ms)", number(count as f64));
    bench.results.add_figure(&name, program, started.elapsed().as_secs_f64() * 1e3);
}
