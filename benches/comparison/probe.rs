//! Measures the latency of puts while another workload runs.
//!
//! The puts have a dedicated thread, so that they do not queue in the load generator. They are sent
//! at a fixed rate without waiting for responses, so that a stall counts for its whole duration.

use std::{
    thread::{self, JoinHandle},
    time::Duration,
};

use callboard::http::v3::pb::etcdserverpb::{PutRequest, PutResponse};
use futures_util::future::join_all;
use tokio::{
    sync::oneshot::{self, error::TryRecvError},
    task::{JoinSet, spawn_blocking},
    time::{MissedTickBehavior, interval, sleep, timeout},
};

use super::{grpc::Channel, load::block_on, tls::Endpoint, v3};
use crate::support::now;

const PUT_INTERVAL: Duration = Duration::from_millis(10);
const PUT_TIMEOUT: Duration = Duration::from_secs(10);
/// The puts rotate among connections, which the server may assign to different threads.
const CONNECTIONS: usize = 4;

/// A thread that sends puts to one member.
pub struct Probe {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Samples>,
}

/// The results of a probe.
pub struct Samples {
    /// The time until each put succeeded, failed or timed out, in ascending order.
    pub latencies_micros: Vec<u32>,
    pub failures: usize,
}

impl Probe {
    /// Starts a probe, and waits until the member has acknowledged a put on each connection.
    pub async fn start(endpoint: Endpoint) -> Probe {
        let ((stop, stopped), (ready, connected)) = (oneshot::channel(), oneshot::channel());
        let thread = thread::spawn(move || block_on(sample(endpoint, ready, stopped)));
        connected.await.expect("the probe connects");
        Probe { stop, thread }
    }

    /// Stops sending, and waits for the puts in flight.
    pub async fn finish(self) -> Samples {
        let Probe { stop, thread } = self;
        drop(stop);
        spawn_blocking(|| thread.join().expect("the probe's samples")).await.expect("no panic")
    }
}

async fn connect(endpoint: &Endpoint) -> Channel {
    let started = now();
    loop {
        if let Ok(channel) = endpoint.try_channel().await
            && try_put(&channel).await.is_some()
        {
            return channel;
        }
        assert!(started.elapsed() < 3 * PUT_TIMEOUT, "the member does not serve");
        sleep(PUT_INTERVAL).await;
    }
}

async fn sample(
    endpoint: Endpoint,
    ready: oneshot::Sender<()>,
    mut stopped: oneshot::Receiver<()>,
) -> Samples {
    let channels = join_all((0..CONNECTIONS).map(|_| connect(&endpoint))).await;
    _ = ready.send(());
    let (mut puts, mut ticks) = (JoinSet::new(), interval(PUT_INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while stopped.try_recv() == Err(TryRecvError::Empty) {
        ticks.tick().await;
        let (channel, started) = (channels[puts.len() % CONNECTIONS].clone(), now());
        puts.spawn_local(async move {
            let has_failed = try_put(&channel).await.is_none();
            (started.elapsed().as_micros() as u32, has_failed)
        });
    }
    let mut puts = puts.join_all().await;
    puts.sort_unstable();
    Samples {
        latencies_micros: puts.iter().map(|(micros, _)| *micros).collect(),
        failures: puts.iter().filter(|(_, has_failed)| *has_failed).count(),
    }
}

/// Puts a key that nobody watches. Returns `None` if the put fails or times out.
pub async fn try_put(channel: &Channel) -> Option<PutResponse> {
    let request = PutRequest { key: v3::key(0), value: v3::VALUE, ..PutRequest::default() };
    timeout(PUT_TIMEOUT, channel.call(v3::PUT, &request)).await.ok()?.ok()
}
