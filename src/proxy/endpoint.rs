//! The endpoints of a proxy or gateway, their state, and the order in which clients use them.

use std::{
    hash::{DefaultHasher, Hash, Hasher as _},
    mem,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use tokio::time::Instant;
use tracing::{info, warn};

use super::{
    health::{Health, History, Verdict},
    lock,
};
use crate::{service::shutdown::ShutdownSignal, tls::Destination};

/// A server to which clients are forwarded.
#[derive(Debug)]
pub struct Endpoint {
    /// The address, as logs and the status show it.
    pub name: String,
    pub destination: Destination,
    /// The `Host` header of requests.
    pub host: String,
    /// Lower numbers are preferred.
    pub priority: u16,
    /// A hash of the name.
    seed: u64,
    /// The number of connections in the pools of all workers.
    pub idle_connections: AtomicUsize,
    /// Set whenever it sends something to a client of the gateway.
    pub has_traffic: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    history: History,
    /// When it has failed a client, and for how long the others are preferred after that.
    failure: Option<(Instant, Duration)>,
    closing: Arc<ShutdownSignal>,
    moving: Arc<ShutdownSignal>,
}

/// How suitable an endpoint is for a new client. Lower is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    pub health: Health,
    /// Whether it has failed a client recently.
    has_failed: bool,
    priority: u16,
}

impl Rank {
    /// Whether nothing is known against the endpoint.
    pub fn is_up(self) -> bool {
        self.health == Health::Ready && !self.has_failed
    }
}

impl Endpoint {
    /// Creates an endpoint. `assumed` applies until its first check.
    pub fn new(name: String, destination: Destination, priority: u16, assumed: Health) -> Endpoint {
        let (history, closing, moving) =
            (History::assuming(assumed), Arc::default(), Arc::default());
        Endpoint {
            seed: client_number(&name),
            name,
            host: destination.host_header(),
            destination,
            priority,
            idle_connections: AtomicUsize::new(0),
            has_traffic: AtomicBool::new(false),
            state: Mutex::new(State { history, failure: None, closing, moving }),
        }
    }

    pub fn history(&self) -> History {
        lock(&self.state).history
    }

    pub fn rank(&self) -> Rank {
        let state = lock(&self.state);
        let has_failed = state.failure.is_some_and(|(at, wait)| at.elapsed() < wait);
        Rank { health: state.history.health, has_failed, priority: self.priority }
    }

    /// Makes new clients prefer the other endpoints for `wait`. Returns whether this one was up.
    pub fn record_failure(&self, wait: Duration) -> bool {
        let was_up = self.rank().is_up();
        lock(&self.state).failure = Some((Instant::now(), wait));
        was_up
    }

    /// Records that the endpoint has accepted a new connection.
    pub fn record_connection(&self) {
        lock(&self.state).failure = None;
    }

    /// Returns the signal at which a connection that is opened now must be closed.
    pub fn closing(&self) -> Arc<ShutdownSignal> {
        Arc::clone(&lock(&self.state).closing)
    }

    /// Returns the signal at which a request that is sent now moves to another endpoint, if it can.
    pub fn moving(&self) -> Arc<ShutdownSignal> {
        Arc::clone(&lock(&self.state).moving)
    }

    pub fn has_connections(&self) -> bool {
        Arc::strong_count(&lock(&self.state).closing) > 1
    }

    /// Triggers both signals. Returns whether anything was waiting for them.
    pub fn close_connections(&self) -> bool {
        self.move_requests();
        let had_connections = self.has_connections();
        let closing = mem::take(&mut lock(&self.state).closing);
        closing.trigger();
        had_connections
    }

    fn move_requests(&self) {
        let moving = mem::take(&mut lock(&self.state).moving);
        moving.trigger();
    }
}

/// The list of endpoints.
#[derive(Debug, Default)]
pub struct Endpoints(ArcSwap<Vec<Arc<Endpoint>>>);

impl Endpoints {
    pub fn all(&self) -> Arc<Vec<Arc<Endpoint>>> {
        self.0.load_full()
    }

    pub fn replace(&self, endpoints: Vec<Arc<Endpoint>>) {
        self.0.store(Arc::new(endpoints));
    }

    /// Records the result of a check, and carries out the verdict. `reason` explains a failure.
    pub fn record_check(&self, endpoint: &Endpoint, health: Health, reason: &str) {
        let (before, history) = {
            let history = &mut lock(&endpoint.state).history;
            let before = *history;
            history.record(health, Instant::now());
            (before, *history)
        };
        let (name, is_first) = (&endpoint.name, before.checked.is_none());
        match health {
            _ if health == before.health && !is_first => {}
            Health::Ready if is_first => {}
            Health::Ready => info!(endpoint = name, "an endpoint is ready"),
            Health::Foreign => warn!(endpoint = name, reason, "not using an endpoint"),
            _ => warn!(endpoint = name, reason, "an endpoint has failed its health check"),
        }
        let others: Vec<History> = self.all().iter().map(|other| other.history()).collect();
        match history.verdict(&others) {
            Verdict::Keep => {}
            Verdict::MoveRequests => endpoint.move_requests(),
            Verdict::CloseConnections => {
                if endpoint.close_connections() {
                    warn!(endpoint = name, reason, "closed the connections to an endpoint");
                }
            }
        }
    }

