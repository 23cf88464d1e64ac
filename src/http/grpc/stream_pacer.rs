//! Makes a connection wait for memory before h2 sees many new streams.
//!
//! A request of 40 bytes takes several kilobytes until it ends, and a connection may have thousands.
//! Only the growth of their number is charged, because a steady load reuses its memory.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use tokio::{
    io::ReadBuf,
    task::{JoinHandle, spawn_local, yield_now},
    time::Instant,
};

use crate::memory::{MemoryStatus, PoolPermit};

/// How long the memory of a stream that has ended is assumed to stay available to its connection.
const REUSE_TIME: Duration = Duration::from_millis(500);
/// The growth in that time that is not charged, so that an ordinary client never waits.
const FREE_STREAMS: usize = 2;

/// See the module documentation.
#[derive(Debug)]
pub struct StreamPacer {
    memory: Arc<MemoryStatus>,
    /// The number of concurrent streams that needs no further charge until `covered_until`.
    covered: usize,
    covered_until: Instant,
    /// The bytes that have been read, and that h2 gets once `charging` has ended.
    held: Bytes,
    charging: Option<JoinHandle<PoolPermit>>,
}

impl StreamPacer {
    pub fn new(memory: Arc<MemoryStatus>) -> StreamPacer {
        let (covered_until, held) = (Instant::now(), Bytes::new());
        StreamPacer { memory, covered: 0, covered_until, held, charging: None }
    }

    /// Charges the `new` streams in `read`, which add to the `open` ones. If they do not fit yet, keeps
    /// a copy of `read` for [`Self::poll_held`] and returns false.
    pub fn admit(&mut self, read: &[u8], open: usize, new: usize) -> bool {
        let now = Instant::now();
        if now >= self.covered_until {
            self.covered = open + FREE_STREAMS;
            self.covered_until = now + REUSE_TIME;
        }
        let growth = (open + new).saturating_sub(self.covered);
        if growth == 0 {
            return true;
        }
        self.covered += growth;
        match self.memory.sends.hold_streams(growth) {
            Ok(permit) => release_when_started(permit),
            Err(task) => {
                self.charging = Some(task);
                self.held = Bytes::copy_from_slice(read);
            }
        }
        self.charging.is_none()
    }

    pub fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Passes on the held bytes once their streams have been charged.
    pub fn poll_held(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<()> {
        if let Some(task) = &mut self.charging {
            // It fails only if the worker stops.
            if let Ok(permit) = ready!(Pin::new(task).poll(cx)) {
                release_when_started(permit);
            }
            self.charging = None;
        }
        let len = self.held.len().min(buf.remaining());
        buf.put_slice(&self.held[..len]);
        self.held.advance(len);
        if self.held.is_empty() {
            self.held = Bytes::new(); // frees the buffer
        }
        Poll::Ready(())
    }
}

/// Keeps a permit until the tasks of its streams have run. The connection spawns them before it yields,
/// and a busy worker can take many measurements to get to them.
fn release_when_started(permit: PoolPermit) {
    spawn_local(async move {
        yield_now().await;
        permit.into_charge();
    });
}

impl Drop for StreamPacer {
    fn drop(&mut self) {
        self.charging.iter().for_each(JoinHandle::abort);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::memory::MemoryPolicy;

    #[actix::test]
    async fn a_full_member_holds_back_a_burst_of_streams_but_not_a_few() {
        let memory = Arc::<MemoryStatus>::default();
        let measure = |free| {
            let policy = MemoryPolicy { free_bytes: Some(free), ..<_>::default() };
            memory.publish(policy, Duration::ZERO);
        };
        measure(0);
        let [mut burst, mut other] = [(); 2].map(|()| StreamPacer::new(Arc::clone(&memory)));
        assert!(!burst.admit(b"requests", 0, 1000) && other.admit(b"requests", 100, 5));
        yield_now().await;

        let mut bytes = [0; 5];
        let mut buf = ReadBuf::new(&mut bytes);
        assert!(poll_fn(|cx| burst.poll_held(cx, &mut buf)).now_or_never().is_none());
        measure(100 << 20);
        for expected in [&b"reque"[..], b"sts"] {
            assert!(burst.is_holding());
            buf.clear();
            poll_fn(|cx| burst.poll_held(cx, &mut buf)).await;
            assert_eq!(buf.filled(), expected);
        }
        assert!(!burst.is_holding());
    }
}
