//! Compares a key or folder at two revisions, for `diff` and `revert`.

use std::{cmp::Ordering, collections::BTreeSet};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::diff::KeyDiff,
    rpc::{
        api::{
            callboardpb::{DifferencesRequest, KeyDifference, PurgedKeysRequest},
            etcdserverpb::RangeRequest,
            mvccpb::KeyValue,
        },
        server_error::ServerErrorKind,
    },
};

use crate::keys::{
    cursor::Cursor,
    extension::call_extension,
    folders::list_of_keys,
    history::{HistoryTarget, explain, is_compacted},
    kept::Differences,
    transactions::{OPERATIONS_MAX, read_keys},
};

/// A key that differs between two revisions.
#[derive(Clone, Debug, PartialEq)]
pub struct ChangedKey {
    pub key: Bytes,
    /// The key at the first revision.
    pub before: Option<KeyValue>,
    /// The key at the second revision.
    pub after: Option<KeyValue>,
}

impl ChangedKey {
    fn of_kept(KeyDifference { from_kv, to_kv }: KeyDifference) -> ChangedKey {
        let key = from_kv.as_ref().or(to_kv.as_ref()).map_or_default(|it| it.key.clone());
        ChangedKey { key, before: from_kv, after: to_kv }
    }

    /// Returns the difference of the values.
    pub fn difference(&self) -> KeyDiff<'_> {
        fn value(key_value: Option<&KeyValue>) -> Option<&[u8]> {
            key_value.map(|key_value| &key_value.value[..])
        }
        let (before, after) = (value(self.before.as_ref()), value(self.after.as_ref()));
        KeyDiff { key: &self.key, before, after }
    }
}

impl From<ChangedKey> for KeyDifference {
    fn from(ChangedKey { before, after, .. }: ChangedKey) -> KeyDifference {
        KeyDifference { from_kv: before, to_kv: after }
    }
}

/// Finds keys whose values differ between two revisions. Values are read only for keys written
/// between them.
pub struct RevisionDiff<'a> {
    context: &'a Context,
    target: HistoryTarget,
    before: Cursor<'a>,
    after: Cursor<'a>,
    /// The last key that the cursors have compared.
    last_key: Bytes,
    /// Takes over from the cursors if a revision has been compacted.
    kept: Option<Differences>,
    /// Whether keys that are not known at a revision are left out. Otherwise they are an error.
    skips_unknown: bool,
    /// The history has purged values only before this revision.
    purge_revision: i64,
    /// The keys so far that were left out, because a value was purged or discarded.
    pub unknown_keys: Vec<Bytes>,
    /// The keys so far that the kept versions could not compare, because of a lease or TTL.
    pub expiring_keys: Vec<Bytes>,
    /// The number of keys so far that have a lease at the first revision and are permanent at the
    /// second, whether or not their values differ.
    pub leased_only_before: u64,
}