    /// Returns the best endpoint that is not among `tried`. `client` selects one of several that are
    /// equally good, by rendezvous hashing. A client thus stays with its endpoint, because another may
    /// lag, and only the clients of an endpoint that fails move.
    pub fn choose(&self, client: u64, tried: &[Arc<Endpoint>]) -> Option<(Arc<Endpoint>, Rank)> {
        let all = self.0.load();
        let untried =
            all.iter().filter(|endpoint| !tried.iter().any(|it| Arc::ptr_eq(it, endpoint)));
        let ranked = untried.map(|endpoint| (endpoint, endpoint.rank()));
        let usable = ranked.filter(|(_, rank)| rank.health != Health::Foreign);
        let (endpoint, rank) = usable
            .min_by_key(|(endpoint, rank)| (*rank, client_number(&(client ^ endpoint.seed))))?;
        Some((Arc::clone(endpoint), rank))
    }

    /// Returns the usable endpoints in the order to try for connection `number`. Those that are equally
    /// good take turns.
    pub fn in_turn(&self, number: usize) -> Vec<Arc<Endpoint>> {
        let all = self.all();
        let mut ranked: Vec<_> = all.iter().map(|endpoint| (endpoint.rank(), endpoint)).collect();
        ranked.retain(|(rank, _)| rank.health != Health::Foreign);
        ranked.sort_by_key(|(rank, _)| *rank);
        for equals in ranked.chunk_by_mut(|a, b| a.0 == b.0) {
            equals.rotate_left(number % equals.len());
        }
        ranked.into_iter().map(|(_, endpoint)| Arc::clone(endpoint)).collect()
    }
}

/// Computes the `client` argument of [`Endpoints::choose`] from a client's address, or from any other
/// key that must stay with one endpoint.
pub fn client_number(key: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::{Health::*, *};

    fn endpoints(list: &[(&str, u16, Health)]) -> Endpoints {
        let endpoints = Endpoints::default();
        let new = |&(name, priority, health): &(&str, u16, Health)| {
            let destination = Destination { is_secure: false, host: name.to_owned(), port: 1 };
            Arc::new(Endpoint::new(name.to_owned(), destination, priority, health))
        };
        endpoints.replace(list.iter().map(new).collect());
        endpoints
    }

    #[test]
    fn only_the_clients_of_a_failed_endpoint_move() {
        let endpoints = endpoints(&[("a", 0, Ready), ("b", 0, Ready), ("c", 0, Ready)]);
        let choices = || -> Vec<String> {
            (0..300).map(|client| endpoints.choose(client, &[]).unwrap().0.name.clone()).collect()
        };
        let before = choices();
        for name in ["a", "b", "c"] {
            assert!(before.iter().filter(|it| *it == name).count() > 50, "{name}");
        }
        let failed = &endpoints.all()[1];
        assert!(failed.record_failure(Duration::MAX));
        assert!(!failed.record_failure(Duration::MAX), "it was down already");
        for (before, after) in before.iter().zip(choices()) {
            assert!(after != "b" && (after == *before || before == "b"));
        }
        failed.record_connection();
        assert_eq!(choices(), before);
    }

    #[test]
    fn each_usable_endpoint_is_tried_once_in_the_order_of_health() {
        let list = [("s", 0, Silent), ("x", 0, Foreign), ("u", 0, Unready), ("r", 0, Ready)];
        let (endpoints, mut tried) = (endpoints(&list), Vec::new());
        while let Some((endpoint, _)) = endpoints.choose(7, &tried) {
            tried.push(endpoint);
        }
        assert_eq!(tried.iter().map(|it| &*it.name).collect::<String>(), "rus");
    }

    #[test]
    fn endpoints_of_equal_priority_take_turns() {
        let equal = [("a", 0, Ready), ("b", 0, Ready), ("c", 0, Ready), ("x", 0, Foreign)];
        let mixed = [("a", 1, Ready), ("b", 0, Silent), ("c", 0, Ready), ("d", 1, Ready)];
        for (list, number, expected) in [
            (equal, 0, "abc"),
            (equal, 1, "bca"),
            (equal, 3, "abc"),
            (mixed, 0, "cadb"),
            (mixed, 1, "cdab"),
        ] {
            let order = endpoints(&list).in_turn(number);
            assert_eq!(order.iter().map(|it| &*it.name).collect::<String>(), expected);
        }
    }
}
