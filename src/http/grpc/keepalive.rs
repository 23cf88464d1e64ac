//! HTTP/2 keepalive: disconnects clients that ping too often, and pings idle clients.

use std::{
    cell::Cell,
    io,
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use h2::{Ping, PingPong};
use smallvec::SmallVec;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

use super::{
    authority,
    pings::{FrameKind, FrameScanner, HEAD_BYTES, PingPolicy},
    stream_pacer::StreamPacer,
};
use crate::{config::Config, service::ApiContext};

/// Length of the connection preface, which precedes the client's first frame.
const PREFACE_BYTES: usize = 24;
/// The type of the frame that opens a stream.
const HEADERS: u8 = 1;
/// A GOAWAY frame with `ENHANCE_YOUR_CALM` and the debug data that makes Go clients ping less
/// often.
const TOO_MANY_PINGS: &[u8] = b"\0\0\x16\x07\0\0\0\0\0\x7f\xff\xff\xff\0\0\0\x0btoo_many_pings";

/// Activity of a connection, shared by its byte stream, its open calls and [`Keepalive`].
#[derive(Debug, Default)]
pub struct ConnectionActivity {
    /// Number of reads that returned data.
    pub reads: Cell<u64>,
    /// Number of calls in flight.
    pub calls: Cell<usize>,
    /// Number of streams that have been read, but not accepted as calls.
    pub unaccepted: Cell<usize>,
    /// Whether h2 has finished setting up the connection. See
    /// [`MonitoredStream::is_write_vectored`].
    pub is_h2_ready: Cell<bool>,
    /// Whether the client should use another connection for its next requests.
    pub is_released: Cell<bool>,
}

/// A guard that counts a call as in flight until dropped.
#[derive(Debug)]
pub struct OpenCall(Rc<ConnectionActivity>);

impl OpenCall {
    /// Registers an in-flight call.
    pub fn new(activity: &Rc<ConnectionActivity>) -> OpenCall {
        activity.calls.set(activity.calls.get() + 1);
        activity.unaccepted.set(activity.unaccepted.get().saturating_sub(1));
        OpenCall(Rc::clone(activity))
    }

    /// Makes the connection send GOAWAY with its next frame. Its open streams continue.
    pub fn release_connection(&self) {
        self.0.is_released.set(true);
    }
}

impl Clone for OpenCall {
    fn clone(&self) -> OpenCall {
        self.0.calls.set(self.0.calls.get() + 1);
        OpenCall(Rc::clone(&self.0))
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.0.calls.set(self.0.calls.get() - 1);
    }
}

/// The byte stream of a connection. It enforces [`PingPolicy`], paces new streams, and rewrites
/// authorities that h2 rejects.
#[derive(Debug)]
pub struct MonitoredStream<S> {
    io: S,
    activity: Rc<ConnectionActivity>,
    pings: PingPolicy,
    pacer: StreamPacer,
    opened: Instant,
    read_scanner: FrameScanner,
    write_scanner: FrameScanner,
    /// Set when the connection must be closed: the unsent part of the GOAWAY frame.
    goaway: Option<&'static [u8]>,
}

impl<S> MonitoredStream<S> {
    /// Wraps a connection that has not been read from yet.
    pub fn new(io: S, activity: Rc<ConnectionActivity>, api: &ApiContext) -> MonitoredStream<S> {
        MonitoredStream {
            io,
            activity,
            pings: PingPolicy::new(api.settings.grpc_keepalive_min_time),
            pacer: StreamPacer::new(Arc::clone(&api.published.memory)),
            opened: Instant::now(),
            read_scanner: FrameScanner::starting_after(PREFACE_BYTES),
            write_scanner: FrameScanner::starting_after(0),
            goaway: None,
        }
    }

    /// Scans the first `written` bytes of `pieces` for frames.
    fn scan_written<'a>(&mut self, pieces: impl Iterator<Item = &'a [u8]>, mut written: usize) {
        for piece in pieces {
            let scanned = written.min(piece.len());
            written -= scanned;
            let pings = &mut self.pings;
            self.write_scanner.scan(&piece[..scanned], |frame, _| {
                if frame == FrameKind::Data {
                    pings.data_sent();
                }
            });
        }
    }
}

