//! A watch on all keys that yields complete revisions, and never skips a change silently.

use std::time::Duration;

use callboard_client::rpc::{
    api::{
        etcdserverpb::{
            RangeRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
            watch_request::RequestUnion,
        },
        mvccpb::event::EventType,
    },
    server_error::ServerErrorKind,
};
use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Streaming;

use crate::{
    cluster::{CALL_TIMEOUT, V3Cluster},
    engine::{
        contract::{Change, Error, Revision},
        pairs::NUL,
        position::POSITION_KEY,
    },
};

/// How often Callboard is asked for the watch's progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for more events of a revision. With few exceptions, servers send them together.
const SETTLE_TIME: Duration = Duration::from_millis(5);
/// The limits for one batch of revisions.
const BATCH_TIME: Duration = Duration::from_millis(50);
const BATCH_BYTES: usize = 8 << 20;

/// A watch on all keys of a cluster.
pub struct Watch<'a> {
    cluster: &'a V3Cluster<'a>,
    endpoint: String,
    responses: Streaming<WatchResponse>,
    /// The last revision that was returned.
    returned: i64,
    /// The revisions after that one. The last may be incomplete.
    pending: Vec<Revision>,
    is_in_fragment: bool,
}

impl<'a> Watch<'a> {
    /// Opens a watch for the changes after `revision`.
    pub async fn open(
        cluster: &'a V3Cluster<'a>,
        revision: i64,
        prev_kv: bool,
    ) -> Result<Watch<'a>, Error> {
        // etcd before 3.4.36 and 3.5.18 accepts a watch that starts at the compacted revision but
        // omits that revision's deletes. Reading the revision before it fails in that case.
        check_not_compacted(cluster, revision).await?;
        let request = |request| WatchRequest { request_union: Some(request) };
        let create = request(RequestUnion::CreateRequest(WatchCreateRequest {
            key: NUL,
            range_end: NUL,
            start_revision: revision + 1,
            prev_kv,
            // The time that etcd takes to build a fragment is quadratic in its number of events.
            fragment: cluster.is_callboard || cluster.needs_fragments.get(),
            ..WatchCreateRequest::default()
        }));
        // Some v2 operations create a revision without a v3 event, which only a progress response
        // reveals. etcd has no such revisions, and in some of its releases a progress response can
        // overtake events.
        let progress = request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        let progress = stream::iter(cluster.is_callboard.then_some(progress)).cycle();
        let progress = progress.then(|request| async {
            sleep(PROGRESS_INTERVAL).await;
            request
        });
        // Keep the request stream open: closing it would end the watch.
        let requests = stream::iter([create]).chain(progress).chain(stream::pending());
        let opened = timeout(CALL_TIMEOUT, cluster.client().stream(requests)).await;
        let opened = opened.unwrap_or_else(|_| Err(cluster.timed_out(CALL_TIMEOUT)));
        cluster.note_outcome(&opened);
        Ok(Watch {
            cluster,
            endpoint: cluster.client().current_endpoint().to_owned(),
            responses: opened?,
            returned: revision,
            pending: Vec::new(),
            is_in_fragment: false,
        })
    }

    /// Whether the watch continues after `revision`.
    pub fn continues(&self, revision: i64) -> bool {
        self.returned == revision
    }

    /// Whether the watch is on the member that serves the other requests.
    pub fn is_on_current_member(&self) -> bool {
        self.endpoint == self.cluster.client().current_endpoint()
    }

    /// Returns the next revisions, or none if there are none within `wait`.
    pub async fn next(&mut self, wait: Duration) -> Result<Vec<Revision>, Error> {
        let (started, mut bytes) = (Instant::now(), 0);
        let complete = loop {
            let deadline = match self.pending.len() {
                _ if self.is_in_fragment => Instant::now() + CALL_TIMEOUT,
                0 => started + wait,
                count @ 2.. if bytes > BATCH_BYTES || started.elapsed() > BATCH_TIME => {
                    break count - 1;
                }
                _ => Instant::now() + SETTLE_TIME,
            };
            let response = match timeout_at(deadline, self.responses.message()).await {
                Err(_) if self.is_in_fragment => return Err(Error::Unavailable),
                Err(_) => break self.pending.len(),
                Ok(Ok(Some(response))) => response,
                Ok(Ok(None)) => return Err(Error::Unavailable),
                Ok(Err(status)) => return Err(self.failed(&status)),
            };
            bytes += response.encoded_len();
            self.add(response).await?;
        };
        let revisions: Vec<Revision> = self.pending.drain(..complete).collect();
        self.returned = revisions.last().map_or(self.returned, |last| last.number);
        Ok(revisions)
    }

    fn failed(&self, status: &tonic::Status) -> Error {
        let error = self.cluster.client().failed(&self.endpoint, status);
        if error.code() == Some(tonic::Code::Unauthenticated) {
            return Error::Unavailable; // a password change has invalidated the token
        }
        if error.is(ServerErrorKind::AboveSendLimit) && !self.cluster.needs_fragments.replace(true)
        {
            return Error::Unavailable;
        }
        self.cluster.note_outcome::<()>(&Err(error.clone()));
        error.into()
    }

    /// Adds the events of a response. Fails if the watch has ended or has lost changes.
    async fn add(&mut self, response: WatchResponse) -> Result<(), Error> {
        match ServerErrorKind::parse(&response.cancel_reason) {
            _ if response.compact_revision != 0 => return Err(Error::Compacted),
            Some(ServerErrorKind::Compacted) => return Err(Error::Compacted),
            Some(ServerErrorKind::PermissionDenied) => {
                return Err(Error::Failed(format!(
                    "not permitted to watch all keys of {}\n\
                     log in as root: --from-user for the old cluster, --user for the new one",
                    self.cluster.name()
                )));
            }
            _ if response.canceled => return Err(Error::Unavailable),
            _ => self.is_in_fragment = response.fragment,
        }
        if response.events.is_empty() && !response.created && self.cluster.is_callboard {
            self.extend_to(response.header.unwrap_or_default().revision);
        }
        for event in response.events {
            let is_put = event.r#type() == EventType::Put;
            let (current, previous) = (event.kv.unwrap_or_default(), event.prev_kv);
            // In etcd, every revision has an event, so a gap suggests that a compaction has
            // overtaken the watch. Callboard ends the watch in that case.
            if current.mod_revision > self.latest() + 1 && !self.cluster.is_callboard {
                check_not_compacted(self.cluster, self.latest()).await?;
            }
            self.extend_to(current.mod_revision);
            let change = Change {
                is_creation: is_put && current.create_revision == current.mod_revision,
                key: current.key,
                content: is_put.then_some((current.value, current.lease)),
                previous: previous.map(|previous| (previous.value, previous.lease)),
            };
            match self.pending.last_mut() {
                Some(last) => last.changes.push(change),
                None => {
                    self.pending.push(Revision { number: self.returned, changes: vec![change] });
                }
            }
        }
        Ok(())
    }

    fn latest(&self) -> i64 {
        self.pending.last().map_or(self.returned, |last| last.number)
    }

    fn extend_to(&mut self, revision: i64) {
        let numbers = self.latest() + 1..=revision;
        self.pending.extend(numbers.map(|number| Revision { number, changes: Vec::new() }));
    }
}

/// Fails if the history at `revision` has been compacted.
async fn check_not_compacted(cluster: &V3Cluster<'_>, revision: i64) -> Result<(), Error> {
    cluster.call(RangeRequest { key: POSITION_KEY, revision, ..RangeRequest::default() }).await?;
    Ok(())
}
