//! Decides where a partial replay of a member's log stops, and counts the entries after that.

use std::{collections::BTreeMap, fmt};

use super::{mvcc::State, snapshot::SnapshotMeta};
use crate::{
    command::{Command, Proposal, UnsupportedCommand},
    types::{Index, Revision},
};

/// The point at which a partial replay stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayLimit {
    /// At this revision, before the first entry that could create another one. That entry is not
    /// tried, because applying it may crash the process.
    Revision(Revision),
    /// Before the entry with this index.
    BeforeIndex(Index),
    /// After the last entry of the log.
    End,
}

impl fmt::Display for ReplayLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReplayLimit::Revision(revision) => write!(f, "revision {revision}"),
            ReplayLimit::BeforeIndex(index) => write!(f, "the state before index {index}"),
            ReplayLimit::End => f.write_str("the end of its log"),
        }
    }
}

/// Selects the snapshot and the entries of a partial replay.
#[derive(Debug)]
pub(super) struct Cutoff {
    limit: ReplayLimit,
    /// The oldest snapshot that is past the limit.
    pub later_snapshot: Option<(Index, Revision)>,
    /// The revision before the last accepted entry.
    pub previous_revision: Revision,
    /// The number of entries past the limit, by kind.
    pub left_out: BTreeMap<&'static str, u64>,
}

impl Cutoff {
    pub fn new(limit: ReplayLimit) -> Cutoff {
        let (previous_revision, left_out) = (Revision(0), BTreeMap::new());
        Cutoff { limit, later_snapshot: None, previous_revision, left_out }
    }

    /// Returns whether the replay may start from a snapshot. Snapshots must come newest first.
    pub fn accept_snapshot(&mut self, meta: &SnapshotMeta) -> bool {
        let is_within = match self.limit {
            ReplayLimit::Revision(revision) => meta.revision <= revision,
            ReplayLimit::BeforeIndex(index) => meta.index < index,
            ReplayLimit::End => true,
        };
        if !is_within {
            self.later_snapshot = Some((meta.index, meta.revision));
        }
        is_within
    }

    /// Returns whether to apply the next entry to `state`. Once false, the result stays false.
    pub fn accept_entry(
        &mut self,
        state: &State,
        proposal: &Result<Option<Proposal>, UnsupportedCommand>,
    ) -> bool {
        let (kind, keeps_revision) = match proposal {
            Ok(Some(Proposal { command, .. })) => (command.kind(), command.keeps_revision()),
            Ok(None) => (Command::EMPTY_KIND, true),
            Err(_) => ("unsupported command", false),
        };
        let is_within = self.left_out.is_empty()
            && match self.limit {
                ReplayLimit::Revision(revision) => {
                    state.revision < revision || (state.revision == revision && keeps_revision)
                }
                ReplayLimit::BeforeIndex(index) => state.applied_index.next() < index,
                ReplayLimit::End => true,
            };
        if is_within {
            self.previous_revision = state.revision;
        } else {
            *self.left_out.entry(kind).or_default() += 1;
        }
        is_within
    }
}
