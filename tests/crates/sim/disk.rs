//! When WalWriter and Snapshotter run, and what becomes of a process whose disk fails.

use callboard::actors::raft_node::engine::RaftInput;
use callboard::actors::raft_node::wal_entry::to_raft;
use callboard::actors::snapshotter::{SnapshotTaken, SnapshotterCommand};
use callboard::storage::wal::{EntryRange, WalError};
use callboard::types::MemberId;

use super::invariants::Invariant;
use super::member::Running;
use super::plan::Stop;
use super::settings::MS;
use super::world::{Event, World};

/// Smaller writes fit into a sector, which a disk writes whole or not at all.
const TORN_BYTES_MIN: usize = 700;

impl World {
    /// WalWriter takes up what waits for it as soon as the disk allows.
    pub fn wal_soon(&mut self, m: usize) {
        let member = &mut self.members[m];
        let Some(mailboxes) = &mut member.mailboxes else { return };
        if !std::mem::replace(&mut mailboxes.is_wal_due, true) {
            let delay = member.latency / 2 + member.random.below(member.latency);
            let life = member.life;
            self.after(delay, Event::WalStep { m, life });
        }
    }

    /// WalWriter writes what waits for it.
    pub fn wal_step(&mut self, m: usize) {
        if let Some(mailboxes) = &mut self.members[m].mailboxes {
            mailboxes.is_wal_due = false;
            if std::mem::take(&mut mailboxes.wal_bytes) > TORN_BYTES_MIN {
                self.plan_torn_write(m);
            }
        }
        self.use_wal(m, |run| run.wal.handle_messages(&mut run.persisted).map(drop));
    }

    /// Stops the disk after the write that follows, before its sync, if the plan says so.
    fn plan_torn_write(&mut self, m: usize) {
        let member = &mut self.members[m];
        if member.stop_at.is_none()
            && let Some((stop, down)) = member.torn_write.take()
        {
            let step = member.disk.steps() + 1;
            member.stop_at = Some((step, stop, down));
            member.disk.stop_at(step);
        }
    }

    /// WalWriter uses a quiet moment, unless it ran since that was planned.
    pub fn wal_quiet(&mut self, m: usize, steps: u64) {
        let run = self.members[m].run.as_ref();
        if run.is_some_and(|run| run.wal_steps == steps && run.wal.is_idle()) {
            self.use_wal(m, |run| run.wal.do_idle_work(&mut run.persisted));
        }
    }

    fn use_wal(&mut self, m: usize, work: impl FnOnce(&mut Running) -> Result<(), WalError>) {
        let life = self.members[m].life;
        let Some(run) = &mut self.members[m].run else { return };
        run.wal_steps += 1;
        if let Err(error) = work(run) {
            return self.disk_failed(m, &error.to_string());
        }
        let (steps, idle_delay) = (run.wal_steps, run.wal.idle_work_delay().as_micros() as u64);
        let is_idle = run.wal.is_idle();
        for batch in std::mem::take(&mut run.persisted) {
            self.tell_persisted(m, batch.number);
        }
        if is_idle {
            self.after(idle_delay, Event::WalQuiet { m, life, steps });
        } else {
            self.wal_soon(m);
        }
    }

    /// Reads entries back from the WAL for a follower.
    pub fn read_wal(&mut self, m: usize, peer: MemberId, range: EntryRange) {
        let bytes_max = self.members[m].random.pick(&[0, 4 << 10, 4 << 20]);
        let Some(run) = &mut self.members[m].run else { return };
        let entries = run.wal_reader.read(range, bytes_max).unwrap_or_default();
        self.stats.wal_reads += u64::from(!entries.is_empty());
        let entries = entries.into_iter().map(to_raft).collect();
        self.tell_raft_input(m, RaftInput::WalRead { peer, entries });
    }

    /// A failed disk ends the process. It may be that the plan stops it there.
    pub fn disk_failed(&mut self, m: usize, error: &str) {
        let member = &mut self.members[m];
        let planned = member.stop_at.take().filter(|(step, ..)| member.disk.steps() >= *step);
        let (stop, down) = match planned {
            Some((_, stop, down)) => (stop, down),
            None if member.down_after_error > 0 => (Stop::Process, member.down_after_error),
            None => {
                let what = format!("the disk of {} fails without a fault: {error}", m + 1);
                return self.check(Err(Invariant::Recovery.broken(what)));
            }
        };
        self.trace.line(self.now, || format!("{} ends: {error}", m + 1));
        self.stop(m, stop);
        self.after(down, Event::Boot { m });
    }

    /// Gives Snapshotter a command.
    pub fn tell_snapshotter(&mut self, m: usize, command: SnapshotterCommand) {
        let member = &mut self.members[m];
        let delay = MS + member.random.below(4 * member.latency);
        let life = member.life;
        self.after(delay, Event::Snapshotter { m, life, command });
    }

    pub fn snapshotter(&mut self, m: usize, command: SnapshotterCommand) {
        let Some(run) = &mut self.members[m].run else { return };
        run.snapshotter.handle(command, &mut run.taken);
        let taken = std::mem::take(&mut run.taken);
        if !run.wal.is_idle() {
            self.wal_soon(m);
        }
        for SnapshotTaken(snapshot) in taken {
            self.stats.snapshots += 1;
            self.tell_raft_input(m, RaftInput::SnapshotTaken(snapshot));
        }
        self.check_scrubbing(m);
        self.stop_if_planned(m);
    }

    /// Stops the process if its disk has reached the planned step. WalWriter finds that by itself; other parts of a
    /// member survive an error of the disk.
    pub fn stop_if_planned(&mut self, m: usize) {
        let member = &self.members[m];
        if member.stop_at.is_some_and(|(step, ..)| member.disk.steps() >= step) {
            self.disk_failed(m, "the disk stops");
        }
    }
}
