//! Encodes and decodes the tracked prefixes and their changes, which record formats 3 and 4 have.

use std::{ops::Bound, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{CodecError, ErasedSerialize, InlineKey, KEPT_CHANGE, Loader, TRACKING};
use crate::{
    storage::mvcc::{
        State,
        kept::{After, Before, ChangeId, KeptChange, KeptVersions, Stamp, TrackedPrefix},
    },
    types::{Revision, UnixNanos},
};

#[derive(Serialize, Deserialize)]
struct TrackingWire {
    kind: u8,
    bytes_max: u64,
    purged_at: Revision,
    prefixes: Vec<TrackedPrefix>,
    /// Only record format 4 has this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    discards_from_largest: bool,
}

#[derive(Serialize, Deserialize)]
struct KeptChangeWire<'a> {
    kind: u8,
    id: ChangeId,
    time: UnixNanos,
    user: Option<&'a str>,
    #[serde(with = "serde_bytes")]
    key: &'a [u8],
    previous: Stamp,
    before: BeforeWire<'a>,
    after: AfterWire<'a>,
}

#[derive(Serialize, Deserialize)]
enum BeforeWire<'a> {
    Absent,
    Value(#[serde(borrow)] InlineKey<'a>),
    Expiring,
    Erased,
}

#[derive(Serialize, Deserialize)]
enum AfterWire<'a> {
    Deleted,
    Permanent(Revision, u64),
    Expiring(#[serde(borrow)] InlineKey<'a>),
}

/// Writes the records. Returns the number of changes for the tail, or `None` if nothing was ever
/// tracked.
pub(super) fn encode<E>(
    state: &State,
    put: &mut impl FnMut(&dyn ErasedSerialize) -> Result<(), E>,
) -> Result<Option<u64>, E> {
    let Some(kept) = state.kept() else { return Ok(None) };
    put(&TrackingWire {
        kind: TRACKING,
        bytes_max: kept.bytes_max,
        purged_at: kept.purged_at,
        prefixes: kept.prefixes().to_vec(),
        discards_from_largest: kept.discards_from_largest,
    })?;
    for change in kept.changes(Bound::Unbounded) {
        put(&KeptChangeWire {
            kind: KEPT_CHANGE,
            id: change.id,
            time: change.time,
            user: change.user.as_deref(),
            key: &change.key,
            previous: change.previous,
            before: match &change.before {
                Before::Absent => BeforeWire::Absent,
                Before::Value(record) => BeforeWire::Value(InlineKey::from_record(record)),
                Before::Expiring => BeforeWire::Expiring,
                Before::Erased => BeforeWire::Erased,
            },
            after: match change.after {
                After::Deleted => AfterWire::Deleted,
                After::Permanent { create_revision, version } => {
                    AfterWire::Permanent(create_revision, version)
                }
                After::Expiring(ref record) => AfterWire::Expiring(InlineKey::from_record(record)),
            },
        })?;
    }
    Ok(Some(kept.count() as u64))
}

impl Loader {
    /// Adds the record with the limit and the prefixes.
    pub(super) fn push_tracking(&mut self, bytes: &[u8]) -> Result<(), CodecError> {
        let TrackingWire { bytes_max, purged_at, prefixes, discards_from_largest, .. } =
            self.decode(bytes)?;
        if self.kept.is_some() || !prefixes.is_sorted_by(|a, b| a.prefix < b.prefix) {
            return Err(self.misplaced("is out of order"));
        }
        let kept = self.kept.insert(KeptVersions::new(bytes_max, purged_at, prefixes));
        kept.discards_from_largest = discards_from_largest;
        Ok(())
    }

    /// Adds the record of a kept change.
    pub(super) fn push_kept_change(&mut self, bytes: &[u8]) -> Result<(), CodecError> {
        let wire: KeptChangeWire<'_> = rmp_serde::from_slice(bytes)
            .map_err(|source| CodecError::Malformed { number: self.number, source })?;
        let (Some(head), Some(kept)) = (&self.head, &self.kept) else {
            return Err(self.misplaced("precedes the tracked prefixes"));
        };
        let newest = kept.changes(Bound::Unbounded).next_back();
        if newest.is_some_and(|it| it.id >= wire.id) || wire.id.revision > head.revision {
            return Err(self.misplaced("is out of order"));
        }
        let entry = kept.entry(wire.key);
        let same_user = newest.and_then(|it| it.user.clone()).filter(|it| Some(&**it) == wire.user);
        let change = KeptChange {
            id: wire.id,
            time: wire.time,
            user: same_user.or_else(|| wire.user.map(Arc::from)),
            key: entry.as_ref().map_or_else(|| wire.key.into(), |entry| Arc::clone(&entry.key)),
            previous: wire.previous,
            before: self.before(wire.id, &wire.before)?,
            after: match wire.after {
                AfterWire::Deleted => After::Deleted,
                AfterWire::Permanent(create_revision, version) => {
                    After::Permanent { create_revision, version }
                }
                AfterWire::Expiring(record) => After::Expiring(self.inline(&record)?),
            },
        };
        let shared = self.shared.as_deref().and_then(|state| state.kept()?.change(change.id));
        let shared = shared.filter(|shared| ***shared == change).cloned();
        let change = shared.unwrap_or_else(|| Arc::new(change));
        if let Some(kept) = &mut self.kept {
            kept.push(entry.as_ref().map_or(&[], |entry| &entry.ids), change, u64::MAX);
        }
        Ok(())
    }

    fn before(&self, id: ChangeId, wire: &BeforeWire<'_>) -> Result<Before, CodecError> {
        Ok(match wire {
            BeforeWire::Absent => Before::Absent,
            BeforeWire::Value(record) => {
                let record = self.inline(record)?;
                let in_history = self.change_in_history(id.revision, id.position);
                let shared =
                    in_history.and_then(|it| it.before.as_ref()).filter(|it| **it == record);
                Before::Value(shared.cloned().unwrap_or(record))
            }
            BeforeWire::Expiring => Before::Expiring,
            BeforeWire::Erased => Before::Erased,
        })
    }
}
