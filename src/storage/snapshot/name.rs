//! Snapshot file names.

use std::path::{Path, PathBuf};

use crate::types::{Index, Term};

const SUFFIX: &str = ".snap";
pub(super) const TEMPORARY_SUFFIX: &str = ".snap.tmp";

/// The name of a snapshot file. Names sort from oldest to newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotName {
    /// The index of the last entry in the snapshot.
    pub index: Index,
    pub term: Term,
}

impl SnapshotName {
    /// Parses a file name. Returns `None` if it is not a snapshot name.
    pub fn parse(name: &str) -> Option<SnapshotName> {
        let (term, index) = name.strip_suffix(SUFFIX)?.split_once('-')?;
        let parsed = SnapshotName {
            index: Index(u64::from_str_radix(index, 16).ok()?),
            term: Term(u64::from_str_radix(term, 16).ok()?),
        };
        (parsed.file_name() == name).then_some(parsed)
    }

    pub fn file_name(self) -> String {
        format!("{:016x}-{:016x}{SUFFIX}", self.term.0, self.index.0)
    }

    pub fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.file_name())
    }

    pub(super) fn temporary_path(self, dir: &Path) -> PathBuf {
        dir.join(format!("{:016x}-{:016x}{TEMPORARY_SUFFIX}", self.term.0, self.index.0))
    }

    /// Returns the temporary path of a received snapshot. It differs from the writer's temporary
    /// path, because a member may receive a snapshot while it is writing the same one.
    pub(super) fn received_path(self, dir: &Path) -> PathBuf {
        dir.join(format!("{:016x}-{:016x}.received{TEMPORARY_SUFFIX}", self.term.0, self.index.0))
    }
}
