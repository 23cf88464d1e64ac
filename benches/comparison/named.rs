//! The cost of naming the pollers of a folder, and how soon `--applied-by` has their verdict.

use std::{
    process::{Command, Stdio},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::time::sleep;

use super::{Bench, long_polls, results::number};
use crate::support::{
    http::Connection,
    now, process,
    server::{Program, Server},
    setting,
};

/// The minimum number of changes in one measurement.
const CHANGES_MIN: usize = 5;

/// A client that follows the folder on its own connection.
struct Poller {
    connection: Connection,
    /// The parameter `watcher`, if any.
    parameter: String,
    etag: String,
}

impl Poller {
    /// Starts a poll, which confirms the last response.
    async fn send(&mut self) {
        let Poller { connection, parameter, etag } = self;
        let request = format!(
            "GET /kv/app/?prefix&wait&etag={etag}{parameter} HTTP/1.1\r\nHost: localhost\r\n\r\n"
        );
        connection.send(request.as_bytes()).await.expect("an open connection");
    }

    async fn receive(&mut self) {
        let response = self.connection.read_response().await.expect("a response");
        assert_eq!(response.status, 200);
        let etag = self.connection.header_of(&response, "etag").expect("a tag").trim_matches('"');
        assert_ne!(etag, self.etag, "the poll has returned without a change");
        etag.clone_into(&mut self.etag);
    }
}

/// A member and the pollers of its folder.
struct Fleet {
    server: Server,
    writer: Connection,
    pollers: Vec<Poller>,
    changes: usize,
}

impl Fleet {
    async fn start(server: Server, count: usize, has_names: bool) -> Fleet {
        let writer = Connection::open(server.address()).await.expect("a connection");
        let mut fleet = Fleet { server, writer, pollers: Vec::new(), changes: 0 };
        fleet.write().await;
        for index in 0..count {
            let connection = long_polls::connect(fleet.server.address(), index).await;
            let parameter = if has_names { format!("&watcher=web-{index}") } else { String::new() };
            let mut poller = Poller { connection, parameter, etag: "0".to_owned() };
            poller.send().await;
            fleet.pollers.push(poller);
        }
        fleet.follow().await;
        fleet.settle().await;
        fleet
    }

    async fn write(&mut self) {
        self.changes += 1;
        let head = "PUT /kv/app/version HTTP/1.1\r\nHost: localhost\r\nContent-Length: 8";
        let request = format!("{head}\r\n\r\n{:08}", self.changes);
        assert!(self.writer.call(request.as_bytes()).await.expect("a response").status < 300);
    }

    /// Has each poller receive a change and poll again.
    async fn follow(&mut self) {
        let follow = async |poller: &mut Poller| {
            poller.receive().await;
            poller.send().await;
        };
        join_all(self.pollers.iter_mut().map(follow)).await;
    }

    /// Waits until the member has parked the polls.
    async fn settle(&self) {
        while process::is_busy(self.server.pid()) {
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns the member's CPU time per poller and change, in microseconds.
    async fn cpu_micros(&mut self, time: Duration) -> f64 {
        let (started, cpu, mut changes) = (now(), self.server.cpu(), 0);
        while changes < CHANGES_MIN || started.elapsed() < time {
            self.write().await;
            self.follow().await;
            self.settle().await;
            changes += 1;
        }
        (self.server.cpu() - cpu) * 1e6 / (changes * self.pollers.len()) as f64
    }

    /// Runs `put --applied-by`. Returns the milliseconds from the last confirmation until it exits.
    async fn verdict_millis(&mut self, program: &Program) -> f64 {
        let mut command = Command::new(&program.path);
        command.args(["put", "/app/version", "final", "--timeout=5m"]).env_clear();
        command.arg(format!("--endpoints={}", self.server.address()));
        command.arg(format!("--applied-by={}", self.pollers.len()));
        let put = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("a process");
        self.follow().await;
        let confirmed = now();
        let output = put.wait_with_output().expect("an exit status");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        confirmed.elapsed().as_secs_f64() * 1e3
    }
}

/// Measures one fleet at a time, because two can exceed the open file limit.
pub async fn run(bench: &mut Bench) {
    let count = setting("BENCH_NAMED_POLLERS", long_polls::connections_max().min(10_000));
    let (program, pollers) = (Program::callboard(), number(count as f64));
    let mut order = [false, true];
    for _ in 0..bench.rounds {
        let mut micros = [0.0; 2];
        for has_names in order {
            let mut fleet =
                Fleet::start(bench.start(&program, &[]), count as usize, has_names).await;
            micros[usize::from(has_names)] = fleet.cpu_micros(bench.time).await;
            if has_names {
                let name = format!("Verdict after the last of {pollers} confirmations (ms)");
                bench.results.add_figure(&name, &program, fleet.verdict_millis(&program).await);
            }
        }
        let name = format!("Folder poll with a name, among {pollers}");
        bench.results.add_overhead(&name, micros[0], micros[1]);
        order.reverse();
    }
}
