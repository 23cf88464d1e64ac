//! Tracks the deadlines of trials on the leader. Not replicated: each leader starts them again.

use std::collections::BTreeMap;

use callboard_common::trials::TRIAL_TIME;

use super::TICKS_PER_SECOND;
use crate::{
    command::{Command, TrialCommand, TrialOp},
    storage::mvcc::State,
    types::{Term, TrialId},
};

/// The time from a renewal to the deadline.
const TRIAL_TICKS: u64 = TRIAL_TIME.as_secs() * TICKS_PER_SECOND;
/// An expiry is proposed again after this many ticks, in case the proposal was lost.
const RETRY_TICKS: u64 = 2 * TICKS_PER_SECOND;
/// The most bytes of trials whose expiry is in flight, unless one trial has more. A revert copies the
/// previous values, and readers of the earlier state keep the originals in memory for a while.
const EXPIRING_BYTES_MAX: u64 = 4 << 20;

#[derive(Debug)]
struct Timer {
    /// The number of the trial's renewals when the timer was started.
    renewals: u64,
    /// The ticks until the expiry is due, or due again.
    ticks_left: u64,
    /// The size of the trial, once its deadline has passed.
    bytes: Option<u64>,
}

/// The deadlines of the open trials. The clock stops while this member cannot commit, because the
/// jobs then cannot renew.
#[derive(Debug, Default)]
pub struct TrialTimers {
    term: Term,
    timers: BTreeMap<TrialId, Timer>,
}

impl TrialTimers {
    /// Handles a tick of the leader of `term`. Returns the commands that it must propose.
    pub fn tick(&mut self, term: Term, state: &State) -> Vec<Command> {
        self.timers.retain(|id, _| self.term == term && state.trials().get(*id).is_some());
        self.term = term;
        let (mut due, mut expiring_bytes) = (Vec::new(), 0);
        for trial in state.trials().open() {
            let fresh = || Timer { renewals: trial.renewals, ticks_left: TRIAL_TICKS, bytes: None };
            let timer = self.timers.entry(trial.id).or_insert_with(fresh);
            if timer.renewals != trial.renewals {
                *timer = fresh();
            }
            timer.ticks_left = timer.ticks_left.saturating_sub(1);
            if timer.ticks_left == 0 {
                due.push((*timer.bytes.get_or_insert_with(|| trial.size_bytes()), trial.id));
            } else {
                expiring_bytes += timer.bytes.unwrap_or(0);
            }
        }
        // Small trials do not wait for large ones.
        due.sort_unstable();
        let mut expiries = Vec::new();
        for (bytes, id) in due {
            if expiring_bytes > 0 && expiring_bytes + bytes > EXPIRING_BYTES_MAX {
                break;
            }
            expiring_bytes += bytes;
            let timer = self.timers.get_mut(&id).expect("each open trial has a timer");
            timer.ticks_left = RETRY_TICKS;
            let op = TrialOp::Expire { renewals: timer.renewals, term };
            expiries.push(Command::Trial(TrialCommand { caller: None, id, op }));
        }
        expiries
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{TrialChange, TrialWrite},
        storage::test_store::{TestStore, put},
    };

    #[test]
    fn large_trials_expire_a_few_at_a_time_and_after_the_small_ones() {
        let (mut store, mut timers) = (TestStore::new(), TrialTimers::default());
        store.apply(Command::RaiseClusterVersionV0_10);
        for (id, bytes) in [(1, 5 << 20), (2, 3 << 19), (3, 3 << 19), (4, 3 << 19), (5, 1)] {
            let key = id.to_string();
            let mod_revision = store.put(&key, &"x".repeat(bytes));
            let writes = vec![TrialWrite { put: put(&key, ""), is_deletion: false, mod_revision }];
            let change = TrialChange { writes, keys_max: 1, bytes_max: u64::MAX, ..<_>::default() };
            let op = TrialOp::Open(change);
            store.apply(Command::Trial(TrialCommand { caller: None, id: TrialId(id), op }));
        }
        assert!((1..TRIAL_TICKS).all(|_| timers.tick(Term(1), &store.state).is_empty()));
        for still_open in [&[1, 4][..], &[1], &[]] {
            let expiries = timers.tick(Term(1), &store.state);
            assert!(timers.tick(Term(1), &store.state).is_empty(), "they are still in flight");
            for expiry in expiries {
                store.apply(expiry);
            }
            let open: Vec<u64> = store.state.trials().open().map(|trial| trial.id.0).collect();
            assert_eq!(open, still_open);
        }
    }

    #[test]
    fn the_deadline_starts_again_with_a_renewal_and_with_a_new_leader() {
        let (mut store, mut timers) = (TestStore::new(), TrialTimers::default());
        let mut expiries = |store: &TestStore, term, ticks| -> usize {
            (0..ticks).map(|_| timers.tick(Term(term), &store.state).len()).sum()
        };
        let command = |op| Command::Trial(TrialCommand { caller: None, id: TrialId(1), op });
        store.apply(Command::RaiseClusterVersionV0_10);
        store.apply(command(TrialOp::Open(TrialChange::default())));
        assert_eq!(expiries(&store, 1, 149), 0);
        store.apply(command(TrialOp::Renew));
        assert_eq!([expiries(&store, 1, 149), expiries(&store, 2, 149)], [0, 0]);
        assert_eq!([expiries(&store, 2, 1), expiries(&store, 2, 20)], [1, 1]);
    }
}
