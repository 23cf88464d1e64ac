//! The parts common to long polls: the `timeout` parameter, the conditions that end a poll, and
//! waiting for a change to a range of keys.

use std::time::Duration;

use actix_http::{StatusCode, header::HeaderName};
use bytes::Bytes;
use callboard_common::go_values::parse_duration;
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep_until};

use super::{
    response::{self, ApiResponse},
    v3::{
        Services,
        error::{NO_LEADER, RpcError, STOPPED},
        pb::etcdserverpb::{
            WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
        },
    },
};
use crate::service::{ApiContext, caller::RequestContext};

/// The header with the store's revision at the time of a response.
pub const REVISION: HeaderName = HeaderName::from_static("callboard-revision");

const TIMEOUT_MIN: Duration = Duration::from_secs(1);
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
    let text = std::str::from_utf8(value).ok()?.trim().to_ascii_lowercase();
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    parse_duration(&if is_number { text + "s" } else { text })
}

/// The time limit of one long poll.
#[derive(Clone, Copy)]
pub struct LongPoll<'a> {
    api: &'a ApiContext,
    deadline: Option<Instant>,
}

impl<'a> LongPoll<'a> {
    /// Starts the clock. Without a timeout, the poll waits indefinitely.
    pub fn start(api: &'a ApiContext, timeout: Option<Duration>) -> LongPoll<'a> {
        LongPoll { api, deadline: timeout.map(|timeout| Instant::now() + timeout) }
    }

    /// Returns the result of `event`, or `None` at the timeout.
    ///
    /// Fails when the member shuts down. A poll with a timeout also fails if the member has lost
    /// its leader, because it then cannot tell whether anything has changed.
    pub async fn wait<T>(
        &self,
        event: impl Future<Output = Result<T, RpcError>>,
    ) -> Result<Option<T>, RpcError> {
        tokio::select! {
            biased;
            result = event => result.map(Some),
            () = self.api.drain.triggered() => Err(STOPPED),
            result = self.expired() => result.map(|()| None),
        }
    }

    /// Returns the result of `read`, even if it takes longer than the timeout. Otherwise like
    /// [`LongPoll::wait`].
    pub async fn complete<T>(
        &self,
        read: impl Future<Output = Result<T, RpcError>>,
    ) -> Result<T, RpcError> {
        let mut read = std::pin::pin!(read);
        match self.wait(&mut read).await? {
            Some(result) => Ok(result),
            None => read.await,
        }
    }

    async fn expired(&self) -> Result<(), RpcError> {
        let Some(deadline) = self.deadline else { return std::future::pending().await };
        tokio::select! {
            () = sleep_until(deadline) => {}
            () = self.api.leader_lost() => return Err(NO_LEADER),
        }
        if self.api.has_no_leader() { Err(NO_LEADER) } else { Ok(()) }
    }
}

/// Waits until a key in the range may have changed after revision `after`. The caller must read the
/// keys again to find out: this also returns if the revisions since then have been compacted.
///
/// The wait counts as a watch, and fails as soon as the caller may not read the whole range.
pub async fn await_change(
    services: &Services,
    caller: &RequestContext,
    (key, range_end): (Vec<u8>, Vec<u8>),
    after: i64,
) -> Result<(), RpcError> {
    let create = WatchCreateRequest {
        key: key.into(),
        range_end: range_end.into(),
        start_revision: after.saturating_add(1),
        ..WatchCreateRequest::default()
    };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let encode = |response: &WatchResponse, cause: Option<&RpcError>| match cause {
        Some(error) => Err(error.clone()),
        None if response.events.is_empty() && response.compact_revision == 0 => Ok(Bytes::new()),
        None => Ok(Bytes::from_static(b"changed")),
    };
    let mut responses =
        services.watch(caller, Box::pin(stream::iter([Ok(create)])), encode, None)?;
    while responses.next().await.ok_or(STOPPED)??.bytes.is_empty() {}
    Ok(())
}

/// Builds the response to a poll that timed out: nothing has changed up to `revision`.
pub fn timed_out(revision: i64) -> ApiResponse {
    let mut response = response::empty(StatusCode::NO_CONTENT);
    response::set_number(&mut response, &REVISION, revision as u64);
    forbid_caching(&mut response);
    response
}

/// Keeps caches from answering the next poll with this response.
pub fn forbid_caching(response: &mut ApiResponse) {
    response::set_header(response, &actix_http::header::CACHE_CONTROL, b"no-store".to_vec());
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
