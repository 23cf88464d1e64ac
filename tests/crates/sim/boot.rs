//! How a member starts and stops: as the server does, by recovery from its disk.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::{Arc, atomic::Ordering};
use std::time::Duration;

use callboard::actors::corruption_check::engine::CorruptionChecker;
use callboard::actors::lease_keeper::engine::LeaseKeeperEngine;
use callboard::actors::mailbox::{MailboxLimiter, thread_waker};
use callboard::actors::raft_node::driver::{RaftDriver, RaftDriverConfig};
use callboard::actors::raft_node::engine::{RaftEngine, RaftStartState};
use callboard::actors::raft_node::wal_entry::to_raft;
use callboard::actors::snapshotter::driver::{SnapshotterDeps, SnapshotterDriver};
use callboard::actors::snapshotter::{
    engine::Policy, engine::scrub::ScrubConfig, upload::SnapshotUpload,
};
use callboard::actors::store::apply_timer::ApplyTimer;
use callboard::actors::store::compactor::{Compactor, Retention};
use callboard::actors::store::driver::{StoreDriver, StoreDriverConfig};
use callboard::actors::store::engine::StoreEngine;
use callboard::actors::wal_writer::driver::{WalWriterDeps, WalWriterDriver};
use callboard::actors::wal_writer::{WalStatus, engine::WalWriterEngine};
use callboard::command::{Command, ProposalId};
use callboard::published::{MemberIdentity, PublishedState};
use callboard::startup::{InitialMembership, Loaded};
use callboard::storage::data_dir::DataDir;
use callboard::storage::disk::Disk;
use callboard::storage::known_peers::KnownPeers;
use callboard::storage::member_init;
use callboard::storage::mvcc::State;
use callboard::storage::recovery::{self, Recovered};
use callboard::storage::sim_disk::Crash;
use callboard::storage::snapshot::SnapshotDir;
use callboard::storage::wal::{WalMeta, WalOptions, WalReader};
use callboard::types::{Index, MemberId};
use raft::eraftpb::HardState;

use super::handshakes::{directory_id, load_roster};
use super::healing::HealingEvent;
use super::invariants::Invariant;
use super::invariants::durability::{Durable, LogRecord};
use super::ledger::initial_state;
use super::machine::{Exit, Opened, ROOT};
use super::member::{Mailboxes, Running};
use super::plan::Stop;
use super::random::Random;
use super::settings::{HEARTBEAT, MS, SECOND};
use super::world::{Event, World, id_of};

impl World {
    /// Stops a process. Its disk keeps what `stop` says. All who wait for a reply of the process learn that it is gone.
    pub fn stop(&mut self, m: usize, stop: Stop) {
        let seed = self.members[m].random.next();
        let crash = match stop {
            Stop::Process => Crash::Process,
            Stop::Lose => Crash::LoseAll,
            Stop::Some => Crash::Random { seed },
            Stop::Torn => Crash::Torn { seed },
        };
        let member = &mut self.members[m];
        member.paused_until = 0;
        member.stop_at = None;
        let run = member.run.take();
        member.mailboxes = None;
        member.starting = None;
        member.commits.clear();
        member.disk.crash(crash);
        if run.is_some() {
            self.stats.crashes += 1;
            self.trace.note(&[100, m as u64, stop as u64]);
        }
    }

    /// Handles a process that has ended with a disk error during its startup.
    pub fn boot_failed(&mut self, m: usize, error: &str) {
        let member = &mut self.members[m];
        member.boots_failed += 1;
        let stopped = member.stop_at.take().filter(|(step, ..)| member.disk.steps() >= *step);
        let full = error.contains("no storage space");
        let faulty = error.contains("simulated");
        self.trace.line(self.now, || format!("{} cannot start: {error}", m + 1));
        if let Some((_, stop, down)) = stopped {
            self.stop(m, stop);
            self.after(down, Event::Boot { m });
        } else if full || faulty {
            self.members[m].disk.crash(Crash::Process);
            self.after(500 * MS, Event::Boot { m });
        } else {
            let what = format!("member {} does not start: {error}", m + 1);
            self.check(Err(Invariant::Recovery.broken(what)));
        }
    }

