//! Queries the peers of a member that is adopting etcd's data.

use std::{sync::Arc, time::Duration};

use callboard_common::http1::HttpClient;
use hyper::{
    HeaderMap, StatusCode,
    header::{self, HeaderValue},
};

use super::{
    poller::Poller,
    remote::{QUERY_TIMEOUT, QueryError},
};
use crate::{
    startup::adoption::Peer,
    storage::mvcc::{
        State,
        codec::{self, CodecError},
    },
    tls::Dialer,
    types::MemberId,
    wire::{
        adoption::{ADOPTION_PATH, DeltaRequest},
        hello::{PROBE_QUERY, STREAM_PATH, UPGRADE},
        report::{Busy, PeerReport, REPORT_PATH},
        timeouts::CONNECT_TIMEOUT,
    },
};

/// The delay between queries of one peer. Each step of an adoption costs about this much downtime.
const QUERY_DELAY: Duration = Duration::from_millis(50);
/// The delay after a peer has responded as etcd. It takes longer than this to switch.
const ETCD_QUERY_DELAY: Duration = Duration::from_millis(250);

/// Why a state cannot catch up with a peer's.
#[derive(Debug, thiserror::Error)]
enum CatchUpError {
    #[error("its history does not continue from this member's revision")]
    Unavailable,
    #[error(transparent)]
    Query(#[from] QueryError),
    #[error(transparent)]
    Invalid(#[from] CodecError),
}

impl Poller<Peer> {
    /// Starts querying a peer URL repeatedly, unless that has begun already.
    pub fn add(&mut self, url: &str) {
        self.send(url, Duration::ZERO, query);
    }

    /// Returns the latest reports.
    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.results.values().flatten()
    }

    /// Discards all reports and queries the peers again.
    pub fn start_over(&mut self) {
        self.cancel();
        for url in std::mem::take(&mut self.results).into_keys() {
            self.add(&url);
        }
    }

    /// Returns whether the first query of some peer is still in flight.
    pub fn has_pending_peer(&self) -> bool {
        self.results.values().any(|result| matches!(result, Err(QueryError::Pending)))
    }

    /// Returns whether some peer runs Callboard and is loading its data.
    pub fn has_busy_peer(&self) -> bool {
        self.results.values().any(|it| matches!(it, Err(QueryError::Busy)))
    }

    /// Returns whether more peers run etcd than Callboard, or `None` until all have been queried.
    pub fn is_mostly_etcd(&self) -> Option<bool> {
        let results = || self.results.values();
        let etcd = results().filter(|it| matches!(it, Err(QueryError::Etcd))).count();
        let switched = results().filter(|it| matches!(it, Ok(_) | Err(QueryError::Busy))).count();
        (!self.has_pending_peer()).then_some(etcd > switched)
    }

    /// Returns the URL of a waiting member.
    pub fn url_of(&self, member: MemberId) -> Option<&str> {
        self.results.iter().find_map(|(url, result)| match result {
            Ok(Peer::Waiting(report)) if report.log.member == member => Some(&url[..]),
            _ => None,
        })
    }

    /// Applies to `state` what it lacks of the state with this digest, which the peer at `url` has.
    /// Logs the reason if that fails.
    pub async fn catch_up(&self, url: &str, digest: u32, mut state: State) -> Option<State> {
        let fetch = async {
            loop {
                let path = DeltaRequest { digest, after: state.revision }.path();
                let response = self.client.fetch(url, &path, None, QUERY_TIMEOUT).await;
                let response = response.map_err(QueryError::from)?;
                match response.status() {
                    StatusCode::OK if codec::apply_delta(&mut state, response.body())? => {
                        return Ok(state);
                    }
                    StatusCode::OK => {}
                    StatusCode::NOT_FOUND => return Err(CatchUpError::Unavailable),
                    status => return Err(QueryError::Status(status).into()),
                }
            }
        };
        let log = |error: &CatchUpError| tracing::warn!(url, %error, "cannot fetch a member's later changes");
        fetch.await.inspect_err(log).ok()
    }

    /// Waits for the result of the next query.
    pub async fn next(&mut self) {
        let Some(url) = self.receive().await else {
            return tokio::time::sleep(ETCD_QUERY_DELAY).await;
        };
        let is_etcd = matches!(self.results[&url], Err(QueryError::Etcd));
        self.send(&url, if is_etcd { ETCD_QUERY_DELAY } else { QUERY_DELAY }, query);
    }
}

async fn query(client: &HttpClient, url: &str) -> Result<Peer, QueryError> {
    let mut response = client.fetch(url, ADOPTION_PATH, None, QUERY_TIMEOUT).await?;
    if response.status() == StatusCode::OK {
        // The peer counts toward a quorum only if a stream to it will work.
        probe_upgrade(client, url).await?;
        return Ok(Peer::Waiting(serde_json::from_slice(response.body())?));
    }
    if response.status() == StatusCode::NOT_FOUND {
        response = client.fetch(url, REPORT_PATH, None, QUERY_TIMEOUT).await?;
    }
    match response.status() {
        StatusCode::OK => match serde_json::from_slice(response.body())? {
            PeerReport::Running(view) => Ok(Peer::Running(view)),
            PeerReport::Empty { .. } => Err(QueryError::Empty),
        },
        StatusCode::NOT_FOUND => Err(QueryError::Etcd),
        _ if Busy::parse(response.body()).is_some() => Err(QueryError::Busy),
        status => Err(QueryError::Status(status)),
    }
}

/// Requests the protocol upgrade with which a stream begins.
async fn probe_upgrade(client: &HttpClient, url: &str) -> Result<(), QueryError> {
    let headers = HeaderMap::from_iter([
        (header::CONNECTION, HeaderValue::from_static("upgrade")),
        (header::UPGRADE, HeaderValue::from_static(UPGRADE)),
    ]);
    let path = format!("{STREAM_PATH}?{PROBE_QUERY}");
    let response = client.fetch_with_headers(url, &path, None, headers, QUERY_TIMEOUT).await?;
    match response.status() {
        StatusCode::SWITCHING_PROTOCOLS => Ok(()),
        status => Err(QueryError::NoUpgrade(status)),
    }
}

/// Returns whether ordinary requests for `url` reach this starting process, but upgrades do not.
pub async fn blocks_own_upgrade(dialer: &Arc<Dialer>, url: &str, process: u64) -> bool {
    let client = HttpClient::new(Arc::clone(dialer), CONNECT_TIMEOUT);
    match client.fetch(url, REPORT_PATH, None, QUERY_TIMEOUT).await {
        Ok(response) => {
            Busy::parse(response.body()) == Some(Busy { process })
                && matches!(probe_upgrade(&client, url).await, Err(QueryError::NoUpgrade(_)))
        }
        Err(error) => {
            tracing::warn!(url, %error, "cannot reach this member's own peer URL; check that its peers can");
            false
        }
    }
}
