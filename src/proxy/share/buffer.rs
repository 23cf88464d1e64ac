//! Reads a response into one buffer, from which each client is served at its own pace.

use std::future::poll_fn;

use actix_http::body::BodySize;
use bytes::Bytes;

use crate::{
    memory::{MemoryStatus, PoolPermit},
    proxy::upstream::UpstreamBody,
};

/// Why a body was not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BufferError {
    Interrupted,
    /// The memory for responses is taken, for example by those of slow clients.
    NoRoom,
}

/// A body, and the memory that it counts against until the last client has been sent it.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    permits: Vec<PoolPermit>,
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Buffer {
    /// Makes room for `len` more bytes.
    fn reserve(&mut self, len: usize, memory: &MemoryStatus) -> Result<(), BufferError> {
        let (used, capacity) = (self.bytes.len(), self.bytes.capacity());
        if len > capacity - used {
            let more = len.max(used);
            let permit = memory.try_hold_response(more - (capacity - used));
            self.permits.push(permit.ok_or(BufferError::NoRoom)?);
            self.bytes.try_reserve_exact(more).map_err(|_| BufferError::NoRoom)?;
        }
        Ok(())
    }
}

pub async fn read(body: UpstreamBody, memory: &MemoryStatus) -> Result<Bytes, BufferError> {
    let (mut body, mut buffer) = match body {
        UpstreamBody::Whole(bytes) => return Ok(bytes),
        UpstreamBody::Arriving(body) => (body, Buffer::default()),
    };
    if let BodySize::Sized(len) = body.size {
        buffer.reserve(len as usize, memory)?;
    }
    while let Some(chunk) =
        poll_fn(|cx| body.poll_chunk(cx)).await.or(Err(BufferError::Interrupted))?
    {
        buffer.reserve(chunk.len(), memory)?;
        buffer.bytes.extend_from_slice(&chunk);
    }
    Ok(Bytes::from_owner(buffer))
}
