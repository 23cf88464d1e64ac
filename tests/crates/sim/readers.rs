//! Readers that poll with `max_stale`, each time on another member. They use the product's rules, and
//! check the results against the writes that were acknowledged.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use callboard::actors::mailbox::{ReplyReceiver, ReplySender};
use callboard::actors::raft_node::ReadError;
use callboard::freshness::{
    BoundedRead, Confirmation, Freshness, FreshnessEngine, FreshnessState, RequestKind, Rule,
};
use callboard::storage::freshness_record::{FILE_NAME, FreshnessRecord, MachineTime};
use callboard::storage::sim_disk::SimDisk;
use callboard::types::{Index, Moment, Revision};

use super::invariants::Invariant;
use super::random::Random;
use super::replies::try_reply;
use super::settings::{HEARTBEAT, MS, Planted, SECOND};
use super::world::{Event, World};

const READERS: usize = 3;
/// The notice for each response with stale data from a member that has a leader.
pub const STALE_WITH_LEADER: &str = "stale response with a leader";
/// The notice for each poll whose member was behind its client.
pub const WITHHELD: &str = "older state withheld";

/// All readers.
pub struct Readers {
    random: Random,
    /// The revision that each reader has, and its poll.
    clients: Vec<(Revision, Option<Poll>)>,
    /// When each index had been acknowledged, at the latest.
    acknowledged: BTreeMap<u64, u64>,
    /// Each member's record. It survives faults of the disk, so it can be ahead of the log.
    records: BTreeMap<usize, FreshnessRecord>,
}

struct Poll {
    m: usize,
    life: u64,
    deadline: u64,
    bound: Duration,
    read: BoundedRead,
    stage: Stage,
}

enum Stage {
    New,
    ReadIndex(ReplyReceiver<Result<Index, ReadError>>),
    /// It waits for a change, since the member was in this state.
    Waiting(FreshnessState),
}

/// What a request finds on a member.
struct View {
    freshness: Freshness,
    now: Moment,
    applied: Index,
    revision: Revision,
    has_leader: bool,
}

impl Readers {
    pub fn new(seed: u64) -> Readers {
        Readers {
            random: Random::of(seed, "readers", 0),
            clients: (0..READERS).map(|_| (Revision(0), None)).collect(),
            acknowledged: BTreeMap::new(),
            records: BTreeMap::new(),
        }
    }
}

fn machine_time(now: Moment) -> MachineTime {
    MachineTime { unix_ms: now.wall.0 / 1_000_000, uptime: Some((1, now.steady.0 / 1_000_000)) }
}

impl World {
    /// Returns the engine of a process that has loaded the entries up to `index`.
    pub fn start_freshness(&self, m: usize, index: Index) -> FreshnessEngine {
        let at = self.members[m].moment(self.now);
        let age = self.readers.records.get(&m).and_then(|it| it.age(index, machine_time(at)));
        let stored = age.map(|initial_age| Confirmation { index, at, initial_age });
        FreshnessEngine::new(self.election_timeout(), at, stored)
    }

    fn election_timeout(&self) -> Duration {
        Duration::from_micros(self.settings.election_ticks as u64 * HEARTBEAT)
    }

    /// Checks every member, and advances every reader.
    pub fn step_readers(&mut self) {
        self.readers.acknowledged.entry(self.acknowledged).or_insert(self.now);
        for m in self.up() {
            self.check_member(m);
        }
        for r in 0..READERS {
            let poll = self.readers.clients[r].1.take().unwrap_or_else(|| self.new_poll());
            self.readers.clients[r].1 = self.advance_poll(r, poll);
        }
        if !self.ending {
            let delay = self.readers.random.between(10 * MS, 150 * MS);
            self.after(delay, Event::Readers);
        }
    }

    /// Returns `None` if the member is down. A paused one is included, because a request can precede
    /// its next tick.
    fn view_of(&self, m: usize) -> Option<View> {
        let (run, now) = (self.members[m].run.as_ref()?, self.members[m].moment(self.now));
        let (state, has_leader) = (run.state(), run.raft.engine().leader().is_some());
        let (applied, revision) = (state.applied_index, state.revision);
        Some(View { freshness: run.raft.freshness().at(now), now, applied, revision, has_leader })
    }

    /// Checks the age that a member would report, and its response to a poll without `max_stale`.
    fn check_member(&mut self, m: usize) {
        let Some(view) = self.view_of(m) else { return };
        if RequestKind::PollTimeout.rule(view.freshness.state) == Rule::Proceed {
            self.check_age(m, &view, None);
        }
        let Some(confirmation) = view.freshness.confirmation else { return };
        self.check_age(m, &view, Some(confirmation));
        if self.readers.random.per_mille(100) {
            let id = self.members[m].id;
            let empty = || FreshnessRecord::load(&SimDisk::new(), Path::new(FILE_NAME), id);
            let time = machine_time(view.now).before(confirmation.age(view.now));
            self.readers.records.entry(m).or_insert_with(empty).add(confirmation.index, time);
        }
    }

