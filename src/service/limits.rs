//! Limits concurrent requests and the response bytes buffered for slow clients. Requests over a
//! limit are rejected immediately and counted, which protects the remaining requests.
//!
//! Each request class has a separate limit, so a flood of reads cannot delay writes, and neither
//! can delay leases. Raft and admin requests are not limited. A request acquires its permit when it
//! starts waiting (for the log, a read index or a thread), so requests that do not wait are never
//! rejected.

use std::sync::{
    Arc,
    atomic::{AtomicU64, AtomicUsize, Ordering},
};

use bytes::Bytes;

pub mod connections;

use crate::{
    command::{Command, V3Op},
    service::limits::connections::ConnectionMetrics,
};

/// Responses up to this size are not counted, because each stream has at most one.
pub const SHORT_BYTES: usize = 4096;

/// The configured limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitsConfig {
    /// `--max-requests-leases`. The next four fields have similar flags.
    pub leases: usize,
    /// Key writes.
    pub writes: usize,
    /// Linearizable reads.
    pub reads: usize,
    /// Reads of many keys or of old revisions.
    pub large: usize,
    /// Long polls and streams. The same limit applies separately to keep-alive streams.
    pub held: usize,
    /// `--max-response-bytes`: the total size of large responses buffered for clients.
    pub response_bytes: usize,
    /// `--max-watches-per-connection`.
    pub watches: usize,
    /// `--mailbox-watch`: how many events may be queued for a watcher before it has to catch up
    /// from history.
    pub watch_events: usize,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        LimitsConfig {
            leases: 16_384,
            writes: 16_384,
            reads: 16_384,
            large: 64,
            held: 100_000,
            response_bytes: 512 << 20,
            watches: 100_000,
            watch_events: 128,
        }
    }
}

impl LimitsConfig {
    /// Returns the limit of each class, in the order of [`RequestClass::ALL`].
    fn classes(&self) -> [usize; 6] {
        [self.leases, self.writes, self.reads, self.large, self.held, self.held]
    }
}

/// The class of a request, which determines its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestClass {
    /// Lease grants, revocations, keep-alives and queries.
    Leases,
    /// Key writes and compactions.
    Writes,
    /// Linearizable reads.
    Reads,
    /// Reads of many keys or of old revisions.
    Large,
    /// Requests that wait for events: long polls and streams.
    Held,
    /// Lease keep-alive streams.
    KeepAlives,
}

impl RequestClass {
    /// All classes, in numeric order.
    pub const ALL: [RequestClass; 6] = [
        RequestClass::Leases,
        RequestClass::Writes,
        RequestClass::Reads,
        RequestClass::Large,
        RequestClass::Held,
        RequestClass::KeepAlives,
    ];

    /// Returns the value of the `class` metric label.
    pub fn name(self) -> &'static str {
        match self {
            RequestClass::Leases => "leases",
            RequestClass::Writes => "writes",
            RequestClass::Reads => "reads",
            RequestClass::Large => "large",
            RequestClass::Held => "held",
            RequestClass::KeepAlives => "keep-alives",
        }
    }

    /// Returns the name of the option that limits this class.
    pub fn option(self) -> &'static str {
        match self {
            RequestClass::Leases => "max-requests-leases",
            RequestClass::Writes => "max-requests-writes",
            RequestClass::Reads => "max-requests-reads",
            RequestClass::Large => "max-requests-large",
            RequestClass::Held | RequestClass::KeepAlives => "max-requests-held",
        }
    }

    /// Returns the class of a proposal, or `None` if it is not limited. This applies to admin
    /// commands, which are rare and must succeed, and to commands that free resources.
    pub fn of(command: &Command) -> Option<RequestClass> {
        match command {
            Command::V2(_) => Some(RequestClass::Writes),
            Command::V3(command) => match command.op {
                V3Op::LeaseGrant { .. } | V3Op::LeaseRevoke { .. } => Some(RequestClass::Leases),
                V3Op::Auth(_) | V3Op::ReleaseContender { .. } => None,
                _ => Some(RequestClass::Writes),
            },
            Command::Expire { .. }
            | Command::Compact { .. }
            | Command::PublishMember { .. }
            | Command::Members(_)
            | Command::Checkpoint
            | Command::RaiseRevision { .. }
            | Command::Alarm { .. } => None,
        }
    }
}

/// The limit was exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many requests")]
pub struct LimitExceeded;

/// Counts permits up to a limit. Cache-line aligned, because all threads update the counters.
#[derive(Debug)]
#[repr(align(64))]
pub struct Limiter {
    max: AtomicUsize,
    in_use: AtomicUsize,
    rejected: AtomicU64,
}

