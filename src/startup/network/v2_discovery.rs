//! Cluster discovery through a token on a v2 server, using etcd's protocol.
//!
//! The token is a directory on the server, whose key `_config/size` holds the cluster size. Each
//! member registers by creating a key named after its ID. The first `size` members, ordered by
//! `createdIndex`, form the cluster.

use std::time::Duration;

use callboard_common::http1::{FetchError, HttpClient, HttpError, Upload};
use hyper::Method;
use serde::Deserialize;
use tokio::time::sleep;

use super::error::BootstrapError;
use crate::{tls::Dialer, types::MemberId};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to watch before rereading the directory, since a watch cannot detect a dead connection.
const WATCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The initial and maximum delay before a failed request is retried.
pub(super) const RETRY_DELAY_MIN: Duration = Duration::from_millis(500);
pub(super) const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// A discovery token on a v2 server.
pub(super) struct Token {
    url: String,
    client: HttpClient,
}

/// The body of a v2 response.
#[derive(Deserialize)]
struct KeysResponse {
    node: Node,
}

#[derive(Deserialize)]
struct Node {
    #[serde(default)]
    key: String,
    #[serde(default)]
    value: String,
    #[serde(rename = "createdIndex", default)]
    created_index: u64,
    #[serde(default)]
    nodes: Vec<Node>,
}

/// The contents of the token's directory.
struct Registrations {
    /// The first `size` entries, oldest first, as the last key segment and the value.
    entries: Vec<(String, String)>,
    /// The size of the cluster.
    size: usize,
    /// The server's index at the time of reading. A watch for changes starts after it.
    index: u64,
}

impl Token {
    pub(super) fn new(url: &str, proxy: Option<String>) -> Token {
        let client =
            HttpClient::new(Dialer::with_system_roots(), CONNECT_TIMEOUT).with_proxy(proxy);
        Token { url: url.trim_end_matches('/').to_owned(), client }
    }

    /// Registers this member and waits until all members have registered. Returns their values in
    /// registration order. With `may_rejoin`, this member may be part of a complete cluster already.
    pub(super) async fn join(
        &self,
        own: MemberId,
        entry: &str,
        may_rejoin: bool,
    ) -> Result<Vec<String>, BootstrapError> {
        let own_key = format!("{own:x}");
        let registered = self.check_not_full(&own_key, self.list().await?)?;
        if !may_rejoin || registered.entries.len() < registered.size {
            self.register(own, entry).await?;
        }
        self.wait_until_complete(Some(&own_key)).await
    }

    /// Waits until all members have registered, and returns their values in registration order. Fails
    /// if there is an `own_key` that is not among them.
    pub(super) async fn wait_until_complete(
        &self,
        own_key: Option<&str>,
    ) -> Result<Vec<String>, BootstrapError> {
        loop {
            let mut registrations = self.list().await?;
            if let Some(own_key) = own_key {
                registrations = self.check_not_full(own_key, registrations)?;
            }
            if registrations.entries.len() >= registrations.size {
                return Ok(registrations.entries.into_iter().map(|(_, value)| value).collect());
            }
            tracing::info!(
                found = registrations.entries.len(),
                needed = registrations.size,
                "waiting for other members to register with the discovery service"
            );
            self.wait_for_change(registrations.index).await;
        }
    }

    /// Fails if the cluster is full and does not include this member.
    fn check_not_full(
        &self,
        own_key: &str,
        registrations: Registrations,
    ) -> Result<Registrations, BootstrapError> {
        let is_complete = registrations.entries.len() >= registrations.size;
        if is_complete && !registrations.entries.iter().any(|(key, _)| key == own_key) {
            let entries = registrations.entries.into_iter().map(|(_, value)| value).collect();
            return Err(BootstrapError::Full { token: self.url.clone(), entries });
        }
        Ok(registrations)
    }

    async fn list(&self) -> Result<Registrations, BootstrapError> {
        let size_error = |reason| BootstrapError::Size { token: self.url.clone(), reason };
        let (status, _, body) = self.get(&format!("{}/_config/size", self.url)).await?;
        let number = match status {
            404 => return Err(size_error("no cluster size is set")),
            _ => self.read(status, &body)?.node.value,
        };
        let size = match number.trim().parse::<usize>() {
            Ok(0) | Err(_) => return Err(size_error("the cluster size is not a positive number")),
            Ok(number) => number,
        };
        let (status, index, body) = self.get(&format!("{}?quorum=true", self.url)).await?;
        let entries = self.entries(status, &body, size)?;
        Ok(Registrations { entries, size, index })
    }

