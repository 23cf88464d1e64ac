//! v3 API errors: a gRPC status code and etcd's message, which clients compare verbatim. Most of
//! the messages come from `rpctypes/error.go` in the etcd source.
#![warn(clippy::wildcard_enum_match_arm)]

use std::borrow::Cow;

use crate::{
    actors::mailbox::MailboxError,
    service::{
        access::AccessError,
        auth::{HashError, PasswordError},
        error::{RequestError, TimeoutCause},
        limits::LimitExceeded,
        membership::MemberChangeError,
    },
    storage::{
        mvcc::{MemberError, auth::AuthError, reconfig::ReconfigError},
        v3::V3Error,
    },
};

/// gRPC's status codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Code {
    /// The client cancelled the call.
    Cancelled = 1,
    /// An error without a more specific code.
    Unknown = 2,
    InvalidArgument = 3,
    /// The client's deadline has passed.
    DeadlineExceeded = 4,
    /// The object does not exist.
    NotFound = 5,
    /// The object already exists.
    AlreadyExists = 6,
    /// The user lacks permission.
    PermissionDenied = 7,
    /// A quota or limit is exceeded.
    ResourceExhausted = 8,
    /// The current state does not allow the request.
    FailedPrecondition = 9,
    /// The operation was aborted.
    Aborted = 10,
    /// A value is outside the valid range.
    OutOfRange = 11,
    /// The RPC does not exist.
    Unimplemented = 12,
    /// An internal error.
    Internal = 13,
    /// Temporarily unavailable: the client may retry.
    Unavailable = 14,
    /// The data is corrupt.
    DataLoss = 15,
    /// Credentials are missing or invalid.
    Unauthenticated = 16,
}

