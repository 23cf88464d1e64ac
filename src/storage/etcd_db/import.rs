//! Loads a state from an etcd member's database, or from one written by [`super::export()`]. The
//! contents are untrusted: invalid data results in an error that names the page, the bucket and the
//! reason.

use std::{collections::BTreeMap, ops::ControlFlow, path::Path, sync::Arc};

use prost::Message as _;

use super::{
    bucket,
    error::{EtcdDbError, ItemError},
    messages::{self, Lease},
    name,
    replay::{Origin, Replay},
};
use crate::{
    command::{PasswordHash, Permission},
    storage::{
        bolt::Database,
        disk::Disk,
        mvcc::{
            State,
            auth::{AuthState, Role, User},
            codec::ExtrasLoader,
            record::LeaseRecord,
        },
        snapshot::SnapshotMeta,
        state_file::{STATE_VERSION, meta_of},
        tree::Tree,
        v3::new_lease,
    },
    types::{ClusterId, Index, LeaseId, MemberId, Revision, UnixNanos},
};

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
    let mut state = load_state(&database, time, leases(&database, time)?, &mut |_, _| {
        ControlFlow::Continue(())
    })?;
    let mut notices = Vec::new();
    state.auth = Arc::new(state.auth.converted_from_v3(&mut notices));
    if state.size_bytes() > database.size() {
        notices.push(format!(
            "the data counts {} bytes toward quota-backend-bytes, but only {} in etcd; raise the \
             quota to keep the same room",
            state.size_bytes(),
            database.size()
        ));
    }
    let meta = meta_of(&state, ClusterId(0), MemberId(0));
    Ok(ImportedDatabase { state, meta, is_from_etcd: true, notices })
}

/// Loads the keys, users and roles that etcd has written. `on_row` receives the state so far and the
/// bytes read.
pub(super) fn load_state(
    database: &Database,
    time: UnixNanos,
    leases: Tree<Arc<LeaseRecord>>,
    on_row: &mut dyn FnMut(&State, u64) -> ControlFlow<()>,
) -> Result<State, EtcdDbError> {
    let state = State {
        compacted: compacted(database)?,
        leases,
        auth: Arc::new(auth(database)?),
        ..State::bootstrap(Vec::new())
    };
    let mut replay = Replay::new(state, time, Origin::Etcd);
    rows(database, &mut replay, on_row)?;
    Ok(replay.finish())
}

/// Loads only the users and roles of a database, without reading its keys. Unless Callboard has
/// exported it, all users count as created at the current auth revision.
pub fn load_auth(disk: &dyn Disk, path: &Path) -> Result<AuthState, EtcdDbError> {
    let database = Database::open(disk, path)?;
    let (mut extras, mut items) = (ExtrasLoader::default(), 0);
    if database.transaction() <= 1 {
        each(&database, bucket::CALLBOARD, |_, value| {
            items += 1;
            // The head follows the metadata. That of a later release may be unreadable.
            if items == 2 {
                _ = extras.push(value);
            }
            Ok(())
        })?;
    }
    extras.auth().map_or_else(|| auth(&database), |auth| Ok(Arc::unwrap_or_clone(auth)))
}

