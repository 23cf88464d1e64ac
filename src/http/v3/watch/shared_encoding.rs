//! Encodes identical batches of watch responses once and shares the bytes between streams.
//!
//! Responses with the same events differ only in the watch ID, and most clients number their
//! watches the same way. Streams that receive the same revision in succession therefore usually
//! send the same bytes.

use std::{cell::RefCell, collections::VecDeque};

use bytes::{Bytes, BytesMut};
use smallvec::SmallVec;

use super::changes::Changes;
use crate::http::v3::codec::FrameHead;

/// Number of batches cached per thread. A stream sends a few before the next stream runs.
const RECENT_RUNS_MAX: usize = 8;

thread_local! {
    /// The most recent batches of this thread's streams, newest first.
    static RECENT_RUNS: RefCell<VecDeque<(ResponseRun, Bytes)>> = const { RefCell::new(VecDeque::new()) };
}

/// Consecutive short responses with the same header and events, not encoded yet.
#[derive(Clone, Debug)]
pub struct ResponseRun {
    header: Bytes,
    events: SmallVec<Bytes, 2>,
    /// The watch IDs, in response order.
    ids: SmallVec<i64, 4>,
    put_head: FrameHead,
}

/// Whether both refer to the same memory, which is faster to check than comparing bytes. While both
/// are held, neither can be freed and have its address reused.
fn is_same_memory(one: &Bytes, other: &Bytes) -> bool {
    one.as_ptr() == other.as_ptr() && one.len() == other.len()
}

impl ResponseRun {
    /// Starts a run with one response. `put_head` writes the frame header before each response.
    pub fn new(changes: &Changes<'_>, put_head: FrameHead) -> ResponseRun {
        let events = changes.events.iter().copied().cloned().collect();
        let ids = SmallVec::from([changes.watch_id]);
        ResponseRun { header: changes.header.clone(), events, ids, put_head }
    }

    /// Whether a response has the header and events of this run.
    pub fn has_same_events(&self, changes: &Changes<'_>) -> bool {
        self.has_buffers(changes.header, changes.events.iter().copied())
    }

    fn has_buffers<'a>(
        &self,
        header: &Bytes,
        events: impl ExactSizeIterator<Item = &'a Bytes>,
    ) -> bool {
        is_same_memory(&self.header, header)
            && self.events.len() == events.len()
            && self.events.iter().zip(events).all(|(one, other)| is_same_memory(one, other))
    }

    fn equals(&self, other: &ResponseRun) -> bool {
        self.ids == other.ids && self.has_buffers(&other.header, other.events.iter())
    }

    /// Adds a response for each of these watches.
    pub fn push_watches(&mut self, watch_ids: &[i64]) {
        self.ids.extend_from_slice_copy(watch_ids);
    }

    /// Encodes the responses (`len` bytes in total), or returns the bytes of an identical run
    /// cached by this thread.
    pub fn into_bytes(self, len: usize) -> Bytes {
        RECENT_RUNS.with_borrow_mut(|recent| {
            if let Some((_, bytes)) = recent.iter().find(|(run, _)| run.equals(&self)) {
                return bytes.clone();
            }
            let mut out = BytesMut::with_capacity(len);
            self.write(&mut out);
            let bytes = out.freeze();
            recent.truncate(RECENT_RUNS_MAX - 1);
            recent.push_front((self, bytes.clone()));
            bytes
        })
    }

    /// Appends the encoded responses to `out`.
    pub fn write(&self, out: &mut BytesMut) {
        let events = self.events.iter().collect();
        let mut changes = Changes { header: &self.header, watch_id: 0, events, watch_count: 1 };
        for &watch_id in &self.ids {
            changes.watch_id = watch_id;
            (self.put_head)(out, changes.len());
            changes.write(out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes one response with `events` for each of the watches `ids`.
    fn encode_run(header: &Bytes, events: &Bytes, ids: &[i64]) -> Bytes {
        let changes = |watch_id| Changes {
            header,
            watch_id,
            events: SmallVec::from([events]),
            watch_count: ids.len(),
        };
        let put_len: FrameHead = |out, len| out.extend_from_slice(&[len as u8]);
        let mut run = ResponseRun::new(&changes(ids[0]), put_len);
        for &id in &ids[1..] {
            assert!(run.has_same_events(&changes(id)));
            run.push_watches(&[id]);
        }
        run.into_bytes(0)
    }

    #[test]
    fn identical_responses_are_encoded_once() {
        let (header, events) = (Bytes::from(vec![b'h'; 3]), Bytes::from(vec![b'e'; 4]));
        let first = encode_run(&header, &events, &[0, 1]);
        assert_eq!(first[..], *b"\x07hhheeee\x09hhh\x10\x01eeee");
        assert!(is_same_memory(&encode_run(&header, &events, &[0, 1]), &first));
        for other in [
            encode_run(&header, &events, &[0, 2]),
            encode_run(&header, &events, &[0]),
            encode_run(&header, &Bytes::from(vec![b'e'; 4]), &[0, 1]), // equal bytes in other memory
        ] {
            assert!(!is_same_memory(&other, &first));
        }
        for id in 10..10 + RECENT_RUNS_MAX as i64 {
            encode_run(&header, &events, &[id]);
        }
        let again = encode_run(&header, &events, &[0, 1]);
        assert!(again == first && !is_same_memory(&again, &first), "not remembered for ever");
    }
}
