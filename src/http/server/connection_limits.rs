//! Divides the file descriptors among the client listeners, and applies the connection limits to
//! them at startup and on a reload.

use std::sync::Arc;

use tracing::{info, warn};

use super::SetConnectionLimits;
use crate::service::limits::connections::{
    ConnectionLimiter, ConnectionMetrics, PROBES_MAX, PROBES_PER_ADDRESS,
};

/// The connection limiters of all listeners.
#[derive(Debug, Default)]
pub(super) struct ListenerLimiters {
    /// The most connections per client listener that the open file limit allows.
    ceiling: usize,
    listeners: Vec<Listener>,
}

#[derive(Debug)]
struct Listener {
    limiter: Arc<ConnectionLimiter>,
    is_probes: bool,
    /// Whether clients have addresses, which those of a Unix socket do not.
    is_tcp: bool,
}

impl ListenerLimiters {
    pub(super) fn new(ceiling: usize) -> ListenerLimiters {
        ListenerLimiters { ceiling, listeners: Vec::new() }
    }

    /// Creates the limiter of a listener. It admits nothing until [`Self::apply`] is called.
    pub(super) fn add(
        &mut self,
        is_probes: bool,
        is_tcp: bool,
        metrics: Arc<ConnectionMetrics>,
    ) -> Arc<ConnectionLimiter> {
        let limiter = ConnectionLimiter::new(0, None, metrics);
        if !is_probes {
            limiter.set_ceiling(self.ceiling);
        }
        self.listeners.push(Listener { limiter: Arc::clone(&limiter), is_probes, is_tcp });
        limiter
    }

    pub(super) fn apply(&self, limits: SetConnectionLimits) {
        for Listener { limiter, is_probes, is_tcp } in &self.listeners {
            let per_address = limits.per_address.filter(|_| *is_tcp);
            if *is_probes {
                limiter.set_limits(PROBES_MAX, per_address.map(|_| PROBES_PER_ADDRESS));
            } else {
                limiter.set_limits(limits.max, per_address);
            }
        }
    }

    /// Applies the limits at startup, and reports if `open_files`, the open file limit, is too low.
    pub(super) fn start(&self, limits: SetConnectionLimits, open_files: u64) {
        const MESSAGE: &str = "max-connections is capped by the open file limit; to accept more \
            connections, raise LimitNOFILE under systemd, or `ulimit -Hn`";
        self.apply(limits);
        let listeners = self.listeners.iter().filter(|listener| !listener.is_probes).count();
        if limits.max > self.ceiling.saturating_mul(listeners) {
            warn!(limit = self.ceiling, open_files, "{MESSAGE}");
        } else if limits.max > self.ceiling {
            info!(limit = self.ceiling, open_files, "{MESSAGE}"); // several listeners share the files
        }
    }

    /// Applies changed limits, and warns if they cannot take full effect.
    pub(super) fn reload(&self, limits: SetConnectionLimits) {
        self.apply(limits);
        if limits.max > self.ceiling {
            warn!(limit = self.ceiling, "max-connections is capped by the open file limit");
        }
    }
}
