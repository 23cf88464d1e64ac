//! A watch that resumes after a connection failure or a proxy's idle timeout, on another endpoint
//! if necessary, without losing or duplicating events.

use std::{mem, time::Duration};

use callboard_client::{
    context::Context,
    rpc::{
        RpcError,
        api::{
            etcdserverpb::{
                RangeRequest, ResponseHeader, StatusRequest, WatchCreateRequest,
                WatchProgressRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
            },
            mvccpb::Event,
        },
        client::Client,
        server_error::ServerErrorKind,
    },
};
use callboard_common::endpoint_failure::EndpointFailure;
use futures_util::{FutureExt as _, future::LocalBoxFuture};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

/// How long to wait after all endpoints failed. Doubles up to `RETRY_DELAY_MAX`.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// How often an idle watch requests its progress. The response keeps proxies from timing out, and
/// lets the watch resume at a recent revision rather than one that has been compacted.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// A stream that breaks sooner than this did not run into an idle timeout.
const IDLE_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// The watch ID in responses to progress requests.
const ANY_WATCH: i64 = -1;

/// Watches a key range. Reports disconnection and resumption on standard error.
pub struct Watcher<'a> {
    context: &'a Context,
    client: &'a Client,
    /// Its revision is the first one whose events have not been received, or 0 until the watch is
    /// created.
    request: WatchCreateRequest,
    wants_progress: bool,
    /// Send a progress request as soon as there is a connection.
    is_progress_due: bool,
    /// The number of the caller's progress requests that have not been answered.
    progress_requests: usize,
    /// End the watch if the member loses its leader, instead of failing over to another member.
    pub needs_leader: bool,
    /// Do not report connection failures, because another watch does.
    pub is_quiet: bool,
    state: State<'a>,
    /// Whether a server has accepted the watch before.
    is_created: bool,
    /// The number of failures since the watch last worked.
    failures: usize,
    /// The header of the latest response.
    header: Option<ResponseHeader>,
}

/// The result of [`Watcher::next_update`].
pub enum WatchUpdate {
    /// A response; see [`Watcher::next`].
    Response(WatchResponse),
    /// The watch has connected after an interruption, or to a member that is behind its revision.
    /// The cluster may have been restored, in which case the watch would miss changes.
    Reconnected {
        /// The header of the last response before the interruption, if there was one.
        before: Option<ResponseHeader>,
        /// The header of the first response since.
        now: ResponseHeader,
    },
}

/// An error and the endpoint that caused it.
type Failure = (String, RpcError);

enum State<'a> {
    /// The future is stored so that a caller that keeps canceling does not restart it.
    Connecting(LocalBoxFuture<'a, Result<WatchStream, Failure>>),
    Connected(Box<WatchStream>),
    Disconnected,
}

struct WatchStream {
    endpoint: String,
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
    opened: Instant,
    /// Whether the member serves its own copy. The watch then still counts as interrupted.
    is_stale: bool,
    next_heartbeat: Instant,
    /// Whether a progress response follows all earlier events. `None` until the first heartbeat.
    is_progress_exact: Option<bool>,
    /// The events of an incomplete response. The watch can only resume between revisions.
    fragments: Vec<Event>,
}

