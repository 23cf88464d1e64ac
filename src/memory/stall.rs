//! Ends responses that clients have stopped reading, to free their memory.

use std::{
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep};

use super::{engine::StallCause, status::MemoryStatus};

/// How often a stalled response checks whether memory has become short.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Measures how long a client has not accepted any part of a response.
#[derive(Debug)]
pub struct StallTimer {
    pub memory: Arc<MemoryStatus>,
    /// `--stalled-client-timeout`. Zero disables it.
    timeout: Duration,
    client: Option<SocketAddr>,
    /// When the stall began, and the time of the next check.
    stall: Option<(Instant, Pin<Box<Sleep>>)>,
}

impl StallTimer {
    /// Creates a timer that is not running.
    pub fn new(
        memory: &Arc<MemoryStatus>,
        timeout: Duration,
        client: Option<SocketAddr>,
    ) -> StallTimer {
        StallTimer { memory: Arc::clone(memory), timeout, client, stall: None }
    }

    /// Stops the timer, because the client has accepted data.
    pub fn reset(&mut self) {
        self.stall = None;
    }

    /// Like [`Self::poll`], for an HTTP/2 stream. The time for which its connection may be waiting for
    /// memory does not count, because the client is not at fault.
    pub fn poll_stream(&mut self, is_large: bool, cx: &mut Context<'_>) -> Poll<()> {
        if self.memory.sends.is_exhausted() {
            self.reset();
        }
        self.poll(is_large, cx)
    }

    /// Runs the timer. Ready when the response must end. A response that is not `is_large` ends only
    /// if the memory that it holds is needed.
    pub fn poll(&mut self, is_large: bool, cx: &mut Context<'_>) -> Poll<()> {
        let timeout = Some(self.timeout).filter(|timeout| is_large && !timeout.is_zero());
        let interval = timeout.map_or(CHECK_INTERVAL, |timeout| timeout.min(CHECK_INTERVAL));
        let (since, check) =
            self.stall.get_or_insert_with(|| (Instant::now(), Box::pin(sleep(interval))));
        loop {
            let (stalled, policy) = (since.elapsed(), self.memory.policy());
            let reason = if timeout.is_some_and(|timeout| stalled >= timeout) {
                "stalled-client-timeout"
            } else if policy.stall_max.is_some_and(|limit| stalled >= limit) {
                match policy.stall_cause {
                    StallCause::Memory => "memory is short",
                    StallCause::CompactedVersions => "readers hold too much compacted history",
                    StallCause::WaitingResponses => "other responses wait; see max-response-bytes",
                }
            } else {
                ready!(check.as_mut().poll(cx));
                check.as_mut().reset(Instant::now() + interval);
                continue;
            };
            let remote = self.client.map(|address| address.to_string());
            tracing::warn!(
                remote,
                ?stalled,
                reason,
                "ended a response that the client does not read"
            );
            return Poll::Ready(());
        }
    }
}
