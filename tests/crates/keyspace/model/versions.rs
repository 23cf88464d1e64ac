//! The versions of tracked keys, from docs/internals/tracking.md.

use std::collections::{BTreeMap, BTreeSet};

use callboard::command::{AlarmKind, TrackingChange};
use callboard::storage::mvcc::TrackingError;

use super::events::Record;
use super::tree::{ancestors, is_tree_key};
use super::{Key, Keys, Model, text};

/// A change that a key has kept.
#[derive(Clone, Debug, PartialEq)]
pub struct Version {
    pub key: String,
    pub revision: u64,
    pub position: usize,
    pub time: u64,
    pub user: Option<String>,
    /// The permanent value that it has replaced.
    pub before: Option<String>,
    pub after: Option<String>,
    pub is_permanent: bool,
}

/// The directories that have a TTL.
pub type ExpiringDirs = BTreeSet<String>;

#[derive(Clone, Debug, Default)]
pub struct Versions {
    pub prefixes: BTreeMap<String, u64>,
    bytes_max: Option<u64>,
    pub purged_at: u64,
    /// The revision of each key's last purge. A member forgets them when it loads a snapshot.
    pub purges: BTreeMap<String, u64>,
    pub discards_from_largest: bool,
    /// Oldest first.
    pub all: Vec<Version>,
    /// The last revision that anything was discarded at, that a prefix was added at, or that a
    /// directory's TTL began or ended at. Every state from then on must be known.
    pub known_from: u64,
    /// The time and the directories with a TTL of each revision.
    past: BTreeMap<u64, (u64, ExpiringDirs)>,
}

fn is_permanent(key: &Key, dirs: &ExpiringDirs) -> bool {
    key.lease == 0 && !(is_tree_key(&key.name) && ancestors(&key.name).any(|it| dirs.contains(it)))
}

impl Versions {
    pub fn prefix_of(&self, key: &str) -> Option<(&String, &u64)> {
        self.prefixes.iter().filter(|it| key.starts_with(it.0)).max_by_key(|it| it.0.len())
    }

    pub fn bytes(&self) -> u64 {
        self.bytes_of(|_| true)
    }

    fn bytes_of(&self, is_selected: impl Fn(&Version) -> bool) -> u64 {
        let selected = self.all.iter().filter(|it| is_selected(it));
        let keys: BTreeSet<&String> = selected.clone().map(|it| &it.key).collect();
        let of_changes = selected.map(|it| {
            let values = it.before.iter().chain(it.after.iter().filter(|_| !it.is_permanent));
            let values: usize = values.map(|value| 72 + it.key.len() + value.len()).sum();
            192 + it.user.as_ref().map_or(0, String::len) + values
        });
        of_changes.chain(keys.iter().map(|key| 128 + key.len())).sum::<usize>() as u64
    }

    /// Returns the position of the change that the size limit discards first.
    fn next_discarded(&self) -> usize {
        if !self.discards_from_largest {
            return 0;
        }
        let is_in = |prefix, it: &Version| self.prefix_of(&it.key).unwrap().0 == prefix;
        let sizes =
            self.prefixes.keys().map(|prefix| (self.bytes_of(|it| is_in(prefix, it)), prefix));
        let largest = sizes.rev().max_by_key(|it| it.0).unwrap().1;
        self.all.iter().position(|it| is_in(largest, it)).unwrap()
    }

    fn enforce_limits(&mut self, revision: u64) {
        let (all, mut newer) = (self.all.clone(), BTreeMap::new());
        for (at, version) in all.iter().enumerate().rev() {
            let count = newer.entry(&version.key).or_insert(0);
            *count += 1;
            if *count > self.prefix_of(&version.key).map_or(0, |it| *it.1) {
                self.all.remove(at);
            }
        }
        while self.bytes() > self.bytes_max.unwrap_or(64 << 20) {
            self.all.remove(self.next_discarded());
        }
        if self.all.len() < all.len() {
            self.known_from = self.known_from.max(revision);
        }
    }

    /// Keeps the changes of a revision, only for the prefix `only` if that is given.
    fn keep(
        &mut self,
        record: &Record,
        user: Option<&str>,
        dirs: [&ExpiringDirs; 2],
        only: Option<&str>,
    ) {
        let is_expiry = record.events.iter().any(|event| event.action == "expire");
        for (position, first) in record.changes.iter().enumerate() {
            let name = &first.key().name;
            let is_selected =
                self.prefix_of(name).is_some_and(|it| only.is_none_or(|only| only == it.0));
            if !is_selected || record.changes[..position].iter().any(|it| it.key().name == *name) {
                continue;
            }
            let after = &record.changes.iter().rfind(|it| it.key().name == *name).unwrap().after;
            let is_followed =
                self.all.iter().rfind(|it| it.key == *name).is_some_and(|it| it.is_permanent);
            let before = first
                .before
                .as_ref()
                .filter(|it| is_followed || (!is_expiry && is_permanent(it, dirs[0])));
            let permanent = after.as_ref().filter(|it| is_permanent(it, dirs[1]));
            if before.map(|it| &it.value) != permanent.map(|it| &it.value) {
                self.all.push(Version {
                    key: name.clone(),
                    revision: record.revision,
                    position,
                    time: self.past[&record.revision].0,
                    user: user.map(str::to_owned),
                    before: before.map(|it| it.value.clone()),
                    after: after.as_ref().map(|it| it.value.clone()),
                    is_permanent: permanent.is_some(),
                });
                self.all.sort_by_key(|it| (it.revision, it.position));
                self.enforce_limits(record.revision);
            }
        }
    }
}

