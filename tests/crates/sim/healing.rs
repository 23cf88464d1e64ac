//! Members that heal without an operator: automatic rejoin after a wiped or corrupt disk, and
//! scrubbing.
//!
//! The simulator numbers members by ID. A machine that rejoins therefore continues as a new member,
//! which takes over its disk and its planned faults.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use callboard::actors::mailbox::ReplySender;
use callboard::command::{Command, MemberChange};
use callboard::startup::Answer;
use callboard::startup::replacement::{LocalView, Replacements, Role, Verdict};
use callboard::storage::disk::Disk;
use callboard::storage::mvcc::State;
use callboard::storage::recovery;
use callboard::storage::sim_disk::Crash;
use callboard::storage::snapshot::SnapshotDir;
use callboard::storage::wal::WalOptions;
use callboard::types::MemberId;
use callboard::wire::rejoin::{RejoinRequest, RejoinResponse};
use callboard::wire::report::Busy;

use super::clones::CLONE_PROCESS;
use super::invariants::Invariant;
use super::member::Member;
use super::plan::{Fault, Shape, Stop};
use super::random::Random;
use super::replicas::is_replica;
use super::settings::{HEARTBEAT, MS, Planted, SECOND};
use super::world::{Event, World, id_of};

const WAL_DIR: &str = "/data/member/wal";
const SNAPSHOT_DIR: &str = "/data/member/snap";

thread_local! {
    /// The number and the ID of the successor in this thread's run. Unlike all other IDs, the
    /// product chooses this one.
    pub static SUCCESSOR: Cell<Option<(usize, MemberId)>> = const { Cell::new(None) };
}

/// An event of a rejoin. `process` identifies the process of the member that is rejoining.
pub enum HealingEvent {
    /// Member `m` publishes itself again if necessary. An unpublished learner holds up a rejoin.
    Publish { m: usize, life: u64 },
    /// Member `m` decides on a request.
    Request { m: usize, life: u64, process: u64, request: RejoinRequest, role: Role },
}

/// The configuration and the state of self-healing. A run loses the data of at most one member.
#[expect(clippy::struct_excessive_bools, reason = "independent properties")]
pub struct Healing {
    random: Random,
    /// `--auto-rejoin`.
    pub is_enabled: bool,
    /// `--scrub-interval`.
    pub scrub_interval: Duration,
    /// The operator removes the lost member although it would heal.
    has_eager_operator: bool,
    /// The lost member need not heal.
    is_excused: bool,
    /// The number of the last process that has started.
    process: u64,
    /// The leader's engine of each member and life.
    engines: BTreeMap<(usize, u64), Replacements>,
    /// The member as which the lost one continues.
    moved_to: Option<usize>,
    has_flipped_bit: bool,
    /// The life of the corrupt member, and the number of clean passes after which its files must be
    /// intact.
    intact_after: Option<(u64, u64)>,
}

impl Healing {
    pub fn new(seed: u64) -> Healing {
        SUCCESSOR.set(None);
        let mut random = Random::of(seed, "healing", 0);
        Healing {
            is_enabled: random.per_mille(800),
            scrub_interval: Duration::from_micros(random.pick(&[300 * MS, SECOND, 5 * SECOND])),
            has_eager_operator: random.per_mille(200),
            is_excused: false,
            process: 0,
            engines: BTreeMap::new(),
            moved_to: None,
            has_flipped_bit: false,
            intact_after: None,
            random,
        }
    }

    pub fn next_process(&mut self) -> u64 {
        self.process += 1;
        self.process
    }
}

impl World {
    /// Returns the member that currently runs on the machine of member `m`.
    pub fn on_machine_of(&self, m: usize) -> usize {
        self.healing.moved_to.filter(|_| self.lost == Some(m)).unwrap_or(m)
    }

    /// Directs a fault at the member that currently runs on the affected machine.
    pub fn redirect(&self, fault: &mut Fault) {
        if let Fault::Crash { member, .. }
        | Fault::CrashAtStep { member, .. }
        | Fault::TornWrite { member, .. }
        | Fault::Pause { member, .. }
        | Fault::DiskError { member, .. }
        | Fault::Partition { shape: Shape::Isolate(member), .. } = fault
        {
            *member = self.on_machine_of(*member);
        }
    }

