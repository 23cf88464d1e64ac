//! Holds the connections to a cluster's endpoints, and chooses the endpoint to use.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    time::Duration,
};

use callboard_common::dial::address_of;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::timeout;

use super::{
    RpcError,
    connect_error::ConnectError,
    connection::{ConnectOptions, Connection},
};

/// How long a connection attempt may take before the next endpoint is tried concurrently.
const NEXT_ATTEMPT_DELAY: Duration = Duration::from_millis(100);

/// Why an endpoint cannot be used.
pub(super) enum DialError {
    /// The endpoint is not a valid address.
    Invalid,
    Connect(ConnectError),
}

impl DialError {
    pub fn for_endpoint(&self, endpoint: &str) -> RpcError {
        match self {
            DialError::Invalid => RpcError::InvalidConfig(format!(
                "invalid endpoint {endpoint:?}: expected a URL or host:port"
            )),
            DialError::Connect(error) => RpcError::unreachable(endpoint, error.into()),
        }
    }
}

/// The endpoints of a cluster and the open connections to them.
pub(super) struct ConnectionPool {
    /// Never empty.
    pub endpoints: Vec<String>,
    /// The index of the endpoint in use.
    current: Cell<usize>,
    connections: RefCell<HashMap<String, Connection>>,
    options: ConnectOptions,
    /// Whether endpoints without a scheme use TLS.
    is_secure_by_default: bool,
    /// How long to wait for a server's first frame if there is no other endpoint to try.
    response_timeout: Duration,
    /// Whether any connection has ever been established.
    pub has_connected: Cell<bool>,
}

impl ConnectionPool {
    pub fn new(
        endpoints: Vec<String>,
        options: ConnectOptions,
        is_secure_by_default: bool,
        response_timeout: Duration,
    ) -> ConnectionPool {
        ConnectionPool {
            endpoints,
            current: Cell::new(0),
            connections: RefCell::default(),
            options,
            is_secure_by_default,
            response_timeout,
            has_connected: Cell::new(false),
        }
    }

    /// Returns an empty pool with the same options for other endpoints.
    pub fn with_endpoints(&self, endpoints: Vec<String>) -> ConnectionPool {
        let options = self.options.clone();
        let pool = ConnectionPool::new(
            endpoints,
            options,
            self.is_secure_by_default,
            self.response_timeout,
        );
        pool.has_connected.set(self.has_connected.get());
        pool
    }

    /// Returns the endpoint in use.
    pub fn current(&self) -> &str {
        &self.endpoints[self.current.get()]
    }

    /// Makes `endpoint` the one in use.
    pub fn switch_to(&self, endpoint: &str) {
        if let Some(index) = self.endpoints.iter().position(|known| known == endpoint) {
            self.current.set(index);
        }
    }

    /// Stops sending new requests on the connection to `endpoint`. Open streams continue.
    pub fn disconnect(&self, endpoint: &str) {
        self.connections.borrow_mut().remove(endpoint);
    }

    /// Disconnects from `failed`, and moves on to the next endpoint if `failed` is in use.
    pub fn leave(&self, failed: &str) {
        self.disconnect(failed);
        if self.current() == failed {
            self.current.set((self.current.get() + 1) % self.endpoints.len());
        }
    }

    /// Returns the connection to `endpoint`, opening it if necessary.
    pub async fn connection(&self, endpoint: &str) -> Result<Connection, RpcError> {
        let connection = self.dial(endpoint, self.response_timeout).await;
        connection.map_err(|error| error.for_endpoint(endpoint))
    }

    /// Returns the first endpoint to which a connection is established, other than `except`.
    /// Attempts start with the endpoint in use and overlap, so that an unresponsive endpoint delays
    /// the others only briefly. Calls `on_failure` for each attempt that fails.
    pub async fn race(
        &self,
        except: Option<&str>,
        on_failure: &mut dyn FnMut(&str, DialError),
    ) -> Option<&str> {
        let (before, after) = self.endpoints.split_at(self.current.get());
        let untried = after.iter().chain(before).map(String::as_str);
        let mut untried = untried.filter(|endpoint| Some(*endpoint) != except).peekable();
        let preface_timeout = if self.endpoints.len() > 1 {
            self.options.dial_timeout
        } else {
            self.response_timeout
        };
        let mut attempts = FuturesUnordered::new();
        loop {
            if let Some(endpoint) = untried.next() {
                attempts
                    .push(async move { (endpoint, self.dial(endpoint, preface_timeout).await) });
            }
            let finished = if untried.peek().is_some() {
                timeout(NEXT_ATTEMPT_DELAY, attempts.next()).await.unwrap_or(None)
            } else {
                Some(attempts.next().await?)
            };
            match finished {
                Some((endpoint, Ok(_))) => return Some(endpoint),
                Some((endpoint, Err(error))) => on_failure(endpoint, error),
                None => {}
            }
        }
    }

    async fn dial(
        &self,
        endpoint: &str,
        preface_timeout: Duration,
    ) -> Result<Connection, DialError> {
        let known = self.connections.borrow().get(endpoint).cloned();
        if let Some(connection) = known.filter(|connection| !connection.is_closed()) {
            return Ok(connection);
        }
        let address = address_of(endpoint, self.is_secure_by_default).ok_or(DialError::Invalid)?;
        let connection = Box::pin(Connection::open(&address, &self.options, preface_timeout)).await;
        let connection = connection.map_err(DialError::Connect)?;
        self.has_connected.set(true);
        self.connections.borrow_mut().insert(endpoint.to_owned(), connection.clone());
        Ok(connection)
    }
}
