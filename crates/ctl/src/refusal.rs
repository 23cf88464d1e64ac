//! Why a server has refused a request. etcd's API has few codes and tells the rest in texts; only this file knows them.

/// A refusal that some command handles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The user has the role already.
    AlreadyGranted,
    /// Access control is off.
    AuthNotEnabled,
    /// The revision is older than the history.
    Compacted,
    /// The alarm CORRUPT is raised.
    Corrupt,
    /// The range of a watch ends before it starts.
    EmptyWatchRange,
    /// The lease, user or role exists already.
    Exists,
    /// The revision does not exist yet.
    FutureRevision,
    /// The learner lacks too much of the log to be promoted.
    LearnerBehind,
    /// The lease does not exist.
    LeaseNotFound,
    /// The member knows no leader.
    NoLeader,
    /// The user `root` lacks the role `root`.
    NoRootRole,
    /// The user `root` does not exist.
    NoRootUser,
    /// The role or permission that is to be revoked is not granted.
    NotGranted,
    /// The member that is to be promoted has its vote.
    NotLearner,
    /// Access control is on, and the request names no user.
    NoUser,
    /// Users or roles have changed since the login.
    OutdatedToken,
    /// The user may not do this.
    PermissionDenied,
    /// The request exceeds `--max-request-bytes`.
    RequestTooLarge,
    /// The transaction exceeds `--max-txn-ops`.
    TooManyOperations,
    /// The member is overloaded.
    TooManyRequests,
}

/// Parts of the messages, whose prefixes differ between versions of etcd. The first match counts.
const TEXTS: &[(&str, Refusal)] = &[
    ("already granted", Refusal::AlreadyGranted),
    ("authentication is not enabled", Refusal::AuthNotEnabled),
    ("required revision has been compacted", Refusal::Compacted),
    ("corrupt cluster", Refusal::Corrupt),
    ("watcher range is empty", Refusal::EmptyWatchRange),
    ("already exists", Refusal::Exists),
    ("required revision is a future revision", Refusal::FutureRevision),
    ("learner member which is in sync with leader", Refusal::LearnerBehind),
    ("requested lease not found", Refusal::LeaseNotFound),
    ("etcdserver: no leader", Refusal::NoLeader),
    ("root user does not have root role", Refusal::NoRootRole),
    ("root user does not exist", Refusal::NoRootUser),
    ("is not granted", Refusal::NotGranted),
    ("can only promote a learner member", Refusal::NotLearner),
    ("user name is empty", Refusal::NoUser),
    ("revision in header is old", Refusal::OutdatedToken),
    ("revision of auth store is old", Refusal::OutdatedToken),
    ("permission denied", Refusal::PermissionDenied),
    ("request is too large", Refusal::RequestTooLarge),
    ("too many operations in txn request", Refusal::TooManyOperations),
    ("too many requests", Refusal::TooManyRequests),
];

impl Refusal {
    /// Parses a server's message, or its reason for ending a watch.
    pub fn parse(message: &str) -> Option<Refusal> {
        TEXTS.iter().find(|(text, _)| message.contains(text)).map(|(_, refusal)| *refusal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_messages_are_told_apart() {
        for (message, expected) in [
            ("etcdserver: can only promote a learner member", Some(Refusal::NotLearner)),
            (
                "etcdserver: can only promote a learner member which is in sync with leader",
                Some(Refusal::LearnerBehind),
            ),
            ("rpc error: code = Unknown desc = auth: user name is empty", Some(Refusal::NoUser)),
            ("etcdserver: not leader", None),
        ] {
            assert_eq!(Refusal::parse(message), expected, "{message}");
        }
    }
}
