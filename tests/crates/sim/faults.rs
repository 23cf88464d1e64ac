//! Carries out the faults of the plan, and ends those that last for some time.

use callboard::actors::raft_node::engine::RaftInput;
use callboard::storage::disk::Disk;
use callboard::storage::sim_disk::InjectedFault as DiskFault;
use raft::eraftpb::{Message, MessageType};
use std::path::Path;

use super::plan::{Fault, Shape, Stop};
use super::world::{Event, World, id_of};

impl World {
    pub fn fault(&mut self, number: usize) {
        let mut fault = self.plan.0[number].fault.clone();
        if self.misses_replica(&mut fault) {
            return;
        }
        self.redirect(&mut fault);
        if self.is_spared(&fault) {
            return;
        }
        if !matches!(fault, Fault::RestoreDisk(_)) {
            *self.stats.faults.entry(fault.kind()).or_default() += 1; // counted when it happens, which may be later
        }
        self.trace.line(self.now, || format!("FAULT {fault:?}"));
        match fault {
            Fault::Crash { member, stop, down } => self.crash(member, stop, down),
            Fault::PowerCut { stop, down } => {
                for m in 0..self.members.len() {
                    self.crash(m, stop, down);
                }
            }
            Fault::CrashAtStep { member, steps, stop, down } => {
                let member = &mut self.members[member];
                let step = member.disk.steps() + steps;
                if member.run.is_some() && member.stop_at.is_none() {
                    member.stop_at = Some((step, stop, down));
                    member.disk.stop_at(step);
                }
            }
            Fault::TornWrite { member, stop, down } => {
                self.members[member].torn_write = Some((stop, down));
            }
            Fault::CrashAfterVote { stop, down } => self.crash_after_vote = Some((stop, down)),
            Fault::Pause { member, long } => {
                if self.members[member].run.is_some() {
                    self.members[member].paused_until = self.now + long;
                }
            }
            Fault::FreezeLeader { long } => {
                if let Some(leader) = self.leader() {
                    self.members[leader].paused_until = self.now + long;
                    self.partition(number, &Shape::IsolateLeader, long + self.settings.election());
                    if self.settings.lease_per_mille > 0 && self.settings.members > 1 {
                        self.after(long, Event::RenewLeases { m: leader });
                    }
                }
            }
            Fault::Partition { shape, long } => self.partition(number, &shape, long),
            Fault::Clog { from, to, long } => {
                self.links.clogged_until.insert((from, to), self.now + long);
            }
            Fault::Firewall { member, long } => {
                self.links.firewalled.insert(member);
                self.after(long, Event::Undo { number });
            }
            Fault::Throttle { member, bytes_per_second, long } => {
                self.links.bytes_per_second.insert(member, bytes_per_second);
                self.after(long, Event::Undo { number });
            }
            Fault::Lossy { lost, twice, late, long } => {
                (self.links.lost, self.links.twice, self.links.late) = (lost, twice, late);
                self.after(long, Event::Undo { number });
            }
            Fault::SlowDisk { member, latency, long } => {
                self.members[member].latency = latency;
                self.after(long, Event::Undo { number });
            }
            Fault::SlowDisks { latency, long } => {
                self.members.iter_mut().for_each(|member| member.latency = latency);
                self.after(long, Event::Undo { number });
            }
            Fault::BusyStore { member, long } => {
                let members = self.members.iter_mut().enumerate();
                let busy = members.filter(|(m, _)| member.is_none_or(|member| member == *m));
                for mailboxes in busy.filter_map(|(_, member)| member.mailboxes.as_mut()) {
                    mailboxes.store_busy_until = self.now + long;
                }
            }
            Fault::LateFounder { member, delay } => self.members[member].down_until = delay,
            Fault::Clone { member, long } => self.start_clone(member, long),
            Fault::FullDisk { member, long } => {
                self.members[member].disk.set_full(true);
                self.after(long, Event::Undo { number });
            }
            Fault::LeaderDisk { is_full, long } => self.break_leader_disk(is_full, long),
            Fault::DiskError { member, steps, down } => {
                let member = &mut self.members[member];
                member.disk.fail_at(member.disk.steps() + steps, DiskFault::Eio);
                member.down_after_error = down;
            }
            Fault::BitRot { member, down } => self.flip_bit(member, down),
            Fault::CopyDisk { member } => self.copy_disk(member),
            Fault::RestoreDisk(rollback) => self.restore_disk(rollback),
            Fault::WipeDisk { member, is_existing, down } => {
                self.wipe_disk(member, is_existing, down);
            }
            Fault::LoseMember { member } => {
                self.stop(member, Stop::Lose);
                self.members[member].gone = true;
                self.lost = Some(member);
                self.excuse_lost_member();
            }
            Fault::WallJump { member, seconds } => {
                self.members[member].wall_offset += seconds * 1_000_000_000;
            }
            Fault::Transfer => {
                if let Some(leader) = self.leader() {
                    let to = number % (self.members.len() + 1);
                    let to = (to < self.members.len()).then(|| id_of(to));
                    self.tell_raft_input(leader, RaftInput::Transfer(to));
                }
            }
            Fault::Members(change) => self.order_change(change),
        }
    }

