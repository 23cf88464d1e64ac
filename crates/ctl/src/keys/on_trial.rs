//! Keeps the revert of a trial from undoing a command that makes the store match a file or an earlier state.
//!
//! Such a command writes only the keys that differ. A key that matches because of an open trial must be
//! written too, which takes it out of that trial.

use std::collections::BTreeSet;

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::shown,
    rpc::{
        api::{
            callboardpb::{ListTrialsRequest, ListTrialsResponse},
            etcdserverpb::RangeRequest,
        },
        server_error::ServerErrorKind,
    },
};

use super::{
    changes::PlannedChange,
    extension::call_extension,
    folders::{list_of_keys, range_of},
    transactions::read_keys,
};

/// Lists the trials of a range. `None` if the server has no trials.
pub async fn list_trials(
    context: &Context,
    scope: &RangeRequest,
    ended_after: i64,
) -> Result<Option<ListTrialsResponse>, CommandError> {
    let (key, range_end) = (scope.key.clone(), scope.range_end.clone());
    call_extension(context, ListTrialsRequest { key, range_end, ended_after, ..<_>::default() })
        .await
}

/// The keys that a file names.
pub struct NamedKeys<'a, F> {
    pub context: &'a Context,
    /// The keys and values of the file, in order.
    pub entries: &'a [(Bytes, Bytes)],
    /// The disjoint folders in which other keys may be deleted, and which of them are.
    pub pruned: &'a [Bytes],
    pub is_pruned: F,
}

impl<F: Fn(&[u8]) -> bool> NamedKeys<'_, F> {
    /// Returns the writes after which the store matches the file, whatever becomes of the open trials.
    /// `find_changes` returns the differences, in key order.
    pub async fn find_writes(
        &self,
        find_changes: impl AsyncFn() -> Result<Vec<PlannedChange>, CommandError>,
    ) -> Result<Vec<PlannedChange>, CommandError> {
        let before = self.list(i64::MAX).await?;
        let mut changes = find_changes().await?;
        if !before.is_enabled {
            return Ok(changes);
        }
        let trials = self.list(before.header.unwrap_or_default().revision).await?;
        // A key may have matched the file only until its revert.
        if !trials.undone.is_empty() {
            changes = find_changes().await?;
        }
        if trials.releases_keys {
            self.add_keys_on_trial(&trials, &mut changes).await?;
        } else {
            check_no_trial(&trials, &changes, |key| self.names(key))?;
        }
        Ok(changes)
    }

    /// Lists the trials of the keys, and perhaps of keys between them. The revision is that of the
    /// first request.
    async fn list(&self, ended_after: i64) -> Result<ListTrialsResponse, CommandError> {
        let ranges = self.ranges();
        let (mut all, mut parts) = (ListTrialsResponse::default(), vec![&ranges[..]]);
        while let Some(part) = parts.pop() {
            let Some((first, last)) = part.first().zip(part.last()) else { continue };
            let span = RangeRequest { range_end: last.range_end.clone(), ..first.clone() };
            let listing = match list_trials(self.context, &span, ended_after).await {
                // The user may have no access to the keys between the ranges.
                Err(error) if error.server_error == Some(ServerErrorKind::PermissionDenied) => {
                    // If one key is denied, so is the command, and it reports that itself.
                    if part.len() == 1 {
                        break;
                    }
                    parts.extend(<[_; 2]>::from(part.split_at(part.len() / 2)));
                    continue;
                }
                listing => listing?.unwrap_or_default(),
            };
            all.header = all.header.or(listing.header);
            all.is_enabled |= listing.is_enabled;
            all.releases_keys |= listing.releases_keys;
            all.undone.extend(listing.undone);
            for trial in listing.open {
                match all.open.iter_mut().find(|known| known.id == trial.id) {
                    Some(known) => known.keys.extend(trial.keys),
                    None => all.open.push(trial),
                }
            }
        }
        Ok(all)
    }

    /// Returns the pruned folders and the keys outside them, in order.
    fn ranges(&self) -> Vec<RangeRequest> {
        let keys = self.entries.iter().map(|(key, _)| key);
        let outside = keys.filter(|key| !self.pruned.iter().any(|folder| key.starts_with(folder)));
        let range = |key: &Bytes| RangeRequest {
            key: key.clone(),
            range_end: [&key[..], &[0]].concat().into(),
            ..RangeRequest::default()
        };
        let mut ranges: Vec<_> =
            outside.map(range).chain(self.pruned.iter().map(range_of)).collect();
        ranges.sort_by(|a, b| a.key.cmp(&b.key));
        ranges
    }

    fn value_of(&self, key: &Bytes) -> Option<&Bytes> {
        let index = self.entries.binary_search_by(|(it, _)| it.cmp(key)).ok()?;
        Some(&self.entries[index].1)
    }

    /// Whether the file has a value for a key, or wants it to be absent.
    fn names(&self, key: &Bytes) -> bool {
        self.value_of(key).is_some() || (self.is_pruned)(key)
    }

    /// Adds a write of each key that matches the file only because of a trial.
    async fn add_keys_on_trial(
        &self,
        trials: &ListTrialsResponse,
        changes: &mut Vec<PlannedChange>,
    ) -> Result<(), CommandError> {
        let on_trial = trials.open.iter().flat_map(|trial| &trial.keys);
        let keys: Vec<Bytes> =
            on_trial.filter(|key| self.names(key) && !has_change(changes, key)).cloned().collect();
        let current = read_keys(self.context, keys.iter().cloned(), 0).await?;
        let mut added = Vec::new();
        for (key, before) in keys.into_iter().zip(current) {
            let after = self.value_of(&key).cloned();
            // Pruning spares the keys that expire.
            if after.is_some() || before.is_none() {
                added.push(key.clone());
                changes.push(PlannedChange { key, before, after });
            }
        }
        changes.sort_by(|a, b| a.key.cmp(&b.key));
        note_taken(self.context, &added);
        Ok(())
    }
}

