//! A watch that resumes on another endpoint after a connection failure, without losing or
//! duplicating events.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Streaming};

use crate::{
    context::Context,
    rpc::{
        RpcError,
        api::etcdserverpb::{
            WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
            watch_request::RequestUnion,
        },
        client::Client,
        server_error::ServerErrorKind,
    },
};

/// How long to wait after all endpoints failed. Doubles up to `RETRY_DELAY_MAX`.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// The watch ID in responses to [`Watcher::request_progress`].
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
    /// End the watch if the member loses its leader, instead of failing over to another member.
    pub needs_leader: bool,
    /// Do not report connection failures, because another watch does.
    pub is_quiet: bool,
    connection: Option<WatchStream>,
    /// Whether a server has accepted the watch before.
    is_created: bool,
    /// The number of failures since the watch last worked.
    failures: usize,
}

struct WatchStream {
    endpoint: String,
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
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
            needs_leader: false,
            is_quiet: false,
            connection: None,
            is_created: false,
            failures: 0,
        }
    }

    /// Waits for the next response: events, requested progress, or the end of the watch
    /// (`canceled`). Fails if no endpoint will accept the watch. Cancel safe.
    pub async fn next(&mut self) -> Result<WatchResponse, RpcError> {
        loop {
            let response = match self.receive().await {
                Ok(response) => response,
                Err((endpoint, error)) => {
                    self.recover(&endpoint, error).await?;
                    continue;
                }
            };
            self.request.start_revision = next_revision(self.request.start_revision, &response);
            if response.created && !response.canceled {
                self.note_recovery();
                continue;
            }
            if !is_progress(&response) || self.wants_progress || response.watch_id == ANY_WATCH {
                return Ok(response);
            }
        }
    }

    /// Returns the first revision whose events have not arrived; 0 if the watch does not exist yet.
    pub fn next_revision(&self) -> i64 {
        self.request.start_revision
    }

    /// Requests the revision up to which all events have been sent. The response is returned by
    /// [`next`](Self::next).
    pub fn request_progress(&mut self) {
        self.is_progress_due = true;
        self.send_progress_request();
    }

    fn send_progress_request(&mut self) {
        if let (true, Some(connection)) = (self.is_progress_due, &self.connection) {
            let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
            _ = connection.requests.send(WatchRequest { request_union: Some(request) });
            self.is_progress_due = false;
        }
    }

    /// Returns the next response, or the endpoint and its error.
    async fn receive(&mut self) -> Result<WatchResponse, (String, RpcError)> {
        if self.connection.is_none() {
            let endpoint = self.client.current_endpoint().to_owned();
            let connection = connect(self.client, &endpoint, self.request.clone()).await;
            self.connection = Some(connection.map_err(|error| (endpoint, error))?);
            self.send_progress_request();
        }
        let connection = self.connection.as_mut().expect("opened above");
        let error = match connection.responses.message().await {
            Ok(Some(response)) => return Ok(response),
            Ok(None) => {
                let endpoint = connection.endpoint.clone();
                RpcError::Unreachable { attempts: vec![(endpoint, "closed by the server".into())] }
            }
            Err(status) => self.client.failed(&connection.endpoint, &status),
        };
        let endpoint = connection.endpoint.clone();
        self.connection = None;
        Err((endpoint, error))
    }

    /// Fails over to the next endpoint. Returns an error if another endpoint would not help.
    async fn recover(&mut self, endpoint: &str, error: RpcError) -> Result<(), RpcError> {
        let has_no_leader = error.is(ServerErrorKind::NoLeader);
        if !is_temporary(&error) || (has_no_leader && self.needs_leader) {
            return Err(error);
        }
        if self.failures == 0 && !self.is_quiet {
            let event = if self.is_created { "lost" } else { "cannot watch at" };
            self.context.note(format_args!("{event} {endpoint}: {error}; trying again"));
        }
        self.client.leave(endpoint);
        self.failures += 1;
        let rounds = self.failures / self.client.endpoints().len();
        if self.failures.is_multiple_of(self.client.endpoints().len()) {
            let delay = RETRY_DELAY * 2u32.pow(rounds.min(10) as u32 - 1);
            tokio::time::sleep(delay.min(RETRY_DELAY_MAX)).await;
        }
        Ok(())
    }

    fn note_recovery(&mut self) {
        if let (1.., false, Some(connection)) = (self.failures, self.is_quiet, &self.connection) {
            let (endpoint, revision) = (&connection.endpoint, self.request.start_revision);
            self.context.note(format_args!("watching at {endpoint} from revision {revision}"));
        }
        self.is_created = true;
        self.failures = 0;
    }
}

async fn connect(
    client: &Client,
    endpoint: &str,
    request: WatchCreateRequest,
) -> Result<WatchStream, RpcError> {
    let (requests, receiver) = mpsc::unbounded_channel();
    let request = RequestUnion::CreateRequest(request);
    _ = requests.send(WatchRequest { request_union: Some(request) });
    let responses = client.stream_from(endpoint, UnboundedReceiverStream::new(receiver)).await?;
    Ok(WatchStream { endpoint: endpoint.to_owned(), requests, responses })
}

/// Whether a response is only a progress notification.
pub fn is_progress(response: &WatchResponse) -> bool {
    !response.created && !response.canceled && response.events.is_empty()
}

/// Returns the first revision whose events have not arrived after `response`.
fn next_revision(next: i64, response: &WatchResponse) -> i64 {
    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    match response.events.last().and_then(|event| event.kv.as_ref()) {
        Some(key_value) => key_value.mod_revision + 1,
        None if response.canceled || response.watch_id == ANY_WATCH => next,
        None if response.created && next != 0 => next,
        None => next.max(revision + 1),
    }
}

/// Whether another endpoint, or the same one later, may accept the watch.
fn is_temporary(error: &RpcError) -> bool {
    match error {
        RpcError::Unreachable { .. } | RpcError::Interrupted { .. } | RpcError::Timeout { .. } => {
            true
        }
        RpcError::Rejected { code, .. } => {
            matches!(code, Code::Unavailable | Code::Internal | Code::Cancelled)
        }
        RpcError::Login { .. } | RpcError::Settings(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::api::{
        etcdserverpb::ResponseHeader,
        mvccpb::{Event, KeyValue},
    };

    #[test]
    fn a_watch_goes_on_after_the_last_event_or_progress() {
        let response = |revision| WatchResponse {
            header: Some(ResponseHeader { revision, ..ResponseHeader::default() }),
            ..WatchResponse::default()
        };
        let created = WatchResponse { created: true, ..response(7) };
        assert_eq!(next_revision(0, &created), 8);
        assert_eq!(next_revision(3, &created), 3);

        let kv = KeyValue { mod_revision: 9, ..KeyValue::default() };
        let events = vec![Event { kv: Some(kv), ..Event::default() }];
        assert_eq!(next_revision(8, &WatchResponse { events, ..response(12) }), 10);

        assert_eq!(next_revision(10, &response(12)), 13);
        assert_eq!(next_revision(20, &response(12)), 20);
        let requested = WatchResponse { watch_id: ANY_WATCH, ..response(12) };
        assert_eq!(next_revision(10, &requested), 10);
    }
}
