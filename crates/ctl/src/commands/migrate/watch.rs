//! A watch on all keys that never skips a change silently.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tokio::time::{sleep, timeout};
use tonic::Streaming;

use super::{
    cluster::{CALL_TIMEOUT, Cluster, FIRST_KEY, POSITION_KEY, is_temporary},
    migration::Interruption,
};
use crate::{
    error::CommandError,
    keys::range::NO_END,
    rpc::{
        api::etcdserverpb::{
            RangeRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
            watch_request::RequestUnion,
        },
        server_error::ServerErrorKind,
    },
};

/// How often Callboard is asked for the watch's progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// A watch on all keys of a cluster.
pub struct Watch<'a> {
    cluster: &'a Cluster<'a>,
    responses: Streaming<WatchResponse>,
    revision: i64,
}

impl<'a> Watch<'a> {
    /// Opens a watch for the changes after `revision`.
    pub async fn open(
        cluster: &'a Cluster<'a>,
        revision: i64,
        prev_kv: bool,
    ) -> Result<Watch<'a>, Interruption> {
        // etcd before 3.4.36 and 3.5.18 accepts a watch that starts at the compacted revision but
        // omits that revision's deletes. Reading the revision before it fails in that case.
        check_not_compacted(cluster, revision).await?;
        let request = |request| WatchRequest { request_union: Some(request) };
        let create = request(RequestUnion::CreateRequest(WatchCreateRequest {
            key: FIRST_KEY,
            range_end: NO_END,
            start_revision: revision + 1,
            prev_kv,
            fragment: true,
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
        Ok(Watch { cluster, responses: opened?, revision })
    }

    /// Returns the revision that the accepted responses have reached.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Waits for the next response, which must be passed to [`Watch::accept`]. This is cancel safe.
    pub async fn next(&mut self) -> Result<WatchResponse, Interruption> {
        let status = match self.responses.message().await {
            Ok(Some(response)) => return Ok(response),
            Ok(None) => tonic::Status::unavailable("closed by the server"),
            Err(status) => status,
        };
        let client = self.cluster.client();
        let error = client.failed(client.current_endpoint(), &status);
        if error.code() == Some(tonic::Code::Unauthenticated) {
            return Err(Interruption::Again); // a password change has invalidated the token
        }
        if is_temporary(&error) {
            self.cluster.note_failure(&error);
        }
        Err(error.into())
    }

    /// Advances past a response. Fails if the watch has ended or has lost changes.
    pub async fn accept(&mut self, response: &WatchResponse) -> Result<(), Interruption> {
        if response.compact_revision != 0 {
            return Err(Interruption::Compacted);
        }
        if response.canceled {
            return Err(self.canceled(&response.cancel_reason));
        }
        for key_value in response.events.iter().filter_map(|event| event.kv.as_ref()) {
            // In etcd, every revision has an event, so a gap suggests that a compaction has
            // overtaken the watch. Callboard ends the watch in that case.
            if key_value.mod_revision > self.revision + 1 && !self.cluster.is_callboard {
                check_not_compacted(self.cluster, self.revision).await?;
            }
            self.revision = key_value.mod_revision;
        }
        if let Some(revision) = self.progress_of(response) {
            self.revision = self.revision.max(revision);
        }
        Ok(())
    }

    /// Returns the revision up to which all events have been sent, if this is a progress response.
    pub fn progress_of(&self, response: &WatchResponse) -> Option<i64> {
        let is_progress = response.events.is_empty() && !response.created;
        let header = response.header.as_ref().filter(|_| is_progress && self.cluster.is_callboard);
        header.map(|header| header.revision)
    }

    fn canceled(&self, reason: &str) -> Interruption {
        match ServerErrorKind::parse(reason) {
            Some(ServerErrorKind::Compacted) => Interruption::Compacted,
            Some(ServerErrorKind::PermissionDenied) => {
                let message = format!("not permitted to watch all keys of {}", self.cluster.name());
                let hint =
                    "log in as root: --from-user for the old cluster, --user for the new one";
                Interruption::Failed(CommandError::failure(message).with_hint(hint))
            }
            _ => Interruption::Again,
        }
    }
}

/// Fails if the history at `revision` has been compacted.
pub async fn check_not_compacted(cluster: &Cluster<'_>, revision: i64) -> Result<(), Interruption> {
    cluster.call(RangeRequest { key: POSITION_KEY, revision, ..RangeRequest::default() }).await?;
    Ok(())
}
