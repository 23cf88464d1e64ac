//! Lets connections wait in a listener's accept queue, and takes out those that have waited too
//! long.
//!
//! The others are still there when the real server takes the listener over, so no connection has to
//! be handed from one server to another.

use std::{collections::VecDeque, future::pending, io, os::fd::OwnedFd, time::Duration};

use tokio::{
    io::Interest,
    net::UnixStream,
    time::{Instant, sleep_until, timeout},
};

use crate::http::server::unix::Listener;

/// The maximum number of arrival times that are tracked. An accept queue is no longer.
const ARRIVALS_MAX: usize = 4096;
/// The time allowed for accepting a connection that is already queued.
const ACCEPT_TIMEOUT: Duration = Duration::from_millis(1);

/// The connections that are waiting at a listener.
pub(super) struct Backlog<L: Listener> {
    listener: L,
    /// The same socket, of whatever family. Only its readiness is used, which is set again by each
    /// new connection.
    events: UnixStream,
    /// When connections arrived. Several that arrive together may have only one entry.
    arrivals: VecDeque<Instant>,
}

impl<L: Listener> Backlog<L> {
    /// Watches `listener`, of which `socket` is a duplicate.
    pub(super) fn new(listener: L, socket: OwnedFd) -> io::Result<Backlog<L>> {
        let events = UnixStream::from_std(socket.into())?;
        Ok(Backlog { listener, events, arrivals: VecDeque::new() })
    }

    /// Passes the next connections that have waited for `wait`, which may change between arrivals, to
    /// `on_expired`. It never holds a connection, so it loses none when it is dropped.
    pub(super) async fn accept_expired(
        &mut self,
        wait: impl Fn() -> Duration,
        mut on_expired: impl FnMut(L::Stream),
    ) {
        self.wait_for_expiry(wait).await;
        // Once every recorded arrival has expired, the connections without an entry have too.
        for _ in 0..ARRIVALS_MAX {
            let Ok(Ok(stream)) = timeout(ACCEPT_TIMEOUT, self.listener.next()).await else { break };
            on_expired(stream);
            if !self.arrivals.is_empty() {
                break;
            }
        }
    }

    async fn wait_for_expiry(&mut self, wait: impl Fn() -> Duration) {
        loop {
            let expiry = self.arrivals.front().map(|&arrival| arrival + wait());
            tokio::select! {
                biased;
                Ok(()) = self.events.readable() => {
                    let clear_readiness = || Err::<(), _>(io::ErrorKind::WouldBlock.into());
                    _ = self.events.try_io(Interest::READABLE, clear_readiness);
                    if self.arrivals.len() < ARRIVALS_MAX {
                        self.arrivals.push_back(Instant::now());
                    }
                }
                () = sleep_until(expiry.unwrap_or_else(Instant::now)), if expiry.is_some() => {
                    self.arrivals.pop_front();
                    return;
                }
                else => pending().await, // the runtime is shutting down
            }
        }
    }
}
