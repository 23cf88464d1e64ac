//! What the engine needs from a cluster and from the process that runs it.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;

/// The lease that a replicating process renews at its target, to show that it is running.
pub const FOLLOWER_LEASE: i64 = 0x63_616c_6c62_6f70;
/// The lease that a process with `--switch` renews at its target.
pub const CUTOVER_LEASE: i64 = 0x63_616c_6c62_6f71;
/// The lease that identifies the target of a cutover until its position does.
pub const DESTINATION_LEASE: i64 = 0x63_616c_6c62_6f73;
/// The lease that records that a `--reverse` process has run, so that a supervisor may start it again.
pub const REVERSE_LEASE: i64 = 0x63_616c_6c62_6f76;
/// The lease whose age in the old cluster is the time since `--reverse` last kept leases alive there.
pub const RENEWAL_CLOCK_LEASE: i64 = 0x63_616c_6c62_6f77;
/// The leases that serve as records. Only earlier releases grant the last three.
pub const RECORD_LEASES: [i64; 6] = [
    DESTINATION_LEASE,
    REVERSE_LEASE,
    RENEWAL_CLOCK_LEASE,
    0x63_616c_6c62_6f72,
    0x63_616c_6c62_6f74,
    0x63_616c_6c62_6f75,
];
/// The TTL of a lease that serves as a record, because a key would take a revision: ten years.
pub const RECORD_TTL: i64 = 10 * 365 * 24 * 3600;

/// The value and the lease of a key, or `None` if the key does not exist.
pub type Content = Option<(Bytes, i64)>;

/// A key at some revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    pub key: Bytes,
    pub value: Bytes,
    pub lease: i64,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
}

/// Returns the content of a key that may not exist.
pub fn content_of(entry: Option<&Entry>) -> Content {
    entry.map(|entry| (entry.value.clone(), entry.lease))
}

/// The first keys of a range.
pub struct Page {
    pub entries: Vec<Entry>,
    /// The number of keys in the whole range.
    pub count: i64,
    /// The cluster's current revision.
    pub revision: i64,
}

/// The put or delete of one key, as a watch reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: Bytes,
    pub content: Content,
    /// The content before the change, if that was requested.
    pub previous: Content,
    /// Whether the change has given the key a new create revision.
    pub is_creation: bool,
}

impl Change {
    /// Whether the change may be due to the end of a lease.
    pub fn is_leased_delete(&self) -> bool {
        self.content.is_none() && self.previous.as_ref().is_some_and(|(_, lease)| *lease != 0)
    }
}

/// All changes of one revision. There are none if it only affects v2 directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revision {
    pub number: i64,
    pub changes: Vec<Change>,
}

/// A put of one key, or a delete of a key or range, within a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Operation {
    pub key: Bytes,
    /// The end of the range to delete, or empty for one key.
    pub range_end: Bytes,
    pub content: Content,
    /// The mod revision that the key must have for the transaction to apply; 0 if it must be absent.
    pub expected: Option<i64>,
}

impl Operation {
    /// Returns the operation that gives a key this content unconditionally.
    pub fn set(key: Bytes, content: Content) -> Operation {
        Operation { key, content, ..Operation::default() }
    }

    /// Returns the approximate encoded size.
    pub fn bytes(&self) -> usize {
        2 * self.key.len() + self.content.as_ref().map_or(0, |(value, _)| value.len())
    }
}

/// The TTLs and keys of a lease, as one cluster reports them.
#[derive(Clone, Debug)]
pub struct Lease {
    /// The seconds left. Negative if the lease has expired, but a blocked etcd cannot revoke it.
    pub ttl: i64,
    pub granted_ttl: i64,
    /// The cluster's Raft term. Each new leader restarts all leases.
    pub term: u64,
    /// The attached keys, if they were requested.
    pub keys: Vec<Bytes>,
}

/// Whether a cluster accepts writes, according to its alarms. A later variant takes precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    Accepted,
    /// The storage quota is exceeded.
    Full,
    /// A cutover away from this cluster is complete.
    Switched,
    /// A cutover has blocked writes, but clients have not been told to leave.
    Switching,
    /// The migration is finished, and this cluster is retired.
    Finished,
    /// A member has detected corruption.
    Corrupt,
}

impl Access {
    /// Whether a migration has blocked writes.
    pub fn is_cutover(self) -> bool {
        matches!(self, Access::Switching | Access::Switched | Access::Finished)
    }
}

