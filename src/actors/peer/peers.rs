//! RaftNode's [`Network`] implementation. Starts a task for each peer and routes messages to it.

use std::{
    collections::BTreeMap,
    mem::{Discriminant, discriminant},
    sync::{Arc, atomic::Ordering},
};

use actix::ArbiterHandle;
use raft::eraftpb::Message;
use tokio::sync::{
    mpsc::{UnboundedSender, unbounded_channel},
    oneshot,
};

use super::{
    Network, OutboundMessage, ReverseStreams,
    actor::{self, PeerCommand, PeerTask},
    engine::{PeerSession, SessionTimeouts},
};
use crate::{
    actors::mailbox::{MailboxLimiter, reservation::Reservation},
    published::{PeerStatus, PublishedState},
    storage::mvcc::Membership,
    tls::Dialer,
    types::MemberId,
};

/// Uploads a snapshot to a member at its peer URLs. The message carries the metadata. The upload is
/// cancelled when the other end of the channel is dropped.
pub type SendSnapshot = Box<dyn Fn(MemberId, Vec<String>, Message, oneshot::Receiver<()>) + Send>;

/// The dependencies of the peer tasks.
pub struct PeersDeps {
    /// Runs their tasks.
    pub arbiter: ArbiterHandle,
    /// This member's identity, and where the status of the peers is published.
    pub published: Arc<PublishedState>,
    /// Limits the queued messages across all tasks, beyond one of each kind for each peer.
    pub mailbox_limiter: Arc<MailboxLimiter>,
    pub timeouts: SessionTimeouts,
    /// Opens connections.
    pub dialer: Arc<Dialer>,
    /// The streams that peers open because they cannot be reached.
    pub reverse_streams: ReverseStreams,
    /// Seeds the reconnect jitter.
    pub seed: u64,
    /// Called when a peer could not be reached, or messages to it were dropped. Must not block.
    pub unreachable: Arc<dyn Fn(MemberId) + Send + Sync>,
    /// Called when a peer refuses a connection, or reads slowly. Must not block.
    pub link_changed: Arc<dyn Fn(MemberId, super::LinkEvent) + Send + Sync>,
    /// Called when a peer reports that this member was removed from the cluster. The process must
    /// stop.
    pub rejected_as_removed: Arc<dyn Fn(MemberId) + Send + Sync>,
    /// Uploads a snapshot in the background, and tells RaftNode whether it arrived.
    pub send_snapshot: SendSnapshot,
}

/// The peers of this member. Dropping it closes all connections.
pub struct Peers {
    deps: PeersDeps,

    tasks: BTreeMap<MemberId, Peer>,
    /// The peers that have connected but are not in the local membership, least recently used first.
    unknown: Vec<MemberId>,
}

struct Peer {
    urls: Vec<String>,
    commands: UnboundedSender<PeerCommand>,
    status: Arc<PeerStatus>,
    /// One for each kind of message, because a turn sends the kinds in a fixed order too.
    reservations: Vec<(Discriminant<OutboundMessage>, Reservation)>,
    /// Drops caused by a full queue have been reported to RaftNode.
    is_full_reported: bool,
    /// Snapshot uploads to the peer. Dropping a sender cancels its upload.
    uploads: Vec<oneshot::Sender<()>>,
}

impl Peer {
    fn reservation_for(&mut self, message: &OutboundMessage) -> &Reservation {
        let kind = discriminant(message);
        let known = self.reservations.iter().position(|(other, _)| *other == kind);
        let at = known.unwrap_or_else(|| {
            self.reservations.push((kind, Reservation::default()));
            self.reservations.len() - 1
        });
        &self.reservations[at].1
    }
}

/// The maximum number of peers that are not in the local membership. Any new one may be the leader,
/// so it takes the place of the one that has been used least recently.
const UNKNOWN_PEERS_MAX: usize = 64;

impl Peers {
    /// Creates an empty set of peers.
    pub fn new(deps: PeersDeps) -> Peers {
        Peers { deps, tasks: BTreeMap::new(), unknown: Vec::new() }
    }