impl<'a> RevisionDiff<'a> {
    /// Compares a key or folder at two revisions. The second may be 0 for the current revision.
    pub fn new(
        context: &'a Context,
        target: &HistoryTarget,
        before: i64,
        after: i64,
    ) -> RevisionDiff<'a> {
        let cursor = |revision| {
            let request = RangeRequest { revision, keys_only: true, ..target.range() };
            Cursor::new(context, request)
        };
        RevisionDiff {
            context,
            target: target.clone(),
            before: cursor(before),
            after: cursor(after),
            last_key: Bytes::new(),
            kept: None,
            skips_unknown: false,
            purge_revision: i64::MAX,
            unknown_keys: Vec::new(),
            expiring_keys: Vec::new(),
            leased_only_before: 0,
        }
    }

    /// Makes the comparison of a folder leave out the keys that are not known at a revision.
    #[must_use]
    pub fn skipping_unknown(self, skips: bool) -> RevisionDiff<'a> {
        RevisionDiff { skips_unknown: skips && self.target.is_folder, ..self }
    }

    /// Returns both revisions, which are known once the first changes have been read.
    pub fn revisions(&self) -> [i64; 2] {
        let in_history = [self.before.revision(), self.after.revision()];
        self.kept.as_ref().map_or(in_history, Differences::revisions)
    }

    /// Returns whether the kept versions have stood in for a compacted revision. They have no keys
    /// that expire.
    pub fn has_used_versions(&self) -> bool {
        self.kept.is_some()
    }

    /// Returns the revision from which it is known which keys the folder had, if that is too late.
    pub fn complete_from(&self) -> Option<i64> {
        self.kept.as_ref().map(|kept| kept.complete_from).filter(|revision| *revision > 0)
    }

    /// Returns the next batch of changes, which is empty at the end.
    pub async fn next(&mut self) -> Result<Vec<ChangedKey>, CommandError> {
        loop {
            let mut changes = match self.next_candidates().await {
                Ok(Some(changes)) => changes,
                Ok(None) => return self.finish().map(|()| Vec::new()),
                Err(error) => return Err(explain(self.context, error).await),
            };
            let both = changes.iter().filter_map(|it| it.before.as_ref().zip(it.after.as_ref()));
            self.leased_only_before +=
                both.filter(|(a, b)| a.lease != 0 && b.lease == 0).count() as u64;
            changes.retain(|change| !change.difference().is_empty());
            if !changes.is_empty() {
                return Ok(changes);
            }
        }
    }

    /// Returns all remaining changes.
    pub async fn collect(&mut self) -> Result<Vec<ChangedKey>, CommandError> {
        let mut all = Vec::new();
        loop {
            match self.next().await? {
                changes if changes.is_empty() => return Ok(all),
                mut changes => all.append(&mut changes),
            }
        }
    }

    /// Reports what has been left out, and fails unless that is accepted.
    fn finish(&mut self) -> Result<(), CommandError> {
        let partly_known = |message| {
            let server_error = Some(ServerErrorKind::PartlyKnown);
            Err(CommandError { server_error, ..CommandError::failure(message) })
        };
        let unknown = list_of_keys(&self.unknown_keys);
        if !self.unknown_keys.is_empty() && !self.skips_unknown {
            return partly_known(format!("the earlier values of {unknown} have been erased"));
        }
        if !self.expiring_keys.is_empty() {
            let keys = list_of_keys(&self.expiring_keys);
            let cause = "because keys with a lease or TTL have no versions";
            if !self.skips_unknown {
                return partly_known(format!("the earlier state of {keys} is unknown, {cause}"));
            }
            self.context.note(format_args!(
                "warning: leaving out {keys}, whose earlier state is unknown, {cause}"
            ));
        }
        if !self.unknown_keys.is_empty() {
            self.context.note(format_args!(
                "warning: leaving out {unknown}, whose earlier state is unknown"
            ));
        }
        if let Some(revision) = self.complete_from() {
            self.context.note(format_args!(
                "warning: some keys have no versions before revision {revision}, and are left out"
            ));
        }
        self.unknown_keys.append(&mut self.expiring_keys);
        Ok(())
    }

    /// Returns the next keys that may differ, or `None` at the end.
    async fn next_candidates(&mut self) -> Result<Option<Vec<ChangedKey>>, CommandError> {
        let kept = match &mut self.kept {
            Some(kept) => kept,
            None => match self.next_in_history().await {
                Err(error) if is_compacted(&error) => {
                    let request = DifferencesRequest {
                        key: self.target.name.clone(),
                        prefix: self.target.is_folder,
                        from_revision: self.before.revision(),
                        to_revision: self.after.revision(),
                        after: self.last_key.clone(),
                        skip_unknown: self.skips_unknown,
                    };
                    self.kept.insert(Differences::open(self.context, request).await?.ok_or(error)?)
                }
                result => return result,
            },
        };
        let Some(mut page) = kept.next(self.context).await? else { return Ok(None) };
        self.unknown_keys.append(&mut page.unknown_keys);
        self.expiring_keys.append(&mut page.expiring_keys);
        Ok(Some(page.differences.into_iter().map(ChangedKey::of_kept).collect()))
    }

    async fn next_in_history(&mut self) -> Result<Option<Vec<ChangedKey>>, CommandError> {
        let keys = self.next_written().await?;
        let Some(last_key) = keys.last().cloned() else { return Ok(None) };
        let before = read_keys(self.context, keys.clone(), self.before.revision()).await?;
        let after = read_keys(self.context, keys.clone(), self.after.revision()).await?;
        let changes = keys.into_iter().zip(before).zip(after);
        let mut changes: Vec<_> =
            changes.map(|((key, before), after)| ChangedKey { key, before, after }).collect();
        let purged = self.find_purged(&changes).await?;
        changes.retain(|change| !purged.contains(&change.key));
        self.unknown_keys.extend(purged);
        self.last_key = last_key;
        Ok(Some(changes))
    }

    /// Returns the keys with a value that `track --purge` has erased, but that the history still has.
    async fn find_purged(
        &mut self,
        changes: &[ChangedKey],
    ) -> Result<BTreeSet<Bytes>, CommandError> {
        let changes = changes.iter().filter(|change| !change.difference().is_empty());
        let keys: Vec<_> = changes.map(|change| change.key.clone()).collect();
        let mut purged = BTreeSet::new();
        for revision in self.revisions() {
            if revision < self.purge_revision && !keys.is_empty() {
                let request = PurgedKeysRequest { keys: keys.clone(), revision };
                let response = call_extension(self.context, request).await?.unwrap_or_default();
                self.purge_revision = response.purge_revision;
                purged.extend(response.keys);
            }
        }
        Ok(purged)
    }

    /// Returns the next keys that were written between the revisions.
    async fn next_written(&mut self) -> Result<Vec<Bytes>, CommandError> {
        let mut keys = Vec::new();
        while keys.len() < OPERATIONS_MAX {
            let order = match (self.before.peek().await?, self.after.peek().await?) {
                (None, None) => break,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(before), Some(after)) => before.key.cmp(&after.key),
            };
            let before = if order.is_le() { self.before.next().await? } else { None };
            let after = if order.is_ge() { self.after.next().await? } else { None };
            let revision = |key: &Option<KeyValue>| key.as_ref().map(|key| key.mod_revision);
            if revision(&before) != revision(&after) {
                keys.extend(before.or(after).map(|key| key.key));
            }
        }
        Ok(keys)
    }
}
