//! Rate-limited logging of rejected connections, so that operators can find the cause without a
//! connection flood filling the log.

use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, LazyLock, Mutex, PoisonError},
    time::Duration,
};

use tokio::time::{Instant, sleep_until};
use tracing::warn;

/// Maximum log lines per [`WINDOW`]. Each combination of address and reason is logged once.
const LINES_MAX: usize = 5;
const WINDOW: Duration = Duration::from_secs(10);

/// Logs rejected connections, and the number suppressed by the rate limit.
#[derive(Clone, Debug, Default)]
pub struct Rejections(Arc<Mutex<Window>>);

/// The rejections in the current window.
#[derive(Debug, Default)]
struct Window {
    end: Option<Instant>,
    logged: Vec<(Option<IpAddr>, String)>,
    /// Number of suppressed rejections not yet reported in a total.
    unlogged: u64,
}

/// The way in which a rejection is reported.
#[derive(Debug, PartialEq)]
enum Action {
    /// Log it, along with the number of earlier rejections that were suppressed.
    Log { unlogged: u64 },
    /// Only count it. For the first suppressed rejection, `report_at` is when to log the total: the
    /// end of the window.
    Count { report_at: Option<Instant> },
}

impl Window {
    fn record(&mut self, now: Instant, from: Option<IpAddr>, reason: &str) -> Action {
        if self.end.is_none_or(|end| end <= now) {
            self.end = Some(now + WINDOW);
            self.logged.clear();
        }
        let is_known = self.logged.iter().any(|(ip, text)| *ip == from && text == reason);
        if is_known || self.logged.len() >= LINES_MAX {
            self.unlogged += 1;
            return Action::Count { report_at: self.end.filter(|_| self.unlogged == 1) };
        }
        self.logged.push((from, reason.to_owned()));
        Action::Log { unlogged: std::mem::take(&mut self.unlogged) }
    }
}

impl Rejections {
    /// Returns the shared instance for all client listeners of this process.
    pub fn of_clients() -> &'static Rejections {
        static CLIENTS: LazyLock<Rejections> = LazyLock::new(Rejections::default);
        &CLIENTS
    }

    /// Logs a rejected client. The address is `None` for a Unix socket. Must be called in a tokio
    /// runtime, like [`peer`](Self::peer).
    pub fn client(&self, address: Option<SocketAddr>, reason: &str) {
        if let Some(unlogged) = self.count(address, reason) {
            warn!(
                address = address_text(address),
                reason, unlogged, "rejected a client connection"
            );
        }
    }

    /// Logs a rejected connection on the peer port.
    pub fn peer(&self, address: Option<SocketAddr>, reason: &str) {
        if let Some(unlogged) = self.count(address, reason) {
            warn!(address = address_text(address), reason, unlogged, "rejected a peer connection");
        }
    }

    /// Counts a rejection. If it should be logged, returns the number of earlier ones that were
    /// suppressed.
    fn count(&self, address: Option<SocketAddr>, reason: &str) -> Option<u64> {
        let from = address.map(|address| address.ip());
        let next = self.window().record(Instant::now(), from, reason);
        match next {
            Action::Log { unlogged } => return Some(unlogged),
            Action::Count { report_at: None } => {}
            Action::Count { report_at: Some(end) } => {
                let rejections = self.clone();
                tokio::spawn(async move {
                    sleep_until(end).await;
                    let unlogged = std::mem::take(&mut rejections.window().unlogged);
                    if unlogged > 0 {
                        warn!(unlogged, "rejected more connections than were logged");
                    }
                });
            }
        }
        None
    }

    fn window(&self) -> std::sync::MutexGuard<'_, Window> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn address_text(address: Option<SocketAddr>) -> String {
    address.map_or_else(|| "unix socket".to_owned(), |address| address.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_logged_in_a_few_lines_and_counted() {
        let mut window = Window::default();
        let start = Instant::now();
        let from = |last: u8| Some(IpAddr::from([192, 0, 2, last]));
        let log = |unlogged| Action::Log { unlogged };
        assert_eq!(window.record(start, from(1), "a"), log(0));
        let first = Action::Count { report_at: Some(start + WINDOW) };
        assert_eq!(window.record(start, from(1), "a"), first);
        assert_eq!(window.record(start, from(1), "a"), Action::Count { report_at: None });
        assert_eq!(window.record(start, from(1), "b"), log(2), "another reason");
        assert_eq!(window.record(start, None, "b"), log(0), "another address");
        let flood = (2..=255).map(|last| window.record(start, from(last), "a"));
        assert_eq!(flood.filter(|next| matches!(next, Action::Log { .. })).count(), LINES_MAX - 3);
        assert_eq!(window.logged.len(), LINES_MAX);
        let later = start + WINDOW;
        assert_eq!(window.record(later, from(1), "a"), log(254 - (LINES_MAX as u64 - 3)));
    }
}
