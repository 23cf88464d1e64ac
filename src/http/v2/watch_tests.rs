//! Tests that a v2 watch neither misses nor duplicates events between successive history scans.

use super::*;
use crate::{
    command::{Command, Proposal, ProposalId, V2Command, V2Op, V2Write},
    storage::test_store::TestStore,
    types::{MemberId, Term, UnixNanos},
};

/// Every revision sets `/often`, and every `rare`-th sets `/rare/k` instead.
fn state(revisions: u64, rare: u64) -> State {
    let mut state = State::new(Vec::new());
    for n in 0..revisions {
        let path = if n % rare == 0 { "/rare/k" } else { "/often" };
        let op = V2Op::Set(V2Write::default());
        let command = Command::V2(V2Command { path: path.into(), op, caller: None });
        let (id, member, time) = (ProposalId(n), MemberId(1), UnixNanos(1));
        let proposal = Proposal { id, member, time, command };
        state.apply(state.applied_index.next(), Term(1), Some(&proposal));
    }
    state
}

#[test]
fn no_event_is_missed_between_two_scans() {
    const SCAN: u64 = SCAN_RECORDS_MAX as u64;
    // The rare events fall on the last or first record of a scan.
    for (path, rare, events_max) in [
        ("/rare", SCAN, 1),
        ("/rare", SCAN + 1, 1),
        ("/rare", SCAN - 1, 64),
        ("/rare", SCAN, 64),
        ("/often", SCAN, 1),
        ("/often", 3, 64),
    ] {
        let state = state(3 * (SCAN + 1) + 1, rare);
        let pattern = WatchPattern { path: Bytes::from(path), recursive: true };
        let all = state.replay(&pattern, Revision(0)).map(|event| event.revision());
        let all: Vec<Revision> = all.collect();
        assert!(all.len() >= 4);
        let (mut next, mut seen) = (Revision(2), Vec::new());
        while next <= state.revision {
            let mut found = VecDeque::new();
            (next, _) = scan_history(&state, &pattern, (next, 0), events_max, &mut found).unwrap();
            seen.extend(found.iter().map(|event| event.revision()));
        }
        assert!(seen == all, "{path}, {rare}: {} of {} events", seen.len(), all.len());
        assert_eq!(next, state.revision.next());
    }
}

#[test]
fn a_revision_with_many_events_is_read_in_steps_and_never_cut_silently() {
    let mut store = TestStore::new();
    (0..5).for_each(|key| _ = store.put(&format!("/a/{key}"), "v"));
    store.delete("/a/../a0");
    let pattern = WatchPattern { path: Bytes::from("/a"), recursive: true };
    let (deletion, mut found) = (store.state.revision, VecDeque::new());
    let rest = scan_history(&store.state, &pattern, (deletion, 0), 2, &mut found).unwrap();
    assert_eq!((rest, found.len()), ((deletion, 2), 2));
    let end = scan_history(&store.state, &pattern, rest, 64, &mut found).unwrap();
    assert!(end == (deletion.next(), 0) && found.iter().map(|it| it.path()[3]).eq(*b"01234"));
    store.compact(deletion.0 as i64).unwrap();
    assert!(scan_history(&store.state, &pattern, rest, 64, &mut found).is_err());
}