    /// Returns how long a member may be outdated without knowing it, as the manual states.
    fn unnoticed_max(&self) -> Duration {
        Duration::from_secs(1) + 5 * self.election_timeout()
    }

    /// Returns for how long a member has lacked an acknowledged write, by its own clock.
    fn true_age(&self, m: usize, view: &View) -> Duration {
        let missed = self.readers.acknowledged.range(view.applied.0 + 1..).next();
        let since = self.members[m].moment(missed.map_or(self.now, |(_, &at)| at));
        // The record has milliseconds.
        Duration::from_nanos((view.now.steady.0 - since.steady.0).saturating_sub(1_000_000))
    }

    /// Checks a response that reports the age of `served`, or none.
    fn check_age(&mut self, m: usize, view: &View, served: Option<Confirmation>) {
        let (reported, actual) = (served.map(|it| it.age(view.now)), self.true_age(m, view));
        if actual > reported.unwrap_or(self.unnoticed_max()) {
            let what = format!("member {} is {actual:?} old, and reports {reported:?}", m + 1);
            self.check(Err(Invariant::AgeIsTruthful.broken(what)));
        }
    }

    fn new_poll(&mut self) -> Poll {
        let random = &mut self.readers.random;
        let m = random.below(self.members.len() as u64) as usize;
        let bound = Duration::from_secs(random.pick(&[4, 3600, 3600]));
        let (life, deadline) = (self.members[m].life, self.now + random.between(1, 10) * SECOND);
        Poll { m, life, deadline, bound, read: BoundedRead::new(bound), stage: Stage::New }
    }

    /// Returns the poll if it continues.
    fn advance_poll(&mut self, r: usize, mut poll: Poll) -> Option<Poll> {
        let (m, known) = (poll.m, self.readers.clients[r].0);
        let view = self.view_of(m).filter(|_| self.members[m].life == poll.life)?;
        let mut is_over = self.now >= poll.deadline;
        if let Stage::Waiting(from) = poll.stage {
            is_over |= poll.read.ends_poll(from, &view.freshness, view.now);
            poll.read.check(&view.freshness, view.now).ok()?;
        } else if self.first_read(&mut poll, &view)? {
            poll.stage = Stage::Waiting(view.freshness.state);
        } else {
            return (!is_over).then_some(poll);
        }
        let is_planted = self.options.planted == Some(Planted::LeaderMeansCurrent);
        let is_withheld =
            poll.read.withholds(view.revision, known) && !(is_planted && view.has_leader);
        let has_changed = view.revision != known && !is_withheld;
        if !has_changed && !is_over {
            return Some(poll);
        }
        let is_stale = poll.read.served().is_some();
        *self.stats.notices.entry(WITHHELD).or_default() += u64::from(is_withheld);
        *self.stats.notices.entry(STALE_WITH_LEADER).or_default() +=
            u64::from(is_stale && view.has_leader);
        // A linearizable read is as old as its request.
        if is_stale || view.freshness.state == FreshnessState::Current {
            self.check_age(m, &view, poll.read.served());
        }
        if has_changed && view.revision < known {
            let what = format!(
                "member {} takes a poll from revision {known} back to {}",
                m + 1,
                view.revision
            );
            self.check(Err(Invariant::PollsMoveForward.broken(what)));
        }
        self.readers.clients[r].0 = known.max(view.revision);
        None
    }

    /// Returns whether the poll may read the member's state, or `None` if it fails.
    fn first_read(&mut self, poll: &mut Poll, view: &View) -> Option<bool> {
        let rule = poll.read.rule(&view.freshness, view.now);
        let is_acceptable =
            view.freshness.confirmation.is_some_and(|it| it.age(view.now) < poll.bound);
        let is_outdated = !view.has_leader || self.true_age(poll.m, view) > self.unnoticed_max();
        if is_acceptable && is_outdated && rule != Rule::ServeCopy {
            let what =
                format!("member {} does not serve its copy: {:?}", poll.m + 1, view.freshness);
            self.check(Err(Invariant::CopyIsServed.broken(what)));
        }
        if rule != Rule::Proceed {
            return poll.read.accept_copy(&view.freshness, view.now).ok().map(|()| true);
        }
        if let Stage::ReadIndex(reply) = &mut poll.stage {
            return try_reply(reply)
                .map_or(Some(false), |it| matches!(it, Ok(Ok(_))).then_some(true));
        }
        let (caller, reply) = ReplySender::channel();
        self.tell_raft(poll.m, |raft, outputs| raft.read_index(caller, outputs));
        poll.stage = Stage::ReadIndex(reply);
        Some(false)
    }
}