/// Loads a database exported by Callboard. Returns `None` if the `callboard` bucket is missing.
fn load_exported(
    database: &Database,
    time: UnixNanos,
) -> Result<Option<ImportedDatabase>, EtcdDbError> {
    let mut meta: Option<SnapshotMeta> = None;
    let mut extras_loader = ExtrasLoader::default();
    let found = each(database, bucket::CALLBOARD, |_, value| {
        if meta.is_some() {
            return Ok(extras_loader.push(value)?);
        }
        let read: SnapshotMeta = rmp_serde::from_slice(value)?;
        if !(1..=STATE_VERSION).contains(&read.state_version) {
            return Err(ItemError::Newer(read.state_version));
        }
        meta = Some(read);
        Ok(())
    })?;
    let (true, Some(meta)) = (found, meta) else { return Ok(None) };
    let item_error = |reason| EtcdDbError::Item { page: 0, bucket: bucket::CALLBOARD, reason };
    let (state, extras) = extras_loader.finish().map_err(|error| item_error(error.into()))?;
    let expected = state.revision;
    let last = expected.0.max(state.applied_index.0).max(state.applied_term.0);
    if i64::try_from(last).is_err() {
        return Err(item_error(ItemError::Number("revision"))); // the next revision would overflow
    }
    if state.compacted > expected {
        return Err(EtcdDbError::Revision { found: state.compacted, expected });
    }
    let mut replay = Replay::new(state, time, Origin::Callboard(extras));
    rows(database, &mut replay, &mut |_, _| ControlFlow::Continue(()))?;
    let state = replay.finish();
    if state.revision != expected {
        return Err(EtcdDbError::Revision { found: state.revision, expected });
    }
    let meta = meta_of(&state, meta.cluster_id, meta.member_id);
    Ok(Some(ImportedDatabase { state, meta, is_from_etcd: false, notices: Vec::new() }))
}

/// Calls `visit` with the key and value of each item of a bucket. Returns false if there is no such
/// bucket.
pub(super) fn each(
    database: &Database,
    bucket: &'static str,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), ItemError>,
) -> Result<bool, EtcdDbError> {
    database.visit(bucket, |item| {
        let visited = visit(item.key, item.value);
        visited.map_err(|reason| EtcdDbError::Item { page: item.page, bucket, reason })
    })
}

fn rows(
    database: &Database,
    replay: &mut Replay,
    on_row: &mut dyn FnMut(&State, u64) -> ControlFlow<()>,
) -> Result<(), EtcdDbError> {
    let mut bytes = 0;
    let found = each(database, bucket::KEY, |key, value| {
        replay.row(key, value)?;
        bytes += (key.len() + value.len()) as u64;
        on_row(replay.state(), bytes).continue_value().ok_or(ItemError::Canceled)
    })?;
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
    consistent_index_of(&Database::open(disk, path)?)
}

pub(super) fn consistent_index_of(database: &Database) -> Result<Index, EtcdDbError> {
    let mut index = Index(0);
    each(database, bucket::META, |key, value| {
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
        let (lease, ttl) = decode_lease(value)?;
        leases.insert(Arc::new(new_lease(LeaseId(lease.id), ttl, time)));
        Ok(())
    })?;
    Ok(leases)
}

/// Returns a lease and its TTL.
pub(super) fn decode_lease(value: &[u8]) -> Result<(Lease, u64), ItemError> {
    let lease = Lease::decode(value).map_err(ItemError::Message)?;
    let ttl = u64::try_from(lease.ttl).map_err(|_| ItemError::Number("TTL"))?;
    if lease.id == 0 {
        return Err(ItemError::Number("ID"));
    }
    Ok((lease, ttl))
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
        let mut permissions: Vec<Permission> =
            role.permissions.into_iter().map(Permission::from).collect();
        permissions.sort_by(|a, b| a.keys.cmp(&b.keys));
        // etcd can list a range twice, and then grants both permissions.
        permissions.dedup_by(|next, kept| {
            let is_same = next.keys == kept.keys;
            kept.read |= is_same && next.read;
            kept.write |= is_same && next.write;
            is_same
        });
        // To etcd, a range that starts with the empty key has no keys. It stays in the role until
        // the conversion, because an entry of the log may still revoke it.
        for permission in permissions.iter_mut().filter(|it| it.keys.key.is_empty()) {
            (permission.read, permission.write) = (false, false);
        }
        roles.insert(text(role.name)?, Role { permissions, ..Role::default() });
        Ok(())
    })?;
    let mut users = BTreeMap::new();
    each(database, bucket::USERS, |_, value| {
        let user = messages::User::decode(value).map_err(ItemError::Message)?;
        // etcd 3.4 stores a password that is set for a `no_password` user, but never accepts it.
        let has_password = !user.options.is_some_and(|options| options.no_password);
        let hash = Some(text(user.password_hash)?).filter(|hash| has_password && !hash.is_empty());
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
