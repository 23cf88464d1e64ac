//! A second member, whose Store engine decodes the entries, applies them in batches and serves v2
//! and v3 watchers. It never loads a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use callboard::actors::store::compactor::{Compactor, Retention};
use callboard::actors::store::engine::{Committed, StoreEffect, StoreEngine, StoreInput};
use callboard::actors::store::{SubscribeError, SubscriptionId};
use callboard::command::Proposal;
use callboard::storage::mvcc::State;
use callboard::storage::mvcc::watch::{DeliveryMode, Topic, WatchPattern};
use callboard::types::{Index, MemberId, Revision, Term, UnixNanos};

use super::convert;
use crate::model::events::Record;
use crate::model::{Model, text, v3::is_in_range};

struct Watcher {
    topic: Topic,
    /// The watcher expects only later revisions.
    after: u64,
}

pub struct Follower {
    engine: StoreEngine,
    batch: Vec<Committed>,
    watchers: BTreeMap<u64, Watcher>,
    last_id: u64,
}

impl Watcher {
    fn expects(&self, record: &Record) -> bool {
        record.revision > self.after
            && match &self.topic {
                Topic::Keys(keys) => {
                    record.changes.iter().any(|it| is_in_range(keys, &it.key().name))
                }
                Topic::Path(WatchPattern { path, recursive, .. }) => {
                    record.events.iter().any(|event| event.reaches(text(path), *recursive, false))
                }
            }
    }
}

impl Follower {
    pub fn new(state: State) -> Follower {
        let compactor = Compactor::new(Retention::Off, 0);
        let engine = StoreEngine::new(MemberId(9), state, compactor, UnixNanos(0));
        Follower { engine, batch: Vec::new(), watchers: BTreeMap::new(), last_id: 0 }
    }

    pub fn state(&self) -> &State {
        self.engine.state()
    }

    pub fn append(&mut self, index: Index, term: Term, proposal: &Proposal) {
        let data = rmp_serde::to_vec(proposal).expect("plain data").into();
        self.batch.push(Committed { index, term, data });
    }

    /// Applies the appended entries, which the model has applied already.
    pub fn catch_up(&mut self, model: &Model) {
        if self.batch.is_empty() {
            return;
        }
        let before = self.state().revision.0;
        let effects = self.engine.handle(StoreInput::Apply(mem::take(&mut self.batch)));
        assert!(matches!(effects[0], StoreEffect::Publish), "the state is not published first");
        let mut early = effects.iter().take_while(|it| !matches!(it, StoreEffect::Applied(_)));
        assert!(!early.any(|it| matches!(it, StoreEffect::Notify { .. })), "events come too early");
        // Raising the revision leaves a gap in the history, which ends all watches.
        let records = model.history.iter().filter(|record| record.revision > before).count();
        let has_gap = before + (records as u64) < model.revision;
        let expected = if has_gap { mem::take(&mut self.watchers) } else { BTreeMap::new() };
        let mut ended = BTreeSet::new();
        for effect in &effects {
            if let StoreEffect::EndSubscriptions(ids) = effect {
                ended.extend(ids.iter().map(|id| id.0));
            }
        }
        assert!(ended.iter().eq(expected.keys()), "the ended watches differ");
        self.check_notifications(model, &effects);
    }

    pub fn subscribe(&mut self, model: &Model, topic: Topic, after: u64) {
        self.last_id += 1;
        let id = SubscriptionId(self.last_id);
        let input = StoreInput::Subscribe { id, topic: topic.clone(), after: Revision(after) };
        let effects = self.engine.handle(input);
        let expected = if after < model.compacted { Err(SubscribeError::Behind) } else { Ok(()) };
        assert!(
            matches!(&effects[0], StoreEffect::Subscribed(to, it) if *to == id && *it == expected),
            "the result of a subscription differs\n{topic:?} after {after}: {effects:?}"
        );
        if expected.is_ok() {
            if let Topic::Path(pattern) = &topic {
                self.check_replay(model, pattern, after);
            }
            self.watchers.insert(id.0, Watcher { topic, after });
        }
        self.check_notifications(model, &effects);
    }

    pub fn cancel_oldest(&mut self) {
        if let Some((id, _)) = self.watchers.pop_first() {
            assert!(self.engine.handle(StoreInput::Cancel(SubscriptionId(id))).is_empty());
        }
    }

    /// Compares the events that a v2 watcher selects from the revisions in the history.
    fn check_replay(&self, model: &Model, pattern: &WatchPattern, after: u64) {
        for mode in [DeliveryMode::Live, DeliveryMode::Replay] {
            let events = self.state().history_from(Revision(after + 1)).flat_map(|record| {
                pattern.events(record, None, mode).map(|selector| convert::event(record, selector))
            });
            let records = model.history.iter().filter(|record| record.revision > after);
            let expected = records.flat_map(|record| &record.events).filter(|event| {
                event.reaches(text(&pattern.path), pattern.recursive, mode == DeliveryMode::Replay)
            });
            let (events, expected): (Vec<_>, Vec<_>) =
                (events.collect(), expected.cloned().collect());
            assert_eq!(events, expected, "the events of a watch\n{pattern:?}, {mode:?}");
        }
    }

    fn check_notifications(&mut self, model: &Model, effects: &[StoreEffect]) {
        let mut sent: BTreeMap<u64, Vec<_>> = BTreeMap::new();
        for effect in effects {
            if let StoreEffect::Notify { record, of_keys, of_paths } = effect {
                let record = convert::record(&record.record);
                for id in of_keys.iter().chain(of_paths) {
                    sent.entry(id.0).or_default().push(record.clone());
                }
            }
        }
        for (id, watcher) in &mut self.watchers {
            let expected: Vec<_> =
                model.history.iter().filter(|record| watcher.expects(record)).cloned().collect();
            let records = sent.remove(id).unwrap_or_default();
            assert_eq!(records, expected, "the revisions of a watch\n{:?}", watcher.topic);
            watcher.after = watcher.after.max(model.revision);
        }
        assert!(sent.is_empty(), "a canceled watch receives events");
        let of_paths = self.watchers.values().filter(|it| matches!(it.topic, Topic::Path(_)));
        assert_eq!(self.engine.watchers(), of_paths.count(), "the number of v2 watchers");
    }
}
