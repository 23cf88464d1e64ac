//! The HTTP server on the peer port: streams from other members, snapshot uploads, and the few
//! endpoints that etcd serves there.
//!
//! It uses hyper rather than the client port's server, because a stream takes over the raw socket
//! after its HTTP handshake, leaving no HTTP layer between the socket and the frames.
//!
//! [`server`] accepts connections and routes requests. [`stream`] decodes and validates a stream's
//! frames and sends them to RaftNode. [`snapshot`] receives uploads, [`rejoin`] replaces members
//! that have lost their data, [`reverse`] opens the streams of peers that cannot reach this member,
//! and [`pages`] handles everything else.

mod admit;
mod handshakes;
mod pages;
pub mod registry;
pub(crate) mod rejoin;
pub mod reverse;
pub mod server;
pub mod snapshot;
mod stream;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use actix::Recipient;
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Response, StatusCode, header};
use tokio::sync::{Mutex, Notify};

pub use crate::http::server::rejections::Rejections;
use crate::{
    actors::{
        lease_keeper,
        mailbox::MailboxLimiter,
        peer::{LinkEvent, ReverseStreams},
        raft_node::PeerMessageReceived,
        snapshotter::receiver::SnapshotReceiverHandle,
    },
    http::server::accept::SourceCheck,
    published::PublishedState,
    service::{ApiContext, shutdown::ShutdownSignal},
    types::MemberId,
    wire::{PeerStanding, introduction::Introduction},
};

/// A response on the peer port.
pub type PeerResponse = Response<Full<Bytes>>;

/// State shared by the peer port's handlers.
pub struct PeerApiContext {
    /// The identity of this member, and its view of the others.
    pub published: Arc<PublishedState>,
    /// Receives the peers' Raft messages and forwarded proposals.
    pub inbox: Recipient<PeerMessageReceived>,
    /// Receives the peers' lease requests and responses.
    pub leases: Recipient<lease_keeper::PeerLeaseMessageReceived>,
    /// Limits the number of messages in both mailboxes.
    pub mailbox_limiter: Arc<MailboxLimiter>,
    /// Maximum frame payload size; see [`crate::wire::payload_max`].
    pub payload_max: usize,
    /// How long a stream may be idle before it is closed.
    pub idle_timeout: Duration,
    /// Handles `/raft/snapshot`.
    pub snapshot: SnapshotReceiverHandle,
    /// The peers that have connected.
    pub registry: registry::PeerRegistry,
    /// Called with the ID and peer URLs of a peer that is not yet a known member. That peer may be
    /// the leader.
    pub contact: Box<dyn Fn(MemberId, Vec<String>) + Send + Sync>,
    /// Called when a peer's stream opens or closes.
    pub link_changed: Box<dyn Fn(MemberId, LinkEvent) + Send + Sync>,
    /// Whether a peer's certificate must match its address.
    pub source_check: SourceCheck,
    /// Closes all streams at shutdown.
    pub shutdown: ShutdownSignal,
    /// Each peer's stream. A new stream replaces the previous one.
    pub streams: Streams,
    /// Takes the streams on which this member sends to peers that it cannot reach.
    pub reverse_streams: ReverseStreams,
    /// Logs rejected connections.
    pub rejections: Rejections,
    /// Renders the metrics. Unset during startup, or if the peer port must not expose them.
    pub metrics_page: OnceLock<MetricsPage>,
    /// Handles `/raft/rejoin`. Unset during startup.
    pub rejoin: OnceLock<Arc<rejoin::RejoinHandler>>,
    /// Has the clients and watchers for `/activity`. Unset during startup.
    pub client_api: OnceLock<Arc<ApiContext>>,
}

/// Renders the body of `/metrics`.
pub type MetricsPage = Arc<dyn Fn() -> String + Send + Sync>;

impl PeerApiContext {
    /// Whether `id` is a member according to the local state.
    pub fn knows(&self, id: MemberId) -> bool {
        self.published.state.load().membership().member(id).is_some()
    }

    /// Classifies a peer as a member, removed or unknown. An unknown peer is treated as a member
    /// while this member may be lagging: when there is no leader, when that peer is the leader, and
    /// before this member has published itself, for which a quorum must first record it.
    pub fn standing(&self, id: MemberId) -> PeerStanding {
        let state = self.published.state.load();
        let membership = state.membership();
        // The local state may not include a recently added member yet.
        let leader = self.published.raft.leader();
        let may_be_behind = leader.is_none_or(|leader| leader == id)
            || !membership.has_published(self.published.identity.member_id);
        if membership.removed().contains(&id) {
            PeerStanding::Removed
        } else if membership.member(id).is_some() || may_be_behind {
            PeerStanding::Member
        } else {
            PeerStanding::Unknown
        }
    }
}

/// The current stream of each peer. See [`PeerApiContext::streams`].
#[derive(Debug, Default)]
pub struct Streams {
    open: Mutex<BTreeMap<MemberId, Arc<Notify>>>,
    /// Notified when a peer is left without a stream.
    closed: Notify,
}

impl Streams {
    /// Closes the peer's current stream and returns the signal that closes the new one.
    async fn replace(&self, from: MemberId) -> Arc<Notify> {
        let end = Arc::new(Notify::new());
        if let Some(before) = self.open.lock().await.insert(from, Arc::clone(&end)) {
            before.notify_one();
        }
        end
    }

    async fn is_open(&self, from: MemberId) -> bool {
        self.open.lock().await.contains_key(&from)
    }

    /// Removes a stream that has ended, unless a new one has replaced it.
    async fn ended(&self, from: MemberId, end: &Arc<Notify>) {
        let mut streams = self.open.lock().await;
        if streams.get(&from).is_some_and(|current| Arc::ptr_eq(current, end)) {
            streams.remove(&from);
            self.closed.notify_one();
        }
    }
}

/// Builds a plain-text response.
pub fn text(status: StatusCode, body: impl Into<Bytes>) -> PeerResponse {
    whole(status, "text/plain; charset=utf-8", body)
}

/// Adds this member's part of the handshake to a response.
pub(super) fn add_introduction(mut response: PeerResponse, own: &Introduction) -> PeerResponse {
    for (name, value) in own.headers() {
        let name = header::HeaderName::try_from(name).expect("the names are valid");
        response.headers_mut().insert(name, value.try_into().expect("the values are ASCII"));
    }
    response
}

pub(super) fn json(value: &impl serde::Serialize) -> PeerResponse {
    match serde_json::to_vec(value) {
        Ok(body) => whole(StatusCode::OK, "application/json", body),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

pub(super) fn whole(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> PeerResponse {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    let content_type = header::HeaderValue::from_static(content_type);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}
