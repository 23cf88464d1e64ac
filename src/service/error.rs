//! Request errors shared by all APIs. Each API maps them to its own status and message.

use callboard_common::error_messages;

use crate::{
    actors::{mailbox::MailboxError, proposal::ProposeError, raft_node::ReadError},
    memory::QueueFull,
    service::limits::LimitExceeded,
    types::Version,
};

/// The reason why a request has no result. A proposal that fails with [`RequestError::TimedOut`] or
/// [`RequestError::Interrupted`] may have been applied or may be applied later. One that fails with
/// any other error is never applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The concurrency limit for the request's class was exceeded.
    #[error("{}", error_messages::TOO_MANY_REQUESTS)]
    LimitExceeded,
    /// An actor's mailbox is full.
    #[error("{}", error_messages::TOO_MANY_REQUESTS)]
    MailboxFull,
    #[error("{}", error_messages::NO_LEADER)]
    NoLeader,
    /// This member has received nothing from the cluster yet.
    #[error("{}", error_messages::NO_DATA)]
    NoData,
    /// There was no outcome within the request timeout.
    #[error("{}{}", error_messages::TIMEOUT, .0.suffix())]
    TimedOut(TimeoutCause),
    /// The proposal is larger than `--max-request-bytes` allows.
    #[error("{}", error_messages::REQUEST_TOO_LARGE)]
    TooLarge,
    /// The disk of the only voter is full.
    #[error("etcdserver: no space")]
    NoSpace,
    /// This member's disk is full or has stalled, and there are other voters.
    #[error("{}", ProposeError::Unwritable)]
    Unwritable,
    /// The learner is too far behind to be promoted.
    #[error("{}", error_messages::LEARNER_NOT_READY)]
    LearnerNotReady,
    /// A member runs an older version than the request requires.
    #[error("{}", ProposeError::Unsupported(*.0))]
    Unsupported(Version),
    /// The member is shutting down.
    #[error("{}", error_messages::STOPPED)]
    Stopped,
    /// An actor stopped while the proposal was in flight. etcd has one text for this case and for
    /// [`RequestError::Stopped`], so clients must take that text as an unknown outcome.
    #[error("{}", error_messages::STOPPED)]
    Interrupted,
}

/// The probable cause of a timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutCause {
    /// No cause was identified.
    Unknown,
    /// The leader was lost and a new one was elected.
    LeaderLost,
    /// This member could not reach the leader or, as the leader, a quorum.
    ConnectionLost,
}

impl TimeoutCause {
    /// Returns the suffix that etcd appends to the timeout message.
    fn suffix(self) -> &'static str {
        match self {
            TimeoutCause::Unknown => "",
            TimeoutCause::LeaderLost => ", possibly due to previous leader failure",
            TimeoutCause::ConnectionLost => ", possibly due to connection lost",
        }
    }
}

impl From<LimitExceeded> for RequestError {
    fn from(_: LimitExceeded) -> RequestError {
        RequestError::LimitExceeded
    }
}

impl From<QueueFull> for RequestError {
    fn from(_: QueueFull) -> RequestError {
        RequestError::LimitExceeded
    }
}

/// For requests that change nothing or were not sent. A proposal that loses its response is
/// [`RequestError::Interrupted`] instead.
impl From<MailboxError> for RequestError {
    fn from(error: MailboxError) -> RequestError {
        match error {
            MailboxError::Full => RequestError::MailboxFull,
            MailboxError::Stopped => RequestError::Stopped,
        }
    }
}

impl From<ProposeError> for RequestError {
    fn from(error: ProposeError) -> RequestError {
        match error {
            ProposeError::NoLeader => RequestError::NoLeader,
            ProposeError::TooManyRequests | ProposeError::StoreBehind => RequestError::MailboxFull,
            ProposeError::Unsupported(version) => RequestError::Unsupported(version),
            ProposeError::TooLarge => RequestError::TooLarge,
            ProposeError::NoSpace => RequestError::NoSpace,
            ProposeError::Unwritable => RequestError::Unwritable,
            ProposeError::LearnerNotReady => RequestError::LearnerNotReady,
            ProposeError::TimedOut => RequestError::TimedOut(TimeoutCause::Unknown),
            ProposeError::Stopping => RequestError::Stopped,
        }
    }
}

impl From<ReadError> for RequestError {
    fn from(error: ReadError) -> RequestError {
        match error {
            ReadError::NoLeader => RequestError::NoLeader,
            ReadError::TimedOut => RequestError::TimedOut(TimeoutCause::Unknown),
            ReadError::Unwritable => RequestError::Unwritable,
            ReadError::Stopping => RequestError::Stopped,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_etcds_texts() {
        for (error, expected) in [
            (RequestError::from(MailboxError::Full), "etcdserver: too many requests"),
            (MailboxError::Stopped.into(), "etcdserver: server stopped"),
            (RequestError::Interrupted, "etcdserver: server stopped"),
            (ProposeError::NoLeader.into(), "etcdserver: no leader"),
            (ProposeError::TooManyRequests.into(), "etcdserver: too many requests"),
            (ProposeError::TooLarge.into(), "etcdserver: request is too large"),
            (ProposeError::NoSpace.into(), "etcdserver: no space"),
            (ProposeError::TimedOut.into(), "etcdserver: request timed out"),
            (ProposeError::Stopping.into(), "etcdserver: server stopped"),
            (ReadError::NoLeader.into(), "etcdserver: no leader"),
            (ReadError::TimedOut.into(), "etcdserver: request timed out"),
            (ReadError::Stopping.into(), "etcdserver: server stopped"),
            (
                RequestError::TimedOut(TimeoutCause::LeaderLost),
                "etcdserver: request timed out, possibly due to previous leader failure",
            ),
            (
                RequestError::TimedOut(TimeoutCause::ConnectionLost),
                "etcdserver: request timed out, possibly due to connection lost",
            ),
        ] {
            assert_eq!(error.to_string(), expected);
        }
    }
}