    fn start(&self, id: MemberId, urls: Vec<String>) -> Peer {
        let (commands, inbox) = unbounded_channel();
        let status = Arc::new(PeerStatus::default());
        let (unreachable, removed) =
            (Arc::clone(&self.deps.unreachable), Arc::clone(&self.deps.rejected_as_removed));
        let link_changed = Arc::clone(&self.deps.link_changed);
        let task = PeerTask {
            id,
            urls: urls.clone(),
            reverse_streams: self.deps.reverse_streams.subscribe(id),
            published: Arc::clone(&self.deps.published),
            dialer: Arc::clone(&self.deps.dialer),
            commands: inbox,
            status: Arc::clone(&status),
            unreachable: Box::new(move |id| unreachable(id)),
            link_changed: Box::new(move |id, event| link_changed(id, event)),
            rejected_as_removed: Box::new(move |id| removed(id)),
        };
        let session = PeerSession::new(self.deps.timeouts, self.deps.seed ^ id.0);
        // Fails only if the arbiter has stopped, in which case the process is shutting down.
        _ = self.deps.arbiter.spawn(actor::run(task, session));
        Peer {
            urls,
            commands,
            status,
            reservations: Vec::new(),
            is_full_reported: false,
            uploads: Vec::new(),
        }
    }
}

impl Peers {
    fn publish(&self) {
        let status = self.tasks.iter().map(|(id, peer)| (*id, Arc::clone(&peer.status)));
        self.deps.published.peers.store(Arc::new(status.collect()));
    }
}

impl Network for Peers {
    fn send(&mut self, to: MemberId, message: OutboundMessage) {
        let Some(peer) = self.tasks.get_mut(&to) else { return };
        if let Some(at) = self.unknown.iter().position(|id| *id == to) {
            self.unknown[at..].rotate_left(1);
        }
        if let OutboundMessage::Snapshot(message) = message {
            let (upload, cancelled) = oneshot::channel();
            peer.uploads.retain(|upload| !upload.is_closed());
            peer.uploads.push(upload);
            (self.deps.send_snapshot)(to, peer.urls.clone(), message, cancelled);
            return;
        }
        let reservation = peer.reservation_for(&message);
        let Ok(permit) = reservation.try_acquire(&self.deps.mailbox_limiter, message.bytes())
        else {
            peer.status.sent_failures.fetch_add(1, Ordering::Relaxed);
            if !std::mem::replace(&mut peer.is_full_reported, true) {
                (self.deps.unreachable)(to);
            }
            return;
        };
        peer.is_full_reported = false;
        // The task exits only when this sender is dropped or its arbiter stops.
        _ = peer.commands.send(PeerCommand::Send(message, permit));
    }

    fn members(&mut self, membership: &Membership) {
        let own = self.deps.published.identity.member_id;
        // Replicas have no messages for each other, and their sites may have no link.
        let is_peer = |id| id != own && !(membership.is_replica(own) && membership.is_replica(id));
        self.unknown.retain(|&id| !membership.has_listed(id) && is_peer(id));
        self.tasks.retain(|id, _| {
            (membership.member(*id).is_some() && is_peer(*id)) || self.unknown.contains(id)
        });

        for member in membership.members().iter().filter(|member| is_peer(member.id)) {
            match self.tasks.get_mut(&member.id) {
                None => {
                    let peer = self.start(member.id, member.peer_urls.clone());
                    self.tasks.insert(member.id, peer);
                }
                Some(peer) if peer.urls != member.peer_urls => {
                    peer.urls.clone_from(&member.peer_urls);
                    _ = peer.commands.send(PeerCommand::Moved(member.peer_urls.clone())); // as above
                }
                Some(_) => {}
            }
        }
        self.publish();
    }

    fn contact(&mut self, id: MemberId, urls: Vec<String>) {
        let own = self.deps.published.identity.member_id;
        if id == own || urls.is_empty() || self.tasks.contains_key(&id) {
            return;
        }
        if self.unknown.len() == UNKNOWN_PEERS_MAX {
            self.tasks.remove(&self.unknown.remove(0));
        }
        self.unknown.push(id);
        let peer = self.start(id, urls);
        self.tasks.insert(id, peer);
        self.publish();
    }
}
