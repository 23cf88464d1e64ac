//! Reads the keys that exist when a watch begins (`send_initial`) from the published state.

use std::{ops::Bound, sync::Arc};

use bytes::{Bytes, BytesMut};

use crate::{
    command::{KeyRange, V3Range},
    http::v3::{error::RpcError, pb::Event},
    storage::{
        mvcc::{State, record::KeyRecord},
        v3,
    },
    types::Revision,
};

/// Maximum number of initial keys in one response.
const KEYS_MAX: usize = 1024;

/// The keys that existed when a watch began, sent in bounded responses.
pub struct InitialKeys {
    source: Source,
    /// The revision at which the keys are read.
    pub revision: Revision,
}

enum Source {
    /// The state of that revision, and the last key that was sent.
    State(Arc<State>, Option<Bytes>),
    /// For an older revision: the keys not yet sent.
    Keys(std::vec::IntoIter<KeyRecord>),
}

impl InitialKeys {
    /// Reads the keys as of `revision`, which must not be compacted.
    pub fn new(
        state: &Arc<State>,
        keys: &KeyRange,
        revision: Revision,
    ) -> Result<InitialKeys, RpcError> {
        let source = if revision == state.revision {
            Source::State(Arc::clone(state), None)
        } else {
            let revision = revision.0 as i64;
            let query = V3Range { keys: keys.clone(), revision, ..V3Range::default() };
            Source::Keys(v3::range(state, &query)?.keys.into_iter())
        };
        Ok(InitialKeys { source, revision })
    }

    /// Returns the next keys as events, encoded as fields of a `WatchResponse`, and whether they
    /// are the last.
    pub fn take(&mut self, keys: &KeyRange, chunk_bytes: usize) -> (Bytes, bool) {
        match &mut self.source {
            Source::Keys(remaining) => {
                let (events, _) = take_bounded(remaining, chunk_bytes);
                (events, remaining.len() == 0)
            }
            Source::State(state, last) => {
                let Some((from, to)) = keys.bounds() else { return (Bytes::new(), true) };
                let from = last.as_deref().map_or(from, Bound::Excluded);
                let mut remaining = state.keys_between(from, to).cloned().peekable();
                let (events, last_taken) = take_bounded(&mut remaining, chunk_bytes);
                let done = remaining.peek().is_none();
                drop(remaining);
                *last = last_taken.map(|record| Bytes::copy_from_slice(record.key()));
                (events, done)
            }
        }
    }
}

/// Encodes keys until a response is full. Returns the events and the last key encoded.
fn take_bounded(
    keys: &mut impl Iterator<Item = KeyRecord>,
    chunk_bytes: usize,
) -> (Bytes, Option<KeyRecord>) {
    let (mut events, mut last) = (BytesMut::new(), None);
    for record in keys.take(KEYS_MAX) {
        Event::of_key(record.clone()).put_field(&mut events);
        last = Some(record);
        if events.len() >= chunk_bytes {
            break;
        }
    }
    (events.freeze(), last)
}
