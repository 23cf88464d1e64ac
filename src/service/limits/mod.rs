//! Limits concurrent requests. Requests over the limit on their number are rejected immediately and
//! counted, which protects the remaining requests.
//!
//! Each request class has a separate limit, so a flood of reads cannot delay writes, and neither
//! can delay leases. Raft and admin requests are not limited. A request acquires its permit when it
//! starts waiting (for the log, a read index or a thread), so requests that do not wait are never
//! rejected.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
};

pub(crate) mod connections;
pub(crate) mod copies;

use crate::{
    actors::store::watch_channel::WatchMailbox,
    command::{Command, TrialOp, V2Command, V3Op},
    config::Config,
    service::limits::{connections::ConnectionMetrics, copies::CopyLimiter},
};

/// Returns the limit of each class, in the order of [`RequestClass::ALL`]. Keep-alive streams have
/// the same limit as other streams.
fn class_limits(config: &Config) -> [usize; 5] {
    let held = config.max_requests_held;
    [config.max_requests_leases, config.max_requests_writes, config.max_requests_reads, held, held]
}

/// The class of a request, which determines its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestClass {
    /// Lease grants, revocations, keep-alives and queries, and v2 refreshes.
    Leases,
    /// Key writes and compactions.
    Writes,
    /// Linearizable reads.
    Reads,

    /// Requests that wait for events: long polls and streams.
    Held,
    /// Lease keep-alive streams.
    KeepAlives,
}

impl RequestClass {
    /// All classes, in numeric order.
    pub const ALL: [RequestClass; 5] = [
        RequestClass::Leases,
        RequestClass::Writes,
        RequestClass::Reads,
        RequestClass::Held,
        RequestClass::KeepAlives,
    ];

    /// Returns the value of the `class` metric label.
    pub fn name(self) -> &'static str {
        match self {
            RequestClass::Leases => "leases",
            RequestClass::Writes => "writes",
            RequestClass::Reads => "reads",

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

            RequestClass::Held | RequestClass::KeepAlives => "max-requests-held",
        }
    }

    /// Returns the class of a v2 write.
    pub fn of_v2(command: &V2Command) -> RequestClass {
        if command.op.is_refresh() { RequestClass::Leases } else { RequestClass::Writes }
    }

    /// Returns the class of a proposal, or `None` if it is not limited. This applies to admin
    /// commands, which are rare and must succeed, and to commands that free resources.
    pub fn of(command: &Command) -> Option<RequestClass> {
        match command {
            Command::V2(command) => Some(RequestClass::of_v2(command)),
            Command::V3(command) => match command.op {
                V3Op::LeaseGrant { .. } | V3Op::LeaseRevoke { .. } => Some(RequestClass::Leases),
                V3Op::Auth(_) | V3Op::ReleaseContender { .. } => None,
                _ => Some(RequestClass::Writes),
            },
            Command::Trial(command) => match command.op {
                TrialOp::Open(_) => Some(RequestClass::Writes),
                TrialOp::Renew => Some(RequestClass::Leases),
                TrialOp::Accept | TrialOp::Revert | TrialOp::Expire { .. } => None,
            },
            Command::Expire { .. }
            | Command::RaiseClusterVersionV0_10
            | Command::RaiseClusterVersionV0_11
            | Command::Compact { .. }
            | Command::PublishMember { .. }
            | Command::Members(_)
            | Command::Checkpoint
            | Command::RevokeToken { .. }
            | Command::RaiseClusterVersion
            | Command::RaiseRevision { .. }
            | Command::Track { .. }
            | Command::DiscardFromLargest { .. }
            | Command::Alarm { .. } => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many requests")]
pub struct LimitExceeded;

/// Counts requests or watches up to a limit. Cache-line aligned, because all threads update it.
#[derive(Debug)]
#[repr(align(64))]
pub struct Limiter {
    max: AtomicUsize,
    ceiling: AtomicUsize,
    in_use: AtomicUsize,
    rejected: AtomicU64,
}

impl Limiter {
    /// Creates a limiter for `max` permits.
    pub fn new(max: usize) -> Arc<Limiter> {
        let (max, ceiling) = (max.into(), usize::MAX.into());
        Arc::new(Limiter { max, ceiling, in_use: 0.into(), rejected: 0.into() })
    }

    /// Sets a second limit, which follows the free memory instead of the configuration.
    pub fn set_ceiling(&self, ceiling: usize) {
        self.ceiling.store(ceiling, Ordering::Relaxed);
    }

    /// Returns the number of permits in use.
    pub fn used(&self) -> usize {
        self.in_use.load(Ordering::Relaxed)
    }

    pub fn max(&self) -> usize {
        self.max.load(Ordering::Relaxed)
    }

    /// Returns the number of rejected acquisitions.
    pub fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    pub fn acquire(self: &Arc<Self>) -> Result<Permit, LimitExceeded> {
        self.count()?;
        Ok(Permit(Arc::clone(self)))
    }

    fn count(&self) -> Result<(), LimitExceeded> {
        let max = self.max().min(self.ceiling.load(Ordering::Relaxed));
        let used = self.in_use.try_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
            (used == 0 || used < max).then_some(used + 1)
        });
        if used.is_err() {
            self.rejected.fetch_add(1, Ordering::Relaxed);
            return Err(LimitExceeded);
        }
        Ok(())
    }
}

