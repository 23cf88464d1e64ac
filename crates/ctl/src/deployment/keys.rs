//! Compares the keys of a deployment with the store.

use std::collections::BTreeSet;

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{
        api::{callboardpb::ChangesRequest, etcdserverpb::RangeRequest, mvccpb::KeyValue},
        server_error::ServerErrorKind,
    },
};

use super::procedure::Inspection;
use crate::keys::{
    changes::PlannedChange,
    range::NO_END,
    transactions::{OPERATIONS_MAX, read_keys},
};

/// The number of changes in one page of the history.
const PAGE_CHANGES: i64 = 100;

/// The keys of a deployment. There is at least one.
#[derive(Clone, Default)]
pub struct DeployedKeys {
    /// The keys that it writes or deletes.
    pub changes: Vec<PlannedChange>,
    /// The keys that already have the wanted values.
    pub unchanged: Vec<(Bytes, Bytes)>,
    /// The lease that the keys get, or 0 for none. `None` if they keep theirs.
    pub lease: Option<i64>,
    /// Whether the write has no conditions, and so cannot replace a trial.
    pub is_unconditional: bool,
}

fn mod_revision(key: Option<&KeyValue>) -> i64 {
    key.map_or(0, |key| key.mod_revision)
}

fn value(key: Option<&KeyValue>) -> Option<&Bytes> {
    key.map(|key| &key.value)
}

impl DeployedKeys {
    /// Returns the keys that it changes, with their mod revisions before the change.
    pub fn mod_revisions(&self) -> Vec<(Bytes, i64)> {
        let of_change = |it: &PlannedChange| (it.key.clone(), mod_revision(it.before.as_ref()));
        self.changes.iter().map(of_change).collect()
    }

    /// Returns each change after `since` to a key that it changes, as far as the user may read the history
    /// of `scope`. Unlike the mod revisions, these show deletions, and changes that a revert has followed.
    pub async fn changes_since(
        &self,
        context: &Context,
        scope: &RangeRequest,
        since: i64,
    ) -> Result<Vec<(Bytes, i64)>, CommandError> {
        let own: BTreeSet<_> = self.changes.iter().map(|change| &change.key).collect();
        let prefix = !scope.range_end.is_empty();
        let key = if scope.key == NO_END && prefix { Bytes::new() } else { scope.key.clone() };
        let mut request = ChangesRequest { key, prefix, limit: PAGE_CHANGES, ..<_>::default() };
        let mut found = Vec::new();
        loop {
            let page = match context.call(request.clone()).await {
                Err(error) if error.server_error == Some(ServerErrorKind::PermissionDenied) => {
                    return Ok(found);
                }
                page => page?,
            };
            for change in page.changes {
                let KeyValue { key, mod_revision, .. } = change.kv.unwrap_or_default();
                if mod_revision <= since {
                    return Ok(found);
                }
                (request.before_revision, request.before_position) =
                    (mod_revision, change.position);
                found.extend(own.contains(&key).then_some((key, mod_revision)));
            }
            if !page.more {
                return Ok(found);
            }
        }
    }

    /// Reads the keys, and compares them with the wanted values and with their state at the plan.
    pub async fn inspect(&self, context: &Context) -> Result<Inspection, CommandError> {
        let mut found = Inspection { is_untouched: true, ..Inspection::default() };
        let mut has_deletion = false;
        for changes in self.changes.chunks(OPERATIONS_MAX) {
            let current = read_keys(context, changes.iter().map(|it| it.key.clone()), 0).await?;
            for (PlannedChange { key, before, after }, now) in changes.iter().zip(&current) {
                let (before, now) = (before.as_ref(), now.as_ref());
                let revision = mod_revision(now);
                let is_touched = revision != mod_revision(before);
                found.is_untouched &= !is_touched;
                found.newest = found.newest.max(revision);
                if value(now) != after.as_ref() {
                    found.differing.push(key.clone());
                } else if is_touched && now.is_some() {
                    found.written_at = Some(found.written_at.unwrap_or(revision).min(revision));
                } else {
                    has_deletion |= is_touched;
                }
            }
        }
        found.has_change = found.differing.is_empty();
        for entries in self.unchanged.chunks(OPERATIONS_MAX) {
            let current = read_keys(context, entries.iter().map(|(key, _)| key.clone()), 0).await?;
            for ((key, wanted), now) in entries.iter().zip(&current) {
                found.newest = found.newest.max(mod_revision(now.as_ref()));
                if value(now.as_ref()) != Some(wanted) {
                    found.differing.push(key.clone());
                }
            }
        }
        found.revision = self.revision(context).await?;
        found.written_at = found.written_at.or(has_deletion.then_some(found.revision));
        Ok(found)
    }

    /// Returns the revision of the store, or 0 if the user may write the keys but not read them.
    pub async fn revision(&self, context: &Context) -> Result<i64, CommandError> {
        let keys = self.changes.iter().map(|change| &change.key);
        let key = keys.chain(self.unchanged.iter().map(|(key, _)| key)).next().cloned();
        match current_revision(context, key.unwrap_or_default()).await {
            Err(error) if error.server_error == Some(ServerErrorKind::PermissionDenied) => Ok(0),
            revision => revision,
        }
    }
}

/// Returns the revision of the store, through a key that the user may read.
pub async fn current_revision(context: &Context, key: Bytes) -> Result<i64, CommandError> {
    let read = context.call(RangeRequest { key, count_only: true, ..RangeRequest::default() });
    Ok(read.await?.header.map_or(0, |header| header.revision))
}
