//! The messages by which clients recognize a server's errors. etcd's API has too few status codes
//! for that. Released clients match these texts, so they must not change.

// These messages are etcd's.
pub const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
pub const AUTH_OLD_REVISION: &str = "etcdserver: revision of auth store is old";
pub const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
pub const CORRUPT: &str = "etcdserver: corrupt cluster";
pub const DEADLINE_EXCEEDED: &str = "context deadline exceeded";
pub const EMPTY_KEY: &str = "etcdserver: key is not provided";
pub const EMPTY_WATCH_RANGE: &str = "mvcc: watcher range is empty";
pub const FUTURE_REVISION: &str = "etcdserver: mvcc: required revision is a future revision";
pub const INVALID_AUTH_TOKEN: &str = "etcdserver: invalid auth token";
pub const LEARNER_NOT_READY: &str =
    "etcdserver: can only promote a learner member which is in sync with leader";
pub const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";
pub const MEMBER_NOT_LEARNER: &str = "etcdserver: can only promote a learner member";
pub const NO_LEADER: &str = "etcdserver: no leader";
pub const NO_ROOT_ROLE: &str = "root user does not have root role";
pub const NO_ROOT_USER: &str = "root user does not exist";
pub const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
pub const NOT_SUPPORTED_FOR_LEARNER: &str = "etcdserver: rpc not supported for learner";
pub const PERMISSION_DENIED: &str = "etcdserver: permission denied";
pub const REQUEST_TOO_LARGE: &str = "etcdserver: request is too large";
pub const STOPPED: &str = "etcdserver: server stopped";
pub const TIMEOUT: &str = "etcdserver: request timed out";
pub const TOO_MANY_LEARNERS: &str = "etcdserver: too many learner members in cluster";
pub const TOO_MANY_OPERATIONS: &str = "etcdserver: too many operations in txn request";
pub const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";
pub const UNHEALTHY: &str = "etcdserver: unhealthy cluster";
pub const USER_EMPTY: &str = "etcdserver: user name is empty";

// Only Callboard sends these.
pub const NO_DATA: &str = "this member has not received any data; use another member";
pub const UNWRITABLE: &str = "this member cannot write to its disk; use another member";
/// Follows a key or prefix, and precedes a revision.
pub const PARTLY_KNOWN: &str = " is not completely known at revision ";
