//! Determines from file names alone which files are needed to reach a restore point.

use super::{BackupError, FileName, LogPosition};
use crate::types::{Revision, UnixNanos};

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// The point in a cluster's history to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum RestorePoint {
    /// The latest state in the backup.
    Latest,
    /// The last state with a revision, which includes any later changes to users, roles and leases.
    Revision(Revision),
    /// The state at a point in time: all changes up to then, according to the clocks of the members
    /// that proposed them.
    Time(UnixNanos),
    /// The state after an entry.
    Position(LogPosition),
}

/// Why the state that a backup can restore may be earlier than the requested one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortfall {
    /// Changes up to this file were written, but a missing file makes them unusable.
    Gap(FileName),
    /// The requested time is after the end of the backup, which may lack changes made in between.
    AfterEnd,
}

/// The backup files of one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupCatalog {
    /// The full backups, each with the log files that follow it, oldest first.
    pub chains: Vec<Chain>,
    /// All files, sorted.
    pub files: Vec<FileName>,
    /// The last file that is known to have been written, even if it is missing.
    pub last_written: Option<FileName>,
}

/// A full backup and the contiguous log that follows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    /// The full backup.
    pub full: FileName,
    /// The log files, in order. They may overlap.
    pub logs: Vec<FileName>,
}

impl Chain {
    /// Returns the last file.
    pub fn end(&self) -> &FileName {
        self.logs.last().unwrap_or(&self.full)
    }

    /// Returns whether this chain can rebuild the state of a later full backup.
    pub fn leads_to(&self, backup: &FileName) -> bool {
        self.full < *backup && backup.position() <= self.end().position()
    }

    /// Returns whether this chain covers `point`. If `is_newest` is set, the backup has nothing
    /// later to restore, so the chain's final state is the closest one to all later times.
    fn reaches(&self, point: RestorePoint, is_newest: bool) -> bool {
        match point {
            RestorePoint::Latest => is_newest,
            RestorePoint::Revision(revision) => {
                (self.full.revision..=self.end().revision).contains(&revision)
            }
            RestorePoint::Time(time) => {
                self.full.time <= time && (is_newest || time <= self.end().time)
            }
            RestorePoint::Position(position) => {
                (self.full.position()..=self.end().position()).contains(&position)
            }
        }
    }
}

impl BackupCatalog {
    /// Builds the chains from the files of one cluster.
    pub fn new(mut files: Vec<FileName>) -> BackupCatalog {
        files.sort_unstable();
        let mut logs: Vec<&FileName> = files.iter().filter(|name| !name.is_full()).collect();
        logs.sort_by_key(|name| name.first);
        let fulls = files.iter().filter(|name| name.is_full());
        let chains = fulls.map(|full| Chain { full: *full, logs: logs_after(&logs, full) });
        BackupCatalog { chains: chains.collect(), last_written: files.last().copied(), files }
    }

    /// Returns the chains that cover `point`, starting with the cheapest to restore.
    pub fn chains_to(&self, point: RestorePoint) -> impl Iterator<Item = &Chain> {
        let newest = self.chains.last().map(|chain| chain.end().position());
        let chains = self.chains.iter().rev();
        chains.filter(move |chain| chain.reaches(point, Some(chain.end().position()) == newest))
    }

    /// Resolves a restore point. Returns the chain from which it is cheapest to restore, and the
    /// reason if that chain may end before the point.
    pub fn resolve(&self, point: RestorePoint) -> Result<(&Chain, Option<Shortfall>), BackupError> {
        if self.chains.is_empty() {
            return Err(BackupError::Missing(String::new()));
        }
        // Times are displayed in whole seconds, and the time displayed for a full backup must
        // select it.
        let has_displayed_time = |chain: &&Chain| {
            let second = chain.full.time.0 / NANOS_PER_SECOND;
            matches!(point, RestorePoint::Time(time) if time.0 / NANOS_PER_SECOND == second)
        };
        let found =
            self.chains_to(point).next().or_else(|| self.chains.iter().find(has_displayed_time));
        let chain = found.ok_or(BackupError::OutOfRange)?;
        let end = chain.end();
        let gap = self.last_written.filter(|last| last.position() > end.position());
        let shortfall = match point {
            RestorePoint::Latest => gap.map(Shortfall::Gap),
            RestorePoint::Time(time) if time > end.time => {
                Some(gap.map_or(Shortfall::AfterEnd, Shortfall::Gap))
            }
            // The first missing entries may have changed users or leases, but no key.
            RestorePoint::Revision(revision) => {
                gap.filter(|_| end.revision == revision).map(Shortfall::Gap)
            }
            RestorePoint::Time(_) | RestorePoint::Position(_) => None,
        };
        Ok((chain, shortfall))
    }

    /// Returns the first and the last file of each range that can be restored without a gap.
    pub fn ranges(&self) -> Vec<(FileName, FileName)> {
        let mut ranges: Vec<(FileName, FileName)> = Vec::new();
        for chain in &self.chains {
            match ranges.last_mut() {
                Some((_, end)) if chain.full.position() <= end.position() => {
                    *end = *chain.end().max(end);
                }
                _ => ranges.push((chain.full, *chain.end())),
            }
        }
        ranges
    }
}

