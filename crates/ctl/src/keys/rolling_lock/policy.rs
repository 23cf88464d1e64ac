//! Decides when an instance of `run` or `render` takes, keeps and releases its rolling lock.
//!
//! The decisions are pure. An instance describes its [`Stage`] whenever that may have changed, and
//! carries out the resulting [`Step`].

use std::ops::Range;

/// What an instance has done with the latest keys that it has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It has to restart its program or replace its file, for the keys of this revision.
    Due {
        revision: i64,
    },
    /// It has acted on the keys, and has neither confirmed nor rejected them.
    Unconfirmed,
    Applied,
    Rejected,
}

/// Where an instance stands in the lock's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    Outside,
    Waiting,
    /// It was among the holders at this revision, and its lease has not expired since.
    Holding {
        revision: i64,
    },
    /// It was among the holders, but has not been able to renew its lease in time.
    InDoubt,
}

/// What an instance does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing, until the keys, the stage or the position change.
    Stay,
    Join,
    /// Release the lock, or stop waiting for it.
    Leave,
    /// Read the keys at this revision or a later one, because they may have changed during the wait.
    ReadAgain {
        revision: i64,
    },
    /// Restart the program, or replace the file.
    Apply,
}

pub fn next_step(stage: Stage, position: Position) -> Step {
    match (stage, position) {
        (Stage::Due { revision: read }, Position::Holding { revision }) if read < revision => {
            Step::ReadAgain { revision }
        }
        (Stage::Due { .. }, Position::Holding { .. }) => Step::Apply,
        // An instance that rejects its first keys, or has lost the lock, also stops the rollout.
        (Stage::Due { .. } | Stage::Rejected, Position::Outside) => Step::Join,
        (Stage::Applied, Position::Holding { .. } | Position::InDoubt)
        | (Stage::Applied | Stage::Unconfirmed, Position::Waiting) => Step::Leave,
        _ => Step::Stay,
    }
}

/// Returns an instance's position at `revision`, given how many keys precede its own.
pub fn position(keys_ahead: usize, holders_max: usize, revision: i64) -> Position {
    if keys_ahead < holders_max { Position::Holding { revision } } else { Position::Waiting }
}

/// Selects the keys whose deletion can change a position, from the instance's own key followed by
/// those ahead of it, nearest first.
///
/// A waiting instance cannot become a holder while its nearest `holders_max` predecessors remain. If
/// holders finish in order, each release therefore wakes only the next holder.
pub fn keys_to_watch(position: Position, holders_max: usize) -> Range<usize> {
    if position == Position::Waiting { 1..holders_max + 1 } else { 0..1 }
}

#[cfg(test)]
mod tests {
    use Position::{Holding, InDoubt, Outside, Waiting};
    use Stage::{Applied, Due, Rejected, Unconfirmed};
    use Step::{Apply, Join, Leave, ReadAgain, Stay};

    use super::*;

    #[test]
    fn each_stage_has_a_step_in_each_position() {
        let positions = [Outside, Waiting, Holding { revision: 7 }, InDoubt];
        for (stage, steps) in [
            (Due { revision: 6 }, [Join, Stay, ReadAgain { revision: 7 }, Stay]),
            (Due { revision: 7 }, [Join, Stay, Apply, Stay]),
            (Due { revision: 8 }, [Join, Stay, Apply, Stay]),
            (Unconfirmed, [Stay, Leave, Stay, Stay]),
            (Applied, [Stay, Leave, Leave, Leave]),
            (Rejected, [Join, Stay, Stay, Stay]),
        ] {
            assert_eq!(positions.map(|position| next_step(stage, position)), steps, "{stage:?}");
        }
    }

    #[test]
    fn a_release_wakes_the_next_holder() {
        // The number of holders, the index of the key that is deleted, and the instances that wake.
        let cases: [(usize, usize, &[usize]); 5] =
            [(1, 0, &[1]), (1, 4, &[5]), (3, 0, &[3]), (3, 2, &[3, 4, 5]), (10, 0, &[])];
        for (holders_max, deleted, expected) in cases {
            let is_woken = |&index: &usize| {
                let position = position(index, holders_max, 1);
                keys_to_watch(position, holders_max).contains(&(index - deleted))
            };
            let woken: Vec<usize> = (deleted + 1..10).filter(is_woken).collect();
            assert_eq!(woken, expected, "{holders_max} holders, {deleted} deleted");
        }
    }
}
