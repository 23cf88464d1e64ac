//! Sends the requests of a member that is asking the leader to replace it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_common::http1::{HttpClient, Upload};
use futures_util::future::join_all;
use hyper::{Method, StatusCode};

use super::remote::QueryError;
use crate::admission::rejoin::{Rejoin, Reply};
use crate::tls::Dialer;
use crate::wire::rejoin::REJOIN_PATH;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The leader carries on with a request that times out, and the next one reports the outcome.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends rejoin requests to the peers.
pub struct RejoinClient {
    client: HttpClient,
    /// The problem that was last logged for each URL.
    problems: BTreeMap<String, String>,
}

impl RejoinClient {
    /// Creates a client that connects with the peer certificates of `dialer`.
    pub fn new(dialer: Arc<Dialer>) -> RejoinClient {
        let client = HttpClient::new(dialer, CONNECT_TIMEOUT);
        RejoinClient { client, problems: BTreeMap::new() }
    }

    /// Sends the current request to all peers concurrently, and returns the replies.
    pub async fn send(&mut self, rejoin: &Rejoin) -> Vec<Reply> {
        let body = serde_json::to_vec(rejoin.request()).expect("plain data is encoded into memory");
        let urls = rejoin.peer_urls();
        let results = join_all(urls.iter().map(|url| self.send_to(url, body.clone()))).await;
        let mut replies = Vec::new();
        for (url, result) in urls.iter().zip(results) {
            match result {
                Ok(reply) => replies.push(reply),
                Err(error) => {
                    let reason = error.to_string();
                    if self.problems.insert(url.clone(), reason.clone()).as_ref() != Some(&reason) {
                        tracing::warn!(url, reason, "automatic rejoin: a peer is unavailable");
                    }
                }
            }
        }
        replies
    }

    async fn send_to(&self, url: &str, body: Vec<u8>) -> Result<Reply, QueryError> {
        let upload =
            Upload { method: Method::POST, content_type: "application/json", body: body.into() };
        let response = self.client.fetch(url, REJOIN_PATH, Some(upload), REQUEST_TIMEOUT).await?;
        match response.status() {
            StatusCode::OK => Ok(Reply::Response(serde_json::from_slice(response.body())?)),
            StatusCode::NOT_FOUND => Ok(Reply::Unsupported),
            status => Err(QueryError::Status(status)),
        }
    }
}