/// Why a request or a step of the migration failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// There was no response. A write may have been applied.
    Unavailable,
    /// Another writer has changed what the step was based on.
    Outdated,
    Compacted,
    /// An alarm makes the cluster reject all writes.
    Blocked,
    LeaseNotFound,
    TooLarge,
    TooManyOperations,
    /// The migration cannot continue. Lines after the first are hints.
    Failed(String),
}

/// What is known about a cluster once it is connected.
#[derive(Clone, Debug, Default)]
pub struct Identity {
    /// The cluster's endpoints, which name it in messages.
    pub name: String,
    /// The cluster ID in hexadecimal.
    pub id: String,
    /// Whether an alarm stops writes, which requires etcd 3.3 or later.
    pub is_blockable: bool,
}

/// One of the two clusters. A revision of 0 means the current one.
pub trait Cluster {
    fn identity(&self) -> &Identity;

    /// Reads up to `limit` keys, with etcd's conventions for `key` and `end`.
    async fn range(&self, key: Bytes, end: Bytes, revision: i64, limit: i64)
    -> Result<Page, Error>;

    /// Applies operations atomically, if the key of `guard` has exactly this mod revision and
    /// value. Returns the resulting revision, or `None` if a condition does not hold.
    async fn commit(
        &self,
        guard: Option<Entry>,
        operations: Vec<Operation>,
    ) -> Result<Option<i64>, Error>;

    /// Returns complete revisions that directly follow `after`, or none if `wait` passes first.
    async fn changes(
        &self,
        after: i64,
        with_previous: bool,
        wait: Duration,
    ) -> Result<Vec<Revision>, Error>;

    /// Lists the leases. Returns `None` for etcd 3.2, which cannot.
    async fn leases(&self) -> Result<Option<BTreeSet<i64>>, Error>;

    async fn lease(&self, id: i64, with_keys: bool) -> Result<Option<Lease>, Error>;

    /// Grants a lease unless it exists.
    async fn grant(&self, id: i64, ttl: i64) -> Result<(), Error>;

    /// Revokes a lease if it exists, and returns the resulting revision.
    async fn revoke(&self, id: i64) -> Result<i64, Error>;

    /// Renews leases. Returns the TTL of each, which is 0 if it has ended, and the current revision.
    async fn renew(&self, ids: &[i64]) -> Result<Vec<(i64, i64)>, Error>;

    async fn access(&self) -> Result<Access, Error>;

    /// Raises or clears the alarm that stands for `Switching`, `Switched` or `Finished`.
    async fn set_alarm(&self, alarm: Access, is_raised: bool) -> Result<(), Error>;

    /// Returns the size of the data and the quota in bytes, or `None` if the quota is unknown.
    async fn space(&self) -> Result<Option<(i64, i64)>, Error>;

    /// Raises the revision and compacts the history. Returns the previous revision, or `None` if
    /// the cluster cannot do this. A revision of 0 only finds that out.
    async fn raise_revision(&self, revision: i64) -> Result<Option<i64>, Error>;

    /// Returns the revision of a deployment that is on trial, if there is one.
    async fn open_trial(&self) -> Result<Option<i64>, Error>;

    /// Compacts the history, unless it already is.
    async fn compact(&self, revision: i64) -> Result<(), Error>;

    /// Reads one key, and returns it with the current revision.
    async fn get(&self, key: Bytes, revision: i64) -> Result<(Option<Entry>, i64), Error> {
        let mut page = self.range(key, Bytes::new(), revision, 1).await?;
        Ok((page.entries.pop(), page.revision))
    }

    /// Lists the leases other than the migration's own.
    async fn client_leases(&self) -> Result<Option<BTreeSet<i64>>, Error> {
        let own = [FOLLOWER_LEASE, CUTOVER_LEASE].into_iter().chain(RECORD_LEASES).collect();
        Ok(self.leases().await?.map(|ids| &ids - &own))
    }

    /// Whether a lease exists and has not expired.
    async fn is_alive(&self, id: i64) -> Result<bool, Error> {
        Ok(self.lease(id, false).await?.is_some_and(|lease| lease.ttl >= 0))
    }
}

/// Gives the engine a clock, and a way to print messages for the user.
pub trait Host {
    /// Returns the time since the start.
    fn now(&self) -> Duration;
    async fn sleep(&self, duration: Duration);
    /// Prints a message for the user.
    fn note(&self, message: String);
}