    /// Loads a member's files. With an identity, first creates them.
    pub fn open(
        &self,
        m: usize,
        initial: Option<InitialMembership>,
    ) -> Result<Loaded<Box<Opened>>, Exit> {
        let text = |error: &dyn std::error::Error| Exit::Disk(error.to_string());
        let member = &self.members[m];
        let disk: Arc<dyn Disk> = Arc::new(member.disk.clone());
        let options = WalOptions { segment_bytes: self.settings.segment_bytes, fsync: true };
        let data_dir = DataDir::open(&*disk, Path::new(ROOT), None).map_err(|e| text(&e))?;
        if let Some(InitialMembership { cluster: cluster_id, own: member_id, founders }) = initial {
            let voters: Vec<MemberId> = founders.iter().map(|member| member.id).collect();
            let state =
                if founders.is_empty() { State::new(founders) } else { initial_state(founders) };
            let meta = WalMeta { cluster_id, member_id, voters, learners: Vec::new() };
            member_init::init_member(&disk, &data_dir, meta, &state, options)
                .map_err(|e| text(&e))?;
        }
        let _ = data_dir.create_log_marker(&*disk); // on a full disk it waits
        let snapshots = SnapshotDir::new(Arc::clone(&disk), data_dir.snap());
        let genesis = |_: &WalMeta| State::new(Vec::new());
        let found = recovery::recover(&disk, data_dir.wal(), &snapshots, options, genesis, |_| {});
        let (recovered, wal) = match found {
            Err(error) if error.is_corruption() && member.corrupt => {
                return Ok(Loaded::Corrupt(error.to_string()));
            }
            found => found.map_err(|e| text(&e))?,
        };
        let mut known_peers = KnownPeers::open(&disk, &data_dir).map_err(|e| text(&e))?;
        let random =
            Random::of(self.options.seed, "directory", m as u64 * 1000 + member.life).next();
        known_peers.identify(id_of(m), directory_id(random)).map_err(|e| text(&e))?;
        Ok(Loaded::Ready(Box::new(Opened { data_dir, snapshots, recovered, wal, known_peers })))
    }

    pub fn start(&mut self, m: usize, opened: Opened) {
        self.check_recovered(m, &opened.recovered);
        self.note_known_voters(m, opened.recovered.state.membership());
        let member = &mut self.members[m];
        member.life += 1;
        member.boots_failed = 0;
        member.given_to_store = opened.recovered.state.applied_index;
        let life = member.life;
        let (mailboxes, run) = self.build(m, opened);
        let member = &mut self.members[m];
        member.published = Some(Arc::clone(&run.published));
        (member.mailboxes, member.run) = (Some(mailboxes), Some(Box::new(run)));
        self.tell_raft(m, |raft, outputs| raft.start(outputs));
        self.publish(m);
        let phase = self.members[m].random.below(HEARTBEAT);
        self.after(phase, Event::Tick { m, life });
        self.after(self.members[m].beat(100 * MS), Event::StoreTick { m, life });
        self.after(SECOND / 10 + phase, Event::CheckSnapshot { m, life });
        self.wal_soon(m);
    }

    /// Proposes a member's name and client URLs, and later again if that has had no effect.
    pub fn publish(&mut self, m: usize) {
        let publish = Command::PublishMember {
            id: id_of(m),
            name: format!("m{}", m + 1),
            client_urls: vec![format!("http://m{}:2379", m + 1)],
        };
        self.tell_raft(m, |raft, outputs| _ = raft.propose(publish, None, outputs));
        let retry = HealingEvent::Publish { m, life: self.members[m].life };
        self.after(3 * SECOND, Event::Healing(Box::new(retry)));
    }

    /// Compares what recovery found with the truth, and with what the member had on disk before.
    fn check_recovered(&mut self, m: usize, recovered: &Recovered) {
        let Recovered { state, entries, hard_state: hard, report, .. } = recovered;
        self.stats.torn_logs += u64::from(report.torn.is_some());
        let applied = (state.applied_index, state.applied_term);
        let terms = entries.iter().map(|entry| (entry.index, entry.term));
        let terms: Vec<_> = [applied].into_iter().chain(terms).collect();
        let last = terms.last().map_or((0, 0), |(index, term)| (term.0, index.0));
        let found = Durable { last, term: hard.term.0, vote: hard.vote.0 };
        let result = self.ledger.write(Some(state.applied_term), entries);
        self.check(result);
        let result = self.persisted_stays(m, found);
        self.check(result);
        self.members[m].log = LogRecord::new(found, terms);
        let (index, term) = (applied.0.0, applied.1.0);
        if index > 0 {
            let member = format!("member {} at its start", m + 1);
            let result = self.ledger.commit(&member, index, term, hard.term.0, self.now);
            self.check(result);
            self.compare_state(m, state);
        }
        self.trace.line(self.now, || {
            let snapshot = recovered.snapshot.as_ref().map_or(Index(0), |meta| meta.index);
            format!(
                "{} starts: snapshot {snapshot}, applied {index}/{term}, last {}/{}, term {}",
                m + 1,
                last.1,
                last.0,
                hard.term
            )
        });
    }

