//! Queries the peers of a member that is adopting etcd's data.

use std::{collections::BTreeMap, rc::Rc, sync::Arc, time::Duration};

use callboard_common::http1::HttpClient;
use futures_util::{StreamExt as _, future::LocalBoxFuture, stream::FuturesUnordered};
use hyper::StatusCode;

use super::remote::QueryError;
use crate::{
    admission::adoption::Peer,
    storage::mvcc::{
        State,
        codec::{self, CodecError},
    },
    tls::Dialer,
    types::MemberId,
    wire::{
        adoption::{ADOPTION_PATH, AdoptionReport, DeltaRequest},
        report::{Busy, PeerReport, REPORT_PATH},
    },
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for a page of changes, which has about 1 MiB.
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between queries of one peer. Each step of an adoption costs about this much downtime.
const QUERY_DELAY: Duration = Duration::from_millis(50);
/// The delay after a peer has responded as etcd. It takes longer than this to switch.
const ETCD_QUERY_DELAY: Duration = Duration::from_millis(250);

/// The latest result for each peer URL: what the peer has reported, or why it has not.
type Results = BTreeMap<String, Result<Peer, NoReport>>;
/// A peer URL, and the result of a query.
type Query = (String, Result<Peer, NoReport>);

/// Why there is no report from a peer.
#[derive(Debug, thiserror::Error)]
enum NoReport {
    #[error("no response yet")]
    Pending,
    #[error("it still runs etcd")]
    Etcd,
    #[error(transparent)]
    Failed(#[from] QueryError),
}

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

/// Queries each peer repeatedly and independently, so that an unreachable one delays nothing.
pub struct AdoptionProbe {
    client: Rc<HttpClient>,
    results: Results,
    queries: FuturesUnordered<LocalBoxFuture<'static, Query>>,
}

impl AdoptionProbe {
    /// Creates a probe that connects with the peer certificates of `dialer`.
    pub fn new(dialer: Arc<Dialer>) -> AdoptionProbe {
        let client = Rc::new(HttpClient::new(dialer, CONNECT_TIMEOUT));
        AdoptionProbe { client, results: Results::new(), queries: FuturesUnordered::new() }
    }

    /// Starts querying a peer URL, unless that has begun already.
    pub fn add(&mut self, url: &str) {
        if !self.results.contains_key(url) {
            self.results.insert(url.to_owned(), Err(NoReport::Pending));
            self.query(url.to_owned(), Duration::ZERO);
        }
    }

    /// Returns the latest reports.
    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.results.values().flatten()
    }

    /// Discards all reports and queries the peers again.
    pub fn start_over(&mut self) {
        self.queries.clear();
        for url in std::mem::take(&mut self.results).into_keys() {
            self.add(&url);
        }
    }

    /// Returns whether the first query of some peer is still in flight.
    pub fn has_pending_peer(&self) -> bool {
        self.results.values().any(|result| matches!(result, Err(NoReport::Pending)))
    }

    /// Returns whether some peer runs Callboard and is loading its data.
    pub fn has_busy_peer(&self) -> bool {
        self.results.values().any(|it| matches!(it, Err(NoReport::Failed(QueryError::Busy))))
    }

    /// Returns the URL and the report of a waiting member.
    pub fn waiting(&self, member: MemberId) -> Option<(&str, &AdoptionReport)> {
        self.results.iter().find_map(|(url, result)| match result {
            Ok(Peer::Waiting(report)) if report.log.member == member => Some((&url[..], report)),
            _ => None,
        })
    }

    /// Applies to `state` what it lacks of the state with this digest, which the peer at `url` has.
    /// Logs the reason if that fails.
    pub async fn catch_up(&self, url: &str, digest: u32, mut state: State) -> Option<State> {
        let fetch = async {
            loop {
                let path = DeltaRequest { digest, after: state.revision }.path();
                let response = self.client.fetch(url, &path, None, PAGE_TIMEOUT).await;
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

    /// Describes the peers that have not sent a report.
    pub fn problems(&self) -> String {
        let problem = |(url, result): (&String, &Result<_, _>)| {
            result.as_ref().err().map(|problem| format!("{url}: {problem}"))
        };
        self.results.iter().filter_map(problem).collect::<Vec<_>>().join("; ")
    }

    /// Waits for the result of the next query.
    pub async fn next(&mut self) {
        let Some((url, result)) = self.queries.next().await else {
            return tokio::time::sleep(QUERY_TIMEOUT).await;
        };
        let is_etcd = matches!(result, Err(NoReport::Etcd));
        let delay = if is_etcd { ETCD_QUERY_DELAY } else { QUERY_DELAY };
        self.results.insert(url.clone(), result);
        self.query(url, delay);
    }

    fn query(&self, url: String, delay: Duration) {
        let client = Rc::clone(&self.client);
        self.queries.push(Box::pin(async move {
            tokio::time::sleep(delay).await;
            let result = query(&client, &url).await.map_err(NoReport::from);
            (url, result.and_then(|peer| peer.ok_or(NoReport::Etcd)))
        }));
    }
}

/// Returns `None` if the peer runs etcd.
async fn query(client: &HttpClient, url: &str) -> Result<Option<Peer>, QueryError> {
    let mut response = client.fetch(url, ADOPTION_PATH, None, QUERY_TIMEOUT).await?;
    if response.status() == StatusCode::OK {
        return Ok(Some(Peer::Waiting(serde_json::from_slice(response.body())?)));
    }
    if response.status() == StatusCode::NOT_FOUND {
        response = client.fetch(url, REPORT_PATH, None, QUERY_TIMEOUT).await?;
    }
    match response.status() {
        StatusCode::OK => match serde_json::from_slice(response.body())? {
            PeerReport::Running(view) => Ok(Some(Peer::Running(view))),
            PeerReport::Empty { .. } => Err(QueryError::Empty),
        },
        StatusCode::NOT_FOUND => Ok(None),
        _ if Busy::parse(response.body()).is_some() => Err(QueryError::Busy),
        status => Err(QueryError::Status(status)),
    }
}
