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

/// The deadlines of the open trials. The clock stops while this member cannot commit, because the
/// jobs then cannot renew.
#[derive(Debug, Default)]
pub struct TrialTimers {
    term: Term,
    /// For each trial, the number of its renewals and the ticks that are left after the last one.
    timers: BTreeMap<TrialId, (u64, u64)>,
}

impl TrialTimers {
    /// Handles a tick of the leader of `term`. Returns the commands that it must propose.
    pub fn tick(&mut self, term: Term, state: &State) -> Vec<Command> {
        self.timers.retain(|id, _| self.term == term && state.trials().get(*id).is_some());
        self.term = term;
        let mut expiries = Vec::new();
        for trial in state.trials().open() {
            let fresh = (trial.renewals, TRIAL_TICKS);
            let timer = self.timers.entry(trial.id).or_insert(fresh);
            if timer.0 != trial.renewals {
                *timer = fresh;
            }
            timer.1 -= 1;
            if timer.1 == 0 {
                timer.1 = RETRY_TICKS;
                let op = TrialOp::Expire { renewals: trial.renewals, term };
                expiries.push(Command::Trial(TrialCommand { caller: None, id: trial.id, op }));
            }
        }
        expiries
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{command::TrialChange, storage::test_store::TestStore};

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
