//! Sends requests for the routes under `/activity` to other members, and proves their origin.

use std::time::Duration;

use bytes::Bytes;
use callboard_common::{activity::encode_key, http1::HttpClient};
use http::{HeaderMap, Request, StatusCode};
use http_body_util::Full;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};
use tokio::{task::spawn_blocking, time::timeout};

use crate::{
    service::{ApiContext, watchers::lag::TooExpensive},
    storage::mvcc::Member,
    tls::PeerAddress,
    types::MemberId,
};

/// The header that shows that a request comes from a member.
const PROOF: &str = "callboard-activity-proof";
/// How long another member may take to respond.
pub const TIMEOUT: Duration = Duration::from_secs(3);

/// Why a member's part of a report is missing.
#[derive(Debug, thiserror::Error)]
pub enum PartError {
    #[error("no response within {TIMEOUT:?}")]
    Timeout,
    #[error("it is starting")]
    Starting,
    #[error("it is shutting down")]
    Stopped,
    #[error(transparent)]
    TooExpensive(#[from] TooExpensive),
    #[error("{0}")]
    Failed(String),
}

/// Requests a JSON document from a member, for at most `limit`.
pub async fn fetch<T: DeserializeOwned + Send + 'static>(
    api: &ApiContext,
    client: &HttpClient,
    member: &Member,
    target: &str,
    limit: Duration,
) -> Result<T, PartError> {
    let body = timeout(limit, send(api, client, member, target)).await;
    let body = body.map_err(|_| PartError::Timeout)??;
    let document = spawn_blocking(move || serde_json::from_slice(&body)).await;
    document.map_err(|_| PartError::Stopped)?.map_err(failed)
}

/// Returns the error for any other failure.
pub fn failed(error: impl ToString) -> PartError {
    PartError::Failed(error.to_string())
}

/// Sends a request to the first of a member's peer URLs that responds.
async fn send(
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
            Ok(response) if response.status() == StatusCode::NOT_FOUND => PartError::Starting,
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

/// Whether a request has the proof that only members know.
pub fn is_from_member(api: &ApiContext, headers: &HeaderMap) -> bool {
    let expected = proof(api, api.published.identity.member_id);
    let given = headers.get(PROOF).map_or(&[][..], |value| value.as_bytes());
    // Comparing digests takes a time that reveals nothing about the expected value.
    Sha256::digest(given) == Sha256::digest(expected)
}