impl Limiter {
    /// Creates a limiter for `max` permits.
    pub fn new(max: usize) -> Arc<Limiter> {
        Arc::new(Limiter { max: max.into(), in_use: 0.into(), rejected: 0.into() })
    }

    /// Returns the number of permits in use.
    pub fn used(&self) -> usize {
        self.in_use.load(Ordering::Relaxed)
    }

    /// Returns the limit.
    pub fn max(&self) -> usize {
        self.max.load(Ordering::Relaxed)
    }

    /// Returns the number of rejected acquisitions.
    pub fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    /// Acquires permits regardless of the limit, for an operation that cannot be undone.
    pub fn acquire_anyway(self: &Arc<Self>, amount: usize) -> Permit {
        self.in_use.fetch_add(amount, Ordering::Relaxed);
        Permit { limiter: Arc::clone(self), amount }
    }

    /// Accounts for a large response until its last byte is sent.
    pub fn track_response(self: &Arc<Self>, response: Bytes) -> Result<Bytes, LimitExceeded> {
        if response.len() <= SHORT_BYTES {
            return Ok(response);
        }
        let permit = self.acquire(response.len())?;
        Ok(attach_permit(response, permit))
    }

    /// Acquires `amount` permits. An amount above the limit succeeds if no permit is in use.
    pub fn acquire(self: &Arc<Self>, amount: usize) -> Result<Permit, LimitExceeded> {
        self.count(amount)?;
        Ok(Permit { limiter: Arc::clone(self), amount })
    }

    fn count(&self, amount: usize) -> Result<(), LimitExceeded> {
        let used = self.in_use.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
            let sum = used.saturating_add(amount);
            (used == 0 || sum <= self.max()).then_some(sum)
        });
        if used.is_err() {
            self.rejected.fetch_add(1, Ordering::Relaxed);
            return Err(LimitExceeded);
        }
        Ok(())
    }
}

/// Acquired permits. Released when dropped.
#[derive(Debug)]
pub struct Permit {
    limiter: Arc<Limiter>,
    amount: usize,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.limiter.in_use.fetch_sub(self.amount, Ordering::Relaxed);
    }
}

/// A single permit that borrows its limiter to avoid reference counting. Released when dropped.
#[derive(Debug)]
pub struct ScopedPermit<'a>(&'a Limiter);

impl Drop for ScopedPermit<'_> {
    fn drop(&mut self) {
        self.0.in_use.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The limiters of a member.
#[derive(Debug)]
pub struct Limits {
    classes: [Arc<Limiter>; 6],
    responses: Arc<Limiter>,
    watches: AtomicUsize,
    watch_events: AtomicUsize,
    /// Counts the connections on client listeners.
    pub connections: Arc<ConnectionMetrics>,
}

impl Default for Limits {
    fn default() -> Self {
        Limits::new(LimitsConfig::default())
    }
}

impl Limits {
    /// Creates the limiters with no permits in use.
    pub fn new(settings: LimitsConfig) -> Limits {
        Limits {
            classes: settings.classes().map(Limiter::new),
            responses: Limiter::new(settings.response_bytes),
            watches: settings.watches.into(),
            watch_events: settings.watch_events.into(),
            connections: Arc::default(),
        }
    }

    /// Changes the limits. Requests in flight keep their permits, and open connections and watches
    /// keep the watch limits that they started with.
    pub fn reconfigure(&self, settings: LimitsConfig) {
        for (limiter, max) in self.classes.iter().zip(settings.classes()) {
            limiter.max.store(max, Ordering::Relaxed);
        }
        self.responses.max.store(settings.response_bytes, Ordering::Relaxed);
        self.watches.store(settings.watches, Ordering::Relaxed);
        self.watch_events.store(settings.watch_events, Ordering::Relaxed);
    }

    /// Returns the maximum number of v3 watches on a new connection.
    pub fn watches_per_connection(&self) -> usize {
        self.watches.load(Ordering::Relaxed)
    }

    /// Returns the capacity of a new watcher's event queue.
    pub fn watch_capacity(&self) -> usize {
        self.watch_events.load(Ordering::Relaxed)
    }

    /// Returns the limiter of a class.
    pub fn class(&self, class: RequestClass) -> &Arc<Limiter> {
        &self.classes[class as usize]
    }

    /// Returns the byte limiter for large responses.
    pub fn responses(&self) -> &Arc<Limiter> {
        &self.responses
    }

    /// Acquires a permit for a request.
    pub fn acquire(&self, class: RequestClass) -> Result<Permit, LimitExceeded> {
        self.class(class).acquire(1)
    }

    /// Like [`acquire`](Self::acquire), for a request that does not outlive the borrow of `self`.
    pub fn acquire_scoped(&self, class: RequestClass) -> Result<ScopedPermit<'_>, LimitExceeded> {
        let limiter = &self.classes[class as usize];
        limiter.count(1)?;
        Ok(ScopedPermit(limiter))
    }

    /// Accounts for a large response until its last byte is sent.
    pub fn track_response(&self, response: Bytes) -> Result<Bytes, LimitExceeded> {
        self.responses.track_response(response)
    }

    /// Like [`track_response`](Self::track_response), but ignores the limit. Used for the response
    /// to a write that has already been applied.
    pub fn track_response_anyway(&self, response: Bytes) -> Bytes {
        if response.len() <= SHORT_BYTES {
            return response;
        }
        let permit = self.responses.acquire_anyway(response.len());
        attach_permit(response, permit)
    }
}

