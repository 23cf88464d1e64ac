//! `GET /cluster`: the status of all members and the problems that `callboard doctor` detects. Used
//! by the dashboard.
//!
//! The member fetches the other members' metrics from their peer URLs, which are reachable in any
//! working cluster.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use actix_web::{http::StatusCode, web::ServiceConfig};
use callboard_common::{
    cluster::{
        Alarm, ClusterJson, ClusterState, EndpointState, MemberState, Metrics, ProbeError, Role,
        unix_now,
    },
    diagnostics,
    endpoint_failure::EndpointFailure,
    http1::HttpClient,
    mailboxes::MailboxLoad,
    metric_names,
};
use futures_util::future::join_all;
use serde::Serialize;

use super::{
    probes::alarm_name,
    response::{self, ApiResponse},
    rest::{HttpCaller, RestError},
    routing::{Api, get_only},
    scrape,
    v2::members::unauthorized,
    v3::error::RpcError,
};
use crate::{
    metrics::Page,
    service::{ApiContext, access::Confirm, v2_access::Credentials},
    storage::mvcc::Member,
    tls::PeerAddress,
};

/// Timeout for another member's response.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The round trips that a new connection and the metrics take, which are added to that timeout.
const ROUND_TRIPS: u32 = 8;
/// How long a result is cached before the members are queried again.
const FRESH: Duration = Duration::from_secs(1);
/// How old a result may be for the growth of counters since then to count as current.
const RECENT: Duration = Duration::from_secs(15);

#[derive(Serialize)]
struct ResponseJson<'a> {
    /// The responding member.
    member_id: String,
    #[serde(flatten)]
    cluster: ClusterJson<'a, diagnostics::Problem>,
    /// The mailboxes, by member ID.
    mailboxes: BTreeMap<String, Vec<MailboxLoad<'a>>>,
}

pub fn routes(config: &mut ServiceConfig) {
    config.service(get_only("/cluster", handle));
}

/// Handles `/cluster`. With authentication enabled it requires an authenticated user; with
/// `--metrics-auth` it requires `root`.
async fn handle(api: Api, credentials: Credentials, mut caller: HttpCaller) -> ApiResponse {
    if api.settings.metrics_auth {
        if let Err(error) = credentials.authorize_root_or_token(&api).await {
            return unauthorized(error);
        }
    } else {
        if let Err(error) = caller.authenticate_locally(&api).await {
            return error.to_response();
        }
        if let Err(error) = api.require_user(&caller.context, Confirm::Briefly).await {
            return RestError::from(RpcError::from(error)).to_response();
        }
    }
    respond(&api, api.settings.metrics_auth || api.authorize_root(&caller.context).is_ok()).await
}

async fn respond(api: &ApiContext, shows_users: bool) -> ApiResponse {
    let mut last = api.monitoring.cluster_state.lock().await;
    if last.as_ref().is_none_or(|(time, _)| time.elapsed() > FRESH) {
        let mut state = probe_cluster(api).await;
        if let Some((_, earlier)) = last.as_ref().filter(|(time, _)| time.elapsed() < RECENT) {
            state.compare(earlier);
        } else if diagnostics::needs_second_measurement(&state) {
            tokio::time::sleep(FRESH).await;
            let earlier = std::mem::replace(&mut state, probe_cluster(api).await);
            state.compare(&earlier);
        }
        state.earlier_backup = last.as_ref().and_then(|(_, earlier)| earlier.backup());
        *last = Some((now(), state));
    }
    let Some((_, state)) = &mut *last else { return response::not_found() };
    state.add_loaded_certificates();
    if !shows_users {
        state.hide_user_names();
    }
    let state = &*state;
    let problems = diagnostics::find(state);
    let is_healthy = !problems.iter().any(|problem| problem.affects_health);
    let mailboxes = state.members.iter().map(|it| (format!("{:x}", it.id), MailboxLoad::of(it)));
    let body = serde_json::to_vec(&ResponseJson {
        member_id: format!("{:x}", api.published.identity.member_id),
        cluster: ClusterJson::new(state, is_healthy, problems),
        mailboxes: mailboxes.collect(),
    });
    let mut body = body.unwrap_or_default();
    body.push(b'\n');
    response::json(StatusCode::OK, body)
}

