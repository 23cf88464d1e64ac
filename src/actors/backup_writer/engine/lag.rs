//! Measures the backup lag: how much data would be lost if all members were lost.

use std::{collections::VecDeque, time::Duration};

use crate::types::Index;

/// Changes within this time share a sample, which can overstate the lag but never understates it.
const RESOLUTION: Duration = Duration::from_secs(1);
/// The maximum number of samples. Further changes share the last one.
const SAMPLES_MAX: usize = 3600;

/// Tracks the age of the oldest change that is not restorable yet.
#[derive(Debug, Default)]
pub(super) struct LagTimer {
    /// Applied indexes that are not restorable yet, each with the time it was first seen.
    samples: VecDeque<(Index, Duration)>,
}

impl LagTimer {
    /// Records which entries are applied, and which of them are restorable.
    pub(super) fn update(&mut self, now: Duration, applied: Index, restorable: Option<Index>) {
        let is_full = self.samples.len() == SAMPLES_MAX;
        match self.samples.back_mut() {
            Some((index, seen)) if *index == applied || is_full || now < *seen + RESOLUTION => {
                *index = applied;
            }
            _ => self.samples.push_back((applied, now)),
        }
        while self.samples.pop_front_if(|(index, _)| Some(*index) <= restorable).is_some() {}
    }

    /// Returns when the oldest change that is not restorable was applied.
    pub(super) fn behind_since(&self) -> Option<Duration> {
        self.samples.front().map(|(_, seen)| *seen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_begins_with_the_oldest_change_that_is_not_restorable() {
        let mut timer = LagTimer::default();
        let mut update = |second, applied, restorable: Option<u64>| {
            timer.update(Duration::from_secs(second), Index(applied), restorable.map(Index));
            timer.behind_since().map(|since| since.as_secs())
        };
        for (second, applied, restorable, expected) in [
            (1, 5, None, Some(1)),
            (2, 5, None, Some(1)),
            (3, 7, Some(4), Some(1)),
            (4, 9, Some(5), Some(3)),
            (5, 9, Some(9), None),
            (6, 9, None, Some(6)),
        ] {
            assert_eq!(update(second, applied, restorable), expected, "at {second}");
        }
        for second in 10..SAMPLES_MAX as u64 + 20 {
            assert_eq!(update(second, second, None), Some(6));
        }
        assert_eq!(timer.samples.len(), SAMPLES_MAX);
    }
}
