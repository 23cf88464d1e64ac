//! The Store owns the MVCC keyspace and the watchers.
//!
//! It applies the entries that RaftNode commits, publishes the new state to readers, responds to
//! proposers, and sends events to watchers in revision order. On the leader, it also expires leases
//! and compacts history, both through the log.
//!
//! [`engine`] makes the decisions, [`driver`] executes them, and [`actor`] owns the mailbox.

pub mod actor;
pub mod apply_timer;
pub mod compactor;
pub mod driver;
pub mod engine;
pub mod lessor;
pub mod range_hub;
pub mod range_subscribers;
pub mod v3_lessor;
pub mod watch_channel;
pub mod watch_hub;

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use crate::{
    actors::mailbox::ActorRequest,
    storage::mvcc::watch::{SharedEvent, WatchPattern},
    types::{LeaseId, Revision, Term},
    wire::LeaseRequest,
};

/// Ticks of the Store's clock in a second.
pub const TICKS_PER_SECOND: u64 = 10;

/// Identifies a subscription. Never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubscriptionId(pub u64);

/// Subscribes to events of v2 paths. Events after `after` that already happened come first, from history. The subscription
/// fails if history begins after `after`.
#[derive(Debug)]
pub struct Subscribe {
    /// Selects the events.
    pub pattern: WatchPattern,
    /// Only events of later revisions are sent. May lie in the future.
    pub after: Revision,
    /// Receives the events.
    pub sink: EventSink,
}

impl ActorRequest for Subscribe {
    type Response = Result<SubscriptionId, SubscribeError>;
}

/// Renews v3 leases, or asks for their remaining time, as the leader of a term; see [`engine::StoreEngine::handle_lease_requests`].
///
/// Sent by LeaseKeeper. The response is `None` if this member does not lead in that term.
#[derive(Debug)]
pub struct LocalLeaseRequest {
    /// The term.
    pub term: Term,
    /// The requests.
    pub requests: Vec<LeaseRequest>,
}

impl ActorRequest for LocalLeaseRequest {
    type Response = Option<Vec<engine::LocalLeaseResponse>>;
}

/// Asks for all v3 leases, each with the tick at which it expires. Only the leader's clock is right.
#[derive(Debug)]
pub struct ListLeaseExpiries;

impl ActorRequest for ListLeaseExpiries {
    type Response = Vec<(u64, LeaseId)>;
}

/// Receives the events of a subscription.
#[derive(Debug)]
pub enum EventSink {
    /// Gets one event. Then the subscription ends.
    Once(oneshot::Sender<Arc<SharedEvent>>),
    /// Gets all events. When the channel is full, the subscription ends and the sender is dropped. The receiver then takes
    /// what is in the channel, catches up from history, and subscribes again after the last revision that it saw.
    Stream(mpsc::Sender<Arc<SharedEvent>>),
}

/// Why there is no subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubscribeError {
    /// History begins after the compacted revision.
    #[error("required revision has been compacted: {compacted}")]
    Compacted {
        /// The last compacted revision.
        compacted: Revision,
    },
    /// This member's data differs from the others', so it is not shown.
    #[error("corrupt cluster")]
    Corrupt,
}

/// Cancels a subscription of either kind. Its owner sends this at most once, so it needs no permit.
#[derive(Debug)]
pub struct Cancel(pub SubscriptionId);

impl actix::Message for Cancel {
    type Result = ();
}

/// Asks RaftNode to propose a command of Store's own timers: an expiry or a compaction. There are at most a few in each
/// tick, so they need no permit.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct ProposeInternal(pub crate::command::Command);

/// Tells RaftNode that all entries up to this one are applied and published.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct AppliedUpTo(pub crate::types::Index);
