//! A member: its disk and, while its process runs, the product's drivers of its actors with their
//! mailboxes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use callboard::actors::lease_keeper::LeaseRequestError;
use callboard::actors::lease_keeper::engine::{LeaseKeeperEngine, RequestId};
use callboard::actors::mailbox::{ReplySender, thread_waker::WakingSender};
use callboard::actors::raft_node::driver::RaftDriver;
use callboard::actors::raft_node::engine::RaftInput;
use callboard::actors::snapshotter::upload::SnapshotUpload;
use callboard::actors::snapshotter::{SnapshotTaken, driver::SnapshotterDriver};
use callboard::actors::store::driver::StoreDriver;
use callboard::actors::wal_writer::{Append, Persisted, driver::WalWriterDriver};
use callboard::published::PublishedState;
use callboard::startup::eligibility::Applicant;
use callboard::storage::data_dir::DataDir;
use callboard::storage::known_peers::KnownPeers;
use callboard::storage::mvcc::State;
use callboard::storage::sim_disk::SimDisk;
use callboard::storage::wal::WalReader;
use callboard::types::{Index, Leadership, MemberId, Moment, UnixNanos};
use callboard::wire::LeaseState;

use super::invariants::durability::LogRecord;
use super::machine::Starting;
use super::outputs::Outputs;
use super::plan::Stop;
use super::random::Random;
use super::settings::{Options, Planted, Settings};
use super::world::{Event, World, id_of};

