//! The response to a proposal, sent to the proposer by RaftNode or Store.

use callboard_common::error_messages;

use super::mailbox::ReplySender;
use crate::{storage::apply::Applied, types::Version};

/// Sends the outcome of a proposal to the proposer.
pub type ProposeReply = ReplySender<Result<Applied, ProposeError>>;

/// Why a proposal has no result. Only [`ProposeError::TimedOut`] leaves its outcome unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No leader is known; nothing was proposed.
    #[error("no leader")]
    NoLeader,
    /// The proposals in flight take too much memory. Nothing was proposed; retry later.
    #[error("too many requests")]
    TooManyRequests,
    /// The `apply` mailbox has stayed full. Nothing was proposed; retry later.
    #[error("too many requests")]
    StoreBehind,
    /// The encoded command exceeds the limit. Nothing was proposed.
    #[error("request is too large")]
    TooLarge,
    /// The disk of the only voter is full. Nothing was proposed.
    #[error("no space left on the WAL's disk")]
    NoSpace,
    /// The disk is full or has stalled, and there are other voters. Nothing was proposed.
    #[error("{}", error_messages::UNWRITABLE)]
    Unwritable,
    /// The command was not applied in time, or the leader changed. It may still be applied later.
    #[error("request timed out")]
    TimedOut,
    /// The leader rejected a promotion because the learner is behind or another membership change
    /// is in progress. Nothing was proposed.
    #[error("the learner is not in sync with the leader")]
    LearnerNotReady,
    /// A member runs an older version than the command requires. Nothing was proposed.
    #[error("this request requires callboard {0} or later on every member of the cluster")]
    Unsupported(Version),
    /// The member is shutting down; nothing was proposed.
    #[error("server stopped")]
    Stopping,
}