/// Queries all members concurrently.
async fn probe_cluster(api: &ApiContext) -> ClusterState {
    let published = api.published.state.load_full();
    let client = HttpClient::new(Arc::clone(&api.peer_dialer), TIMEOUT);
    let members = published.members().iter().map(|member| describe(api, &client, member));
    let mut members = join_all(members).await;
    members.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    let alarms = published
        .alarms()
        .iter()
        .map(|(member, kind)| Alarm { member: member.0, kind: alarm_name(*kind).to_owned() });
    let mut state = ClusterState {
        time: unix_now(),
        id: api.published.identity.cluster_id.0,
        members,
        alarms: alarms.collect(),
        revision: published.revision.0 as i64,
        leases: Some(published.leases().filter(|lease| lease.is_v3()).count()),
        is_auth_enabled: Some(published.auth().enabled()),
        ..ClusterState::default()
    };
    state.add_snapshot_transfers();
    state
}

async fn describe(api: &ApiContext, client: &HttpClient, member: &Member) -> MemberState {
    let mut described = MemberState {
        id: member.id.0,
        name: member.name.clone(),
        is_learner: member.learner,
        peer_urls: member.peer_urls.clone(),
        endpoints: member.client_urls.iter().map(|url| EndpointState::new(url)).collect(),
        role: if member.name.is_empty() { Role::NotStarted } else { Role::Down },
        leader: api.published.raft.leader().map(|leader| leader.0),
        ..MemberState::default()
    };
    if member.id == api.published.identity.member_id {
        let started = now();
        let read = match tokio::time::timeout(TIMEOUT, api.read_index()).await {
            Ok(read) => read.map_err(|error| ProbeError::Request(EndpointFailure::other(error))),
            Err(_) => Err(ProbeError::Timeout(TIMEOUT)),
        };
        described.read = Some(read.map(|()| started.elapsed()));
        described.version = Some(program(env!("CARGO_PKG_VERSION")));
        described.metrics_time = Some(now());
        described.add_metrics(Page::samples(|page| scrape::write(page, api, true)));
        return described;
    }
    let round_trip = api.published.peers.load().get(&member.id).map(|it| it.round_trips().current);
    let limit = TIMEOUT + (ROUND_TRIPS * round_trip.unwrap_or_default()).min(2 * TIMEOUT);
    match fetch_metrics(client, &member.peer_urls, limit).await {
        Ok(page) => {
            let metrics = Metrics::parse(&page);
            let version = metrics.info(metric_names::BUILD_INFO, "version");
            described.version = version.map(program);
            described.metrics_time = Some(now());
            described.add_metrics(metrics);
        }
        Err(error) => {
            let peers = api.published.peers.load();
            let status = peers.get(&member.id);
            let has_responded = matches!(error, ProbeError::NoMetricsOnPeerPort);
            // Replicas do not connect to each other, so only a response shows that one is running.
            let is_running = if api.published.is_replica() && member.is_replica() {
                has_responded
            } else {
                status.is_some_and(|peer| peer.active_since.load(Ordering::Acquire) != 0)
            };
            if is_running {
                // The member does not expose its metrics, or it is frozen.
                let is_leader = described.leader == Some(member.id.0) && has_responded;
                described.role = if is_leader { Role::Leader } else { Role::Unknown };
                described.metrics_error = Some(error.to_string());
            } else if let Some(endpoint) = described.endpoints.first_mut() {
                endpoint.error = Some(error.into());
            }
        }
    }
    described
}

#[allow(clippy::disallowed_methods, reason = "measures how long members take to respond")]
fn now() -> Instant {
    Instant::now()
}

fn program(version: &str) -> String {
    format!("callboard {version}")
}

/// Fetches another member's metrics from the first peer URL that responds.
async fn fetch_metrics(
    client: &HttpClient,
    urls: &[String],
    limit: Duration,
) -> Result<String, ProbeError> {
    let mut error = ProbeError::NoPeerUrl;
    for url in urls {
        let Some(address) = PeerAddress::parse(url) else { continue };
        let response = tokio::time::timeout(limit, client.get(&address, "/metrics")).await;
        error = match response {
            Ok(Ok(response)) if response.status() == StatusCode::OK.as_u16() => {
                return Ok(String::from_utf8_lossy(response.body()).into_owned());
            }
            Ok(Ok(_)) => ProbeError::NoMetricsOnPeerPort,
            Ok(Err(error)) => ProbeError::Request(error.into()),
            Err(_) => ProbeError::Deadline,
        };
    }
    Err(error)
}
