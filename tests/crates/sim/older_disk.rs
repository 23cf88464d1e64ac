//! Members that start from an older copy of their disk, as after restoring a backup of the machine.
//!
//! Such a member has forgotten what it acknowledged since, and how it voted. The product is safe as
//! long as it can ask every other voter, so no new faults begin until it has caught up. Sometimes
//! another voter is down anyway, or the voters have changed since the copy. A run that then loses safety
//! is beyond the documented limit: it ends there and is counted as exempt.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard::actors::raft_node::engine::RaftInput;
use callboard::storage::mvcc::Membership;
use callboard::storage::sim_disk::{Crash, SimDisk};
use callboard::types::MemberId;

use super::invariants::Invariant;
use super::invariants::durability::{Durable, LogRecord};
use super::plan::{Fault, Rollback, Stop};
use super::settings::MS;
use super::world::{Event, World, id_of, number_of};

/// Copies of disks, and the member that is recovering from one.
#[derive(Default)]
pub struct OlderDisks {
    copies: BTreeMap<usize, SimDisk>,
    recovering: Option<Recovery>,
}

/// A member whose disk has been rolled back, or is about to be.
#[derive(Clone, Copy)]
struct Recovery {
    member: usize,
    /// What it had on disk before. `None` until the rollback.
    forgotten: Option<Durable>,
    /// The voters have changed since the copy, or it has stopped waiting for one.
    is_beyond_limit: bool,
}

impl World {
    /// Copies a disk. Not that of an only voter: from the copy it would continue alone.
    pub fn copy_disk(&mut self, m: usize) {
        let Some(run) = &self.members[m].run else { return };
        if run.raft.engine().membership().voters().count() > 1 {
            let copy = self.members[m].disk.fork();
            copy.crash(Crash::LoseAll);
            copy.heal();
            self.older_disks.copies.insert(m, copy);
        }
    }

    /// Starts a member from its copy, as soon as all others are healthy.
    pub fn restore_disk(&mut self, rollback: Rollback) {
        let Rollback { member: m, down, outage } = rollback;
        let recovery = self.recovery();
        let is_other = recovery.is_some_and(|recovery| recovery.member != m);
        let Some(copy) = self.older_disks.copies.get(&m) else { return };
        if is_other || self.healed_at.is_some() || self.members[m].gone || self.lost.is_some() {
            return;
        }
        let copy = copy.fork();
        let waiting = Recovery { member: m, forgotten: None, is_beyond_limit: false };
        let recovery = *self.older_disks.recovering.insert(recovery.unwrap_or(waiting));
        if !self.others_are_well(m) {
            return self.after(200 * MS, Event::RestoreDisk(rollback));
        }
        *self.stats.faults.entry(Fault::RestoreDisk(rollback).kind()).or_default() += 1;
        self.stop(m, Stop::Process);
        self.drop_sent_by(m);
        // A campaign that no other member has noticed ends with the process.
        let others: Vec<usize> = self.up();
        let term_of =
            |&other: &usize| Some(self.members[other].run.as_ref()?.raft.engine().term().0);
        let known_term = others.iter().filter_map(term_of).max().unwrap_or(0);
        self.votes.forget_after(id_of(m), known_term);
        let member = &mut self.members[m];
        let (had, before) = (member.log.persisted, recovery.forgotten.unwrap_or_default());
        let (last, term) = (had.last.max(before.last), had.term.min(known_term).max(before.term));
        let forgotten = Some(Durable { last, term, vote: 0 });
        self.older_disks.recovering = Some(Recovery { forgotten, ..recovery });
        (member.disk, member.log) = (copy, LogRecord::default());
        member.down_until = self.now + down;
        self.trace.line(self.now, || format!("{} is rolled back from {had:?}", m + 1));
        self.after(down, Event::Boot { m });
        for &other in &others {
            self.tell_raft_input(other, RaftInput::Unreachable(id_of(m)));
        }
        let furthest = others.into_iter().max_by_key(|&other| self.members[other].log.persisted);
        if let Some((outage, other)) = outage.zip(furthest) {
            self.crash(other, Stop::Process, down + outage);
        }
    }