impl<'a> Watcher<'a> {
    /// Prepares a watch. It begins with the first call of [`next`](Watcher::next).
    pub fn new(
        context: &'a Context,
        client: &'a Client,
        mut request: WatchCreateRequest,
    ) -> Watcher<'a> {
        let wants_progress = request.progress_notify;
        // Lets a watch on rarely changed keys resume at a revision that has not been compacted.
        request.progress_notify = true;
        Watcher {
            context,
            client,
            request,
            wants_progress,
            is_progress_due: false,
            progress_requests: 0,
            needs_leader: false,
            is_quiet: false,
            state: State::Disconnected,
            is_created: false,
            failures: 0,
            header: None,
        }
    }

    /// Waits for the next response: events, requested progress, or the end of the watch
    /// (`canceled`). Fragments are reassembled. Fails if no endpoint will accept the watch. Cancel
    /// safe.
    pub async fn next(&mut self) -> Result<WatchResponse, RpcError> {
        loop {
            if let WatchUpdate::Response(response) = self.next_update().await? {
                return Ok(response);
            }
        }
    }

    /// Like [`next`](Self::next), but also reports reconnections.
    pub async fn next_update(&mut self) -> Result<WatchUpdate, RpcError> {
        loop {
            let (response, is_exact) = match self.receive().await {
                Ok(received) => received,
                Err((endpoint, error)) => {
                    self.recover(&endpoint, error)?;
                    continue;
                }
            };
            let next = next_revision(self.request.start_revision, &response, is_exact);
            self.request.start_revision = next;
            let is_stale = matches!(&self.state, State::Connected(stream) if stream.is_stale);
            if is_stale
                && !response.canceled
                && response.events.is_empty()
                && response.watch_id != ANY_WATCH
            {
                continue;
            }
            let before = mem::replace(&mut self.header, response.header);
            if response.created && !response.canceled {
                let is_behind = response.header.is_some_and(|header| header.revision + 1 < next);
                let is_reconnected = self.is_created || self.failures > 0 || is_behind;
                self.note_recovery();
                if is_reconnected {
                    return Ok(WatchUpdate::Reconnected {
                        before,
                        now: response.header.unwrap_or_default(),
                    });
                }
            } else if !is_progress(&response) {
                return Ok(WatchUpdate::Response(response));
            } else if response.watch_id == ANY_WATCH {
                if self.progress_requests > 0 {
                    self.progress_requests -= 1;
                    return Ok(WatchUpdate::Response(response));
                }
            } else if self.wants_progress {
                return Ok(WatchUpdate::Response(response));
            }
        }
    }

    /// Returns the user and the missing permission, if the server has canceled the watch for lack of
    /// one. A cancellation has only etcd's text, so this provokes the same denial with a read.
    pub async fn explain_denial(&self, canceled: &WatchResponse) -> Option<String> {
        let reason = ServerErrorKind::parse(&canceled.cancel_reason);
        if reason != Some(ServerErrorKind::PermissionDenied) {
            return None;
        }
        // Only a watch accepts an empty key.
        let WatchCreateRequest { key, range_end, .. } = self.request.clone();
        let key = if key.is_empty() { vec![0].into() } else { key };
        let read = RangeRequest {
            key,
            range_end,
            count_only: true,
            serializable: true,
            ..RangeRequest::default()
        };
        match self.client.call(read, self.context.global.command_timeout()).await {
            Err(RpcError::Rejected { denial, .. }) => denial,
            _ => None,
        }
    }

    /// Returns the first revision whose events have not arrived; 0 if the watch does not exist yet.
    pub fn next_revision(&self) -> i64 {
        self.request.start_revision
    }

    /// Requests the revision up to which all events have been sent. The response is returned by
    /// [`next`](Self::next).
    pub fn request_progress(&mut self) {
        self.progress_requests += 1;
        match &self.state {
            State::Connected(stream) => stream.request_progress(),
            _ => self.is_progress_due = true,
        }
    }

    /// Returns the next response, and whether the server's progress responses are exact.
    async fn receive(&mut self) -> Result<(WatchResponse, bool), Failure> {
        loop {
            match &mut self.state {
                State::Disconnected => self.connect(Duration::ZERO, None),
                State::Connecting(connecting) => {
                    let connected = connecting.await;
                    self.state = State::Disconnected;
                    let stream = connected?;
                    if mem::take(&mut self.is_progress_due) {
                        stream.request_progress();
                    }
                    self.state = State::Connected(Box::new(stream));
                }
                State::Connected(stream) => {
                    let response = stream.next(self.client).await;
                    let is_exact = stream.is_progress_exact == Some(true);
                    return match response {
                        Ok(response) if may_resume(self.client, &response) => {
                            let error = RpcError::unreachable(
                                &stream.endpoint,
                                EndpointFailure::other(response.cancel_reason),
                            );
                            Err((stream.endpoint.clone(), error))
                        }
                        Ok(response) => Ok((response, is_exact)),
                        Err(error) => Err((stream.endpoint.clone(), error)),
                    };
                }
            }
        }
    }

    /// Begins to connect after `delay`, to `endpoint` or else to any that responds.
    fn connect(&mut self, delay: Duration, endpoint: Option<String>) {
        let (client, request) = (self.client, self.request.clone());
        let limit = self.context.global.command_timeout().max(self.context.global.dial_timeout);
        let is_resumed = self.is_created;
        // Each round of the endpoints is followed by one attempt that accepts stale data.
        let endpoints = client.endpoints().len();
        let is_last_resort = !self.is_quiet && self.failures % (endpoints + 1) == endpoints;
        let connecting = async move {
            if !delay.is_zero() {
                sleep(delay).await;
            }
            let endpoint = match endpoint {
                Some(endpoint) => endpoint,
                None => match client.select_endpoint().await {
                    Ok(endpoint) => endpoint.to_owned(),
                    Err(error) => return Err((last_endpoint(client, &error), error)),
                },
            };
            let opened = WatchStream::open(client, &endpoint, request, is_resumed, is_last_resort);
            let opened = timeout(limit, opened).await;
            let opened = opened.unwrap_or_else(|_| Err(RpcError::no_response(&endpoint, limit)));
            opened.map_err(|error| (endpoint, error))
        };
        self.state = State::Connecting(connecting.boxed_local());
    }

    /// Arranges the next connection attempt. Returns the error if retrying would not help.
    fn recover(&mut self, endpoint: &str, error: RpcError) -> Result<(), RpcError> {
        let state = mem::replace(&mut self.state, State::Disconnected);
        let has_no_leader = error.is(ServerErrorKind::NoLeader);
        if !error.is_temporary()
            || (has_no_leader && self.needs_leader)
            || self.client.is_misconfigured()
        {
            return Err(error);
        }
        // An idle timeout is routine, so it is reported only if reconnecting fails.
        if let (State::Connected(stream), RpcError::Unreachable { .. }) = (state, &error)
            && self.failures == 0
            && stream.opened.elapsed() >= IDLE_TIMEOUT_MIN
        {
            self.client.forget_token();
            self.connect(Duration::ZERO, Some(endpoint.to_owned()));
            return Ok(());
        }
        if self.failures == 0 && !self.is_quiet {
            let event = if self.is_created { "lost" } else { "cannot watch at" };
            let cause = error.cause();
            self.context.note(format_args!("{event} {endpoint}: {cause}; retrying"));
        }
        self.client.leave(endpoint);
        self.failures += 1;
        let delay = match self.failures / self.client.endpoints().len() {
            0 => Duration::ZERO,
            rounds => RETRY_DELAY * 2u32.pow(rounds.min(10) as u32 - 1),
        };
        self.connect(delay.min(RETRY_DELAY_MAX), None);
        Ok(())
    }

    fn note_recovery(&mut self) {
        if let (1.., false, State::Connected(stream)) = (self.failures, self.is_quiet, &self.state)
        {
            let (endpoint, revision) = (&stream.endpoint, self.request.start_revision);
            self.context.note(format_args!("watching at {endpoint} from revision {revision}"));
        }
        self.is_created = true;
        self.failures = 0;
    }
}

