//! The simulated world: all of its parts, and the queue of events.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use callboard::actors::lease_keeper::engine::LeaseKeeperInput;
use callboard::actors::peer::LinkEvent;
use callboard::actors::snapshotter::SnapshotterCommand;
use callboard::metrics::Metrics;
use callboard::storage::mvcc::Member as MemberRecord;
use callboard::storage::wal::EntryRange;
use callboard::types::MemberId;
use callboard_common::replica::{is_replica, replica_id};

use super::backup::Backups;
use super::client_operations::Client;
use super::clients::{Op, Response};
use super::connections::Connections;
use super::generated::Workload;
use super::handshakes::Streams;
use super::healing::{Healing, HealingEvent, SUCCESSOR};
use super::invariants::{Violation, elections::Elections, votes::Votes};
use super::ledger::Ledger;
use super::member::Member;
use super::network::{Links, Parcel};
use super::older_disk::OlderDisks;
use super::operator::Operator;
use super::plan::{Plan, Rollback, Stop};
use super::random::Random;
use super::readers::Readers;
use super::replies::Replies;
use super::settings::{HEARTBEAT, MS, Options, Settings};
use super::streams::Stream;
use super::trace::Trace;
use super::watchers::Watcher;

/// An event. `m` is a member, `life` the start of its process that the event is for.
pub enum Event {
    Boot { m: usize },
    Round { process: u64 },
    Healing(Box<HealingEvent>),
    Clone { m: usize, until: u64 },
    ReadWal { m: usize, life: u64, peer: MemberId, range: EntryRange },
    Tick { m: usize, life: u64 },
    StoreTick { m: usize, life: u64 },
    RaftTurn { m: usize, life: u64 },
    StoreStep { m: usize, life: u64 },
    WalStep { m: usize, life: u64 },
    WalQuiet { m: usize, life: u64, steps: u64 },
    CheckSnapshot { m: usize, life: u64 },
    Snapshotter { m: usize, life: u64, command: SnapshotterCommand },
    LeaseKeeper { m: usize, life: u64, input: LeaseKeeperInput },
    ServeRead { m: usize, life: u64, op: usize, index: u64 },
    SnapshotReport { m: usize, life: u64, to: usize, ticket: u64, arrived: bool },
    Deliver { from: usize, to: usize, parcel: Box<Parcel> },
    Link { m: usize, life: u64, peer: usize, event: LinkEvent },
    Client { c: usize },
    OpTimeout { op: usize },
    Response { op: usize, response: Response },
    Watcher { w: usize },
    Stream { s: usize },
    RequestLease { op: usize, attempt: u64 },
    RenewLeases { m: usize },
    Readers,
    Operator,
    Fault { number: usize },
    Undo { number: usize },
    RepairDisk { m: usize },
    RestoreDisk(Rollback),
    Crash { m: usize, life: u64, stop: Stop, down: u64 },
    Heal,
    End,
    Settled,
}

/// Counters for the summary.
#[derive(Clone, Debug, Default)]
pub struct Stats {
    pub virtual_micros: u64,
    pub events: u64,
    pub operations: u64,
    pub acknowledged: u64,
    pub unknown: u64,
    pub reads: u64,
    pub crashes: u64,
    pub elections: u64,
    pub installs: u64,
    pub snapshots: u64,
    /// Starts that found a torn end of the log.
    pub torn_logs: u64,
    /// Changes of users and roles.
    pub auth_changes: u64,
    /// Operations that a user was not allowed to do.
    pub denied: u64,
    pub membership_changes: u64,
    pub expired: u64,
    pub watched: u64,
    pub entries: u64,
    /// Renewals of v3 leases.
    pub kept_alive: u64,
    /// Proposals of checkpoints that renewals needed.
    pub checkpointed: u64,
    /// Leases whose remaining time a leadership transfer handed over.
    pub handed_over: u64,
    pub reconnects: u64,
    pub watches_compacted: u64,
    /// Histories for which the search for an order took too long.
    pub unproven: u64,
    /// Chunks of entries that were read back from a WAL.
    pub wal_reads: u64,
    /// Wiped members whose bootstrap failed.
    pub wiped_rejected: u64,
    /// Wiped members that started again, because no peer had heard from them.
    pub readmitted: u64,
    /// Wiped or corrupt members that rejoined under a new ID.
    pub rejoined: u64,
    /// Corrupt files that scrubbing found.
    pub scrubbed: u64,
    /// Runs in which a second founding left two histories.
    pub diverged: u64,
    /// Lone founders that stopped serving.
    pub superseded: u64,
    /// Runs that lost safety beyond the documented limit for rolled-back disks.
    pub exempt: u64,
    pub faults: BTreeMap<&'static str, u64>,
    /// Other events by kind, such as the recovery actions that members took on their own.
    pub notices: BTreeMap<&'static str, u64>,
}

