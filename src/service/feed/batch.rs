//! Collects the revisions that wait for a poll, so that it catches up in one round trip.

use std::sync::Arc;

use bytes::Bytes;
use tokio::task::yield_now;

use super::cursor::{Backlog, RECORDS_MAX};
use crate::{
    command::KeyRange,
    service::ApiContext,
    storage::mvcc::{
        record::{KeyRecord, RevisionRecord},
        watch::Topic,
    },
    types::Revision,
};

/// An amount of changes.
#[derive(Clone, Copy, Debug, Default)]
pub struct BatchSize {
    pub events: usize,
    /// The size of their keys and new values.
    pub bytes: usize,
}

impl BatchSize {
    /// Adds the changes of a revision to `keys`.
    fn plus(mut self, record: &RevisionRecord, keys: &KeyRange) -> BatchSize {
        let changes = record.changes[record.positions_of(keys)].iter();
        for change in changes.filter(|change| keys.contains(change.key())) {
            self.events += 1;
            self.bytes += change.after.as_ref().map_or(change.key().len(), KeyRecord::len);
        }
        self
    }
}

/// Consecutive revisions that have changed a range of keys.
#[derive(Debug)]
pub struct Batch {
    /// The revisions in order. There is at least one.
    pub records: Vec<Arc<RevisionRecord>>,
    pub size: BatchSize,
    /// The revision up to which there are no further changes, or `None` if more are waiting.
    pub complete_until: Option<Revision>,
}

/// The response to the polls that ask for the same batch.
#[derive(Clone, Debug)]
pub struct EncodedBatch {
    pub body: Bytes,
    /// The revision of the last event.
    pub revision: Revision,
    /// See [`Batch::complete_until`].
    pub complete_until: Option<Revision>,
}

impl Batch {
    /// Returns `first`, whatever its size, and the published revisions after it that fit in `max`.
    pub async fn read(
        api: &ApiContext,
        keys: &KeyRange,
        first: &Arc<RevisionRecord>,
        max: BatchSize,
    ) -> Batch {
        let size = BatchSize::default().plus(first, keys);
        let mut batch = Batch { records: vec![Arc::clone(first)], size, complete_until: None };
        let (topic, mut after) = (Topic::Keys(keys.clone()), first.revision);
        loop {
            {
                let state = api.published.state.load();
                let from = match api.backlog(&state, &topic, after.next()) {
                    Ok(Backlog::From(from)) => from,
                    Ok(Backlog::Empty) => return Batch { complete_until: Some(after), ..batch },
                    // The next poll continues there, or reports the error.
                    Ok(Backlog::CompactedRevision) | Err(_) => return batch,
                };
                let mut records = state.history_from(from);
                for record in records.by_ref().take(RECORDS_MAX) {
                    let size = batch.size.plus(record, keys);
                    if size.events > batch.size.events {
                        if size.events > max.events || size.bytes > max.bytes {
                            return batch;
                        }
                        batch.records.push(Arc::clone(record));
                        batch.size = size;
                    }
                    after = record.revision;
                }
                if records.next().is_none() {
                    return Batch { complete_until: Some(state.revision), ..batch };
                }
            }
            yield_now().await; // a long history must not delay other tasks
        }
    }
}
