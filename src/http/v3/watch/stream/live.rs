//! Sends events from Store to the live watches of a stream.
//!
//! The watches on a stream often receive the same events. Such watches form a [`WatchGroup`], and
//! the next revision is sent to all of them without per-watch filtering. Their individual `next`
//! revisions are updated lazily, by [`WatchStream::dissolve_group`], before they are needed.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::{
    super::{
        changes::{Changes, header_field},
        responses,
        watcher::EventFilter,
    },
    WatchStream,
};
use crate::{
    actors::store::watch_channel::WatchTags,
    http::v3::{error::RpcError, pb::Event},
    memory::SHORT_BYTES,
    service::progress::Progress,
    storage::mvcc::watch::SharedRecord,
    types::Revision,
};

/// Watches that have received identical events up to a revision and will also do so for the next.
pub(super) struct WatchGroup {
    /// The same list instance that Store sends with each revision while its subscriptions are
    /// unchanged.
    tags: WatchTags,
    /// The client-visible watch IDs, in the order of `tags`.
    ids: Vec<i64>,
    filter: EventFilter,
    /// The last revision that was sent to all of them.
    sent_revision: Revision,
    /// What has been written to the connection for all of them. Set at the first shared revision.
    progress: Option<Arc<Progress>>,
}

impl WatchStream {
    /// Sends a revision from Store to the watches with these tags. Skips a watch that has already
    /// read the revision from history, since the message may predate the watch's last overflow.
    pub(super) async fn record(
        &mut self,
        tags: &WatchTags,
        shared: &SharedRecord,
    ) -> Result<(), RpcError> {
        let revision = shared.record.revision;
        let header = shared.v3_header.get_or_init(|| header_field(self.header(revision)));
        if self.send_to_group(tags, shared, header).await? {
            return Ok(());
        }
        self.dissolve_group();
        let is_large = shared.record.is_large();
        for tag in tags.iter() {
            self.sender.wait_for_room().await;
            let watch = self.watches.get_mut(tag).filter(|watch| watch.next <= revision);
            let Some(watch) = watch else { continue };
            watch.next = revision.next();
            if is_large {
                self.send_large(*tag, &shared.record, true).await?;
                continue;
            }
            let events = watch.filter.shared_events(&watch.keys, shared);
            self.wait_to_encode(events.iter().map(|events| events.len()).sum()).await;
            self.send_events(*tag, header, events, tags.len(), Some(revision)).await?;
        }
        self.group = self.group_of(tags, revision);
        Ok(())
    }

    /// Waits for the memory of a response. No budget counts a short one, but one write can cause
    /// thousands of them, so each batch takes from the allowance.
    async fn wait_to_encode(&self, len: usize) {
        if self.sender.is_empty() {
            self.api().published.memory.sends.wait(len.min(SHORT_BYTES)).await;
        }
        self.sender.wait_for_memory(len).await;
    }

    /// Ends the group, if there is one, and updates the `next` revisions of its watches.
    pub(super) fn dissolve_group(&mut self) {
        if let Some(WatchGroup { tags, sent_revision, .. }) = self.group.take() {
            self.mark_sent(&tags, sent_revision);
        }
    }

    fn mark_sent(&mut self, tags: &[u64], revision: Revision) {
        for tag in tags {
            if let Some(watch) = self.watches.get_mut(tag) {
                (watch.next, watch.is_idle) = (revision.next(), false);
            }
        }
    }

    /// Sends a revision to the group if `tags` are the group's. Returns false if it must be sent to
    /// some or all of the watches individually.
    async fn send_to_group(
        &mut self,
        tags: &WatchTags,
        shared: &SharedRecord,
        header: &Bytes,
    ) -> Result<bool, RpcError> {
        if shared.record.changes.len() != 1 {
            return Ok(false); // each watch may match a different subset of the changes
        }
        let group = self.group.take_if(|group| Arc::ptr_eq(&group.tags, tags));
        let Some(mut group) = group else { return Ok(false) };
        let revision = shared.record.revision;
        let event = &Event::fields_of(shared, group.filter.prev_kv)[0];
        let mut changes = Changes {
            header,
            watch_id: 0,
            events: SmallVec::from([event]),
            watch_count: tags.len(),
        };
        let mut sent = 0;
        while sent < group.ids.len() {
            self.sender.wait_for_room().await;
            self.wait_to_encode(event.len()).await;
            if self.rpcs.api.auth_revision() != self.auth_revision {
                // Users or roles have changed, so each watch must be reauthorized.
                self.mark_sent(&tags[..sent], revision);
                for watch in tags[..sent].iter().filter_map(|tag| self.watches.get(tag)) {
                    self.sender.push_receipt(watch.listing.receipt(revision));
                }
                self.mark_sent(&tags[sent..], group.sent_revision);
                return Ok(false);
            }
            sent += self.sender.push_shared(&mut changes, &group.ids[sent..])?;
        }
        group.sent_revision = revision;
        let progress = group.progress.get_or_insert_with(|| {
            let progress = Arc::default();
            let watches = tags.iter().filter_map(|tag| self.watches.get(tag));
            watches.for_each(|watch| watch.listing.share(&progress));
            progress
        });
        self.sender.push_receipt(Some(progress.receipt(revision)));
        self.group = Some(group);
        Ok(true)
    }

    /// Groups these watches. Returns `None` for a single watch, or if any of them has not received
    /// everything up to `sent_revision` or could receive different events or responses than the
    /// first.
    fn group_of(&self, tags: &WatchTags, sent_revision: Revision) -> Option<WatchGroup> {
        let (first, _) = (self.watches.get(tags.first()?)?, tags.get(1)?);
        let filter = first.filter;
        if filter.no_put || filter.no_delete {
            return None;
        }
        let ids = tags.iter().map(|tag| {
            let watch = self.watches.get(tag)?;
            let is_like_first =
                watch.filter == filter && watch.next == sent_revision.next() && !watch.fragment;
            is_like_first.then_some(watch.watch_id)
        });
        let ids = ids.collect::<Option<Vec<i64>>>()?;
        Some(WatchGroup { tags: Arc::clone(tags), ids, filter, sent_revision, progress: None })
    }

    /// Sends events to one watch, in fragments if it accepts them. Does nothing if the watch has
    /// ended or may no longer read its keys. `watch_count` is the number of watches receiving these
    /// events, and `up_to` the revision that they complete, if any. The caller must have waited
    /// for memory, and must then wait for buffer space.
    pub(super) async fn send_events<'a>(
        &mut self,
        tag: u64,
        header: &'a Bytes,
        events: SmallVec<&'a Bytes, 2>,
        watch_count: usize,
        up_to: Option<Revision>,
    ) -> Result<(), RpcError> {
        if events.iter().all(|events| events.is_empty()) {
            return Ok(());
        }
        if !self.is_authorized(tag).await? {
            return Ok(());
        }
        let max = self.response_bytes_max();
        let Some(watch) = self.watches.get_mut(&tag) else { return Ok(()) };
        watch.is_idle = false;
        let changes = Changes { header, watch_id: watch.watch_id, events, watch_count };
        let mut receipt = up_to.and_then(|revision| watch.listing.receipt(revision));
        if !watch.fragment || changes.len() < max {
            self.sender.push_changes(&changes)?;
            self.sender.push_receipt(receipt);
            return Ok(());
        }
        for part in responses::fragments(changes.to_message(), max) {
            self.sender.send_with(&part, receipt.take_if(|_| !part.fragment)).await?;
        }
        Ok(())
    }
}
