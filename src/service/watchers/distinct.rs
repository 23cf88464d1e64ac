//! Counts the programs that are known to differ, for `--at-least`.
//!
//! One program can have several entries: it may watch several ranges, and a member remembers its last
//! poll after it has moved to another member. Watchers with the same user, address and agent therefore
//! count separately only while they have requests for the same keys open on different connections.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    net::SocketAddr,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::table::Entry;

/// A member's watchers that have one identity hash.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Lookalikes {
    /// A hash of their client or name, without the keys.
    client: u64,
    #[serde(rename = "fingerprint")]
    identity_hash: u64,
    /// The number of connections on which they have a request open.
    open: usize,
    /// How many of these have been open since before the other members computed their parts.
    settled: usize,
}

/// Collects the [`Lookalikes`] of a member.
#[derive(Default)]
pub struct LookalikeCollector {
    /// By client and identity hash, the longest time that each connection has had a request open.
    groups: BTreeMap<(u64, u64), BTreeMap<Option<SocketAddr>, Duration>>,
}

impl LookalikeCollector {
    /// Adds a watcher, unless it names its process, by which it is counted instead.
    pub fn add(&mut self, entry: &Entry, now: Instant) {
        let watcher = &entry.watcher;
        if watcher.process.is_some() {
            return;
        }
        let mut hasher = DefaultHasher::new();
        match &watcher.confirmation {
            Some(confirmation) => (&watcher.client.user, &confirmation.name).hash(&mut hasher),
            None => watcher.client.hash(&mut hasher),
        }
        let connections = self.groups.entry((hasher.finish(), watcher.identity_hash)).or_default();
        if entry.ended.is_none() {
            let longest = connections.entry(watcher.remote).or_default();
            *longest = (now - watcher.started).max(*longest);
        }
    }

    /// Returns the groups. The members' parts of a report may be `skew` apart.
    pub fn finish(self, skew: Duration) -> Vec<Lookalikes> {
        let groups = self.groups.into_iter().map(|((client, identity_hash), connections)| {
            let settled = connections.values().filter(|age| **age >= skew).count();
            Lookalikes { client, identity_hash, open: connections.len(), settled }
        });
        groups.collect()
    }
}

/// Returns the least number of programs that can have these watchers and processes on all members.
pub fn count<'a>(
    lookalikes: impl Iterator<Item = &'a Lookalikes>,
    processes: impl Iterator<Item = &'a u64>,
) -> usize {
    let mut settled = BTreeMap::<(u64, u64), usize>::new();
    let mut programs = BTreeMap::<u64, usize>::new();
    for group in lookalikes {
        let sum = settled.entry((group.client, group.identity_hash)).or_default();
        *sum += group.settled;
        let least = programs.entry(group.client).or_insert(1);
        *least = (*least).max(group.open).max(*sum);
    }
    programs.values().sum::<usize>() + processes.collect::<BTreeSet<_>>().len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_concurrent_requests_for_the_same_keys_tell_lookalikes_apart() {
        for (groups, expected) in [
            (&[(1, 1, 0, 0), (2, 2, 0, 0)][..], 2),
            (&[(1, 1, 0, 0), (1, 1, 1, 1)], 1),
            (&[(1, 1, 1, 1), (1, 2, 1, 1)], 1),
            (&[(1, 1, 1, 1), (1, 1, 1, 0)], 1),
            (&[(1, 1, 1, 1), (1, 1, 1, 1)], 2),
            (&[(1, 1, 3, 0), (1, 2, 1, 1)], 3),
        ] {
            let groups: Vec<_> = groups
                .iter()
                .map(|&(client, identity_hash, open, settled)| Lookalikes {
                    client,
                    identity_hash,
                    open,
                    settled,
                })
                .collect();
            assert_eq!(count(groups.iter(), [7, 7].iter()), expected + 1, "{groups:?}");
        }
    }
}
