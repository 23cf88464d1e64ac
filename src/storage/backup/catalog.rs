//! Determines from file names alone which files are needed to reach a restore point.

use std::{collections::BTreeMap, fmt};

use super::{BackupError, FileName};
use crate::types::{ClusterId, Index, Revision, UnixNanos};

/// The point in a cluster's history to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePoint {
    /// The latest state in the backup.
    Latest,
    /// The state at a revision.
    Revision(Revision),
    /// The state at a point in time: all changes up to then, according to the clocks of the members
    /// that proposed them.
    Time(UnixNanos),
}

impl fmt::Display for RestorePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestorePoint::Latest => f.write_str("the latest restore point"),
            RestorePoint::Revision(revision) => write!(f, "revision {revision}"),
            RestorePoint::Time(time) => f.write_str(&format_time(*time)),
        }
    }
}

/// The backup files of one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// The full backups, each with the log files that follow it, oldest first.
    pub chains: Vec<Chain>,
    /// All files, sorted.
    pub files: Vec<FileName>,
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
    /// later, so the chain's final state also applies to all later times.
    fn reaches(&self, point: RestorePoint, is_newest: bool) -> bool {
        match point {
            RestorePoint::Latest => is_newest,
            RestorePoint::Revision(revision) => {
                (self.full.revision..=self.end().revision).contains(&revision)
            }
            RestorePoint::Time(time) => {
                self.full.time <= time && (is_newest || time <= self.end().time)
            }
        }
    }
}

impl Catalog {
    /// Groups backup files by cluster. Ignores names that are not backup files.
    pub fn by_cluster(names: impl IntoIterator<Item = String>) -> BTreeMap<ClusterId, Catalog> {
        let mut files: BTreeMap<ClusterId, Vec<FileName>> = BTreeMap::new();
        for name in names.into_iter().filter_map(|name| FileName::parse(&name)) {
            files.entry(name.cluster).or_default().push(name);
        }
        files.into_iter().map(|(cluster, files)| (cluster, Catalog::new(files))).collect()
    }

    /// Builds the chains from the files of one cluster.
    pub fn new(mut files: Vec<FileName>) -> Catalog {
        files.sort_unstable();
        let mut logs: Vec<&FileName> = files.iter().filter(|name| !name.is_full()).collect();
        logs.sort_by_key(|name| name.first);
        let fulls = files.iter().filter(|name| name.is_full());
        let chains = fulls.map(|full| Chain { full: *full, logs: logs_after(&logs, full) });
        Catalog { chains: chains.collect(), files }
    }

    /// Returns the chains that cover `point`, starting with the cheapest to restore.
    pub fn chains_to(&self, point: RestorePoint) -> impl Iterator<Item = &Chain> {
        let newest = self.chains.last().map(|chain| chain.end().position());
        let chains = self.chains.iter().rev();
        chains.filter(move |chain| chain.reaches(point, Some(chain.end().position()) == newest))
    }

    /// Returns the chain from which `point` is cheapest to restore.
    pub fn find(&self, point: RestorePoint) -> Result<&Chain, BackupError> {
        // Times are displayed in whole seconds, and the time displayed for a full backup must
        // select it.
        let has_displayed_time = |chain: &&Chain| match point {
            RestorePoint::Time(time) => format_time(time) == format_time(chain.full.time),
            _ => false,
        };
        let found =
            self.chains_to(point).next().or_else(|| self.chains.iter().find(has_displayed_time));
        found.ok_or_else(|| {
            if self.chains.is_empty() {
                BackupError::Missing(String::new())
            } else {
                BackupError::OutOfRange { point: point.to_string(), ranges: self.ranges(point) }
            }
        })
    }

    /// Fails if there are log files beyond the latest restore point.
    pub fn check_complete(&self) -> Result<(), BackupError> {
        let restorable = self.find(RestorePoint::Latest)?.end();
        match self.files.last().filter(|last| last.position() > restorable.position()) {
            Some(last) => Err(BackupError::Incomplete(last.revision)),
            None => Ok(()),
        }
    }

    /// Describes the restorable ranges, as times or revisions to match `point`.
    fn ranges(&self, point: RestorePoint) -> String {
        let describe = |name: &FileName| match point {
            RestorePoint::Time(_) => format_time(name.time),
            _ => name.revision.to_string(),
        };
        let mut ranges: Vec<String> = Vec::new();
        let mut end = (0, Index(0));
        for chain in &self.chains {
            // A chain that the previous one already reaches adds nothing.
            if chain.full.position() > end {
                ranges.push(format!("{} to {}", describe(&chain.full), describe(chain.end())));
            }
            end = end.max(chain.end().position());
        }
        ranges.join(", ")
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

/// Formats a time in UTC, in whole seconds.
pub fn format_time(time: UnixNanos) -> String {
    let time = i64::try_from(time.0).unwrap_or(i64::MAX);
    let time = jiff::Timestamp::from_nanosecond(time.into()).unwrap_or_default();
    time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Term;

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

    fn catalog(text: &str) -> Catalog {
        Catalog::new(text.split_whitespace().map(file).collect())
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
        let catalog = Catalog::new(vec![backup, file("20")]);
        assert_eq!(
            catalog.find(RestorePoint::Time(UnixNanos(3_000_000_000))).unwrap().full,
            backup
        );
        assert!(catalog.find(RestorePoint::Time(UnixNanos(2_999_000_000))).is_err());
    }

    #[test]
    fn restore_uses_the_latest_preceding_full_backup() {
        let catalog = catalog("3 4-6 6 7-9 20 21-30");
        let find = |point| catalog.find(point).map(|chain| chain.full.last.0);
        let seconds = |seconds: u64| RestorePoint::Time(UnixNanos(seconds * 1_000_000_000));
        assert_eq!(find(RestorePoint::Latest).unwrap(), 20);
        for (number, expected) in [(3, 3), (5, 3), (6, 6), (9, 6), (20, 20), (30, 20)] {
            assert_eq!(find(RestorePoint::Revision(Revision(number))).unwrap(), expected);
            assert_eq!(find(seconds(number)).unwrap(), expected);
        }
        let error = find(RestorePoint::Revision(Revision(12))).unwrap_err().to_string();
        assert_eq!(error, "revision 12 is outside the backup's range (3 to 9, 20 to 30)");
        assert_eq!(find(seconds(1000)).unwrap(), 20, "nothing has changed since");
        let error = find(seconds(12)).unwrap_err().to_string();
        assert!(error.starts_with("1970-01-01T00:00:12Z is outside"), "{error}");
        assert!(error.ends_with("1970-01-01T00:00:20Z to 1970-01-01T00:00:30Z)"), "{error}");
        assert!(matches!(
            Catalog::default().find(RestorePoint::Latest),
            Err(BackupError::Missing(_))
        ));
    }
}