/// Everything in a run.
pub struct World {
    pub options: Options,
    pub settings: Settings,
    pub plan: Plan,
    /// The virtual time in microseconds.
    pub now: u64,
    /// The same, for parts without access to the world.
    pub clock: Arc<AtomicU64>,
    queue: BTreeMap<(u64, u64, u64), Event>,
    sequence: u64,
    order: Random,
    pub members: Vec<Member>,
    pub replies: Replies,
    pub metrics: Arc<Metrics>,
    pub links: Links,
    pub connections: Connections,
    pub peer_streams: Streams,
    pub ledger: Ledger,
    pub clients: Vec<Client>,
    pub workload: Workload,
    pub ops: Vec<Op>,
    pub watchers: Vec<Watcher>,
    pub streams: Vec<Stream>,
    pub readers: Readers,
    pub operator: Operator,
    pub backups: Backups,
    pub elections: Elections,
    pub votes: Votes,
    pub trace: Trace,
    pub stats: Stats,
    pub broken: Option<Violation>,
    pub logger: slog::Logger,
    /// When the faults ended.
    pub healed_at: Option<u64>,
    /// The time by which there must be a leader.
    pub leader_deadline: u64,
    /// The number of removed members at that time.
    pub removed_before: usize,
    /// How often the end was delayed because members were still working.
    pub settling: u64,
    /// Whether clients have stopped beginning operations.
    pub ending: bool,
    /// The links that each fault cuts.
    pub cuts: BTreeMap<usize, Vec<(usize, usize)>>,
    /// The member that sends the next vote stops in this way, for so long.
    pub crash_after_vote: Option<(Stop, u64)>,
    /// The member that was lost or damaged.
    pub lost: Option<usize>,
    pub healing: Healing,
    pub older_disks: OlderDisks,
    /// The highest index in a response. Later operations must see it.
    pub acknowledged: u64,
}

impl World {
    pub fn new(options: Options) -> World {
        super::replicas::REPLICAS.set(0);
        let healing = Healing::new(options.seed);
        let settings = Settings::draw(&options);
        let plan = options.plan.clone().unwrap_or_else(|| Plan::draw(options.seed, &settings));
        let founders: Vec<MemberRecord> = (0..settings.members as usize).map(founder).collect();
        let members =
            (0..founders.len()).map(|m| Member::new(&options, &settings, m, true)).collect();
        let clients =
            (0..settings.clients as usize).map(|c| Client::new(options.seed, c)).collect();
        let watchers = (0..settings.watchers as usize)
            .map(|w| Watcher::new(options.seed, w, settings.watch_slots))
            .collect();
        let streams = (0..settings.streams as usize)
            .map(|s| Stream::new(options.seed, s, settings.watch_slots))
            .collect();
        World {
            plan,
            now: 0,
            clock: Arc::default(),
            queue: BTreeMap::new(),
            sequence: 0,
            order: Random::of(options.seed, "order", 0),
            members,
            replies: Replies::default(),
            metrics: Metrics::new(),
            links: Links::new(options.seed),
            connections: Connections::new(options.seed),
            peer_streams: Streams::default(),
            ledger: Ledger::new(
                founders,
                settings.skew == 0 && settings.drift_percent == 0 && !settings.wall_jumps,
            ),
            clients,
            workload: Workload::new(options.seed),
            ops: Vec::new(),
            watchers,
            streams,
            readers: Readers::new(options.seed),
            operator: Operator::new(options.seed),
            backups: Backups::new(options.seed),
            elections: Elections::default(),
            votes: Votes::default(),
            trace: Trace::new(options.trace_lines),
            stats: Stats::default(),
            broken: None,
            logger: slog::Logger::root(slog::Discard, slog::o!()),
            healed_at: None,
            leader_deadline: 0,
            removed_before: 0,
            settling: 0,
            ending: false,
            cuts: BTreeMap::new(),
            crash_after_vote: None,
            lost: None,
            healing,
            older_disks: OlderDisks::default(),
            acknowledged: 0,
            options,
            settings,
        }
    }

