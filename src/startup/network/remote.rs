//! Queries the peer port of another member for its report, and sends it rejoin requests.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use callboard_common::http1::{FetchError, HttpClient, Upload};
use hyper::{Method, StatusCode};
use serde::Deserialize;

use crate::config::Url;
use crate::startup::Answer;
use crate::storage::mvcc::Member;

use crate::types::{ClusterId, MemberId};
use crate::wire::rejoin::{REJOIN_PATH, RejoinRequest, RejoinResponse};
use crate::wire::report::{Busy, ClusterView, PeerReport, REPORT_PATH};

/// The timeout for a query or a name lookup. A resolver waits 5 seconds for each dead name server.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

/// The reason why a peer query failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum QueryError {
    #[error(transparent)]
    Client(#[from] FetchError),
    #[error("unexpected status {0}")]
    Status(StatusCode),
    #[error("it is loading its data or waiting to be replaced")]
    Busy,
    #[error("no response yet")]
    Pending,
    #[error("it still runs etcd")]
    Etcd,
    #[error("a proxy in front of it does not pass on protocol upgrades (status {0})")]
    NoUpgrade(StatusCode),
    #[error("it has no data")]
    Empty,
    #[error("the response has no cluster ID")]
    NoClusterId,
    #[error("invalid response: {0}")]
    Json(#[from] serde_json::Error),
}

/// A member in the response to `GET /members`. Unlike in other APIs, its ID is a number.
#[derive(Deserialize)]
struct RemoteMember {
    id: u64,
    #[serde(default)]
    name: String,
    #[serde(rename = "peerURLs", default)]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs", default)]
    client_urls: Vec<String>,
    #[serde(rename = "isLearner", default)]
    learner: bool,
}

/// Sends a rejoin request, if there is one, and then requests a report.
pub(super) async fn ask(
    client: &HttpClient,
    url: &str,
    request: Option<RejoinRequest>,
) -> Result<Vec<Answer>, QueryError> {
    let mut reply = None;
    if let Some(request) = request {
        let body = serde_json::to_vec(&request).expect("plain data is encoded into memory").into();
        let upload = Upload { method: Method::POST, content_type: "application/json", body };
        let response = client.fetch(url, REJOIN_PATH, Some(upload), QUERY_TIMEOUT).await?;
        if response.status() == StatusCode::OK {
            match serde_json::from_slice(response.body())? {
                rejection @ RejoinResponse::Rejected { .. } => reply = Some(rejection),
                progress => return Ok(vec![Answer::Reply(progress)]),
            }
        }
    }
    let report = match query(client, url).await {
        Ok(report) => Some(Answer::Report(report)),
        Err(QueryError::Busy) => Some(Answer::Busy),
        Err(error) if reply.is_none() => return Err(error),
        Err(_) => None,
    };
    Ok(reply.map(Answer::Reply).into_iter().chain(report).collect())
}

/// Requests a report. etcd has none, so its member list serves instead, and no empty cluster is
/// founded next to its data.
async fn query(client: &HttpClient, url: &str) -> Result<PeerReport, QueryError> {
    let response = client.fetch(url, REPORT_PATH, None, QUERY_TIMEOUT).await?;
    match response.status() {
        StatusCode::OK => return Ok(serde_json::from_slice(response.body())?),
        StatusCode::NOT_FOUND => {}
        _ if Busy::parse(response.body()).is_some() => return Err(QueryError::Busy),
        status => return Err(QueryError::Status(status)),
    }
    let response = client.fetch(url, "/members", None, QUERY_TIMEOUT).await?;
    if !response.status().is_success() {
        return Err(QueryError::Status(response.status()));
    }
    let id = response.headers().get("X-Etcd-Cluster-ID").and_then(|id| id.to_str().ok());
    parse_members(id, response.body()).map(PeerReport::Running)
}

/// Parses the response to `GET /members`. `id` is the value of its cluster ID header.
pub(super) fn parse_members(id: Option<&str>, body: &[u8]) -> Result<ClusterView, QueryError> {
    let id = id.and_then(|id| u64::from_str_radix(id, 16).ok()).ok_or(QueryError::NoClusterId)?;
    let members: Vec<RemoteMember> = serde_json::from_slice(body)?;
    let member = |RemoteMember { id, name, mut peer_urls, client_urls, learner }| {
        peer_urls.sort();
        Member { id: MemberId(id), name, peer_urls, client_urls, learner }
    };
    let members = members.into_iter().map(member).collect();
    Ok(ClusterView { cluster: ClusterId(id), members, ..ClusterView::default() })
}

/// The resolved addresses of peer URLs, used to match a host name with its IP address.
#[derive(Default)]
pub(super) struct Addresses(BTreeMap<String, SocketAddr>);

impl Addresses {
    /// Resolves a URL to its first address, unless it is already resolved. Failures are ignored.
    pub(super) async fn resolve(&mut self, text: &str) {
        let Some(url) = Url::parse(text).ok().filter(|_| !self.0.contains_key(text)) else {
            return;
        };
        let lookup = tokio::time::timeout(QUERY_TIMEOUT, tokio::net::lookup_host(url.address()));
        if let Ok(Ok(addresses)) = lookup.await {
            self.0.extend(addresses.min().map(|address| (text.to_owned(), address)));
        }
    }

    /// Returns whether two lists of URLs are equal, or resolve to the same addresses.
    pub(super) fn are_same(&self, one: &[String], other: &[String]) -> bool {
        let resolved = |urls: &[String]| {
            let addresses: Option<Vec<_>> = urls.iter().map(|url| self.0.get(url)).collect();
            addresses.map(|mut addresses| {
                addresses.sort_unstable();
                addresses
            })
        };
        one == other || resolved(one).is_some_and(|one| Some(one) == resolved(other))
    }
}
