//! Compares the v2 tree with the model: responses, listings, history, and the state restored from a
//! snapshot.

use callboard::command::Command;
use callboard::storage::{
    apply::Applied,
    mvcc::{
        CompactError, State,
        codec::{self, Loader},
    },
};
use callboard::types::{Index, Revision, Term};
use proptest::{prelude::*, test_runner::Config};

use crate::v2_model::model::{Event, NodeView, Store};
use crate::v2_model::operations::{
    Clock, Operation, PATHS, get, only_event, operation, proposal, store_error,
};

/// The model and Callboard's state.
struct Comparison {
    model: Store,
    state: State,
    clock: Clock,
}

/// The observable properties of a state.
#[derive(Debug, PartialEq)]
struct Observation {
    digest: u32,
    listing: NodeView,
    history: Vec<Event>,
    key_count: usize,
    live_bytes: u64,
    leases: usize,
}

impl Observation {
    fn of(state: &State) -> Observation {
        Observation {
            digest: codec::digest(state),
            listing: get(state, "/", true).expect("the root exists"),
            history: state.history_from(Revision(0)).map(|record| only_event(record)).collect(),
            key_count: state.key_count(),
            live_bytes: state.live_bytes(),
            leases: state.leases().count(),
        }
    }
}

impl Comparison {
    fn new() -> Comparison {
        Comparison { model: Store::new(), state: State::new(Vec::new()), clock: Clock::new() }
    }

    /// Applies an operation to both and compares the results.
    fn run(&mut self, operation: &Operation) {
        self.clock.advance(operation);
        let now = self.clock.now();
        let command = operation.command(&self.model, &self.state, &self.clock);
        let proposal = proposal(command, &self.clock);
        let (index, compacted) = (self.state.applied_index.next(), self.state.compacted);
        let outcome = self.state.apply(index, Term(1), Some(&proposal));
        let records: Vec<_> = outcome.records.iter().map(|record| only_event(record)).collect();
        match (&proposal.command, &outcome.applied) {
            (Command::V2(command), Applied::V2(response)) => {
                let expected = self.model.apply(command, now.0);
                let response = response.as_ref().map(|r| only_event(r)).map_err(store_error);
                assert_eq!(response, expected, "{command:?}");
                assert_eq!(records, response.into_iter().collect::<Vec<_>>());
            }
            (Command::Expire { .. }, Applied::Expired(count)) => {
                assert_eq!(records, self.model.expire(now.0));
                assert_eq!(*count, records.len());
            }
            (Command::Compact { revision }, Applied::Compacted(result)) => {
                let expected = if *revision > compacted {
                    Ok(*revision)
                } else {
                    Err(CompactError::AlreadyCompacted)
                };
                assert_eq!(*result, expected);
                assert_eq!(self.state.compacted, compacted.max(*revision));
                assert_eq!(records, []);
            }
            (command, applied) => panic!("{command:?} resulted in {applied:?}"),
        }
        self.compare();
    }

    fn compare(&self) {
        let Comparison { model, state, .. } = self;
        assert_eq!(state.revision.0, model.index);
        assert_eq!(get(state, "/", true), model.get("/", true));
        for path in PATHS {
            assert_eq!(get(state, path, false), model.get(path, false), "GET {path}");
        }
        assert_eq!(state.leases().count(), model.ttl_count(), "each TTL is one lease");
    }

    fn compare_history(&self) {
        let expected = self.model.events.iter().filter(|e| e.index > self.state.compacted.0);
        let history: Vec<_> = self.state.history_from(Revision(0)).collect();
        let history: Vec<_> = history.into_iter().map(|record| only_event(record)).collect();
        assert_eq!(history, expected.cloned().collect::<Vec<_>>());
    }
}

/// Returns the state restored from a snapshot.
fn from_snapshot(state: &State) -> State {
    let mut loader = Loader::default();
    codec::encode(state, |record| loader.push(record)).expect("a new snapshot can be read");
    loader.finish().expect("a complete snapshot")
}

proptest! {
    #![proptest_config(Config { cases: 1000, failure_persistence: None, ..Config::default() })]

    #[test]
    fn the_tree_matches_the_model(
        before in prop::collection::vec(operation(), 1..45),
        after in prop::collection::vec(operation(), 1..25),
    ) {
        let mut comparison = Comparison::new();
        for operation in &before {
            comparison.run(operation);
        }
        // Neither a clone nor a snapshot of the state may change with later operations.
        let clone = comparison.state.clone();
        let observed = Observation::of(&clone);
        let mut restored = Comparison {
            model: comparison.model.clone(),
            state: from_snapshot(&clone),
            clock: Clock::at(comparison.clock.now()),
        };
        prop_assert_eq!(&Observation::of(&restored.state), &observed);
        for operation in &after {
            comparison.run(operation);
            // A member that started from the snapshot must get the same results.
            restored.run(operation);
        }
        comparison.compare_history();
        prop_assert_eq!(&Observation::of(&clone), &observed);
        prop_assert_eq!(Observation::of(&restored.state), Observation::of(&comparison.state));
    }

    #[test]
    fn a_snapshot_restores_everything_but_compacted_revisions(
        operations in prop::collection::vec(operation(), 1..60),
        percent in 0..=100_u64,
        freed_at_once in 1..20_usize,
    ) {
        let mut comparison = Comparison::new();
        for operation in &operations {
            comparison.run(operation);
        }
        let (before, observed) = (comparison.state.clone(), Observation::of(&comparison.state));
        comparison.run(&Operation::Compact { percent });
        // Compacted revisions are hidden whether they are freed or not.
        let after_compaction = Observation::of(&comparison.state);
        while comparison.state.has_revisions_to_free() {
            comparison.state.free_compacted(freed_at_once);
        }
        prop_assert_eq!(&Observation::of(&comparison.state), &after_compaction);
        comparison.compare_history();
        let restored = from_snapshot(&comparison.state);
        prop_assert_eq!(Observation::of(&restored), after_compaction);
        prop_assert_eq!(restored.history_bytes(), comparison.state.history_bytes());
        prop_assert_eq!(Observation::of(&before), observed);
    }
}

#[test]
fn an_empty_tree_matches_the_model() {
    let comparison = Comparison::new();
    comparison.compare();
    assert_eq!(comparison.state.applied_index, Index(0));
    assert_eq!(
        Observation::of(&from_snapshot(&comparison.state)),
        Observation::of(&comparison.state)
    );
}
