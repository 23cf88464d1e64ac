//! Clients that run until they are stopped, and the statistics of a measured interval.
//!
//! Everything runs on one thread: the clients are local tasks of a current-thread runtime, so the
//! counters need no lock, and no client runs while `/metrics` is read.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::{Duration, Instant},
};

use tokio::task::{JoinHandle, spawn_local};

use super::{
    Random,
    http::Connection,
    now,
    process::own_cpu,
    server::Server,
    stats::percentile,
    v2::{Op, Requests},
};

/// The column headings for the values that [`LoadStats::measure`] returns.
pub const COLUMNS: [&str; 9] = [
    "ops/s",
    "p50 µs",
    "p99 µs",
    "p99.9 µs",
    "max µs",
    "CPU µs/op",
    "RSS MiB",
    "fsync/set",
    "client µs",
];
/// The warm-up time before measuring, during which connections open and buffers grow.
const WARM_UP: Duration = Duration::from_millis(500);

/// Counters that all clients share.
#[derive(Default)]
pub struct LoadStats {
    stop: Cell<bool>,
    since: Cell<Option<Instant>>,
    counted: Cell<u64>,
    writes: Cell<u64>,
    times: RefCell<Vec<u32>>,
    errors: RefCell<Vec<String>>,
}

impl LoadStats {
    /// Whether the clients should stop.
    pub fn is_stopped(&self) -> bool {
        self.stop.get()
    }

    /// Records a finished operation.
    pub fn record(&self, started: Instant, outcome: Result<(), String>) {
        if let Err(error) = outcome {
            self.errors.borrow_mut().push(error);
        }
        let Some(since) = self.since.get() else { return };
        self.counted.set(self.counted.get() + 1);
        if started >= since {
            let time = u32::try_from(started.elapsed().as_nanos()).unwrap_or(u32::MAX);
            self.times.borrow_mut().push(time);
        }
    }

    /// Counts a write. The number of fsyncs is divided by it.
    pub fn count_write(&self) {
        self.writes.set(self.writes.get() + 1);
    }

    /// Warms up, measures for `time`, and returns the values of [`COLUMNS`].
    pub async fn measure(&self, server: &Server, time: Duration) -> Vec<f64> {
        tokio::time::sleep(WARM_UP).await;
        let syncs = fsyncs(server);
        self.writes.set(0);
        let (server_cpu, client_cpu, started) = (server.cpu(), own_cpu(), now());
        self.since.set(Some(started));
        tokio::time::sleep(time).await;
        self.since.set(None);
        let (server_cpu, client_cpu) = (server.cpu() - server_cpu, own_cpu() - client_cpu);
        let elapsed = started.elapsed();
        let (syncs, writes) = (fsyncs(server) - syncs, self.writes.get() as f64);
        let counted = self.counted.get() as f64;
        let mut times = self.times.borrow_mut();
        times.sort_unstable();
        let micros = |permille| f64::from(percentile(&times, permille)) / 1e3;
        vec![
            counted / elapsed.as_secs_f64(),
            micros(500),
            micros(990),
            micros(999),
            micros(1000),
            server_cpu * 1e6 / counted,
            server.resident() as f64 / f64::from(1 << 20),
            if writes == 0.0 { f64::NAN } else { syncs / writes },
            client_cpu * 1e6 / counted,
        ]
    }

    /// Stops the clients and prints an error if any response was wrong.
    pub async fn finish(&self, clients: Vec<JoinHandle<()>>) {
        self.stop.set(true);
        for client in clients {
            client.await.expect("a client that did not panic");
        }
        let errors = self.errors.borrow();
        if let Some(first) = errors.first() {
            println!("ERRORS: {} wrong responses, the first: {first}", errors.len());
        }
    }
}

fn fsyncs(server: &Server) -> f64 {
    server.metric("etcd_disk_wal_fsync_duration_seconds_count")
}

/// Starts `count` closed-loop clients: each sends its next request after receiving the previous
/// response. `choose` returns the next operation. With `interval`, a client starts at most one
/// operation per interval.
pub fn clients(
    server: &Server,
    requests: &Rc<Requests>,
    stats: &Rc<LoadStats>,
    count: usize,
    interval: Option<Duration>,
    choose: impl Fn(&mut Random) -> Op + Copy + 'static,
) -> Vec<JoinHandle<()>> {
    let address = server.address();
    let client = |number: usize| {
        let (requests, stats) = (Rc::clone(requests), Rc::clone(stats));
        spawn_local(async move {
            let mut random = Random::new(number as u64 + 1);
            let mut connection = match Connection::open(address).await {
                Ok(connection) => connection,
                Err(error) => return stats.record(now(), Err(error.to_string())),
            };
            let mut timer = interval.map(|interval| {
                let first = tokio::time::Instant::now() + interval * number as u32 / count as u32;
                let mut timer = tokio::time::interval_at(first, interval);
                timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
                timer
            });
            while !stats.is_stopped() {
                if let Some(timer) = &mut timer {
                    timer.tick().await;
                }
                let op = choose(&mut random);
                let started = now();
                let outcome = match connection.call(requests.bytes(op)).await {
                    Ok(response) => {
                        requests.check(op, response.status, connection.body_of(&response))
                    }
                    Err(error) => return stats.record(started, Err(error.to_string())),
                };
                if op.is_write() {
                    stats.count_write();
                }
                stats.record(started, outcome);
            }
        })
    };
    (0..count).map(client).collect()
}

/// Sets every key once, in a scattered order, with 64 clients. Returns keys per second and the
/// server's CPU time per key in microseconds.
pub async fn fill(server: &Server, keys: usize) -> (f64, f64) {
    const STRIDE: usize = 1_000_003; // a prime, so that every key is visited once
    let stats = Rc::new(LoadStats::default());
    let next = Rc::new(Cell::new(0));
    let (started, server_cpu) = (now(), server.cpu());
    let client = |_| {
        let (stats, next, address) = (Rc::clone(&stats), Rc::clone(&next), server.address());
        spawn_local(async move {
            let mut connection =
                Connection::open(address).await.expect("a connection to the server");
            let mut request = super::v2::set(0);
            while next.get() < keys {
                let key = next.replace(next.get() + 1) * STRIDE % keys;
                let path = super::v2::path(key);
                let at = b"PUT /v2/keys".len();
                request[at..at + path.len()].copy_from_slice(path.as_bytes());
                let outcome = match connection.call(&request).await {
                    Ok(response) => {
                        let body = connection.body_of(&response);
                        super::v2::check(true, &path, response.status, body)
                    }
                    Err(error) => return stats.record(started, Err(error.to_string())),
                };
                stats.record(started, outcome);
            }
        })
    };
    let all = (0..64).map(client).collect();
    stats.finish(all).await;
    let elapsed = started.elapsed().as_secs_f64();
    let server_cpu = server.cpu() - server_cpu;
    (keys as f64 / elapsed, server_cpu * 1e6 / keys as f64)
}
