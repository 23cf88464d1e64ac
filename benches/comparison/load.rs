//! Clients that run until they are stopped, and the statistics of a measured interval.
//!
//! The clients are local tasks of a current-thread runtime, so the counters need no lock.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use tokio::{
    sync::Notify,
    task::{JoinHandle, LocalSet, spawn_local},
    time::timeout,
};

use crate::support::{now, process, server::Server, stats::percentile};

/// The warm-up time before measuring, during which connections open and buffers grow.
const WARM_UP: Duration = Duration::from_millis(500);
const CYCLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a future, which may spawn local tasks, on the current thread.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(LocalSet::new().run_until(future))
}

/// The result of a measured interval.
#[derive(Clone, Copy)]
pub struct Measurement {
    pub count: f64,
    pub per_second: f64,
    pub p50_millis: f64,
    pub p99_millis: f64,
    /// The user and system CPU time of all server threads per operation.
    pub cpu_micros: f64,
}

/// The state that all clients of a workload share.
#[derive(Default)]
pub struct Recorder {
    /// Differs between loads, so that a later one does not find its keys in the CPU cache.
    pub seed: u64,
    is_stopped: Cell<bool>,
    is_measuring: Cell<bool>,
    latencies_micros: RefCell<Vec<u32>>,
}

impl Recorder {
    /// Whether the clients should stop.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.get()
    }

    /// Records a finished operation.
    pub fn record(&self, started: Instant) {
        if self.is_measuring.get() {
            self.latencies_micros.borrow_mut().push(started.elapsed().as_micros() as u32);
        }
    }
}

/// A set of running clients.
pub struct Load {
    recorder: Rc<Recorder>,
    clients: Vec<JoinHandle<()>>,
}

impl Default for Load {
    fn default() -> Load {
        static LOADS: AtomicU64 = AtomicU64::new(0);
        let seed = LOADS.fetch_add(1, Ordering::Relaxed) << 16;
        Load { recorder: Rc::new(Recorder { seed, ..Recorder::default() }), clients: Vec::new() }
    }
}

impl Load {
    /// Starts a client, which must return once the recorder is stopped.
    pub fn spawn(&mut self, client: impl AsyncFnOnce(&Recorder) + 'static) {
        let recorder = Rc::clone(&self.recorder);
        self.clients.push(spawn_local(async move { client(&recorder).await }));
    }

    /// Warms up, measures for `time`, and stops the clients.
    pub async fn measure(self, server: &Server, time: Duration) -> Measurement {
        tokio::time::sleep(WARM_UP).await;
        self.measure_during(server, tokio::time::sleep(time)).await.0
    }

    /// Like [`Load::measure`], for any server process whose clients work in cycles. It measures
    /// whole cycles, because a partial one would distort the CPU time per operation.
    pub async fn measure_cycles(self, pid: u32, time: Duration, cycle_end: &Notify) -> Measurement {
        let wait_at_least = async |time| {
            tokio::time::sleep(time).await;
            let is_over = timeout(CYCLE_TIMEOUT, cycle_end.notified()).await.is_ok();
            assert!(is_over, "a client has failed or stalled");
        };
        wait_at_least(WARM_UP).await;
        self.measure_with(|| process::cpu(pid), wait_at_least(time)).await.0
    }

    /// Measures any server process for `time`, without a warm-up.
    pub async fn measure_process(self, pid: u32, time: Duration) -> Measurement {
        self.measure_with(|| process::cpu(pid), tokio::time::sleep(time)).await.0
    }

    /// Measures until `interval` completes, and stops the clients.
    pub async fn measure_during<T>(
        self,
        server: &Server,
        interval: impl Future<Output = T>,
    ) -> (Measurement, T) {
        self.measure_with(|| server.cpu(), interval).await
    }

    async fn measure_with<T>(
        self,
        cpu_seconds: impl Fn() -> f64,
        interval: impl Future<Output = T>,
    ) -> (Measurement, T) {
        let (cpu_before, started) = (cpu_seconds(), now());
        self.recorder.is_measuring.set(true);
        let output = interval.await;
        self.recorder.is_measuring.set(false);
        let (cpu, elapsed) = (cpu_seconds() - cpu_before, started.elapsed());
        self.recorder.is_stopped.set(true);
        for client in self.clients {
            client.await.expect("every response is correct");
        }
        let mut latencies = self.recorder.latencies_micros.take();
        latencies.sort_unstable();
        let count = latencies.len() as f64;
        let measurement = Measurement {
            count,
            per_second: count / elapsed.as_secs_f64(),
            p50_millis: f64::from(percentile(&latencies, 500)) / 1e3,
            p99_millis: f64::from(percentile(&latencies, 990)) / 1e3,
            cpu_micros: cpu * 1e6 / count,
        };
        (measurement, output)
    }
}
