//! The position that a migration stores at its target, and the engine's view of it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::contract::{Change, Cluster, Content, Entry, Error, Operation};

/// The target key that holds the [`Position`]. Nearly every transaction of a migration writes it.
pub const POSITION_KEY: Bytes = Bytes::from_static(b"callboard/migration");
/// A key that marks a revision without a position as the migration's own. Its value is the
/// number of the run.
pub const MARK_KEY: Bytes = Bytes::from_static(b"callboard/migration/merged");

/// Whether a key belongs to the migration itself.
pub fn is_own_key(key: &[u8]) -> bool {
    key == POSITION_KEY || key == MARK_KEY
}

/// Whether a change shows that a migration, not a client, made its revision.
pub fn is_own_change(change: &Change) -> bool {
    is_own_key(&change.key) && change.content.is_some()
}

/// Returns the operation that marks its revision as the migration's own.
pub fn mark(run: i64) -> Operation {
    Operation::set(MARK_KEY, Some((run.to_string().into(), 0)))
}

/// Returns the checksum by which a position announces a write.
pub fn checksum(key: &[u8], content: &Content) -> u32 {
    let value = content.as_ref().map_or(&[][..], |(value, _)| value);
    crc32c::crc32c_append(crc32c::crc32c(key), value)
}

/// The phase of a migration. Each one is entered by a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// Clients use the old cluster.
    #[default]
    Copying,
    /// A cutover has begun, and can be canceled.
    Switching,
    /// A cutover is complete, and nothing is replicated.
    Switched,
    /// Clients use the new cluster, and the old one is kept up to date.
    Reversed,
    Finished,
}

/// The revision of the other cluster up to which this one has all changes. Stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The ID of the other cluster.
    pub from: String,
    /// The other cluster's revision, or 0 while all keys are being copied.
    pub revision: i64,
    /// The first local revision that has not been checked for client writes. If the
    /// position itself was written at this revision, there are none.
    pub expected_at: i64,
    /// Increases each time a migration starts. If two are running, the later one continues.
    pub run: i64,
    /// Whether this cluster may have keys that the other one lacks, such as copies of v2 keys.
    #[serde(default)]
    pub is_partial: bool,
    /// Whether the same changes have different revisions in the two clusters.
    #[serde(default)]
    pub is_renumbered: bool,
    /// Counts the transactions of a run. A late one must not mistake another for its predecessor.
    #[serde(default)]
    pub sequence: u64,
    /// The result of [`Stored::cutover_revision`] for the position that a later run has replaced.
    /// Only 0.10.0 and earlier releases store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cutover_at: Option<i64>,
    /// The [`checksum`] of the put that follows, if that has no room for a position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announced: Option<u32>,
    /// The phase of the run that has stored the position.
    #[serde(default)]
    pub phase: Phase,
    /// The ID of this cluster, in a position that holds whichever the other cluster is.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub at: String,
}

impl Position {
    /// Whether the position was stored in the cluster that clients were using.
    pub fn is_at_active(&self) -> bool {
        self.phase == Phase::Switched || self.cutover_at.is_some()
    }

    /// Parses a stored position. Anything else yields one that refers to no cluster.
    pub fn parse(value: &[u8]) -> Position {
        serde_json::from_slice(value).unwrap_or_default()
    }

    pub fn store(&self) -> Operation {
        let value = serde_json::to_vec(self).expect("a position is plain data");
        Operation::set(POSITION_KEY, Some((value.into(), 0)))
    }
}

/// A cluster's position and revision, read atomically.
pub struct Stored {
    /// The key, whose mod revision is 0 if it does not exist.
    pub entry: Entry,
    pub position: Position,
    pub revision: i64,
}

impl Stored {
    pub async fn read(cluster: &impl Cluster) -> Result<Stored, Error> {
        let (entry, revision) = cluster.get(POSITION_KEY, 0).await?;
        let entry = entry.unwrap_or(Entry { key: POSITION_KEY, ..Entry::default() });
        Ok(Stored { position: Position::parse(&entry.value), entry, revision })
    }

