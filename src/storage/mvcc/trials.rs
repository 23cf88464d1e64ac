//! The open trials with their previous values, and the outcomes of recent ones. See
//! docs/internals/deployments.md.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    footprint::Footprint,
    record::{Action, Change, KeyRecord, RevisionRecord},
};
use crate::{
    command::KeyRange,
    types::{Revision, TrialId, UnixNanos},
};

// These numbers decide what an entry does, so all releases must agree on them.
/// The most open trials. Each write is compared with them.
pub const OPEN_TRIALS_MAX: usize = 1024;
/// The number of ended trials that are remembered.
const ENDED_TRIALS_MAX: usize = 10_000;
/// The size of a trial's key, without the key and its previous value.
const KEY_BYTES: u64 = 128;
/// The most bytes of a key that an outcome quotes.
const QUOTED_BYTES_MAX: usize = 256;

/// The reason that a trial cannot be opened or changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TrialError {
    #[error(
        "this requires cluster version 0.10; upgrade all members, and run `callboard \
         cluster-version raise`"
    )]
    ClusterVersion,
    #[error("the previous values do not fit in one revision, so the change could not be reverted")]
    TooLarge,
    #[error(
        "together with those of the deployment that this one replaces, the previous values do not \
         fit in one revision; cancel that deployment, or wait for it"
    )]
    TooLargeCombined,
    #[error(
        "this replaces an open deployment, but you may not write all of its keys; cancel that \
         deployment, or wait for it"
    )]
    ForeignKeys,
    #[error("{OPEN_TRIALS_MAX} deployments are open already; wait for one of them")]
    TooMany,
    #[error(
        "the change would end a key's v2 TTL, which a revert cannot restore; keep the TTL, as \
         `put --ignore-lease` does, or deploy without --revert-on-failure"
    )]
    EndsV2Ttl,
}

/// A change that the members revert unless its job accepts it in time.
#[derive(Clone, Debug, PartialEq)]
pub struct Trial {
    pub id: TrialId,
    /// `None` if the request had no user.
    pub author: Option<String>,
    /// The first revision that has all of its values.
    pub revision: Revision,
    /// When it was opened, by the proposer's clock.
    pub time: UnixNanos,
    /// How many times it has been renewed.
    pub renewals: u64,
    /// Its keys, with the versions that a revert restores. `None` if the key did not exist.
    pub previous: Arc<BTreeMap<Bytes, Option<KeyRecord>>>,
}

impl Trial {
    /// Returns its keys in a range.
    pub fn keys_in<'a>(&'a self, keys: &'a KeyRange) -> impl Iterator<Item = &'a Bytes> {
        let found = keys.bounds().map(|bounds| self.previous.range::<[u8], _>(bounds));
        found.into_iter().flatten().map(|(key, _)| key)
    }

    /// Returns the changes of a revision to its keys.
    fn changes_in<'a>(&'a self, record: &'a RevisionRecord) -> Vec<&'a Change> {
        if record.changes.len() > self.previous.len() {
            let positions = |key: &Bytes| -> Vec<usize> {
                record.positions_by_key(&KeyRange::one(key.clone())).collect()
            };
            return self
                .previous
                .keys()
                .flat_map(positions)
                .map(|at| &record.changes[at])
                .collect();
        }
        record.changes.iter().filter(|change| self.previous.contains_key(change.key())).collect()
    }

    /// Returns the size that counts toward the quota, and the memory.
    fn cost(&self) -> (u64, Footprint) {
        let mut footprint = Footprint::default();
        let mut bytes = 0;
        for (key, previous) in &*self.previous {
            footprint.other += KEY_BYTES + key.len() as u64;
            footprint.versions += previous.as_ref().map_or(0, KeyRecord::memory_bytes);
            bytes += KEY_BYTES + previous.as_ref().map_or(key.len(), KeyRecord::len) as u64;
        }
        (bytes, footprint)
    }
}

/// How a trial has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrialOutcome {
    Accepted,
    /// Its job has requested the revert.
    Reverted,
    /// It was reverted because its job had stopped renewing it.
    Expired,
    /// It was reverted because the cluster was restored.
    Restored,
    /// A later deployment of this user has replaced it.
    Replaced(Option<String>),
    /// A plain write has given this key another value. The other keys keep the trial's values.
    Overwritten(Bytes),
}

/// A trial that is over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedTrial {
    pub id: TrialId,
    pub author: Option<String>,
    /// The first revision that had all of its values.
    pub revision: Revision,
    pub outcome: TrialOutcome,
    /// The revision of the store once it had ended.
    pub ended: Revision,
    /// The revisions that had written the values which `ended` has undone. Empty if it has undone none.
    pub undone: Vec<Revision>,
}

/// The trials of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Trials {
    open: BTreeMap<TrialId, Arc<Trial>>,
    /// The remembered trials that have ended, oldest first.
    ended: Arc<VecDeque<Arc<EndedTrial>>>,
    /// The size of the open trials.
    pub(super) size_bytes: u64,
    pub(super) footprint: Footprint,
}

