//! Keeps idle connections to an endpoint for reuse.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use callboard_common::http1::Connection;
use http_body_util::Full;

/// Maximum idle connections per endpoint.
const IDLE_MAX: usize = 64;

/// A connection to an endpoint. It is closed when dropped.
pub type UpstreamConnection = Connection<Full<Bytes>>;

/// The idle connections to an endpoint.
#[derive(Debug, Default)]
pub struct Pool(Mutex<Vec<UpstreamConnection>>);

impl Pool {
    /// Takes an open connection, or returns `None` if there is none.
    pub fn take(&self) -> Option<UpstreamConnection> {
        let mut idle = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some(connection) = idle.pop() {
            if connection.is_ready() {
                return Some(connection);
            }
        }
        None
    }

    /// Returns a connection to the pool, or closes it if the pool is full.
    pub fn put(&self, connection: UpstreamConnection) {
        let mut idle = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|connection| !connection.is_closed());
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
    }

    /// Returns the number of idle connections.
    pub fn idle(&self) -> usize {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).len()
    }
}
