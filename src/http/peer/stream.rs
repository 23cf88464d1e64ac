//! Receives a peer's stream. Decodes frames, validates their messages and sends them to RaftNode or
//! LeaseKeeper. Any invalid frame closes the stream, because the bytes that follow cannot be
//! trusted.

use std::{
    io::ErrorKind,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use raft::eraftpb::Message;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};
use tracing::{info, warn};

use super::PeerApiContext;
use crate::{
    actors::{
        lease_keeper::{self, PeerLeaseMessage},
        mailbox::{MailboxPermit, reservation::Reservation},
        peer::{InboundMessage, LinkEvent},
        raft_node::PeerMessageReceived,
    },
    published::PeerStatus,
    storage::roster::Roster,
    tls::MaybeTlsStream,
    types::MemberId,
    wire::{
        self, CheckedForward, Decoder, PeerFrame, PeerStanding, check, peer_frame::PROGRESS_NONCE,
    },
};

/// Number of bytes per read.
const READ_BYTES: usize = 64 * 1024;
/// How long a forwarded message waits for a permit for RaftNode's mailbox. If the message is
/// dropped, its sender retries.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the limiter is polled. It does not signal when a permit becomes available.
const PERMIT_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// On a slow link, a ping arrives long after the entries before it. The sender is told of progress
/// when this many bytes have arrived and this much time has passed since the last response.
const PROGRESS_STEP: (usize, Duration) = (32 * 1024, Duration::from_millis(250));
/// How long a peer may take to read a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads a peer's stream until it ends. `already` holds bytes that arrived with the HTTP request.
pub(super) async fn read(
    api: &PeerApiContext,
    (from, address): (MemberId, Option<SocketAddr>),
    stream: MaybeTlsStream,
    buffered: Bytes,
) {
    let replaced = api.streams.replace(from).await;
    let peer = format!("{from:x}");
    info!(peer, "peer stream opened");
    let mut reader = PeerStreamReader {
        api,
        from,
        address,
        raft: Vec::new(),
        responses: Vec::new(),
        raft_reservation: Reservation::default(),
        other_reservation: Reservation::default(),
    };
    if let Some(status) = reader.status() {
        status.has_connected.notify_one();
    }
    (api.link_changed)(from, LinkEvent::Opened);
    let reason = tokio::select! {
        biased;
        () = replaced.notified() => Ok("replaced by a new stream"),
        reason = reader.run(stream, buffered) => {
            (api.link_changed)(from, LinkEvent::Closed);
            reason
        }
    };
    api.streams.ended(from, &replaced).await;
    match reason {
        Ok(reason) => info!(peer, reason, "peer stream closed"),
        Err(reason) => {
            if let Some(status) = reader.status() {
                status.received_failures.fetch_add(1, Ordering::Relaxed);
            }
            warn!(peer, reason, "peer stream failed");
        }
    }
}

struct PeerStreamReader<'a> {
    api: &'a PeerApiContext,
    from: MemberId,
    address: Option<SocketAddr>,
    /// Messages from frames that arrived together, delivered to RaftNode as one batch.
    raft: Vec<Message>,
    /// Encoded frames to send back.
    responses: Vec<u8>,
    /// Admits a batch of Raft messages, whatever else has filled the mailbox.
    raft_reservation: Reservation,
    /// Does the same for the other messages, which wait for their turn.
    other_reservation: Reservation,
}

