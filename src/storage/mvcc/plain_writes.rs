//! What the writes of other commands do to the open trials.
//!
//! From cluster version 0.11, such a write *releases* its key: the key leaves the trial, and the
//! other keys stay. At version 0.10, a write of another value ends the whole trial.

use std::sync::Arc;

use bytes::Bytes;
use callboard_common::lease_id::is_key_lease;

use super::{
    State,
    record::{Action, Change, KeyRecord, RevisionRecord},
    trials::{Trial, TrialOutcome},
    watch::is_tree_key,
};
use crate::{command::KeyRange, types::ClusterVersion};

/// The most bytes of a key that [`TrialOutcome::Overwritten`] quotes.
const QUOTED_BYTES_MAX: usize = 256;

impl State {
    /// Whether a plain write takes only its own key out of a trial.
    pub fn releases_trial_keys(&self) -> bool {
        self.cluster_version >= ClusterVersion::V0_11
    }

    /// Releases the keys of a range that is about to be deleted. That includes the keys which a trial
    /// has deleted, although the deletion does not change them.
    pub(crate) fn release_deleted_range(&mut self, keys: &KeyRange) {
        if !self.releases_trial_keys() {
            return;
        }
        for key in self.trials.keys_in(keys).cloned().collect::<Vec<_>>() {
            let differs = self.key(&key).is_some();
            Arc::make_mut(&mut self.trials).release(&key, differs);
        }
    }

    /// Updates the trials after a revision that is not a trial's own.
    pub(crate) fn update_trials(&mut self, record: &RevisionRecord) {
        let touched = self.trials.changed_by(record);
        if !self.releases_trial_keys() {
            return self.end_overwritten(&touched, record);
        }
        let is_expiry = record.action == Action::Expire;
        let changes = touched.iter().filter(|_| !is_expiry).flat_map(|it| changes_to(it, record));
        let written: Vec<_> = changes.filter(|it| !self.is_renewal(record, it)).collect();
        drop(touched); // so that the trials need not be copied
        for change in written {
            Arc::make_mut(&mut self.trials).release(change.key(), has_other_value(change));
        }
        // The removal of a v2 directory also concerns the keys that a trial has deleted in it.
        let Some(removed) = record.dir.as_ref().filter(|dir| dir.after.is_none()) else { return };
        let children = KeyRange::children_of(&removed.path);
        let below = self.trials.keys_in(&children).filter(|key| is_tree_key(key));
        for key in below.cloned().collect::<Vec<_>>() {
            let trials = Arc::make_mut(&mut self.trials);
            if is_expiry { trials.forget_previous(&key) } else { trials.release(&key, false) }
        }
    }

    /// Whether a change only keeps a key alive. That is a v2 refresh, or the heartbeat of a user who may
    /// not read the key, which replaces the key's dedicated lease.
    fn is_renewal(&self, record: &RevisionRecord, change: &Change) -> bool {
        let (Some(before), Some(after)) = (&change.before, &change.after) else { return false };
        let dedicated_ttl = |version: &KeyRecord| {
            let lease = self.lease(version.lease)?;
            (lease.is_v3() && is_key_lease(version.key(), lease.id.0)).then_some(lease.ttl)
        };
        let is_heartbeat = before.lease != after.lease
            && dedicated_ttl(before).is_some_and(|ttl| dedicated_ttl(after) == Some(ttl));
        !has_other_value(change) && (record.refresh || is_heartbeat)
    }

    /// Applies the rules of cluster version 0.10.
    fn end_overwritten(&mut self, touched: &[Arc<Trial>], record: &RevisionRecord) {
        for trial in touched {
            let changes = changes_to(trial, record);
            if record.action == Action::Expire {
                // A key without a lease has expired with its v2 directory.
                let expired = changes.iter().filter_map(|change| change.before.as_ref());
                for version in expired.filter(|version| version.lease.0 == 0) {
                    Arc::make_mut(&mut self.trials).forget_previous(version.key());
                }
            } else if let Some(change) = changes.into_iter().find(|it| has_other_value(it)) {
                let key = &change.key()[..change.key().len().min(QUOTED_BYTES_MAX)];
                let outcome = TrialOutcome::Overwritten(Bytes::copy_from_slice(key));
                Arc::make_mut(&mut self.trials).end(trial, outcome, record.revision, Vec::new());
            }
        }
    }
}

/// Returns the changes of a revision to the keys of a trial.
fn changes_to<'a>(trial: &Trial, record: &'a RevisionRecord) -> Vec<&'a Change> {
    if record.changes.len() > trial.previous.len() {
        let positions = |key: &Bytes| -> Vec<usize> {
            record.positions_by_key(&KeyRange::one(key.clone())).collect()
        };
        return trial.previous.keys().flat_map(positions).map(|at| &record.changes[at]).collect();
    }
    record.changes.iter().filter(|change| trial.previous.contains_key(change.key())).collect()
}

fn has_other_value(change: &Change) -> bool {
    change.before.as_ref().map(KeyRecord::value) != change.after.as_ref().map(KeyRecord::value)
}
