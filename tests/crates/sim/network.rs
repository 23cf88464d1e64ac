//! The network between members, with delay, loss, duplication, reordering, limited bandwidth,
//! firewalls, and links that are down in one or both directions. Snapshots are sent as files over separate connections.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use callboard::actors::lease_keeper::engine::LeaseKeeperInput;
use callboard::actors::peer::{InboundMessage, OutboundMessage, UploadOutcome};
use callboard::actors::raft_node::engine::RaftInput;
use callboard::actors::snapshotter::upload::{
    SnapshotFileId, SnapshotUpload, UploadError, UploadProgress,
};
use callboard::storage::mvcc::State;
use callboard::storage::snapshot::SnapshotName;
use callboard::types::{Index, MemberId, Term};
use callboard::wire::snapshot_chunk::HEAD_BYTES;
use callboard::wire::{
    CheckedForward, Forward, check,
    decoder::Decoder,
    peer_frame::{self, PeerFrame},
};
use raft::eraftpb::Message;

use super::invariants::{Invariant, Violation, votes};
use super::plan::Stop;
use super::random::Random;
use super::settings::{MS, SECOND};
use super::world::{Event, World, id_of, number_of};

/// What travels together.
#[derive(Clone, Debug)]
pub enum Parcel {
    Frame(PeerFrame),
    /// A snapshot's file, and the message that goes with it.
    Snapshot {
        message: Box<Message>,
        file: Vec<u8>,
        life: u64,
        ticket: u64,
    },
    /// Whether a snapshot arrived, for the process that sent it.
    Report {
        life: u64,
        ticket: u64,
        arrived: bool,
    },
}

/// The links between members.
pub struct Links {
    seed: u64,
    streams: BTreeMap<(usize, usize), Random>,
    /// By how many partitions each link is cut now.
    pub cut: BTreeMap<(usize, usize), u64>,
    pub clogged_until: BTreeMap<(usize, usize), u64>,
    /// The members to which nobody can connect. Their own connections carry messages both ways.
    pub firewalled: BTreeSet<usize>,
    /// The bandwidth of the links to a member, if it is limited.
    pub bytes_per_second: BTreeMap<usize, u64>,
    last_arrival: BTreeMap<(usize, usize), u64>,
    pub lost: u64,
    pub twice: u64,
    pub late: u64,
}

impl Links {
    pub fn new(seed: u64) -> Links {
        Links {
            seed,
            streams: BTreeMap::new(),
            cut: BTreeMap::new(),
            clogged_until: BTreeMap::new(),
            firewalled: BTreeSet::new(),
            bytes_per_second: BTreeMap::new(),
            last_arrival: BTreeMap::new(),
            lost: 0,
            twice: 0,
            late: 0,
        }
    }

    pub fn stream(&mut self, from: usize, to: usize) -> &mut Random {
        let seed = self.seed;
        let number = (from * 100 + to) as u64;
        self.streams.entry((from, to)).or_insert_with(|| Random::of(seed, "link", number))
    }

    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut.get(&(from, to)).is_some_and(|&by| by > 0)
            || (self.firewalled.contains(&from) && self.firewalled.contains(&to))
    }
}

impl World {
    /// Sends a message of an actor.
    pub fn send(&mut self, m: usize, to: MemberId, message: OutboundMessage) {
        let message = match message {
            OutboundMessage::Snapshot(message) => return self.send_snapshot(m, to, message),
            message => message,
        };
        let Some(frame) = message.into_frame() else { return };
        if let PeerFrame::Raft(messages) = &frame {
            for message in messages {
                let result = self.votes.sent(message);
                self.check(result);
                let result = votes::is_durable(message, self.members[m].log.persisted);
                self.check(result);
                self.crash_after_vote(m, message);
            }
        }
        let result = passes_the_wire(&frame);
        self.check(result);
        self.send_parcel(m, number_of(to), Parcel::Frame(frame));
    }