impl PeerStreamReader<'_> {
    fn status(&self) -> Option<Arc<PeerStatus>> {
        self.api.published.peers.load().get(&self.from).cloned()
    }

    /// Reads until the stream ends, and returns the reason: `Ok` for a normal close, `Err` for a
    /// failure.
    async fn run(
        &mut self,
        mut io: MaybeTlsStream,
        buffered: Bytes,
    ) -> Result<&'static str, String> {
        let mut decoder = Decoder::new(self.api.payload_max);
        decoder.feed(buffered);
        let mut status = self.status();
        let mut idle_check = interval(self.api.idle_timeout / 2);
        idle_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        idle_check.tick().await; // the first tick is immediate
        let mut has_received = true;
        let mut buffer = BytesMut::with_capacity(READ_BYTES);
        let (mut unconfirmed, mut responded) = (0, Instant::now());
        loop {
            self.handle_frames(&mut decoder).await?;
            if unconfirmed >= PROGRESS_STEP.0 && responded.elapsed() >= PROGRESS_STEP.1 {
                wire::encode(&PeerFrame::Pong { nonce: PROGRESS_NONCE }, &mut self.responses);
                (self.api.link_changed)(self.from, LinkEvent::Receiving);
            }
            if !self.responses.is_empty() {
                // The peer learns of its removal when it reconnects.
                if self.api.standing(self.from) == PeerStanding::Removed {
                    return Ok("the member was removed");
                }
                (unconfirmed, responded) = (0, Instant::now());
                let writing = async {
                    io.write_all(&self.responses).await?;
                    io.flush().await // TLS may still hold buffered data
                };
                timeout(RESPONSE_TIMEOUT, writing)
                    .await
                    .map_err(|_| "the peer does not read responses".to_owned())?
                    .map_err(|error| error.to_string())?;
                self.responses.clear();
            }
            buffer.reserve(READ_BYTES);
            let received = loop {
                tokio::select! {
                    received = io.read_buf(&mut buffer) => break received,
                    _ = idle_check.tick() => {
                        if !std::mem::take(&mut has_received) {
                            return Err("idle timeout".to_owned());
                        }
                        status = self.status(); // the peer may have become a member
                    }
                }
            };
            match received {
                Ok(0) => return Ok("closed by the peer"),
                Ok(count) => {
                    has_received = true;
                    unconfirmed += count;
                    if let Some(status) = &status {
                        status.received_bytes.fetch_add(count as u64, Ordering::Relaxed);
                    }
                }
                // TLS closed without `close_notify`: the peer's process has exited.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                    return Ok("the peer has disconnected");
                }
                Err(error) => return Err(error.to_string()),
            }
            decoder.feed(buffer.split().freeze());
        }
    }

    /// Handles all complete frames.
    async fn handle_frames(&mut self, decoder: &mut Decoder) -> Result<(), String> {
        while let Some(frame) = decoder.next().map_err(|error| error.to_string())? {
            match frame {
                PeerFrame::Raft(messages) => {
                    for message in &messages {
                        self.check(message)?;
                    }
                    if self.raft.is_empty() {
                        self.raft = messages;
                    } else {
                        self.raft.extend(messages);
                    }
                }
                PeerFrame::Forward(forward) => {
                    self.send_raft_messages();
                    let checked = CheckedForward::of(self.from, forward);
                    let (peer, left_out) = (self.from.0, checked.left_out());
                    if left_out > 0 {
                        // The peer may be running a newer version. The rest of its stream is still
                        // valid.
                        let reason =
                            format!("cannot decode {left_out} proposals from member {peer:x}");
                        self.api.rejections.peer(self.address, &reason);
                    }
                    let message = InboundMessage::Forward(checked);
                    if self.api.published.memory.admits_proposals(message.bytes()) {
                        self.send_when_possible(message).await;
                    }
                }
                PeerFrame::Rejection(rejection) => {
                    self.send_raft_messages();
                    self.send_when_possible(InboundMessage::Rejection(rejection)).await;
                }
                PeerFrame::Ping { nonce } => {
                    wire::encode(&PeerFrame::Pong { nonce }, &mut self.responses);
                }
                PeerFrame::StateHash(hash) => {
                    self.send_when_possible(InboundMessage::StateHash(hash)).await;
                }
                PeerFrame::LeaseRequests(batch) => {
                    self.send_to_lease_keeper(PeerLeaseMessage::Requests(batch)).await;
                }
                PeerFrame::LeaseResponses(batch) => {
                    self.send_to_lease_keeper(PeerLeaseMessage::Responses(batch)).await;
                }
                PeerFrame::Roster(text) => {
                    let roster = String::from_utf8_lossy(&text).parse::<Roster>();
                    let roster = roster.map_err(|error| error.to_string())?;
                    let PeerApiContext { registry, published, .. } = self.api;
                    let recorded = registry.record_roster(self.from, &roster, published).await;
                    recorded.map_err(|error| error.to_string())?;
                }
                PeerFrame::Pong { .. } => {
                    return Err("an unexpected pong".to_owned());
                }
            }
        }
        self.send_raft_messages();
        Ok(())
    }

    fn check(&self, message: &Message) -> Result<(), String> {
        check::check_message(message).map_err(|error| error.to_string())?;
        if message.from != self.from.0 {
            return Err(format!("a message from member {:x}", message.from));
        }
        if message.to != self.api.published.identity.member_id.0 {
            return Err(format!("a message to member {:x}", message.to));
        }
        Ok(())
    }

    /// Sends the batched messages to RaftNode. They are dropped if its mailbox is full, and so are
    /// entries that arrive too fast while memory is short; Raft retransmits them.
    fn send_raft_messages(&mut self) {
        let memory = &self.api.published.memory;
        self.raft.retain(|it| {
            let bytes = it.entries.iter().map(|entry| entry.data.len()).sum();
            memory.admits_entries(bytes)
        });
        if self.raft.is_empty() {
            return;
        }
        let message = InboundMessage::Raft(std::mem::take(&mut self.raft));
        let limiter = &self.api.mailbox_limiter;
        if let Ok(permit) = self.raft_reservation.try_acquire(limiter, message.bytes()) {
            self.send(message, permit);
        }
    }

    async fn send_when_possible(&self, message: InboundMessage) {
        if let Some(permit) = self.acquire_permit(message.bytes()).await {
            self.send(message, permit);
        }
    }

    /// Sends a message to LeaseKeeper. It is dropped if no permit becomes available; the peer
    /// retries its request.
    async fn send_to_lease_keeper(&self, message: PeerLeaseMessage) {
        if let Some(permit) = self.acquire_permit(message.bytes()).await {
            self.api.leases.do_send(lease_keeper::PeerLeaseMessageReceived {
                from: self.from,
                message,
                permit,
            });
        }
    }

    async fn acquire_permit(&self, bytes: usize) -> Option<MailboxPermit> {
        let acquire_permit = async {
            loop {
                match self.other_reservation.try_acquire(&self.api.mailbox_limiter, bytes) {
                    Ok(permit) => return permit,
                    Err(_) => sleep(PERMIT_POLL_INTERVAL).await,
                }
            }
        };
        timeout(PERMIT_TIMEOUT, acquire_permit).await.ok()
    }

    fn send(&self, message: InboundMessage, permit: MailboxPermit) {
        self.api.inbox.do_send(PeerMessageReceived { from: self.from, message, permit });
    }
}
