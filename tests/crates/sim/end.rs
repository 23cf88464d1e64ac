//! The end of a run: the faults end, all members start, and the cluster must recover completely.

use callboard::storage::mvcc::{State, codec};

use super::invariants::{Invariant, leases, range_watches, watches};
use super::member::Running;
use super::settings::SECOND;
use super::world::{Event, World, id_of};

/// How often the end is delayed, at most.
const SETTLING_MAX: u64 = 20;

impl World {
    /// Ends all faults and starts all members.
    pub fn heal(&mut self) {
        self.healed_at = Some(self.now);
        self.removed_before = self.ledger.state.membership().removed().len();
        self.trace.line(self.now, || "all faults end".to_owned());
        self.links.cut.clear();
        self.links.clogged_until.clear();
        self.links.firewalled.clear();
        self.links.bytes_per_second.clear();
        (self.links.lost, self.links.twice, self.links.late) = (0, 0, 0);
        self.crash_after_vote = None;
        for m in 0..self.members.len() {
            let member = &mut self.members[m];
            member.disk.heal();
            (member.stop_at, member.torn_write) = (None, None);
            member.paused_until = 0;
            member.down_until = 0;
            member.latency = self.settings.disk_latency;
            let joined = self.ledger.state.membership().member(id_of(m)).is_some();
            if self.members[m].run.is_none() && joined {
                self.after(1, Event::Boot { m });
            }
        }
        // Delayed messages may still arrive.
        self.leader_deadline = self.now + 4 * SECOND + 10 * self.settings.election();
        self.after(4 * SECOND + self.settings.election(), Event::End);
    }

    /// Stops the clients once the cluster has recovered, and checks that there is a leader after
    /// ten election timeouts at the latest. A membership change that succeeded meanwhile may have
    /// removed the leader, or added a voter that had not started; the deadline then restarts.
    pub fn end(&mut self) {
        let removed = self.ledger.state.membership().removed().len();
        let has_joiner = self.start_joiners();
        if removed > self.removed_before || has_joiner {
            self.removed_before = removed;
            self.leader_deadline = self.now + 10 * self.settings.election();
        }
        if self.now < self.leader_deadline && !self.has_recovered() {
            return self.after(self.settings.election(), Event::End);
        }
        self.ending = true;
        self.operate();
        if self.leader().is_none() {
            let what = "no leader ten election timeouts after the last fault";
            self.check(Err(Invariant::Liveness.broken(what)));
        }
        let timeout = self.settings.proposal_ticks * 125_000 + self.settings.client_timeout;
        self.after(timeout + 15 * SECOND, Event::Settled);
    }

    /// Returns whether all members that are not gone for good are running and follow one leader.
    fn has_recovered(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        self.ledger.state.membership().members().iter().all(|record| {
            let member = &self.members[super::world::number_of(record.id)];
            let known = member.run.as_ref().and_then(|run| run.raft.engine().leader());
            member.gone || known == Some(id_of(leader))
        })
    }

    /// Returns whether a member is still busy with internal commands, such as state comparisons and
    /// lease expiry.
    pub fn is_settling(&mut self) -> bool {
        let last = self.ledger.last();
        let is_busy =
            |run: &Running| !run.raft.engine().is_settled() || run.state().applied_index.0 != last;
        let busy = |m: &usize| self.members[*m].run.as_deref().is_some_and(is_busy);
        let membership = self.ledger.state.membership();
        // A removed member may never catch up. The time spent waiting for it must not use up the
        // time that the others need to commit a periodic entry.
        let limit = (0..self.members.len())
            .filter(busy)
            .map(|m| SETTLING_MAX * if membership.member(id_of(m)).is_some() { 2 } else { 1 })
            .max();
        self.settling += 1;
        limit.is_some_and(|limit| self.settling < limit)
    }

    /// Checks the final state of the cluster and the whole history.
    pub fn settled(&mut self) {
        if let Some(op) = self.ops.iter().find(|op| op.ended.is_none()) {
            let what = format!("no answer to {:?} {} of {:?}", op.kind, op.key, op.client);
            return self.check(Err(Invariant::Liveness.broken(what)));
        }
        self.check_healed();
        self.all_agree();
        self.watchers_have_all_events();
        if self.options.planted.is_none() || self.broken.is_none() {
            self.check_history();
        }
        self.trace.note(&[300, u64::from(codec::digest(&self.ledger.state))]);
    }

    fn all_agree(&mut self) {
        let expected = encoded(&self.ledger.state);
        let result = leases::none_is_left(&self.ledger.state);
        self.check(result);
        let members: Vec<_> = self.ledger.state.membership().members().to_vec();
        for record in members {
            let m = super::world::number_of(record.id);
            let member = &self.members[m];
            let Some(run) = &member.run else {
                if !member.gone {
                    let what = format!("member {} does not run", m + 1);
                    self.check(Err(Invariant::Liveness.broken(what)));
                }
                continue;
            };
            let (raft, state) = (run.raft.engine(), run.state());
            let (applied, last) = (state.applied_index.0, self.ledger.last());
            if applied != last {
                let log = &raft.node().raft.raft_log;
                let what = format!(
                    "member {} (learner: {}) has applied {applied} of {last}; its log is {}..={}, committed {}, \
                     term {}, leader {:?}",
                    m + 1,
                    record.learner,
                    log.first_index(),
                    log.last_index(),
                    log.committed,
                    raft.term(),
                    raft.leader(),
                );
                return self.check(Err(Invariant::Liveness.broken(what)));
            }
            if encoded(&state) != expected {
                let what = format!("the state of member {} is another", m + 1);
                return self.check(Err(Invariant::StateMachineSafety.broken(what)));
            }
            if !raft.is_settled() {
                let what = format!("member {} has proposals that never end", m + 1);
                return self.check(Err(Invariant::Liveness.broken(what)));
            }
            let entries = self.settings.catch_up_entries + 50;
            let bound = if self.settings.keeps_log() {
                65 << 20
            } else {
                entries * (4 * self.settings.value_bytes + 1000) // a transaction has several
            };
            if raft.log_bytes() as u64 > bound {
                let what = format!(
                    "member {} holds {} bytes of log at rest, of at most {bound}",
                    m + 1,
                    raft.log_bytes()
                );
                return self.check(Err(Invariant::MemoryBounds.broken(what)));
            }
        }
    }

    fn watchers_have_all_events(&mut self) {
        for watcher in &self.watchers {
            let next = watches::next(&self.ledger.history, &watcher.pattern, watcher.progress);
            if let Some((record, part)) = next {
                let what = format!(
                    "a watcher of {} is at {:?}, but never saw {part:?} of {}",
                    watcher.pattern.path.escape_ascii(),
                    watcher.progress,
                    record.revision
                );
                let broken = Err(Invariant::WatchOrder.broken(what));
                return self.check(broken);
            }
        }
        for watch in self.streams.iter().flat_map(|stream| &stream.watches) {
            let next = range_watches::next(&self.ledger.history, &watch.keys, watch.next);
            if let Some(record) = next {
                let what = format!(
                    "a watcher of {:?} saw all before {}, but never {}",
                    watch.keys, watch.next, record.revision
                );
                let broken = Err(Invariant::RangeWatches.broken(what));
                return self.check(broken);
            }
        }
    }
}

fn encoded(state: &State) -> Vec<Vec<u8>> {
    let mut records = Vec::new();
    let Ok(()) = codec::encode(state, |record| {
        records.push(record.to_vec());
        Ok::<(), !>(())
    });
    records
}