/// A permit of a [`Limiter`]. Released when dropped.
#[derive(Debug)]
pub struct Permit(Arc<Limiter>);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.in_use.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A permit that borrows its limiter to avoid reference counting. Released when dropped.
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
    classes: [Arc<Limiter>; 5],
    /// The writes that did not get one of their permits.
    pub large_writes_rejected: AtomicU64,
    pub(crate) copies: CopyLimiter,
    watches: AtomicUsize,
    is_v2_poll_first_event_only: AtomicBool,
    pub watch_mailbox: Arc<WatchMailbox>,
    /// Counts the connections on client listeners.
    pub connections: Arc<ConnectionMetrics>,
}

impl Default for Limits {
    fn default() -> Self {
        Limits::new(&Config::default())
    }
}

impl Limits {
    /// Creates the limiters with no permits in use.
    pub fn new(config: &Config) -> Limits {
        let limits = Limits {
            classes: std::array::from_fn(|_| Limiter::new(0)),
            large_writes_rejected: AtomicU64::new(0),
            copies: CopyLimiter::default(),
            watches: AtomicUsize::default(),
            is_v2_poll_first_event_only: AtomicBool::default(),
            watch_mailbox: WatchMailbox::new(config.mailbox_watch),
            connections: Arc::default(),
        };
        limits.reconfigure(config);
        limits
    }

    /// Sets the reloadable limits. Requests in flight keep their permits, and open connections
    /// keep the watch limit that they started with.
    pub fn reconfigure(&self, config: &Config) {
        for (limiter, max) in self.classes.iter().zip(class_limits(config)) {
            limiter.max.store(max, Ordering::Relaxed);
        }
        self.is_v2_poll_first_event_only.store(config.v2_poll_first_event_only, Ordering::Relaxed);
        self.watches.store(config.max_watches_per_connection, Ordering::Relaxed);
    }

    /// Returns the maximum number of v3 watches on a new connection.
    pub fn watches_per_connection(&self) -> usize {
        self.watches.load(Ordering::Relaxed)
    }

    /// Returns whether a v2 long poll skips all but the first event of a revision.
    pub fn is_v2_poll_first_event_only(&self) -> bool {
        self.is_v2_poll_first_event_only.load(Ordering::Relaxed)
    }

    pub fn class(&self, class: RequestClass) -> &Arc<Limiter> {
        &self.classes[class as usize]
    }

    pub fn acquire(&self, class: RequestClass) -> Result<Permit, LimitExceeded> {
        self.class(class).acquire()
    }

    /// Like [`acquire`](Self::acquire), for a request that does not outlive the borrow of `self`.
    pub fn acquire_scoped(&self, class: RequestClass) -> Result<ScopedPermit<'_>, LimitExceeded> {
        let limiter = &self.classes[class as usize];
        limiter.count()?;
        Ok(ScopedPermit(limiter))
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        command::{V2Op, V2Write, V3Command},
        service::limits::*,
        types::LeaseId,
    };

    #[test]
    fn classes_have_separate_limits() {
        let config = Config { max_requests_writes: 2, max_requests_leases: 1, ..Config::default() };
        let limits = Limits::new(&config);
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
    fn proposals_by_class() {
        let v3 = |op| Command::V3(V3Command { caller: None, op });
        let v2 = V2Command {
            path: b"/a".to_vec(),
            op: V2Op::Delete { dir: false, recursive: false },
            caller: None,
        };
        let refresh = V2Write { ttl: Some(5), refresh: true, ..V2Write::default() };
        let refresh = V2Command { op: V2Op::Update(refresh), ..v2.clone() };
        for (command, class) in [
            (Command::V2(refresh), Some(RequestClass::Leases)),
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
