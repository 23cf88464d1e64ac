//! Assembles a watch response from a pre-encoded header and events.

use bytes::{BufMut as _, Bytes, BytesMut};
use prost::{Message as _, encoding};
use smallvec::SmallVec;

use crate::http::v3::pb::etcdserverpb::{ResponseHeader, WatchResponse};

/// Once a response reaches this size, no further revisions or initial keys are added to it.
pub const RESPONSE_BYTES_MAX: usize = 256 << 10;
/// The same for JSON and server-sent events, measured as Protobuf. Their text is up to several times
/// as long.
pub const TEXT_RESPONSE_BYTES_MAX: usize = 16 << 10;

/// The encoded parts of a response with events for one watch.
pub struct Changes<'a> {
    /// The header, from [`header_field`].
    pub header: &'a Bytes,
    /// The client-visible watch ID.
    pub watch_id: i64,
    /// Events from [`Event::put_field`]: each element holds one or several.
    ///
    /// [`Event::put_field`]: crate::http::v3::pb::Event::put_field
    pub events: SmallVec<&'a Bytes, 2>,
    /// The number of watches receiving these events. Above 1, encoding them together pays off.
    pub watch_count: usize,
}

/// Encodes a header as a field of [`WatchResponse`].
pub fn header_field(header: Option<ResponseHeader>) -> Bytes {
    let mut field = BytesMut::new();
    if let Some(header) = header {
        encoding::message::encode(1, &header, &mut field);
    }
    field.freeze()
}

impl Changes<'_> {
    /// The length of the encoded [`WatchResponse`].
    pub fn len(&self) -> usize {
        let events: usize = self.events.iter().map(|events| events.len()).sum();
        self.header.len() + id_len(self.watch_id) + events
    }

    /// Writes the header and the watch ID.
    pub fn write_head(&self, out: &mut BytesMut) {
        out.put_slice(self.header);
        if self.watch_id != 0 {
            encoding::int64::encode(2, &self.watch_id, out);
        }
    }

    /// Writes the encoded [`WatchResponse`].
    pub fn write(&self, out: &mut BytesMut) {
        self.write_head(out);
        self.events.iter().for_each(|events| out.put_slice(events));
    }

    /// Returns the response as a message. Keys and values are not copied.
    pub fn to_message(&self) -> WatchResponse {
        let mut message = WatchResponse { watch_id: self.watch_id, ..WatchResponse::default() };
        for &fields in [self.header].iter().chain(&self.events) {
            message.merge(fields.clone()).expect("fields of this message");
        }
        message
    }
}

/// Returns the encoded length of a watch ID.
pub fn id_len(watch_id: i64) -> usize {
    if watch_id == 0 { 0 } else { encoding::int64::encoded_len(2, &watch_id) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        http::v3::pb::Event,
        storage::mvcc::record::{KeyHead, KeyRecord},
    };

    #[test]
    fn changes_are_encoded_like_the_whole_message() {
        let header = ResponseHeader {
            cluster_id: u64::MAX,
            member_id: 7,
            revision: i64::MAX,
            raft_term: 300,
        };
        let event =
            |len: usize| Event::of_key(KeyRecord::new(b"k", &vec![b'x'; len], KeyHead::default()));
        for (header, watch_id, lens) in [
            (Some(header), 0, vec![1]),
            (Some(header), 1, vec![0, 100, 200, 20_000]),
            (Some(header), -1, vec![1]),
            (None, i64::MAX, vec![]),
        ] {
            let events: Vec<Event> = lens.into_iter().map(event).collect();
            let mut fields = BytesMut::new();
            for event in &events {
                event.put_field(&mut fields);
            }
            let fields = fields.freeze();
            let changes = Changes {
                header: &header_field(header),
                watch_id,
                events: SmallVec::from([&fields]),
                watch_count: 1,
            };
            let message = WatchResponse { header, watch_id, events, ..WatchResponse::default() };
            assert_eq!(changes.to_message(), message);
            let mut out = BytesMut::new();
            changes.write(&mut out);
            assert_eq!(out, message.encode_to_vec());
            assert_eq!(out.len(), changes.len());
        }
    }
}
