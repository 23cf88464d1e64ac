//! The per-peer task: connects to the peer, writes RaftNode's messages and reads ping responses.
//!
//! Only this task waits on the network; RaftNode never does. Messages that the socket cannot accept
//! are buffered up to a limit and dropped beyond it.
//!
//! If the peer cannot be reached but can reach this member, it opens a reverse stream. The task sends
//! on that until its own attempts succeed.
//!
//! It is a task rather than an actix actor because a single loop waits on four sources: commands,
//! socket writability, incoming data and timers. Its commands hold permits, like mailbox requests.

use std::{
    future::pending,
    io,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::BytesMut;
use futures_util::FutureExt as _;
use tokio::{
    io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, split},
    sync::mpsc::{Receiver, UnboundedReceiver},
    time::{Instant, Sleep, sleep, sleep_until},
};
use tracing::{info, warn};

use super::{
    LinkEvent, OutboundMessage,
    dial::{Connected, Direction, dial},
    engine::{ConnectFailure, PeerEffect, PeerInput, PeerSession},
};
use crate::{
    actors::mailbox::MailboxPermit,
    clock::steady_clock,
    published::{PeerStatus, PublishedState},
    tls::Dialer,
    types::MemberId,
    wire::{self, Decoder, PeerFrame},
};

/// The delay between attempts to replace a reverse stream.
const REDIAL_DELAY: Duration = Duration::from_secs(1);
/// Raft messages are dropped while the send buffer exceeds this size.
const RAFT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Other messages, which a client may be waiting on, are dropped while the send buffer exceeds this
/// size.
const BYTES_MAX: usize = 2 * RAFT_BYTES_MAX;
/// An empty buffer that is larger than this is freed.
const BUFFER_KEPT: usize = 1024 * 1024;
/// The number of commands dequeued at a time. Their messages share one write.
const COMMANDS_AT_ONCE: usize = 64;
/// The maximum size of a frame from the peer on this connection.
const RESPONSE_BYTES_MAX: usize = 4096;

/// A command to a peer's task. The task ends when the sender is dropped.
#[expect(clippy::large_enum_variant, reason = "nearly every command is the large one")]
pub(super) enum PeerCommand {
    /// Send a message. Never a snapshot.
    Send(OutboundMessage, MailboxPermit),
    /// The peer's URLs have changed. An open connection is kept.
    Moved(Vec<String>),
}

pub(super) struct PeerTask {
    pub(super) id: MemberId,
    pub(super) urls: Vec<String>,
    pub(super) reverse_streams: Receiver<Connected>,
    pub(super) published: Arc<PublishedState>,
    pub(super) dialer: Arc<Dialer>,
    pub(super) commands: UnboundedReceiver<PeerCommand>,
    pub(super) status: Arc<PeerStatus>,
    pub(super) unreachable: Box<dyn Fn(MemberId) + Send>,
    pub(super) link_changed: Box<dyn Fn(MemberId, LinkEvent) + Send>,
    pub(super) rejected_as_removed: Box<dyn Fn(MemberId) + Send>,
}

/// Why a connection ended.
enum DisconnectReason {
    /// The command sender was dropped.
    Closed,
    /// This connection replaces a reverse stream, or one that announced an outdated memory limit.
    Replaced(Connected),
    Failed(String),
}

/// Maintains a connection to the peer until the command sender is dropped.
pub(super) async fn run(mut task: PeerTask, mut session: PeerSession) {
    let start = Instant::now();
    'sessions: while let Some(mut attempt) = task.connect(&mut session, start).await {
        let failure = loop {
            let (connected, is_reversed) = match attempt {
                Ok(connected) => connected,
                Err(failure) => break failure,
            };
            task.status.is_reversed.store(is_reversed, Ordering::Relaxed);
            attempt = match task.run_connection(connected, is_reversed, &mut session, start).await {
                DisconnectReason::Closed => break 'sessions,
                // The peer checks this member only after it has opened the stream.
                DisconnectReason::Failed(_)
                    if is_reversed && task.status.active_since().is_none() =>
                {
                    let reason = "it may not accept this member yet; run `callboard doctor`";
                    Err(ConnectFailure::Unreachable(reason.to_owned()))
                }
                DisconnectReason::Failed(reason) => Err(ConnectFailure::Unreachable(reason)),
                DisconnectReason::Replaced(connected) => {
                    task.message_dropped(&mut session, start); // those that were in flight
                    Ok((connected, false))
                }
            };
        };
        task.status.is_reversed.store(false, Ordering::Relaxed);
        task.status.sent_failures.fetch_add(1, Ordering::Relaxed);
        let effects = session.handle(start.elapsed(), PeerInput::Failed(failure));
        task.perform(effects, &mut Vec::new());
    }
    task.status.mark_inactive();
}