impl Model {
    pub(super) fn expiring_dirs(&self) -> ExpiringDirs {
        self.dirs.iter().filter(|it| it.1.lease != 0).map(|it| it.0.clone()).collect()
    }

    /// Records the next revision, which has just been made.
    pub(super) fn note_revision(&mut self) {
        let dirs = self.expiring_dirs();
        if self.versions.past.values().next_back().map_or(!dirs.is_empty(), |it| it.1 != dirs) {
            self.versions.known_from = self.revision;
        }
        self.versions.past.insert(self.revision, (self.now, dirs));
    }

    /// Keeps the revisions of a command, which begin at `first` in the history.
    pub(super) fn keep_versions(
        &mut self,
        first: usize,
        user: Option<&str>,
        dirs_before: &ExpiringDirs,
    ) {
        let dirs = self.expiring_dirs();
        for record in &self.history[first..] {
            self.versions.keep(record, user, [dirs_before, &dirs], None);
        }
    }

    /// Returns all keys of a revision, and those of them that were permanent.
    pub fn all_and_permanent_keys(&self, revision: u64) -> [Keys; 2] {
        let keys = self.past_keys.range(..=revision).next_back().unwrap().1.clone();
        let dirs = self.versions.past.range(..=revision).next_back().map(|it| it.1.1.clone());
        let dirs = dirs.unwrap_or_default();
        let permanent = keys.iter().filter(|it| is_permanent(it, &dirs)).cloned().collect();
        [keys, permanent]
    }

    /// Returns whether a purge hides the value that a revision in the history gave to a key which is
    /// no longer tracked.
    pub fn is_purged(&self, key: &str, revision: u64, value: &str) -> bool {
        let has_value_at = |revision| {
            let [keys, _] = self.all_and_permanent_keys(revision);
            keys.iter().any(|other| other.name == key && other.value == value)
        };
        self.versions.purges.get(key).is_some_and(|&purge| {
            revision < purge && !has_value_at(purge) && !has_value_at(self.revision)
        })
    }

    pub(super) fn track(&mut self, change: &TrackingChange) -> Result<(), TrackingError> {
        let (dirs, is_full) = (self.expiring_dirs(), self.has_alarm(AlarmKind::NoSpace));
        let kept = &mut self.versions;
        match change {
            TrackingChange::Start { versions: 0, .. } => {
                return Err(TrackingError::InvalidVersions);
            }
            TrackingChange::Start { prefix, versions } => {
                let prefix = text(prefix);
                if is_full && !kept.prefixes.contains_key(prefix) {
                    return Err(TrackingError::NoSpace);
                }
                let is_new = kept.prefix_of(prefix).is_none();
                kept.prefixes.insert(prefix.to_owned(), *versions);
                if is_new {
                    kept.known_from = self.revision;
                    let after = self.compacted.max(kept.purged_at);
                    for record in self.history.iter().filter(|it| it.revision > after) {
                        kept.keep(record, None, [&dirs, &dirs], Some(prefix));
                    }
                }
            }
            TrackingChange::Stop { prefix } => {
                kept.prefixes.remove(text(prefix)).ok_or(TrackingError::UnknownPrefix)?;
            }
            TrackingChange::Purge { key } => {
                kept.prefix_of(text(key)).ok_or(TrackingError::UntrackedKey)?;
                kept.purged_at = self.revision;
                kept.purges.insert(text(key).to_owned(), self.revision);
                let own = |it: &Version| it.key == text(key);
                let newest = kept.all.iter().rfind(|it| own(it)).cloned();
                let expires = |it: &Version| it.after.is_some() && !it.is_permanent;
                if kept.all.iter().any(|it| own(it) && (it.before.is_some() || expires(it))) {
                    kept.all.retain(|it| !own(it) || (Some(it) == newest.as_ref() && !expires(it)));
                    kept.all.iter_mut().filter(|it| own(it)).for_each(|it| it.before = None);
                    kept.known_from = self.revision;
                }
            }
            TrackingChange::Limit { bytes: 0 } => return Err(TrackingError::InvalidLimit),
            TrackingChange::Limit { bytes } => kept.bytes_max = Some(*bytes),
        }
        kept.enforce_limits(self.revision);
        Ok(())
    }
}
