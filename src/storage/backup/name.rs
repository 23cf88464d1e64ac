//! Backup file names.

use crate::{
    storage::snapshot::SnapshotName,
    types::{ClusterId, DirectoryId, Index, MemberId, Revision, Term, UnixNanos},
};

const NANOS_PER_MILLI: u64 = 1_000_000;

/// The name of a backup file, which describes its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileName {
    /// Cluster ID; prefixes backup file names.
    pub cluster: ClusterId,
    /// Only files of the same generation form a chain. A new generation starts when the backup no
    /// longer matches the cluster, for example after a start from older data, when the same indexes
    /// hold different entries.
    pub generation: u64,
    /// The last log entry that the file covers.
    pub last: Index,
    /// The first entry of a log file. `None` for a full backup.
    pub first: Option<Index>,
    /// The term of the last entry.
    pub term: Term,
    /// The revision after the last entry.
    pub revision: Revision,
    /// When the file was created, in whole milliseconds. All changes up to then are in this file or
    /// earlier ones.
    pub time: UnixNanos,
}

/// An entry in the archived log. Unlike a revision or a time, it identifies exactly one state.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct LogPosition {
    /// See [`FileName::generation`].
    pub generation: u64,
    /// The index of the entry.
    pub index: Index,
}

impl LogPosition {
    /// Parses `INDEX` or `INDEX-GENERATION`, both in decimal.
    pub fn parse(text: &str) -> Option<LogPosition> {
        let (index, generation) = text.trim().split_once('-').unwrap_or((text.trim(), "0"));
        let (index, generation) = (Index(index.parse().ok()?), generation.parse().ok()?);
        Some(LogPosition { generation, index })
    }
}

impl std::fmt::Display for LogPosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.generation {
            0 => write!(f, "{}", self.index),
            generation => write!(f, "{}-{generation}", self.index),
        }
    }
}

impl FileName {
    /// Parses a name as written by [`Display`](std::fmt::Display). Returns `None` for any other
    /// name.
    pub fn parse(text: &str) -> Option<FileName> {
        let (cluster, file) = text.split_once('/')?;
        let (parts, is_full) = match file.strip_suffix(".full") {
            Some(parts) => (parts, true),
            None => (file.strip_suffix(".log")?, false),
        };
        let hex = |text: &str| u64::from_str_radix(text, 16).ok();
        let mut parts = parts.split('-');
        let last = Index(hex(parts.next()?)?);
        let first = if is_full { None } else { Some(Index(hex(parts.next()?)?)) };
        let name = FileName {
            cluster: ClusterId(hex(cluster)?),
            last,
            first,
            term: Term(hex(parts.next()?)?),
            revision: Revision(parts.next()?.parse().ok()?),
            time: UnixNanos(parts.next()?.parse::<u64>().ok()?.checked_mul(NANOS_PER_MILLI)?),
            generation: parts.next().map_or(Some(0), |text| text.parse().ok())?,
        };
        (name.to_string() == text).then_some(name)
    }

    /// Truncates the time to whole milliseconds, the precision of the textual name.
    #[must_use]
    pub fn rounded(self) -> FileName {
        FileName { time: UnixNanos(self.time.0 / NANOS_PER_MILLI * NANOS_PER_MILLI), ..self }
    }

    /// Returns whether the file is a full backup.
    pub fn is_full(&self) -> bool {
        self.first.is_none()
    }

    /// Returns the position of the last entry, which determines the order of files.
    pub fn position(&self) -> LogPosition {
        LogPosition { generation: self.generation, index: self.last }
    }

    /// Returns the name of the empty marker file that records that this full backup was verified.
    pub fn verified_marker(&self) -> String {
        format!("{self}.verified")
    }

    /// Returns the name of the empty marker file that records the size of this file as stored.
    pub fn size_marker(&self, bytes: u64) -> String {
        format!("{self}.size-{bytes}")
    }