impl PeerTask {
    /// Makes the next connection attempt when it is due, unless the peer opens a reverse stream first.
    /// Returns the connection and whether it is such a stream, or `None` if the task must end.
    async fn connect(
        &mut self,
        session: &mut PeerSession,
        start: Instant,
    ) -> Option<Result<(Connected, bool), ConnectFailure>> {
        loop {
            let due = start + session.dial_at().unwrap_or_default();
            if due <= Instant::now() {
                break;
            }
            tokio::select! {
                biased;
                Some(stream) = self.reverse_streams.recv() => return Some(Ok((stream, true))),
                () = sleep_until(due) => {}
                () = self.status.has_connected.notified() => session.retry_now(start.elapsed()),
                command = self.commands.recv() => self.handle_offline(command?, session, start),
            }
        }
        let url = self.urls.get(session.next_url(self.urls.len())).cloned().unwrap_or_default();
        let (dialer, published) = (Arc::clone(&self.dialer), Arc::clone(&self.published));
        let attempt = dial(&dialer, (self.id, &url), Direction::Forward, &published);
        tokio::pin!(attempt);
        loop {
            tokio::select! {
                biased;
                result = &mut attempt => return Some(result.map(|(stream, _)| (stream, false))),
                Some(stream) = self.reverse_streams.recv() => return Some(Ok((stream, true))),
                command = self.commands.recv() => self.handle_offline(command?, session, start),
            }
        }
    }

    /// Tries the peer's URLs until one accepts a stream.
    fn redial(&self) -> impl Future<Output = Connected> + use<> {
        let (dialer, published) = (Arc::clone(&self.dialer), Arc::clone(&self.published));
        let (id, urls) = (self.id, self.urls.clone());
        async move {
            for url in urls.iter().cycle() {
                sleep(REDIAL_DELAY).await;
                if let Ok((stream, _)) =
                    dial(&dialer, (id, url), Direction::Forward, &published).await
                {
                    return stream;
                }
            }
            pending().await
        }
    }

    /// Handles a command while there is no connection.
    fn handle_offline(&mut self, command: PeerCommand, session: &mut PeerSession, start: Instant) {
        match command {
            PeerCommand::Send(..) => self.message_dropped(session, start),
            PeerCommand::Moved(urls) => {
                self.urls = urls;
                session.retry_now(start.elapsed());
            }
        }
    }

    fn message_dropped(&mut self, session: &mut PeerSession, start: Instant) {
        self.status.sent_failures.fetch_add(1, Ordering::Relaxed);
        let effects = session.handle(start.elapsed(), PeerInput::Dropped);
        self.perform(effects, &mut Vec::new());
    }

    /// Executes effects, writing frames to `out`. Returns whether the connection must be closed.
    fn perform(&self, effects: Vec<PeerEffect>, out: &mut Vec<u8>) -> bool {
        let peer = || format!("{:x}", self.id);
        let mut close = false;
        for effect in effects {
            match effect {
                PeerEffect::Unreachable => (self.unreachable)(self.id),
                PeerEffect::Refused => (self.link_changed)(self.id, LinkEvent::Refused),
                PeerEffect::Delivering => (self.link_changed)(self.id, LinkEvent::Delivering),
                PeerEffect::Ping { nonce } => wire::encode(&PeerFrame::Ping { nonce }, out),
                PeerEffect::Close => close = true,
                PeerEffect::Active(active) => {
                    let was_active = self.status.active_since().is_some();
                    if active && !was_active {
                        self.status.mark_active(steady_clock());
                        info!(peer = peer(), "peer became active");
                        // Bitnami's entrypoint script waits for these words.
                        info!(
                            peer = peer(),
                            "established TCP streaming connection with remote peer"
                        );
                        if self.status.is_reversed.load(Ordering::Relaxed) {
                            warn!(
                                peer = peer(),
                                "cannot reach the peer's URL; sending on a stream that it has \
                                 opened. It cannot receive snapshots this way: check the \
                                 firewall, or run `callboard member update`"
                            );
                        }
                    } else if !active && was_active {
                        self.status.mark_inactive();
                        info!(peer = peer(), "peer became inactive");
                    }
                }
                PeerEffect::RoundTrip(took) => self.status.record_round_trip(took),
                PeerEffect::Warn(
                    ConnectFailure::Unreachable(reason) | ConnectFailure::Refused(reason),
                ) => {
                    warn!(peer = peer(), reason, "peer is not reachable");
                }
                PeerEffect::Warn(ConnectFailure::Rejected { status, text }) => {
                    warn!(peer = peer(), status, reason = text, "peer rejected the stream");
                }
                PeerEffect::RejectedAsRemoved => (self.rejected_as_removed)(self.id),
            }
        }
        close
    }

