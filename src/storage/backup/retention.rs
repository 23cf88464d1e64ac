//! Decides which backup files are still needed.

use std::{collections::BTreeMap, mem, time::Duration};

use super::{BackupCatalog, FileName};
use crate::types::UnixNanos;

/// How late a full backup may be before the delay counts as an outage or a clock jump.
const DELAY_MAX: Duration = Duration::from_hours(1);
/// How far a clock jump may shorten the retention.
const JUMP_TOLERANCE: Duration = Duration::from_secs(1);

/// The retention policy, as set by `--backup-keep`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retention {
    /// How far back point-in-time recovery reaches.
    pub recovery_window: Duration,
    /// Pairs of an interval and a maximum age, in ascending order. Beyond the recovery window, one
    /// full backup per interval is kept until it reaches that age.
    pub full_backups: Vec<(Duration, Duration)>,
}

/// The current time, and the facts that limit how far the wall clock is trusted.
#[derive(Clone, Copy, Debug)]
pub struct RetentionClock {
    pub now: UnixNanos,
    /// The interval between full backups. A running cluster writes a file at least this often.
    pub full_interval: Duration,
    /// How long uploads have been failing, by the monotonic clock.
    pub failing_for: Duration,
}

impl RetentionClock {
    /// Returns the age of each file, for a rule that keeps one full backup per `spacing`.
    ///
    /// An age is the sum of the steps from file to file, in the order of the log. A step that the
    /// schedule does not explain is an outage or a clock jump, and counts only as `spacing`. A shorter
    /// jump looks like an idle period, but is a part of one step, so the longest step does not count
    /// either.
    fn ages(&self, catalog: &BackupCatalog, spacing: Duration) -> BTreeMap<FileName, Duration> {
        let step_max = spacing.saturating_add(self.full_interval).saturating_add(DELAY_MAX);
        let mut files = catalog.files.clone();
        files.sort_by_key(|file| (file.position(), file.time));
        let (mut next, mut age, mut measured) = (self.now, Duration::ZERO, self.failing_for);
        let (mut ages, mut longest) = (BTreeMap::new(), Duration::ZERO);
        for file in files.into_iter().rev() {
            let until = |time: UnixNanos| Duration::from_nanos(time.0.saturating_sub(file.time.0));
            let (step, known) = (until(next), mem::take(&mut measured));
            let counted = if step <= step_max { step } else { spacing.max(known) };
            age += counted;
            longest = longest.max(counted.saturating_sub(known + JUMP_TOLERANCE));
            // Leaders whose clocks differ add the difference with every other change.
            ages.insert(file, age.min(until(self.now)).saturating_sub(longest));
            next = file.time;
        }
        ages
    }
}

