//! Cluster discovery through the JSON gateway of a v3 server, using the same keys as etcd 3.6.
//!
//! `/_etcd/registry/TOKEN/_config/size` holds the cluster size. Each member registers by creating
//! `/_etcd/registry/TOKEN/members/ID`. The first `size` members, ordered by create revision, form
//! the cluster.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD_PAD_INDIFFERENT as BASE64};
use callboard_common::http1::{HttpClient, Upload};
use hyper::Method;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::error::BootstrapError;
use super::v2_discovery::{RETRY_DELAY_MAX, RETRY_DELAY_MIN};
use crate::config::Url;
use crate::types::MemberId;

/// A discovery token on a v3 server.
pub(super) struct Token {
    client: HttpClient,
    request_timeout: Duration,
    endpoints: Vec<String>,
    name: String,
}

impl Token {
    pub(super) fn new(
        client: HttpClient,
        request_timeout: Duration,
        endpoints: &[Url],
        token: &str,
    ) -> Token {
        let endpoints = endpoints.iter().map(|url| url.as_str().to_owned()).collect();
        Token { client, request_timeout, endpoints, name: token.to_owned() }
    }

    fn key(&self, rest: &str) -> String {
        format!("/_etcd/registry/{}/{rest}", self.name)
    }

    /// Registers this member and waits until all members have registered. Returns their entries in
    /// registration order.
    pub(super) async fn join(
        &self,
        member_id: MemberId,
        entry: &str,
    ) -> Result<Vec<String>, BootstrapError> {
        let size = self.size().await?;
        let own_key = self.key(&format!("members/{member_id:x}"));
        self.list(size, Some(&own_key)).await?;
        self.register(member_id, &own_key, entry).await?;
        self.wait_until_complete(size, Some(&own_key)).await
    }

    /// Waits until `size` members have registered, and returns their entries in registration order.
    pub(super) async fn wait_until_complete(
        &self,
        size: usize,
        own_key: Option<&str>,
    ) -> Result<Vec<String>, BootstrapError> {
        let mut logged = usize::MAX;
        loop {
            let entries = self.list(size, own_key).await?;
            if entries.len() >= size {
                return Ok(entries);
            }
            if entries.len() != logged {
                logged = entries.len();
                tracing::info!(
                    found = logged,
                    needed = size,
                    "waiting for other members to register with the discovery service"
                );
            }
            sleep(RETRY_DELAY_MIN).await;
        }
    }

    pub(super) async fn size(&self) -> Result<usize, BootstrapError> {
        let size_error = |reason| BootstrapError::Size { token: self.name.clone(), reason };
        let key = BASE64.encode(self.key("_config/size"));
        let response = self.post("/v3/kv/range", &json!({ "key": key })).await?;
        let Some(value) = response["kvs"].get(0).map(|kv| text(&kv["value"])) else {
            return Err(size_error("no cluster size is set"));
        };
        match value.trim().parse() {
            Ok(0) | Err(_) => Err(size_error("the cluster size is not a positive number")),
            Ok(size) => Ok(size),
        }
    }

    /// Returns the entries of the first `size` registered members. Fails if the cluster is full and
    /// there is an `own_key` that is not among them.
    async fn list(
        &self,
        size: usize,
        own_key: Option<&str>,
    ) -> Result<Vec<String>, BootstrapError> {
        let (from, to) = (self.key("members/"), self.key("members0")); // '0' follows '/' in ASCII
        let range = json!({ "key": BASE64.encode(from), "range_end": BASE64.encode(to) });
        let response = self.post("/v3/kv/range", &range).await?;
        let entries = entries(&response, size);
        let has_own = own_key.is_none_or(|own| entries.iter().any(|(_, key, _)| key == own));
        let entries: Vec<String> = entries.into_iter().map(|(_, _, value)| value).collect();
        if entries.len() >= size && !has_own {
            return Err(BootstrapError::Full { token: self.name.clone(), entries });
        }
        Ok(entries)
    }

    /// Creates this member's key. An existing key with the same value is not an error: either a
    /// response was lost, or an earlier startup was aborted. Whether the member has lost its data
    /// is checked later, against the other members.
    async fn register(
        &self,
        member_id: MemberId,
        own_key: &str,
        entry: &str,
    ) -> Result<(), BootstrapError> {
        let (key, value) = (BASE64.encode(own_key), BASE64.encode(entry));
        let create = json!({
            "compare": [{ "key": key, "target": "CREATE", "result": "EQUAL", "create_revision": "0" }],
            "success": [{ "request_put": { "key": key, "value": value } }],
            "failure": [{ "request_range": { "key": key } }],
        });
        let response = self.post("/v3/kv/txn", &create).await?;
        let existing = &response["responses"][0]["response_range"]["kvs"][0]["value"];
        if response["succeeded"].as_bool() == Some(true) || text(existing) == entry {
            return Ok(());
        }
        Err(BootstrapError::Duplicate { token: self.name.clone(), id: member_id })
    }

    /// Tries each endpoint in turn, with backoff, until one succeeds. Fails only on a 4xx response.
    async fn post(&self, path: &str, request: &Value) -> Result<Value, BootstrapError> {
        let mut delay = RETRY_DELAY_MIN;
        loop {
            for endpoint in &self.endpoints {
                let body = request.to_string().into();
                let upload =
                    Upload { method: Method::POST, content_type: "application/json", body };
                let result =
                    self.client.fetch(endpoint, path, Some(upload), self.request_timeout).await;
                let trouble = match result {
                    Ok(response) if response.status().is_success() => {
                        match serde_json::from_slice(response.body()) {
                            Ok(value) => return Ok(value),
                            Err(error) => error.to_string(),
                        }
                    }
                    Ok(response) if response.status().is_client_error() => {
                        let body = String::from_utf8_lossy(response.body());
                        let body = body.split_whitespace().collect::<Vec<_>>().join(" ");
                        return Err(BootstrapError::Rejected {
                            token: self.name.clone(),
                            status: response.status().as_u16(),
                            body: body.chars().take(200).collect(),
                        });
                    }
                    Ok(response) => format!("HTTP status {}", response.status().as_u16()),
                    Err(error) => error.to_string(),
                };
                tracing::warn!(endpoint, trouble, "discovery request failed; retrying");
            }
            sleep(delay).await;
            delay = (delay * 2).min(RETRY_DELAY_MAX);
        }
    }
}

/// Returns the create revision, key and value of the first `size` registered members, in order.
pub(super) fn entries(response: &Value, size: usize) -> Vec<(u64, String, String)> {
    let mut entries = Vec::new();
    for kv in response["kvs"].as_array().into_iter().flatten() {
        entries.push((number(&kv["create_revision"]), text(&kv["key"]), text(&kv["value"])));
    }
    entries.sort();
    entries.truncate(size);
    entries
}

/// Decodes a base64 field of a gateway response. Returns an empty string if it is invalid.
fn text(value: &Value) -> String {
    let bytes = BASE64.decode(value.as_str().unwrap_or_default()).unwrap_or_default();
    String::from_utf8(bytes).unwrap_or_default()
}

/// Parses a 64-bit integer, which the gateway encodes as a string. Returns 0 if it is invalid.
fn number(value: &Value) -> u64 {
    value.as_u64().or_else(|| value.as_str()?.parse().ok()).unwrap_or(0)
}
