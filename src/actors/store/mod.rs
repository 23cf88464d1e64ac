//! The Store owns the MVCC keyspace and the watchers.
//!
//! It applies the entries that RaftNode commits, publishes the new state to readers, responds to
//! proposers, and sends events to watchers in revision order. On the leader, it also expires leases
//! and compacts history, both through the log. It has its own thread, because an entry can take seconds.
//!
//! [`engine`] makes the decisions, [`driver`] executes them, and [`actor`] owns the mailbox.

pub mod actor;
pub mod apply_timer;
pub mod compactor;
pub mod deferral;
mod discard_log;
pub mod driver;
pub mod engine;
mod lease_clock;
mod lessor;
mod range_hub;
mod range_subscribers;
pub mod trial_timers;
pub(crate) mod v3_lessor;
pub mod watch_channel;

use std::{sync::Arc, time::Instant};

use actix::Recipient;

use self::{engine::Committed, watch_channel::WatchChannel};
use crate::{
    actors::{
        ascending_map::AscendingMap,
        corruption_check::hasher::StateHasher,
        mailbox::{ActorRequest, MailboxPermit},
        proposal::{ProposeError, ProposeReply},
    },
    command::{Command, ProposalId},
    storage::mvcc::{State, watch::Topic},
    types::{Index, LeaseId, Revision, Term},
    wire::LeaseRequest,
};

/// The Store's tick rate.
pub const TICKS_PER_SECOND: u64 = 10;

/// Identifies a subscription. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubscriptionId(pub u64);

/// Renews v3 leases, or queries their remaining TTL, as the leader of a term; see
/// [`engine::StoreEngine::handle_lease_requests`].
///
/// Sent by LeaseKeeper. The response is `None` if this member is not the leader of that term.
#[derive(Debug)]
pub struct LocalLeaseRequest {
    pub term: Term,
    pub requests: Vec<LeaseRequest>,
}

impl ActorRequest for LocalLeaseRequest {
    type Response = Option<Vec<engine::LocalLeaseResponse>>;
}

/// Requests all v3 leases with their expiry ticks. Only the leader's clock is authoritative.
#[derive(Debug)]
pub struct ListLeaseExpiries;

impl ActorRequest for ListLeaseExpiries {
    type Response = Vec<(u64, LeaseId)>;
}

/// The v3 leases that have less than their full TTL left, for the next leader.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RemainingTtls {
    /// The last entry that the Store had applied.
    pub applied: Index,
    /// The leases, with their remaining seconds.
    pub leases: Vec<(LeaseId, u64)>,
}

/// Cancels a subscription. Its owner sends this at most once, so it needs no permit.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct Cancel(pub SubscriptionId);

/// Asks RaftNode to propose a command from Store's timers: an expiry or a compaction. There are at
/// most a few per tick, so they need no permit.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct ProposeInternal(pub Command);

/// Tells RaftNode that all entries up to this one are applied and published. Sent only if it waits for
/// that; see [`crate::published::RaftStatus::await_applied`].
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct AppliedUpTo(pub Index);

/// Performs one step of defragmentation, starting below this key. The response is the key for the
/// next step, or `None` at the end. One is sent at a time, so it needs no permit.
#[derive(Debug, actix::Message)]
#[rtype(result = "Option<bytes::Bytes>")]
pub struct RelocateKeys(pub Option<bytes::Bytes>);

/// Returns the free pages of the Store's thread to the system, which no other thread can do. One is
/// sent at a time, so it needs no permit.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct ReturnFreedMemory {
    /// See [`crate::memory::return_freed_memory`].
    pub is_urgent: bool,
}

/// Subscribes to every revision after `after` that changes the topic. Past revisions are
/// replayed first, unless there are too many.
#[derive(Debug)]
pub struct Subscribe {
    pub topic: Topic,
    /// Only later revisions are sent. May be a future revision.
    pub after: Revision,
    /// The subscriber's tag for the watch.
    pub tag: u64,
    /// The channel to the subscriber.
    pub channel: Arc<WatchChannel>,
}

impl ActorRequest for Subscribe {
    type Response = Result<SubscriptionId, SubscribeError>;
}

/// The reason why the Store rejected a [`Subscribe`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubscribeError {
    /// There are too many revisions to replay. The subscriber must read them from history first.
    #[error("too far behind")]
    Behind,
    /// This member's data has diverged from the other members' and is not served.
    #[error("corrupt cluster")]
    Corrupt,
}

/// Requests a [`watch_channel::WatchMessage::Progress`]. There is at most one request per
/// channel, so it needs no permit.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct RequestProgress(pub Arc<WatchChannel>);

/// Connects the Store to RaftNode, whose address is known only after both actors have started.
#[derive(actix::Message)]
#[rtype(result = "()")]
pub struct ConnectRaftNode {
    /// Is notified of applied entries.
    pub applied: Recipient<AppliedUpTo>,
    /// Commits the Store's own commands.
    pub propose: Recipient<ProposeInternal>,
    /// Hashes states for the comparison between members.
    pub digester: StateHasher,
}

/// Committed entries from RaftNode.
#[derive(actix::Message)]
#[rtype(result = "()")]
pub struct ApplyBatch {
    /// The entries in order.
    pub entries: Vec<Committed>,
    /// Callers whose proposals are in this batch or a later one.
    pub waiting: AscendingMap<ProposalId, ProposeReply>,
    /// A slot of the `apply` mailbox for each entry.
    pub permit: MailboxPermit,
}

/// RaftNode has abandoned a proposal whose caller the Store holds.
#[derive(actix::Message)]
#[rtype(result = "()")]
pub struct FailWaiting {
    pub id: ProposalId,
    /// The error for its caller.
    pub error: ProposeError,
}

/// The state of a peer's snapshot, which replaces this member's.
#[derive(actix::Message)]
#[rtype(result = "()")]
pub struct Install(pub State);

/// RaftNode is about to transfer leadership, and needs the remaining TTLs.
#[derive(actix::Message)]
#[rtype(result = "()")]
pub struct CheckpointLeases {
    /// The term in which this member is the leader.
    pub term: Term,
    /// Sends the result to RaftNode. A reply future could be overtaken by the checkpoint of a later
    /// renewal.
    pub done: Box<dyn FnOnce(RemainingTtls) + Send>,
}

/// 100 ms have elapsed. Sent externally, because a flood of messages would starve the actor's own
/// timer.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct Tick {
    pub sent: Instant,
    /// The ticks before this one that were not sent, because the Store had no work, leases or trials.
    pub skipped: u64,
}