    /// Creates this member's key. An existing key means that the member registered during an
    /// earlier startup, which is an error. The exception is a retried request that finds its own
    /// value: then only the first response was lost.
    async fn register(&self, own: MemberId, entry: &str) -> Result<(), BootstrapError> {
        let url = format!("{}/{own:x}?prevExist=false", self.url);
        let form: String =
            form_urlencoded::Serializer::new(String::new()).append_pair("value", entry).finish();
        let content_type = "application/x-www-form-urlencoded";
        let upload = Upload { method: Method::PUT, content_type, body: form.into() };
        let mut delay = RETRY_DELAY_MIN;
        let mut is_first = true;
        loop {
            match self.client.fetch(&url, "", Some(upload.clone()), REQUEST_TIMEOUT).await {
                Ok(response) if response.status().is_success() => return Ok(()),
                Ok(response) if response.status().as_u16() == 412 => {
                    if is_first || !self.has_entry(own, entry).await? {
                        return Err(BootstrapError::Duplicate { token: self.url.clone(), id: own });
                    }
                    return Ok(());
                }
                Ok(response) if !response.status().is_server_error() => {
                    return Err(self.rejected(response.status().as_u16(), response.body()));
                }
                Ok(response) => {
                    self.log_retry(&format!("HTTP status {}", response.status().as_u16()));
                }
                Err(error) => self.log_retry(&self.temporary(error)?),
            }
            is_first = false;
            sleep(delay).await;
            delay = (delay * 2).min(RETRY_DELAY_MAX);
        }
    }

    async fn has_entry(&self, own: MemberId, entry: &str) -> Result<bool, BootstrapError> {
        let (status, _, body) = self.get(&format!("{}/{own:x}?quorum=true", self.url)).await?;
        Ok(status == 200 && self.read(status, &body)?.node.value == entry)
    }

    /// Waits for a change after `index`. May return early, since the caller rereads the directory
    /// anyway.
    async fn wait_for_change(&self, index: u64) {
        let after = index.saturating_add(1); // the server can send any number
        let url = format!("{}?recursive=true&wait=true&waitIndex={after}", self.url);
        let result = self.client.fetch(&url, "", None, WATCH_TIMEOUT).await;
        let has_changed = matches!(&result, Ok(response) if response.status().is_success());
        if !has_changed && !matches!(result, Err(FetchError { cause: HttpError::Timeout(_), .. })) {
            // The server failed, or its history no longer includes this index.
            sleep(RETRY_DELAY_MIN).await;
        }
    }

    /// Sends a `GET` request, retrying on connection errors and 5xx responses. Returns the status,
    /// index and body.
    async fn get(&self, url: &str) -> Result<(u16, u64, bytes::Bytes), BootstrapError> {
        let mut delay = RETRY_DELAY_MIN;
        loop {
            match self.client.fetch(url, "", None, REQUEST_TIMEOUT).await {
                Ok(response) if !response.status().is_server_error() => {
                    let index = response.headers().get("X-Etcd-Index");
                    let index = index.and_then(|index| index.to_str().ok()?.parse().ok());
                    let status = response.status().as_u16();
                    return Ok((status, index.unwrap_or(0), response.into_body()));
                }
                Ok(response) => {
                    self.log_retry(&format!("HTTP status {}", response.status().as_u16()));
                }
                Err(error) => self.log_retry(&self.temporary(error)?),
            }
            sleep(delay).await;
            delay = (delay * 2).min(RETRY_DELAY_MAX);
        }
    }

    /// Returns the message of a transient error. Fails if the error is not retryable.
    fn temporary(&self, error: FetchError) -> Result<String, BootstrapError> {
        match error.cause {
            HttpError::Url(_) => {
                Err(BootstrapError::Client { token: self.url.clone(), source: error })
            }
            _ => Ok(error.to_string()),
        }
    }

    fn log_retry(&self, trouble: &str) {
        tracing::warn!(token = self.url, trouble, "discovery request failed; retrying");
    }

    /// Parses the token's directory. Returns the last key segment and the value of the first `size`
    /// registered members, in order.
    pub(super) fn entries(
        &self,
        status: u16,
        body: &[u8],
        size: usize,
    ) -> Result<Vec<(String, String)>, BootstrapError> {
        let mut nodes = self.read(status, body)?.node.nodes;
        nodes.sort_by_key(|node| node.created_index);
        let entry = |node: Node| {
            let name = node.key.rsplit('/').next().unwrap_or_default().to_owned();
            (name != "_config").then_some((name, node.value))
        };
        Ok(nodes.into_iter().filter_map(entry).take(size).collect())
    }

    fn read(&self, status: u16, body: &[u8]) -> Result<KeysResponse, BootstrapError> {
        let response = if status == 200 { serde_json::from_slice(body).ok() } else { None };
        response.ok_or_else(|| self.rejected(status, body))
    }

    fn rejected(&self, status: u16, body: &[u8]) -> BootstrapError {
        let body = String::from_utf8_lossy(body).chars().take(200).collect::<String>();
        let body = body.split_whitespace().collect::<Vec<_>>().join(" ");
        BootstrapError::Rejected { token: self.url.clone(), status, body }
    }
}
