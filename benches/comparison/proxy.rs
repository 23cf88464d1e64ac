//! What a proxy costs, and how much of its pollers' load it passes on. Each program runs as a proxy in
//! front of the same member of this release.

use std::{net::SocketAddr, process::Command, time::Duration};

use futures_util::future::join_all;
use test_support::process::{Process, free_addr};
use tokio::time::sleep;

use super::{
    Bench, VALUE_BYTES,
    load::Load,
    long_polls::{self, Api, PATH},
    results::number,
};
use crate::support::{
    http::Connection,
    now, process,
    server::{Program, Server, get},
    setting,
};

const TABLE: &str = "Proxy";
const CLIENTS: usize = 64;
const CHANGES: u64 = 4;
const POLLERS_MAX: u64 = 45_000;
/// The file descriptors that a proxy keeps for itself, in addition to those of the benchmark.
const RESERVED_FILES: u64 = 500;
/// Longer than a poll waits for identical ones.
const QUIET_TIME: Duration = Duration::from_millis(60);

struct Proxy {
    process: Process,
    address: SocketAddr,
    _dir: tempfile::TempDir,
}

impl Proxy {
    async fn start(program: &Program, member: &Server) -> Proxy {
        let (address, dir) = (free_addr(), tempfile::tempdir().expect("a directory"));
        let mut command = Command::new(&program.path);
        if program.is_etcd() {
            let list = get(member.address(), "/v2/members").expect("the member list");
            let peer = list.split(r#""peerURLs":[""#).nth(1).and_then(|it| it.split('"').next());
            command.args([
                "--proxy=on",
                // It opens a connection for each poll, and gives up on the member after a second.
                "--proxy-dial-timeout=60000",
                &format!("--initial-cluster=a={}", peer.expect("a peer URL")),
            ]);
        } else {
            command.args(["proxy", &format!("--endpoints={}", member.address())]);
        }
        command.arg(format!("--listen-client-urls=http://{address}")).current_dir(&dir);
        let mut process = Process::spawn_logged(&mut command, dir.path().join("log"));
        let is_serving = || get(address, "/v2/keys/").is_some_and(|body| body.contains("action"));
        process.wait_until("serving", Duration::from_secs(30), is_serving);
        sleep(QUIET_TIME).await;
        Proxy { process, address, _dir: dir }
    }

    fn cpu(&self) -> f64 {
        process::thread_times(self.process.pid()).map(|(_, seconds)| seconds).sum()
    }

    fn resident(&self) -> u64 {
        process::resident(&self.process.pid().to_string())
    }

    /// Waits until the polls have reached the member.
    async fn settle(&self, member: &Server) {
        let mut quiet_since = now();
        while quiet_since.elapsed() < QUIET_TIME {
            sleep(Duration::from_millis(2)).await;
            if process::is_busy(self.process.pid()) || process::is_busy(member.pid()) {
                quiet_since = now();
            }
        }
    }
}

/// Measures all rows, with a tenth of the pollers that the open file limit allows, and with all.
pub async fn run(bench: &mut Bench, program: &Program) {
    // A proxy needs two file descriptors for a poll that it does not share.
    let most = (long_polls::connections_max() / 2).saturating_sub(RESERVED_FILES);
    let count = setting("BENCH_POLLERS", most.clamp(100, POLLERS_MAX)) as usize;
    for count in [count / 10, count] {
        polls(bench, program, ("`/kv`", Api::Kv), count).await;
        polls(bench, program, ("v2", Api::V2), count).await;
    }
    requests(bench, program).await;
}

async fn polls(bench: &mut Bench, program: &Program, (name, api): (&str, Api), count: usize) {
    let member = bench.start(&Program::callboard(), &[]);
    let proxy = Proxy::start(program, &member).await;
    let mut writer = Connection::open(member.address()).await.expect("a connection");
    let (mut revision, idle) = (api.set(&mut writer, 0).await, proxy.resident());
    let mut pollers = Vec::new();
    for at in 0..count {
        pollers.push(long_polls::connect(proxy.address, at).await);
    }
    // etcd's proxy sends the head of a v2 response only with the event.
    join_all(pollers.iter_mut().map(|poller| api.send(poller, revision))).await;
    proxy.settle(&member).await;
    let (proxy_cpu, member_cpu, mut notified) =
        (proxy.cpu(), member.thread_times(), Duration::ZERO);
    for _ in 0..CHANGES {
        let (started, previous) = (now(), revision);
        revision = api.set(&mut writer, previous).await;
        let follow = async |poller: &mut Connection| {
            let next = api.event(poller, previous).await;
            let received = started.elapsed();
            api.send(poller, next).await;
            received
        };
        let times = join_all(pollers.iter_mut().map(&follow)).await;
        notified += times.into_iter().max().unwrap_or_default();
        proxy.settle(&member).await;
    }
    let polls = (CHANGES * count as u64) as f64;
    for (figure, value) in [
        ("the proxy's CPU per poll (µs)", (proxy.cpu() - proxy_cpu) * 1e6 / polls),
        ("the member's CPU per poll (µs)", member.cpu_since(&member_cpu) * 1e6 / polls),
        (
            "memory per poller (kB)",
            proxy.resident().saturating_sub(idle) as f64 / 1e3 / count as f64,
        ),
        ("time to notify all (ms)", notified.as_secs_f64() * 1e3 / CHANGES as f64),
    ] {
        let row = format!("{} {name} pollers, {figure}", number(count as f64));
        bench.results.add_cell(TABLE, &row, program, value);
    }
}

async fn requests(bench: &mut Bench, program: &Program) {
    let member = bench.start(&Program::callboard(), &[]);
    let proxy = Proxy::start(program, &member).await;
    let body = format!("Content-Length: {VALUE_BYTES}\r\n\r\n{}", "x".repeat(VALUE_BYTES));
    for (name, method, rest) in [("put", "PUT", &*body), ("get", "GET", "\r\n")] {
        let mut load = Load::default();
        for _ in 0..CLIENTS {
            let mut connection = Connection::open(proxy.address).await.expect("a connection");
            let request = format!("{method} /kv{PATH} HTTP/1.1\r\nHost: localhost\r\n{rest}");
            load.spawn(async move |recorder| {
                while !recorder.is_stopped() {
                    let started = now();
                    let response = connection.call(request.as_bytes()).await.expect("a response");
                    assert!(response.status < 300, "status {}", response.status);
                    recorder.record(started);
                }
            });
        }
        let micros = load.measure_process(proxy.process.pid(), bench.time).await.cpu_micros;
        bench.results.add_cell(
            TABLE,
            &format!("`/kv` {name}, the proxy's CPU (µs)"),
            program,
            micros,
        );
    }
}