    fn send_parcel(&mut self, m: usize, to: usize, parcel: Parcel) {
        if to >= self.members.len() || to == m {
            return;
        }
        let (lost, twice) = (self.links.lost, self.links.twice);
        let stream = self.links.stream(m, to);
        let (lost, twice) = (stream.per_mille(lost), stream.per_mille(twice));
        if self.links.is_cut(m, to) {
            self.reject_on_cut_link(m, to);
        }
        if lost || self.links.is_cut(m, to) || !self.transmit(m, to, &parcel) {
            return self.unreachable(m, to);
        }
        if twice {
            let delay = self.delay(m, to);
            self.after(delay, Event::Deliver { from: m, to, parcel: Box::new(parcel.clone()) });
        }
        let delay = self.delay(m, to);
        self.after(delay, Event::Deliver { from: m, to, parcel: Box::new(parcel) });
    }

    /// Occupies a slow link for as long as a frame takes. Returns false if the send buffer is full.
    fn transmit(&mut self, from: usize, to: usize, parcel: &Parcel) -> bool {
        const BACKLOG_MAX: u64 = 3 * SECOND;
        let (Some(rate), Parcel::Frame(frame)) = (self.links.bytes_per_second.get(&to), parcel)
        else {
            return true;
        };
        let mut bytes = Vec::new();
        peer_frame::encode(frame, &mut bytes);
        let busy_until = self.links.clogged_until.entry((from, to)).or_default();
        let has_room = *busy_until < self.now + BACKLOG_MAX;
        if has_room {
            let duration = (bytes.len() as u64 * SECOND / rate).min(SECOND);
            *busy_until = self.now.max(*busy_until) + duration;
        }
        has_room
    }

    fn delay(&mut self, from: usize, to: usize) -> u64 {
        let (base, jitter, late) =
            (self.settings.net_delay, self.settings.net_jitter, self.links.late);
        let stream = self.links.stream(from, to);
        let mut delay = base + stream.below(jitter);
        if stream.per_mille(late) {
            delay += stream.below(4 * SECOND);
        }
        let clogged = self.links.clogged_until.get(&(from, to)).copied().unwrap_or(0);
        let mut at = (self.now + delay).max(clogged);
        if self.settings.net_ordered {
            let last = self.links.last_arrival.entry((from, to)).or_default();
            at = at.max(*last + 1);
            *last = at;
        }
        at - self.now
    }

    /// The sender learns of a lost message, mostly.
    fn unreachable(&mut self, m: usize, to: usize) {
        if self.links.stream(m, to).per_mille(300) {
            self.tell_raft_input(m, RaftInput::Unreachable(id_of(to)));
        }
    }

    pub fn deliver(&mut self, from: usize, to: usize, parcel: Parcel) {
        if self.links.is_cut(from, to) {
            return;
        }
        let Some(run) = &self.members[to].run else { return };
        if run.raft.engine().membership().removed().contains(&id_of(from)) {
            return self.tell_removed(from, to);
        }
        match parcel {
            Parcel::Frame(frame) => {
                if self.accept_peer(from, to) {
                    self.deliver_frame(from, to, frame);
                }
            }
            Parcel::Snapshot { message, file, life, ticket } => {
                let arrived =
                    self.accept_peer(from, to) && self.receive_snapshot(to, *message, &file);
                self.send_parcel(to, from, Parcel::Report { life, ticket, arrived });
            }
            Parcel::Report { life, ticket, arrived } => {
                self.after(0, Event::SnapshotReport { m: to, life, to: from, ticket, arrived });
            }
        }
    }

