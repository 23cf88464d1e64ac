//! Reads the revisions that a watcher has missed from the published history.

use std::sync::Arc;

use tokio::task::{coop::consume_budget, yield_now};

use crate::{
    service::{ApiContext, error::RequestError},
    storage::mvcc::{
        State,
        record::RevisionRecord,
        watch::{DeliveryMode, SharedRecord, Topic},
    },
    types::Revision,
};

/// The maximum number of revisions to read before yielding to other tasks.
pub const RECORDS_MAX: usize = 2048;

/// Why a watcher cannot get its next change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FeedError {
    /// The change may be in a revision that has been compacted.
    #[error("required revision has been compacted")]
    Compacted,
    /// This member's data has diverged from the other members'.
    #[error("corrupt cluster")]
    Corrupt,
    /// This member cannot expect further changes.
    #[error(transparent)]
    Failed(#[from] RequestError),
}

/// The revisions that a watcher has to read before it can subscribe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backlog {
    Empty,
    /// The compacted revision itself, at which a watch of keys can still start, as in etcd.
    CompactedRevision,
    /// The history from this revision on.
    From(Revision),
}

impl ApiContext {
    /// Returns the backlog of a watcher that has not seen the revision `next`.
    pub fn backlog(
        &self,
        state: &State,
        topic: &Topic,
        next: Revision,
    ) -> Result<Backlog, FeedError> {
        if self.is_corrupt(state) {
            return Err(FeedError::Corrupt);
        }
        Ok(match (backlog(state, topic, next)?, topic) {
            (Backlog::From(next), Topic::Keys(keys)) => {
                Backlog::From(self.history_index.skip(state, keys, next))
            }
            (backlog, _) => backlog,
        })
    }
}

fn backlog(state: &State, topic: &Topic, next: Revision) -> Result<Backlog, FeedError> {
    match topic {
        _ if next > state.revision => Ok(Backlog::Empty),
        _ if next > state.compacted => Ok(Backlog::From(next)),
        Topic::Keys(_) if next >= state.oldest_watchable() => Ok(Backlog::CompactedRevision),
        Topic::Keys(_) | Topic::Path(_) => Err(FeedError::Compacted),
    }
}

/// A watcher's position in the sequence of revisions.
#[derive(Debug)]
pub struct Cursor {
    pub(super) topic: Topic,
    /// The watcher has all changes up to this revision, which may be in the future.
    pub(super) after: Revision,
    /// The revision at which the watch began.
    pub started: Revision,
}

impl Cursor {
    pub(super) fn new(api: &ApiContext, topic: Topic, after: Revision) -> Cursor {
        Cursor { topic, after, started: api.published.state.load().revision }
    }

    /// Returns the rules for a revision, which do not depend on whether the watcher has kept up.
    pub fn mode(&self, revision: Revision) -> DeliveryMode {
        if revision > self.started { DeliveryMode::Live } else { DeliveryMode::Replay }
    }

    /// Returns the next change, or `None` if it has not been published yet. Cancel safe.
    pub(super) async fn read(
        &mut self,
        api: &ApiContext,
    ) -> Result<Option<Arc<SharedRecord>>, FeedError> {
        consume_budget().await; // a long history must not delay other tasks
        loop {
            {
                let state = api.published.state.load();
                let backlog = api.backlog(&state, &self.topic, self.after.next())?;
                if let Some(record) = self.scan(&state, backlog)? {
                    return Ok(Some(SharedRecord::new(Arc::clone(record))));
                }
                if self.after >= state.revision {
                    return Ok(None);
                }
            }
            yield_now().await;
        }
    }

    /// Advances to the first change in the backlog, or by `RECORDS_MAX` revisions.
    fn scan<'a>(
        &mut self,
        state: &'a State,
        backlog: Backlog,
    ) -> Result<Option<&'a Arc<RevisionRecord>>, FeedError> {
        let (compacted, from) = match backlog {
            Backlog::Empty => return Ok(None),
            Backlog::CompactedRevision => {
                (Some(state.compacted_record().ok_or(FeedError::Compacted)?), state.compacted)
            }
            Backlog::From(from) => (None, from),
        };
        let mut records = compacted.into_iter().chain(state.history_from(from));
        for record in records.by_ref().take(RECORDS_MAX) {
            self.after = record.revision;
            if self.topic.is_changed_by(record, self.mode(record.revision)) {
                return Ok(Some(record));
            }
        }
        if records.next().is_none() {
            self.after = state.revision;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::KeyRange,
        storage::{mvcc::watch::WatchPattern, test_store::TestStore},
    };

    fn topics(path: &'static str) -> [Topic; 2] {
        let keys = KeyRange::children_of(path.as_bytes());
        [
            Topic::Keys(keys),
            Topic::Path(WatchPattern { path: path.into(), recursive: true, skips_key: false }),
        ]
    }

    fn read_all(state: &State, topic: Topic, after: u64) -> Result<Vec<u64>, FeedError> {
        let mut cursor = Cursor { topic, after: Revision(after), started: state.revision };
        let mut seen = Vec::new();
        while cursor.after < state.revision {
            let backlog = backlog(state, &cursor.topic, cursor.after.next())?;
            seen.extend(cursor.scan(state, backlog)?.map(|record| record.revision.0));
        }
        Ok(seen)
    }

    #[test]
    fn no_change_is_missed_between_two_scans() {
        const SCAN: u64 = RECORDS_MAX as u64;
        // The rare changes fall on the last or first record of a scan.
        for rare in [SCAN - 1, SCAN, SCAN + 1, SCAN + 2, 3] {
            let (mut store, revisions) = (TestStore::new(), 2..3 * SCAN + 9);
            let is_rare = |revision: &u64| (revision - 2).is_multiple_of(rare);
            for revision in revisions.clone() {
                store.put(if is_rare(&revision) { "/rare/k" } else { "/often" }, "v");
            }
            let expected: Vec<u64> = revisions.filter(is_rare).collect();
            for topic in topics("/rare") {
                assert_eq!(read_all(&store.state, topic, 1).as_ref(), Ok(&expected), "{rare}");
            }
        }
    }

    #[test]
    fn only_a_watch_of_keys_gets_the_compacted_revision() {
        let mut store = TestStore::new();
        for _ in 2..=5 {
            store.put("/a/k", "v");
        }
        store.compact(4).unwrap();
        let read = |after| topics("/a").map(|topic| read_all(&store.state, topic, after));
        assert_eq!(read(4), [Ok(vec![5]), Ok(vec![5])]);
        assert_eq!(read(3), [Ok(vec![4, 5]), Err(FeedError::Compacted)]);
        assert_eq!(read(2), [Err(FeedError::Compacted), Err(FeedError::Compacted)]);
    }
}