impl Trials {
    /// Returns the open trials, ordered by ID.
    pub fn open(&self) -> impl ExactSizeIterator<Item = &Arc<Trial>> {
        self.open.values()
    }

    /// Returns a trial if it is open.
    pub fn get(&self, id: TrialId) -> Option<&Arc<Trial>> {
        self.open.get(&id)
    }

    /// Returns the remembered trials that have ended, oldest first.
    pub fn ended(&self) -> impl DoubleEndedIterator<Item = &Arc<EndedTrial>> + ExactSizeIterator {
        self.ended.iter()
    }

    /// Returns what has become of a trial. `None` if it was never opened, or has been forgotten.
    pub fn status(&self, id: TrialId) -> Option<TrialStatus> {
        let ended = || self.ended().rfind(|trial| trial.id == id).cloned().map(TrialStatus::Ended);
        self.get(id).cloned().map(TrialStatus::Open).or_else(ended)
    }

    /// Adds an open trial, or replaces the one with its ID.
    pub(crate) fn insert(&mut self, trial: Trial) {
        self.remove(trial.id);
        let (bytes, footprint) = trial.cost();
        self.size_bytes += bytes;
        self.footprint += footprint;
        self.open.insert(trial.id, Arc::new(trial));
    }

    /// Counts a renewal, if the trial is open.
    pub(crate) fn renew(&mut self, id: TrialId) {
        if let Some(trial) = self.open.get_mut(&id) {
            Arc::make_mut(trial).renewals += 1;
        }
    }

    /// Ends a trial at the revision `ended`.
    pub(crate) fn end(
        &mut self,
        trial: &Trial,
        outcome: TrialOutcome,
        ended: Revision,
        undone: Vec<Revision>,
    ) {
        let Trial { id, revision, .. } = *trial;
        self.remove(id);
        let author = trial.author.clone();
        self.push_ended(EndedTrial { id, author, revision, outcome, ended, undone });
    }

    /// Ends the trials whose keys have got another value in a revision that is not a trial's own.
    pub(crate) fn end_overwritten(self: &mut Arc<Trials>, record: &RevisionRecord) {
        let touched = self.open().map(|trial| (trial, trial.changes_in(record)));
        let touched = touched.filter(|(_, changes)| !changes.is_empty());
        let (mut overwritten, mut updated) = (Vec::new(), Vec::new());
        for (trial, changes) in touched {
            if record.action == Action::Expire {
                updated.push(without_expired_directory_keys(trial, &changes));
            } else if let Some(change) = changes.into_iter().find(|it| has_other_value(it)) {
                let key = &change.key()[..change.key().len().min(QUOTED_BYTES_MAX)];
                overwritten.push((Arc::clone(trial), Bytes::copy_from_slice(key)));
            }
        }
        for trial in updated {
            Arc::make_mut(self).insert(trial);
        }
        for (trial, key) in overwritten {
            let outcome = TrialOutcome::Overwritten(key);
            Arc::make_mut(self).end(&trial, outcome, record.revision, Vec::new());
        }
    }

    pub(super) fn push_ended(&mut self, trial: EndedTrial) {
        let ended = Arc::make_mut(&mut self.ended);
        if ended.len() == ENDED_TRIALS_MAX {
            ended.pop_front();
        }
        ended.push_back(Arc::new(trial));
    }

    fn remove(&mut self, id: TrialId) {
        if let Some(trial) = self.open.remove(&id) {
            let (bytes, footprint) = trial.cost();
            self.size_bytes -= bytes;
            self.footprint -= footprint;
        }
    }
}

/// A trial that is open, or has ended.
#[derive(Clone, Debug, PartialEq)]
pub enum TrialStatus {
    Open(Arc<Trial>),
    Ended(Arc<EndedTrial>),
}

impl TrialStatus {
    /// Returns the user who has opened the trial, if there was one.
    pub fn author(&self) -> Option<&str> {
        match self {
            TrialStatus::Open(trial) => trial.author.as_deref(),
            TrialStatus::Ended(trial) => trial.author.as_deref(),
        }
    }
}

fn has_other_value(change: &Change) -> bool {
    change.before.as_ref().map(KeyRecord::value) != change.after.as_ref().map(KeyRecord::value)
}

/// Forgets the previous versions of keys that have expired with their v2 directory, because a revert
/// would make them permanent.
fn without_expired_directory_keys(trial: &Trial, expired: &[&Change]) -> Trial {
    let mut trial = trial.clone();
    for record in expired.iter().filter_map(|change| change.before.as_ref()) {
        if record.lease.0 == 0
            && let Some(previous) = Arc::make_mut(&mut trial.previous).get_mut(record.key())
        {
            *previous = None;
        }
    }
    trial
}
