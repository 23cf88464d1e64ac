//! Applies the v3 requests in etcd's log as etcd does after a restart.
//!
//! The log also has the requests that failed, so each must be accepted or rejected by etcd's rules
//! for permissions and alarms. Some of those rules changed in patch releases, and the files record
//! only the minor version. Before 3.7, such a request is therefore judged by both the oldest and the
//! newest rules, and is an error if they disagree.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;

use super::{
    error::EntryError,
    requests::{self, Header, Password, Request},
};
use crate::{
    command::{AlarmKind, AuthChange, PasswordHash, V3Op, V3Put, V3RequestOp, V3Txn},
    storage::{
        mvcc::{State, auth::EffectivePermissions, record::LeaseRecord},
        v3,
    },
    types::{LeaseId, UnixNanos, Version},
};

/// etcd's maximum lease TTL in seconds.
const TTL_MAX: i64 = 9_000_000_000;

/// Applies requests to a state. Like the database, they get no times.
pub(super) struct V3Replay<'a> {
    pub state: State,
    pub cluster_version: Version,
    /// The minimum lease TTL in seconds.
    pub ttl_min: u64,
    pub hash_password: &'a dyn Fn(&[u8]) -> PasswordHash,
}

impl V3Replay<'_> {
    /// Applies the data of an entry that is not a v2 request.
    pub fn apply(&mut self, data: &Bytes) -> Result<(), EntryError> {
        let (header, Some(request)) = requests::decode(data)? else { return Ok(()) };
        let Some(op) = self.convert(request)? else { return Ok(()) };
        let is_accepted = self.is_accepted(&header, &op, Rules::Newest);
        if self.cluster_version < Version(3, 7, 0)
            && is_accepted != self.is_accepted(&header, &op, Rules::Oldest)
        {
            return Err(EntryError::Ambiguous);
        }
        if is_accepted {
            self.check_grant(&op)?;
            v3::apply_unchecked(&mut self.state, UnixNanos(0), &op);
            if let V3Op::LeaseGrant { id, .. } = op
                && let Some(lease) = self.state.lease(id)
            {
                let lease = LeaseRecord { expires: UnixNanos(0), ..LeaseRecord::clone(lease) };
                self.state.leases.insert(Arc::new(lease));
            }
            self.state.free_compacted(usize::MAX);
        }
        Ok(())
    }

    /// Returns the operation for a request, or `None` if nothing is left to do.
    fn convert(&mut self, request: Request) -> Result<Option<V3Op>, EntryError> {
        Ok(Some(match request {
            // Before 3.7, only the member that responds to the client looks at these reads.
            Request::Op(V3Op::Txn(mut txn)) if self.cluster_version < Version(3, 7, 0) => {
                for branch in [&mut txn.success, &mut txn.failure] {
                    branch.retain(|op| !matches!(op, V3RequestOp::Range(_)));
                }
                V3Op::Txn(txn)
            }
            Request::Op(op) => op,
            Request::Grant { id, ttl } if id == LeaseId(0) || ttl > TTL_MAX => return Ok(None),
            Request::Grant { id, ttl } => {
                V3Op::LeaseGrant { id, ttl: (ttl.max(0) as u64).max(self.ttl_min) }
            }
            Request::Checkpoint(leases) => {
                let leases = leases.into_iter().filter_map(|(id, remaining)| {
                    let ttl = self.state.lease(id)?.ttl;
                    Some((id, if remaining > 0 { ttl.min(remaining as u64) } else { ttl }))
                });
                V3Op::LeaseCheckpoint { leases: leases.collect(), term: self.state.applied_term }
            }
            Request::Alarm { member, kind, is_raised } => {
                let (alarms, alarm) = (Arc::make_mut(&mut self.state.alarms), (member, kind));
                _ = if is_raised { alarms.insert(alarm) } else { alarms.remove(&alarm) };
                return Ok(None);
            }
            Request::AddUser { name, password } => {
                let password_hash = password.map(|password| self.hash(&password)).transpose()?;
                V3Op::Auth(AuthChange::UserAdd { name, password_hash })
            }
            Request::ChangePassword { name, password } => {
                let password_hash = self.hash(&password)?;
                V3Op::Auth(AuthChange::UserChangePassword { name, password_hash })
            }
        }))
    }

    fn hash(
        &self,
        Password { clear, encoded_hash }: &Password,
    ) -> Result<PasswordHash, EntryError> {
        if encoded_hash.is_empty() && (!clear.is_empty() || self.cluster_version < Version(3, 5, 0))
        {
            return Ok((self.hash_password)(clear));
        }
        let hash = STANDARD.decode(encoded_hash).ok().and_then(|it| String::from_utf8(it).ok());
        hash.map(PasswordHash).ok_or(EntryError::Field("hashedPassword"))
    }

    fn is_accepted(&self, header: &Header, op: &V3Op, rules: Rules) -> bool {
        let has_alarm = |kind| self.state.alarms().iter().any(|alarm| alarm.1 == kind);
        let is_blocked = match op {
            V3Op::Auth(_) | V3Op::LeaseCheckpoint { .. } => false,
            _ if has_alarm(AlarmKind::Corrupt) => true,
            V3Op::Put(_) | V3Op::LeaseGrant { .. } => has_alarm(AlarmKind::NoSpace),
            V3Op::Txn(txn) => has_alarm(AlarmKind::NoSpace) && v3::has_put(&rules.checked(txn)),
            _ => false,
        };
        // Before 3.6, raising an alarm turned off the permission checks until the next restart.
        let is_unchecked = !self.state.auth().enabled()
            || (rules == Rules::Oldest
                && self.cluster_version < Version(3, 6, 0)
                && !self.state.alarms().is_empty());
        !is_blocked && (is_unchecked || self.is_permitted(header, op, rules))
    }

    fn is_permitted(&self, header: &Header, op: &V3Op, rules: Rules) -> bool {
        let (state, auth) = (&self.state, self.state.auth());
        let permissions = auth.permissions_of(&header.user, u64::MAX).map(|it| &**it);
        let is_root = permissions.is_some_and(EffectivePermissions::is_root);
        // Any change to users or roles invalidates the requests on keys that are in flight.
        let permits = |op: &V3Op| {
            header.auth_revision >= auth.revision()
                && permissions.is_some_and(|it| v3::permits(state, it, op).is_ok())
        };
        match op {
            V3Op::Auth(_) => is_root,
            V3Op::Put(_) | V3Op::DeleteRange(_) => permits(op),
            V3Op::Txn(txn) => {
                let txn = rules.checked(txn);
                txn == V3Txn::default() || permits(&V3Op::Txn(txn))
            }
            V3Op::LeaseRevoke { id } => {
                (is_root && rules == Rules::Newest)
                    || state.keys_of_lease(*id).next().is_none()
                    || permits(op)
            }
            _ => true,
        }
    }

    /// Fails for the grants that etcd may store differently: an invalid range, which older releases
    /// accept, and a narrower permission for a range whose key starts another range too, which may be
    /// added to the old one instead of replacing it.
    fn check_grant(&self, op: &V3Op) -> Result<(), EntryError> {
        let V3Op::Auth(AuthChange::RoleGrantPermission { name, permission: new }) = op else {
            return Ok(());
        };
        let Some(role) = self.state.auth().roles().get(name) else { return Ok(()) };
        let is_invalid = new.keys.key.is_empty() || new.keys.bounds().is_none();
        let same_key = || role.permissions.iter().filter(|old| old.keys.key == new.keys.key);
        let is_narrowed = same_key().any(|old| {
            old.keys == new.keys && ((old.read && !new.read) || (old.write && !new.write))
        });
        if (is_invalid && self.cluster_version < Version(3, 6, 0))
            || (is_narrowed && same_key().count() > 1)
        {
            return Err(EntryError::Ambiguous);
        }
        Ok(())
    }
}

/// The rules of etcd 3.4.0, or those of 3.7.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rules {
    Oldest,
    Newest,
}

impl Rules {
    /// Returns the parts of a transaction that are checked. The oldest rules ignore nested
    /// transactions, and the lease and previous value of a put.
    fn checked(self, txn: &V3Txn) -> V3Txn {
        let mut txn = txn.clone();
        if self == Rules::Oldest {
            for branch in [&mut txn.success, &mut txn.failure] {
                branch.retain(|op| !matches!(op, V3RequestOp::Txn(_)));
                for op in branch {
                    if let V3RequestOp::Put(put) = op {
                        *put = V3Put { key: put.key.clone(), ..V3Put::default() };
                    }
                }
            }
        }
        txn
    }
}
