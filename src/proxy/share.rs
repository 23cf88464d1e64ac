//! Coalesces identical client watches into a single upstream watch.
//!
//! Only single-event v2 watches (`wait=true`) are shared, and only if their path, parameters and
//! authorization match. Each client receives what it would receive without the proxy:
//!
//! - **Each client starts at its own index**: the `X-Etcd-Index` from an upstream request sent
//!   after the client's request arrived. A client that arrives while the watch is already open
//!   cannot simply join it, because an event that predates its request may be in flight. The proxy
//!   therefore opens the watch a second time for all clients that arrived in the meantime. They
//!   receive that response's head and start at its index, and the new connection is then closed.
//! - **An event is delivered to the clients that start before it.** It is the first event after the
//!   open watch's index, so these clients have not missed any. Clients that start at or after the
//!   event keep waiting. With `waitIndex`, all clients start at the same index and all receive the
//!   event.
//! - **A broken watch is reopened** on any endpoint, from the lowest index among its clients.
//!   Endpoints keep an event history, so no event is lost. If reopening fails, or the endpoint
//!   belongs to a different cluster, the client connections are aborted.
//!
//! Memory is bounded: each client waits for one event, all clients share its bytes, and a slow
//! client does not block the others.

use std::{
    collections::BTreeMap,
    future::Future,
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use hyper::{
    StatusCode, Uri,
    header::{AUTHORIZATION, HeaderMap},
};
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::Instant,
};

use super::{
    Proxy,
    director::client_number,
    forward::forward,
    headers,
    upstream::{BodyInterrupted, UpstreamRequest, UpstreamResponse},
};

/// Maximum event size.
const EVENT_BYTES_MAX: usize = 64 << 20;
/// Timeout for the head of a watch response. Endpoints send it immediately, before any event.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of consecutive times a watch is reopened after ending early without an event.
const REOPENED_MAX: u32 = 3;
/// A watch that has been open for this long has not ended early.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// Identifies a shared watch: the request target and the `Authorization` header.
type WatchKey = (String, Vec<u8>);

/// All shared watches, each with a channel for new clients.
#[derive(Default)]
pub struct SharedWatches(Mutex<BTreeMap<WatchKey, mpsc::UnboundedSender<JoinRequest>>>);

/// A client's request to join a watch. If the sender is dropped, the client must send its own
/// request to an endpoint.
type JoinRequest = oneshot::Sender<JoinedWatch>;

/// The watch of a client that has joined a shared watch.
#[derive(Debug)]
pub struct JoinedWatch {
    /// The headers of the client's response. Its status is 200.
    pub headers: HeaderMap,
    /// Receives the client's event.
    pub event: SharedEventReceiver,
}

/// Receives the event of a shared watch. Dropped when the client disconnects.
#[derive(Debug)]
pub struct SharedEventReceiver {
    event: oneshot::Receiver<Bytes>,
    _leave_guard: LeaveGuard,
}

impl SharedEventReceiver {
    /// Returns the event. Fails if the shared watch has ended without one.
    pub fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, BodyInterrupted>> {
        let event = Pin::new(&mut self.event).poll(cx);
        event.map_err(|_| BodyInterrupted("the shared watch has ended".to_owned()))
    }
}

/// When dropped, makes the shared watch remove the clients that have disconnected.
#[derive(Debug)]
struct LeaveGuard(Arc<Notify>);

impl Drop for LeaveGuard {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

/// The parsed request target of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchTarget {
    path: String,
    /// The parameters except `waitIndex`, sorted.
    parameters: Vec<String>,
    wait_index: Option<String>,
}

impl WatchTarget {
    /// Parses the target of a single-event watch. Returns `None` for any other request, or if the
    /// parameters are ambiguous.
    pub fn from_uri(target: &Uri) -> Option<WatchTarget> {
        let (path, query) = (target.path(), target.query()?);
        if !path.starts_with("/v2/keys") || query.contains([';', '%', '+']) {
            return None;
        }
        let (mut parameters, mut wait, mut wait_index) = (Vec::new(), false, None);
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            match name {
                "wait" if !wait && matches!(value, "true" | "1" | "t" | "T" | "TRUE" | "True") => {
                    wait = true;
                }
                "waitIndex" if wait_index.is_none() => wait_index = Some(value.to_owned()),
                "stream" if matches!(value, "false" | "0") => {}
                "wait" | "waitIndex" | "stream" => return None,
                _ => {}
            }
            if name != "waitIndex" {
                parameters.push(pair.to_owned());
            }
        }
        parameters.sort();
        // etcd uses the first occurrence of a repeated parameter, and sorting loses that order.
        let names: Vec<&str> =
            parameters.iter().filter_map(|pair| pair.split('=').next()).collect();
        if !wait || names.windows(2).any(|pair| pair[0] == pair[1]) {
            return None;
        }
        // In etcd 0 means the current index.
        let wait_index = wait_index.filter(|index| !index.is_empty() && index != "0");
        Some(WatchTarget { path: path.to_owned(), parameters, wait_index })
    }

    /// Builds the request target for a watch that starts at the clients' `waitIndex` if set, or
    /// otherwise after index `after`.
    fn to_uri(&self, after: Option<u64>) -> Option<Uri> {
        let mut target = format!("{}?{}", self.path, self.parameters.join("&"));
        let next = after.map(|index| (index + 1).to_string());
        if let Some(index) = self.wait_index.clone().or(next) {
            target = format!("{target}&waitIndex={index}");
        }
        target.parse().ok()
    }
}