    /// Runs from the first start to the last comparison.
    pub fn run(&mut self) {
        self.trace.line(0, || format!("{:?}", self.settings));
        for m in 0..self.members.len() {
            self.after(self.settings.scheduling_delay, Event::Boot { m });
        }
        for c in 0..self.clients.len() {
            self.after(100 * MS, Event::Client { c });
        }
        for w in 0..self.watchers.len() {
            self.after(150 * MS, Event::Watcher { w });
        }
        for s in 0..self.streams.len() {
            self.after(150 * MS, Event::Stream { s });
        }
        for number in 0..self.plan.0.len() {
            self.after(self.plan.0[number].at, Event::Fault { number });
        }
        self.after(150 * MS, Event::Readers);
        self.after(self.settings.duration, Event::Heal);
        while self.broken.is_none()
            && let Some(((at, _, _), event)) = self.queue.pop_first()
        {
            self.now = at;
            self.clock.store(at, Ordering::Relaxed);
            if matches!(event, Event::Settled) {
                if self.is_settling() {
                    self.after(200 * MS, event);
                    continue;
                }
                self.settled();
                break;
            }
            self.handle(event);
            self.update_connections();
            self.take_replies();
        }
        self.stats.virtual_micros = self.now;
        self.stats.events = self.trace.events;
        self.stats.entries = self.ledger.last();
        self.stats.expired = self.ledger.expired;
    }

    /// Adds an event that happens after `delay`.
    pub fn after(&mut self, delay: u64, event: Event) {
        self.sequence += 1;
        let key = (self.now + delay, self.order.next(), self.sequence);
        self.queue.insert(key, event);
    }

    /// Drops the messages of a member that have not arrived yet, as when its connections end.
    pub fn drop_sent_by(&mut self, m: usize) {
        self.queue.retain(|_, event| !matches!(event, Event::Deliver { from, .. } if *from == m));
    }

    /// Records a broken invariant. Only the first one counts.
    pub fn check(&mut self, result: Result<(), Violation>) {
        if let Err(broken) = result
            && self.broken.is_none()
        {
            self.trace.line(self.now, || format!("BROKEN {broken}"));
            self.stats.exempt = u64::from(self.is_exempt(broken.invariant));
            self.broken = Some(broken);
        }
    }

    fn handle(&mut self, event: Event) {
        let (kind, m) = kind_of(&event);
        if let Some((m, life)) = m {
            let member = &self.members[m];
            if life.is_some_and(|life| life != member.life || member.run.is_none()) {
                return; // the process has stopped
            }
            if member.paused_until > self.now {
                let wait = member.paused_until - self.now;
                return self.after(wait, event);
            }
        }
        self.trace.note(&[self.now, kind, m.map_or(99, |(m, _)| m as u64)]);
        match event {
            Event::Boot { m } => self.boot(m),
            Event::Round { process } => self.end_round(process),
            Event::Healing(event) => self.healing_event(*event),
            Event::Clone { m, until } => self.request_as_clone(m, until),
            Event::ReadWal { m, peer, range, .. } => self.read_wal(m, peer, range),
            Event::Tick { m, life } => {
                self.tell_raft(m, |raft, outputs| raft.tick(outputs));
                self.after(self.members[m].beat(HEARTBEAT), Event::Tick { m, life });
                self.dial_peers(m);
            }
            Event::StoreTick { m, life } => {
                self.tick_store(m);
                self.tick_backup(m);
                self.after(self.members[m].beat(100 * MS), Event::StoreTick { m, life });
            }
            Event::RaftTurn { m, .. } => self.raft_turn(m),
            Event::StoreStep { m, .. } => self.store_step(m),
            Event::WalStep { m, .. } => self.wal_step(m),
            Event::WalQuiet { m, steps, .. } => self.wal_quiet(m, steps),
            Event::CheckSnapshot { m, life } => {
                self.snapshotter(m, SnapshotterCommand::CheckDue);
                self.after(100 * MS, Event::CheckSnapshot { m, life });
            }
            Event::Snapshotter { m, command, .. } => self.snapshotter(m, command),
            Event::LeaseKeeper { m, input, .. } => self.lease_keeper(m, input),
            Event::ServeRead { m, op, index, .. } => self.serve_read(m, op, index),
            Event::SnapshotReport { m, to, ticket, arrived, .. } => {
                self.snapshot_report(m, to, ticket, arrived);
            }
            Event::Deliver { from, to, parcel } => self.deliver(from, to, *parcel),
            Event::Link { m, peer, event, .. } => self.link_changed(m, peer, event),
            Event::Client { c } => self.client(c),
            Event::OpTimeout { op } => self.op_timed_out(op),
            Event::Response { op, response } => self.responded(op, response),
            Event::Watcher { w } => self.watcher(w),
            Event::Stream { s } => self.stream(s),
            Event::RequestLease { op, attempt } => self.request_lease(op, attempt),
            Event::RenewLeases { m } => self.renew_leases(m),
            Event::Readers => self.step_readers(),
            Event::Operator => self.operate(),
            Event::Fault { number } => self.fault(number),
            Event::Undo { number } => self.undo(number),
            Event::RepairDisk { m } => self.repair_disk(m),
            Event::RestoreDisk(rollback) => self.restore_disk(rollback),
            Event::Crash { m, stop, down, .. } => self.crash(m, stop, down),
            Event::Heal => self.heal(),
            Event::End => self.end(),
            Event::Settled => {}
        }
    }

