//! Elections: each term has one leader, which has every entry that was committed in earlier terms.

use std::collections::BTreeMap;

use super::{Invariant, Violation};
use crate::ledger::Ledger;
use crate::member::Running;
use crate::world::World;

/// The leader of each term.
#[derive(Debug, Default)]
pub struct Elections(pub BTreeMap<u64, usize>);

impl World {
    /// Checks a member after each turn of its RaftNode.
    pub fn check_raft(&mut self, m: usize, run: &Running) {
        let raft = run.raft.engine();
        let term = raft.term().0;
        self.trace.note(&[term, raft.commit().0, raft.last_index().0]);
        let result = self.membership_agrees(m, run);
        self.check(result);
        self.note_progress(m, raft.leader().is_some() && !raft.is_leader());
        if !raft.is_leader() {
            return;
        }
        match self.elections.0.insert(term, m) {
            Some(before) if before != m => {
                let what = format!("members {} and {} lead in term {term}", before + 1, m + 1);
                self.check(Err(Invariant::ElectionSafety.broken(what)));
            }
            Some(_) => {}
            None => {
                self.stats.elections += 1;
                self.trace.line(self.now, || format!("{} leads in term {term}", m + 1));
                let result = is_complete(&self.ledger, m, run);
                self.check(result);
            }
        }
    }
}

/// Checks that a new leader has the newest entry that was committed in an earlier term. By log
/// matching, it then has all earlier ones.
fn is_complete(ledger: &Ledger, m: usize, run: &Running) -> Result<(), Violation> {
    let raft = run.raft.engine();
    let term = raft.term().0;
    let mut index = ledger.last();
    while let Some(fact) = ledger.fact(index) {
        if fact.seen_in < term {
            let log = &raft.node().raft.raft_log;
            let found = log.term(index).ok();
            let compacted = index < log.first_index().saturating_sub(1);
            if found != Some(fact.term) && !compacted {
                return Err(Invariant::LeaderCompleteness.broken(format!(
                    "member {} leads in term {term} without entry {index}/{} (index/term), \
                     committed in term {} or before",
                    m + 1,
                    fact.term,
                    fact.seen_in
                )));
            }
            return Ok(());
        }
        index -= 1;
    }
    Ok(())
}
