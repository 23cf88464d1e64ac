//! Decides which backup files are still needed.

use std::time::Duration;

use super::{BackupCatalog, FileName};
use crate::types::UnixNanos;

/// The retention policy, as set by `--backup-keep`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retention {
    /// How far back point-in-time recovery reaches.
    pub recovery_window: Duration,
    /// Pairs of an interval and a maximum age, in ascending order. Beyond the recovery window, one
    /// full backup per interval is kept until it reaches that age.
    pub full_backups: Vec<(Duration, Duration)>,
}

impl Retention {
    /// Returns the files that are no longer needed at `now`. The latest full backup and all later
    /// files are always kept.
    pub fn expired(&self, catalog: &BackupCatalog, now: UnixNanos) -> Vec<FileName> {
        let age = |name: &FileName| Duration::from_nanos(now.0.saturating_sub(name.time.0));
        let fulls = || catalog.chains.iter().map(|chain| &chain.full);
        // The full backup that precedes the start of the recovery window.
        let start = fulls().rev().find(|full| age(full) >= self.recovery_window).or(fulls().next());
        let Some(start) = start else { return Vec::new() };
        let newest = fulls().next_back();
        let mut kept: Vec<&FileName> = Vec::new();
        for (interval, age_max) in &self.full_backups {
            let mut last_interval = None;
            for full in fulls().filter(|full| age(full) <= *age_max) {
                let number = full.time.0 / interval.as_nanos().max(1) as u64;
                if last_interval.replace(number) != Some(number) {
                    kept.push(full);
                }
            }
        }
        let is_needed = |name: &FileName| {
            name.position() > start.position()
                || name == start
                || Some(name) == newest
                || kept.contains(&name)
        };
        catalog.files.iter().filter(|name| !is_needed(name)).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ClusterId, Index, Revision, Term};

    const HOUR: u64 = 3_600_000_000_000;

    fn file(hour: u64, is_full: bool) -> FileName {
        FileName {
            cluster: ClusterId(1),
            generation: 0,
            last: Index(hour * 10),
            first: (!is_full).then(|| Index(hour.saturating_sub(1) * 10 + 1)),
            term: Term(1),
            revision: Revision(hour),
            time: UnixNanos(hour * HOUR),
        }
    }

    #[test]
    fn recovery_window_and_periodic_full_backups_are_kept() {
        let hours = Duration::from_hours;
        let retention =
            Retention { recovery_window: hours(6), full_backups: vec![(hours(12), hours(48))] };
        // A full backup every 4 hours, and a log file every hour.
        let files: Vec<FileName> = (1..=60)
            .flat_map(|hour| [Some(file(hour, false)), (hour % 4 == 0).then(|| file(hour, true))])
            .flatten()
            .collect();
        let catalog = BackupCatalog::new(files.clone());
        let expired = retention.expired(&catalog, UnixNanos(60 * HOUR));
        let kept: Vec<&FileName> = files.iter().filter(|name| !expired.contains(name)).collect();
        let fulls = kept.iter().filter(|name| name.is_full()).map(|name| name.revision.0);
        assert_eq!(fulls.collect::<Vec<_>>(), [12, 24, 36, 48, 52, 56, 60]);
        let logs = kept.iter().filter(|name| !name.is_full()).map(|name| name.revision.0);
        assert_eq!(logs.collect::<Vec<_>>(), (53..=60).collect::<Vec<_>>());
    }

    #[test]
    fn latest_full_backup_is_kept_regardless_of_age() {
        let retention =
            Retention { recovery_window: Duration::from_hours(1), full_backups: Vec::new() };
        let catalog = BackupCatalog::new(vec![file(1, true), file(2, true), file(3, false)]);
        let expired = retention.expired(&catalog, UnixNanos(1000 * HOUR));
        assert_eq!(expired, [file(1, true)]);
        assert_eq!(retention.expired(&BackupCatalog::default(), UnixNanos(5)), []);
    }
}
