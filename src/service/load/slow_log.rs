//! The warning about a slow request. It names the client and the keys, but never a value.

use std::{collections::BTreeMap, fmt::Write as _, sync::Mutex, time::Duration};

use tokio::time::Instant;

use super::{
    key_text, lock,
    trace::{self, Stage},
};

/// How many lines about one subject may be logged in a row.
const BURST_LINES: u32 = 5;
/// The interval between further lines about that subject.
const LINE_INTERVAL: Duration = Duration::from_secs(2);

/// A request that took longer than `--warning-unary-request-duration`.
#[derive(Debug, Default)]
pub struct SlowRequest<'a> {
    /// The RPC, or the HTTP method and the route. Clients must not be able to choose it freely.
    pub method: &'a str,
    /// The time until the response was ready.
    pub took: Duration,
    /// The key, or the first key of the range. Empty if the request has none.
    pub key: &'a [u8],
    /// The end of the range. Empty for a single key.
    pub range_end: &'a [u8],
    /// The size of the request's message or body.
    pub request_bytes: u64,
    /// The size of the response's message or body.
    pub response_bytes: u64,
    /// The error, if the request failed.
    pub error: Option<&'a str>,
}

/// Logs slow requests. Each method has a separate rate limit, so that a flood of slow writes does
/// not hide the one read that causes it.
#[derive(Debug, Default)]
pub struct SlowLog(LineLimit);

/// Limits the rate of log lines, separately for each subject.
#[derive(Debug, Default)]
pub struct LineLimit(Mutex<BTreeMap<String, Allowance>>);

#[derive(Debug)]
struct Allowance {
    /// When a full burst is allowed again.
    restored_at: Instant,
    unlogged: u64,
}

impl SlowLog {
    pub fn log(&self, request: &SlowRequest<'_>) {
        let Some(unlogged) = self.0.admit(request.method, Instant::now()) else { return };
        let current =
            trace::with(|it| (it.client.key.name(), it.connection.remote, it.stage_micros));
        let (name, remote, stage_micros) = current.unwrap_or_default();
        let non_empty = |text: String| (!text.is_empty()).then(|| text.escape_debug().to_string());
        // The size would reveal the length of a password.
        let is_auth = request.method.contains(".Auth/") || request.method.ends_with("/v2/auth");
        tracing::warn!(
            method = request.method,
            took = ?request.took,
            error = request.error,
            client = remote.map_or(name.address, |remote| remote.to_string()),
            user = non_empty(name.user),
            agent = non_empty(name.agent),
            forwarded_for = non_empty(name.forwarded_for),
            key = non_empty(key_text(request.key)),
            range_end = non_empty(key_text(request.range_end)),
            request_bytes = (!is_auth).then_some(request.request_bytes),
            response_bytes = request.response_bytes,
            stages = stages(stage_micros, request.took),
            unlogged,
            "slow request"
        );
    }
}

impl LineLimit {
    /// Returns the number of suppressed lines about `subject`, or `None` to suppress this one too.
    pub fn admit(&self, subject: &str, now: Instant) -> Option<u64> {
        let mut subjects = lock(&self.0);
        let allowance = subjects.entry(subject.to_owned());
        let allowance = allowance.or_insert(Allowance { restored_at: now, unlogged: 0 });
        let restored_at = allowance.restored_at.max(now) + LINE_INTERVAL;
        if restored_at > now + LINE_INTERVAL * BURST_LINES {
            allowance.unlogged += 1;
            return None;
        }
        allowance.restored_at = restored_at;
        Some(std::mem::take(&mut allowance.unlogged))
    }
}

/// Formats the stages that a request went through: `read_index=1.2ms read=80ms other=40µs`.
fn stages(stage_micros: [u32; 6], took: Duration) -> String {
    let (mut text, mut other) = (String::new(), took);
    for (name, micros) in Stage::NAMES.into_iter().zip(stage_micros).filter(|(_, it)| *it > 0) {
        let time = Duration::from_micros(micros.into());
        other = other.saturating_sub(time);
        _ = write!(text, "{name}={time:?} ");
    }
    format!("{text}other={:?}", Duration::from_micros(other.as_micros() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_method_is_limited_separately() {
        let (log, now) = (LineLimit::default(), Instant::now());
        assert_eq!((0..100).filter_map(|_| log.admit("put", now)).count(), 5);
        assert_eq!(log.admit("range", now), Some(0));
        assert_eq!(log.admit("put", now + LINE_INTERVAL), Some(95));
        assert_eq!(log.admit("put", now + LINE_INTERVAL), None);
    }

    #[test]
    fn stages_add_up_to_the_total() {
        let text = stages([0, 0, 0, 1200, 0, 80_000], Duration::from_micros(81_240));
        assert_eq!(text, "read_index=1.2ms read=80ms other=40µs");
    }
}
