//! Keeps idle connections to an endpoint for reuse.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use callboard_common::http1::Connection;
use http_body_util::Full;

/// Maximum idle connections per endpoint.
const IDLE_MAX: usize = 64;

/// A connection to an endpoint. It is closed when dropped.
#[derive(Debug)]
pub struct UpstreamConnection {
    pub http: Connection<Full<Bytes>>,
    /// Whether its receive buffer was reduced for a watch, which would slow a list on a distant link.
    pub is_narrow: bool,
}

/// The idle connections to an endpoint.
#[derive(Debug, Default)]
pub struct Pool(Mutex<Vec<UpstreamConnection>>);

impl Pool {
    /// Takes an open connection, or returns `None` if there is none.
    pub fn take(&self, is_watch: bool) -> Option<UpstreamConnection> {
        let mut idle = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some(at) = idle.iter().rposition(|it| is_watch || !it.is_narrow) {
            let connection = idle.remove(at);
            if connection.http.is_ready() {
                return Some(connection);
            }
        }
        None
    }

    /// Returns a connection to the pool, and closes the oldest one if the pool is full.
    pub fn put(&self, connection: UpstreamConnection) {
        let mut idle = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|connection| !connection.http.is_closed());
        if idle.len() == IDLE_MAX {
            idle.remove(0);
        }
        idle.push(connection);
    }

    /// Returns the number of idle connections.
    pub fn idle(&self) -> usize {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).len()
    }
}
