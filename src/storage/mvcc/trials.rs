//! The open trials with their previous values, and the outcomes of recent ones. See
//! docs/internals/deployments.md.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    footprint::Footprint,
    record::{KeyRecord, RevisionRecord},
};
use crate::{
    command::KeyRange,
    storage::tree::{Item, Tree, tag_of_bytes},
    types::{Revision, TrialId, UnixNanos},
};

// These numbers decide what an entry does, so all releases must agree on them.
/// The most open trials.
pub const OPEN_TRIALS_MAX: usize = 1024;
/// The number of ended trials that are remembered.
const ENDED_TRIALS_MAX: usize = 10_000;
/// The size of a trial's key, without the key and its previous value.
const KEY_BYTES: u64 = 128;
/// The total size of the released keys that ended trials remember, unless the last one has more.
const RELEASED_BYTES_MAX: u64 = 4 << 20;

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
        "this user has as many open deployments as there is room left for; wait for one of them"
    )]
    TooManyOfUser,
    #[error(
        "a trial of a key with a v2 TTL requires cluster version 0.11; upgrade all members and run \
         `callboard cluster-version raise`, or deploy without --revert-on-failure"
    )]
    V2TtlClusterVersion,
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
    pub released: Arc<ReleasedKeys>,
}

/// The keys that plain writes have taken out of a trial, so that no revert restores them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasedKeys {
    /// In the order of the writes. Empty once later trials have displaced the keys of an ended one.
    pub keys: Vec<Bytes>,
    pub count: u64,
    /// Whether any of them has got another value than the trial's. The trial can then only fail.
    pub has_other_value: bool,
}

impl ReleasedKeys {
    /// Whether no key has been released.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

/// The size that counts toward the quota, and the memory.
type Cost = (u64, Footprint);

/// Returns the cost of a trial's key.
fn key_cost(key: &[u8], previous: Option<&KeyRecord>) -> Cost {
    let footprint = Footprint {
        other: KEY_BYTES + (size_of::<TrialKey>() + key.len()) as u64,
        versions: previous.map_or(0, KeyRecord::memory_bytes),
    };
    (KEY_BYTES + previous.map_or(key.len(), KeyRecord::len) as u64, footprint)
}

impl Trial {
    /// Returns its keys in a range.
    pub fn keys_in<'a>(&'a self, keys: &'a KeyRange) -> impl Iterator<Item = &'a Bytes> {
        let found = keys.bounds().map(|bounds| self.previous.range::<[u8], _>(bounds));
        found.into_iter().flatten().map(|(key, _)| key)
    }

    /// Whether a listing of `keys` includes it. Only that of all keys has a trial without any.
    pub fn is_listed_with(&self, keys: &KeyRange) -> bool {
        self.keys_in(keys).next().is_some() || (keys.is_open() && keys.contains(b"\0"))
    }

    /// Returns its size, which is about what a revert writes.
    pub fn size_bytes(&self) -> u64 {
        self.cost().0
    }

    fn cost(&self) -> Cost {
        let held = self.previous.iter().map(|(key, previous)| key_cost(key, previous.as_ref()));
        let released = self.released.keys.iter().map(|key| key_cost(key, None));
        let mut total = Cost::default();
        for (bytes, footprint) in held.chain(released) {
            total.0 += bytes;
            total.1 += footprint;
        }
        total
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
    /// At cluster version 0.10, a plain write has given this key another value. The other keys keep the
    /// trial's values.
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
    /// Omitted if there are none, as in record format 5.
    #[serde(default, skip_serializing_if = "ReleasedKeys::is_empty")]
    pub released: ReleasedKeys,
}

/// A key of an open trial.
#[derive(Clone, Debug)]
struct TrialKey {
    key: Bytes,
    trial: TrialId,
}

impl Item for TrialKey {
    type Key = [u8];
    type Separator = Bytes;
    fn key(&self) -> &[u8] {
        &self.key
    }
    fn separator(&self) -> Bytes {
        self.key.clone()
    }
    fn tag(key: &[u8]) -> u32 {
        tag_of_bytes(key)
    }
}

/// The trials of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Trials {
    open: BTreeMap<TrialId, Arc<Trial>>,
    /// The keys of the open trials. Each belongs to one.
    by_key: Tree<TrialKey>,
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

    /// Returns the open trial that has a key.
    pub fn of_key(&self, key: &[u8]) -> Option<TrialId> {
        self.by_key.get(key).map(|entry| entry.trial)
    }