/// Returns the endpoint whose failure `error` describes.
fn last_endpoint(client: &Client, error: &RpcError) -> String {
    match error {
        RpcError::Unreachable { attempts } if !attempts.is_empty() => {
            attempts[attempts.len() - 1].0.clone()
        }
        _ => client.current_endpoint().to_owned(),
    }
}

/// Whether the watch was canceled because the member is overloaded, or because of a token that has
/// expired, is unknown to a restarted member or was not needed so far. Reconnecting logs in again.
fn may_resume(client: &Client, response: &WatchResponse) -> bool {
    match ServerErrorKind::parse(&response.cancel_reason) {
        Some(ServerErrorKind::OutdatedToken | ServerErrorKind::NoUser) => {
            client.credentials().is_some()
        }
        reason => reason == Some(ServerErrorKind::TooManyRequests),
    }
}

impl WatchStream {
    async fn open(
        client: &Client,
        endpoint: &str,
        request: WatchCreateRequest,
        is_resumed: bool,
        is_last_resort: bool,
    ) -> Result<WatchStream, RpcError> {
        let (requests, receiver) = mpsc::unbounded_channel();
        let request = RequestUnion::CreateRequest(request);
        _ = requests.send(WatchRequest { request_union: Some(request) });
        let receiver = UnboundedReceiverStream::new(receiver);
        let (responses, is_stale) =
            client.possibly_stale_stream(endpoint, receiver, is_last_resort).await?;
        let opened = Instant::now();
        // The proxy's timeout may be shorter than the usual interval.
        let first_interval = if is_resumed { IDLE_TIMEOUT_MIN / 2 } else { HEARTBEAT_INTERVAL };
        Ok(WatchStream {
            endpoint: endpoint.to_owned(),
            requests,
            responses,
            opened,
            is_stale,
            next_heartbeat: opened + first_interval,
            is_progress_exact: None,
            fragments: Vec::new(),
        })
    }