impl<S: AsyncWrite + Unpin> MonitoredStream<S> {
    /// Sends the rest of the GOAWAY frame, then returns the error that closes the connection.
    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        while let Some(rest) = self.goaway.filter(|rest| !rest.is_empty()) {
            match ready!(Pin::new(&mut self.io).poll_write(cx, rest)) {
                Ok(written) if written > 0 => self.goaway = Some(&rest[written..]),
                _ => break,
            }
        }
        Poll::Ready(io::Error::other("too many pings"))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for MonitoredStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.goaway.is_some() {
            return this.poll_close(cx).map(Err);
        }
        if this.pacer.is_holding() {
            return this.pacer.poll_held(cx, buf).map(Ok);
        }
        let before = buf.filled().len();
        ready!(Pin::new(&mut this.io).poll_read(cx, buf))?;
        this.activity.reads.set(this.activity.reads.get() + 1);
        let (pings, opened, has_calls) =
            (&mut this.pings, this.opened, this.activity.calls.get() > 0);
        let mut too_many = false;
        let mut frame_ends: SmallVec<usize, 8> = SmallVec::new();
        let read = &mut buf.filled_mut()[before..];
        this.read_scanner.scan(read, |frame, end| match frame {
            FrameKind::Ping => too_many |= pings.is_excessive(opened.elapsed(), has_calls),
            FrameKind::Data => frame_ends.push(end),
            FrameKind::Other => {}
        });
        let mut new_streams = 0;
        // A frame whose header began in an earlier read is neither counted nor rewritten.
        for begin in frame_ends.into_iter().filter_map(|end| end.checked_sub(HEAD_BYTES)) {
            new_streams += usize::from(read[begin + 3] == HEADERS);
            authority::rewrite_authority(&mut read[begin..]);
        }
        if !too_many {
            let unaccepted = this.activity.unaccepted.get();
            this.activity.unaccepted.set(unaccepted + new_streams);
            let open = this.activity.calls.get() + unaccepted;
            if new_streams == 0 || this.pacer.admit(read, open, new_streams) {
                return Poll::Ready(Ok(()));
            }
            buf.set_filled(before);
            return this.pacer.poll_held(cx, buf).map(Ok);
        }
        buf.set_filled(before);
        // GOAWAY can't be sent in the middle of another frame.
        let goaway = if this.write_scanner.is_between_frames() { TOO_MANY_PINGS } else { &[] };
        this.goaway = Some(goaway);
        this.poll_close(cx).map(Err)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MonitoredStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.goaway.is_some() {
            return self.poll_close(cx).map(Err);
        }
        let written = ready!(Pin::new(&mut self.io).poll_write(cx, bytes))?;
        self.scan_written([bytes].into_iter(), written);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.goaway.is_some() {
            return self.poll_close(cx).map(Err);
        }
        let written = ready!(Pin::new(&mut self.io).poll_write_vectored(cx, pieces))?;
        self.scan_written(pieces.iter().map(|piece| &**piece), written);
        Poll::Ready(Ok(written))
    }

    /// h2 calls this once during connection setup and again before each write. If the first call
    /// returns true, h2 copies only chunks under 256 bytes into its buffer and writes larger ones
    /// separately. Otherwise it copies chunks under 1024 bytes, which covers most key-value pairs,
    /// so that several go out in one write. This therefore returns false until setup is complete.
    fn is_write_vectored(&self) -> bool {
        self.activity.is_h2_ready.get() && self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// Pings a client that has been idle for `--grpc-keepalive-interval`. The connection is closed if
/// the client does not respond within `--grpc-keepalive-timeout`.
pub struct Keepalive {
    pings: Option<PingPong>,
    activity: Rc<ConnectionActivity>,
    interval: Duration,
    timeout: Duration,
    timer: Option<Pin<Box<Sleep>>>,
    reads: u64,
    is_ping_sent: bool,
}

impl Keepalive {
    /// Monitors a new connection. An interval of 0 disables pings; a timeout of 0 waits
    /// indefinitely.
    pub fn new(
        pings: Option<PingPong>,
        activity: Rc<ConnectionActivity>,
        settings: &Config,
    ) -> Keepalive {
        let interval = settings.grpc_keepalive_interval;
        let timer = (!interval.is_zero() && pings.is_some()).then(|| Box::pin(sleep(interval)));
        let timeout = settings.grpc_keepalive_timeout;
        Keepalive {
            pings,
            reads: activity.reads.get(),
            activity,
            interval,
            timeout,
            timer,
            is_ping_sent: false,
        }
    }

    /// Ready when a ping has timed out.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let (Some(timer), Some(pings)) = (&mut self.timer, &mut self.pings) else {
            return Poll::Pending;
        };
        _ = pings.poll_pong(cx); // consumes the pong, so that another ping can be sent; any read counts as a response
        while timer.as_mut().poll(cx).is_ready() {
            let reads = self.activity.reads.get();
            let is_silent = reads == self.reads;
            self.reads = reads;
            let next = if !is_silent {
                self.is_ping_sent = false;
                self.interval
            } else if !self.is_ping_sent {
                self.is_ping_sent = pings.send_ping(Ping::opaque()).is_ok();
                if self.timeout.is_zero() { self.interval } else { self.timeout }
            } else if self.timeout.is_zero() {
                self.interval
            } else {
                return Poll::Ready(());
            };
            timer.as_mut().reset(Instant::now() + next);
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_goaway_message_is_one_frame() {
        let mut frames_found = Vec::new();
        let mut frames = FrameScanner::starting_after(0);
        frames.scan(TOO_MANY_PINGS, |frame, _| frames_found.push(frame));
        assert_eq!((frames_found, frames.is_between_frames()), (vec![FrameKind::Other], true));
    }
}