    /// Returns whether member `m` is asking to be replaced.
    pub fn is_rejoining(&self, m: usize) -> bool {
        let starting = self.members.get(m).and_then(|member| member.starting.as_ref());
        starting.is_some_and(|starting| starting.request().is_some())
    }

    /// Returns whether the operator removes the lost member `m`.
    pub fn operator_steps_in(&mut self, m: usize) -> bool {
        let is_dead = self.members[m].gone && self.healing.moved_to.is_none();
        let healing = &mut self.healing;
        let steps_in = !healing.is_enabled || healing.has_eager_operator || is_dead;
        healing.is_excused |= steps_in;
        steps_in
    }

    /// Notes that the lost member cannot heal, for a reason that is documented.
    pub fn excuse_lost_member(&mut self) {
        self.healing.is_excused = true;
    }

    pub fn healing_event(&mut self, event: HealingEvent) {
        match event {
            HealingEvent::Publish { m, life } => {
                let (member, membership) = (&self.members[m], self.ledger.state.membership());
                let is_due =
                    membership.member(member.id).is_some_and(|it| it.client_urls.is_empty());
                if is_due && member.life == life && member.run.is_some() {
                    self.publish(m);
                }
            }
            HealingEvent::Request { m, life, process, request, role } => {
                if self.members[m].life == life && self.members[m].paused_until <= self.now {
                    self.decide_request(m, process, request, role);
                }
            }
        }
    }

    /// Updates the configuration of a member that the operator has moved. A removal that was in
    /// flight meanwhile then counts as the operator's.
    pub fn correct_peer_urls(&mut self, m: usize) {
        let record = self.ledger.state.membership().member(id_of(m));
        if let Some((applicant, record)) = self.members[m].applicant.as_mut().zip(record) {
            applicant.own.peer_urls.clone_from(&record.peer_urls);
        }
        self.healing.is_excused = true;
    }

    /// Sometimes lets the disk of a rejoining member fail partway through its next steps. Returns how
    /// its process stops then.
    pub fn plan_crash_in_rejoin(&mut self, m: usize) -> Option<Stop> {
        let is_possible = self.is_rejoining(m) && self.healed_at.is_none();
        let (disk, random) = (&self.members[m].disk, &mut self.healing.random);
        (is_possible && random.per_mille(400)).then(|| {
            disk.stop_at(disk.steps() + random.below(30));
            random.pick(&[Stop::Process, Stop::Lose, Stop::Some, Stop::Torn])
        })
    }

    /// Moves the disk, the configuration and the process of member `m` to its successor `id`, and
    /// returns that member.
    pub fn continue_as(&mut self, m: usize, id: MemberId) -> usize {
        let (new, added) = SUCCESSOR.get().expect("a leader has added it");
        assert_eq!(id, added, "a member takes an ID that was not added for it");
        self.trace.line(self.now, || format!("{} continues as {} with ID {id}", m + 1, new + 1));
        self.stats.rejoined += 1;
        self.healing.moved_to = Some(new);
        let [old, successor] = self.members.get_disjoint_mut([m, new]).expect("they differ");
        (successor.disk, successor.applicant) = (old.disk.clone(), old.applicant.clone());
        (successor.starting, successor.gone, old.gone) = (old.starting.take(), false, true);
        new
    }

    /// Obtains a read index if member `m` is the leader, as the peer port does.
    pub fn receive_request(&mut self, m: usize, process: u64, request: RejoinRequest) {
        let Some(run) = &self.members[m].run else { return };
        if !run.published.is_leader() {
            return self.decide_request(m, process, request, Role::Follower);
        }
        let (published, life) = (Arc::clone(&run.published), self.members[m].life);
        let term = published.raft.term();
        let (caller, reply) = ReplySender::channel();
        self.tell_raft(m, |raft, outputs| raft.read_index(caller, outputs));
        self.on_reply(reply, self.settings.scheduling_delay, move |reply| {
            let is_confirmed = matches!(reply, Ok(Ok(_)))
                && published.is_leader()
                && published.raft.term() == term;
            let role = if is_confirmed { Role::Leader } else { Role::UnconfirmedLeader };
            Event::Healing(Box::new(HealingEvent::Request { m, life, process, request, role }))
        });
    }

