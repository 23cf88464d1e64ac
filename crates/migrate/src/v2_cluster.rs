//! Sends v2 API requests to one of the two clusters.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    time::{Duration, Instant},
};

use callboard_client::{
    error::CommandError,
    rpc::http_client,
    v2::{
        client::{Action, Client, ClientError, Endpoint},
        node::{self, Node, Response},
        url::encode_form,
    },
};
use callboard_common::percent::encode_path;
use http::{Method, StatusCode};
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use crate::cluster;

/// A hidden key in which `migrate-v2` records its phase and position. Writing it also advances the
/// index.
pub const MARKER: &str = "/_callboard_migration";

/// The server has no v2 API. This is not one of etcd's codes.
pub const NO_API: i64 = -1;
/// The path does not exist.
pub const KEY_NOT_FOUND: i64 = 100;
/// The path is a directory.
pub const NOT_FILE: i64 = 102;
/// A parent of the path is a file.
pub const NOT_DIR: i64 = 104;
/// The path exists.
pub const NODE_EXISTS: i64 = 105;
/// The index has been cleared from the history.
pub const INDEX_CLEARED: i64 = 401;

/// The request timeout, long enough for a large tree.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout for the read that checks whether a member is responsive.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a change from the history may take before its absence is confirmed.
pub const HISTORY_WAIT: Duration = Duration::from_millis(100);
/// How long a responsive member may take to report a change that is already in its history.
const CONFIRMATION_TIME: Duration = Duration::from_secs(1);
/// The number of changes that etcd keeps for watches.
pub const HISTORY_LEN: u64 = 1000;
/// A key that never exists, and is therefore cheap to read.
const ABSENT_KEY: &str = "/_callboard_migration_absent";

/// A v2 client for one of the two clusters, which tracks that cluster's index and ID.
pub struct V2Cluster {
    client: Client,
    /// A client without a login. There is none with a client certificate, which may count as one.
    anonymous: Option<Client>,
    /// The endpoints, for messages.
    pub name: String,
    /// The highest index seen in a response.
    pub index: Cell<u64>,
    /// The cluster ID from the first response.
    id: RefCell<String>,
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum V2Error {
    /// The server rejected the request with an etcd error code. Nothing changed.
    #[error("{message}")]
    Rejected {
        /// The code; 0 if there is none.
        code: i64,
        /// The error text, prefixed with the cluster's endpoints.
        message: String,
    },
    /// No member responded in time. The change may have been applied.
    #[error("{0}")]
    NoResponse(String),
    /// The endpoints lead to another cluster than before, or to one that has lost changes.
    #[error("{0}; check which cluster has the right data before you run the command again")]
    Replaced(String),
    /// The key at this path was not written, because its copy would be public.
    #[error(
        "{0} requires a login, but anyone could read it in etcd's v2 store, so it is not copied"
    )]
    Protected(String),
    /// Part of the source's data cannot be copied, for this reason.
    #[error("{0}")]
    Incomplete(String),
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ErrorBody {
    error_code: i64,
    message: String,
    cause: String,
    index: u64,
}

impl V2Error {
    /// Returns whether the server rejected the request with one of these codes.
    pub fn is(&self, codes: &[i64]) -> bool {
        matches!(self, V2Error::Rejected { code, .. } if codes.contains(code))
    }
}

impl From<V2Error> for CommandError {
    fn from(error: V2Error) -> CommandError {
        match error {
            V2Error::Rejected { message, .. } => CommandError::failure(message),
            V2Error::Replaced(_) => CommandError::failure(error.to_string()),
            V2Error::Protected(_) => CommandError::failure(error.to_string())
    .with_hint("enable etcd's v2 authentication, and revoke its role guest's access to the key")
    .with_hint("or, if the key is public, let the role guest read it in the new cluster")
    .with_hint("with a client certificate, log in as root, who can read these permissions"),
            V2Error::NoResponse(message) => CommandError::unreachable(message),
            V2Error::Incomplete(reason) => CommandError::failure(reason)
                .with_hint("--allow-incomplete continues with a warning"),
        }
    }
}