/// For a command that returns `range` to an earlier state: returns its `changes`, which were planned
/// at `revision` or later, and a write of each key that has that state only because of a trial. Keys that
/// expire or are `left_out` stay in their trials.
pub async fn with_keys_on_trial(
    context: &Context,
    range: &RangeRequest,
    revision: i64,
    changes: &[PlannedChange],
    left_out: &[Bytes],
) -> Result<Vec<PlannedChange>, CommandError> {
    let mut trials = list_trials(context, range, i64::MAX).await?.unwrap_or_default();
    trials.open.retain(|trial| trial.revision <= revision);
    let left_out: BTreeSet<&Bytes> = left_out.iter().collect();
    let mut writes = changes.to_vec();
    writes.sort_by(|a, b| a.key.cmp(&b.key));
    if !trials.releases_keys {
        check_no_trial(&trials, &writes, |key| !left_out.contains(key))?;
        return Ok(writes);
    }
    let mut keys: Vec<Bytes> = trials.open.into_iter().flat_map(|trial| trial.keys).collect();
    keys.retain(|key| !left_out.contains(key) && !has_change(&writes, key));
    let (current, mut added) =
        (read_keys(context, keys.iter().cloned(), revision).await?, Vec::new());
    for (key, before) in keys.into_iter().zip(current) {
        if before.as_ref().is_none_or(|it| it.lease == 0) {
            added.push(key.clone());
            let after = before.as_ref().map(|it| it.value.clone());
            writes.push(PlannedChange { key, before, after });
        }
    }
    writes.sort_by(|a, b| a.key.cmp(&b.key));
    note_taken(context, &added);
    Ok(writes)
}

fn note_taken(context: &Context, keys: &[Bytes]) {
    if !keys.is_empty() {
        let keys = list_of_keys(keys);
        context.note(format_args!(
            "also taking {keys} out of an open trial, whose revert would undo this command"
        ));
    }
}

/// At cluster version 0.10, fails if a key of the command matches only because of a trial that would
/// outlast `changes`, since the cluster may yet revert that.
fn check_no_trial(
    trials: &ListTrialsResponse,
    changes: &[PlannedChange],
    is_own: impl Fn(&Bytes) -> bool,
) -> Result<(), CommandError> {
    for trial in &trials.open {
        if let Some(key) = trial.keys.iter().find(|key| is_own(key))
            && !trial.keys.iter().any(|key| has_change(changes, key))
        {
            let (key, revision) = (shown(key), trial.revision);
            let message =
                format!("{key} is on trial since revision {revision}, and may be reverted");
            let hint = "nothing was written; wait for that deployment, or replace it with `apply --applied-by`";
            return Err(CommandError::failure(message).with_hint(hint));
        }
    }
    Ok(())
}

/// Whether sorted changes include one to `key`.
fn has_change(changes: &[PlannedChange], key: &Bytes) -> bool {
    changes.binary_search_by(|change| change.key.cmp(key)).is_ok()
}