    fn decide_request(&mut self, m: usize, process: u64, request: RejoinRequest, role: Role) {
        let Some(run) = &self.members[m].run else { return };
        let life = self.members[m].life;
        let active = self.up().into_iter().filter(|&other| self.can_talk(m, other));
        let lost =
            self.lost.filter(|&lost| id_of(lost) == request.member && self.can_dial(m, lost));
        let at_peer_url = match self.options.planted {
            Some(Planted::UncheckedPeerUrl) => Some(request.process),
            _ => lost.and_then(|lost| Some(self.members[lost].starting.as_ref()?.process)),
        };
        let view = LocalView {
            cluster: run.published.identity.cluster_id,
            role,
            state: &run.state(),
            active: active.map(id_of).collect(),
            connected: run.known_peers.versions().keys().copied().collect(),
            roster: &run.published.history.roster(),
            at_peer_url: at_peer_url.map(|process| Busy { process }),
            now: Duration::from_micros(self.now),
        };
        let silence = Duration::from_micros(self.settings.election_ticks as u64 * HEARTBEAT);
        let engine =
            self.healing.engines.entry((m, life)).or_insert_with(|| Replacements::new(silence));
        match engine.decide(&request, &view) {
            Verdict::Respond(RejoinResponse::Agreed { .. }) if process == CLONE_PROCESS => {
                let what =
                    format!("member {} agrees to replace {} by a clone", m + 1, request.member);
                self.check(Err(Invariant::Membership.broken(what)));
            }
            _ if process == CLONE_PROCESS => {}
            Verdict::Respond(response) => self.respond(m, process, &request, response),
            Verdict::Propose(change) => self.propose_step(m, process, request, change),
        }
    }

    fn respond(&mut self, m: usize, process: u64, to: &RejoinRequest, response: RejoinResponse) {
        let Some(asker) = self.starting_as(process).filter(|&it| self.can_talk(m, it)) else {
            return;
        };
        let starting = self.members[asker].starting.as_mut().expect("it is starting");
        if starting.request() == Some(to) {
            starting.replies.push((String::new(), Answer::Reply(response)));
        }
    }

    /// Proposes a step of a replacement. The leader sometimes crashes right afterward.
    fn propose_step(
        &mut self,
        m: usize,
        process: u64,
        request: RejoinRequest,
        change: MemberChange,
    ) {
        self.trace.line(self.now, || format!("{} proposes {change:?}", m + 1));
        if let MemberChange::Add { id, .. } = change
            && SUCCESSOR.get().is_none()
        {
            let new = self.members.len();
            SUCCESSOR.set(Some((new, id)));
            let successor = Member::new(&self.options, &self.settings, new, false);
            self.members.push(Member { gone: true, ..successor }); // until it has a machine
        }
        let life = self.members[m].life;
        let (caller, reply) = ReplySender::channel();
        self.tell_raft(m, move |raft, outputs| {
            raft.propose(Command::Members(change), Some(caller), outputs);
        });
        self.on_reply(reply, self.settings.scheduling_delay, move |reply| {
            let role =
                if matches!(reply, Ok(Ok(_))) { Role::Leader } else { Role::UnconfirmedLeader };
            Event::Healing(Box::new(HealingEvent::Request { m, life, process, request, role }))
        });
        let random = &mut self.healing.random;
        if random.per_mille(150) && self.healed_at.is_none() {
            let (delay, stop) = (random.below(100 * MS), random.pick(&[Stop::Process, Stop::Lose]));
            self.after(delay, Event::Crash { m, life, stop, down: 500 * MS });
        }
    }

