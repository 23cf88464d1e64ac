//! Selects endpoints for a client's requests. Failed endpoints are skipped for a while. Performs no
//! I/O; the caller supplies the time.
//!
//! Rendezvous hashing gives each client connection its own endpoint order. This spreads connections
//! across all endpoints, and when an endpoint fails, only its connections move. Connections are
//! sticky, because another member may lag slightly and return older data to the client.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicBool},
    time::Duration,
};

use tokio::time::Instant;

use super::pool::Pool;
use crate::{config::Url, tls::Destination};

/// A member that requests are forwarded to.
#[derive(Debug)]
pub struct Endpoint {
    pub url: Url,
    /// Idle connections to the endpoint.
    pub pool: Pool,
    /// After a failure, the time until which the endpoint is skipped.
    down_until: Mutex<Option<Instant>>,
    /// Whether the last readiness check failed.
    pub is_unready: AtomicBool,
    /// When that check ended. Locked during a check, so that concurrent requests share it.
    pub checked_at: tokio::sync::Mutex<Option<Instant>>,
}

impl Endpoint {
    /// Creates an endpoint that is up.
    pub fn new(url: Url) -> Arc<Endpoint> {
        Arc::new(Endpoint {
            url,
            pool: Pool::default(),
            down_until: Mutex::new(None),
            is_unready: AtomicBool::new(false),
            checked_at: tokio::sync::Mutex::default(),
        })
    }

    /// Returns `host:port`, as in the URL.
    pub fn authority(&self) -> &str {
        let text = self.url.as_str();
        text.split_once("://").map_or(text, |(_, authority)| authority)
    }

    /// Returns the host and port to connect to.
    pub fn destination(&self) -> Destination {
        let (host, port) = self.url.address();
        Destination { is_secure: self.url.scheme().is_tls(), host: host.to_owned(), port }
    }

    /// Whether requests may be sent to the endpoint.
    pub fn is_up(&self, now: Instant) -> bool {
        self.down_until().is_none_or(|until| until <= now)
    }

    /// Marks the endpoint as up after a response.
    pub fn mark_up(&self) {
        *self.down_until() = None;
    }

    /// Marks the endpoint as down until the given time.
    pub fn mark_down(&self, until: Option<Instant>) {
        *self.down_until() = until;
    }

    fn down_until(&self) -> MutexGuard<'_, Option<Instant>> {
        self.down_until.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The list of endpoints.
#[derive(Debug)]
pub struct Director {
    endpoints: Mutex<Vec<Arc<Endpoint>>>,
    failure_wait: Duration,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code panics while it holds one of these locks.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Director {
    /// Creates an empty list. An endpoint is skipped for `failure_wait` after a failure.
    pub fn new(failure_wait: Duration) -> Director {
        Director { endpoints: Mutex::default(), failure_wait }
    }

    /// Returns all endpoints, including those that are down.
    pub fn all(&self) -> Vec<Arc<Endpoint>> {
        locked(&self.endpoints).clone()
    }

    /// Replaces the list and returns whether it changed. Retained endpoints keep their connections
    /// and state.
    pub fn replace(&self, urls: &[Url]) -> bool {
        let mut endpoints = locked(&self.endpoints);
        let existing = |url: &Url| endpoints.iter().find(|endpoint| endpoint.url == *url).cloned();
        let new: Vec<_> = urls
            .iter()
            .map(|url| existing(url).unwrap_or_else(|| Endpoint::new(url.clone())))
            .collect();
        let has_changed = new.len() != endpoints.len()
            || new.iter().zip(&*endpoints).any(|(new, old)| new.url != old.url);
        *endpoints = new;
        has_changed
    }

    /// Returns the endpoints that are up, in the order in which to try them. `client` must be the
    /// same for all requests of a connection.
    pub fn candidates(&self, client: u64, now: Instant) -> Vec<Arc<Endpoint>> {
        let mut up: Vec<_> = self.all().into_iter().filter(|e| e.is_up(now)).collect();
        up.sort_by_key(|endpoint| rank(client, &endpoint.url));
        up
    }

    /// Returns the endpoints that are down, beginning with the one whose failure is the oldest.
    pub fn skipped(&self, now: Instant) -> Vec<Arc<Endpoint>> {
        let mut down: Vec<_> = self.all().into_iter().filter(|e| !e.is_up(now)).collect();
        down.sort_by_cached_key(|endpoint| *endpoint.down_until());
        down
    }

    /// Marks an endpoint as down after a failure. Returns whether it was up before.
    pub fn mark_down(&self, endpoint: &Endpoint, now: Instant) -> bool {
        let was_up = endpoint.is_up(now);
        endpoint.mark_down(now.checked_add(self.failure_wait));
        was_up
    }
}

fn rank(client: u64, url: &Url) -> u64 {
    let mut hasher = DefaultHasher::new();
    client.hash(&mut hasher);
    url.as_str().hash(&mut hasher);
    hasher.finish()
}

/// Computes the `client` argument of [`Director::candidates`] from a client's address, or from any
/// other key that must stick to one endpoint.
pub fn client_number(key: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn urls(ports: &[u16]) -> Vec<Url> {
        ports.iter().map(|port| Url::parse(&format!("http://a:{port}")).unwrap()).collect()
    }

    fn director(ports: &[u16]) -> Director {
        let director = Director::new(Duration::from_secs(5));
        director.replace(&urls(ports));
        director
    }

    fn first(director: &Director, client: u64, now: Instant) -> u16 {
        director.candidates(client, now)[0].url.port()
    }

    #[test]
    fn clients_are_distributed_and_stay_with_their_endpoint() {
        let (director, now) = (director(&[1, 2, 3]), Instant::now());
        let mut counts = BTreeMap::new();
        for client in 0..300 {
            let port = first(&director, client, now);
            assert_eq!(first(&director, client, now), port);
            *counts.entry(port).or_insert(0) += 1;
        }
        assert!(counts.len() == 3 && counts.values().all(|count| *count > 50), "{counts:?}");
    }

    #[test]
    fn only_the_clients_of_a_failed_endpoint_move() {
        let (director, now) = (director(&[1, 2, 3]), Instant::now());
        let before: Vec<u16> = (0..100).map(|client| first(&director, client, now)).collect();
        let failed = director.all().into_iter().find(|e| e.url.port() == 2).unwrap();
        assert!(director.mark_down(&failed, now));
        assert!(!director.mark_down(&failed, now), "it was down already");
        for (client, before) in before.iter().enumerate() {
            let after = first(&director, client as u64, now);
            assert!(after != 2 && (after == *before || *before == 2));
        }
        let later = now + Duration::from_secs(5);
        let again: Vec<u16> = (0..100).map(|client| first(&director, client, later)).collect();
        assert_eq!(again, before);
        failed.mark_up();
        assert_eq!(director.candidates(0, now).len(), 3);
    }

    #[test]
    fn an_endpoint_that_stays_in_the_list_keeps_its_state() {
        let (director, now) = (director(&[1, 2]), Instant::now());
        let two = director.all()[1].clone();
        director.mark_down(&two, now);
        assert!(!director.replace(&urls(&[1, 2])));
        assert!(director.replace(&urls(&[2, 3])));
        let ports: Vec<u16> = director.candidates(0, now).iter().map(|e| e.url.port()).collect();
        assert_eq!(ports, [3]);
        assert!(Arc::ptr_eq(&two, &director.all()[0]));
    }
}
