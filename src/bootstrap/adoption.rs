//! Queries the peers of a member that is adopting etcd's data.

use std::{collections::BTreeMap, rc::Rc, sync::Arc, time::Duration};

use callboard_common::http1::HttpClient;
use futures_util::{StreamExt as _, future::LocalBoxFuture, stream::FuturesUnordered};
use hyper::StatusCode;

use super::remote::QueryError;
use crate::{
    admission::adoption::Peer,
    tls::Dialer,
    wire::{
        adoption::ADOPTION_PATH,
        report::{Busy, PeerReport, REPORT_PATH},
    },
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay between queries of one peer. Each step of an adoption costs about this much downtime.
const QUERY_DELAY: Duration = Duration::from_millis(50);
/// The delay after a peer has responded as etcd. It takes longer than this to switch.
const ETCD_QUERY_DELAY: Duration = Duration::from_millis(250);

/// The latest result for each peer URL: what the peer has reported, or why it has not.
type Results = BTreeMap<String, Result<Peer, String>>;
/// A peer URL, and its report or `None` if it runs etcd.
type Query = (String, Result<Option<Peer>, QueryError>);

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
            self.results.insert(url.to_owned(), Err("no response yet".to_owned()));
            self.query(url.to_owned(), Duration::ZERO);
        }
    }

    /// Returns the latest reports.
    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.results.values().flatten()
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
        let delay = if matches!(result, Ok(None)) { ETCD_QUERY_DELAY } else { QUERY_DELAY };
        let result = result.map_err(|error| error.to_string());
        let result = result.and_then(|peer| peer.ok_or_else(|| "it still runs etcd".to_owned()));
        self.results.insert(url.clone(), result);
        self.query(url, delay);
    }

    fn query(&self, url: String, delay: Duration) {
        let client = Rc::clone(&self.client);
        self.queries.push(Box::pin(async move {
            tokio::time::sleep(delay).await;
            let result = query(&client, &url).await;
            (url, result)
        }));
    }
}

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
