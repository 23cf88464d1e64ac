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
        codec::{Codec, Piece},
        error::RpcError,
        pb::{Event, etcdserverpb::WatchResponse},
    },
    storage::mvcc::record::RevisionRecord,
    types::Revision,
};

/// The largest message that gRPC libraries accept by default.
const GRPC_MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The number of changes in etcd's largest transaction by default. A revision of up to that many is
/// sent as etcd would send it.
const ETCD_CHANGES_MAX: usize = 128;

/// How the events of a large revision are sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    /// As one response of this Protobuf size, which is encoded in pieces.
    Whole { response_len: usize },
    /// In fragments, which the receiver expects.
    Fragments,
    /// In fragments that the client has not asked for, and may take for complete responses.
    ForcedFragments,
}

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

    /// Returns the encoded length of the remaining events.
    async fn protobuf_len(mut self) -> usize {
        let mut len = 0;
        while !self.positions.is_empty() {
            len += self.take(RESPONSE_BYTES_MAX).1;
            yield_now().await;
        }
        len
    }

    /// Returns the length of the remaining events as the later pieces of a response.
    async fn text_len(mut self, codec: &dyn Codec, piece_bytes: usize) -> usize {
        let mut len = 0;
        while !self.positions.is_empty() {
            let events = self.take(piece_bytes).0.filter_map(|at| self.event(at)).collect();
            let is_last = self.positions.is_empty();
            let piece = Piece { is_first: false, is_last, response_len: 0, rest_len: 0 };
            len += codec.piece_len(&WatchResponse { events, ..WatchResponse::default() }, piece);
            yield_now().await;
        }
        len
    }
}

impl WatchStream {
    /// Sends the events of a large revision to one watch. They form one response, as in etcd, unless
    /// the watch asks for fragments or a gRPC client would reject that response. Without
    /// `has_previous`, the events omit the previous versions.
    pub(super) async fn send_large(
        &mut self,
        tag: u64,
        record: &RevisionRecord,
        has_previous: bool,
    ) -> Result<(), RpcError> {
        if !self.is_authorized(tag).await? {
            return Ok(());
        }
        let (header, fragment_max) = (self.header(record.revision), self.response_bytes_max());
        let previous_header = self.header(Revision(record.revision.0 - 1));
        let Some(watch) = self.watches.get_mut(&tag) else { return Ok(()) };
        let filter = EventFilter { prev_kv: watch.filter.prev_kv && has_previous, ..watch.filter };
        let keys = &watch.keys;
        let mut cursor = EventCursor { record, keys, filter, positions: record.positions_of(keys) };
        let mut response = responses::progress(header, watch.watch_id);
        let text_codec = self.sender.codec().filter(|codec| codec.frame_head().is_none());
        let delivery = if watch.fragment || self.sender.codec().is_none() {
            Delivery::Fragments
        } else {
            let response_len = response.encoded_len() + cursor.clone().protobuf_len().await;
            let is_too_large = text_codec.is_none() && response_len > GRPC_MESSAGE_BYTES_MAX;
            if is_too_large && record.changes.len() > ETCD_CHANGES_MAX {
                Delivery::ForcedFragments
            } else {
                Delivery::Whole { response_len }
            }
        };
        let fragment_len = WatchResponse { fragment: true, ..response.clone() }.encoded_len();
        let bytes_max =
            if watch.fragment { fragment_max - fragment_len - 1 } else { watch.chunk_bytes };
        let (mut sent, mut bytes_since_yield) = (0, 0);
        while !cursor.positions.is_empty() {
            // etcd's Go client joins fragments under the first one's header. npm's etcd3 resumes
            // after the latest header, so the next ones name the previous revision. The first two
            // have one event each, so that a connection is unlikely to break between them.
            let is_forced = delivery == Delivery::ForcedFragments;
            let (positions, len) = cursor.take(if is_forced && sent < 2 { 0 } else { bytes_max });
            if len == 0 {
                break;
            }
            let (is_first, is_last) = (sent == 0, cursor.positions.is_empty());
            response.header =
                if is_forced && !is_first && !is_last { previous_header } else { header };
            let rest_len = match (delivery, text_codec) {
                (Delivery::Whole { .. }, Some(codec)) if is_first => {
                    cursor.clone().text_len(codec, bytes_max).await
                }
                _ => 0,
            };
            self.sender.wait_for_memory(len).await;
            response.events = positions.filter_map(|at| cursor.event(at)).collect();
            match delivery {
                Delivery::Whole { response_len } if !(is_first && is_last) => {
                    let piece = Piece { is_first, is_last, response_len, rest_len };
                    self.sender.push_piece(&response, piece);
                }
                _ => {
                    response.fragment = !is_last;
                    self.sender.push(&response)?;
                }
            }
            response.events = Vec::new(); // no budget covers them, so they must not outlast a wait
            if is_last {
                self.sender.push_receipt(watch.listing.receipt(record.revision));
            }
            self.sender.wait_for_room().await;
            watch.is_idle = false;
            sent += 1;
            bytes_since_yield += if is_forced { len } else { len.max(bytes_max) };
            if is_last || bytes_since_yield >= RESPONSE_BYTES_MAX {
                bytes_since_yield = 0;
                yield_now().await;
            }
        }
        Ok(())
    }
}