    /// Uses a connection until it ends.
    async fn run_connection(
        &mut self,
        connected: Connected,
        is_reversed: bool,
        session: &mut PeerSession,
        start: Instant,
    ) -> DisconnectReason {
        let mut redial = Box::pin(self.redial());
        let (announced, mut needs_redial) = (self.published.announced_memory(), is_reversed);
        let Connected { io, read_already, mut roster_size } = connected;
        let mut out = SendBuffer { needs_flush: io.is_secure(), ..SendBuffer::default() };
        let (mut from_peer, mut to_peer) = split(io);
        let mut decoder = Decoder::new(RESPONSE_BYTES_MAX);
        decoder.feed(read_already);
        let mut commands = Vec::with_capacity(COMMANDS_AT_ONCE);
        let mut tick = Box::pin(sleep(Duration::ZERO));
        let mut read = BytesMut::with_capacity(RESPONSE_BYTES_MAX);
        let effects = session.handle(start.elapsed(), PeerInput::Connected);
        self.perform(effects, &mut out.bytes);
        loop {
            tokio::select! {
                received = self.commands.recv_many(&mut commands, COMMANDS_AT_ONCE) => {
                    if received == 0 {
                        return DisconnectReason::Closed;
                    }
                    self.send_roster(&mut roster_size, &mut out);
                    for command in commands.drain(..) {
                        match command {
                            // A peer moves only after the change is announced, so the connection is
                            // still usable.
                            PeerCommand::Moved(urls) => {
                                self.urls = urls;
                                redial = Box::pin(self.redial());
                            }
                            PeerCommand::Send(message, permit) => {
                                drop(permit);
                                if !out.push(message) {
                                    self.message_dropped(session, start);
                                }
                            }
                        }
                    }
                    // Usually the socket is writable and nothing else is sent in this iteration:
                    // one write, plus one flush for TLS.
                    for _ in 0..2 {
                        if !out.has_work() {
                            break;
                        }
                        match out.write_to(&mut to_peer).now_or_never() {
                            Some(Ok(written)) => self.written(&mut out, written, session, start),
                            None => break,
                            Some(Err(error)) => return DisconnectReason::Failed(error.to_string()),
                        }
                    }
                }
                written = async {
                    if out.has_work() { out.write_to(&mut to_peer).await } else { pending().await }
                } => match written {
                    Ok(written) => self.written(&mut out, written, session, start),
                    Err(error) => return DisconnectReason::Failed(error.to_string()),
                },
                received = from_peer.read_buf(&mut read) => {
                    match received {
                        Ok(0) => return DisconnectReason::Failed("the peer closed the stream".to_owned()),
                        Ok(_) => decoder.feed(read.split().freeze()),
                        Err(error) => return DisconnectReason::Failed(error.to_string()),
                    }
                    loop {
                        match decoder.next() {
                            Ok(Some(PeerFrame::Pong { nonce })) => {
                                let effects = session.handle(start.elapsed(), PeerInput::Pong { nonce });
                                self.perform(effects, &mut out.bytes);
                            }
                            Ok(Some(_)) => return DisconnectReason::Failed("an unexpected frame".to_owned()),
                            Ok(None) => break,
                            Err(error) => return DisconnectReason::Failed(error.to_string()),
                        }
                    }
                    read.reserve(RESPONSE_BYTES_MAX);
                    schedule_tick(tick.as_mut(), session, start);
                }
                connected = &mut redial, if needs_redial => return DisconnectReason::Replaced(connected),
                () = &mut tick => {
                    needs_redial |= self.published.announced_memory() != announced;
                    let effects = session.handle(start.elapsed(), PeerInput::Tick);
                    if self.perform(effects, &mut out.bytes) {
                        return DisconnectReason::Failed("the peer is not responding".to_owned());
                    }
                    schedule_tick(tick.as_mut(), session, start);
                }
            }
        }
    }

