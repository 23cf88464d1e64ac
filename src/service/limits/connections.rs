//! Limits connections per listener and per client address. A connection over a limit is closed
//! immediately after it is accepted, so that later connections do not queue behind it. Metrics
//! listeners have separate limits.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

/// Counts connections for metrics.
#[derive(Debug, Default)]
pub struct ConnectionMetrics {
    /// Open connections across all listeners.
    pub open: AtomicUsize,
    /// Connections closed because of the per-listener limit.
    pub rejected_by_listener: AtomicU64,
    /// Those of them for which the open file limit had lowered that limit.
    pub rejected_for_files: AtomicU64,
    /// Those of them for which a lack of memory had lowered that limit.
    pub rejected_for_memory: AtomicU64,
    /// Connections closed because of the per-address limit.
    pub rejected_by_address: AtomicU64,
}

impl ConnectionMetrics {
    /// Counts a connection that had a permit, but found no memory.
    pub fn reject_for_memory(&self) {
        self.rejected_for_memory.fetch_add(1, Ordering::Relaxed);
        self.rejected_by_listener.fetch_add(1, Ordering::Relaxed);
    }
}

/// Limits the connections of one listener.
#[derive(Debug)]
pub struct ConnectionLimiter {
    open: Mutex<Open>,
    metrics: Arc<ConnectionMetrics>,
}

/// The open connections and their limits.
#[derive(Debug, Default)]
struct Open {
    max: usize,
    /// The most connections that the open file limit allows.
    ceiling: Option<usize>,
    /// The per-address limit. If `None`, only the listener's limit applies.
    per_address: Option<usize>,
    all: usize,
    by_address: BTreeMap<IpAddr, usize>,
}

/// Counts a connection as open until it is dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    address: IpAddr,
}

impl ConnectionLimiter {
    /// Creates a limiter for `max` connections in total and `per_address` from each address.
    pub fn new(
        max: usize,
        per_address: Option<usize>,
        metrics: Arc<ConnectionMetrics>,
    ) -> Arc<ConnectionLimiter> {
        let open = Mutex::new(Open { max, per_address, ..Open::default() });
        Arc::new(ConnectionLimiter { open, metrics })
    }

    /// Changes the limits. Open connections stay open, even if they exceed them.
    pub fn set_limits(&self, max: usize, per_address: Option<usize>) {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        (open.max, open.per_address) = (max, per_address);
    }

    /// Sets the most connections that the open file limit allows, whatever the other limits are.
    pub fn set_ceiling(&self, ceiling: usize) {
        self.open.lock().unwrap_or_else(PoisonError::into_inner).ceiling = Some(ceiling);
    }

    /// Registers a connection. Returns `None` if a limit is reached.
    pub fn acquire(self: &Arc<Self>, address: IpAddr) -> Option<ConnectionPermit> {
        self.acquire_up_to(address, usize::MAX)
    }

    /// Like [`Self::acquire`], with the limit that memory sets on the listener's connections.
    pub fn acquire_up_to(
        self: &Arc<Self>,
        address: IpAddr,
        max: usize,
    ) -> Option<ConnectionPermit> {
        let address = limit_key(address);
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let lacks_files = open.ceiling.is_some_and(|ceiling| open.all >= ceiling);
        if lacks_files || open.all >= open.max.min(max) {
            // Raising the option helps only if nothing else is exhausted.
            if lacks_files {
                self.metrics.rejected_for_files.fetch_add(1, Ordering::Relaxed);
            } else if open.all >= max {
                self.metrics.rejected_for_memory.fetch_add(1, Ordering::Relaxed);
            }
            self.metrics.rejected_by_listener.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        let address_count = open.by_address.get(&address).copied().unwrap_or_default();
        if open.per_address.is_some_and(|max| address_count >= max) {
            self.metrics.rejected_by_address.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        open.by_address.insert(address, address_count + 1);
        open.all += 1;
        self.metrics.open.fetch_add(1, Ordering::Relaxed);
        Some(ConnectionPermit { limiter: Arc::clone(self), address })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let ConnectionLimiter { open, metrics } = &*self.limiter;
        let mut open = open.lock().unwrap_or_else(PoisonError::into_inner);
        open.all -= 1;
        metrics.open.fetch_sub(1, Ordering::Relaxed);
        if let Some(address_count) = open.by_address.get_mut(&self.address) {
            *address_count -= 1;
            if *address_count == 0 {
                open.by_address.remove(&self.address);
            }
        }
    }
}

/// Returns the address that a client is counted under. For IPv6 this is the /64 network, which a
/// single client usually controls.
pub fn limit_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => {
            let prefix = u128::from(v6) >> 64 << 64;
            IpAddr::V6(Ipv6Addr::from(prefix))
        }
        v4 @ IpAddr::V4(_) => v4,
    }
}

