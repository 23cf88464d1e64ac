//! Sends a large revision to a watch piece by piece. Its events can be as large as the store, so
//! they are encoded only as fast as the client reads them.

use std::ops::Range;

use prost::Message as _;
use tokio::task::yield_now;

use super::{
    super::{changes::RESPONSE_BYTES_MAX, responses, watcher::EventFilter},
    WatchStream,
};
use crate::{
    command::KeyRange,
    http::v3::{
        codec::Piece,
        error::RpcError,
        pb::{Event, etcdserverpb::WatchResponse},
    },
    storage::mvcc::record::RevisionRecord,
};

/// The events of one revision for one watch.
#[derive(Clone)]
struct EventCursor<'a> {
    record: &'a RevisionRecord,
    keys: &'a KeyRange,
    filter: EventFilter,
    /// The changes that have not been read.
    positions: Range<usize>,
}

impl EventCursor<'_> {
    /// Returns the next events and their encoded length, which exceeds `bytes_max` only for a single
    /// event. Afterward, `positions` is empty unless another event follows.
    fn take(&mut self, bytes_max: usize) -> (Vec<Event>, usize) {
        let (mut events, mut bytes) = (Vec::new(), 0);
        for at in self.positions.clone() {
            if self.filter.selects(self.keys, &self.record.changes[at]) {
                let event = Event::of_change(self.record, at, self.filter.prev_kv);
                let len = responses::encoded_event_len(&event);
                if bytes + len > bytes_max && !events.is_empty() {
                    break;
                }
                bytes += len;
                events.push(event);
            }
            self.positions.start = at + 1;
        }
        (events, bytes)
    }
}

impl WatchStream {
    /// Sends the events of a large revision to one watch: as fragments if it accepts them, and
    /// otherwise as one response, as in etcd.
    pub(super) async fn send_large(
        &mut self,
        tag: u64,
        record: &RevisionRecord,
    ) -> Result<(), RpcError> {
        if !self.is_authorized(tag).await? {
            return Ok(());
        }
        let (header, fragment_max) = (self.header(record.revision), self.response_bytes_max());
        let Some(watch) = self.watches.get_mut(&tag) else { return Ok(()) };
        let (keys, filter) = (&watch.keys, watch.filter);
        let mut cursor = EventCursor { record, keys, filter, positions: record.positions_of(keys) };
        let mut response = responses::progress(header, watch.watch_id);
        let is_fragmented = watch.fragment || !self.sender.can_send_pieces();
        let (mut response_len, mut counted) = (response.encoded_len(), cursor.clone());
        while !is_fragmented && !counted.positions.is_empty() {
            response_len += counted.take(RESPONSE_BYTES_MAX).1;
            yield_now().await;
        }
        let fragment_len = WatchResponse { fragment: true, ..response.clone() }.encoded_len();
        let bytes_max =
            if watch.fragment { fragment_max - fragment_len - 1 } else { RESPONSE_BYTES_MAX };
        let mut is_first = true;
        while !cursor.positions.is_empty() {
            let (events, len) = cursor.take(bytes_max);
            if events.is_empty() {
                break;
            }
            self.sender.wait_for_memory(len).await;
            let is_last = cursor.positions.is_empty();
            (response.events, response.fragment) = (events, is_fragmented && !is_last);
            let receipt = is_last.then(|| watch.listing.receipt(record.revision)).flatten();
            if is_fragmented || (is_first && is_last) {
                self.sender.send_with(&response, receipt).await?;
            } else {
                let piece = Piece { is_first, is_last, response_len };
                self.sender.send_piece(&response, piece, receipt).await;
            }
            (is_first, watch.is_idle) = (false, false);
            yield_now().await;
        }
        Ok(())
    }
}
