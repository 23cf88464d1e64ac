//! Attributes the requests of one connection to clients, and confirms the changes that have been
//! written to it. All requests of a connection run on its thread.

use std::{
    cell::{Cell, RefCell},
    hash::{DefaultHasher, Hash as _},
    net::SocketAddr,
    rc::Rc,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::Context,
};

use futures_util::task::AtomicWaker;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::clients::{ClientCounters, ClientKey, ClientTable};
use crate::{
    service::{auth::LastCredential, progress::Receipt},
    types::ConnectionId,
};

/// Longer agents and forwarded addresses are truncated.
const HEADER_BYTES_MAX: usize = 128;
/// The number of unconfirmed receipts from which superseded ones are dropped.
const RECEIPTS_COMPACTED_MIN: usize = 1024;

/// A client and its counters. A connection caches it, so that requests need no lookup.
#[derive(Debug)]
pub struct TrackedClient {
    pub key: Arc<ClientKey>,
    /// Its counters, which other clients share if the table is full.
    pub counters: Arc<ClientCounters>,
    /// A hasher that has been given `key`, for the identity hashes of its watchers.
    pub hasher: DefaultHasher,
}

impl TrackedClient {
    fn new(table: &ClientTable, key: ClientKey) -> Rc<TrackedClient> {
        let (key, mut hasher) = (Arc::new(key), DefaultHasher::new());
        key.hash(&mut hasher);
        Rc::new(TrackedClient { counters: table.counters(&key), key, hasher })
    }
}

/// An open client connection.
#[derive(Debug)]
pub struct TrackedConnection {
    pub id: ConnectionId,
    table: Arc<ClientTable>,
    /// The source address. `None` for a Unix socket.
    pub remote: Option<SocketAddr>,
    pub credential: LastCredential,
    /// The sender of the latest request, before authentication.
    anonymous: RefCell<Rc<TrackedClient>>,
    /// The client for which the connection counts: the last one that authenticated, if any.
    owner: RefCell<Rc<TrackedClient>>,
    /// The receipts of changes that are in the connection's buffers.
    unwritten: RefCell<SmallVec<Receipt, 1>>,
    /// The length of `unwritten` after it was last compacted.
    compacted_len: Cell<usize>,
    pub opened: Instant,
    /// When the client finished sending, which most do only to leave.
    pub half_closed: Arc<OnceLock<Instant>>,
    /// How much of a body the transport accepts before it is read. `None` if it leaves the body in the
    /// socket.
    pub window_bytes: Cell<Option<usize>>,
    /// The size of the bodies that wait for a permit, each up to `window_bytes`.
    waiting_bytes: Cell<usize>,
    /// Wakes the transport when that size changes.
    transport: AtomicWaker,
}

/// Counts a request body as waiting until it is dropped.
pub struct WaitingBody {
    connection: Rc<TrackedConnection>,
    bytes: usize,
}

impl WaitingBody {
    pub fn new(connection: &Rc<TrackedConnection>, len: usize) -> WaitingBody {
        let bytes = len.min(connection.window_bytes.get().unwrap_or(len));
        connection.waiting_bytes.update(|sum| sum + bytes);
        connection.transport.wake();
        WaitingBody { connection: Rc::clone(connection), bytes }
    }

    /// Returns how much of the body can arrive while it waits, or `None` if it stays in the socket.
    pub fn unread_bytes(&self) -> Option<usize> {
        self.connection.window_bytes.get().and(Some(self.bytes))
    }
}

impl Drop for WaitingBody {
    fn drop(&mut self) {
        self.connection.waiting_bytes.update(|sum| sum - self.bytes);
        self.connection.transport.wake();
    }
}

impl TrackedConnection {
    /// Returns the size of all [`WaitingBody`] values, and wakes the task when it changes.
    pub fn poll_waiting_bytes(&self, cx: &Context<'_>) -> usize {
        self.transport.register(cx.waker());
        self.waiting_bytes.get()
    }

