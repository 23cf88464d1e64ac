//! Keeps a worker's idle connections to the endpoints for reuse.
//!
//! A change ends all polls together, and their clients return a moment later. The pool therefore has no
//! fixed size: it shrinks with time, and when another endpoint needs a connection.

use std::{
    cell::RefCell,
    collections::VecDeque,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::Instant;

use super::{connection::Connection, endpoint::Endpoint};

/// How long a connection stays in the pool.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Beyond this many idle connections, each new connection replaces one of them.
const SPARE_MAX: usize = 64;

/// A connection for clients, and what it was opened for.
pub struct PooledConnection {
    pub http: Connection,
    pub endpoint: Arc<Endpoint>,
    /// Whether its receive buffer was reduced for a watch, which would slow a list on a distant link.
    pub is_narrow: bool,
}

struct Idle {
    connection: Box<PooledConnection>,
    since: Instant,
}

/// The idle connections that are interchangeable, oldest first.
struct Queue {
    endpoint: Arc<Endpoint>,
    is_narrow: bool,
    idle: VecDeque<Idle>,
}

impl Queue {
    fn count_removed(&self, count: usize) {
        self.endpoint.idle_connections.fetch_sub(count, Relaxed);
    }
}

/// See the module documentation.
#[derive(Default)]
pub struct Pool(RefCell<Vec<Queue>>);

impl Pool {
    /// Takes an open connection. Returns `None` if the caller must open one.
    pub fn take(&self, endpoint: &Arc<Endpoint>, is_watch: bool) -> Option<Box<PooledConnection>> {
        let mut queues = self.0.borrow_mut();
        let is_suitable = |queue: &&mut Queue| {
            Arc::ptr_eq(&queue.endpoint, endpoint) && (is_watch || !queue.is_narrow)
        };
        for queue in queues.iter_mut().filter(is_suitable) {
            while let Some(Idle { mut connection, .. }) = queue.idle.pop_back() {
                queue.count_removed(1);
                if connection.http.is_reusable() {
                    return Some(connection);
                }
            }
        }
        // Otherwise clients that move between endpoints would use up the file descriptors.
        if queues.iter().map(|queue| queue.idle.len()).sum::<usize>() > SPARE_MAX
            && let Some(longest) = queues.iter_mut().max_by_key(|queue| queue.idle.len())
        {
            longest.idle.pop_front();
            longest.count_removed(1);
        }
        None
    }

    /// Keeps a connection whose response has been read, unless it cannot be used again.
    pub fn put(&self, mut connection: Box<PooledConnection>) {
        if !connection.http.is_reusable() {
            return;
        }
        connection.http.shrink();
        let (endpoint, is_narrow) = (&connection.endpoint, connection.is_narrow);
        endpoint.idle_connections.fetch_add(1, Relaxed);
        let mut queues = self.0.borrow_mut();
        let is_own =
            |queue: &Queue| Arc::ptr_eq(&queue.endpoint, endpoint) && queue.is_narrow == is_narrow;
        let index = queues.iter().position(is_own).unwrap_or_else(|| {
            queues.push(Queue { endpoint: Arc::clone(endpoint), is_narrow, idle: VecDeque::new() });
            queues.len() - 1
        });
        queues[index].idle.push_back(Idle { connection, since: Instant::now() });
    }

    /// Closes the connections that have been idle for too long, or cannot be used any more.
    pub fn expire(&self) {
        let now = Instant::now();
        self.0.borrow_mut().retain_mut(|queue| {
            let before = queue.idle.len();
            queue
                .idle
                .retain_mut(|it| now - it.since < IDLE_TIMEOUT && it.connection.http.is_reusable());
            queue.count_removed(before - queue.idle.len());
            !queue.idle.is_empty()
        });
    }
}
