//! Trials in record formats 5 and 6, and in the Store's batches.

use callboard::{
    actors::store::{
        compactor::{Compactor, Retention},
        engine::{Committed, StoreEffect, StoreEngine, StoreInput},
    },
    command::{
        AuthInfo, Command, Proposal, ProposalId, TrialChange, TrialCommand, TrialOp, TrialWrite,
        V3Command, V3Op, V3Put,
    },
    storage::{mvcc::State, state_file, v3},
    types::{ClusterId, ClusterVersion, Index, MemberId, Revision, Term, TrialId, UnixNanos},
};

use super::shared_paths::{run, through_golden_snapshot};

fn apply(state: &mut State, command: Command) {
    let proposal = Proposal { id: ProposalId(1), member: MemberId(1), time: UnixNanos(7), command };
    state.apply(state.applied_index.next(), Term(1), Some(&proposal));
}

fn update(state: &mut State, id: u64, op: TrialOp) {
    let caller = Some(AuthInfo { user: "ann".to_owned(), auth_revision: 1 });
    apply(state, Command::Trial(TrialCommand { caller, id: TrialId(id), op }));
}

/// Opens a trial that sets `/a` and `/b` to its ID, and replaces any other.
fn open(state: &mut State, id: u64) {
    let write = |key: &'static str| TrialWrite {
        put: V3Put { key: key.into(), value: id.to_string().into(), ..V3Put::default() },
        is_deletion: false,
        mod_revision: state.key(key.as_bytes()).map_or(Revision(0), |key| key.mod_revision),
    };
    let change = TrialChange {
        writes: vec![write("/a"), write("/b")],
        replaces: state.trials().open().map(|trial| trial.id).collect(),
        keys_max: 2,
        bytes_max: 100,
        ..TrialChange::default()
    };
    update(state, id, TrialOp::Open(change));
}

#[test]
fn trials_with_every_outcome_are_stored_as_in_the_golden_snapshot() {
    let mut state = State::new(Vec::new());
    apply(&mut state, Command::RaiseClusterVersionV0_10);
    let expire = TrialOp::Expire { renewals: 0, term: Term(1) };
    for (id, op) in [(11, TrialOp::Accept), (12, TrialOp::Revert), (13, expire)] {
        open(&mut state, id);
        update(&mut state, id, op);
    }
    open(&mut state, 14);
    v3::revert_open_trials(&mut state);
    open(&mut state, 15);
    run(&mut state, "del /b");
    open(&mut state, 16);
    open(&mut state, 17);
    update(&mut state, 17, TrialOp::Renew);

    let mut loaded = through_golden_snapshot(&state, "state-v5/trials.snap.hex");
    assert_eq!(state_file::meta_of(&loaded, ClusterId(1), MemberId(1)).state_version, 5);
    assert_eq!((loaded.trials().open().len(), loaded.trials().ended().len()), (1, 6));
    update(&mut loaded, 17, TrialOp::Revert);
    assert_eq!(run(&mut loaded, "compact"), "/a=15");
}

#[test]
fn cluster_version_0_11_has_record_format_6_and_includes_the_earlier_versions() {
    let (minimum, trials) = (Command::RaiseClusterVersion, Command::RaiseClusterVersionV0_10);
    for earlier in [Command::Checkpoint, minimum, trials] {
        let mut state = State::new(Vec::new());
        apply(&mut state, earlier.clone());
        apply(&mut state, Command::RaiseClusterVersionV0_11);
        apply(&mut state, earlier);
        open(&mut state, 11);

        let loaded = through_golden_snapshot(&state, "state-v6/trial.snap.hex");
        assert_eq!(state_file::meta_of(&loaded, ClusterId(1), MemberId(1)).state_version, 6);
        assert_eq!(loaded.cluster_version(), ClusterVersion::V0_11);
        assert_eq!(loaded.trials().open().len(), 1);
    }
}

#[test]
fn released_keys_are_stored_as_in_the_golden_snapshot() {
    let mut state = State::new(Vec::new());
    apply(&mut state, Command::RaiseClusterVersionV0_11);
    open(&mut state, 11);
    run(&mut state, "del /a");
    open(&mut state, 12);
    run(&mut state, "del /b");

    let mut loaded = through_golden_snapshot(&state, "state-v6/released-keys.snap.hex");
    assert_eq!(loaded.trials().size_bytes(), state.trials().size_bytes());
    update(&mut loaded, 12, TrialOp::Accept);
    let released = loaded.trials().ended().flat_map(|trial| trial.released.keys.clone());
    assert_eq!(released.collect::<Vec<_>>(), ["/a", "/b"]);
    assert_eq!(loaded.key_count(), 0);
}

#[test]
fn the_store_publishes_its_state_between_large_reverts() {
    let (mut state, mut reverts) = (State::new(Vec::new()), Vec::new());
    apply(&mut state, Command::RaiseClusterVersionV0_10);
    for id in 1..=3 {
        let put = V3Put { key: id.to_string().into(), ..V3Put::default() };
        let op = V3Op::Put(V3Put { value: vec![0; 3 << 20].into(), ..put.clone() });
        apply(&mut state, Command::V3(V3Command { caller: None, op }));
        let writes = vec![TrialWrite { put, is_deletion: false, mod_revision: state.revision }];
        let change = TrialChange { writes, keys_max: 1, bytes_max: u64::MAX, ..<_>::default() };
        update(&mut state, id, TrialOp::Open(change));
        reverts.push(TrialCommand { caller: None, id: TrialId(id), op: TrialOp::Revert });
    }
    let entries = (state.applied_index.0 + 1..).zip(reverts).map(|(index, revert)| {
        let (id, time, command) = (ProposalId(index), UnixNanos(7), Command::Trial(revert));
        let data =
            rmp_serde::to_vec(&Proposal { id, member: MemberId(2), time, command }).unwrap().into();
        Committed { index: Index(index), term: Term(1), data }
    });
    let input = StoreInput::Apply(entries.collect());
    let compactor = Compactor::new(Retention::Off, 0);
    let effects = StoreEngine::new(MemberId(1), state, compactor, UnixNanos(7)).handle(input);
    assert!(matches!(effects.last(), Some(StoreEffect::Resume(rest)) if rest.len() == 1));
}