    /// Returns the file that a name refers to, which may be the name of one of its markers.
    pub fn of_marker(name: &str) -> Option<FileName> {
        FileName::parse(name).or_else(|| FileName::parse(name.rsplit_once('.')?.0))
    }

    /// Returns the name of the empty marker file that records that a cluster with a different
    /// history tried to continue the backup after this file.
    pub fn conflict_marker(&self) -> String {
        format!("{self}.conflict")
    }

    /// Returns the name of the empty marker file that records that this full backup belongs to a
    /// history whose roster has this entry.
    pub fn history_marker(&self, (member, directory): (MemberId, DirectoryId)) -> String {
        format!("{self}.history-{member:x}-{:x}", directory.0)
    }

    /// Parses a name as written by [`FileName::history_marker`]. Returns `None` for any other name.
    pub fn parse_history_marker(name: &str) -> Option<(FileName, (MemberId, DirectoryId))> {
        let (file, entry) = name.rsplit_once(".history-")?;
        let (member, directory) = entry.split_once('-')?;
        let hex = |text| u64::from_str_radix(text, 16).ok();
        Some((FileName::parse(file)?, (MemberId(hex(member)?), DirectoryId(hex(directory)?))))
    }

    /// Returns the name of the snapshot inside a full backup.
    pub fn snapshot(&self) -> SnapshotName {
        SnapshotName { index: self.last, term: self.term }
    }
}

impl std::fmt::Display for FileName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}/{:016x}-", self.cluster, self.last.0)?;
        if let Some(first) = self.first {
            write!(f, "{:016x}-", first.0)?;
        }
        let (term, revision, millis) = (self.term.0, self.revision, self.time.0 / NANOS_PER_MILLI);
        write!(f, "{term:x}-{revision}-{millis}")?;
        if self.generation > 0 {
            write!(f, "-{}", self.generation)?;
        }
        f.write_str(if self.is_full() { ".full" } else { ".log" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_round_trip() {
        for (text, generation) in [("41", 0), ("41-2", 2)] {
            let position = LogPosition { generation, index: Index(41) };
            assert_eq!(LogPosition::parse(text), Some(position));
            assert_eq!(position.to_string(), text);
        }
        assert_eq!(["", "-1", "41-", "x"].map(LogPosition::parse), [None; 4]);
    }

    #[test]
    fn the_history_marker_is_stable() {
        const GOLDEN: &str = "00000000000000ab/000000000000001f-a-12-5-2.full.history-8e9e-c0ffee";
        let (full, entry) = FileName::parse_history_marker(GOLDEN).unwrap();
        assert_eq!(entry, (MemberId(0x8e9e), DirectoryId(0xc0_ffee)));
        assert_eq!(full.history_marker(entry), GOLDEN);
        assert_eq!(FileName::of_marker(GOLDEN), Some(full));
        assert_eq!(FileName::parse_history_marker(&full.verified_marker()), None);
    }

    #[test]
    fn names_round_trip() {
        let full = FileName {
            cluster: ClusterId(0xab),
            generation: 0,
            last: Index(0x1f),
            first: None,
            term: Term(10),
            revision: Revision(12),
            time: UnixNanos(1_766_000_000_123_000_000),
        };
        let log = FileName { first: Some(Index(3)), ..full };
        for (name, text) in [
            (full, "00000000000000ab/000000000000001f-a-12-1766000000123.full"),
            (
                FileName { generation: 2, ..full },
                "00000000000000ab/000000000000001f-a-12-1766000000123-2.full",
            ),
            (log, "00000000000000ab/000000000000001f-0000000000000003-a-12-1766000000123.log"),
        ] {
            assert_eq!(name.to_string(), text);
            assert_eq!(FileName::parse(text), Some(name));
            for wrong in [&text[1..], &text[..text.len() - 1], &text.to_uppercase(), ""] {
                assert_eq!(FileName::parse(wrong), None, "{wrong}");
            }
        }
    }
}