    /// Sometimes flips a bit in the files of a running member. Returns false if the fault is to
    /// stop the member first.
    pub fn flip_bit_while_running(&mut self, m: usize) -> bool {
        self.healing.has_flipped_bit = true;
        let (member, random) = (&mut self.members[m], &mut self.healing.random);
        let Some(run) = member.run.as_ref().filter(|_| random.per_mille(500)) else { return false };
        let (wal, newest) = (run.wal.engine().wal(), run.wal.engine().snapshot());
        let last_of = |dir: &str, suffix: &str| {
            let names = member.disk.list(Path::new(dir)).unwrap_or_default();
            names.iter().rfind(|name| name.ends_with(suffix)).map(|name| Path::new(dir).join(name))
        };
        let segment = last_of(WAL_DIR, ".wal").map(|path| (path, wal.synced_position().offset));
        let snapshot = last_of(SNAPSHOT_DIR, &format!("{:016x}.snap", newest.0));
        let files = [segment, snapshot.map(|path| (path, u64::MAX))].into_iter().flatten();
        for (path, end) in files.filter(|(path, _)| member.disk.is_synced(path)) {
            if random.per_mille(700) {
                member.disk.corrupt(&path, |bytes| {
                    let at = random.below(end.min(bytes.len() as u64)) as usize;
                    // Not in a sector's stamp, which matters only once the file is recycled.
                    bytes[if at % 512 < 508 { at } else { at - 4 }] ^= 1 << random.below(8);
                });
                self.trace.line(self.now, || format!("a bit flips in {}", path.display()));
            }
        }
        // The pass in progress may have missed it.
        self.healing.intact_after = Some((member.life, run.snapshotter.clean_scrubs() + 2));
        (member.corrupt, self.lost) = (true, Some(m));
        true
    }

    /// Checks that scrubbing raises no false alarm, and that a member can restart once it has
    /// reported its files as intact.
    pub fn check_scrubbing(&mut self, m: usize) {
        let found = &self.metrics.scrub;
        self.stats.scrubbed = found.corrupt_segments.get() + found.corrupt_snapshots.get();
        if self.stats.scrubbed > 0 && !self.healing.has_flipped_bit {
            let what = format!("scrubbing reports an intact file of member {} as corrupt", m + 1);
            return self.check(Err(Invariant::Recovery.broken(what)));
        }
        let member = &mut self.members[m];
        let Some((life, passes)) = self.healing.intact_after.filter(|_| self.lost == Some(m))
        else {
            return;
        };
        let passes = if life == member.life { passes } else { 1 };
        if member.run.as_ref().is_none_or(|run| run.snapshotter.clean_scrubs() < passes) {
            return;
        }
        (member.corrupt, self.healing.intact_after) = (false, None);
        let copy = member.disk.fork();
        copy.crash(Crash::LoseAll);
        let disk: Arc<dyn Disk> = Arc::new(copy);
        let snapshots = SnapshotDir::new(Arc::clone(&disk), Path::new(SNAPSHOT_DIR));
        let (wal, options) = (Path::new(WAL_DIR), WalOptions::default());
        let read =
            recovery::read(&disk, wal, &snapshots, options, |_| State::new(Vec::new()), drop);
        if let Err(error) = read {
            let what = format!("member {} would not start after scrubbing: {error}", m + 1);
            self.check(Err(Invariant::Recovery.broken(what)));
        }
    }

    /// Checks at the end of a run that the lost member has its role and intact files again.
    pub fn check_healed(&mut self) {
        let Some(lost) = self.lost else { return };
        let (healing, m) = (&self.healing, self.on_machine_of(lost));
        let is_running = self.members[m].run.is_some();
        let membership = self.ledger.state.membership();
        let has_role = if is_replica(lost) {
            membership.learners().any(|id| id == id_of(m) && membership.is_replica(id))
        } else {
            membership.voters().any(|id| id == id_of(m))
        };
        let problem = if m == lost && is_running && has_role && healing.intact_after.is_some() {
            "has not been repaired by scrubbing"
        } else if healing.is_enabled && !healing.is_excused && !(is_running && has_role) {
            "has not rejoined in its role"
        } else {
            return;
        };
        self.check(Err(Invariant::Liveness.broken(format!("member {} {problem}", lost + 1))));
    }
}
