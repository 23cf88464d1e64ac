//! `callboard check perf`: writes at a fixed rate, and checks whether the cluster keeps up.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    progress::Progress,
};
use tokio::time::sleep_until;

use super::{LoadArgs, is_empty, load::WriteLoad, print_errors, print_result};

const DURATION: Duration = Duration::from_secs(60);
/// How early a write may start, to allow for timer imprecision.
const TIMER_PRECISION: Duration = Duration::from_millis(1);

pub async fn run(context: &Context, prefix: &str, args: &LoadArgs) -> Result<(), CommandError> {
    let (rate, connections) = args.choose([(150, 50), (1000, 200), (8000, 500), (15000, 1000)])?;
    if !is_empty(context, prefix).await? {
        let message = format!(
            "prefix {prefix:?} has keys. Delete with 'etcdctl del --prefix {prefix}' first"
        );
        return Err(CommandError::input(message));
    }
    let writes = WriteLoad { prefix, key_bytes: 256, value_bytes: 1024, connections };
    let client = context.client().await?;
    let progress = Progress::counting(context, DURATION.as_secs(), "seconds");
    let rate_limiter = RateLimiter::new(rate, DURATION);
    let next = async || {
        progress.set(rate_limiter.started.elapsed().as_secs());
        rate_limiter.next().await
    };
    let results = tokio::select! {
        results = writes.run(client, next) => Some(results),
        _ = tokio::signal::ctrl_c() => None,
    };
    drop(progress);
    if let Err(error) = args.clean_up(context, prefix).await {
        let line = format!("FAIL: Cleanup failed during key deletion: ERROR({error})");
        print_result(context, false, &line)?;
    }
    let Some(results) = results else {
        return Err(CommandError::new(ExitStatus::Interrupted, "interrupted"));
    };
    print_errors(context, &results)?;
    let (slowest, deviation) = (results.slowest, results.deviation());
    let writes = results.rate() as u64 + 1;
    let is_fast = results.rate() / f64::from(rate) > 0.9;
    let is_slowest_good = slowest <= 0.5;
    let is_deviation_good = deviation <= 0.1;
    for (is_good, good, bad) in [
        (
            is_fast,
            format!("PASS: Throughput is {writes} writes/s"),
            format!("FAIL: Throughput too low: {writes} writes/s"),
        ),
        (
            is_slowest_good,
            format!("PASS: Slowest request took {slowest:.6}s"),
            format!("Slowest request took too long: {slowest:.6}s"),
        ),
        (
            is_deviation_good,
            format!("PASS: Stddev is {deviation:.6}s"),
            format!("Stddev too high: {deviation:.6}s"),
        ),
    ] {
        print_result(context, is_good, if is_good { &good } else { &bad })?;
    }
    if results.errors.is_empty() && is_fast && is_slowest_good && is_deviation_good {
        print_result(context, true, "PASS")
    } else {
        print_result(context, false, "FAIL")?;
        Err(CommandError::failure(""))
    }
}

/// Starts writes at a fixed rate. Writes that cannot start on time are skipped.
struct RateLimiter {
    started: Instant,
    end: Instant,
    interval: Duration,
    next: Cell<Instant>,
}

impl RateLimiter {
    fn new(rate: u32, duration: Duration) -> RateLimiter {
        let started = Instant::now();
        let interval = Duration::from_secs(1) / rate;
        RateLimiter { started, end: started + duration, interval, next: Cell::new(started) }
    }

    /// Waits until the next write may start. Returns `false` if there are no more.
    async fn next(&self) -> bool {
        let now = Instant::now();
        let start = self.next.get().max(now.checked_sub(TIMER_PRECISION).unwrap_or(now));
        if start >= self.end {
            return false;
        }
        self.next.set(start + self.interval);
        if start > now + TIMER_PRECISION {
            sleep_until(start.into()).await;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn writes_start_at_a_fixed_rate() {
        let rate_limiter = RateLimiter::new(1000, Duration::from_millis(200));
        let mut count = 0;
        while rate_limiter.next().await {
            count += 1;
        }
        // A busy machine may skip some writes, but never adds any.
        assert!((1..=201).contains(&count), "{count}");
    }
}
