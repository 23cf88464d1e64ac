//! Constructors for the different kinds of `WatchResponse`.

use prost::Message as _;

use crate::http::v3::{
    error::{Code, RpcError},
    pb::{
        Event,
        etcdserverpb::{ResponseHeader, WatchResponse},
    },
};

/// The watch ID of a response not tied to a watch: a rejected create request, or a progress
/// notification for all watches.
pub const NO_WATCH: i64 = -1;

type Header = Option<ResponseHeader>;

/// Confirms that a watch was created.
pub fn created(header: Header, watch_id: i64) -> WatchResponse {
    WatchResponse { header, watch_id, created: true, ..WatchResponse::default() }
}

pub fn rejected(header: Header) -> WatchResponse {
    WatchResponse { canceled: true, ..created(header, NO_WATCH) }
}

/// Confirms that a watch was canceled at the client's request.
pub fn canceled(header: Header, watch_id: i64) -> WatchResponse {
    WatchResponse { header, watch_id, canceled: true, ..WatchResponse::default() }
}

/// Ends a watch because revisions that it needs were compacted.
pub fn compacted(header: Header, watch_id: i64, compacted: i64) -> WatchResponse {
    WatchResponse { compact_revision: compacted, ..canceled(header, watch_id) }
}

/// Reports that all events up to the header's revision were sent.
pub fn progress(header: Header, watch_id: i64) -> WatchResponse {
    WatchResponse { header, watch_id, ..WatchResponse::default() }
}

/// Reports that all initial keys were sent.
pub fn initial_done(header: Header, watch_id: i64) -> WatchResponse {
    WatchResponse { initial_done: true, ..progress(header, watch_id) }
}

/// Splits a response with events into fragments smaller than `max` bytes. A fragment with a single
/// event may be larger.
pub fn fragments(mut response: WatchResponse, max: usize) -> Vec<WatchResponse> {
    let events = std::mem::take(&mut response.events);
    response.fragment = true;
    let base_len = response.encoded_len();
    let (mut parts, mut len) = (vec![response.clone()], base_len);
    for event in events {
        let event_len = encoded_event_len(&event);
        if len + event_len >= max && parts.last().is_some_and(|part| !part.events.is_empty()) {
            parts.push(response.clone());
            len = base_len;
        }
        len += event_len;
        if let Some(part) = parts.last_mut() {
            part.events.push(event);
        }
    }
    if let Some(last) = parts.last_mut() {
        last.fragment = false;
    }
    parts
}

/// Returns the bytes that an event adds to an encoded response.
pub fn encoded_event_len(event: &Event) -> usize {
    let len = event.encoded_len();
    1 + prost::length_delimiter_len(len) + len
}

/// Returns the cancel reason for a watch ended by an error. etcd formats authorization errors like
/// Go's gRPC library.
pub fn cancel_reason(error: &RpcError) -> String {
    match error.code() {
        Code::Unknown | Code::OutOfRange | Code::ResourceExhausted => error.to_string(),
        code => format!("rpc error: code = {code:?} desc = {}", error.message()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::mvcc::record::{KeyHead, KeyRecord};

    #[test]
    fn fragments_stay_below_the_limit_and_the_last_ends_the_response() {
        let event =
            |len: usize| Event::of_key(KeyRecord::new(b"k", &vec![b'x'; len], KeyHead::default()));
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        for (lens, max, expected) in [
            (vec![10, 10, 10], 1000, vec![3]),
            (vec![100, 100, 100], 300, vec![2, 1]),
            (vec![500, 10, 500, 10, 10], 300, vec![1, 1, 1, 2]),
            (vec![500], 300, vec![1]),
        ] {
            let events = lens.iter().map(|&len| event(len)).collect();
            let parts = fragments(WatchResponse { events, ..progress(header, 3) }, max);
            let counts: Vec<usize> = parts.iter().map(|part| part.events.len()).collect();
            assert_eq!(counts, expected, "{lens:?}");
            for (at, part) in parts.iter().enumerate() {
                assert_eq!(part.fragment, at + 1 < parts.len());
                assert!(part.events.len() == 1 || part.encoded_len() < max);
            }
        }
    }
}