    fn deliver_frame(&mut self, sender: usize, to: usize, frame: PeerFrame) {
        let from = id_of(sender);
        let message = match frame {
            PeerFrame::Raft(messages) => {
                for message in &messages {
                    self.trace.line(self.now, || text_of(message));
                }
                InboundMessage::Raft(messages)
            }
            PeerFrame::Forward(forward) => {
                self.trace.line(self.now, || {
                    format!("{} -> {}: {}", sender + 1, to + 1, text_of_forward(&forward))
                });
                InboundMessage::Forward(CheckedForward::of(from, forward))
            }
            PeerFrame::Rejection(rejection) => InboundMessage::Rejection(rejection),
            PeerFrame::StateHash(hash) => InboundMessage::StateHash(hash),
            PeerFrame::LeaseRequests(batch) => {
                return self.tell_lease_keeper(to, LeaseKeeperInput::PeerRequests { from, batch });
            }
            PeerFrame::LeaseResponses(batch) => {
                return self.tell_lease_keeper(to, LeaseKeeperInput::PeerResponses { from, batch });
            }
            PeerFrame::Ping { .. } | PeerFrame::Pong { .. } | PeerFrame::Roster(_) => return,
        };
        let mailboxes = self.members[to].mailboxes.as_ref();
        if mailboxes.is_some_and(|mailboxes| mailboxes.raft.len() >= self.settings.peer_slots) {
            return self.unreachable(sender, to);
        }
        self.tell_raft(to, move |raft, outputs| raft.receive(from, message, outputs));
    }

    /// A removed member learns that it is removed from those who know, and stops.
    fn tell_removed(&mut self, removed: usize, by: usize) {
        if !self.links.is_cut(by, removed) && self.members[removed].run.is_some() {
            self.trace.line(self.now, || format!("{} hears that it is removed", removed + 1));
            self.stop(removed, super::plan::Stop::Process);
            self.members[removed].gone = true;
        }
    }

    /// Sends the file of the snapshot that `message` names, with the message.
    fn send_snapshot(&mut self, m: usize, to: MemberId, message: Message) {
        let (receiver, life) = (number_of(to), self.members[m].life);
        let name = name_of(&message);
        let file = self.members[m].disk.contents(&name.path(Path::new("/data/member/snap")));
        self.trace.line(self.now, || format!("{} sends snapshot {} to {to}", m + 1, name.index));
        let ticket = self.members[m].next_report;
        self.members[m].next_report += 1;
        self.members[m].reports.insert(ticket);
        let failed = Event::SnapshotReport { m, life, to: receiver, ticket, arrived: false };
        let Some(file) = file.filter(|_| receiver < self.members.len()) else {
            return self.after(MS, failed);
        };
        self.after(3 * SECOND, failed);
        let is_cut = self.links.is_cut(m, receiver) || self.links.is_cut(receiver, m);
        if is_cut || self.links.firewalled.contains(&receiver) {
            return;
        }
        let lost = self.links.lost / 2;
        let stream = self.links.stream(m, receiver);
        if stream.per_mille(lost) {
            return;
        }
        let delay = stream.below(300 * MS) + file.len() as u64;
        let parcel = Parcel::Snapshot { message: Box::new(message), file, life, ticket };
        self.after(delay, Event::Deliver { from: m, to: receiver, parcel: Box::new(parcel) });
    }

    /// Reports the end of an upload to RaftNode, once for each.
    pub fn snapshot_report(&mut self, m: usize, to: usize, ticket: u64, arrived: bool) {
        if self.members[m].reports.remove(&ticket) {
            let outcome = if arrived { UploadOutcome::Delivered } else { UploadOutcome::Failed };
            self.tell_raft_input(m, RaftInput::SnapshotSent { to: id_of(to), outcome });
        }
    }

    /// Receives all or part of a snapshot. The next upload of the same file resumes from there.
    fn receive_snapshot(&mut self, m: usize, message: Message, file: &[u8]) -> bool {
        let breaks = self.members[m].random.per_mille(200);
        let chunks_max = if breaks { self.members[m].random.below(4) as usize } else { usize::MAX };
        let Some(run) = &mut self.members[m].run else { return false };
        let (applied, now) = (run.state().applied_index, Duration::from_micros(self.now));
        let uploaded = upload(&mut run.uploads, &message, file, chunks_max, applied, now);
        if let Err(UploadError::NeedsRestart) = uploaded {
            *self.stats.faults.entry("restart for a snapshot").or_default() += 1;
            // Raft keeps running until the shutdown is complete.
            let (life, delay) = (self.members[m].life, self.members[m].random.below(200 * MS));
            self.after(delay, Event::Crash { m, life, stop: Stop::Process, down: 10 * MS });
            return true;
        }
        let Ok(state) = uploaded else {
            self.stop_if_planned(m);
            return false;
        };
        if let Some(state) = state {
            self.tell_raft(m, |raft, outputs| raft.receive_snapshot(message, state, outputs));
        }
        true
    }
}

