//! Queries the peer ports of other members during startup.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use callboard_common::http1::HttpClient;
use futures_util::{StreamExt as _, future::LocalBoxFuture, stream::FuturesUnordered};

use super::remote::QueryError;
use crate::{tls::Dialer, wire::timeouts::CONNECT_TIMEOUT};

/// Queries each peer independently, so that a slow or unreachable one delays nothing. `A` is what a
/// peer answers.
pub struct Poller<A> {
    pub(super) client: Rc<HttpClient>,
    /// The latest result for each peer URL.
    pub(super) results: BTreeMap<String, Result<A, QueryError>>,
    in_flight: BTreeSet<String>,
    queries: FuturesUnordered<LocalBoxFuture<'static, (String, Result<A, QueryError>)>>,
}

impl<A: 'static> Poller<A> {
    /// Creates a poller that connects with the peer certificates of `dialer`.
    pub fn new(dialer: Arc<Dialer>) -> Poller<A> {
        Poller {
            client: Rc::new(HttpClient::new(dialer, CONNECT_TIMEOUT)),
            results: BTreeMap::new(),
            in_flight: BTreeSet::new(),
            queries: FuturesUnordered::new(),
        }
    }

    /// Starts a query after `delay`. Returns false if the last one for this URL is still in flight.
    pub(super) fn send(
        &mut self,
        url: &str,
        delay: Duration,
        query: impl AsyncFnOnce(&HttpClient, &str) -> Result<A, QueryError> + 'static,
    ) -> bool {
        if !self.in_flight.insert(url.to_owned()) {
            return false;
        }
        self.results.entry(url.to_owned()).or_insert(Err(QueryError::Pending));
        let (client, url) = (Rc::clone(&self.client), url.to_owned());
        self.queries.push(Box::pin(async move {
            tokio::time::sleep(delay).await;
            let result = query(&client, &url).await;
            (url, result)
        }));
        true
    }

    /// Waits for the next result, stores it and returns its URL. `None` if no query is in flight.
    pub(super) async fn receive(&mut self) -> Option<String> {
        let (url, result) = self.queries.next().await?;
        self.in_flight.remove(&url);
        self.results.insert(url.clone(), result);
        Some(url)
    }

    /// Cancels the queries in flight.
    pub(super) fn cancel(&mut self) {
        self.in_flight.clear();
        self.queries.clear();
    }

    /// Describes the peers that have not answered.
    pub fn problems(&self) -> String {
        let problem = |(url, result): (&String, &Result<_, _>)| {
            result.as_ref().err().map(|problem| format!("{url}: {problem}"))
        };
        self.results.iter().filter_map(problem).collect::<Vec<_>>().join("; ")
    }
}
