//! v3 API errors: a gRPC status code and etcd's message, which clients compare verbatim. Most of
//! the messages come from `rpctypes/error.go` in the etcd source.
#![warn(clippy::wildcard_enum_match_arm)]

use std::borrow::Cow;

use callboard_common::error_messages;

use crate::{
    actors::mailbox::MailboxError,
    published::CatalogError,
    service::{
        access::{AccessError, Denial},
        admission::AdmissionError,
        auth::{HashError, PasswordError},
        error::{RequestError, TimeoutCause},
        feed::FeedError,
        keys::KeyError,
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

/// Declares [`RpcError`] from a table of variants, each with its code and message.
macro_rules! errors {
    ($($(#[$doc:meta])* $name:ident = $code:ident $text:expr;)*) => {
        /// Why an RPC has failed.
        #[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
        #[error("{}", self.message())]
        pub enum RpcError {
            $($(#[$doc])* $name,)*
            /// `PermissionDenied` with an explanation, which is not part of the message.
            Denied(Box<Denial>),
            /// An error that is only reported to the client, and never handled.
            Other(Code, Cow<'static, str>),
            /// An error that is reported with another code, because clients act on the code.
            Recoded(Code, Box<RpcError>),
        }

        impl RpcError {
            /// Returns the gRPC status code.
            pub fn code(&self) -> Code {
                match self {
                    $(RpcError::$name => Code::$code,)*
                    RpcError::Denied(_) => Code::PermissionDenied,
                    RpcError::Other(code, _) | RpcError::Recoded(code, _) => *code,
                }
            }

            /// Returns the message, including etcd's prefix.
            pub fn message(&self) -> &str {
                match self {
                    $(RpcError::$name => $text,)*
                    RpcError::Denied(_) => error_messages::PERMISSION_DENIED,
                    RpcError::Other(_, message) => message,
                    RpcError::Recoded(_, error) => error.message(),
                }
            }
        }
    };
}

errors! {
    /// The RPC does not exist.
    Unimplemented = Unimplemented "unknown method";
    EmptyKey = InvalidArgument error_messages::EMPTY_KEY;
    /// A key does not exist, or an operation is missing.
    KeyNotFound = InvalidArgument "etcdserver: key not found";
    /// `ignore_value` is set, but there is a value.
    ValueProvided = InvalidArgument "etcdserver: value is provided";
    /// `ignore_lease` is set, but there is a lease.
    LeaseProvided = InvalidArgument "etcdserver: lease is provided";
    /// The transaction exceeds `--max-txn-ops`.
    TooManyOps = InvalidArgument error_messages::TOO_MANY_OPERATIONS;
    /// A transaction changes a key twice.
    DuplicateKey = InvalidArgument "etcdserver: duplicate key given in txn request";
    /// The sort order or target is unknown.
    InvalidSortOption = InvalidArgument "etcdserver: invalid sort option";
    /// The request exceeds `--max-request-bytes`.
    RequestTooLarge = InvalidArgument error_messages::REQUEST_TOO_LARGE;
    Compacted = OutOfRange error_messages::COMPACTED;
    /// The revision does not exist yet.
    FutureRevision = OutOfRange error_messages::FUTURE_REVISION;
    /// The quota is exceeded.
    NoSpace = ResourceExhausted error_messages::NO_SPACE;
    /// The lease does not exist.
    LeaseNotFound = NotFound error_messages::LEASE_NOT_FOUND;
    /// A lease with this ID already exists.
    LeaseExists = FailedPrecondition "etcdserver: lease already exists";
    /// The TTL exceeds the maximum.
    LeaseTtlTooLarge = OutOfRange "etcdserver: too large lease TTL";
    /// The deadline in `grpc-timeout` has passed.
    DeadlineExceeded = DeadlineExceeded error_messages::DEADLINE_EXCEEDED;
    /// This member's data has diverged from the other members'.
    Corrupt = DataLoss error_messages::CORRUPT;
    /// The cluster has no leader.
    NoLeader = Unavailable error_messages::NO_LEADER;
    /// This member is not the leader.
    NotLeader = FailedPrecondition "etcdserver: not leader";
    /// The leader changed during the request.
    LeaderChanged = Unavailable "etcdserver: leader changed";
    /// The member is shutting down. As in etcd, a write may or may not have been applied.
    Stopped = Unavailable error_messages::STOPPED;
    /// The member's disk is full or has stalled.
    Unwritable = Unavailable error_messages::UNWRITABLE;
    /// The request timed out. It may or may not have been applied.
    Timeout = Unavailable error_messages::TIMEOUT;
    /// Like `Timeout`, during an election.
    TimeoutLeaderLost = Unavailable "etcdserver: request timed out, possibly due to previous leader failure";
    /// Like `Timeout`, while this member cannot reach the leader.
    TimeoutConnectionLost = Unavailable "etcdserver: request timed out, possibly due to connection lost";
    /// Too few members are connected for this membership change.
    Unhealthy = Unavailable error_messages::UNHEALTHY;
    /// A learner does not serve this RPC.
    NotSupportedForLearner = FailedPrecondition error_messages::NOT_SUPPORTED_FOR_LEARNER;
    MemberExists = FailedPrecondition "etcdserver: member ID already exist";
    /// Another member has one of the peer URLs.
    PeerUrlExists = FailedPrecondition "etcdserver: Peer URLs already exists";
    /// Too few members have started for this membership change. etcd has no code for this error.
    NotEnoughStarted = Unknown "etcdserver: re-configuration failed due to not enough started members";
    /// The peer URLs are invalid.
    MemberBadUrls = InvalidArgument "etcdserver: given member URLs are invalid";
    /// The member does not exist, or was removed.
    MemberNotFound = NotFound "etcdserver: member not found";
    MemberNotLearner = FailedPrecondition error_messages::MEMBER_NOT_LEARNER;
    /// The learner is too far behind the leader to be promoted.
    LearnerNotReady = FailedPrecondition error_messages::LEARNER_NOT_READY;
    /// The member to promote is a replica. etcd has no such error.
    ReplicaNotPromoted = FailedPrecondition "callboard: a replica is never promoted; remove it, and add it as a learner";
    /// The cluster would exceed `--max-learners`.
    TooManyLearners = FailedPrecondition error_messages::TOO_MANY_LEARNERS;
    /// The action or the alarm is unknown.
    UnknownAlarm = InvalidArgument "etcdserver: unknown alarm request";
    /// The action is unknown.
    UnknownMethod = Unknown "etcdserver: unknown method";
    /// The string is not a valid version.
    WrongDowngradeVersionFormat = InvalidArgument "etcdserver: wrong downgrade target version format";
    /// A downgrade to this version is impossible.
    InvalidDowngradeTargetVersion = InvalidArgument "etcdserver: invalid downgrade target version";
    /// There is no downgrade to cancel.
    NoInflightDowngrade = FailedPrecondition "etcdserver: no inflight downgrade job";
    /// The new leader did not take over in time.
    TimeoutLeaderTransfer = Unknown "etcdserver: request timed out, leader transfer took too long";
    /// The leadership transfer target is not a voter.
    BadLeaderTransferee = FailedPrecondition "etcdserver: bad leader transferee";
    /// The token is unknown or has expired.
    InvalidAuthToken = Unauthenticated error_messages::INVALID_AUTH_TOKEN;
    /// The user lacks permission for the request.
    PermissionDenied = PermissionDenied error_messages::PERMISSION_DENIED;
    /// The password is longer than bcrypt can process.
    PasswordTooLong = InvalidArgument "etcdserver: password length exceeds 72 bytes";
    AuthNotEnabled = FailedPrecondition error_messages::AUTH_NOT_ENABLED;
    /// A mailbox is full or a request limit has been reached.
    TooManyRequests = ResourceExhausted error_messages::TOO_MANY_REQUESTS;
    /// etcd's client never reopens a watch stream that has ended with `ResourceExhausted`.
    TooManyStreams = Unavailable error_messages::TOO_MANY_REQUESTS;
    /// The response would take more memory than reading the whole store twice.
    TxnReadsTooMuch = InvalidArgument "the ranges of this transaction cover too many keys; read them separately";
    /// The request requires a token but has none.
    UserEmpty = InvalidArgument error_messages::USER_EMPTY;
    /// Users or roles have changed since the caller was authenticated.
    AuthOldRevision = InvalidArgument error_messages::AUTH_OLD_REVISION;
    /// The user name or the password is wrong.
    AuthFailed = InvalidArgument "etcdserver: authentication failed, invalid user ID or password";
    NoPasswordUser = Unknown "auth: authentication failed, password was given for no password user";
}

impl RpcError {
    /// Creates an [`RpcError::Other`] with a constant message.
    pub const fn new(code: Code, message: &'static str) -> RpcError {
        RpcError::Other(code, Cow::Borrowed(message))
    }

    /// Creates an [`RpcError::Other`] with a formatted message.
    pub fn with_text(code: Code, message: impl Into<String>) -> RpcError {
        RpcError::Other(code, Cow::Owned(message.into()))
    }

    #[must_use]
    pub fn with_code(self, code: Code) -> RpcError {
        RpcError::Recoded(code, Box::new(self))
    }

    /// Returns the explanation of a denial, if there is one.
    pub fn denial(&self) -> Option<&Denial> {
        if let RpcError::Recoded(_, error) = self {
            return error.denial();
        }
        if let RpcError::Denied(denial) = self { Some(denial) } else { None }
    }

    /// Whether credentials are missing or wrong, permission is denied, or a limit is exceeded. The
    /// audit log records these errors even for reads.
    pub fn is_rejection(&self) -> bool {
        if let RpcError::Recoded(_, error) = self {
            return error.is_rejection();
        }
        matches!(self.code(), Code::PermissionDenied | Code::Unauthenticated)
            || matches!(
                self,
                RpcError::TooManyRequests
                    | RpcError::TooManyStreams
                    | RpcError::TxnReadsTooMuch
                    | RpcError::UserEmpty
                    | RpcError::AuthOldRevision
                    | RpcError::AuthFailed
                    | RpcError::NoPasswordUser
            )
    }
}

impl From<KeyError> for RpcError {
    fn from(error: KeyError) -> RpcError {
        match error {
            KeyError::Learner => RpcError::NotSupportedForLearner,
            KeyError::EmptyKey => RpcError::EmptyKey,
            KeyError::DuplicateKey => RpcError::DuplicateKey,
            KeyError::TooManyKeys => RpcError::TooManyOps,
            KeyError::LeaseProvided => RpcError::LeaseProvided,
            KeyError::TtlTooLarge => RpcError::LeaseTtlTooLarge,
            KeyError::Access(error) => error.into(),
            KeyError::Admission(error) => error.into(),
            KeyError::Request(error) => error.into(),
            KeyError::Store(error) => error.into(),
        }
    }
}

impl From<AdmissionError> for RpcError {
    fn from(error: AdmissionError) -> RpcError {
        match error {
            AdmissionError::NoSpace => RpcError::NoSpace,
            AdmissionError::CopiesTooMuch => RpcError::new(
                Code::ResourceExhausted,
                "callboard: the operations of this transaction, or the values that ignore_value copies, \
                 do not fit in memory; split the transaction",
            ),
            AdmissionError::Request(error) => error.into(),
        }
    }
}

impl From<V3Error> for RpcError {
    fn from(error: V3Error) -> RpcError {
        match error {
            V3Error::KeyNotFound => RpcError::KeyNotFound,
            V3Error::LeaseNotFound => RpcError::LeaseNotFound,
            V3Error::LeaseExists => RpcError::LeaseExists,
            V3Error::Compacted => RpcError::Compacted,
            V3Error::FutureRevision => RpcError::FutureRevision,
            V3Error::NoSpace => RpcError::NoSpace,
            V3Error::TxnReadsTooMuch => RpcError::TxnReadsTooMuch,
            V3Error::Corrupt => RpcError::Corrupt,
            V3Error::AuthOldRevision => RpcError::AuthOldRevision,
            V3Error::PermissionDenied => RpcError::PermissionDenied,
            V3Error::Auth(error) => error.into(),
            V3Error::Tracking(_) | V3Error::Trial(_) => {
                RpcError::with_text(Code::FailedPrecondition, error.to_string())
            }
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
            RequestError::LimitExceeded | RequestError::MailboxFull => RpcError::TooManyRequests,
            RequestError::NoLeader => RpcError::NoLeader,
            RequestError::NoData => RpcError::with_text(Code::Unavailable, error.to_string()),
            RequestError::TimedOut(TimeoutCause::Unknown) => RpcError::Timeout,
            RequestError::TimedOut(TimeoutCause::LeaderLost) => RpcError::TimeoutLeaderLost,
            RequestError::TimedOut(TimeoutCause::ConnectionLost) => RpcError::TimeoutConnectionLost,
            RequestError::TooLarge => RpcError::RequestTooLarge,
            RequestError::NoSpace => RpcError::NoSpace,
            RequestError::Unwritable => RpcError::Unwritable,
            RequestError::LearnerNotReady => RpcError::LearnerNotReady,
            RequestError::Unsupported(_) => {
                RpcError::with_text(Code::FailedPrecondition, error.to_string())
            }
            RequestError::Stopped | RequestError::Interrupted => RpcError::Stopped,
        }
    }
}

impl From<CatalogError> for RpcError {
    fn from(error: CatalogError) -> RpcError {
        match error {
            CatalogError::TooLarge => RpcError::with_text(Code::Unavailable, error.to_string()),
            CatalogError::Stopped => RpcError::Stopped,
        }
    }
}

impl From<FeedError> for RpcError {
    fn from(error: FeedError) -> RpcError {
        match error {
            FeedError::Compacted => RpcError::Compacted,
            FeedError::Corrupt => RpcError::Corrupt,
            FeedError::Failed(error) => error.into(),
        }
    }
}

impl From<AccessError> for RpcError {
    fn from(error: AccessError) -> RpcError {
        match error {
            AccessError::Failed(error) => error.into(),
            AccessError::UserEmpty => RpcError::UserEmpty,
            AccessError::InvalidToken => RpcError::InvalidAuthToken,
            AccessError::OldRevision => RpcError::AuthOldRevision,
            AccessError::Denied(denial) => RpcError::Denied(denial),
            AccessError::PermissionDenied => RpcError::PermissionDenied,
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
            PasswordError::Wrong => RpcError::AuthFailed,
            PasswordError::NoPassword => RpcError::NoPasswordUser,
            PasswordError::TooMany => RpcError::TooManyRequests,
            PasswordError::Failed(error) => error.into(),
        }
    }
}

impl From<HashError> for RpcError {
    fn from(error: HashError) -> RpcError {
        match error {
            HashError::TooLong => RpcError::PasswordTooLong,
            HashError::TooMany => RpcError::TooManyRequests,
            HashError::Stopping => RpcError::Stopped,
        }
    }
}

impl From<MemberChangeError<AccessError>> for RpcError {
    fn from(error: MemberChangeError<AccessError>) -> RpcError {
        match error {
            MemberChangeError::Invalid(error) => match error {
                MemberError::IdRemoved | MemberError::IdNotFound => RpcError::MemberNotFound,
                MemberError::IdExists => RpcError::MemberExists,
                MemberError::PeerUrlExists => RpcError::PeerUrlExists,
                MemberError::NotLearner => RpcError::MemberNotLearner,
                MemberError::TooManyLearners => RpcError::TooManyLearners,
                MemberError::LastVoter => RpcError::NotEnoughStarted,
            },
            MemberChangeError::Replica => RpcError::ReplicaNotPromoted,
            MemberChangeError::Unsafe(ReconfigError::NotEnoughStarted) => {
                RpcError::NotEnoughStarted
            }
            MemberChangeError::Unsafe(ReconfigError::Unhealthy) => RpcError::Unhealthy,
            MemberChangeError::Denied(error) => error.into(),
            MemberChangeError::Failed(error) => error.into(),
        }
    }
}
