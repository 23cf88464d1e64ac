//! Watch catch-up: each watch reads the revisions it missed from the published state, one bounded
//! chunk per step, and then subscribes to Store.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::{
    super::{
        changes::{RESPONSE_BYTES_MAX, header_field},
        history::{self, HistoryChunk},
        responses,
    },
    WatchStream,
};
use crate::{
    actors::store::Subscribe,
    http::v3::error::RpcError,
    service::feed::{Backlog, FeedError, Subscription},
    storage::mvcc::watch::Topic,
    types::Revision,
};

impl WatchStream {
    /// Advances an unsubscribed watch by one step: sends some of its initial keys, sends a history
    /// chunk, or subscribes it. Requeues it in `catching_up` unless it has subscribed or ended.
    pub(super) async fn catch_up(&mut self, tag: u64) -> Result<(), RpcError> {
        let published = self.api().published.state.load().revision;
        if self.watches.get(&tag).is_some_and(|it| it.initial.is_some() || it.next <= published) {
            self.sender.wait_for_memory(usize::MAX).await; // before the events are encoded
        }
        let state = self.state();
        let Some(watch) = self.watches.get_mut(&tag) else { return Ok(()) };
        if self.rpcs.api.is_corrupt(&state) {
            return Err(RpcError::Corrupt);
        }
        let (watch_id, mut revision, mut is_initial_done) = (watch.watch_id, state.revision, false);
        let events = if let Some(initial) = &mut watch.initial {
            revision = initial.revision;
            let (events, is_last) = if watch.filter.no_put {
                (Bytes::new(), true)
            } else {
                initial.take(&watch.keys, watch.chunk_bytes)
            };
            if is_last {
                watch.initial = None;
            }
            is_initial_done = is_last;
            events
        } else {
            match self.rpcs.api.backlog(&state, &Topic::Keys(watch.keys.clone()), watch.next) {
                Ok(Backlog::Empty) => return self.subscribe(tag).await,
                Ok(Backlog::CompactedRevision) => {
                    watch.next = state.compacted.next();
                    if let Some(record) =
                        state.compacted_record().filter(|it| it.is_large()).cloned()
                    {
                        drop(state);
                        self.catching_up.push_back(tag);
                        return self.send_large(tag, &record, false).await;
                    }
                    history::events_of_compacted_revision(&state, &watch.keys, watch.filter)?
                }
                Ok(Backlog::From(next)) => {
                    watch.next = next;
                    let large = state.history_from(next).next().filter(|it| it.is_large()).cloned();
                    if let Some(record) = large {
                        watch.next = record.revision.next();
                        drop(state);
                        self.catching_up.push_back(tag);
                        return self.send_large(tag, &record, true).await;
                    }
                    let shared = self.chunk.take().filter(|chunk| chunk.covers(watch));
                    let chunk = shared.unwrap_or_else(|| HistoryChunk::read(&state, watch));
                    let events = chunk.events_from(next);
                    watch.next = chunk.next;
                    if !self.catching_up.is_empty() {
                        self.chunk = Some(chunk); // the next watch may need the same revisions
                    }
                    events
                }
                Err(FeedError::Compacted) => {
                    self.remove(tag);
                    let compacted = self.compacted(watch_id, &state);
                    drop(state);
                    return self.send(compacted).await;
                }
                Err(error) => return Err(error.into()),
            }
        };
        // With only one small chunk between yields, a watch might never catch up with busy writers.
        self.bytes_since_yield += events.len();
        self.may_catch_up =
            events.len() >= watch.chunk_bytes && self.bytes_since_yield < RESPONSE_BYTES_MAX;
        let is_initial = is_initial_done || watch.initial.is_some();
        let up_to = (!is_initial).then(|| Revision(watch.next.0 - 1));
        drop(state); // a slow client must not keep old versions alive
        self.catching_up.push_back(tag);
        let header = header_field(self.header(revision));
        self.send_events(tag, &header, SmallVec::from([&events]), 1, up_to).await?;
        if is_initial_done && let Some(watch) = self.watches.get(&tag) {
            let done = responses::initial_done(self.header(revision), watch_id);
            self.sender.send_with(&done, watch.listing.receipt(revision)).await?;
        }
        Ok(())
    }

    /// Subscribes a watch that has read all published revisions. If Store has applied too many more
    /// in the meantime, the watch returns to reading history.
    async fn subscribe(&mut self, tag: u64) -> Result<(), RpcError> {
        let Some(watch) = self.watches.get(&tag) else { return Ok(()) };
        let subscribe = Subscribe {
            topic: Topic::Keys(watch.keys.clone()),
            after: Revision(watch.next.0 - 1),
            tag,
            channel: Arc::clone(&self.channel),
        };
        let Some(subscription) = Subscription::start(self.api(), subscribe).await? else {
            self.catching_up.push_back(tag);
            return Ok(());
        };
        self.progress.subscriptions += 1;
        if let Some(watch) = self.watches.get_mut(&tag) {
            watch.subscription = Some(subscription);
            watch.slow_gauge = None;
            watch.listing.set_live(true);
        }
        Ok(())
    }
}