impl V2Cluster {
    /// Creates a client with the endpoints and the credentials of a v3 client.
    pub fn new(cluster: &cluster::V3Cluster<'_>) -> Result<V2Cluster, CommandError> {
        let (settings, name) = (cluster.settings(), cluster.name());
        let credentials = cluster.client().credentials().cloned();
        let endpoints: Option<Vec<Endpoint>> =
            cluster.client().endpoints().iter().map(|url| Endpoint::parse(url.trim())).collect();
        let endpoints = endpoints.ok_or_else(|| {
            CommandError::arguments(format!(
                "{name:?} contains an endpoint that is not a URL or host:port"
            ))
        })?;
        let user = credentials.map(|credentials| (credentials.name, credentials.password));
        let connect = |user| {
            let http = http_client::from_settings(settings);
            http.map(|http| Client::new(http, endpoints.clone(), user, None, settings.debug))
        };
        let anonymous = settings.cert.is_none().then(|| connect(None)).transpose()?;
        Ok(V2Cluster {
            client: connect(user)?,
            anonymous,
            name,
            index: Cell::new(0),
            id: RefCell::default(),
        })
    }

    /// Returns the cluster ID, which is empty before the first response.
    pub fn id(&self) -> String {
        self.id.borrow().clone()
    }

    /// Returns a path with everything visible below it. `None` if it does not exist.
    pub async fn get(&self, path: &str) -> Result<Option<Response>, V2Error> {
        let mut action = Action::new(Method::GET, keys_path(path));
        "quorum=true&recursive=true".clone_into(&mut action.query);
        match self.send(&action, REQUEST_TIMEOUT).await {
            Err(error) if error.is(&[KEY_NOT_FOUND]) => Ok(None),
            response => response.map(Some),
        }
    }

    /// Makes a quorum read, which proves that the member is responsive and up to date.
    pub async fn check_health(&self) -> Result<(), V2Error> {
        let mut action = Action::new(Method::GET, keys_path(ABSENT_KEY));
        "quorum=true".clone_into(&mut action.query);
        match self.send(&action, HEALTH_TIMEOUT).await {
            Err(error) if !error.is(&[KEY_NOT_FOUND]) => Err(error),
            _ => Ok(()),
        }
    }

    /// Waits for the first change from `index` on. Returns `None` if there is none within `wait`.
    ///
    /// A watch is also silent if the member has stalled, lags behind or lost the connection. So
    /// silence counts only if the member then serves a quorum read, and a second watch is silent
    /// too.
    pub async fn next_change(
        &self,
        index: u64,
        wait: Duration,
    ) -> Result<Option<Response>, V2Error> {
        self.next_change_of("/", index, wait).await
    }

    async fn next_change_of(
        &self,
        path: &str,
        index: u64,
        wait: Duration,
    ) -> Result<Option<Response>, V2Error> {
        let confirm_silence = async {
            sleep(wait).await;
            self.check_health().await?;
            match timeout(CONFIRMATION_TIME, self.watch(path, index)).await {
                Ok(change) => change.map(Some),
                Err(_) => self.check_health().await.map(|()| None),
            }
        };
        tokio::select! {
            biased;
            change = self.watch(path, index) => change.map(Some),
            change = confirm_silence => change,
        }
    }