/// Returns the limit for each client listener, given `files` file descriptors for connections.
/// Metrics listeners get their share first; the rest is divided equally.
pub fn connections_per_listener(
    connections_max: usize,
    files: usize,
    clients: usize,
    probes: usize,
) -> usize {
    let left = files.saturating_sub(probes * PROBES_MAX);
    connections_max.min(left / clients.max(1)).max(1)
}

/// The maximum number of connections to a metrics listener.
pub const PROBES_MAX: usize = 64;
/// The per-address limit on a metrics listener, applied if client listeners have such a limit.
pub const PROBES_PER_ADDRESS: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_counted_until_they_are_dropped() {
        let metrics = Arc::<ConnectionMetrics>::default();
        let limiter = ConnectionLimiter::new(4, Some(2), Arc::clone(&metrics));
        let from = |text: &str| limiter.acquire(text.parse().unwrap());
        let first = from("192.0.2.1").unwrap();
        let _second = from("::ffff:192.0.2.1").expect("below the limit");
        assert!(from("192.0.2.1").is_none());
        let _third = from("2001:db8::1").unwrap();
        let _fourth = from("2001:db8::2:1").expect("below the limit");
        assert!(from("192.0.2.2").is_none(), "the listener is full");
        let counted = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        assert_eq!(
            (counted(&metrics.rejected_by_address), counted(&metrics.rejected_by_listener)),
            (1, 1)
        );
        drop(first);
        assert!(from("2001:db8::3").is_none(), "its network has two connections");
        assert_eq!(metrics.open.load(Ordering::Relaxed), 3);
        let again = from("192.0.2.1").unwrap();
        drop(again);
        assert_eq!(limiter.open.lock().unwrap().by_address.len(), 2);
        let free = ConnectionLimiter::new(3, None, Arc::default());
        let all: Vec<_> = (0..4).map(|_| free.acquire("::1".parse().unwrap())).collect();
        assert_eq!(all.iter().flatten().count(), 3);
        free.set_limits(10, Some(3));
        assert!(free.acquire("::1".parse().unwrap()).is_none(), "earlier connections count");
        assert!(free.acquire("192.0.2.1".parse().unwrap()).is_some());
    }

    #[test]
    fn a_rejection_is_attributed_to_the_limit_that_is_reached() {
        for (max, ceiling, memory, expected) in
            [(1, 9, 9, [1, 0, 0]), (9, 1, 9, [1, 1, 0]), (1, 1, 9, [1, 1, 0]), (9, 9, 1, [1, 0, 1])]
        {
            let metrics = Arc::<ConnectionMetrics>::default();
            let limiter = ConnectionLimiter::new(max, None, Arc::clone(&metrics));
            limiter.set_ceiling(ceiling);
            let permits = [(); 2].map(|()| limiter.acquire_up_to([127, 0, 0, 1].into(), memory));
            assert_eq!(permits.iter().flatten().count(), 1);
            let counters = [
                &metrics.rejected_by_listener,
                &metrics.rejected_for_files,
                &metrics.rejected_for_memory,
            ];
            assert_eq!(counters.map(|counter| counter.load(Ordering::Relaxed)), expected);
        }
    }

    #[test]
    fn files_are_divided_among_listeners() {
        for (connections_max, files, clients, probes, expected) in [
            (50_000, 100_000, 1, 0, 50_000),
            (50_000, 768, 1, 0, 768),
            (50_000, 768, 2, 1, 352),
            (50_000, 100_000, 4, 1, 24_984),
            (10, 768, 1, 1, 10),
            (10, 64, 1, 1, 1),
        ] {
            assert_eq!(connections_per_listener(connections_max, files, clients, probes), expected);
        }
    }
}