    /// Returns the leader with the highest term, if there is one.
    pub fn leader(&self) -> Option<usize> {
        let is_leader = |m: &usize| {
            self.members[*m].run.as_ref().is_some_and(|run| run.raft.engine().is_leader())
        };
        let term = |m: &usize| self.members[*m].run.as_ref().map(|run| run.raft.engine().term());
        (0..self.members.len()).filter(is_leader).max_by_key(term)
    }

    /// Returns the running members.
    pub fn up(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|&m| self.members[m].run.is_some()).collect()
    }
}

/// Returns a number for the kind of an event, and the process that it is for.
fn kind_of(event: &Event) -> (u64, Option<(usize, Option<u64>)>) {
    match *event {
        Event::Boot { m } => (1, Some((m, None))),
        Event::Tick { m, life } => (2, Some((m, Some(life)))),
        Event::StoreTick { m, life } => (3, Some((m, Some(life)))),
        Event::RaftTurn { m, life } => (4, Some((m, Some(life)))),
        Event::StoreStep { m, life } => (5, Some((m, Some(life)))),
        Event::WalStep { m, life } => (6, Some((m, Some(life)))),
        Event::WalQuiet { m, life, .. } => (7, Some((m, Some(life)))),
        Event::CheckSnapshot { m, life } => (8, Some((m, Some(life)))),
        Event::Snapshotter { m, life, .. } => (9, Some((m, Some(life)))),
        Event::LeaseKeeper { m, life, .. } => (25, Some((m, Some(life)))),
        Event::ServeRead { m, life, .. } => (10, Some((m, Some(life)))),
        Event::SnapshotReport { m, life, .. } => (23, Some((m, Some(life)))),
        Event::Deliver { to, .. } => (12, Some((to, None))),
        Event::Link { m, life, .. } => (50, Some((m, Some(life)))),
        Event::Client { .. } => (13, None),
        Event::OpTimeout { .. } => (14, None),
        Event::Response { .. } => (15, None),
        Event::Watcher { .. } => (16, None),
        Event::Stream { .. } => (24, None),
        Event::RequestLease { .. } => (26, None),
        Event::RenewLeases { .. } => (40, None),
        Event::Readers => (53, None),
        Event::Operator => (17, None),
        Event::Fault { .. } => (18, None),
        Event::Undo { .. } => (19, None),
        Event::RepairDisk { .. } => (51, None),
        Event::RestoreDisk(_) => (27, None),
        Event::Round { .. } => (29, None),
        Event::Healing(_) => (50, None),
        Event::Clone { .. } => (52, None),
        Event::ReadWal { m, life, .. } => (30, Some((m, Some(life)))),
        Event::Crash { m, life, .. } => (28, Some((m, Some(life)))),
        Event::Heal => (20, None),
        Event::End => (21, None),
        Event::Settled => (22, None),
    }
}

pub fn id_of(m: usize) -> MemberId {
    let number = m as u64 + 1;
    let id = if super::replicas::is_replica(m) { replica_id(number << 32) } else { number };
    SUCCESSOR.get().filter(|it| it.0 == m).map_or(MemberId(id), |it| it.1)
}

pub fn number_of(id: MemberId) -> usize {
    let number = if is_replica(id.0, true) { id.0 >> 32 } else { id.0 };
    SUCCESSOR.get().filter(|it| it.1 == id).map_or_else(|| number as usize - 1, |it| it.0)
}

/// Returns a first member as the cluster knows it.
pub fn founder(m: usize) -> MemberRecord {
    MemberRecord {
        id: id_of(m),
        name: format!("m{}", m + 1),
        peer_urls: vec![format!("http://m{}:2380", m + 1)],
        client_urls: Vec::new(),
        learner: false,
    }
}
