//! Compares Callboard's state with the model after each operation: responses, all revisions, the
//! state restored from a snapshot, and invariants.

use callboard::command::{
    Command, KeyRange, Proposal, ProposalId, V2Command, V3Command, V3Op, V3Range,
};
use callboard::storage::v3::{self, OpOutcome, RangeOutcome, TxnOutcome, V3Outcome};
use callboard::storage::{
    apply::Applied,
    mvcc::{
        State,
        codec::{self, Loader},
        record::{KeyRecord, LeaseHolder},
    },
};
use callboard::types::{MemberId, Revision, Term, UnixNanos};
use proptest::{prelude::*, test_runner::Config};

use crate::v3_model::model::{Keys, Model, Outcome, Version};
use crate::v3_model::operations::{Operation, operation, range, tree_operation};

fn version(record: &KeyRecord) -> Version {
    Version {
        key: record.key().to_vec(),
        value: record.value().to_vec(),
        create: record.create_revision.0,
        modified: record.mod_revision.0,
        version: record.version,
        lease: record.lease.0,
    }
}

fn range_outcome(outcome: RangeOutcome) -> Outcome {
    let keys = outcome.keys.iter().map(version).collect();
    Outcome::Range(outcome.revision.0, keys, outcome.more, outcome.count)
}

fn txn_outcome(outcome: TxnOutcome) -> Outcome {
    let ops = outcome.responses.into_iter().map(|op| match op {
        OpOutcome::Range(outcome) => range_outcome(outcome),
        OpOutcome::Put(revision, prev) => Outcome::Put(revision.0, prev.as_ref().map(version)),
        OpOutcome::DeleteRange(revision, count, prev) => {
            Outcome::Delete(revision.0, count, prev.iter().map(version).collect())
        }
        OpOutcome::Txn(inner) => txn_outcome(inner),
    });
    Outcome::Txn(outcome.succeeded, ops.collect())
}

fn outcome(outcome: V3Outcome) -> Outcome {
    match outcome {
        V3Outcome::Put(prev) => Outcome::Put(0, prev.as_ref().map(version)),
        V3Outcome::DeleteRange(count, prev) => {
            Outcome::Delete(0, count, prev.iter().map(version).collect())
        }
        V3Outcome::Txn(outcome) => txn_outcome(outcome),
        V3Outcome::TxnWithoutResults { .. } => panic!("small results are never dropped"),
        V3Outcome::Done | V3Outcome::RaisedFrom(_) | V3Outcome::V2Auth(_) => Outcome::Done,
    }
}

/// Returns a query for all keys.
fn everything() -> V3Range {
    let keys = KeyRange { key: b"\0".as_slice().into(), range_end: b"\0".as_slice().into() };
    V3Range { keys, ..V3Range::default() }
}

fn current_keys(state: &State) -> Keys {
    let outcome = v3::range(state, &everything()).expect("the current revision can be read");
    outcome.keys.iter().map(|record| (record.key().to_vec(), version(record))).collect()
}

/// Returns the state restored from a snapshot.
fn from_snapshot(state: &State) -> State {
    let mut loader = Loader::default();
    codec::encode(state, |record| loader.push(record)).expect("a new snapshot can be read");
    loader.finish().expect("a complete snapshot")
}

struct Comparison {
    model: Model,
    state: State,
}

impl Comparison {
    fn new() -> Comparison {
        Comparison { model: Model::new(), state: State::new(Vec::new()) }
    }

    /// Applies an operation to both and compares the results.
    fn run(&mut self, operation: &Operation) {
        match operation {
            Operation::V3(op) => self.v3(op),
            Operation::Compact(percent) => {
                let (from, to) = (self.state.compacted.0, self.state.revision.0);
                let revision = (from + (to - from) * percent / 100) as i64;
                self.v3(&V3Op::Compact { revision });
            }
            Operation::Free(max) => self.state.free_compacted(*max),
            Operation::V2(path, op) => {
                let path = path.as_bytes().to_vec();
                self.v2(Command::V2(V2Command { path, op: op.clone(), caller: None }));
            }
            Operation::Expire(index) => {
                let leases: Vec<_> = self.state.leases().filter(|it| !it.is_v3()).collect();
                if !leases.is_empty() {
                    let id = index.get(&leases).id;
                    self.v2(Command::Expire { leases: vec![id] });
                    assert!(self.state.lease(id).is_none());
                }
            }
        }
        self.check();
    }

    fn v2(&mut self, command: Command) {
        let before = self.state.revision;
        let applied = self.apply(command);
        assert!(matches!(applied, Applied::V2(_) | Applied::Expired(_)), "{applied:?}");
        if self.state.revision > before {
            assert_eq!(self.state.revision, before.next());
            // `v2_model` checks the result of v2 operations.
            self.model.set_keys(current_keys(&self.state));
        }
    }

