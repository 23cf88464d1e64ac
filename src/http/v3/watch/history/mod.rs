//! Reads the revisions that a watch has missed from the published state.

use bytes::{Bytes, BytesMut};

use super::watcher::{EventFilter, Watch};
use crate::{
    command::{KeyRange, V3Range},
    http::v3::{error::RpcError, pb::Event},
    service::feed::RECORDS_MAX,
    storage::{mvcc::State, v3},
    types::Revision,
};

/// The events from consecutive revisions that match one watch. Watches on a stream with the same
/// keys and filter share a chunk if they catch up together.
pub struct HistoryChunk {
    keys: KeyRange,
    filter: EventFilter,
    /// The first revision that was read.
    from: Revision,
    /// The first revision that was not read.
    pub next: Revision,
    /// The events, encoded as fields of a `WatchResponse`.
    events: Bytes,
    /// Revisions with events, each with the offset of its first one in `events`.
    offsets: Vec<(Revision, usize)>,
}

impl HistoryChunk {
    /// Reads starting at `watch.next`, which must not be compacted. Stops before a large revision.
    pub fn read(state: &State, watch: &Watch) -> HistoryChunk {
        let (keys, filter, from) = (watch.keys.clone(), watch.filter, watch.next);
        let (mut events, mut offsets) = (BytesMut::new(), Vec::new());
        let mut next = state.revision.next();
        for (records_read, record) in state.history_from(from).enumerate() {
            if records_read >= RECORDS_MAX || events.len() >= watch.chunk_bytes || record.is_large()
            {
                next = record.revision;
                break;
            }
            let offset = events.len();
            filter.put_events(&keys, record, &mut events);
            if events.len() > offset {
                offsets.push((record.revision, offset));
            }
            if records_read == 0 {
                // Subsequent records usually have the same size.
                let remaining = (state.revision.0 - from.0).min(RECORDS_MAX as u64) as usize;
                events.reserve((events.len() * remaining).min(watch.chunk_bytes));
            }
        }
        HistoryChunk { keys, filter, from, next, events: events.freeze(), offsets }
    }

    /// Whether `watch` can continue with this chunk: the keys and filter match, and the chunk
    /// contains its next revision.
    pub fn covers(&self, watch: &Watch) -> bool {
        (self.from..self.next).contains(&watch.next)
            && self.filter == watch.filter
            && self.keys == watch.keys
    }

    /// Returns the events at or after `revision`, encoded as fields of a `WatchResponse`.
    pub fn events_from(&self, revision: Revision) -> Bytes {
        let at = self.offsets.partition_point(|offset| offset.0 < revision);
        let offset = self.offsets.get(at).map_or(self.events.len(), |offset| offset.1);
        self.events.slice(offset..)
    }
}

/// Returns the events of the compacted revision itself, which can still be watched, encoded as
/// fields of a `WatchResponse`. Without a record of the revision, its puts follow from the keys.
/// Previous values predate the compaction and are omitted.
pub fn events_of_compacted_revision(
    state: &State,
    keys: &KeyRange,
    filter: EventFilter,
) -> Result<Bytes, RpcError> {
    let mut events = BytesMut::new();
    if let Some(record) = state.compacted_record() {
        EventFilter { prev_kv: false, ..filter }.put_events(keys, record, &mut events);
    } else if !filter.no_put {
        let revision = state.compacted.0 as i64;
        let query = V3Range {
            keys: keys.clone(),
            revision,
            min_mod_revision: revision,
            max_mod_revision: revision,
            ..V3Range::default()
        };
        for key in v3::range(state, &query)?.keys {
            Event::of_key(key).put_field(&mut events);
        }
    }
    Ok(events.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{V3Command, V3Op, V3Put},
        types::{Term, UnixNanos},
    };

    fn state() -> State {
        let mut state = State::new(Vec::new());
        for key in ["a", "b", "a", "c", "a", "b"] {
            let op = V3Op::Put(V3Put { key: key.into(), ..V3Put::default() });
            v3::apply(&mut state, Term(1), UnixNanos(1), &V3Command { caller: None, op });
        }
        state
    }

    /// A watch that resumes in the middle of another watch's chunk receives the same events as if
    /// it had read them itself.
    #[test]
    fn a_watch_in_mid_chunk_gets_the_rest_of_it() {
        let state = state();
        let watch = |next: u64| {
            let keys = KeyRange { key: "a".into(), range_end: "c".into() };
            Watch::for_test(keys, Revision(next))
        };
        let read = HistoryChunk::read(&state, &watch(2));
        assert_eq!(read.next, state.revision.next());
        for next in 2..=state.revision.0 {
            let watch = watch(next);
            let read_alone = HistoryChunk::read(&state, &watch);
            assert!(read.covers(&watch));
            let events = read.events_from(watch.next);
            assert_eq!(events, read_alone.events_from(watch.next), "from {next}");
        }
        assert!(!read.covers(&watch(state.revision.0 + 1)) && !read.covers(&watch(1)));
        let other =
            Watch { filter: EventFilter { prev_kv: true, ..EventFilter::default() }, ..watch(2) };
        assert!(!read.covers(&other));
    }
}

#[cfg(test)]
mod chunk_tests;