    /// Returns whether the history, which ends at the last known index, shows a key with this value.
    pub async fn has_written(&self, path: &str, value: &[u8]) -> Result<bool, V2Error> {
        let last = self.index.get();
        let mut index = last.saturating_sub(HISTORY_LEN) + 1;
        let is_match = |node: &Node| node.key == path && node.value.as_bytes() == value;
        while index <= last {
            match self.next_change_of(path, index, HISTORY_WAIT).await {
                // The put itself may be older than the history.
                Ok(Some(change)) if change.prev_node.as_ref().is_some_and(is_match) => {
                    return Ok(true);
                }
                Ok(Some(change)) if is_match(&change.node) => return Ok(true),
                Ok(Some(change)) => index = change.node.modified_index.max(index) + 1,
                // Later changes have displaced the oldest ones.
                Err(error) if error.is(&[INDEX_CLEARED]) => index += HISTORY_LEN / 10,
                Ok(None) | Err(V2Error::Rejected { .. }) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    async fn watch(&self, path: &str, index: u64) -> Result<Response, V2Error> {
        let mut action = Action::new(Method::GET, keys_path(path));
        // With `nextEvent`, Callboard reveals a revision of several changes, whatever its options.
        action.query = format!("recursive=true&wait=true&waitIndex={index}&nextEvent=0");
        action.is_watch = true;
        let response = self.send(&action, REQUEST_TIMEOUT).await?;
        if response.action.is_empty() {
            // A member that is shutting down ends the response without a change.
            return Err(V2Error::NoResponse(format!("{} closed the watch", self.name)));
        }
        Ok(response)
    }

    /// Returns whether v2 authentication is enabled, or `None` if that cannot be read.
    pub async fn auth_status(&self) -> Option<bool> {
        match self.get_json("/v2/auth/enable").await {
            Some(json) => json["enabled"].as_bool(),
            None => self.check_health().await.is_err_and(|it| it.is(&[NO_API])).then_some(false),
        }
    }

    /// Returns whether a path, or everything below it, can be read without a login. `None` if that
    /// cannot be tried.
    pub async fn is_public(&self, path: &str) -> Result<Option<bool>, V2Error> {
        let Some(client) = &self.anonymous else { return Ok(None) };
        for path in [&format!("{path}{ABSENT_KEY}"), path] {
            let action = Action::new(Method::GET, keys_path(path));
            let response = client.send(&action, Some(Instant::now() + HEALTH_TIMEOUT)).await;
            let response = response.map_err(|error| {
                client.leave_endpoint();
                V2Error::NoResponse(format!("{}: {error}", self.name))
            })?;
            let body: ErrorBody = serde_json::from_slice(response.body()).unwrap_or_default();
            let status = response.status();
            if status.is_success() || matches!(body.error_code, KEY_NOT_FOUND | NOT_DIR) {
                return Ok(Some(true));
            } else if status != StatusCode::UNAUTHORIZED {
                return Ok(None);
            }
        }
        Ok(Some(false))
    }

    /// Returns the kind and the name of each v2 user and role, or `None` if they cannot be read.
    pub async fn account_names(&self) -> Option<BTreeSet<(&'static str, String)>> {
        let mut names = BTreeSet::new();
        for kind in ["user", "role"] {
            let json = self.get_json(&format!("/v2/auth/{kind}s")).await?;
            // etcd 2.1 and 2.2 list only the names.
            let listed = json[format!("{kind}s")].as_array().into_iter().flatten();
            let listed = listed.filter_map(|it| it.as_str().or(it[kind].as_str()));
            names.extend(listed.map(|name| (kind, name.to_owned())));
        }
        Some(names)
    }

    /// Returns the roles of a v2 user, or the permissions of a v2 role.
    pub async fn grants(&self, kind: &str, name: &str) -> Option<BTreeSet<(&'static str, String)>> {
        let path = format!("/v2/auth/{kind}s/{}", encode_path(name.as_bytes()));
        let (json, mut grants) = (self.get_json(&path).await?, BTreeSet::new());
        for list in ["/roles", "/permissions/kv/read", "/permissions/kv/write"] {
            let items = json.pointer(list).and_then(|it| it.as_array()).into_iter().flatten();
            let names = items.filter_map(|it| it.as_str().or(it["role"].as_str()));
            grants.extend(names.map(|name| (list, name.to_owned())));
        }
        Some(grants)
    }

    async fn get_json(&self, path: &str) -> Option<serde_json::Value> {
        let (action, deadline) = (Action::new(Method::GET, path), Instant::now() + HEALTH_TIMEOUT);
        let response = self.client.send(&action, Some(deadline)).await.ok()?;
        serde_json::from_slice(response.body()).ok().filter(|_| response.status().is_success())
    }

    /// Writes a node.
    pub async fn put(&self, path: &str, form: &[(&str, &[u8])]) -> Result<Response, V2Error> {
        let body = Some(("application/x-www-form-urlencoded", encode_form(form)));
        let action = Action { body, ..Action::new(Method::PUT, keys_path(path)) };
        self.send(&action, REQUEST_TIMEOUT).await
    }

    /// Deletes a node with everything below it.
    pub async fn delete(&self, path: &str) -> Result<Response, V2Error> {
        let mut action = Action::new(Method::DELETE, keys_path(path));
        "recursive=true".clone_into(&mut action.query);
        self.send(&action, REQUEST_TIMEOUT).await
    }

    async fn send(&self, action: &Action, limit: Duration) -> Result<Response, V2Error> {
        // Only a watch can be served by a member that lags behind.
        let index_min = if action.is_watch { 0 } else { self.index.get() };
        let response = self.client.send(action, Some(Instant::now() + limit)).await;
        if matches!(response, Err(ClientError::Deadline)) {
            self.client.leave_endpoint();
        }
        let no_response =
            |error: ClientError| V2Error::NoResponse(format!("{}: {error}", self.name));
        let response = response.map_err(no_response)?;
        if let Some(id) = response.headers().get("x-etcd-cluster-id") {
            self.check_id(&String::from_utf8_lossy(id.as_bytes()))?;
        }
        if !response.status().is_success() {
            let body: ErrorBody = serde_json::from_slice(response.body()).unwrap_or_default();
            self.note_index(
                body.index,
                if body.error_code == KEY_NOT_FOUND { index_min } else { 0 },
            )?;
            return Err(self.rejection(response.status(), body));
        }
        if action.is_watch && response.body().is_empty() {
            return Ok(Response::default());
        }
        let is_partial = action.is_watch && has_next_event(response.body());
        let response = node::read_response(&response).map_err(no_response)?;
        self.note_index(response.index.max(response.node.modified_index), index_min)?;
        if is_partial {
            let message = format!("{}: several keys have changed at one index", self.name);
            return Err(V2Error::Rejected { code: INDEX_CLEARED, message });
        }
        Ok(response)
    }

    fn check_id(&self, id: &str) -> Result<(), V2Error> {
        let mut known = self.id.borrow_mut();
        if known.is_empty() {
            known.push_str(id);
        } else if *known != id {
            return Err(V2Error::Replaced(format!(
                "{} is no longer the cluster {known}",
                self.name
            )));
        }
        Ok(())
    }

    /// Records the index of a response. A cluster that loses its data keeps its ID, so only an
    /// index below `index_min` reveals that.
    fn note_index(&self, index: u64, index_min: u64) -> Result<(), V2Error> {
        if index < index_min {
            let message = format!("the index of {} fell from {index_min} to {index}", self.name);
            return Err(V2Error::Replaced(message));
        }
        self.index.update(|known| known.max(index));
        Ok(())
    }

    fn rejection(&self, status: StatusCode, body: ErrorBody) -> V2Error {
        let ErrorBody { error_code: code, message, cause, .. } = body;
        let code = if code == 0 && status == StatusCode::NOT_FOUND { NO_API } else { code };
        let message = match (&message[..], &cause[..]) {
            ("", _) => format!("{}: {status}: is the v2 API enabled?", self.name),
            (message, "") => format!("{}: {message}", self.name),
            (message, cause) => format!("{}: {message} ({cause})", self.name),
        };
        V2Error::Rejected { code, message }
    }
}

/// Returns whether a watch response has only the first of the changes at its index.
fn has_next_event(body: &[u8]) -> bool {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Event {
        next_event: Option<u64>,
    }
    serde_json::from_slice(body).is_ok_and(|event: Event| event.next_event.is_some())
}

fn keys_path(path: &str) -> String {
    format!("/v2/keys{}", encode_path(path.as_bytes()))
}

/// Returns the seconds until a node expires, at least 1. `None` if it does not expire.
pub fn seconds_left(node: &Node) -> Option<i64> {
    let expiration: jiff::Timestamp = node.expiration.as_ref()?.parse().ok()?;
    let left = expiration.duration_since(jiff::Timestamp::now());
    Some((left.as_secs() + i64::from(left.subsec_nanos() > 0)).max(1))
}