    fn partition(&mut self, number: usize, shape: &Shape, long: u64) {
        let links = self.links_of(shape);
        for &link in &links {
            *self.links.cut.entry(link).or_default() += 1;
        }
        self.cuts.insert(number, links);
        self.after(long, Event::Undo { number });
    }

    pub fn crash(&mut self, m: usize, stop: Stop, down: u64) {
        let member = &mut self.members[m];
        if member.gone || (member.run.is_none() && member.life == 0) {
            return;
        }
        member.down_until = member.down_until.max(self.now + down);
        self.trace.line(self.now, || format!("{} crashes ({stop:?})", m + 1));
        self.stop(m, stop);
        self.after(down, Event::Boot { m });
    }

    /// Stops a member that has just sent a vote, if the plan says so.
    pub fn crash_after_vote(&mut self, m: usize, message: &Message) {
        let votes = match message.get_msg_type() {
            MessageType::MsgRequestVote => true,
            MessageType::MsgRequestVoteResponse => !message.reject,
            _ => false,
        };
        if votes && let Some((stop, down)) = self.crash_after_vote.take() {
            self.after(1, Event::Crash { m, life: self.members[m].life, stop, down });
        }
    }

    /// Flips a bit on a member's disk, either while it runs or after marking the log as synced and
    /// stopping it.
    fn flip_bit(&mut self, m: usize, down: u64) {
        if self.flip_bit_while_running(m) {
            return;
        }
        let Some(run) = &mut self.members[m].run else { return };
        // It prepares space first, and then marks the log as synced.
        let is_busy = !run.wal.is_idle() || run.wal.engine().is_waiting();
        if is_busy || (0..2).any(|_| run.wal.do_idle_work(&mut run.persisted).is_err()) {
            return;
        }
        self.crash(m, Stop::Lose, down);
        let member = &mut self.members[m];
        member.corrupt = true;
        self.lost = Some(m);
        let mut files = Vec::new();
        for dir in ["/data/member/wal", "/data/member/snap"].map(Path::new) {
            let names = member.disk.list(dir).unwrap_or_default();
            files.extend(names.iter().map(|name| dir.join(name)));
        }
        if files.is_empty() {
            return;
        }
        let file = files.swap_remove(member.random.below(files.len() as u64) as usize);
        let random = &mut member.random;
        member.disk.corrupt(&file, |bytes| {
            let used = bytes.iter().rposition(|&byte| byte != 0).map_or(0, |at| at + 1);
            if used > 0 {
                bytes[random.below(used as u64) as usize] ^= 1 << random.below(8);
            }
        });
        self.trace.line(self.now, || format!("a bit flips in {}", file.display()));
    }

    fn links_of(&self, shape: &Shape) -> Vec<(usize, usize)> {
        let all = 0..self.members.len();
        let pairs = all.clone().flat_map(|from| all.clone().map(move |to| (from, to)));
        let leader = self.leader().unwrap_or(0);
        let is_cut = |&(from, to): &(usize, usize)| match *shape {
            Shape::Isolate(m) => from == m || to == m,
            Shape::IsolateLeader => from == leader || to == leader,
            Shape::DeafLeader { hears: true } => from == leader,
            Shape::DeafLeader { hears: false } => to == leader,
            Shape::Halves(side) => (side >> from) & 1 != (side >> to) & 1,
            Shape::Ring => {
                let many = self.members.len();
                (from + 1) % many != to && (to + 1) % many != from
            }
            Shape::OneWay(a, b) => (from, to) == (a, b),
        };
        pairs.filter(|(from, to)| from != to).filter(is_cut).collect()
    }

    /// Ends a fault that lasts for some time.
    pub fn undo(&mut self, number: usize) {
        if self.healed_at.is_some() {
            return;
        }
        match self.plan.0[number].fault {
            Fault::Partition { .. } | Fault::FreezeLeader { .. } => {
                for link in self.cuts.remove(&number).unwrap_or_default() {
                    *self.links.cut.entry(link).or_default() -= 1;
                }
                self.trace.line(self.now, || "a partition heals".to_owned());
            }
            Fault::Firewall { member, .. } => _ = self.links.firewalled.remove(&member),
            Fault::Throttle { member, .. } => _ = self.links.bytes_per_second.remove(&member),
            Fault::Lossy { .. } => {
                (self.links.lost, self.links.twice, self.links.late) = (0, 0, 0);
            }
            Fault::SlowDisk { member, .. } => {
                self.members[member].latency = self.settings.disk_latency;
            }
            Fault::SlowDisks { .. } => {
                self.members
                    .iter_mut()
                    .for_each(|member| member.latency = self.settings.disk_latency);
            }
            Fault::FullDisk { member, .. } => self.members[member].disk.set_full(false),
            _ => {}
        }
    }
}
