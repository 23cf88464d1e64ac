//! Lets [`WriteBuffer`](super::write_buffer::WriteBuffer) retain the bytes that h2 writes without
//! copying them.
//!
//! h2 passes them to the writer as a plain slice that is valid only during the call. However, they
//! originate from a [`TrackedBytes`], whose `chunk` method h2 calls just before writing. `chunk`
//! stores a reference-counted handle to the bytes in a thread-local, from which the writer
//! retrieves it ([`LastChunk`]).
//!
//! It saves CPU time in "Range of 100 keys, 64 clients" of the `vs_etcd` benchmark.

use std::cell::Cell;

use bytes::{Buf, Bytes};

/// Shorter slices are copied, which is faster.
const KEPT_BYTES_MIN: usize = 4 * 1024;

thread_local! {
    static LAST_CHUNK: Cell<Bytes> = const { Cell::new(Bytes::new()) };
}

/// Bytes that are sent to a client through h2.
#[derive(Debug, Default)]
pub struct TrackedBytes(Bytes);

impl From<Bytes> for TrackedBytes {
    fn from(bytes: Bytes) -> TrackedBytes {
        TrackedBytes(bytes)
    }
}

impl Buf for TrackedBytes {
    fn remaining(&self) -> usize {
        self.0.len()
    }

    fn chunk(&self) -> &[u8] {
        if self.0.len() >= KEPT_BYTES_MIN {
            LAST_CHUNK.set(self.0.clone());
        }
        &self.0
    }

    fn advance(&mut self, len: usize) {
        self.0.advance(len);
    }
}

/// The bytes that h2 most recently read on this thread.
#[derive(Debug)]
pub struct LastChunk(Bytes);

impl LastChunk {
    /// Takes the bytes that h2 most recently read on this thread. A second call returns an empty
    /// buffer.
    pub fn take() -> LastChunk {
        LastChunk(LAST_CHUNK.take())
    }

    /// Returns a zero-copy handle to `slice` if it lies within these bytes and is at least
    /// `KEPT_BYTES_MIN` long.
    pub fn keep(&self, slice: &[u8]) -> Option<Bytes> {
        let (own_range, slice_range) = (self.0.as_ptr_range(), slice.as_ptr_range());
        let is_inside = own_range.start <= slice_range.start && slice_range.end <= own_range.end;
        (is_inside && slice.len() >= KEPT_BYTES_MIN).then(|| self.0.slice_ref(slice))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_chunk_can_be_kept() {
        let bytes = Bytes::from(vec![7; 4 * KEPT_BYTES_MIN]);
        let mut slice = TrackedBytes::from(bytes.clone());
        slice.advance(KEPT_BYTES_MIN);
        let piece = &slice.chunk()[..2 * KEPT_BYTES_MIN];
        let last_chunk = LastChunk::take();
        let kept = last_chunk.keep(piece).expect("many");
        assert_eq!(kept.as_ptr(), bytes[KEPT_BYTES_MIN..].as_ptr(), "the same memory");
        assert_eq!(kept.len(), piece.len());
        assert!(last_chunk.keep(&piece[1..KEPT_BYTES_MIN]).is_none(), "too short");
        assert!(last_chunk.keep(&vec![7; 2 * KEPT_BYTES_MIN]).is_none(), "other memory");
        assert!(last_chunk.keep(&bytes[..2 * KEPT_BYTES_MIN]).is_none(), "begins before the chunk");
        assert!(LastChunk::take().keep(piece).is_none(), "the chunk was already taken");
    }
}
