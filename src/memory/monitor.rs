//! Measures the process for the engine, and publishes its policy.

use std::{
    mem,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use callboard_common::platform;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::warn;

use super::{
    cadence::{QuietPeriod, traffic_allowance},
    engine::{Measurement, MemoryEffect, MemoryEngine},
    limit::{limits, return_freed_memory},
    pool::Account,
    status::MemoryStatus,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Replaces that interval while work waits, or the process takes more than half of its memory.
const FAST_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// How often the limits are read, because a container can be resized while it runs. It is also the
/// interval of a quiet process.
const LIMIT_INTERVAL: Duration = Duration::from_secs(1);
/// The kernel's memory for an idle connection, which counts toward the limit of a container.
const SOCKET_BYTES: u64 = 4 << 10;

/// Runs the engine. `complete` adds the store to a measurement, and returns the number of sockets.
/// `apply` is called after each policy has been published.
pub async fn monitor(
    status: &MemoryStatus,
    limit: u64,
    mut complete: impl FnMut(&mut Measurement) -> usize,
    apply: impl Fn(&Measurement, Vec<MemoryEffect>),
) {
    if platform::resident_and_swapped_bytes().is_none() {
        warn!(
            "cannot measure the memory of this process, so clients are not limited when it runs out"
        );
    }
    let mut input = Measurement { limit, ..Measurement::default() };
    let (mut engine, mut measured_at) = (MemoryEngine::default(), Instant::now());
    let (mut limits_due, mut quiet) = (measured_at, QuietPeriod::default());
    loop {
        input.elapsed = mem::replace(&mut measured_at, Instant::now()).elapsed();
        if measured_at >= limits_due {
            limits_due = measured_at + LIMIT_INTERVAL;
            // Announcing a limit takes new peer streams, and a virtual machine's memory can fluctuate.
            let is_new = |limit: &u64| limit.abs_diff(input.limit) > input.limit / 128;
            let limits = limits();
            input.limit = limits.map(|it| it.fatal).filter(is_new).unwrap_or(input.limit);
            input.soft_limit = limits.map_or(input.limit, |it| it.soft);
        }
        (input.sockets, input.refused) = (platform::socket_buffer_bytes(), status.take_refused());
        let kernel = complete(&mut input) as u64 * SOCKET_BYTES + input.sockets;
        input.used = platform::resident_and_swapped_bytes().unwrap_or(0) + kernel;
        let (policy, effects) = engine.handle(&input);
        let interval =
            if input.used > input.limit / 2 { FAST_CHECK_INTERVAL } else { CHECK_INTERVAL };
        // Whatever has delayed this thread may also have delayed the work that holds reservations.
        status.publish(policy, input.elapsed.min(interval));
        apply(&input, effects);
        let had_traffic = status.sends.traffic.allow(traffic_allowance(&input));
        if quiet.extend(&input, &policy, had_traffic) {
            let due =
                if interval == CHECK_INTERVAL { limits_due } else { measured_at + CHECK_INTERVAL };
            tokio::select! {
                () = sleep_until(due) => continue,
                () = status.sends.traffic.exceeded() => {}
                () = status.sends.demand.notified() => {}
            }
            sleep_until(measured_at + FAST_CHECK_INTERVAL).await;
            continue;
        }
        sleep(FAST_CHECK_INTERVAL).await;
        if interval == CHECK_INTERVAL
            && !status.sends.is_exhausted()
            && !status.pool().has_waiting(Account::Receives)
            && !status.pool().has_waiting(Account::Streams)
        {
            let rest = CHECK_INTERVAL.saturating_sub(FAST_CHECK_INTERVAL);
            _ = timeout(rest, status.sends.demand.notified()).await;
        }
    }
}

/// Watches the memory of a proxy, which has only connections.
pub async fn monitor_proxy(status: Arc<MemoryStatus>) {
    let apply = |_: &Measurement, effects: Vec<MemoryEffect>| {
        for effect in effects {
            if let MemoryEffect::ReturnFreedMemory { is_urgent } = effect {
                return_freed_memory(is_urgent);
            }
        }
    };
    monitor(&status, u64::MAX, |_| status.sends.connections.load(Relaxed), apply).await;
}
