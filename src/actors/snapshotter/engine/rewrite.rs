//! Decides how the member's files are replaced, so that none has data from before an index.
//!
//! The WAL continues in a new file, and new snapshots follow. Old files are removed only when two
//! new snapshots exist, so that a restart can still fall back from a corrupt one.

use crate::{storage::wal::SealStatus, types::Index};

/// The member's files at the time of a step.
#[derive(Clone, Copy, Debug)]
pub struct RewriteInput<'a> {
    /// The files may have the state at this index and later entries, but nothing earlier.
    pub index: Index,
    pub seal: Option<SealStatus>,
    /// The indexes of the snapshots that a restart can use, newest first.
    pub snapshots: &'a [Index],
    /// `--max-snapshots`, where 0 keeps all.
    pub keep: usize,
    /// The index of the state in memory.
    pub applied: Index,
}

/// The next step of a rewrite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewriteStep {
    /// Ask WalWriter to continue in a new file.
    SealWal,
    /// Another entry must be applied first.
    Wait,
    TakeSnapshot,
    /// Ask WalWriter to discard the segments up to this one.
    DiscardWal(u64),
    /// Remove the snapshots before this index, which ends the rewrite.
    RemoveSnapshots(Index),
}

/// Returns the next step.
pub fn next_step(input: RewriteInput<'_>) -> RewriteStep {
    let Some(seal) = input.seal.filter(|seal| seal.first_index > input.index) else {
        return RewriteStep::SealWal;
    };
    // The entry at a snapshot's index shows at startup that the snapshot and the log agree.
    let new = input.snapshots.iter().take_while(|index| **index >= seal.first_index).count();
    if new < if input.keep == 1 { 1 } else { 2 } {
        let has_new_entry =
            input.applied >= seal.first_index && input.snapshots.first() < Some(&input.applied);
        if has_new_entry { RewriteStep::TakeSnapshot } else { RewriteStep::Wait }
    } else if seal.has_older_segments {
        RewriteStep::DiscardWal(seal.sequence - 1)
    } else {
        RewriteStep::RemoveSnapshots(seal.first_index)
    }
}

#[cfg(test)]
mod tests {
    use super::{RewriteStep::*, *};

    #[test]
    fn old_files_stay_until_a_restart_has_two_new_snapshots() {
        let seal = |first, has_older_segments| {
            Some(SealStatus { sequence: 4, first_index: Index(first), has_older_segments })
        };
        for (seal, snapshots, keep, applied, expected) in [
            (None, &[][..], 5, 10, SealWal),
            (seal(10, false), &[11, 10], 5, 11, SealWal), // from an earlier rewrite
            (seal(12, true), &[9], 5, 11, Wait),
            (seal(12, true), &[9], 5, 12, TakeSnapshot),
            (seal(12, true), &[12, 9], 5, 12, Wait),
            (seal(12, true), &[12, 11], 0, 13, TakeSnapshot),
            (seal(12, true), &[12], 1, 12, DiscardWal(3)),
            (seal(12, true), &[13, 12, 9], 5, 13, DiscardWal(3)),
            (seal(12, false), &[13, 12, 9], 5, 13, RemoveSnapshots(Index(12))),
        ] {
            let snapshots: Vec<_> = snapshots.iter().copied().map(Index).collect();
            let (index, applied) = (Index(10), Index(applied));
            let input = RewriteInput { index, seal, snapshots: &snapshots, keep, applied };
            assert_eq!(next_step(input), expected, "{input:?}");
        }
    }
}
