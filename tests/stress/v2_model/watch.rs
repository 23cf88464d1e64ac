//! Compares the events of v2 watchers against the model: those in the history, and those that the
//! Store engine sends, in batches of any size.

use std::collections::BTreeMap;

use bytes::Bytes;
use callboard::actors::store::{
    SubscribeError, SubscriptionId,
    compactor::{Compactor, Retention},
    engine::{Committed, StoreEffect, StoreEngine, StoreInput},
};
use callboard::storage::mvcc::{
    State,
    watch::{DeliveryMode, Topic, WatchPattern},
};
use callboard::types::{MemberId, Revision, Term, UnixNanos};
use proptest::{prelude::*, test_runner::Config};

use crate::v2_model::model::{Event, Store, Watch};
use crate::v2_model::operations::{
    Clock, Operation, PATHS, event, only_event, operation, path, proposal,
};

#[derive(Clone, Debug)]
enum Step {
    /// Applies several operations as one batch.
    Batch(Vec<Operation>),
    Subscribe {
        path: usize,
        recursive: bool,
        from: From,
    },
    /// Cancels one of the watchers.
    Cancel(prop::sample::Index),
}

/// The revision at which a watch starts.
#[derive(Clone, Copy, Debug)]
enum From {
    Now,
    /// This many revisions ago, possibly before the history begins.
    Past(u64),
    /// This many revisions ahead.
    Future(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let from = prop_oneof![
        2 => Just(From::Now),
        2 => (0..30_u64).prop_map(From::Past),
        1 => (1..8_u64).prop_map(From::Future),
    ];
    let subscribe = (path(), any::<bool>(), from);
    prop_oneof![
        4 => prop::collection::vec(operation(), 1..6).prop_map(Step::Batch),
        3 => subscribe.prop_map(|(path, recursive, from)| {
            Step::Subscribe { path, recursive, from }
        }),
        1 => any::<prop::sample::Index>().prop_map(Step::Cancel),
    ]
}

/// The expected state of a watcher.
#[derive(Debug)]
struct Watcher {
    watch: Watch,
    /// All relevant events up to this index were sent.
    after: u64,
    start: u64,
    /// The events sent live, after those from the history.
    live: Vec<Event>,
}

struct Comparison {
    model: Store,
    engine: StoreEngine,
    /// The same state with the current batch already applied, used to choose further commands.
    ahead: State,
    clock: Clock,
    watchers: BTreeMap<u64, Watcher>,
    next: u64,
}

fn pattern(watch: &Watch) -> WatchPattern {
    let path = Bytes::copy_from_slice(watch.path.as_bytes());
    WatchPattern { path, recursive: watch.recursive }
}

impl Comparison {
    fn new() -> Comparison {
        let state = State::new(Vec::new());
        let compactor = Compactor::new(Retention::Off, 0);
        Comparison {
            model: Store::new(),
            engine: StoreEngine::new(MemberId(1), state.clone(), compactor, UnixNanos(0)),
            ahead: state,
            clock: Clock::new(),
            watchers: BTreeMap::new(),
            next: 0,
        }
    }

    fn run(&mut self, step: &Step) {
        match step {
            Step::Batch(operations) => self.batch(operations),
            &Step::Subscribe { path, recursive, from } => {
                let watch = Watch { path: PATHS[path].to_owned(), recursive };
                self.subscribe(watch, from);
            }
            Step::Cancel(index) => {
                if self.watchers.is_empty() {
                    return;
                }
                let id = *index.get(&self.watchers.keys().copied().collect::<Vec<_>>());
                self.watchers.remove(&id);
                let effects = self.engine.handle(StoreInput::Cancel(SubscriptionId(id)));
                assert!(effects.is_empty(), "{effects:?}");
            }
        }
        assert_eq!(self.engine.watchers(), self.watchers.len());
    }

