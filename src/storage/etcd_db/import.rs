//! Loads a state from an etcd member's database, or from one written by [`super::export()`]. The
//! contents are untrusted: invalid data results in an error that names the page, the bucket and the
//! reason.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use prost::{DecodeError, Message as _};

use super::{
    bucket,
    messages::{self, Lease, READ, READ_WRITE, WRITE},
    name,
    replay::Replay,
};
use crate::{
    command::{KeyRange, PasswordHash, Permission},
    storage::{
        bolt::{BoltError, Database, PageDamage},
        disk::Disk,
        mvcc::{
            State,
            auth::{AuthState, Role, User},
            codec::{CodecError, ExtrasLoader},
            record::LeaseRecord,
        },
        snapshot::SnapshotMeta,
        state_file::{STATE_VERSION, meta_of},
        tree::Tree,
        v3::new_lease,
    },
    types::{ClusterId, Index, LeaseId, MemberId, Revision, UnixNanos},
};

/// An error loading a database as a state.
#[derive(Debug, thiserror::Error)]
pub enum EtcdDbError {
    /// The file cannot be read as a database.
    #[error(transparent)]
    Bolt(#[from] BoltError),
    /// A required bucket is missing.
    #[error("bucket `{0}` is missing: not an etcd member's database")]
    NoBucket(&'static str),
    /// An item is invalid.
    #[error("page {page}, bucket `{bucket}`: {fault}")]
    Item {
        /// The page that holds the item.
        page: u64,
        /// The bucket that holds the item.
        bucket: &'static str,
        /// What is wrong with the item.
        fault: ItemError,
    },
    /// The buckets belong to different states.
    #[error("bucket `callboard` is at revision {expected}, but the keys are at {found}")]
    Revision {
        /// The revision of the last key.
        found: Revision,
        /// The revision in Callboard's own bucket.
        expected: Revision,
    },
}

impl EtcdDbError {
    /// Returns whether the file does not look like a database at all.
    pub fn is_foreign(&self) -> bool {
        let damage = match self {
            EtcdDbError::Bolt(BoltError::Damaged { damage, .. }) => Some(damage),
            _ => None,
        };
        matches!(damage, Some(PageDamage::NoMeta | PageDamage::Length(_)))
    }
}

/// The reason that a bucket item is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ItemError {
    /// The key of a row is not a revision.
    #[error("row key is not a revision")]
    Row,
    /// A Protobuf message cannot be decoded.
    #[error("cannot decode message: {0}")]
    Message(DecodeError),
    /// A key's version, revision or name is invalid.
    #[error("key version is inconsistent with its revision")]
    Version,
    /// The revisions have a gap.
    #[error("expected revision {expected}, found {found}")]
    Revision {
        /// The row's revision.
        found: Revision,
        /// The expected next revision.
        expected: Revision,
    },
    /// A number has the wrong length or is out of range.
    #[error("`{0}` is not a valid number")]
    Number(&'static str),
    /// A name or a password hash is not UTF-8.
    #[error("name or password hash is not valid UTF-8")]
    Text,
    /// A record in the `callboard` bucket is invalid.
    #[error(transparent)]
    Own(#[from] CodecError),
    /// The snapshot metadata cannot be decoded.
    #[error("cannot decode the snapshot metadata: {0}")]
    Meta(#[from] rmp_serde::decode::Error),
    /// The records were written by a newer version of Callboard.
    #[error("records have version {0}, but this binary reads version {STATE_VERSION}")]
    Newer(u32),
}

/// The contents of a database.
#[derive(Debug)]
pub struct ImportedDatabase {
    /// The state.
    pub state: State,
    /// The cluster and member that wrote the file. Both IDs are 0 if etcd wrote it.
    pub meta: SnapshotMeta,
    /// True if etcd wrote the file.
    pub is_from_etcd: bool,
    /// Notices for the operator about the imported data, one sentence each.
    pub notices: Vec<String>,
}

impl ImportedDatabase {
    /// Formats the notices for printing, one per line.
    pub fn notice_lines(&self) -> String {
        self.notices.iter().fold(String::new(), |lines, notice| lines + "notice: " + notice + "\n")
    }
}

/// Loads a database. A database exported by Callboard yields the original state. One written by
/// etcd yields a state without members, whose leases start at `time`.
pub fn load(
    disk: &dyn Disk,
    path: &Path,
    time: UnixNanos,
) -> Result<ImportedDatabase, EtcdDbError> {
    let database = Database::open(disk, path)?;
    // etcd preserves Callboard's bucket when it opens the file, but does not update it.
    let is_untouched = database.transaction() <= 1;
    if is_untouched && let Some(loaded) = load_exported(&database, time)? {
        return Ok(loaded);
    }
    let state = State {
        compacted: compacted(&database)?,
        leases: leases(&database, time)?,
        auth: Arc::new(auth(&database)?),
        ..State::bootstrap(Vec::new())
    };
    let mut replay = Replay::new(state, time, BTreeMap::new());
    rows(&database, &mut replay)?;
    let state = replay.finish();
    let meta = meta_of(&state, ClusterId(0), MemberId(0));
    Ok(ImportedDatabase { state, meta, is_from_etcd: true, notices: Vec::new() })
}

/// Loads a database exported by Callboard. Returns `None` if the `callboard` bucket is missing.
fn load_exported(
    database: &Database,
    time: UnixNanos,
) -> Result<Option<ImportedDatabase>, EtcdDbError> {
    let mut meta: Option<SnapshotMeta> = None;
    let mut extras_loader = ExtrasLoader::default();
    let found = each(database, bucket::OWN, |_, value| {
        if meta.is_some() {
            return Ok(extras_loader.push(value)?);
        }
        let read: SnapshotMeta = rmp_serde::from_slice(value)?;
        if read.state_version != STATE_VERSION {
            return Err(ItemError::Newer(read.state_version));
        }
        meta = Some(read);
        Ok(())
    })?;
    let (true, Some(meta)) = (found, meta) else { return Ok(None) };
    let item_error = |fault| EtcdDbError::Item { page: 0, bucket: bucket::OWN, fault };
    let (state, extras) = extras_loader.finish().map_err(|error| item_error(error.into()))?;
    let expected = state.revision;
    let last = expected.0.max(state.applied_index.0).max(state.applied_term.0);
    if i64::try_from(last).is_err() {
        return Err(item_error(ItemError::Number("revision"))); // the next revision would overflow
    }
    if state.compacted > expected {
        return Err(EtcdDbError::Revision { found: state.compacted, expected });
    }
    let mut replay = Replay::new(state, time, extras);
    rows(database, &mut replay)?;
    let state = replay.finish();
    if state.revision != expected {
        return Err(EtcdDbError::Revision { found: state.revision, expected });
    }
    let meta = meta_of(&state, meta.cluster_id, meta.member_id);
    Ok(Some(ImportedDatabase { state, meta, is_from_etcd: false, notices: Vec::new() }))
}

/// Calls `visit` with the key and value of each item of a bucket. Returns false if there is no such
/// bucket.
fn each(
    database: &Database,
    bucket: &'static str,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), ItemError>,
) -> Result<bool, EtcdDbError> {
    database.visit(bucket, |item| {
        let visited = visit(item.key, item.value);
        visited.map_err(|fault| EtcdDbError::Item { page: item.page, bucket, fault })
    })
}

fn rows(database: &Database, replay: &mut Replay) -> Result<(), EtcdDbError> {
    let found = each(database, bucket::KEY, |key, value| replay.row(key, value))?;
    if found { Ok(()) } else { Err(EtcdDbError::NoBucket(bucket::KEY)) }
}

/// Returns the compacted revision. A compaction that etcd scheduled but did not finish counts as
/// done, because etcd would finish it on its next startup.
fn compacted(database: &Database) -> Result<Revision, EtcdDbError> {
    let mut compacted = Revision(0);
    each(database, bucket::META, |key, value| {
        if key == name::COMPACTED || key == name::TO_COMPACT {
            let position = messages::parse_row_key(value)
                .filter(|position| i64::try_from(position.0.0).is_ok());
            compacted = compacted.max(position.ok_or(ItemError::Number("scheduledCompactRev"))?.0);
        }
        Ok(())
    })?;
    Ok(compacted)
}

/// Returns the index of the last etcd log entry applied to a database, or 0 if it is not recorded.
pub fn consistent_index(disk: &dyn Disk, path: &Path) -> Result<Index, EtcdDbError> {
    let mut index = Index(0);
    each(&Database::open(disk, path)?, bucket::META, |key, value| {
        if key == name::INDEX {
            let number = value.try_into().map(u64::from_be_bytes);
            index = Index(number.map_err(|_| ItemError::Number("consistent_index"))?);
        }
        Ok(())
    })?;
    Ok(index)
}

fn leases(database: &Database, time: UnixNanos) -> Result<Tree<Arc<LeaseRecord>>, EtcdDbError> {
    let mut leases = Tree::new();
    each(database, bucket::LEASE, |_, value| {
        let lease = Lease::decode(value).map_err(ItemError::Message)?;
        let ttl = u64::try_from(lease.ttl).map_err(|_| ItemError::Number("TTL"))?;
        if lease.id == 0 {
            return Err(ItemError::Number("ID"));
        }
        leases.insert(Arc::new(new_lease(LeaseId(lease.id), ttl, time)));
        Ok(())
    })?;
    Ok(leases)
}

fn auth(database: &Database) -> Result<AuthState, EtcdDbError> {
    let (mut enabled, mut revision) = (false, 1);
    each(database, bucket::AUTH, |key, value| {
        if key == name::AUTH_ENABLED {
            enabled = value == [1];
        } else if key == name::AUTH_REVISION {
            let number = value.try_into().map(u64::from_be_bytes).ok();
            let number = number.filter(|&number| i64::try_from(number).is_ok());
            revision = number.ok_or(ItemError::Number("authRevision"))?.max(1);
        }
        Ok(())
    })?;
    let mut roles = BTreeMap::new();
    each(database, bucket::ROLES, |_, value| {
        let role = messages::Role::decode(value).map_err(ItemError::Message)?;
        let permissions = role.permissions.into_iter().map(|permission| Permission {
            read: matches!(permission.kind, READ | READ_WRITE),
            write: matches!(permission.kind, WRITE | READ_WRITE),
            keys: KeyRange { key: permission.key, range_end: permission.range_end },
        });
        let mut permissions: Vec<Permission> = permissions.collect();
        permissions.sort_by(|a, b| a.keys.cmp(&b.keys));
        permissions.dedup_by(|a, b| a.keys == b.keys);
        roles.insert(text(role.name)?, Role { permissions });
        Ok(())
    })?;
    let mut users = BTreeMap::new();
    each(database, bucket::USERS, |_, value| {
        let user = messages::User::decode(value).map_err(ItemError::Message)?;
        let hash = Some(text(user.password_hash)?).filter(|hash| !hash.is_empty());
        let password_hash = hash.map(PasswordHash);
        let roles = user.roles.into_iter().collect();
        users.insert(text(user.name)?, User { password_hash, roles, since: revision });
        Ok(())
    })?;
    Ok(AuthState::imported(enabled, revision, users, roles))
}

fn text(bytes: Vec<u8>) -> Result<String, ItemError> {
    String::from_utf8(bytes).map_err(|_| ItemError::Text)
}
