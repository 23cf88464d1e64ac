//! Remembers the named watchers of members that cannot list them: those of a member that does not
//! respond, and this member's own from before its restart. A deployment waits for them to reappear.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use callboard_common::named_watchers::RESPONSE_ABSENCE_MAX;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{named::NamedRequest, table::WatcherTable};
use crate::{
    command::KeyRange,
    service::load::lock,
    storage::watchers_record::{StoredName, StoredNames},
    types::MemberId,
};

/// The approximate size at which a list is cut off, and that of an entry without its text.
const LIST_BYTES_MAX: usize = 4 << 20;
const ENTRY_BYTES: usize = 128;

/// The named watchers of one member, without their verdicts.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NameList {
    /// See [`WatcherTable::name_changes`].
    pub version: u64,
    /// The requests, grouped by their keys.
    groups: Vec<(Vec<KeyRange>, Vec<NamedRequest>)>,
    /// Whether the list lacks watchers for want of space.
    is_incomplete: bool,
}

impl NameList {
    fn new(
        version: u64,
        requests: impl Iterator<Item = (Vec<KeyRange>, NamedRequest)>,
    ) -> NameList {
        let (mut groups, mut bytes) = (BTreeMap::<_, Vec<_>>::new(), 0);
        for (ranges, request) in requests {
            if !groups.contains_key(&ranges) {
                bytes += ranges.iter().map(|it| it.key.len() + it.range_end.len()).sum::<usize>();
            }
            bytes += ENTRY_BYTES + request.watcher.name.len() + request.watcher.user.len();
            if bytes > LIST_BYTES_MAX {
                break;
            }
            groups.entry(ranges).or_default().push(request);
        }
        let is_incomplete = bytes > LIST_BYTES_MAX;
        NameList { version, groups: groups.into_iter().collect(), is_incomplete }
    }

    /// Returns the number of requests.
    pub fn count(&self) -> usize {
        self.groups.iter().map(|(_, requests)| requests.len()).sum()
    }

    /// Returns the names that must outlast a restart.
    pub fn to_stored(&self) -> StoredNames {
        let stored = |(name, user, identity_hash, process): (&str, &str, _, _)| StoredName {
            name: name.to_owned(),
            user: user.to_owned(),
            identity_hash,
            process,
        };
        let groups = self.groups.iter().map(|(ranges, requests)| {
            (
                ranges.clone(),
                requests.iter().filter_map(NamedRequest::to_name).map(stored).collect(),
            )
        });
        let mut groups: StoredNames = groups.collect();
        groups.retain(|(_, names)| !names.is_empty());
        groups
    }

    /// Returns the requests that still count after `silence`, with their keys.
    fn aged(&self, silence: Duration) -> impl Iterator<Item = (&[KeyRange], NamedRequest)> {
        self.groups.iter().flat_map(move |(ranges, requests)| {
            requests.iter().filter_map(move |it| Some((&ranges[..], it.remembered(silence)?)))
        })
    }
}

/// A list with the time at which it was current.
type Dated = (Instant, Arc<NameList>);

/// The last lists of the members.
#[derive(Debug)]
pub struct RememberedNames {
    started: Instant,
    own: Mutex<Option<Dated>>,
    peers: Mutex<BTreeMap<MemberId, Dated>>,
}

impl Default for RememberedNames {
    fn default() -> RememberedNames {
        RememberedNames { started: Instant::now(), own: Mutex::default(), peers: Mutex::default() }
    }
}

impl RememberedNames {
    /// Records the watchers that this member had before its restart. They count from now on.
    pub fn restore_own(&self, stored: StoredNames) {
        let requests = stored.into_iter().flat_map(|(ranges, names)| {
            names.into_iter().map(move |StoredName { name, user, identity_hash, process }| {
                (ranges.clone(), NamedRequest::of_name(name, user, identity_hash, process))
            })
        });
        *lock(&self.own) = Some((Instant::now(), Arc::new(NameList::new(0, requests))));
    }

    /// Returns those of them that follow any of `keys`, and still count.
    pub fn own(&self, keys: &KeyRange) -> Vec<NamedRequest> {
        let Some((since, list)) = lock(&self.own).clone() else { return Vec::new() };
        select(&list, since, keys)
    }

    /// Lists this member's named watchers, including those from before its restart.
    pub fn list(&self, table: &WatcherTable) -> NameList {
        let (version, now) = (*table.name_changes().borrow(), Instant::now());
        let mut requests = Vec::new();
        if table.has_had_names() {
            table.for_each(|entry| {
                if let Some(sighting) = entry.sighting(now) {
                    let request = NamedRequest::new(sighting, false, None).without_verdict();
                    requests.push((entry.watcher.interest.ranges.to_vec(), request));
                }
            });
        }
        if let Some((since, earlier)) = lock(&self.own).clone() {
            let identity =
                |(.., identity_hash, process): (&str, &str, _, _)| (identity_hash, process);
            let mut returned: Vec<_> =
                requests.iter().filter_map(|(_, it)| it.to_name().map(identity)).collect();
            returned.sort_unstable();
            let is_missing = |request: &NamedRequest| {
                request.to_name().is_some_and(|it| returned.binary_search(&identity(it)).is_err())
            };
            let missing = earlier.aged(now - since).filter(|(_, request)| is_missing(request));
            requests.extend(missing.map(|(ranges, request)| (ranges.to_vec(), request)));
        }
        NameList::new(version, requests.into_iter())
    }

    /// Records a peer's current list.
    pub fn set_peer(&self, member: MemberId, list: NameList) {
        let mut peers = lock(&self.peers);
        peers.insert(member, (Instant::now(), Arc::new(list)));
    }

    /// Forgets the lists that have no watcher left that counts.
    pub fn expire(&self) {
        lock(&self.peers).retain(|_, (since, _)| since.elapsed() < RESPONSE_ABSENCE_MAX);
    }

    /// Returns the members that have sent a list recently, including removed ones.
    pub fn members(&self) -> Vec<MemberId> {
        lock(&self.peers).keys().copied().collect()
    }

    /// Returns the watchers of `keys` that still count on a peer which does not respond. `None` if it may
    /// have others.
    pub fn of_peer(&self, member: MemberId, keys: &KeyRange) -> Option<Vec<NamedRequest>> {
        let last = lock(&self.peers).get(&member).cloned();
        let unknown_since = match last {
            Some((since, list)) if !list.is_incomplete => return Some(select(&list, since, keys)),
            Some((since, _)) => since,
            None => self.started,
        };
        (unknown_since.elapsed() >= RESPONSE_ABSENCE_MAX).then(Vec::new)
    }
}

fn select(list: &NameList, since: Instant, keys: &KeyRange) -> Vec<NamedRequest> {
    let follows = |ranges: &[KeyRange]| ranges.iter().any(|range| range.overlaps(keys));
    let requests = list.aged(since.elapsed()).filter(|(ranges, _)| follows(ranges));
    requests.map(|(_, request)| request).collect()
}