    fn batch(&mut self, operations: &[Operation]) {
        let mut entries = Vec::new();
        let old_event_count = self.model.events.len();
        for operation in operations {
            self.clock.advance(operation);
            let command = operation.command(&self.model, &self.ahead, &self.clock);
            let proposal = proposal(command, &self.clock);
            let index = self.ahead.applied_index.next();
            self.ahead.apply(index, Term(1), Some(&proposal));
            if let callboard::command::Command::V2(command) = &proposal.command {
                _ = self.model.apply(command, self.clock.now().0); // a rejected write has no event
            } else if let Operation::Expire { .. } = operation {
                self.model.expire(self.clock.now().0);
            }
            let data = rmp_serde::to_vec(&proposal).expect("plain data").into();
            entries.push(Committed { index, term: Term(1), data });
        }
        let effects = self.engine.handle(StoreInput::Apply(entries));
        let applied = effects.iter().position(|e| matches!(e, StoreEffect::Applied(_)));
        let delivered = effects.iter().position(|e| matches!(e, StoreEffect::Notify { .. }));
        assert!(
            matches!(effects[0], StoreEffect::Publish),
            "the state is published before events are sent"
        );
        assert!(
            delivered.is_none_or(|at| Some(at) > applied),
            "clients get their responses before events are sent"
        );
        let mut sent = sent_events(&effects);
        for event in &self.model.events[old_event_count..] {
            for watcher in self.watchers.values_mut() {
                if event.index > watcher.after && watcher.watch.sees_live(event) {
                    watcher.after = event.index;
                    watcher.live.push(event.clone());
                }
            }
            for (id, watcher) in &self.watchers {
                let live = watcher.live.last().is_some_and(|last| last.index == event.index);
                let expected = live.then_some(event);
                let found = sent.entry(*id).or_default();
                let found = (found.first() == expected && live).then(|| found.remove(0));
                assert_eq!(found.as_ref(), expected, "watcher {id}: {watcher:?}");
            }
        }
        sent.retain(|_, events| !events.is_empty());
        assert_eq!(sent, BTreeMap::new(), "unexpected events");
    }

    fn subscribe(&mut self, watch: Watch, from: From) {
        let state = self.engine.state();
        let (revision, compacted) = (state.revision.0, state.compacted.0);
        let after = match from {
            From::Now => revision,
            From::Past(revisions) => revision.saturating_sub(revisions),
            From::Future(ahead) => revision + ahead,
        };
        let id = self.next;
        self.next += 1;
        let effects = self.engine.handle(StoreInput::Subscribe {
            id: SubscriptionId(id),
            topic: Topic::Path(pattern(&watch)),
            after: Revision(after),
        });
        let StoreEffect::Subscribed(subscribed_id, result) = &effects[0] else {
            panic!("{effects:?}")
        };
        assert_eq!(subscribed_id.0, id);
        let expected = if after < compacted { Err(SubscribeError::Behind) } else { Ok(()) };
        assert_eq!(*result, expected, "after {after}");
        if expected.is_err() {
            assert_eq!(effects.len(), 1);
            return;
        }
        let past_events = self.model.events.iter().filter(|event| event.index > after);
        let seen = |sees: fn(&Watch, &Event) -> bool| -> Vec<Event> {
            past_events.clone().filter(|event| sees(&watch, event)).cloned().collect()
        };
        let history = replay(self.engine.state(), &watch, Revision(after + 1));
        assert_eq!(history, seen(Watch::sees_in_history));
        assert_eq!(sent_events(&effects).remove(&id).unwrap_or_default(), seen(Watch::sees_live));
        let after = after.max(revision);
        self.watchers.insert(id, Watcher { watch, after, start: after, live: Vec::new() });
    }

    /// Live events must equal the events from the history, except for deletions of directories
    /// above a path that did not exist.
    fn compare_with_history(&self) {
        let state = self.engine.state();
        for watcher in self.watchers.values() {
            let from = Revision(watcher.start + 1).max(state.oldest_revision());
            let mut replayed = replay(state, &watcher.watch, from);
            replayed.retain(|event| {
                let is_parent_deleted = event.removed.contains(&event.node.key)
                    && watcher.watch.path.starts_with(&format!("{}/", event.node.key));
                !is_parent_deleted || event.removed.contains(&watcher.watch.path)
            });
            let live = watcher.live.iter().filter(|event| event.index >= from.0);
            assert_eq!(replayed, live.cloned().collect::<Vec<_>>(), "{watcher:?}");
        }
    }
}

/// Returns a watch's events in the history.
fn replay(state: &State, watch: &Watch, from: Revision) -> Vec<Event> {
    let pattern = pattern(watch);
    let events = state.history_from(from).flat_map(|record| {
        pattern.events(record, None, DeliveryMode::Replay).map(|part| event(record, part))
    });
    events.collect()
}

/// Returns the events that these effects send to each watcher, in order.
fn sent_events(effects: &[StoreEffect]) -> BTreeMap<u64, Vec<Event>> {
    let mut sent: BTreeMap<u64, Vec<Event>> = BTreeMap::new();
    for effect in effects {
        if let StoreEffect::Notify { record, of_paths, .. } = effect {
            for id in of_paths {
                sent.entry(id.0).or_default().push(only_event(&record.record));
            }
        }
    }
    sent
}

proptest! {
    #![proptest_config(Config { cases: 400, failure_persistence: None, ..Config::default() })]

    #[test]
    fn watchers_get_the_events_of_the_model(steps in prop::collection::vec(step(), 1..60)) {
        let mut comparison = Comparison::new();
        for step in &steps {
            comparison.run(step);
        }
        comparison.compare_with_history();
    }
}