    fn apply(&mut self, command: Command) -> Applied {
        let index = self.state.applied_index.next();
        let time = UnixNanos(1_700_000_000_000_000_000 + index.0);
        let proposal = Proposal { id: ProposalId(1), member: MemberId(1), time, command };
        self.state.apply(index, Term(1), Some(&proposal)).applied
    }

    fn v3(&mut self, op: &V3Op) {
        let expected = self.model.apply(op);
        let command = Command::V3(V3Command { caller: None, op: op.clone() });
        let Applied::V3(applied) = self.apply(command) else { panic!("not a v3 outcome") };
        assert_eq!(applied.result.map(outcome), expected, "{op:?}");
        assert_eq!(applied.revision, self.state.revision);
    }

    /// Checks the invariants.
    fn check(&self) {
        let Comparison { model, state } = self;
        assert_eq!(state.revision.0, model.revision());
        assert_eq!(&current_keys(state), model.current());
        let live: usize = model.current().values().map(|v| v.key.len() + v.value.len()).sum();
        assert_eq!(state.live_bytes(), live as u64);
        assert_eq!(state.key_count(), model.current().len());
        let mut leases = model.leases.clone();
        for lease in state.leases() {
            if lease.is_v3() {
                assert!(leases.remove(&lease.id.0), "{lease:?} does not exist");
                let attached: Vec<&[u8]> = state.keys_of_lease(lease.id).map(|k| &k[..]).collect();
                let has_this_lease = |v: &&Version| v.lease == lease.id.0;
                let expected: Vec<&[u8]> =
                    model.current().values().filter(has_this_lease).map(|v| &v.key[..]).collect();
                assert_eq!(attached, expected, "keys of {lease:?}");
            } else if let LeaseHolder::Key(key) = &lease.holder {
                let has_lease = state.key(key).is_some_and(|record| record.lease == lease.id);
                assert!(has_lease, "{lease:?} has no key");
            }
        }
        assert!(leases.is_empty(), "{leases:?} are missing");
        for version in model.current().values().filter(|version| version.lease != 0) {
            let lease = state.leases().find(|lease| lease.id.0 == version.lease);
            assert!(lease.is_some(), "{version:?} has no lease");
        }
    }

    /// Compares every readable revision and the results of some queries.
    fn check_past(&self, queries: &[V3Range]) {
        let Comparison { model, state } = self;
        let compare = |query: &V3Range| {
            let outcome = v3::range(state, query).map(range_outcome);
            assert_eq!(outcome, model.range(query), "{query:?}");
        };
        for revision in 1..=model.revision() + 1 {
            compare(&V3Range { revision: revision as i64, ..everything() });
        }
        queries.iter().for_each(compare);
        for query in queries {
            // Reading one key at a time, as a RangeStream does, must return the same keys.
            let Ok(revision) = v3::revision_of(state, query.revision) else { continue };
            let clone = v3::RangeAtRevision::new(state, &query.keys, revision);
            let (mut keys, mut last): (Vec<&KeyRecord>, Option<&[u8]>) = (Vec::new(), None);
            while let Some(record) = clone.iter(state, last).next() {
                keys.push(record);
                last = Some(record.key());
            }
            assert!(keys.iter().copied().eq(clone.iter(state, None)), "{query:?}");
            assert_eq!(keys.len(), clone.count(state), "{query:?}");
        }
    }
}

proptest! {
    #![proptest_config(Config { cases: 500, failure_persistence: None, ..Config::default() })]

    #[test]
    fn ttls_end_in_any_mix_of_v2_and_v3(operations in prop::collection::vec(tree_operation(), 150)) {
        let mut comparison = Comparison::new();
        for operation in &operations {
            comparison.run(operation);
        }
        let state = &comparison.state;
        prop_assert_eq!(codec::digest(&from_snapshot(state)), codec::digest(state));
    }

    #[test]
    fn the_keyspace_matches_the_model(
        before in prop::collection::vec(operation(), 1..30),
        after in prop::collection::vec(operation(), 1..20),
        queries in prop::collection::vec(range(), 1..25),
    ) {
        let mut comparison = Comparison::new();
        for operation in &before {
            comparison.run(operation);
        }
        comparison.check_past(&queries);
        // Neither a clone nor a snapshot of the state may change with later operations.
        let clone = Comparison { model: comparison.model.clone(), state: comparison.state.clone() };
        let digest = codec::digest(&clone.state);
        let mut restored = Comparison { model: comparison.model.clone(), state: from_snapshot(&clone.state) };
        prop_assert_eq!(codec::digest(&restored.state), digest);
        restored.check();
        restored.check_past(&queries);
        for operation in &after {
            comparison.run(operation);
            // A member that started from the snapshot must get the same results.
            restored.run(operation);
        }
        prop_assert_eq!(codec::digest(&restored.state), codec::digest(&comparison.state));
        comparison.check_past(&queries);
        clone.check_past(&queries);
        prop_assert_eq!(codec::digest(&clone.state), digest);
        prop_assert!(comparison.state.compacted <= comparison.state.revision.max(Revision(1)));
    }
}
