//! Classifies the errors that servers report. etcd's API has few status codes, so most errors can
//! only be recognized by their text; no other file matches on those texts.

use std::sync::LazyLock;

use callboard_common::{
    endpoint_failure::{EndpointFailure, EndpointFailureKind},
    error_messages as messages,
};

/// A server error that at least one command handles specially.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerErrorKind {
    /// The message is larger than its recipient accepts.
    AboveReceiveLimit,
    /// The request exceeds the client's own limit, and was not sent.
    AboveSendLimit,
    /// The user already has the role.
    AlreadyGranted,
    /// Authentication is disabled.
    AuthNotEnabled,
    /// The revision has been compacted.
    Compacted,
    /// The CORRUPT alarm is active.
    Corrupt,
    /// The request has an empty key.
    EmptyKey,
    /// The range of a watch ends before it starts.
    EmptyWatchRange,
    /// The lease, user or role already exists.
    Exists,
    /// The revision does not exist yet.
    FutureRevision,
    /// The member is a learner, and has not executed the request.
    Learner,
    /// The learner is too far behind to be promoted.
    LearnerBehind,
    /// The lease does not exist.
    LeaseNotFound,
    /// The member has no data yet, and has not executed the request.
    NoData,
    /// The member has no leader.
    NoLeader,
    /// The user `root` lacks the role `root`.
    NoRootRole,
    /// The user `root` does not exist.
    NoRootUser,
    /// The NOSPACE alarm is active.
    NoSpace,
    /// The role or permission to revoke is not granted.
    NotGranted,
    /// The member to promote is already a voter.
    NotLearner,
    /// Authentication is enabled, but the request has no user.
    NoUser,
    /// The token has expired, or users or roles have changed since the login.
    OutdatedToken,
    /// The versions that a comparison needs have been discarded or purged.
    PartlyKnown,
    /// The user lacks the required permission.
    PermissionDenied,
    /// The request exceeds `--max-request-bytes`.
    RequestTooLarge,
    /// The cluster already has `--max-learners` learners.
    TooManyLearners,
    /// The transaction exceeds `--max-txn-ops`.
    TooManyOperations,
    /// The member is overloaded.
    TooManyRequests,
    /// A change of membership could cost the cluster its quorum.
    UnhealthyCluster,
    /// The member cannot write to its disk, and has not proposed the request.
    Unwritable,
}

/// Substrings of the messages. The first match wins. A literal is gRPC's text, one that only etcd
/// sends, or the common part of several messages.
static TEXTS: LazyLock<Vec<(&str, ServerErrorKind)>> = LazyLock::new(|| {
    vec![
        ("received message larger than max", ServerErrorKind::AboveReceiveLimit),
        ("trying to send message larger than max", ServerErrorKind::AboveSendLimit),
        ("already granted", ServerErrorKind::AlreadyGranted),
        (unprefixed(messages::AUTH_NOT_ENABLED), ServerErrorKind::AuthNotEnabled),
        (unprefixed(messages::COMPACTED), ServerErrorKind::Compacted),
        (unprefixed(messages::CORRUPT), ServerErrorKind::Corrupt),
        (unprefixed(messages::EMPTY_KEY), ServerErrorKind::EmptyKey),
        (unprefixed(messages::EMPTY_WATCH_RANGE), ServerErrorKind::EmptyWatchRange),
        ("already exists", ServerErrorKind::Exists),
        (unprefixed(messages::FUTURE_REVISION), ServerErrorKind::FutureRevision),
        (unprefixed(messages::NOT_SUPPORTED_FOR_LEARNER), ServerErrorKind::Learner),
        (unprefixed(messages::LEARNER_NOT_READY), ServerErrorKind::LearnerBehind),
        (unprefixed(messages::LEASE_NOT_FOUND), ServerErrorKind::LeaseNotFound),
        (messages::NO_DATA, ServerErrorKind::NoData),
        (messages::NO_LEADER, ServerErrorKind::NoLeader),
        (messages::NO_ROOT_ROLE, ServerErrorKind::NoRootRole),
        (messages::NO_ROOT_USER, ServerErrorKind::NoRootUser),
        (unprefixed(messages::NO_SPACE), ServerErrorKind::NoSpace),
        ("is not granted", ServerErrorKind::NotGranted),
        (unprefixed(messages::MEMBER_NOT_LEARNER), ServerErrorKind::NotLearner),
        (unprefixed(messages::USER_EMPTY), ServerErrorKind::NoUser),
        (unprefixed(messages::INVALID_AUTH_TOKEN), ServerErrorKind::OutdatedToken),
        ("revision in header is old", ServerErrorKind::OutdatedToken),
        (unprefixed(messages::AUTH_OLD_REVISION), ServerErrorKind::OutdatedToken),
        (messages::PARTLY_KNOWN, ServerErrorKind::PartlyKnown),
        (unprefixed(messages::PERMISSION_DENIED), ServerErrorKind::PermissionDenied),
        (unprefixed(messages::REQUEST_TOO_LARGE), ServerErrorKind::RequestTooLarge),
        (unprefixed(messages::TOO_MANY_LEARNERS), ServerErrorKind::TooManyLearners),
        (unprefixed(messages::TOO_MANY_OPERATIONS), ServerErrorKind::TooManyOperations),
        (unprefixed(messages::TOO_MANY_REQUESTS), ServerErrorKind::TooManyRequests),
        (messages::UNHEALTHY, ServerErrorKind::UnhealthyCluster),
        (messages::UNWRITABLE, ServerErrorKind::Unwritable),
    ]
});

/// Removes the prefixes of a message, which vary between etcd versions.
fn unprefixed(message: &str) -> &str {
    message.rsplit_once(": ").map_or(message, |(_, rest)| rest)
}

impl ServerErrorKind {
    /// Whether the request lacks a user or a permission.
    pub fn is_denial(self) -> bool {
        matches!(self, ServerErrorKind::NoUser | ServerErrorKind::PermissionDenied)
    }

    /// Parses a server's message, or its reason for ending a watch.
    pub fn parse(message: &str) -> Option<ServerErrorKind> {
        TEXTS.iter().find(|(text, _)| message.contains(text)).map(|(_, server_error)| *server_error)
    }
}

/// Converts the message of a member that cannot serve a request which another member may serve.
pub fn endpoint_failure(message: &str) -> EndpointFailure {
    match ServerErrorKind::parse(message) {
        Some(ServerErrorKind::NoLeader) => EndpointFailureKind::NoLeader.with_message(message),
        _ => EndpointFailure::other(message),
    }
}

/// Whether a server's message means that a write may have been applied, or may be applied later.
pub fn is_unknown_outcome(message: &str) -> bool {
    [messages::TIMEOUT, messages::STOPPED].iter().any(|text| message.contains(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_messages_are_told_apart() {
        for (message, expected) in [
            ("etcdserver: can only promote a learner member", Some(ServerErrorKind::NotLearner)),
            (
                "etcdserver: can only promote a learner member which is in sync with leader",
                Some(ServerErrorKind::LearnerBehind),
            ),
            (
                "rpc error: code = Unknown desc = auth: user name is empty",
                Some(ServerErrorKind::NoUser),
            ),
            ("etcdserver: not leader", None),
        ] {
            assert_eq!(ServerErrorKind::parse(message), expected, "{message}");
        }
    }
}