    /// Builds the actors of a process from what is on its disk.
    fn build(&self, m: usize, opened: Opened) -> (Mailboxes, Running) {
        let Opened { data_dir, snapshots, recovered, wal, known_peers } = opened;
        let cluster_id = recovered.meta.cluster_id;
        let (member, settings) = (&self.members[m], &self.settings);
        let disk: Arc<dyn Disk> = Arc::new(member.disk.clone());
        let state = recovered.state.clone();
        let snapshot = recovered.snapshot.as_ref().map_or(Index(0), |meta| meta.index);
        let identity =
            MemberIdentity { cluster_id, member_id: member.id, name: format!("m{}", m + 1) };
        let published = PublishedState::new(identity, state.clone());
        load_roster(&published, &known_peers);
        let wal_status = Arc::new(WalStatus::default());
        wal_status.snapshot_index.store(snapshot.0, Ordering::Release);

        let config = RaftDriverConfig {
            published: Arc::clone(&published),
            wal_limiter: MailboxLimiter::new("wal-writer", settings.wal_slots),
            apply_limiter: MailboxLimiter::new("apply", settings.apply_slots),
            wal_status: Arc::clone(&wal_status),
            corruption_checker: CorruptionChecker::new(settings.corruption_check_ticks, 100),
            freshness: self.start_freshness(m, state.applied_index),
            proposal_bytes_max: 1 << 20,
            first_proposal: ProposalId::first_of(member.life),
        };
        let raft = RaftEngine::new(self.raft_start_state(m, recovered), &self.logger);
        let mut raft = raft.expect("a recovered log is valid");
        raft.retention_mut().memory_bytes = settings.log_memory_bytes;
        let raft = RaftDriver::new(raft, config);
        let wal_reader = WalReader::new(Arc::clone(&disk), data_dir.wal().to_owned());

        let compactor = Compactor::new(Retention::Revisions(settings.history_kept), 0);
        let store = StoreEngine::new(member.id, state, compactor, member.wall_clock(self.now));
        let config = StoreDriverConfig {
            published: Arc::clone(&published),
            stats: Arc::default(),
            timer: ApplyTimer { metrics: Arc::clone(&self.metrics), warn_after: Duration::MAX },
        };
        let store = StoreDriver::new(store.with_checkpoints(settings.checkpoint_ticks), config);

        let waker = Arc::default();
        let (to_wal, batches) = thread_waker::channel(&waker, settings.wal_slots);
        let (wal_commands, commands) = thread_waker::channel(&waker, 1000);
        let deps =
            WalWriterDeps { status: Arc::clone(&wal_status), metrics: Arc::clone(&self.metrics) };
        let wal = WalWriterEngine::new(wal, snapshot);
        let wal = WalWriterDriver::new(wal, batches, commands, deps);

        // Some processes have no memory for a second state, and restart when they receive one.
        let is_small =
            Random::of(self.options.seed, "memory", m as u64 * 1000 + member.life).per_mille(150);
        let uploads = SnapshotUpload::new(snapshots.clone(), cluster_id).limited(move || !is_small);
        let deps = SnapshotterDeps {
            disk,
            dir: snapshots,
            keep: settings.snapshots_kept,
            policy: Policy {
                ratio_percent: settings.snapshot_ratio_percent,
                bytes_min: u64::MAX,
                entries: settings.snapshot_entries,
            },
            scrub: ScrubConfig {
                interval: self.healing.scrub_interval,
                wal_dir: data_dir.wal().to_owned(),
            },
            published: Arc::clone(&published),
            wal: wal_status,
            wal_writer: wal_commands,
            metrics: Arc::clone(&self.metrics),
        };
        let clock = Arc::clone(&self.clock);
        let clock = move || Duration::from_micros(clock.load(Ordering::Relaxed));
        let (snapshotter, mut taken) = (SnapshotterDriver::new(deps, clock, |_| ()), Vec::new());
        snapshotter.start(&mut taken);
        let run = Running {
            raft,
            store,
            lease_keeper: LeaseKeeperEngine::new(member.id, ProposalId::first_of(member.life).0),
            lease_callers: BTreeMap::new(),
            next_lease_request: 0,
            wal,
            persisted: Vec::new(),
            wal_steps: 0,
            snapshotter,
            taken,
            uploads,
            published,
            known_peers,
            wal_reader,
            _data_dir: data_dir,
        };
        let mailboxes = Mailboxes {
            raft: VecDeque::new(),
            is_raft_due: false,
            store: VecDeque::new(),
            is_store_due: false,
            has_store_tick: false,
            store_busy_until: 0,
            wal: to_wal,
            is_wal_due: false,
            wal_bytes: 0,
        };
        (mailboxes, run)
    }

    fn raft_start_state(&self, m: usize, recovered: Recovered) -> RaftStartState {
        let (member, settings) = (&self.members[m], &self.settings);
        let recent = recovered.recent.last(settings.catch_up_entries as usize);
        let found = recovered.hard_state;
        let mut hard_state = HardState::default();
        (hard_state.term, hard_state.vote) = (found.term.0, found.vote.0);
        hard_state.commit = found.commit.0;
        let start = m as u64 * 1000 + member.life;
        RaftStartState {
            promote_learners: settings.promote_learners,
            id: member.id,
            election_ticks: settings.election_ticks,
            pre_vote: settings.pre_vote,
            proposal_ticks: settings.proposal_ticks,
            uncommitted_bytes_max: settings.uncommitted_bytes_max,
            keeps_log: settings.keeps_log(),
            catch_up_entries: settings.catch_up_entries,
            seed: Random::of(self.options.seed, "boot", start).next(),
            applied: recovered.state.applied_index,
            before: recent.after,
            hard_state,
            membership: Arc::clone(recovered.state.membership()),
            entries: recent.entries.into_iter().chain(recovered.entries).map(to_raft).collect(),
        }
    }
}
