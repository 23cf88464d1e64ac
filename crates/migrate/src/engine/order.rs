//! Compares the order in which keys were created. Locks, elections and queues give precedence to
//! the key with the lowest create revision, among leased keys or within a directory.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::pairs::Pair;

/// The creation of a key in both clusters.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Creation {
    /// The create revision at the source.
    pub revision: i64,
    /// The create revision at the target, or `i64::MAX` if the key is still to be created.
    at_target: i64,
    pub key: Bytes,
    /// The mod revision at the target, if the key has the source's content there.
    pub unchanged_at: Option<i64>,
}

impl Creation {
    pub fn is_missing(&self) -> bool {
        self.at_target == i64::MAX
    }
}

/// Returns the directory within which a key's order counts. All leased keys are in one, `None`.
fn directory(key: &Bytes, lease: i64) -> Option<Bytes> {
    (lease == 0).then(|| key.slice(..key.iter().rposition(|&byte| byte == b'/').unwrap_or(0)))
}

/// The source's keys by [`directory`].
#[derive(Default)]
pub struct CreationOrder(BTreeMap<Option<Bytes>, Vec<Creation>>);

impl CreationOrder {
    pub fn add(&mut self, pair: &Pair) {
        let Some(source) = &pair.source else { return };
        // A reference would keep the whole page in memory.
        let key = Bytes::copy_from_slice(&pair.key);
        self.0.entry(directory(&key, source.lease)).or_default().push(Creation {
            revision: source.create_revision,
            at_target: pair.target.as_ref().map_or(i64::MAX, |entry| entry.create_revision),
            key,
            unchanged_at: pair
                .target
                .as_ref()
                .filter(|_| pair.is_equal())
                .map(|it| it.mod_revision),
        });
    }

    /// Returns the keys that the target must create, or create again, in the source's order.
    /// `allows_ties` accepts a transaction of the target that had to be split for the source.
    pub fn misplaced(self, allows_ties: bool) -> Vec<Creation> {
        let mut misplaced = Vec::new();
        for mut keys in self.0.into_values() {
            keys.sort_unstable();
            // Keys from one transaction have no order among themselves.
            let (mut revision, mut floor, mut highest) = (0, 0, 0);
            for key in keys {
                if key.revision > revision {
                    (revision, floor) = (key.revision, highest);
                }
                if key.is_missing()
                    || key.at_target < floor
                    || (key.at_target == floor && !allows_ties)
                {
                    highest = i64::MAX;
                    misplaced.push(key);
                } else {
                    highest = highest.max(key.at_target);
                }
            }
        }
        misplaced.sort_unstable();
        misplaced
    }
}
