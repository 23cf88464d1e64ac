//! Classifies the errors that servers report. etcd's API has few status codes, so most errors can
//! only be recognized by their text; no other file matches on those texts.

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

/// Substrings of the messages, whose prefixes vary between etcd versions. The first match wins.
const TEXTS: &[(&str, ServerErrorKind)] = &[
    ("received message larger than max", ServerErrorKind::AboveReceiveLimit),
    ("trying to send message larger than max", ServerErrorKind::AboveSendLimit),
    ("already granted", ServerErrorKind::AlreadyGranted),
    ("authentication is not enabled", ServerErrorKind::AuthNotEnabled),
    ("required revision has been compacted", ServerErrorKind::Compacted),
    ("corrupt cluster", ServerErrorKind::Corrupt),
    ("key is not provided", ServerErrorKind::EmptyKey),
    ("watcher range is empty", ServerErrorKind::EmptyWatchRange),
    ("already exists", ServerErrorKind::Exists),
    ("required revision is a future revision", ServerErrorKind::FutureRevision),
    ("rpc not supported for learner", ServerErrorKind::Learner),
    ("learner member which is in sync with leader", ServerErrorKind::LearnerBehind),
    ("requested lease not found", ServerErrorKind::LeaseNotFound),
    ("this member has not received any data", ServerErrorKind::NoData),
    ("etcdserver: no leader", ServerErrorKind::NoLeader),
    ("root user does not have root role", ServerErrorKind::NoRootRole),
    ("root user does not exist", ServerErrorKind::NoRootUser),
    ("database space exceeded", ServerErrorKind::NoSpace),
    ("is not granted", ServerErrorKind::NotGranted),
    ("can only promote a learner member", ServerErrorKind::NotLearner),
    ("user name is empty", ServerErrorKind::NoUser),
    ("invalid auth token", ServerErrorKind::OutdatedToken),
    ("revision in header is old", ServerErrorKind::OutdatedToken),
    ("revision of auth store is old", ServerErrorKind::OutdatedToken),
    (" is not completely known at revision ", ServerErrorKind::PartlyKnown),
    ("permission denied", ServerErrorKind::PermissionDenied),
    ("request is too large", ServerErrorKind::RequestTooLarge),
    ("too many learner members", ServerErrorKind::TooManyLearners),
    ("too many operations in txn request", ServerErrorKind::TooManyOperations),
    ("too many requests", ServerErrorKind::TooManyRequests),
    ("etcdserver: unhealthy cluster", ServerErrorKind::UnhealthyCluster),
    ("this member cannot write to its disk", ServerErrorKind::Unwritable),
];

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

/// Whether a server's message means that a write may have been applied, or may be applied later.
pub fn is_unknown_outcome(message: &str) -> bool {
    ["etcdserver: request timed out", "etcdserver: server stopped"]
        .iter()
        .any(|text| message.contains(text))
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