/// Adds a client to the shared watch for its request, creating the watch if necessary. On `None`,
/// the client must send its own request to an endpoint.
pub async fn join(
    proxy: &Arc<Proxy>,
    target: WatchTarget,
    request: &UpstreamRequest,
) -> Option<JoinedWatch> {
    let (join_request, joined) = oneshot::channel();
    let authorization = request.headers.get(AUTHORIZATION).map(|it| it.as_bytes().to_vec());
    let key = (target.to_uri(None)?.to_string(), authorization.unwrap_or_default());
    {
        let mut watches = proxy.shared_watches.0.lock().unwrap_or_else(PoisonError::into_inner);
        let unsent = match watches.get(&key) {
            Some(sender) => sender.send(join_request).err().map(|error| error.0),
            None => Some(join_request),
        };
        if let Some(join_request) = unsent {
            let (sender, join_requests) = mpsc::unbounded_channel();
            _ = sender.send(join_request); // cannot fail: the receiver exists
            watches.insert(key.clone(), sender);
            let mut request = request.clone();
            request.headers.remove("x-forwarded-for"); // the watch serves several clients
            let watch = SharedWatch {
                proxy: Arc::clone(proxy),
                client: client_number(&key),
                key,
                target,
                request,
                join_requests,
                joining: Vec::new(),
                waiters: Vec::new(),
                client_left: Arc::new(Notify::new()),
                cluster: None,
                opened_at: 0,
                reopened: 0,
                reopened_at: Instant::now(),
            };
            tokio::spawn(watch.run());
        }
    }
    joined.await.ok()
}

/// A client waiting for an event after index `since`.
struct Waiter {
    since: u64,
    event: oneshot::Sender<Bytes>,
}

/// The body of an open watch: the event, or empty if the endpoint has ended the watch.
type EventFuture = Pin<Box<dyn Future<Output = Result<Bytes, BodyInterrupted>> + Send>>;
/// The request that opens a watch for joining clients.
type OpenFuture =
    Pin<Box<dyn Future<Output = (Option<UpstreamResponse>, Vec<JoinRequest>)> + Send>>;

/// An upstream watch and the clients that share it.
struct SharedWatch {
    proxy: Arc<Proxy>,
    key: WatchKey,
    /// Chooses the endpoint: see [`Director::candidates`](super::director::Director::candidates).
    client: u64,
    target: WatchTarget,
    /// The request of the first client. Its target is replaced for each use.
    request: UpstreamRequest,
    join_requests: mpsc::UnboundedReceiver<JoinRequest>,
    /// Clients that have arrived since the last request to open the watch was sent.
    joining: Vec<JoinRequest>,
    waiters: Vec<Waiter>,
    /// Notified when a client has disconnected.
    client_left: Arc<Notify>,
    /// The ID of the cluster that all indexes refer to.
    cluster: Option<Vec<u8>>,
    /// The open watch receives the first event after this index.
    opened_at: u64,
    /// Number of times in a row that the watch has ended early.
    reopened: u32,
    /// When the watch was last reopened, or else created.
    reopened_at: Instant,
}