    /// Returns the keys of all open trials in a range.
    pub(super) fn keys_in<'a>(&'a self, keys: &'a KeyRange) -> impl Iterator<Item = &'a Bytes> {
        let found = keys.bounds().map(|(from, to)| self.by_key.range(from, to));
        found.into_iter().flatten().map(|entry| &entry.key)
    }

    /// Returns the open trials whose keys a revision has changed, ordered by ID.
    pub(super) fn changed_by(&self, record: &RevisionRecord) -> Vec<Arc<Trial>> {
        let ids: BTreeSet<TrialId> = if record.changes.len() > self.by_key.len() {
            let changed = self.by_key.iter().filter(|entry| record.change_of(&entry.key).is_some());
            changed.map(|entry| entry.trial).collect()
        } else {
            record.changes.iter().filter_map(|change| self.of_key(change.key())).collect()
        };
        ids.into_iter().filter_map(|id| self.get(id).cloned()).collect()
    }

    /// Returns the size of the open trials, which counts toward the quota.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Whether a user has as many open trials as there is room left for, without those that are about to be
    /// `replaced`. So one user can take at most half of the room.
    pub fn is_share_exhausted(&self, user: &str, replaced: &[TrialId]) -> bool {
        let replaced: BTreeSet<_> = replaced.iter().collect();
        let staying = || self.open().filter(|trial| !replaced.contains(&trial.id));
        let own = staying().filter(|trial| trial.author.as_deref() == Some(user)).count();
        own > 0 && own >= OPEN_TRIALS_MAX.saturating_sub(staying().count())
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
        self.add_cost(trial.cost());
        for key in trial.previous.keys() {
            self.by_key.insert(TrialKey { key: key.clone(), trial: trial.id });
        }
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
        let (author, released) = (trial.author.clone(), ReleasedKeys::clone(&trial.released));
        self.push_ended(EndedTrial { id, author, revision, outcome, ended, undone, released });
        if !trial.released.is_empty() {
            self.forget_old_released_keys();
        }
    }

    /// Makes the revert of a key delete it, if it is on trial.
    pub(super) fn forget_previous(&mut self, key: &[u8]) {
        let previous = self.trial_mut(key).and_then(|trial| {
            Arc::make_mut(&mut trial.previous).get_mut(key).and_then(Option::take)
        });
        self.add_cost(key_cost(key, None));
        self.subtract_cost(key_cost(key, previous.as_ref()));
    }

    /// Takes a key out of its trial, if it is in one. `differs` says whether it has lost the trial's value.
    pub(super) fn release(&mut self, key: &[u8], differs: bool) {
        self.forget_previous(key);
        let Some(trial) = self.trial_mut(key) else { return };
        let removed = Arc::make_mut(&mut trial.previous).remove_entry(key);
        let released = Arc::make_mut(&mut trial.released);
        released.keys.extend(removed.map(|(key, _)| key));
        released.count += 1;
        released.has_other_value |= differs;
        self.by_key.remove(key);
    }

    fn trial_mut(&mut self, key: &[u8]) -> Option<&mut Trial> {
        let id = self.of_key(key)?;
        self.open.get_mut(&id).map(Arc::make_mut)
    }

    /// Bounds the memory of the ended trials, which does not count toward the quota.
    fn forget_old_released_keys(&mut self) {
        let mut bytes = 0;
        for (age, trial) in Arc::make_mut(&mut self.ended).iter_mut().rev().enumerate() {
            bytes += trial.released.keys.iter().map(|key| key_cost(key, None).0).sum::<u64>();
            if age > 0 && bytes > RELEASED_BYTES_MAX && !trial.released.keys.is_empty() {
                Arc::make_mut(trial).released.keys = Vec::new();
            }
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
            self.subtract_cost(trial.cost());
            for key in trial.previous.keys() {
                self.by_key.remove(key);
            }
        }
    }

    fn add_cost(&mut self, (bytes, footprint): Cost) {
        self.size_bytes += bytes;
        self.footprint += footprint;
    }

    fn subtract_cost(&mut self, (bytes, footprint): Cost) {
        self.size_bytes -= bytes;
        self.footprint -= footprint;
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

    /// Returns the keys that plain writes have taken out of the trial.
    pub fn released(&self) -> &ReleasedKeys {
        match self {
            TrialStatus::Open(trial) => &trial.released,
            TrialStatus::Ended(trial) => &trial.released,
        }
    }
}