impl Code {
    const fn is_rejection(self) -> bool {
        matches!(self, Code::PermissionDenied | Code::Unauthenticated)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct RpcError {
    /// The gRPC status code.
    pub code: Code,
    /// The message, including etcd's prefix.
    pub message: Cow<'static, str>,
    /// Whether this is a rejection: credentials are missing or wrong, permission is denied, or a
    /// limit is exceeded. The audit log records these errors even for reads.
    pub is_rejection: bool,
}

impl RpcError {
    pub const fn new(code: Code, message: &'static str) -> RpcError {
        RpcError { code, message: Cow::Borrowed(message), is_rejection: code.is_rejection() }
    }

    const fn rejection(code: Code, message: &'static str) -> RpcError {
        RpcError { code, message: Cow::Borrowed(message), is_rejection: true }
    }

    /// Creates an error with a formatted message.
    pub fn with_text(code: Code, message: impl Into<String>) -> RpcError {
        RpcError { code, message: Cow::Owned(message.into()), is_rejection: code.is_rejection() }
    }
}

macro_rules! errors {
    ($constructor:ident: $($(#[$doc:meta])* $name:ident = $code:ident $text:literal;)*) => {
        $($(#[$doc])* pub const $name: RpcError = RpcError::$constructor(Code::$code, $text);)*
    };
}

errors! { new:
    /// The RPC does not exist.
    UNIMPLEMENTED = Unimplemented "unknown method";
    EMPTY_KEY = InvalidArgument "etcdserver: key is not provided";
    /// A key does not exist, or an operation is missing.
    KEY_NOT_FOUND = InvalidArgument "etcdserver: key not found";
    /// `ignore_value` is set, but there is a value.
    VALUE_PROVIDED = InvalidArgument "etcdserver: value is provided";
    /// `ignore_lease` is set, but there is a lease.
    LEASE_PROVIDED = InvalidArgument "etcdserver: lease is provided";
    /// The transaction exceeds `--max-txn-ops`.
    TOO_MANY_OPS = InvalidArgument "etcdserver: too many operations in txn request";
    /// A transaction changes a key twice.
    DUPLICATE_KEY = InvalidArgument "etcdserver: duplicate key given in txn request";
    /// The sort order or target is unknown.
    INVALID_SORT_OPTION = InvalidArgument "etcdserver: invalid sort option";
    /// The request exceeds `--max-request-bytes`.
    REQUEST_TOO_LARGE = InvalidArgument "etcdserver: request is too large";
    COMPACTED = OutOfRange "etcdserver: mvcc: required revision has been compacted";
    /// The revision does not exist yet.
    FUTURE_REVISION = OutOfRange "etcdserver: mvcc: required revision is a future revision";
    /// The quota is exceeded.
    NO_SPACE = ResourceExhausted "etcdserver: mvcc: database space exceeded";
    /// The lease does not exist.
    LEASE_NOT_FOUND = NotFound "etcdserver: requested lease not found";
    /// A lease with this ID already exists.
    LEASE_EXISTS = FailedPrecondition "etcdserver: lease already exists";
    /// The TTL exceeds the maximum.
    LEASE_TTL_TOO_LARGE = OutOfRange "etcdserver: too large lease TTL";
    /// The deadline in `grpc-timeout` has passed.
    DEADLINE_EXCEEDED = DeadlineExceeded "context deadline exceeded";
    /// This member's data has diverged from the other members'.
    CORRUPT = DataLoss "etcdserver: corrupt cluster";
    /// The cluster has no leader.
    NO_LEADER = Unavailable "etcdserver: no leader";
    /// This member is not the leader.
    NOT_LEADER = FailedPrecondition "etcdserver: not leader";
    /// The leader changed during the request.
    LEADER_CHANGED = Unavailable "etcdserver: leader changed";
    /// The member is shutting down.
    STOPPED = Unavailable "etcdserver: server stopped";
    /// The member's disk is full or has stalled.
    UNWRITABLE = Unavailable "this member cannot write to its disk; use another member";
    /// The request timed out. It may or may not have been applied.
    TIMEOUT = Unavailable "etcdserver: request timed out";
    /// Like `TIMEOUT`, during an election.
    TIMEOUT_LEADER_LOST = Unavailable "etcdserver: request timed out, possibly due to previous leader failure";
    /// Like `TIMEOUT`, while this member cannot reach the leader.
    TIMEOUT_CONNECTION_LOST = Unavailable "etcdserver: request timed out, possibly due to connection lost";
    /// Too few members are connected for this membership change.
    UNHEALTHY = Unavailable "etcdserver: unhealthy cluster";
    /// A learner does not serve this RPC.
    NOT_SUPPORTED_FOR_LEARNER = FailedPrecondition "etcdserver: rpc not supported for learner";
    MEMBER_EXISTS = FailedPrecondition "etcdserver: member ID already exist";
    /// Another member has one of the peer URLs.
    PEER_URL_EXISTS = FailedPrecondition "etcdserver: Peer URLs already exists";
    /// Too few members have started for this membership change. etcd has no code for this error.
    NOT_ENOUGH_STARTED = Unknown "etcdserver: re-configuration failed due to not enough started members";
    /// The peer URLs are invalid.
    MEMBER_BAD_URLS = InvalidArgument "etcdserver: given member URLs are invalid";
    /// The member does not exist, or was removed.
    MEMBER_NOT_FOUND = NotFound "etcdserver: member not found";
    MEMBER_NOT_LEARNER = FailedPrecondition "etcdserver: can only promote a learner member";
    /// The learner is too far behind the leader to be promoted.
    LEARNER_NOT_READY = FailedPrecondition "etcdserver: can only promote a learner member which is in sync with leader";
    /// The cluster would exceed `--max-learners`.
    TOO_MANY_LEARNERS = FailedPrecondition "etcdserver: too many learner members in cluster";
    /// The action or the alarm is unknown.
    UNKNOWN_ALARM = InvalidArgument "etcdserver: unknown alarm request";
    /// The action is unknown.
    UNKNOWN_METHOD = Unknown "etcdserver: unknown method";
    /// The string is not a valid version.
    WRONG_DOWNGRADE_VERSION_FORMAT = InvalidArgument "etcdserver: wrong downgrade target version format";
    /// A downgrade to this version is impossible.
    INVALID_DOWNGRADE_TARGET_VERSION = InvalidArgument "etcdserver: invalid downgrade target version";
    /// There is no downgrade to cancel.
    NO_INFLIGHT_DOWNGRADE = FailedPrecondition "etcdserver: no inflight downgrade job";
    /// The new leader did not take over in time.
    TIMEOUT_LEADER_TRANSFER = Unknown "etcdserver: request timed out, leader transfer took too long";
    /// The leadership transfer target is not a voter.
    BAD_LEADER_TRANSFEREE = FailedPrecondition "etcdserver: bad leader transferee";
    /// The token is unknown or has expired.
    INVALID_AUTH_TOKEN = Unauthenticated "etcdserver: invalid auth token";
    /// The user lacks permission for the request.
    PERMISSION_DENIED = PermissionDenied "etcdserver: permission denied";
    /// The password is longer than bcrypt can process.
    PASSWORD_TOO_LONG = InvalidArgument "etcdserver: password length exceeds 72 bytes";
    AUTH_NOT_ENABLED = FailedPrecondition "etcdserver: authentication is not enabled";
}

errors! { rejection:
    /// A mailbox is full or a request limit has been reached.
    TOO_MANY_REQUESTS = ResourceExhausted "etcdserver: too many requests";
    /// etcd's client never reopens a watch stream that has ended with `ResourceExhausted`.
    TOO_MANY_STREAMS = Unavailable "etcdserver: too many requests";
    /// The response would take more memory than reading the whole store twice.
    TXN_READS_TOO_MUCH = InvalidArgument "the ranges of this transaction cover too many keys; read them separately";
    /// The request requires a token but has none.
    USER_EMPTY = InvalidArgument "etcdserver: user name is empty";
    /// Users or roles have changed since the caller was authenticated.
    AUTH_OLD_REVISION = InvalidArgument "etcdserver: revision of auth store is old";
    /// The user name or the password is wrong.
    AUTH_FAILED = InvalidArgument "etcdserver: authentication failed, invalid user ID or password";
    NO_PASSWORD_USER = Unknown "auth: authentication failed, password was given for no password user";
}

impl From<V3Error> for RpcError {
    fn from(error: V3Error) -> RpcError {
        match error {
            V3Error::KeyNotFound => KEY_NOT_FOUND,
            V3Error::LeaseNotFound => LEASE_NOT_FOUND,
            V3Error::LeaseExists => LEASE_EXISTS,
            V3Error::Compacted => COMPACTED,
            V3Error::FutureRevision => FUTURE_REVISION,
            V3Error::NoSpace => NO_SPACE,
            V3Error::Corrupt => CORRUPT,
            V3Error::AuthOldRevision => AUTH_OLD_REVISION,
            V3Error::PermissionDenied => PERMISSION_DENIED,
            V3Error::Auth(error) => error.into(),
        }
    }
}

impl From<AuthError> for RpcError {
    fn from(error: AuthError) -> RpcError {
        let code = match error {
            AuthError::UserEmpty
            | AuthError::RoleEmpty
            | AuthError::PermissionNotGiven
            | AuthError::InvalidManagement => Code::InvalidArgument,
            AuthError::RootUserNotExist
            | AuthError::RootRoleNotExist
            | AuthError::UserAlreadyExist
            | AuthError::UserNotFound
            | AuthError::RoleAlreadyExist
            | AuthError::RoleNotFound
            | AuthError::RoleNotGranted
            | AuthError::PermissionNotGranted
            | AuthError::NotEnabled
            | AuthError::V2(_) => Code::FailedPrecondition,
        };
        RpcError::with_text(code, format!("etcdserver: {error}"))
    }
}

impl From<RequestError> for RpcError {
    fn from(error: RequestError) -> RpcError {
        match error {
            RequestError::LimitExceeded | RequestError::MailboxFull => TOO_MANY_REQUESTS,
            RequestError::NoLeader => NO_LEADER,
            RequestError::NoData => RpcError::with_text(Code::Unavailable, error.to_string()),
            RequestError::TimedOut(TimeoutCause::Unknown) => TIMEOUT,
            RequestError::TimedOut(TimeoutCause::LeaderLost) => TIMEOUT_LEADER_LOST,
            RequestError::TimedOut(TimeoutCause::ConnectionLost) => TIMEOUT_CONNECTION_LOST,
            RequestError::TooLarge => REQUEST_TOO_LARGE,
            RequestError::NoSpace => NO_SPACE,
            RequestError::Unwritable => UNWRITABLE,
            RequestError::LearnerNotReady => LEARNER_NOT_READY,
            RequestError::Unsupported(_) => {
                RpcError::with_text(Code::FailedPrecondition, error.to_string())
            }
            RequestError::Stopped => STOPPED,
        }
    }
}

impl From<AccessError> for RpcError {
    fn from(error: AccessError) -> RpcError {
        match error {
            AccessError::UserEmpty => USER_EMPTY,
            AccessError::InvalidToken => INVALID_AUTH_TOKEN,
            AccessError::OldRevision => AUTH_OLD_REVISION,
            AccessError::PermissionDenied => PERMISSION_DENIED,
        }
    }
}

impl From<LimitExceeded> for RpcError {
    fn from(error: LimitExceeded) -> RpcError {
        RequestError::from(error).into()
    }
}

impl From<MailboxError> for RpcError {
    fn from(error: MailboxError) -> RpcError {
        RequestError::from(error).into()
    }
}

impl From<PasswordError> for RpcError {
    fn from(error: PasswordError) -> RpcError {
        match error {
            PasswordError::Wrong => AUTH_FAILED,
            PasswordError::NoPassword => NO_PASSWORD_USER,
            PasswordError::TooMany => TOO_MANY_REQUESTS,
            PasswordError::Stopping => STOPPED,
        }
    }
}

impl From<HashError> for RpcError {
    fn from(error: HashError) -> RpcError {
        match error {
            HashError::TooLong => PASSWORD_TOO_LONG,
            HashError::TooMany => TOO_MANY_REQUESTS,
            HashError::Stopping => STOPPED,
        }
    }
}

impl From<MemberChangeError<AccessError>> for RpcError {
    fn from(error: MemberChangeError<AccessError>) -> RpcError {
        match error {
            MemberChangeError::Invalid(error) => match error {
                MemberError::IdRemoved | MemberError::IdNotFound => MEMBER_NOT_FOUND,
                MemberError::IdExists => MEMBER_EXISTS,
                MemberError::PeerUrlExists => PEER_URL_EXISTS,
                MemberError::NotLearner => MEMBER_NOT_LEARNER,
                MemberError::TooManyLearners => TOO_MANY_LEARNERS,
                MemberError::LastVoter => NOT_ENOUGH_STARTED,
            },
            MemberChangeError::Unsafe(ReconfigError::NotEnoughStarted) => NOT_ENOUGH_STARTED,
            MemberChangeError::Unsafe(ReconfigError::Unhealthy) => UNHEALTHY,
            MemberChangeError::Denied(error) => error.into(),
            MemberChangeError::Failed(error) => error.into(),
        }
    }
}