    /// Returns whether all other members run and are connected, and one of them is the leader.
    fn others_are_well(&mut self, m: usize) -> bool {
        let now = self.now;
        let membership = Arc::clone(self.ledger.state.membership());
        let links = &self.links;
        let quiet = self.cuts.is_empty()
            && links.firewalled.is_empty()
            && links.bytes_per_second.is_empty()
            && (links.lost, links.late) == (0, 0)
            && links.clogged_until.values().all(|&until| until <= now);
        let mut well = quiet && self.leader().is_some();
        for other in (0..self.members.len()).filter(|&other| other != m) {
            let member = &mut self.members[other];
            if membership.member(id_of(other)).is_some() {
                member.disk.heal(); // planned faults do not happen
                (member.stop_at, member.torn_write) = (None, None);
                well &= member.run.is_some() && member.paused_until <= now;
            }
        }
        well
    }

    /// Returns the recovery in progress. It ends when the member has regained its log and its term.
    fn recovery(&mut self) -> Option<Recovery> {
        self.older_disks.recovering.take_if(|recovery| {
            let member = &self.members[recovery.member];
            let has = member.log.persisted;
            member.gone
                || recovery
                    .forgotten
                    .is_some_and(|had| has.last >= had.last && has.term >= had.term)
        });
        self.older_disks.recovering
    }

    /// Notes a member that starts with other voters than the cluster has.
    pub fn note_known_voters(&mut self, m: usize, known: &Membership) {
        if !known.voters().eq(self.ledger.state.membership().voters()) {
            self.note_beyond_limit(m);
        }
    }

    /// Notes that a member takes part in elections without regard for the log of `voter`.
    pub fn note_unheard_voter(&mut self, m: usize, voter: MemberId) {
        if self.ledger.state.membership().voters().any(|id| id == voter) {
            self.note_beyond_limit(m);
        }
    }

    fn note_beyond_limit(&mut self, m: usize) {
        if let Some(recovery) = &mut self.older_disks.recovering {
            recovery.is_beyond_limit |= recovery.member == m && recovery.forgotten.is_some();
        }
    }

    /// Returns whether a broken invariant is the documented consequence of a rollback beyond the
    /// limit, from which the member has not recovered: a wrong election, or none because no voter
    /// has all committed entries.
    pub fn is_exempt(&self, invariant: Invariant) -> bool {
        // A log may be long enough, and still end with the entries of an earlier leader.
        let has_committed = |id| {
            let (term, index) = self.members[number_of(id)].log.persisted.last;
            index >= self.ledger.last() && term >= self.ledger.state.applied_term.0
        };
        let is_consequence = match invariant {
            Invariant::ElectionSafety
            | Invariant::LogMatching
            | Invariant::LeaderCompleteness
            | Invariant::StateMachineSafety
            | Invariant::OneVotePerTerm => true,
            Invariant::Liveness => !self.ledger.state.membership().voters().any(has_committed),
            _ => false,
        };
        is_consequence && self.older_disks.recovering.is_some_and(|it| it.is_beyond_limit)
    }

    /// Ends the exemption of a member that has caught up with a leader.
    pub fn note_progress(&mut self, m: usize, has_leader: bool) {
        if has_leader && self.older_disks.recovering.is_some_and(|recovery| recovery.member == m) {
            self.recovery();
        }
    }

    /// Returns whether a fault must not happen now, because a member is recovering from an older
    /// disk.
    pub fn is_spared(&mut self, fault: &Fault) -> bool {
        self.recovery().is_some()
            && !matches!(
                fault,
                Fault::Members(_)
                    | Fault::Transfer
                    | Fault::WallJump { .. }
                    | Fault::CopyDisk { .. }
                    | Fault::RestoreDisk(_)
            )
    }
}
