//! Applies the commands of one seed to the store and to the model, and panics at the first
//! difference. In each assertion, the left side is the store and the right side the model.

mod convert;
mod follower;
mod permissions;
mod reads;
mod versions;

use std::collections::BTreeSet;

use callboard::command::{Command, Proposal, ProposalId};
use callboard::storage::mvcc::LeaseChange;
use callboard::storage::mvcc::watch::{Topic, WatchPattern};
use callboard::storage::mvcc::{State, codec};
use callboard::storage::v3::Selection;
use callboard::types::{LeaseId, Term, UnixNanos};

use crate::generator::{Generator, MEMBER};
use crate::model::{Model, Response};
use follower::Follower;
use test_support::random::Random;

const SECOND: u64 = 1_000_000_000;

/// The number of times that each situation has occurred.
#[derive(Default)]
pub struct Coverage(pub Vec<(&'static str, u64)>);

impl Coverage {
    /// Adds to the counts. The situations must always be in the same order.
    pub fn count(&mut self, situations: impl IntoIterator<Item = (&'static str, impl Into<u64>)>) {
        for (position, (situation, count)) in situations.into_iter().enumerate() {
            match self.0.get_mut(position) {
                Some((_, sum)) => *sum += count.into(),
                None => self.0.push((situation, count.into())),
            }
        }
    }
}

pub struct Comparison {
    random: Random,
    generator: Generator,
    state: State,
    model: Model,
    follower: Option<Follower>,
    /// The leases for which a leader would have a timer.
    timers: BTreeSet<LeaseId>,
    now: u64,
    /// The commands so far, including one that has failed.
    pub log: Vec<Command>,
}

impl Comparison {
    pub fn new(seed: u64) -> Comparison {
        let (mut random, state) = (Random(seed), State::bootstrap(Vec::new()));
        Comparison {
            follower: random.percent(20).then(|| Follower::new(state.clone())),
            random,
            generator: Generator::new(seed),
            state,
            model: Model::new(),
            timers: BTreeSet::new(),
            now: 1_800_000_000 * SECOND,
            log: Vec::new(),
        }
    }

    pub fn run(&mut self, coverage: &mut Coverage) {
        // The other sequences stay at the old version until the generator raises it.
        if self.random.percent(45) {
            self.apply(Command::RaiseClusterVersion, coverage);
        }
        let steps = if self.random.percent(2) { 150 } else { 28 };
        let snapshot_step = self.random.below(2 * steps);
        let mut clone = None;
        for step in 0..steps {
            if step == snapshot_step {
                self.load_snapshot();
                clone = Some((self.state.clone(), self.model.clone()));
            }
            let command = self.generator.command(&self.state);
            self.apply(command, coverage);
            self.read();
            self.watch();
        }
        reads::check_current(&self.state, &self.model);
        reads::check_past(&self.state, &self.model);
        if let Some((state, model)) = clone {
            reads::check_current(&state, &model);
            reads::check_past(&state, &model);
        }
        if let Some(follower) = &mut self.follower {
            follower.catch_up(&self.model);
            assert_eq!(codec::digest(follower.state()), codec::digest(&self.state), "two members");
        }
    }

    fn apply(&mut self, command: Command, coverage: &mut Coverage) {
        self.log.push(command.clone());
        self.now += self.random.below(SECOND);
        let Comparison { state, model, .. } = self;
        let index = state.applied_index.next();
        let term = Term(state.applied_term.0 + u64::from(self.random.percent(5)));
        let time = UnixNanos(self.now);
        let proposal = Proposal { id: ProposalId(index.0), member: MEMBER, time, command };
        if let (Command::V2(command), true) = (&proposal.command, model.accounts.is_enabled) {
            permissions::check_proposal(state, model, command);
        }
        let (known, was_raised) = (model.history.len(), model.is_raised);
        let had_orphan = model.has_orphaned_lease();

        let outcome = state.apply(index, term, Some(&proposal));
        let expected = model.apply(term.0, &proposal);
        assert_eq!(convert::response(&outcome.applied), expected, "the response");
        let records: Vec<_> = outcome.records.iter().map(|it| convert::record(it)).collect();
        assert_eq!(records, model.history[known..], "the events");
        if let (Command::V2(command), [record]) = (&proposal.command, &records[..]) {
            permissions::check_changes(model, command, record);
        }
        for change in outcome.leases {
            match change {
                LeaseChange::Granted(id, _) => self.timers.insert(id),
                LeaseChange::Revoked(id) => self.timers.remove(&id),
            };
        }
        assert!(state.leases().map(|lease| &lease.id).eq(&self.timers), "the lease timers differ");
        state.free_compacted(self.random.index(4));
        // A change that lacks a revision is also found by a later comparison.
        if records.is_empty() && self.random.percent(85) {
            reads::check_summary(state, model);
        } else {
            reads::check_current(state, model);
        }
        if let Some(follower) = &mut self.follower {
            follower.append(index, term, &proposal);
        }

        let (mut known, mut unknown) = (false, false);
        if state.kept().is_some() {
            versions::check_list(state, model, self.generator.prefix());
            let is_prefix = self.random.percent(60);
            let key = if is_prefix { self.generator.prefix() } else { self.generator.path() };
            let keys = Selection { key: key.into(), is_prefix };
            for revision in model.compacted.saturating_sub(8).max(1)..model.compacted {
                let is_known = versions::check_past(state, model, &keys, revision);
                known |= is_known;
                unknown |= !is_known && keys.is_tracked(state);
            }
        }

        let (is_shared, is_raise) = (model.has_shared_path(), model.is_raised && !was_raised);
        let has_lost_orphan = had_orphan && !model.has_orphaned_lease();
        let has_ended_dir = matches!(expected, Response::V3(it, _) if it < model.revision);
        coverage.count([
            ("commands", true),
            ("writes", !records.is_empty()),
            ("shared paths at 0.4", is_shared && !model.is_raised),
            ("shared paths at 0.5", is_shared && was_raised),
            ("raises with a shared path", is_shared && is_raise),
            ("raises with an orphaned lease", has_lost_orphan && is_raise),
            ("expiries of an orphaned lease", has_lost_orphan && !is_raise),
            ("directory TTLs ended by v3", has_ended_dir),
            ("v2 expiries", matches!(expected, Response::Expired(1..))),
            ("states with kept versions", !model.versions.all.is_empty()),
            ("compacted states that are known", known),
            ("compacted states that are unknown", unknown),
            ("v2 denials", expected == Response::V2Denied),
        ]);
    }

    /// Continues with a state that was loaded from a snapshot.
    fn load_snapshot(&mut self) {
        let mut loader = codec::Loader::default();
        codec::encode(&self.state, |record| loader.push(record)).expect("a valid record");
        let loaded = loader.finish().expect("a complete snapshot");
        while self.state.has_revisions_to_free() {
            self.state.free_compacted(10);
        }
        assert_eq!(codec::digest(&loaded), codec::digest(&self.state), "a snapshot");
        assert_eq!(loaded.history_bytes(), self.state.history_bytes(), "the size of the history");
        self.state = loaded;
        self.model.versions.purges.clear();
    }

    fn pattern(&mut self) -> WatchPattern {
        let (path, recursive) = (self.generator.path().into(), self.random.percent(50));
        WatchPattern { path, recursive, skips_key: false }
    }

    fn read(&mut self) {
        let pattern = self.pattern();
        let Comparison { state, model, generator, random, .. } = self;
        if random.percent(70) {
            reads::check_get(state, model, generator.path(), random.percent(50));
        } else {
            let query = generator.range(state);
            reads::check_range(state, model, &query);
            reads::check_stream(state, &query);
        }
        if model.accounts.is_enabled {
            let caller = generator.v2_caller(state);
            permissions::check_read(state, model, &caller, &pattern, random.percent(70));
        }
    }

    fn watch(&mut self) {
        let pattern = self.pattern();
        let Some(follower) = self.follower.as_mut().filter(|_| self.random.percent(35)) else {
            return;
        };
        follower.catch_up(&self.model);
        let after = self.generator.revision(&self.state);
        match self.random.below(6) {
            0..3 => follower.subscribe(&self.model, Topic::Path(pattern), after),
            3 | 4 => {
                // The API rejects a watch of an empty range.
                if let Some(keys) = Some(self.generator.keys()).filter(|it| it.bounds().is_some()) {
                    follower.subscribe(&self.model, Topic::Keys(keys), after);
                }
            }
            _ => follower.cancel_oldest(),
        }
    }
}
