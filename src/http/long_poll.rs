//! The parts common to the long polls of `/kv` and `/services`: the `timeout` parameter, and the
//! conditions that end a poll.

use std::{
    cell::RefCell,
    pin::{Pin, pin},
    time::Duration,
};

use actix_http::{StatusCode, header::HeaderName};
use callboard_common::go_values::parse_duration;
use tokio::time::{Instant, timeout_at};

use super::{
    availability,
    response::{self, ApiResponse, LastValue},
    v3::error::RpcError,
};
use crate::{
    freshness::RequestKind,
    service::{
        ApiContext,
        limits::{RequestClass, ScopedPermit},
        staleness::MaxStale,
    },
};

/// The header with the store's revision at the time of a response.
pub const REVISION: HeaderName = HeaderName::from_static("callboard-revision");

/// Sets the [`REVISION`] header.
pub fn set_revision(response: &mut ApiResponse, revision: u64) {
    thread_local! {
        static LAST: RefCell<LastValue> = RefCell::default();
    }
    let value = LAST.with_borrow_mut(|last| last.get(revision, u64::into));
    response.headers_mut().insert(REVISION, value);
}

pub const TIMEOUT_MIN: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_mins(10);

/// The `timeout` parameter is malformed or out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("parameter timeout must be between 1s and 10m, for example timeout=30s or timeout=30")]
pub struct InvalidTimeout;

/// Parses the percent-decoded value of the `timeout` parameter.
pub fn parse_timeout(value: &[u8]) -> Result<Duration, InvalidTimeout> {
    let timeout = parse_seconds_or_duration(value);
    timeout.filter(|timeout| (TIMEOUT_MIN..=TIMEOUT_MAX).contains(timeout)).ok_or(InvalidTimeout)
}

/// Parses a number of seconds (`30`, `1.5`) or a duration with units (`30s`, `1m30s`).
pub fn parse_seconds_or_duration(value: &[u8]) -> Option<Duration> {
    let text = std::str::from_utf8(value).ok()?.trim();
    if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return parse_duration(&format!("{text}s"));
    }
    parse_duration(text).or_else(|| parse_duration(&text.to_ascii_lowercase()))
}

/// The time limit of one long poll.
#[derive(Clone, Copy)]
pub struct LongPoll {
    deadline: Option<Instant>,
}

impl LongPoll {
    /// Starts the clock. Without a timeout, the poll waits indefinitely.
    pub fn start(timeout: Option<Duration>) -> LongPoll {
        LongPoll { deadline: timeout.map(|timeout| Instant::now() + timeout) }
    }

    /// Returns the result of `event`, or `None` at the timeout. Fails instead if the member is then
    /// not current, because it cannot tell whether anything has changed.
    ///
    /// A poll with `max_stale` fails only beyond that bound. It times out early when the member
    /// becomes stale or current, so that its client learns of that.
    pub async fn wait<T>(
        self,
        api: &ApiContext,
        max_stale: Option<&MaxStale>,
        event: Pin<&mut impl Future<Output = Result<T, RpcError>>>,
    ) -> Result<Option<T>, RpcError> {
        if let Some(max_stale) = max_stale {
            // Boxed, so that it does not enlarge the future of every poll.
            return Box::pin(async move {
                let result = tokio::select! {
                    biased;
                    result = self.until_deadline(event) => result?,
                    () = max_stale.ends_poll(api, api.published.freshness.state()) => None,
                };
                max_stale.check(api)?;
                Ok(result)
            })
            .await;
        }
        match self.until_deadline(event).await? {
            None => Ok(api.admit(RequestKind::PollTimeout).map(|()| None)?),
            result => Ok(result),
        }
    }

    async fn until_deadline<T>(
        self,
        event: Pin<&mut impl Future<Output = Result<T, RpcError>>>,
    ) -> Result<Option<T>, RpcError> {
        let Some(deadline) = self.deadline else { return event.await.map(Some) };
        timeout_at(deadline, event).await.ok().transpose()
    }

    /// Returns the result of [`availability::read`]. Fails at the timeout.
    pub async fn read<T>(
        self,
        api: &ApiContext,
        max_stale: Option<&MaxStale>,
        read: Pin<&mut impl Future<Output = Result<T, RpcError>>>,
    ) -> Result<T, RpcError> {
        let read = pin!(availability::read(api, max_stale.is_some(), read));
        self.wait(api, None, read).await?.ok_or(RpcError::Timeout)
    }
}

/// Counts a waiting poll as a held request and as a watcher, until it is dropped.
pub struct PollPermit<'a> {
    api: &'a ApiContext,
    _permit: ScopedPermit<'a>,
}

impl PollPermit<'_> {
    /// Fails if there are too many held requests.
    pub fn acquire(api: &ApiContext) -> Result<PollPermit<'_>, RpcError> {
        let permit = api.limits.acquire_scoped(RequestClass::Held)?;
        api.monitoring.metrics.watchers.inc();
        Ok(PollPermit { api, _permit: permit })
    }
}

impl Drop for PollPermit<'_> {
    fn drop(&mut self) {
        self.api.monitoring.metrics.watchers.dec();
    }
}

/// Builds the response to a poll that timed out: nothing has changed up to `revision`.
pub fn timed_out(revision: i64) -> ApiResponse {
    let mut response = response::empty(StatusCode::NO_CONTENT);
    set_revision(&mut response, revision as u64);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_seconds_or_durations() {
        for (text, millis) in [
            ("1", 1000),
            ("30", 30_000),
            ("1.5", 1500),
            ("30s", 30_000),
            ("30S", 30_000),
            (" 30s\r", 30_000),
            ("1m30s", 90_000),
            ("2500ms", 2500),
            ("600", 600_000),
            ("10m", 600_000),
        ] {
            assert_eq!(parse_timeout(text.as_bytes()), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "0", "0s", "999ms", "601", "1h", "-5", "s", "1m30", "1.2.3", "30000", "x"]
        {
            assert_eq!(parse_timeout(text.as_bytes()), Err(InvalidTimeout), "{text}");
        }
    }
}
