//! Ends responses that clients have stopped reading, to free their memory.

use std::{
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep};

use crate::service::memory::stall_limit;

/// How often a stalled response checks whether memory has become short.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Measures how long a client has not accepted any part of a response. The default has no timeout.
#[derive(Debug, Default)]
pub struct StallTimer {
    /// `--stalled-client-timeout`. Zero disables it.
    timeout: Duration,
    client: Option<SocketAddr>,
    /// When the stall began, and the time of the next check.
    stall: Option<(Instant, Pin<Box<Sleep>>)>,
}

impl StallTimer {
    /// Creates a timer that is not running.
    pub fn new(timeout: Duration, client: Option<SocketAddr>) -> StallTimer {
        StallTimer { timeout, client, stall: None }
    }

    /// Stops the timer, because the client has accepted data.
    pub fn reset(&mut self) {
        self.stall = None;
    }

    /// Runs the timer. Ready when the response must end. A response that is not `is_large` ends only
    /// if memory is short.
    pub fn poll(&mut self, is_large: bool, cx: &mut Context<'_>) -> Poll<()> {
        let timeout = Some(self.timeout).filter(|timeout| is_large && !timeout.is_zero());
        let interval = timeout.map_or(CHECK_INTERVAL, |timeout| timeout.min(CHECK_INTERVAL));
        let (since, check) =
            self.stall.get_or_insert_with(|| (Instant::now(), Box::pin(sleep(interval))));
        loop {
            let stalled = since.elapsed();
            let reason = if timeout.is_some_and(|timeout| stalled >= timeout) {
                "stalled-client-timeout"
            } else if stall_limit().is_some_and(|limit| stalled >= limit) {
                "memory is short"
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