    /// Sends the roster if it has grown since the peer got one of size `sent`. It must precede the
    /// messages that the newly listed members may have influenced.
    fn send_roster(&self, sent: &mut usize, out: &mut SendBuffer) {
        if *sent < self.published.history.roster_size() {
            let roster = self.published.history.roster();
            *sent = roster.size();
            wire::encode(&PeerFrame::Roster(roster.to_string().into()), &mut out.bytes);
        }
    }

    fn written(
        &self,
        out: &mut SendBuffer,
        written: usize,
        session: &mut PeerSession,
        start: Instant,
    ) {
        self.status.sent_bytes.fetch_add(written as u64, Ordering::Relaxed);
        if out.written(written) && std::mem::take(&mut out.overflowed) {
            let effects = session.handle(start.elapsed(), PeerInput::Flushed);
            self.perform(effects, &mut out.bytes);
        }
    }
}

/// Sets `timer` to the time at which the session needs its next tick.
fn schedule_tick(timer: Pin<&mut Sleep>, session: &PeerSession, start: Instant) {
    let due = start + session.tick_at(start.elapsed()).expect("the session is connected");
    if due != timer.deadline() {
        timer.reset(due);
    }
}

/// Encoded frames waiting to be written to the socket.
#[derive(Default)]
struct SendBuffer {
    bytes: Vec<u8>,
    /// The number of bytes already written.
    done: usize,
    /// A message was dropped since the buffer was last empty.
    overflowed: bool,
    /// The socket may buffer writes until it is flushed, as TLS does.
    needs_flush: bool,
    /// Bytes were written since the last flush.
    unflushed: bool,
}

impl SendBuffer {
    fn waiting(&self) -> &[u8] {
        &self.bytes[self.done..]
    }

    fn has_work(&self) -> bool {
        self.unflushed || !self.waiting().is_empty()
    }

    /// Writes some buffered bytes and returns the count, or flushes the socket if there are none.
    async fn write_to(&self, io: &mut (impl AsyncWrite + Unpin)) -> io::Result<usize> {
        if self.waiting().is_empty() {
            return io.flush().await.map(|()| 0);
        }
        match io.write(self.waiting()).await? {
            0 => Err(io::ErrorKind::WriteZero.into()),
            written => Ok(written),
        }
    }

    /// Encodes a message. Returns false if the buffer is full.
    fn push(&mut self, message: OutboundMessage) -> bool {
        let is_raft = matches!(message, OutboundMessage::Raft(_));
        let max = if is_raft { RAFT_BYTES_MAX } else { BYTES_MAX };
        if self.waiting().len() > max {
            self.overflowed = true;
            return false;
        }
        if self.done > BUFFER_KEPT && self.done > self.bytes.len() / 2 {
            self.bytes.drain(..self.done);
            self.done = 0;
        }
        self.bytes.reserve(message.bytes()); // growing in steps would leave copies behind
        if let Some(frame) = message.into_frame() {
            wire::encode(&frame, &mut self.bytes);
        }
        true
    }

    /// Records the result of [`Self::write_to`]. Returns whether the buffer is empty.
    fn written(&mut self, count: usize) -> bool {
        self.unflushed = self.needs_flush && count > 0;
        self.done += count;
        if self.done < self.bytes.len() {
            return false;
        }
        self.done = 0;
        self.bytes.clear();
        if self.bytes.capacity() > BUFFER_KEPT {
            self.bytes = Vec::new();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::BufWriter;

    use super::*;

    /// TLS may buffer writes. They must be sent even if nothing is written afterwards.
    #[actix::test]
    async fn written_bytes_are_flushed() {
        let (near, mut far) = tokio::io::duplex(64);
        let mut io = BufWriter::new(near); // buffers everything until it is flushed
        let mut out =
            SendBuffer { bytes: b"frame".to_vec(), needs_flush: true, ..SendBuffer::default() };
        let written = out.write_to(&mut io).await.unwrap();
        assert!(out.written(written) && out.has_work(), "the bytes may not have left yet");
        let written = out.write_to(&mut io).await.unwrap();
        assert_eq!(written, 0);
        assert!(out.written(written) && !out.has_work());
        let mut read = [0; 5];
        far.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"frame");
    }
}
