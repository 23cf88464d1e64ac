//! Serves `POST /raft/rejoin`: carries out the decisions of [`Replacements`] for a member that has
//! lost its data.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use callboard_common::http1::HttpClient;
use futures_util::future::join_all;
use http_body_util::{BodyExt, Limited};
use hyper::{Method, Request, StatusCode, body::Incoming, header};
use tokio::{
    sync::{Mutex, Semaphore},
    time::{Instant, timeout},
};

use super::{PeerApiContext, PeerResponse, json, pages, text};
use crate::{
    command::{Command, MemberChange},
    metrics::RejoinEvent,
    service::{ApiContext, membership::rejoin_log::RejoinLog},
    startup::replacement::{LocalView, Replacements, Role, Verdict},
    storage::apply::Applied,
    tls::PeerAddress,
    types::MemberId,
    wire::{
        rejoin::{RejoinRejection, RejoinRequest, RejoinResponse},
        report::{Busy, REPORT_PATH},
        timeouts::CONNECT_TIMEOUT,
    },
};

/// The limits on a request body.
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for a quorum to confirm that this member is the leader.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the probe of the member's peer URL may take, with its name lookup.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum number of requests in flight.
const REQUESTS_MAX: usize = 8;

/// Replaces members on request.
pub struct RejoinHandler {
    api: Arc<ApiContext>,
    started: Instant,
    permits: Arc<Semaphore>,
    /// Locked for a whole request, so that a removal and its addition are not interleaved with
    /// another replacement.
    state: Mutex<HandlerState>,
}

struct HandlerState {
    engine: Replacements,
    /// The last rejection that was reported for each member. Requests repeat frequently.
    reported: BTreeMap<MemberId, RejoinRejection>,
}

/// Handles a request on the peer port. Must be called inside a `LocalSet`.
pub(super) async fn handle(
    api: &PeerApiContext,
    remote: Option<SocketAddr>,
    request: Request<Incoming>,
) -> PeerResponse {
    if request.method() != Method::POST {
        return pages::method_not_allowed("POST");
    }
    // A web page cannot send this type without a preflight request, which fails here.
    if request.headers().get(header::CONTENT_TYPE).is_none_or(|it| it != "application/json") {
        return text(StatusCode::UNSUPPORTED_MEDIA_TYPE, "expected application/json\n");
    }
    let body = timeout(BODY_TIMEOUT, Limited::new(request.into_body(), BODY_BYTES_MAX).collect());
    let Ok(Ok(body)) = body.await else {
        return text(StatusCode::BAD_REQUEST, "the request body is incomplete or too large\n");
    };
    let request: RejoinRequest = match serde_json::from_slice(&body.to_bytes()) {
        Ok(request) => request,
        Err(error) => return text(StatusCode::BAD_REQUEST, format!("invalid request: {error}\n")),
    };
    let unavailable = || text(StatusCode::SERVICE_UNAVAILABLE, "this member is starting or busy\n");
    let Some(handler) = api.rejoin.get().cloned() else { return unavailable() };
    let Ok(permit) = Arc::clone(&handler.permits).try_acquire_owned() else { return unavailable() };
    let connected = api.registry.connected().await;
    // A separate task finishes and reports the changes even if the sender disconnects.
    let task = actix::spawn(async move {
        let _permit = permit;
        handler.respond(&request, connected, remote).await
    });
    task.await.map_or_else(|_| unavailable(), |response| json(&response))
}

impl RejoinHandler {
    /// Creates a handler that proposes through `api`.
    pub fn new(api: Arc<ApiContext>) -> RejoinHandler {
        let engine = Replacements::new(api.settings.election_timeout);
        let state = Mutex::new(HandlerState { engine, reported: BTreeMap::new() });
        let permits = Arc::new(Semaphore::new(REQUESTS_MAX));
        RejoinHandler { api, started: Instant::now(), permits, state }
    }

    async fn respond(
        &self,
        request: &RejoinRequest,
        connected: BTreeSet<MemberId>,
        remote: Option<SocketAddr>,
    ) -> RejoinResponse {
        let mut state = self.state.lock().await;
        let log = RejoinLog {
            metrics: &self.api.monitoring.metrics,
            audit: self.api.monitoring.audit.as_ref(),
            name: &request.name,
            member: request.member,
            successor: request.successor,
            remote,
        };
        let mut role = self.role().await;
        let process =
            if role == Role::Leader { self.process_at(request.member).await } else { None };
        let response = loop {
            let view = LocalView {
                cluster: self.api.published.identity.cluster_id,
                role,
                state: &self.api.published.state.load_full(),
                active: self.active_members(),
                connected: connected.clone(),
                roster: &self.api.published.history.roster(),
                at_peer_url: process,
                now: self.started.elapsed(),
            };
            let change = match state.engine.decide(request, &view) {
                Verdict::Respond(response) => break response,
                Verdict::Propose(change) => change,
            };
            let is_removal = matches!(change, MemberChange::Remove { .. });
            match self.api.propose(Command::Members(change)).await {
                Ok(Applied::Members(Ok(()))) if is_removal => {
                    log.report(RejoinEvent::Removed, None);
                }
                Ok(Applied::Members(Ok(()))) => log.report(RejoinEvent::Added, None),
                _ => role = Role::UnconfirmedLeader, // the next request continues from here
            }
        };
        match &response {
            RejoinResponse::Agreed { successor } => {
                RejoinLog { successor: Some(*successor), ..log }.report(RejoinEvent::Agreed, None);
            }
            RejoinResponse::Rejected { reason, .. } if role != Role::Follower => {
                if state.reported.insert(request.member, *reason) != Some(*reason) {
                    log.report(RejoinEvent::Rejected, Some(&reason.to_string()));
                }
                let applied = self.api.published.state.load();
                let is_member = |id| applied.membership().member(id).is_some();
                state.reported.retain(|&id, _| id == request.member || is_member(id));
            }
            RejoinResponse::Rejected { .. } | RejoinResponse::Added => {}
        }
        response
    }

    /// Returns the process without usable data that responds at a member's peer URLs, if any.
    async fn process_at(&self, id: MemberId) -> Option<Busy> {
        let urls = self.api.published.state.load().membership().member(id)?.peer_urls.clone();
        let client = HttpClient::new(Arc::clone(&self.api.peer_dialer), CONNECT_TIMEOUT);
        let probe = async |url: &String| {
            let address = PeerAddress::parse(url)?;
            let response = timeout(PROBE_TIMEOUT, client.get(&address, REPORT_PATH)).await;
            Busy::parse(response.ok()?.ok()?.body())
        };
        join_all(urls.iter().map(probe)).await.into_iter().flatten().next()
    }

    async fn role(&self) -> Role {
        let published = &self.api.published;
        let Some(term) = published.leader_term() else { return Role::Follower };
        let has_read =
            matches!(timeout(READ_INDEX_TIMEOUT, self.api.read_index()).await, Ok(Ok(())));
        // A deposed leader obtains the read index from its successor.
        let is_confirmed = has_read && published.leader_term() == Some(term);
        if is_confirmed { Role::Leader } else { Role::UnconfirmedLeader }
    }

    fn active_members(&self) -> BTreeSet<MemberId> {
        let peers = self.api.published.peers.load();
        let active = peers.iter().filter(|(_, peer)| peer.active_since().is_some());
        active.map(|(&id, _)| id).chain([self.api.published.identity.member_id]).collect()
    }
}