impl SharedWatch {
    async fn run(mut self) {
        self.proxy.metrics.shared_watches.inc();
        let mut event: Option<EventFuture> = None;
        let mut opening: Option<OpenFuture> = None;
        while !self.is_finished(event.is_some() || opening.is_some()) {
            while let Ok(join_request) = self.join_requests.try_recv() {
                self.joining.push(join_request);
            }
            if opening.is_none() && !self.joining.is_empty() {
                opening = self.open_for_joining();
            }
            let client_left = Arc::clone(&self.client_left);
            tokio::select! {
                biased;
                () = client_left.notified() => {}
                result = wait_if_some(&mut event) => {
                    event = None;
                    self.deliver(result);
                    if !self.waiters.is_empty() {
                        event = self.reopen().await;
                    }
                }
                (response, batch) = wait_if_some(&mut opening) => {
                    opening = None;
                    let joined =
                        response.and_then(|response| Some((self.admit(&response, batch)?, response)));
                    match joined {
                        Some((since, response)) if event.is_none() => {
                            self.opened_at = since;
                            event = Some(Box::pin(response.body.read_all(EVENT_BYTES_MAX)));
                        }
                        // The response came from a lagging member, so these clients start before
                        // the open watch.
                        Some((since, _)) if since < self.opened_at => {
                            drop(event.take());
                            event = self.reopen().await;
                        }
                        _ => {} // the clients use the watch that was already open
                    }
                }
                Some(join_request) = self.join_requests.recv() => self.joining.push(join_request),
            }
            self.waiters.retain(|waiter| !waiter.event.is_closed());
            self.joining.retain(|join_request| !join_request.is_closed());
            if self.waiters.is_empty() {
                event = None; // closes the connection, so that the endpoint ends the watch
            }
        }
        self.proxy.metrics.shared_watches.dec();
    }

    /// Whether the watch has no clients. If so, unregisters it so that no further clients can join.
    fn is_finished(&mut self, is_busy: bool) -> bool {
        if is_busy || !self.joining.is_empty() {
            return false;
        }
        let mut watches =
            self.proxy.shared_watches.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_finished = self.join_requests.is_empty();
        if is_finished {
            watches.remove(&self.key);
        }
        is_finished
    }

    /// Builds the request for a watch: see [`WatchTarget::to_uri`].
    fn request_after(&self, after: Option<u64>) -> Option<UpstreamRequest> {
        Some(UpstreamRequest { target: self.target.to_uri(after)?, ..self.request.clone() })
    }

    /// Sends a request that opens the watch for all clients in `joining`.
    fn open_for_joining(&mut self) -> Option<OpenFuture> {
        let batch = std::mem::take(&mut self.joining);
        let request = self.request_after(None)?;
        let (proxy, client) = (Arc::clone(&self.proxy), self.client);
        Some(Box::pin(async move { (open(&proxy, &request, client).await, batch) }))
    }

    /// Adds joining clients to the waiters, and returns the index at which they start. If the
    /// response is not a watch, returns `None`, and the clients send their own requests.
    fn admit(&mut self, response: &UpstreamResponse, batch: Vec<JoinRequest>) -> Option<u64> {
        let headers = &response.head.headers;
        let index = headers::number(headers, "x-etcd-index");
        let since = index.filter(|_| response.head.status == StatusCode::OK)?;
        if self.waiters.is_empty() {
            self.cluster = None;
        }
        if !self.is_same_cluster(headers) {
            return None;
        }
        for join_request in batch {
            let (sender, receiver) = oneshot::channel();
            let event = SharedEventReceiver {
                event: receiver,
                _leave_guard: LeaveGuard(Arc::clone(&self.client_left)),
            };
            if join_request.send(JoinedWatch { headers: headers.clone(), event }).is_ok() {
                self.proxy.metrics.shared_clients.inc();
                self.waiters.push(Waiter { since, event: sender });
            }
        }
        Some(since)
    }

    fn is_same_cluster(&mut self, headers: &HeaderMap) -> bool {
        let id = headers.get("x-etcd-cluster-id").map_or(&[][..], |id| id.as_bytes());
        self.cluster.get_or_insert_with(|| id.to_vec()) == id
    }

    /// Sends an event to the clients that start before it. If the watch has ended without an event,
    /// all keep waiting.
    fn deliver(&mut self, event: Result<Bytes, BodyInterrupted>) {
        let Some(event) = event.ok().filter(|event| !event.is_empty()) else {
            let is_early = self.reopened_at.elapsed() < STABLE_AFTER;
            self.reopened = if is_early { self.reopened + 1 } else { 0 };
            return;
        };
        self.reopened = 0;
        let Some(index) = index_of(&event) else {
            return self.waiters.clear(); // not an event: aborts the client connections
        };
        let is_for_all = self.target.wait_index.is_some();
        for waiter in std::mem::take(&mut self.waiters) {
            if is_for_all || waiter.since < index {
                _ = waiter.event.send(event.clone()); // fails if the client has disconnected
            } else {
                self.waiters.push(waiter);
            }
        }
    }

