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
    /// Returns the event of a change, if the watch receives it.
    fn event(&self, at: usize) -> Option<Event> {
        let is_selected = self.filter.selects(self.keys, &self.record.changes[at]);
        is_selected.then(|| Event::of_change(self.record, at, self.filter.prev_kv))
    }

    /// Returns the positions of the next events and their encoded length, which exceeds `bytes_max`
    /// only for a single event. Afterward, `positions` is empty unless another event follows.
    fn take(&mut self, bytes_max: usize) -> (Range<usize>, usize) {
        let (start, mut bytes) = (self.positions.start, 0);
        for at in self.positions.clone() {
            if let Some(event) = self.event(at) {
                let len = responses::encoded_event_len(&event);
                if bytes + len > bytes_max && bytes > 0 {
                    break;
                }
                bytes += len;
            }
            self.positions.start = at + 1;
        }
        (start..self.positions.start, bytes)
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
        let bytes_max = if watch.fragment {
            fragment_max - fragment_len - 1
        } else if !is_fragmented && response_len - response.encoded_len() <= RESPONSE_BYTES_MAX {
            RESPONSE_BYTES_MAX // some clients of the gateway parse each HTTP chunk as a response
        } else {
            watch.chunk_bytes
        };
        let (mut is_first, mut bytes_since_yield) = (true, 0);
        while !cursor.positions.is_empty() {
            let (positions, len) = cursor.take(bytes_max);
            if len == 0 {
                break;
            }
            self.sender.wait_for_memory(len).await;
            let is_last = cursor.positions.is_empty();
            response.events = positions.filter_map(|at| cursor.event(at)).collect();
            response.fragment = is_fragmented && !is_last;
            if is_fragmented || (is_first && is_last) {
                self.sender.push(&response)?;
            } else {
                self.sender.push_piece(&response, Piece { is_first, is_last, response_len });
            }
            response.events = Vec::new(); // no budget covers them, so they must not outlast a wait
            if is_last {
                self.sender.push_receipt(watch.listing.receipt(record.revision));
            }
            self.sender.wait_for_room().await;
            (is_first, watch.is_idle) = (false, false);
            bytes_since_yield += len.max(bytes_max);
            if is_last || bytes_since_yield >= RESPONSE_BYTES_MAX {
                bytes_since_yield = 0;
                yield_now().await;
            }
        }
        Ok(())
    }
}