impl Retention {
    /// Returns the files that are no longer needed. The latest full backup and all later files are
    /// always kept.
    pub fn expired(&self, catalog: &BackupCatalog, clock: RetentionClock) -> Vec<FileName> {
        let ages = clock.ages(catalog, Duration::ZERO);
        let fulls = || catalog.chains.iter().map(|chain| &chain.full);
        // The full backup that precedes the start of the recovery window.
        let start =
            fulls().rev().find(|full| ages[*full] >= self.recovery_window).or(fulls().next());
        let Some(start) = start else { return Vec::new() };
        let newest = fulls().next_back();
        let mut kept: Vec<&FileName> = Vec::new();
        for (interval, age_max) in &self.full_backups {
            let ages = clock.ages(catalog, *interval);
            let mut last_interval = None;
            for full in fulls().filter(|full| ages[*full] <= *age_max) {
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

    fn clock(hour: u64) -> RetentionClock {
        let full_interval = Duration::from_hours(4);
        RetentionClock { now: UnixNanos(hour * HOUR), full_interval, failing_for: Duration::ZERO }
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
        let expired = retention.expired(&catalog, clock(60));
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
        let files = vec![file(1, true), file(2, true), file(3, false), file(4, false)];
        let expired = retention.expired(&BackupCatalog::new(files), clock(1000));
        assert_eq!(expired, [file(1, true)]);
        assert_eq!(retention.expired(&BackupCatalog::default(), clock(5)), []);
    }

    /// Takes a full backup at each of these hours and deletes the expired ones. Returns the
    /// positions in `times` of those that remain.
    fn kept_after(times: impl Iterator<Item = u64>) -> Vec<u64> {
        let hours = Duration::from_hours;
        let retention =
            Retention { recovery_window: hours(12), full_backups: vec![(hours(24), hours(96))] };
        let mut files = Vec::new();
        for (number, hour) in (0..).zip(times) {
            files.push(FileName { time: UnixNanos(hour * HOUR), ..file(number, true) });
            let expired = retention.expired(&BackupCatalog::new(files.clone()), clock(hour));
            files.retain(|file| !expired.contains(file));
        }
        files.iter().map(|file| file.revision.0).collect()
    }

    #[test]
    fn wrong_clock_expires_nothing_early() {
        let before = || (2400..=2448).step_by(4);
        let expected = kept_after(before().chain([2452, 2456, 2460]));
        assert_eq!(expected, [0, 6, 11, 12, 13, 14, 15]);
        for times in [[9000, 9004, 9008], [9000, 2456, 9008], [0, 4, 8], [2452, 0, 2460]] {
            let kept = kept_after(before().chain(times));
            assert!(expected.iter().all(|number| kept.contains(number)), "{times:?}: {kept:?}");
        }
    }

    /// With the default settings, the clock jumps ahead while the leader is busy or idle.
    #[test]
    fn no_clock_jump_expires_a_file_before_its_time() {
        let day = Duration::from_hours(24);
        let retention = Retention { recovery_window: day, full_backups: vec![(day, 4 * day)] };
        let expired_at = |files: &[FileName], hour| {
            let clock = RetentionClock { full_interval: day, ..clock(hour) };
            retention.expired(&BackupCatalog::new(files.to_vec()), clock)
        };
        for (is_busy, jump) in
            [true, false].into_iter().flat_map(|it| (1..60).map(move |n| (it, n)))
        {
            let fulls = (0..=240).step_by(24).map(|hour| file(hour, true));
            let logs = (1..=240).filter(|_| is_busy).map(|hour| file(hour, false));
            let mut files: Vec<FileName> = fulls.chain(logs).collect();
            for hour in 241..=290 {
                // Each file's revision is the hour at which it was really written.
                let is_due = (hour + jump) % 24 == 0 || (hour == 241 && jump >= 23);
                let written =
                    [is_busy.then(|| file(hour, false)), is_due.then(|| file(hour, true))];
                let time = UnixNanos((hour + jump) * HOUR);
                files.extend(written.into_iter().flatten().map(|file| FileName { time, ..file }));
                let expired = expired_at(&files, hour + jump);
                files.retain(|file| !expired.contains(file));
                let catalog = BackupCatalog::new(files.clone());
                let window = catalog.ranges().last().unwrap().0.revision.0;
                assert!(!is_busy || window <= hour - 24, "hour {hour} after {jump}: {window}");
                let is_early = |file: &&FileName| {
                    file.is_full() && (hour - 96..=240).contains(&file.revision.0)
                };
                assert_eq!(expired.iter().find(is_early), None, "hour {hour} after {jump}");
            }
        }
    }

    #[test]
    fn files_still_expire_after_a_clock_jump() {
        let kept = kept_after([0, 4].into_iter().chain((2400..=2520).step_by(4)));
        assert_eq!(kept, [8, 14, 20, 26, 28, 29, 30, 31, 32]);
    }

    #[test]
    fn time_without_files_counts_only_if_it_was_measured() {
        let window = Duration::from_hours(10);
        let retention = Retention { recovery_window: window, full_backups: Vec::new() };
        let catalog = BackupCatalog::new(vec![file(1, true), file(2, true)]);
        assert_eq!(retention.expired(&catalog, clock(1000)), []);
        let measured = RetentionClock { failing_for: window, ..clock(1000) };
        assert_eq!(retention.expired(&catalog, measured), [file(1, true)]);
    }
}
