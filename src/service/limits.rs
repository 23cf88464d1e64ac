//! Limits how many requests run at a time, and how many bytes of responses wait for slow clients. Requests above a
//! limit are rejected at once and counted, so that the others are served well.
//!
//! Each class of requests has its own limit, so that a flood of reads cannot delay writes, nor either of them leases.
//! Raft and operators' requests have no limit. A request acquires its permit when it begins to wait
//! (for the log, a read index or a thread), so requests that need not wait are never rejected.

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

/// Responses up to this length are not counted: each stream has at most one.
pub const SHORT_BYTES: usize = 4096;

/// The configured limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitsConfig {
    /// `--max-requests-leases`. The following four have similar flags.
    pub leases: usize,
    /// Writes of keys.
    pub writes: usize,
    /// Linearizable reads.
    pub reads: usize,
    /// Reads of many keys, or of old revisions.
    pub large: usize,
    /// Long polls and streams. The same limit applies separately to keep-alive streams.
    pub held: usize,
    /// `--max-response-bytes`: the bytes of long responses that wait for their clients.
    pub response_bytes: usize,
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
        }
    }
}

/// The class of a request, which determines its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestClass {
    /// Lease grants, revocations, keep-alives and queries.
    Leases,
    /// Writes of keys, and compactions.
    Writes,
    /// Linearizable reads.
    Reads,
    /// Reads of many keys, or of old revisions.
    Large,
    /// Requests that wait for events: long polls and streams.
    Held,
    /// Keep-alive streams of leases.
    KeepAlives,
}

impl RequestClass {
    /// All classes, in the order of their numbers.
    pub const ALL: [RequestClass; 6] = [
        RequestClass::Leases,
        RequestClass::Writes,
        RequestClass::Reads,
        RequestClass::Large,
        RequestClass::Held,
        RequestClass::KeepAlives,
    ];

    /// Returns the value of the metric label `class`.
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

    /// Returns the class of a proposal. `None` for commands without a limit: those of operators, which are rare and
    /// must succeed, and those that free resources.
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
            | Command::Alarm { .. } => None,
        }
    }
}

/// The limit is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many requests")]
pub struct LimitExceeded;

/// Counts permits up to a limit. Aligned to a cache line, because all threads change the counters.
#[derive(Debug)]
#[repr(align(64))]
pub struct Limiter {
    max: usize,
    in_use: AtomicUsize,
    refused: AtomicU64,
}

impl Limiter {
    /// Creates a limiter for `max` permits.
    pub fn new(max: usize) -> Arc<Limiter> {
        Arc::new(Limiter { max, in_use: AtomicUsize::new(0), refused: AtomicU64::new(0) })
    }

    /// Returns how many permits are in use.
    pub fn used(&self) -> usize {
        self.in_use.load(Ordering::Relaxed)
    }

    /// Returns the limit.
    pub fn max(&self) -> usize {
        self.max
    }

    /// Returns how often no permit was free.
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Acquires permits even above the limit, for an operation that cannot be undone.
    pub fn acquire_anyway(self: &Arc<Self>, amount: usize) -> Permit {
        self.in_use.fetch_add(amount, Ordering::Relaxed);
        Permit { limiter: Arc::clone(self), amount }
    }

    /// Counts a long response until its last byte is sent.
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
            (used == 0 || sum <= self.max).then_some(sum)
        });
        if used.is_err() {
            self.refused.fetch_add(1, Ordering::Relaxed);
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

/// One permit that borrows its limiter, which saves a reference count. Released when dropped.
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
    /// Counts the connections of client listeners.
    pub connections: Arc<ConnectionMetrics>,
}

impl Default for Limits {
    fn default() -> Self {
        Limits::new(LimitsConfig::default())
    }
}

impl Limits {
    /// Creates limiters without any permits in use.
    pub fn new(settings: LimitsConfig) -> Limits {
        let LimitsConfig { leases, writes, reads, large, held, response_bytes } = settings;
        Limits {
            classes: [leases, writes, reads, large, held, held].map(Limiter::new),
            responses: Limiter::new(response_bytes),
            connections: Arc::default(),
        }
    }

    /// Returns the limiter of a class.
    pub fn class(&self, class: RequestClass) -> &Arc<Limiter> {
        &self.classes[class as usize]
    }

    /// Returns the limiter for bytes of long responses.
    pub fn responses(&self) -> &Arc<Limiter> {
        &self.responses
    }

    /// Acquires a permit for a request.
    pub fn acquire(&self, class: RequestClass) -> Result<Permit, LimitExceeded> {
        self.class(class).acquire(1)
    }

    /// Like [`acquire`](Self::acquire), for a request that does not outlive the borrow of the limits.
    pub fn acquire_scoped(&self, class: RequestClass) -> Result<ScopedPermit<'_>, LimitExceeded> {
        let limiter = &self.classes[class as usize];
        limiter.count(1)?;
        Ok(ScopedPermit(limiter))
    }

    /// Counts a long response until its last byte is sent.
    pub fn track_response(&self, response: Bytes) -> Result<Bytes, LimitExceeded> {
        self.responses.track_response(response)
    }

    /// Like [`track_response`](Self::track_response), but also above the limit: for the response to a write that is applied already.
    pub fn track_response_anyway(&self, response: Bytes) -> Bytes {
        if response.len() <= SHORT_BYTES {
            return response;
        }
        let permit = self.responses.acquire_anyway(response.len());
        attach_permit(response, permit)
    }
}

/// Returns the bytes with a permit that is released when the last reference to them is dropped.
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
        assert_eq!(limits.class(RequestClass::Writes).refused(), 1);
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
        assert_eq!(limits.responses().refused(), 1);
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
