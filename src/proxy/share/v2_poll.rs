//! Continues a v2 poll on another endpoint, after its client has been sent the head of the response.

use std::{io, rc::Rc, time::Duration};

use actix_http::{ResponseHead, StatusCode};
use bytes::Bytes;
use tokio::time::Instant;

use super::buffer::{self, BufferError};
use crate::{
    http::v2::headers::X_ETCD_INDEX,
    proxy::{
        Worker,
        cluster_choice::Cluster,
        director::cluster_of,
        forward::forward,
        request::UpstreamRequest,
        upstream::{UpstreamBody, UpstreamResponse},
        waiting::Waiting,
    },
};

/// How often in a row a poll is continued after it has ended early without an event.
const EARLY_ENDS_MAX: u32 = 3;
/// A poll that has been open for this long has not ended early.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// Where a v2 poll begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    cluster: Cluster,
    wait_index: u64,
}

/// How a v2 poll has ended.
pub enum Event {
    /// With this body. It is empty if the member has ended the poll, and rejects its continuation.
    Body(Bytes),
    /// It cannot be continued.
    Lost,
    /// The event does not fit in memory, so each client must fetch it with this poll.
    Unshared(V2Poll),
}

/// A v2 poll that has begun.
pub struct V2Poll {
    pub position: Position,
    /// The request, which names that position.
    request: UpstreamRequest,
}

impl V2Poll {
    /// Returns `None` if the request is no v2 poll, or if its position is unknown.
    pub fn new(request: &UpstreamRequest, head: &ResponseHead) -> Option<V2Poll> {
        let Waiting::V2 { mut wait_index, has_next_event } = request.waiting else { return None };
        let mut request = request.clone();
        if wait_index == 0 {
            let index: u64 = head.headers.get(X_ETCD_INDEX)?.to_str().ok()?.parse().ok()?;
            wait_index = index.checked_add(1)?;
            request = request.with_parameter("waitIndex", wait_index);
            if has_next_event {
                request = request.with_parameter("nextEvent", 0); // it has referred to no revision
            }
        }
        Some(V2Poll { position: Position { cluster: cluster_of(head), wait_index }, request })
    }

    /// Sends the poll again. The error has the status, if an endpoint has rejected it.
    async fn reopen(&self, worker: &Rc<Worker>) -> Result<UpstreamBody, Option<StatusCode>> {
        let response = Box::pin(forward(worker, &self.request, self.request.poll_affinity())).await;
        let UpstreamResponse { head, body } = response.or(Err(None))?;
        match head.status {
            StatusCode::OK if cluster_of(&head) == self.position.cluster => Ok(body),
            status => Err(Some(status)),
        }
    }

    /// Waits for the event in `body`, or in that of a later request.
    pub async fn read_event(self, worker: &Rc<Worker>, mut body: UpstreamBody) -> Event {
        let mut early_ends = 0;
        loop {
            let opened = Instant::now();
            let is_complete = match buffer::read(body, &worker.proxy.memory).await {
                Ok(event) if !event.is_empty() => return Event::Body(event),
                Ok(_) => true,
                Err(BufferError::Interrupted) => false,
                Err(BufferError::NoRoom) => return Event::Unshared(self),
            };
            early_ends = if opened.elapsed() < STABLE_AFTER { early_ends + 1 } else { 0 };
            if early_ends > EARLY_ENDS_MAX {
                return Event::Lost;
            }
            body = match self.reopen(worker).await {
                Ok(body) => body,
                // As with a member, the client's next request gets the error.
                Err(Some(status)) if is_complete && status.is_client_error() => {
                    return Event::Body(Bytes::new());
                }
                Err(_) => return Event::Lost,
            };
        }
    }
}

impl Event {
    /// Returns the body for one client.
    pub async fn body(&self, worker: &Rc<Worker>) -> io::Result<UpstreamBody> {
        let body = match self {
            Event::Body(event) => Some(UpstreamBody::Whole(event.clone())),
            Event::Lost => None,
            Event::Unshared(poll) => poll.reopen(worker).await.ok(),
        };
        body.ok_or_else(|| io::Error::other("the poll cannot continue on any endpoint"))
    }
}