    /// Returns the next complete response, sending heartbeats in the meantime. Cancel safe.
    async fn next(&mut self, client: &Client) -> Result<WatchResponse, RpcError> {
        loop {
            let Ok(message) = timeout_at(self.next_heartbeat, self.responses.message()).await
            else {
                self.send_heartbeat(client).await;
                continue;
            };
            let message = message.map_err(|status| client.failed(&self.endpoint, &status))?;
            let closed = || {
                RpcError::unreachable(
                    &self.endpoint,
                    EndpointFailure::other("closed by the server"),
                )
            };
            let mut response = message.ok_or_else(closed)?;
            if response.fragment {
                self.fragments.append(&mut response.events);
            } else if self.fragments.is_empty() || response.canceled {
                return Ok(response);
            } else if !response.events.is_empty() {
                self.fragments.append(&mut response.events);
                return Ok(WatchResponse { events: mem::take(&mut self.fragments), ..response });
            }
        }
    }

    /// Requests the progress, unless the server is too old to report it reliably.
    async fn send_heartbeat(&mut self, client: &Client) {
        const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
        self.next_heartbeat = Instant::now() + HEARTBEAT_INTERVAL;
        if self.is_progress_exact.is_none() {
            let status = client.call_endpoint(&self.endpoint, StatusRequest {}, STATUS_TIMEOUT);
            self.is_progress_exact = match status.await {
                Ok(status) => Some(is_progress_exact(&status.version)),
                Err(error) if error.is_temporary() => None,
                Err(_) => Some(false),
            };
        }
        if self.is_progress_exact == Some(true) {
            self.request_progress();
        }
    }

    fn request_progress(&self) {
        let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
        _ = self.requests.send(WatchRequest { request_union: Some(request) });
    }
}

/// Whether a progress response guarantees that all events have been sent. Older etcd versions
/// respond immediately, or not at all if there are no events.
pub fn is_progress_exact(version: &str) -> bool {
    let mut numbers = version.split(['.', '-']).map(|number| number.parse::<u32>().unwrap_or(0));
    let mut next = || numbers.next().unwrap_or(0);
    match (next(), next(), next()) {
        (3, 4, patch) => patch >= 31,
        (3, 5, patch) => patch >= 13,
        (major, minor, _) => (major, minor) >= (3, 6),
    }
}

/// Whether a response is only a progress notification.
pub fn is_progress(response: &WatchResponse) -> bool {
    !response.created && !response.canceled && response.events.is_empty()
}

/// Returns the first revision whose events have not arrived after `response`.
fn next_revision(next: i64, response: &WatchResponse, is_progress_exact: bool) -> i64 {
    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    match response.events.last().and_then(|event| event.kv.as_ref()) {
        Some(key_value) => key_value.mod_revision + 1,
        None if response.canceled => next,
        None if response.watch_id == ANY_WATCH && !is_progress_exact => next,
        None if response.created && next != 0 => next,
        None => next.max(revision + 1),
    }
}

#[cfg(test)]
mod tests {
    use callboard_client::rpc::api::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn only_recent_etcd_versions_report_exact_progress() {
        for version in ["3.4.31", "3.5.13", "3.6.0", "3.6.0-rc.1", "4.0"] {
            assert!(is_progress_exact(version), "{version}");
        }
        for version in ["3.4.23", "3.5.1", "3.3.27", ""] {
            assert!(!is_progress_exact(version), "{version}");
        }
    }

    #[test]
    fn a_watch_resumes_after_the_last_event_or_progress() {
        let response = |revision| WatchResponse {
            header: Some(ResponseHeader { revision, ..ResponseHeader::default() }),
            ..WatchResponse::default()
        };
        let created = WatchResponse { created: true, ..response(7) };
        assert_eq!(next_revision(0, &created, false), 8);
        assert_eq!(next_revision(3, &created, false), 3);

        let kv = KeyValue { mod_revision: 9, ..KeyValue::default() };
        let events = vec![Event { kv: Some(kv), ..Event::default() }];
        assert_eq!(next_revision(8, &WatchResponse { events, ..response(12) }, false), 10);

        assert_eq!(next_revision(10, &response(12), false), 13);
        assert_eq!(next_revision(20, &response(12), false), 20);
        let requested = WatchResponse { watch_id: ANY_WATCH, ..response(12) };
        assert_eq!(next_revision(10, &requested, false), 10);
        assert_eq!(next_revision(10, &requested, true), 13);
    }
}