/// A message to RaftNode: what its actor does with it.
pub type RaftMessage = Box<dyn FnOnce(&mut RaftDriver, &mut Outputs<'_>)>;
pub type StoreMessage = Box<dyn FnOnce(&mut StoreDriver, &mut Outputs<'_>)>;

/// A client that waits for LeaseKeeper's response.
pub type LeaseCaller = ReplySender<Result<Vec<LeaseState>, LeaseRequestError>>;

/// The mailboxes of a process. Each `is_due` flag means that the actor's next step is scheduled.
#[allow(clippy::struct_excessive_bools, reason = "independent flags of several actors")]
pub struct Mailboxes {
    pub raft: VecDeque<RaftMessage>,
    pub is_raft_due: bool,
    pub store: VecDeque<StoreMessage>,
    pub is_store_due: bool,
    pub has_store_tick: bool,
    /// The Store handles no message before this time.
    pub store_busy_until: u64,
    pub wal: WakingSender<Append>,
    pub is_wal_due: bool,
    /// Bytes of the entries that wait for WalWriter.
    pub wal_bytes: usize,
}

/// The actors of a process.
pub struct Running {
    pub raft: RaftDriver,
    pub store: StoreDriver,
    pub lease_keeper: LeaseKeeperEngine,
    pub lease_callers: BTreeMap<RequestId, LeaseCaller>,
    pub next_lease_request: u64,
    pub wal: WalWriterDriver,
    /// Batches that WalWriter reports as persisted.
    pub persisted: Vec<Persisted>,
    /// How often WalWriter ran.
    pub wal_steps: u64,
    pub snapshotter: SnapshotterDriver,
    /// Snapshots that Snapshotter offers to peers.
    pub taken: Vec<SnapshotTaken>,
    pub uploads: SnapshotUpload,
    pub published: Arc<PublishedState>,
    pub known_peers: KnownPeers,
    /// Shared by all followers, so that reads both continue and restart.
    pub wal_reader: WalReader,
    pub _data_dir: DataDir,
}

impl Running {
    /// The state that clients read.
    pub fn state(&self) -> Arc<State> {
        self.published.state.load_full()
    }
}

/// A member with its disk, its clocks, and the faults that are planned for it.
#[expect(clippy::struct_excessive_bools, reason = "independent properties")]
pub struct Member {
    pub id: MemberId,
    pub disk: SimDisk,
    /// Starts so far.
    pub life: u64,
    /// `None` while the process is down, and while one of the actors works.
    pub run: Option<Box<Running>>,
    /// `None` while the process is down.
    pub mailboxes: Option<Mailboxes>,
    /// What its last process has published, which its messages in flight still speak for.
    pub published: Option<Arc<PublishedState>>,
    /// It is one of the cluster's first members.
    pub founder: bool,
    /// Its configuration for starting without data.
    pub applicant: Option<Applicant>,
    /// Its process, until that serves.
    pub starting: Option<Starting>,
    /// Its operator has set `unsafe-quorum-bootstrap`.
    pub accepts_any_quorum: bool,
    /// Another member has accepted a message from it.
    pub was_heard: bool,
    /// It was removed, and its process is to stop.
    pub is_removed: bool,
    /// It was lost or removed, and never starts again.
    pub gone: bool,
    pub corrupt: bool,
    pub down_until: u64,
    pub paused_until: u64,
    pub drift_percent: i64,
    pub wall_offset: i64,
    pub latency: u64,
    /// The disk stops the process at this step, in this way, for so long.
    pub stop_at: Option<(u64, Stop, u64)>,
    /// Power fails between the next write to the log and its sync, in this way, for so long.
    pub torn_write: Option<(Stop, u64)>,
    /// How long the process is down should the disk fail.
    pub down_after_error: u64,
    /// What is in its log, and what it reported of that.
    pub log: LogRecord,
    /// Index and term of the entries that were committed in this turn of RaftNode.
    pub commits: Vec<(u64, u64)>,
    /// The last entry that was given to the Store.
    pub given_to_store: Index,
    pub random: Random,
    pub boots_failed: u64,
    /// Uploads of snapshots whose outcome was not reported yet.
    pub reports: BTreeSet<u64>,
    pub next_report: u64,
}

impl Member {
    pub fn new(options: &Options, settings: &Settings, m: usize, founder: bool) -> Member {
        let mut random = Random::of(options.seed, "member", m as u64);
        let drift = settings.drift_percent;
        Member {
            id: id_of(m),
            disk: SimDisk::new(),
            life: 0,
            run: None,
            mailboxes: None,
            published: None,
            founder,
            applicant: None,
            starting: None,
            accepts_any_quorum: false,
            was_heard: false,
            is_removed: false,
            gone: false,
            corrupt: false,
            down_until: 0,
            paused_until: 0,
            drift_percent: random.below(2 * drift + 1) as i64 - drift as i64,
            wall_offset: (random.below(1000) * settings.skew * 1000 / 1000) as i64,
            latency: settings.disk_latency,
            stop_at: None,
            torn_write: None,
            down_after_error: 0,
            log: LogRecord::default(),
            commits: Vec::new(),
            given_to_store: Index(0),
            random,
            boots_failed: 0,
            reports: BTreeSet::new(),
            next_report: 0,
        }
    }

    /// How long this member's clock takes for `duration`.
    pub fn beat(&self, duration: u64) -> u64 {
        duration * 100 / (100 + self.drift_percent) as u64
    }

    pub fn moment(&self, now: u64) -> Moment {
        let steady = UnixNanos(now * 10 * (100 + self.drift_percent) as u64);
        Moment { wall: self.wall_clock(now), steady }
    }

    pub fn wall_clock(&self, now: u64) -> UnixNanos {
        const BASE: i64 = 1_700_000_000_000_000_000;
        let own = (now * 1000) as i64 * (100 + self.drift_percent) / 100;
        UnixNanos((BASE + own + self.wall_offset) as u64)
    }
}

impl World {
    /// Puts a message into RaftNode's mailbox.
    pub fn tell_raft(
        &mut self,
        m: usize,
        message: impl FnOnce(&mut RaftDriver, &mut Outputs<'_>) + 'static,
    ) {
        let Some(mailboxes) = &mut self.members[m].mailboxes else { return };
        mailboxes.raft.push_back(Box::new(message));
        if !mem::replace(&mut mailboxes.is_raft_due, true) {
            let delay = self.members[m].random.below(self.settings.scheduling_delay);
            let life = self.members[m].life;
            self.after(delay, Event::RaftTurn { m, life });
        }
    }

    pub fn tell_raft_input(&mut self, m: usize, input: RaftInput) {
        self.tell_raft(m, |raft, outputs| raft.handle(input, outputs));
    }

    /// RaftNode handles the messages in its mailbox and ends the turn.
    pub fn raft_turn(&mut self, m: usize) {
        let Some(mut run) = self.members[m].run.take() else { return };
        let mut messages = VecDeque::new();
        if let Some(mailboxes) = &mut self.members[m].mailboxes {
            mailboxes.is_raft_due = false;
            messages = mem::take(&mut mailboxes.raft);
        }
        let mut outputs = Outputs { world: self, m };
        for message in messages {
            message(&mut run.raft, &mut outputs);
        }
        run.raft.scheduled_end_turn(&mut outputs);
        self.compare_commits(m, run.raft.engine().term().0);
        self.check_raft(m, &run);
        self.members[m].run = Some(run);
        if mem::take(&mut self.members[m].is_removed) {
            self.trace.line(self.now, || format!("{} is removed and ends", m + 1));
            self.stop(m, Stop::Process);
            self.members[m].gone = true;
        }
    }

    /// Compares the entries that a member's RaftNode committed in its last turn with the ledger.
    fn compare_commits(&mut self, m: usize, seen_in: u64) {
        let commits = mem::take(&mut self.members[m].commits);
        let (Some((first, _)), Some((last, _))) = (commits.first(), commits.last()) else { return };
        self.trace.line(self.now, || format!("{} commits {first} to {last}", m + 1));
        let member = format!("member {}", m + 1);
        for &(index, term) in &commits {
            let result = self.ledger.commit(&member, index, term, seen_in, self.now);
            self.check(result);
        }
    }

    /// Puts a message into the Store's mailbox.
    pub fn tell_store(
        &mut self,
        m: usize,
        message: impl FnOnce(&mut StoreDriver, &mut Outputs<'_>) + 'static,
    ) {
        let Some(mailboxes) = &mut self.members[m].mailboxes else { return };
        mailboxes.store.push_back(Box::new(message));
        if !mem::replace(&mut mailboxes.is_store_due, true) {
            let delay = self.members[m].random.below(self.settings.apply_delay);
            let life = self.members[m].life;
            self.after(delay, Event::StoreStep { m, life });
        }
    }

    /// A tenth of a second has passed by the member's clock.
    pub fn tick_store(&mut self, m: usize) {
        let everyone_is_leader = self.options.planted == Some(Planted::EveryoneExpiresLeases);
        let Member { id, run: Some(run), mailboxes: Some(mailboxes), .. } = &mut self.members[m]
        else {
            return;
        };
        // As in a member, the next tick is sent when this one has been handled.
        if mem::replace(&mut mailboxes.has_store_tick, true) {
            return;
        }
        let (status, own, sent) = (Arc::clone(&run.published), *id, self.now);
        self.tell_store(m, move |store, outputs| {
            let leadership = status.raft.leadership();
            if everyone_is_leader {
                status.raft.set_leadership(Leadership { leader: Some(own), ..leadership });
            }
            store.tick(Duration::from_micros(outputs.world.now - sent), outputs);
            status.raft.set_leadership(leadership);
        });
    }

    /// The Store handles the messages in its mailbox.
    pub fn store_step(&mut self, m: usize) {
        let Member { life, mailboxes, .. } = &self.members[m];
        let busy_until = mailboxes.as_ref().map_or(0, |it| it.store_busy_until);
        if busy_until > self.now {
            return self.after(busy_until - self.now, Event::StoreStep { m, life: *life });
        }
        let Some(mut run) = self.members[m].run.take() else { return };
        let mut messages = VecDeque::new();
        if let Some(mailboxes) = &mut self.members[m].mailboxes {
            (mailboxes.is_store_due, mailboxes.has_store_tick) = (false, false);
            messages = mem::take(&mut mailboxes.store);
        }
        for message in messages {
            let before = run.store.engine().state().applied_index;
            message(&mut run.store, &mut Outputs { world: self, m });
            if run.store.engine().state().applied_index != before {
                self.compare_state(m, run.store.engine().state());
            }
            if self.broken.is_some() {
                break;
            }
        }
        self.members[m].run = Some(run);
    }
}