/// Returns the fewest log files that continue a full backup without a gap. `logs` must be sorted by
/// first entry.
fn logs_after(logs: &[&FileName], full: &FileName) -> Vec<FileName> {
    let (mut chain, mut end) = (Vec::new(), full.last);
    let mut rest = logs.iter().filter(|log| log.generation == full.generation).peekable();
    loop {
        let mut furthest: Option<&FileName> = None;
        while let Some(next) = rest.next_if(|next| next.first <= Some(end.next())) {
            if next.last > furthest.map_or(end, |furthest| furthest.last) {
                furthest = Some(next);
            }
        }
        let Some(next) = furthest else { return chain };
        end = next.last;
        chain.push(*next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ClusterId, Index, Term};

    /// Builds a file name: `3` is a full backup at index 3, `4-6` a log file. The revision and the
    /// time in seconds equal the last index.
    fn file(text: &str) -> FileName {
        let (first, last) = match text.split_once('-') {
            Some((first, last)) => (Some(Index(first.parse().unwrap())), last),
            None => (None, text),
        };
        let last: u64 = last.parse().unwrap();
        FileName {
            cluster: ClusterId(1),
            generation: 0,
            last: Index(last),
            first,
            term: Term(1),
            revision: Revision(last),
            time: UnixNanos(last * 1_000_000_000),
        }
    }

    fn catalog(text: &str) -> BackupCatalog {
        BackupCatalog::new(text.split_whitespace().map(file).collect())
    }

    #[test]
    fn chain_ends_at_the_first_gap() {
        for (files, expected) in [
            ("", vec![]),
            ("4-6", vec![]),
            ("3", vec!["3:"]),
            ("3 4-6 7-9 11-12", vec!["3: 4-6 7-9"]),
            ("7-9 4-6 3", vec!["3: 4-6 7-9"]),
            // Two members archived the same entries.
            ("3 4-6 4-8 7-9 9-12", vec!["3: 4-8 9-12"]),
            ("3 2-6 5-5 6-7", vec!["3: 2-6 6-7"]),
            ("3 4-6 6 7-9", vec!["3: 4-6 7-9", "6: 7-9"]),
            ("3 5-6 6 7-9", vec!["3:", "6: 7-9"]),
        ] {
            let chains = catalog(files).chains;
            let shown = chains.iter().map(|chain| {
                let logs =
                    chain.logs.iter().map(|log| format!(" {}-{}", log.first.unwrap(), log.last));
                format!("{}:{}", chain.full.last, logs.collect::<String>())
            });
            assert_eq!(shown.collect::<Vec<_>>(), expected, "{files}");
        }
    }

    #[test]
    fn full_backup_is_found_by_its_displayed_time() {
        let backup = FileName { time: UnixNanos(3_500_000_000), ..file("3") };
        let catalog = BackupCatalog::new(vec![backup, file("20")]);
        let resolve = |nanos| catalog.resolve(RestorePoint::Time(UnixNanos(nanos)));
        assert_eq!(resolve(3_000_000_000).unwrap().0.full, backup);
        assert!(resolve(2_999_000_000).is_err());
    }

    #[test]
    fn restore_points_resolve_to_a_chain_and_a_shortfall() {
        let revision = |number| RestorePoint::Revision(Revision(number));
        let seconds = |seconds: u64| RestorePoint::Time(UnixNanos(seconds * NANOS_PER_SECOND));
        let position = |generation, index| {
            RestorePoint::Position(LogPosition { generation, index: Index(index) })
        };
        let (whole, holed) = ("3 4-6 6 7-9 20 21-30", "3 4-6 8-9");
        let gap = Some(Shortfall::Gap(file("8-9")));
        for (files, point, expected) in [
            (whole, RestorePoint::Latest, Some((20, None))),
            (whole, revision(2), None),
            (whole, revision(5), Some((3, None))),
            (whole, revision(6), Some((6, None))),
            (whole, revision(12), None),
            (whole, revision(30), Some((20, None))),
            (whole, revision(31), None),
            (whole, position(0, 5), Some((3, None))),
            (whole, position(0, 12), None),
            (whole, position(1, 5), None),
            (whole, seconds(2), None),
            (whole, seconds(5), Some((3, None))),
            (whole, seconds(9), Some((6, None))),
            (whole, seconds(12), None),
            (whole, seconds(30), Some((20, None))),
            (whole, seconds(31), Some((20, Some(Shortfall::AfterEnd)))),
            (holed, RestorePoint::Latest, Some((3, gap))),
            (holed, revision(5), Some((3, None))),
            (holed, revision(6), Some((3, gap))),
            (holed, revision(9), None),
            (holed, seconds(6), Some((3, None))),
            (holed, seconds(7), Some((3, gap))),
            (holed, seconds(1000), Some((3, gap))),
            ("", RestorePoint::Latest, None),
        ] {
            let catalog = catalog(files);
            let resolved = catalog.resolve(point).ok();
            let resolved = resolved.map(|(chain, shortfall)| (chain.full.last.0, shortfall));
            assert_eq!(resolved, expected, "{point:?} in {files}");
        }
        assert_eq!(
            catalog(whole).ranges(),
            [(file("3"), file("7-9")), (file("20"), file("21-30"))]
        );
    }
}
