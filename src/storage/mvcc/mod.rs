//! The MVCC keyspace: the replicated state, the effects of entries on it, its history and its
//! compaction.
//!
//! Cloning a [`State`] only copies a few references, and a clone never changes. The Store actor
//! modifies one state and publishes clones. No code here uses a clock, files, threads or
//! randomness, so the same entries produce the same state on every member.

pub mod auth;
mod cluster_version;
pub mod codec;
mod compact;
mod consistency;
mod footprint;
pub mod kept;
mod lease_change;
mod membership;
mod plain_writes;
pub mod purges;
pub mod reconfig;
pub mod record;
mod state;
mod tracking;
pub mod trials;
pub mod watch;

pub use compact::{CompactError, RAISED_REVISION_MAX};
pub use consistency::Inconsistency;
pub use lease_change::LeaseChange;
pub use membership::{Member, MemberError, Membership};
pub use state::State;
pub use tracking::TrackingError;