    /// Reopens the watch from the lowest index among its clients. On failure, aborts the client
    /// connections.
    async fn reopen(&mut self) -> Option<EventFuture> {
        let after = self.waiters.iter().map(|waiter| waiter.since).min()?;
        let request = self.request_after(Some(after)).filter(|_| self.reopened <= REOPENED_MAX);
        let response = match request {
            Some(request) => open(&self.proxy, &request, self.client).await,
            None => None,
        };
        let is_watch = |response: &UpstreamResponse| response.head.status == StatusCode::OK;
        match response.filter(is_watch) {
            Some(response) if self.is_same_cluster(&response.head.headers) => {
                self.opened_at = after;
                self.reopened_at = Instant::now();
                Some(Box::pin(response.body.read_all(EVENT_BYTES_MAX)))
            }
            _ => {
                self.waiters.clear();
                None
            }
        }
    }
}

/// Opens a watch on an endpoint. Returns `None` on timeout, because an unresponsive endpoint must
/// not block all of the watch's clients.
async fn open(
    proxy: &Arc<Proxy>,
    request: &UpstreamRequest,
    client: u64,
) -> Option<UpstreamResponse> {
    tokio::time::timeout(HEAD_TIMEOUT, forward(proxy, request, client)).await.ok()?.ok()
}

/// Waits for the future, or forever if there is none. Cancel-safe: the future is not lost.
async fn wait_if_some<T>(future: &mut Option<Pin<Box<dyn Future<Output = T> + Send>>>) -> T {
    match future {
        Some(future) => future.as_mut().await,
        None => std::future::pending().await,
    }
}

/// Returns the index of an event. `None` if `event` is not one.
fn index_of(event: &[u8]) -> Option<u64> {
    #[derive(serde::Deserialize)]
    struct Event {
        node: Node,
        /// Set for the first of several events of a revision, whose node has an earlier index.
        revision: Option<u64>,
    }
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Node {
        modified_index: u64,
    }
    let event: Event = serde_json::from_slice(event).ok()?;
    Some(event.revision.unwrap_or(event.node.modified_index))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shared_target(target: &str) -> Option<String> {
        let target = WatchTarget::from_uri(&target.parse().unwrap())?;
        target.to_uri(None).map(|uri| uri.to_string())
    }

    #[test]
    fn only_long_polls_are_shared() {
        for (target, shared) in [
            ("/v2/keys/a?wait=true", Some("/v2/keys/a?wait=true")),
            ("/v2/keys/a?recursive=true&wait=true", Some("/v2/keys/a?recursive=true&wait=true")),
            ("/v2/keys/a?wait=true&recursive=true", Some("/v2/keys/a?recursive=true&wait=true")),
            ("/v2/keys/a?waitIndex=7&wait=1", Some("/v2/keys/a?wait=1&waitIndex=7")),
            ("/v2/keys/a?waitIndex=0&wait=1", Some("/v2/keys/a?wait=1")),
            ("/v2/keys/a%20b?wait=true", Some("/v2/keys/a%20b?wait=true")),
            ("/v2/keys/a?wait=true&stream=true", None),
            ("/v2/keys/a?wait=false", None),
            ("/v2/keys/a?wait=true&wait=false", None),
            ("/v2/keys/a?wait=true&waitIndex=1&waitIndex=2", None),
            ("/v2/keys/a?wait=true&recursive=true&recursive=false", None),
            ("/v2/keys/a?wait=tr%75e", None),
            ("/v2/keys/a", None),
            ("/v2/stats/self?wait=true", None),
        ] {
            assert_eq!(shared_target(target).as_deref(), shared, "{target}");
        }
    }

    #[test]
    fn watch_resumes_after_the_last_index() {
        for (target, after, expected) in [
            ("/v2/keys/a?wait=true", 9, "/v2/keys/a?wait=true&waitIndex=10"),
            ("/v2/keys/a?wait=true&waitIndex=3", 9, "/v2/keys/a?wait=true&waitIndex=3"),
        ] {
            let target = WatchTarget::from_uri(&target.parse().unwrap()).unwrap();
            assert_eq!(target.to_uri(Some(after)).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn the_index_of_an_event_is_read() {
        let event = br#"{"action":"set","node":{"key":"/a","value":"{}","modifiedIndex":12,"createdIndex":12},"prevNode":{"key":"/a","modifiedIndex":3,"createdIndex":3}}"#;
        assert_eq!(index_of(event), Some(12));
        assert_eq!(index_of(br#"{"node":{"modifiedIndex":11},"revision":12}"#), Some(12));
        assert_eq!(index_of(b"{}"), None);
        assert_eq!(index_of(b""), None);
    }
}
