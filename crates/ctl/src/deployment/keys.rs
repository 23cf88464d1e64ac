//! Compares the keys of a deployment with the store, and restores them from the values that the
//! deployment has replaced. That needs neither the history nor tracking.

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{
        FailureKind,
        api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    },
};

use super::procedure::Inspection;
use crate::keys::{
    changes::PlannedChange,
    transactions::{OPERATIONS_MAX, Outcome, Transaction, Write, WriteLease, read_keys},
    write_limits::WriteLimits,
};

/// The keys of a deployment. There is at least one.
#[derive(Clone, Default)]
pub struct DeployedKeys {
    /// The keys that it writes or deletes.
    pub changes: Vec<PlannedChange>,
    /// The keys that already have the wanted values.
    pub unchanged: Vec<(Bytes, Bytes)>,
    /// Whether the write replaces the leases of the keys. Otherwise it keeps them.
    pub replaces_leases: bool,
}

fn mod_revision(key: Option<&KeyValue>) -> i64 {
    key.map_or(0, |key| key.mod_revision)
}

fn value(key: Option<&KeyValue>) -> Option<&Bytes> {
    key.map(|key| &key.value)
}

impl DeployedKeys {
    /// Reads the keys. Also returns the mod revision of each of the `changes`.
    pub async fn inspect(&self, context: &Context) -> Result<(Inspection, Vec<i64>), CommandError> {
        let mut found = Inspection { is_untouched: true, is_restored: true, ..<_>::default() };
        let (mut revisions, mut has_deletion) = (Vec::new(), false);
        for changes in self.changes.chunks(OPERATIONS_MAX) {
            let current = read_keys(context, changes.iter().map(|it| it.key.clone()), 0).await?;
            for (PlannedChange { key, before, after }, now) in changes.iter().zip(&current) {
                let (before, now) = (before.as_ref(), now.as_ref());
                let revision = mod_revision(now);
                let is_touched = revision != mod_revision(before);
                found.is_untouched &= !is_touched;
                found.is_restored &= value(now) == value(before);
                found.newest_changed = found.newest_changed.max(revision);
                if value(now) != after.as_ref() {
                    found.overwritten.push(key.clone());
                } else if is_touched && now.is_some() {
                    found.written_at = Some(found.written_at.unwrap_or(revision).min(revision));
                } else {
                    has_deletion |= is_touched;
                }
                revisions.push(revision);
            }
        }
        found.newest = found.newest_changed;
        found.differing.clone_from(&found.overwritten);
        for entries in self.unchanged.chunks(OPERATIONS_MAX) {
            let current = read_keys(context, entries.iter().map(|(key, _)| key.clone()), 0).await?;
            for ((key, wanted), now) in entries.iter().zip(&current) {
                found.newest = found.newest.max(mod_revision(now.as_ref()));
                if value(now.as_ref()) != Some(wanted) {
                    found.differing.push(key.clone());
                }
            }
        }
        let keys = self.changes.iter().map(|change| &change.key);
        let key = keys.chain(self.unchanged.iter().map(|(key, _)| key)).next().cloned();
        found.revision = current_revision(context, key.unwrap_or_default()).await?;
        found.written_at = found.written_at.or(has_deletion.then_some(found.revision));
        Ok((found, revisions))
    }

    /// Whether the change can be undone in one revision.
    pub async fn can_be_undone(&self, context: &Context) -> Result<bool, CommandError> {
        let revisions = self.changes.iter().map(|it| if it.after.is_some() { i64::MAX } else { 0 });
        Ok(self.reversal(context, revisions).await?.is_some())
    }

    /// Restores the keys in one revision, if they still have the mod revisions that
    /// [`inspect`](Self::inspect) has returned. Returns the new revision, or `None` if one has not.
    pub async fn undo(
        &self,
        context: &Context,
        revisions: &[i64],
    ) -> Result<Option<i64>, CommandError> {
        let too_large = || CommandError::failure("the keys do not fit in one transaction");
        let reversal = self.reversal(context, revisions.iter().copied()).await?;
        match reversal.ok_or_else(too_large)?.commit(context).await? {
            Outcome::Written { revision } => Ok(Some(revision)),
            Outcome::Conflict { .. } => Ok(None),
            Outcome::Unsupported => Err(CommandError {
                kind: Some(FailureKind::Outage),
                ..CommandError::failure("the member runs an older release")
            }),
        }
    }

    /// Returns the transaction that undoes the change, or `None` if it is too large.
    async fn reversal(
        &self,
        context: &Context,
        revisions: impl Iterator<Item = i64>,
    ) -> Result<Option<Transaction>, CommandError> {
        let limits = WriteLimits::of_server(context, self.changes.len()).await?;
        let mut transaction = Transaction::new(limits);
        let fits = self.changes.iter().zip(revisions).all(|(change, revision)| {
            let before = change.before.as_ref();
            transaction.add(&[Write {
                key: change.key.clone(),
                value: value(before).cloned(),
                lease: match before {
                    Some(before) if self.replaces_leases => WriteLease::Attach(before.lease),
                    before => WriteLease::of(before),
                },
                expected_revision: Some(revision),
            }])
        });
        Ok(fits.then_some(transaction))
    }
}

/// Returns the revision of the store, through a key that the user may read.
pub async fn current_revision(context: &Context, key: Bytes) -> Result<i64, CommandError> {
    let read = context.call(RangeRequest { key, count_only: true, ..RangeRequest::default() });
    Ok(read.await?.header.map_or(0, |header| header.revision))
}
