//! Members that start from an older copy of their disk, as after restoring a backup of the machine.
//!
//! Such a member has forgotten what it acknowledged since, and how it voted. No protocol survives that together with another
//! loss, because an entry may be on two disks of three. So it happens while all others run, and there are no other faults
//! until the member has all entries again that were committed then.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_core::actors::raft_node::engine::RaftInput;
use callboard_core::storage::sim_disk::{Crash, SimDisk};

use super::invariants::durability::LogRecord;
use super::plan::{Fault, Stop};
use super::settings::MS;
use super::world::{Event, World, id_of};

/// Copies of disks, and the member that is recovering from one.
#[derive(Default)]
pub struct OlderDisks {
    copies: BTreeMap<usize, SimDisk>,
    /// The member that starts from a copy, and the last committed index at that time.
    recovering: Option<(usize, Option<u64>)>,
}

impl World {
    /// Copies a disk. Not that of an only voter: from the copy it would go on alone, with nobody to ask.
    pub fn copy_disk(&mut self, m: usize) {
        let Some(run) = &self.members[m].run else { return };
        if run.raft.engine().membership().voters().count() > 1 {
            let copy = self.members[m].disk.fork();
            copy.crash(Crash::LoseAll);
            copy.heal();
            self.older_disks.copies.insert(m, copy);
        }
    }

    /// Starts a member from its copy, as soon as all others are well.
    pub fn restore_disk(&mut self, m: usize, down: u64) {
        let is_other = self.older_disks.recovering.is_some_and(|(other, _)| other != m);
        let Some(copy) = self.older_disks.copies.get(&m) else { return };
        if is_other || self.healed_at.is_some() || self.members[m].gone || self.lost.is_some() {
            return;
        }
        let copy = copy.fork();
        self.older_disks.recovering = Some((m, None));
        if !self.others_are_well(m) {
            return self.after(200 * MS, Event::RestoreDisk { m, down });
        }
        let kind = Fault::RestoreDisk { member: m, down }.kind();
        *self.stats.faults.entry(kind).or_default() += 1;
        self.stop(m, Stop::Process);
        self.drop_sent_by(m);
        let member = &mut self.members[m];
        (member.disk, member.log) = (copy, LogRecord::default());
        member.down_until = self.now + down;
        let committed = self.ledger.last();
        self.older_disks.recovering = Some((m, Some(committed)));
        self.trace.line(self.now, || {
            format!("{} goes back to an older disk; {committed} is committed", m + 1)
        });
        self.after(down, Event::Boot { m });
        for other in self.up() {
            self.tell_raft_input(other, RaftInput::Unreachable(id_of(m)));
        }
    }

    /// Returns whether all other members run and are connected, and one of them leads.
    fn others_are_well(&mut self, m: usize) -> bool {
        let now = self.now;
        let membership = Arc::clone(self.ledger.state.membership());
        let links = &self.links;
        let quiet = self.cuts.is_empty()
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

    /// Returns whether a fault must not happen now, because a member is recovering from an older disk.
    pub fn is_spared(&mut self, fault: &Fault) -> bool {
        let Some((m, committed)) = self.older_disks.recovering else { return false };
        let member = &self.members[m];
        let has_all = committed.is_some_and(|committed| {
            let last = member.run.as_ref().map_or(0, |run| run.raft.engine().last_index().0);
            last.min(member.log.persisted.last.1) >= committed
        });
        if has_all || member.gone {
            self.older_disks.recovering = None;
            return false;
        }
        !matches!(
            fault,
            Fault::Members(_)
                | Fault::Transfer
                | Fault::WallJump { .. }
                | Fault::CopyDisk { .. }
                | Fault::RestoreDisk { .. }
        )
    }
}
