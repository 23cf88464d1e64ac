//! Collects each member's part of a report over the peer port, and serves this member's part.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use callboard_common::{
    activity::{ClientLoad, Unavailable, encode_key},
    http1::HttpClient,
};
use futures_util::future::join_all;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::Full;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, timeout};

use super::query;
use crate::{
    service::{
        ApiContext,
        jobs::JOBS,
        watchers::lag::{self, LagQuery, MemberWatchers, TooExpensive},
    },
    storage::mvcc::Member,
    tls::PeerAddress,
    types::{ConnectionId, MemberId, Revision},
};

/// The peer route for a member's clients.
pub const CLIENTS_PATH: &str = "/activity/clients";
/// The peer route for a member's watchers.
pub const WATCHERS_PATH: &str = "/activity/watchers";

/// The header that shows that a request comes from a member.
const PROOF: &str = "callboard-activity-proof";
/// How long another member may take to respond.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long a member waits to reach a revision before it reports its watchers as behind.
const REVISION_WAIT: Duration = Duration::from_millis(500);

/// Why a member's part of a report is missing.
#[derive(Debug, thiserror::Error)]
pub enum PartError {
    #[error("no response within {TIMEOUT:?}")]
    Timeout,
    #[error("it is starting, or runs a release without this report")]
    Unsupported,
    #[error("it is shutting down")]
    Stopped,
    #[error(transparent)]
    TooExpensive(#[from] TooExpensive),
    #[error("{0}")]
    Failed(String),
}

/// The parts of the members that responded, and the members that did not.
pub struct Parts<T> {
    pub responses: Vec<(Member, T)>,
    pub unavailable: Vec<Unavailable>,
}

/// Requests `target` from the other members while `own` computes this member's part.
pub async fn collect<T: DeserializeOwned + Send + 'static>(
    api: &ApiContext,
    target: &str,
    own: impl Future<Output = Result<T, PartError>>,
) -> Parts<T> {
    let own_id = api.published.identity.member_id;
    let mut members = api.published.state.load().members().to_vec();
    // A member without a name has never served clients.
    members.retain(|member| !member.name.is_empty() || member.id == own_id);
    let (this, others): (Vec<_>, Vec<_>) = members.into_iter().partition(|it| it.id == own_id);
    let client = HttpClient::new(Arc::clone(&api.peer_dialer), TIMEOUT);
    let fetches = others.iter().map(async |member| {
        let body = timeout(TIMEOUT, fetch(api, &client, member, target)).await;
        let body = body.map_err(|_| PartError::Timeout)??;
        let part = tokio::task::spawn_blocking(move || serde_json::from_slice(&body)).await;
        part.map_err(|_| PartError::Stopped)?.map_err(failed)
    });
    let (own, fetched) = tokio::join!(own, join_all(fetches));
    let mut parts = Parts { responses: Vec::new(), unavailable: Vec::new() };
    for (member, part) in this.into_iter().zip([own]).chain(others.into_iter().zip(fetched)) {
        match part {
            Ok(part) => parts.responses.push((member, part)),
            Err(error) => {
                parts
                    .unavailable
                    .push(Unavailable { member: member.name, error: error.to_string() });
            }
        }
    }
    parts.responses.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
    parts.unavailable.sort_by(|a, b| a.member.cmp(&b.member));
    parts
}

fn failed(error: impl ToString) -> PartError {
    PartError::Failed(error.to_string())
}

/// Sends a request to the first of a member's peer URLs that responds.
async fn fetch(
    api: &ApiContext,
    client: &HttpClient,
    member: &Member,
    target: &str,
) -> Result<Bytes, PartError> {
    let mut error = failed("it has no peer URL");
    for address in member.peer_urls.iter().filter_map(|url| PeerAddress::parse(url)) {
        let request = Request::get(target).header(PROOF, proof(api, member.id));
        let request = request.body(Full::default()).map_err(failed)?;
        error = match client.send(&address, request, None).await {
            Ok(response) if response.status() == StatusCode::OK => return Ok(response.into_body()),
            Ok(response) if response.status() == StatusCode::NOT_FOUND => PartError::Unsupported,
            Ok(response) => {
                let text = String::from_utf8_lossy(response.body());
                failed(text.trim().chars().take(200).collect::<String>())
            }
            Err(error) => failed(error),
        };
    }
    Err(error)
}

/// Returns the value of [`PROOF`] for requests to a member. It includes the salted hash of root's
/// password, so that the peer port reveals to no client what the client port reserves for root.
fn proof(api: &ApiContext, to: MemberId) -> String {
    let state = api.published.state.load();
    let auth = state.auth();
    let root = auth.users().get("root").filter(|_| auth.enabled());
    let secret = root.and_then(|root| root.password_hash.as_ref());
    let input = serde_json::to_vec(&(api.published.identity.cluster_id.0, to.0, secret));
    encode_key(&Sha256::digest(input.unwrap_or_default()))
}

/// Handles another member's request for [`CLIENTS_PATH`] or [`WATCHERS_PATH`]. Returns the status
/// and the body, which is JSON on success and text otherwise.
pub async fn serve(
    api: &ApiContext,
    path: &str,
    query: &str,
    headers: &HeaderMap,
) -> (StatusCode, Vec<u8>) {
    let expected = proof(api, api.published.identity.member_id);
    let given = headers.get(PROOF).map_or(&[][..], |value| value.as_bytes());
    // Comparing digests takes a time that reveals nothing about the expected value.
    if Sha256::digest(given) != Sha256::digest(expected) {
        let text = "denied: the member has another ID, cluster or root password than expected\n";
        return (StatusCode::FORBIDDEN, text.into());
    }
    let body = async {
        if path == CLIENTS_PATH {
            return encode(own_clients(api).await?).await;
        }
        let (query, _) = query::watchers(query).map_err(failed)?;
        encode(own_watchers(api, query).await?).await
    };
    match body.await {
        Ok(body) => (StatusCode::OK, body),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n").into()),
    }
}

/// Encodes a report on the blocking pool.
pub async fn encode(report: impl serde::Serialize + Send + 'static) -> Result<Vec<u8>, PartError> {
    let body =
        JOBS.report_scans.run(ConnectionId::MEMBER, move || serde_json::to_vec(&report)).await;
    body.map_err(|_| PartError::Stopped)?.map_err(failed)
}

/// Returns this member's clients.
pub async fn own_clients(api: &ApiContext) -> Result<Vec<ClientLoad>, PartError> {
    let table = Arc::clone(&api.monitoring.clients);
    JOBS.report_scans
        .run(ConnectionId::MEMBER, move || table.loads(Instant::now()))
        .await
        .map_err(|_| PartError::Stopped)
}

pub async fn own_watchers(api: &ApiContext, query: LagQuery) -> Result<MemberWatchers, PartError> {
    wait_for_revision(api, query.revision).await;
    let (table, published) = (Arc::clone(&api.monitoring.watchers), Arc::clone(&api.published));
    let report = move || {
        lag::report(&table, || published.state.load_full(), published.identity.member_id.0, &query)
    };
    Ok(JOBS
        .report_scans
        .run(ConnectionId::MEMBER, report)
        .await
        .map_err(|_| PartError::Stopped)??)
}

/// Waits briefly until this member has applied `revision`.
pub async fn wait_for_revision(api: &ApiContext, revision: Revision) {
    let mut applied = api.published.revision.subscribe();
    let reached = async { applied.wait_for(|applied| *applied >= revision).await.is_ok() };
    _ = timeout(REVISION_WAIT, reached).await; // the report shows if it has not
}