fn name_of(message: &Message) -> SnapshotName {
    let meta = message.get_snapshot().get_metadata();
    SnapshotName { index: Index(meta.index), term: Term(meta.term) }
}

/// Uploads a file, resuming an interrupted upload. Returns its state, unless that is already
/// applied.
fn upload(
    uploads: &mut SnapshotUpload,
    message: &Message,
    file: &[u8],
    chunks_max: usize,
    applied: Index,
    now: Duration,
) -> Result<Option<State>, UploadError> {
    const CHUNK: usize = 4096;
    let id = SnapshotFileId {
        name: name_of(message),
        len: file.len() as u64,
        head_crc: crc32c::crc32c(&file[..file.len().min(HEAD_BYTES)]),
    };
    let UploadProgress::Bytes(mut offset) = uploads.progress(id, applied)? else {
        return Ok(None);
    };
    let Some(upload) = uploads.begin(id, offset, applied, now)? else { return Ok(None) };
    for (number, chunk) in file[offset as usize..].chunks(CHUNK).enumerate() {
        if number == chunks_max {
            return Err(UploadError::Superseded); // the connection breaks
        }
        uploads.chunk(upload, offset, &Bytes::copy_from_slice(chunk), now)?;
        offset += chunk.len() as u64;
    }
    uploads.end(upload, message, applied)
}

fn text_of(message: &Message) -> String {
    let kind = format!("{:?}", message.get_msg_type());
    let entries = message.entries.len();
    let mut text = format!(
        "{} -> {}: {} term {} at {}/{} commit {}",
        message.from,
        message.to,
        kind.trim_start_matches("Msg"),
        message.term,
        message.index,
        message.log_term,
        message.commit
    );
    if entries > 0 {
        _ = write!(text, ", {entries} entries");
    }
    if message.reject {
        _ = write!(text, ", rejects, hint {}", message.reject_hint);
    }
    text
}

fn text_of_forward(forward: &Forward) -> String {
    let ids: Vec<String> =
        forward.proposals.iter().map(|proposal| format!("{:x}", proposal.id.0)).collect();
    format!("forwards {} for term {}, oldest {:x}", ids.join(", "), forward.term, forward.oldest.0)
}

/// A frame arrives as it was sent, and its Raft messages pass the checks of the receiver.
fn passes_the_wire(frame: &PeerFrame) -> Result<(), Violation> {
    let mut bytes = Vec::new();
    peer_frame::encode(frame, &mut bytes);
    let mut decoder = Decoder::new(peer_frame::payload_max(4 << 20));
    decoder.feed(bytes.into());
    let mut arrived = Vec::new(); // a long batch makes several frames
    loop {
        match decoder.next() {
            Ok(Some(part)) => arrived.push(part),
            Ok(None) => break,
            Err(error) => {
                let what = format!("{frame:?} does not arrive: {error}");
                return Err(Invariant::Wire.broken(what));
            }
        }
    }
    if joined(arrived).as_ref() != Some(frame) {
        return Err(Invariant::Wire.broken(format!("{frame:?} arrives as another")));
    }
    let PeerFrame::Raft(messages) = frame else { return Ok(()) };
    for message in messages {
        check::check_message(message).map_err(|error| {
            let what = format!("{} does not pass the checks: {error}", text_of(message));
            Invariant::Wire.broken(what)
        })?;
    }
    Ok(())
}

/// Joins the frames of one batch.
fn joined(frames: Vec<PeerFrame>) -> Option<PeerFrame> {
    frames.into_iter().reduce(|mut all, next| {
        match (&mut all, next) {
            (PeerFrame::Raft(all), PeerFrame::Raft(more)) => all.extend(more),
            (PeerFrame::Forward(all), PeerFrame::Forward(more)) => {
                all.proposals.extend(more.proposals);
            }
            (PeerFrame::Rejection(all), PeerFrame::Rejection(more)) => all.ids.extend(more.ids),
            _ => {}
        }
        all
    })
}