    /// Counts a new connection.
    pub fn open(table: &Arc<ClientTable>, remote: Option<SocketAddr>) -> Rc<TrackedConnection> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(ConnectionId::MEMBER.0 + 1);
        let key = ClientKey { address: remote.map(|remote| remote.ip()), ..ClientKey::default() };
        let client = TrackedClient::new(table, key);
        client.counters.connections.fetch_add(1, Relaxed);
        Rc::new(TrackedConnection {
            id: ConnectionId(NEXT_ID.fetch_add(1, Relaxed)),
            window_bytes: Cell::new(None),
            waiting_bytes: Cell::new(0),
            transport: AtomicWaker::new(),
            table: Arc::clone(table),
            remote,
            credential: LastCredential::default(),
            anonymous: RefCell::new(Rc::clone(&client)),
            owner: RefCell::new(client),
            unwritten: RefCell::default(),
            compacted_len: Cell::new(0),
            opened: Instant::now(),
            half_closed: Arc::default(),
        })
    }

    /// Returns the unauthenticated sender of a request with these headers.
    pub fn client(&self, agent: &[u8], forwarded_for: &[u8]) -> Rc<TrackedClient> {
        let [agent, forwarded_for] =
            [agent, forwarded_for].map(|text| &text[..text.len().min(HEADER_BYTES_MAX)]);
        let mut last = self.anonymous.borrow_mut();
        if last.key.agent != agent || last.key.forwarded_for != forwarded_for {
            let (agent, forwarded_for) = (agent.to_vec(), forwarded_for.to_vec());
            let key = ClientKey { agent, forwarded_for, ..ClientKey::clone(&last.key) };
            *last = TrackedClient::new(&self.table, key);
            self.set_owner(&last);
        }
        Rc::clone(&last)
    }

    /// Returns the client that `sender` is once it has authenticated as `user`.
    pub fn authenticated(&self, sender: &ClientKey, user: &str) -> Rc<TrackedClient> {
        let owner = Rc::clone(&self.owner.borrow());
        let ClientKey { agent, forwarded_for, .. } = &*owner.key;
        if owner.key.user == user
            && (agent, forwarded_for) == (&sender.agent, &sender.forwarded_for)
        {
            return owner;
        }
        let key = ClientKey { user: user.to_owned(), ..sender.clone() };
        let client = TrackedClient::new(&self.table, key);
        self.set_owner(&client);
        client
    }

    fn set_owner(&self, client: &Rc<TrackedClient>) {
        client.counters.connections.fetch_add(1, Relaxed);
        self.owner.replace(Rc::clone(client)).counters.connections.fetch_sub(1, Relaxed);
    }

    /// Takes the receipts of changes that the connection has accepted into its buffers.
    pub fn accept(&self, receipts: impl IntoIterator<Item = Receipt>) {
        let mut unwritten = self.unwritten.borrow_mut();
        unwritten.extend(receipts);
        // The buffers of a saturated connection may never be empty.
        if unwritten.len() > RECEIPTS_COMPACTED_MIN.max(2 * self.compacted_len.get()) {
            Receipt::compact(&mut unwritten);
            self.compacted_len.set(unwritten.len());
        }
    }

    /// Records that everything in the connection's buffers has been written to the socket.
    pub fn flushed(&self) {
        let mut unwritten = self.unwritten.borrow_mut();
        unwritten.drain(..).for_each(Receipt::confirm);
        if unwritten.capacity() > RECEIPTS_COMPACTED_MIN {
            *unwritten = SmallVec::with_capacity(RECEIPTS_COMPACTED_MIN);
        }
        self.compacted_len.set(0);
    }
}

impl Drop for TrackedConnection {
    fn drop(&mut self) {
        self.owner.get_mut().counters.connections.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{service::progress::Progress, types::Revision};

    #[test]
    fn a_connection_counts_for_its_latest_user() {
        let table = Arc::new(ClientTable::default());
        let open = || {
            let loads = table.loads(Instant::now()).into_iter();
            loads.map(|load| format!("{} {}", load.client, load.connections)).collect::<Vec<_>>()
        };
        let connection = TrackedConnection::open(&table, None);
        assert_eq!(open(), ["unix 1"]);
        connection.authenticated(&connection.client(b"a", b"").key, "bob");
        connection.client(b"a", b"");
        assert_eq!(open(), ["bob at unix (a) 1"]);
        drop(connection);
        assert!(open().is_empty());
    }

    #[test]
    fn receipts_are_bounded_and_confirmed_only_by_a_flush() {
        let connection = TrackedConnection::open(&Arc::default(), None);
        let progress = Arc::new(Progress::default());
        for revision in (1..=10_000).map(Revision) {
            let of_ended_watch = Arc::new(Progress::default()).receipt(revision);
            connection.accept([progress.receipt(revision), of_ended_watch]);
            assert!(connection.unwritten.borrow().len() <= RECEIPTS_COMPACTED_MIN);
        }
        assert_eq!((progress.queued(), progress.sent()), (Revision(10_000), Revision(0)));
        connection.flushed();
        assert_eq!(progress.sent(), Revision(10_000));
    }
}