    /// Returns the local revision at which clients moved to this cluster, or 0 if that is unknown.
    pub fn cutover_revision(&self) -> i64 {
        let checked_until = if self.position.expected_at == 0 { 0 } else { self.checked_until() };
        self.position.cutover_at.unwrap_or(checked_until)
    }

    /// Returns the last local revision that has been checked for client writes.
    pub fn checked_until(&self) -> i64 {
        match (self.position.expected_at, self.entry.mod_revision) {
            // Version 0.2.0 stores 0 during a copy.
            (0, _) => self.revision,
            (expected_at, written_at) if expected_at == written_at => written_at,
            (expected_at, _) => expected_at - 1,
        }
    }
}

/// How far the migration has come.
#[derive(Clone, Debug, Default)]
pub struct Cursor {
    /// The position key as last read or written. Every write to the target is conditional on it,
    /// so changes are neither duplicated nor skipped, even if an earlier request arrives late.
    pub guard: Entry,
    /// The source revision up to which the target has all changes, or 0 if it needs a copy.
    pub revision: i64,
    /// The last target revision that has been checked for client writes.
    pub checked_until: i64,
    /// The latest known revision of the target.
    pub target_revision: i64,
    pub is_partial: bool,
    pub is_renumbered: bool,
}

impl Cursor {
    /// Advances to `revision` of the source, assuming that this takes the target's next revision.
    /// Returns the operation that stores the new position, whose other fields are those of `base`.
    pub fn advance(&mut self, revision: i64, base: Position) -> Operation {
        let expected_at = self.checked_until + 1;
        self.add_own_revisions(1, self.target_revision + 1);
        self.revision = revision;
        // The record of a cutover follows all of the source's revisions, so it displaces none.
        self.is_renumbered |= revision != self.target_revision && base.phase != Phase::Switched;
        let position = Position {
            revision,
            expected_at,
            is_partial: self.is_partial || self.checked_until < self.target_revision,
            is_renumbered: self.is_renumbered,
            ..base
        };
        let store = position.store();
        self.guard.value = store.content.clone().unwrap_or_default().0;
        self.guard.mod_revision = self.target_revision;
        store
    }

    /// Corrects the assumption of [`Cursor::advance`] if others have written in between.
    pub fn confirm(&mut self, written_at: i64) {
        if written_at != self.target_revision {
            self.checked_until = self.checked_until.min(self.target_revision - 1);
            (self.target_revision, self.guard.mod_revision) = (written_at, written_at);
            self.is_renumbered = true;
        }
    }

    /// Records that the migration has made `count` revisions, of which `last` is the latest.
    pub fn add_own_revisions(&mut self, count: i64, last: i64) {
        if self.checked_until + count == last {
            self.checked_until = last;
        }
        self.target_revision = last;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_of_released_versions_are_read_and_written() {
        let released = r#"{"from":"a1","revision":7,"expected_at":9,"run":2,"is_partial":false,"is_renumbered":true}"#;
        let position = Position::parse(released.as_bytes());
        let stored = released.replace('}', r#","sequence":0,"phase":"copying"}"#);
        assert_eq!(position.store().content, Some((stored.into(), 0)));
        let announced = Some(checksum(b"1234", &Some(("56789".into(), 7))));
        let stored =
            released.replace('}', r#","sequence":0,"announced":3808858755,"phase":"copying"}"#);
        assert_eq!(
            Position { announced, ..position.clone() }.store().content,
            Some((stored.into(), 0))
        );
        let oldest = Position::parse(br#"{"from":"a1","revision":7,"expected_at":9,"run":2}"#);
        assert_eq!(oldest, Position { is_renumbered: false, ..position.clone() });
        for (expected_at, written_at, checked_until) in [(9, 9, 9), (9, 11, 8), (0, 11, 20)] {
            let entry = Entry { mod_revision: written_at, ..Entry::default() };
            let position = Position { expected_at, ..position.clone() };
            let stored = Stored { entry, position, revision: 20 };
            assert_eq!(stored.checked_until(), checked_until);
            assert_eq!(stored.cutover_revision() == 0, expected_at == 0);
        }
    }
}
