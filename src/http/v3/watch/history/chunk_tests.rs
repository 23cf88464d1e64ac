//! Tests that no event is missed or duplicated at the boundaries between history chunks.

use super::{super::changes::RESPONSE_BYTES_MAX, *};
use crate::{
    command::{V3Command, V3Op, V3Put},
    http::v3::pb::etcdserverpb::WatchResponse,
    types::{Term, UnixNanos},
};

/// A state with `revisions` revisions after the first, each putting a value of the given size.
fn state(revisions: usize, value_bytes: usize) -> State {
    let mut state = State::new(Vec::new());
    let value = Bytes::from(vec![b'v'; value_bytes]);
    for _ in 0..revisions {
        let op = V3Op::Put(V3Put { key: "k".into(), value: value.clone(), ..V3Put::default() });
        v3::apply(&mut state, Term(1), UnixNanos(1), &V3Command { caller: None, op });
    }
    state
}

fn revisions(events: Bytes) -> Vec<u64> {
    let response = <WatchResponse as prost::Message>::decode(events).unwrap();
    let kvs = response.events.iter().filter_map(|event| event.kv.as_ref());
    kvs.map(|kv| kv.fields().mod_revision as u64).collect()
}

#[test]
fn every_revision_is_in_exactly_one_chunk() {
    const HALF: usize = RESPONSE_BYTES_MAX / 2;
    for (count, value_bytes, chunks) in [
        (RECORDS_MAX - 1, 0, 1),
        (RECORDS_MAX, 0, 1),
        (RECORDS_MAX + 1, 0, 2),
        (2 * RECORDS_MAX + 1, 0, 3),
        (7, HALF, 4), // two fill a response
        (7, 2 * HALF, 7),
    ] {
        let state = state(count, value_bytes);
        let mut watch = Watch::for_test(KeyRange::one("k"), Revision(2));
        let (mut seen, mut begins) = (Vec::new(), Vec::new());
        while watch.next <= state.revision {
            let chunk = HistoryChunk::read(&state, &watch);
            begins.push(watch.next);
            seen.extend(revisions(chunk.events_from(watch.next)));
            watch.next = chunk.next;
        }
        let shown = format!("{count} revisions of {value_bytes} bytes, read from {begins:?} on");
        let expected: Vec<u64> = (2..=state.revision.0).collect();
        assert!(seen == expected, "{shown}: {} were seen", seen.len());
        assert_eq!(begins.len(), chunks, "{shown}");
    }
}

/// Watches share chunks: a lagging watch resumes at the end of the last chunk it saw.
#[test]
fn a_chunk_is_for_the_revisions_that_it_has_read() {
    let state = state(2 * RECORDS_MAX, 0);
    let watch = |next| Watch::for_test(KeyRange::one("k"), next);
    let first = HistoryChunk::read(&state, &watch(Revision(2)));
    let second = HistoryChunk::read(&state, &watch(first.next));
    let last = Revision(first.next.0 - 1);
    for (next, is_first, is_second) in
        [(last, true, false), (first.next, false, true), (second.next, false, false)]
    {
        let found = (first.covers(&watch(next)), second.covers(&watch(next)));
        assert_eq!(found, (is_first, is_second), "{next}");
    }
    assert_eq!(revisions(first.events_from(last)), [last.0]);
}