/// Attaches a permit to the bytes. It is released when the last reference to them is dropped.
fn attach_permit(response: Bytes, permit: Permit) -> Bytes {
    struct CountedBytes(Bytes, Permit);
    impl AsRef<[u8]> for CountedBytes {
        fn as_ref(&self) -> &[u8] {
            debug_assert!(self.1.amount >= self.0.len());
            &self.0
        }
    }
    Bytes::from_owner(CountedBytes(response, permit))
}

#[cfg(test)]
mod tests {
    use crate::{
        command::{V2Command, V2Op, V3Command},
        service::limits::*,
        types::LeaseId,
    };

    #[test]
    fn classes_have_separate_limits() {
        let limits = Limits::new(LimitsConfig { writes: 2, leases: 1, ..LimitsConfig::default() });
        let first = limits.acquire(RequestClass::Writes).unwrap();
        let _second = limits.acquire(RequestClass::Writes).unwrap();
        assert_eq!(limits.acquire(RequestClass::Writes).unwrap_err(), LimitExceeded);
        let _lease = limits.acquire(RequestClass::Leases).unwrap();
        assert_eq!(limits.acquire(RequestClass::Leases).unwrap_err(), LimitExceeded);
        assert_eq!(limits.class(RequestClass::Writes).rejected(), 1);
        drop(first);
        assert!(limits.acquire(RequestClass::Writes).is_ok());
        assert_eq!(limits.class(RequestClass::Writes).used(), 1);
        let scoped = limits.acquire_scoped(RequestClass::Writes).unwrap();
        assert_eq!(limits.acquire_scoped(RequestClass::Writes).unwrap_err(), LimitExceeded);
        drop(scoped);
        assert_eq!(limits.class(RequestClass::Writes).used(), 1);
        for (at, class) in RequestClass::ALL.into_iter().enumerate() {
            assert_eq!(class as usize, at);
        }
    }

    #[test]
    fn a_long_response_is_counted_until_its_last_byte_is_sent() {
        let limits = Limits::new(LimitsConfig { response_bytes: 250_000, ..Default::default() });
        let response = |len| limits.track_response(Bytes::from(vec![7; len]));
        let mut first = response(200_000).unwrap();
        assert_eq!(response(100_000).unwrap_err(), LimitExceeded);
        assert!(response(SHORT_BYTES).is_ok(), "short responses are not counted");
        let piece = first.split_to(1000);
        drop(first);
        assert_eq!(limits.responses().used(), 200_000);
        assert_eq!(piece, [7; 1000][..]);
        drop(piece);
        assert_eq!(limits.responses().used(), 0);
        let full = response(200_000).unwrap();
        let done = limits.track_response_anyway(Bytes::from(vec![7; 100_000]));
        assert_eq!(limits.responses().used(), 300_000, "counted above the limit");
        drop((full, done));
        assert_eq!(limits.responses().used(), 0);
        let alone = response(1_000_000).expect("accepted, because nothing else is in use");
        drop(alone);
        assert_eq!(limits.responses().rejected(), 1);
    }

    #[test]
    fn proposals_by_class() {
        let v3 = |op| Command::V3(V3Command { caller: None, op });
        let v2 = V2Command {
            path: b"/a".to_vec(),
            op: V2Op::Delete { dir: false, recursive: false },
            caller: None,
        };
        for (command, class) in [
            (Command::V2(v2), Some(RequestClass::Writes)),
            (v3(V3Op::LeaseRevoke { id: LeaseId(1) }), Some(RequestClass::Leases)),
            (v3(V3Op::Compact { revision: 1 }), Some(RequestClass::Writes)),
            (v3(V3Op::Auth(crate::command::AuthChange::Enable)), None),
            (
                v3(V3Op::ReleaseContender {
                    key: bytes::Bytes::new(),
                    created: crate::types::Revision(1),
                }),
                None,
            ),
        ] {
            assert_eq!(RequestClass::of(&command), class, "{command:?}");
        }
    }
}
