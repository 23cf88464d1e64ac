//! The thread that receives snapshots from peers, and its handle.
//!
//! A request handler waits until its previous chunk is written. At most one chunk per request body
//! is therefore in memory, and a slow disk applies backpressure to the sender.

use std::{
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use actix::Recipient;
use bytes::Bytes;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use raft::eraftpb::Message;

use super::{
    SnapshotArrived,
    upload::{ABANDONED, SnapshotFileId, SnapshotUpload, UploadError, UploadId, UploadProgress},
};
use crate::{
    actors::mailbox::{ReplyReceiver, ReplySender},
    published::PublishedState,
};

/// The maximum number of queued requests. Each handler has one.
const CAPACITY: usize = 16;
/// How often the thread checks for an abandoned upload.
const CHECK_INTERVAL: Duration = Duration::from_secs(ABANDONED.as_secs() / 10);

enum Request {
    Progress(SnapshotFileId, ReplySender<Result<UploadProgress, UploadError>>),
    Begin(SnapshotFileId, u64, ReplySender<Result<Option<UploadId>, UploadError>>),
    Chunk(UploadId, u64, Bytes, ReplySender<Result<(), UploadError>>),
    End(UploadId, Box<Message>, ReplySender<Result<(), UploadError>>),
    Stop,
}

pub struct SnapshotReceiverDeps {
    /// Receives the files.
    pub uploads: SnapshotUpload,
    /// Has the last applied index.
    pub published: Arc<PublishedState>,
    /// Receives each snapshot once its file is durable.
    pub raft_node: Recipient<SnapshotArrived>,
    /// Restarts the member; see [`UploadError::NeedsRestart`].
    pub restart: Box<dyn Fn() + Send>,
}

/// Sends requests to the thread.
#[derive(Clone)]
pub struct SnapshotReceiverHandle(Sender<Request>);

/// Starts the thread. It ends after a stop command, or when all handles are dropped.
pub fn spawn(
    deps: SnapshotReceiverDeps,
) -> std::io::Result<(SnapshotReceiverHandle, thread::JoinHandle<()>)> {
    let (sender, inbox) = crossbeam_channel::bounded(CAPACITY);
    let thread = thread::Builder::new()
        .name("snapshot-receiver".to_owned())
        .spawn(move || run(deps, &inbox))?;
    Ok((SnapshotReceiverHandle(sender), thread))
}

#[allow(clippy::disallowed_methods, reason = "the thread keeps the time; the engine is given it")]
fn run(deps: SnapshotReceiverDeps, inbox: &Receiver<Request>) {
    let SnapshotReceiverDeps { mut uploads, published, raft_node, restart } = deps;
    let applied = || published.state.load().applied_index;
    let started = Instant::now();
    loop {
        let request = match inbox.recv_timeout(CHECK_INTERVAL) {
            Ok(Request::Stop) | Err(RecvTimeoutError::Disconnected) => return,
            Ok(request) => Some(request),
            Err(RecvTimeoutError::Timeout) => None,
        };
        let now = started.elapsed();
        // The caller may have been dropped with its connection. The peer then reconnects and
        // queries the progress.
        match request {
            Some(Request::Progress(id, reply)) => {
                _ = reply.send(uploads.progress(id, applied()));
            }
            Some(Request::Begin(id, offset, reply)) => {
                _ = reply.send(uploads.begin(id, offset, applied(), now));
            }
            Some(Request::Chunk(body, offset, bytes, reply)) => {
                _ = reply.send(uploads.chunk(body, offset, &bytes, now));
            }
            Some(Request::End(body, message, reply)) => {
                let mut result = uploads.end(body, &message, applied());
                if let Err(UploadError::NeedsRestart) = result {
                    restart();
                    result = Ok(None); // the leader has delivered the snapshot
                }
                _ = reply.send(result.map(|state| {
                    if let Some(state) = state {
                        let index = state.applied_index;
                        tracing::info!(%index, from = message.from, "received snapshot");
                        raft_node.do_send(SnapshotArrived { message: *message, state });
                    }
                }));
            }
            Some(Request::Stop) => return,
            None => {}
        }
        uploads.forget_abandoned(now);
    }
}

impl SnapshotReceiverHandle {
    /// See [`SnapshotUpload::progress`].
    pub async fn progress(&self, id: SnapshotFileId) -> Result<UploadProgress, UploadError> {
        self.send(|reply| Request::Progress(id, reply)).await
    }

    /// See [`SnapshotUpload::begin`].
    pub async fn begin(
        &self,
        id: SnapshotFileId,
        offset: u64,
    ) -> Result<Option<UploadId>, UploadError> {
        self.send(|reply| Request::Begin(id, offset, reply)).await
    }

    /// Writes a chunk; see [`SnapshotUpload::chunk`].
    pub async fn chunk(
        &self,
        body: UploadId,
        offset: u64,
        bytes: Bytes,
    ) -> Result<(), UploadError> {
        self.send(|reply| Request::Chunk(body, offset, bytes, reply)).await
    }

    /// Completes an upload and passes the state to RaftNode; see [`SnapshotUpload::end`].
    pub async fn end(&self, body: UploadId, message: Box<Message>) -> Result<(), UploadError> {
        self.send(|reply| Request::End(body, message, reply)).await
    }

    /// Tells the thread to stop after the queued requests. Returns false if the queue is full; the
    /// caller should retry.
    pub fn stop(&self) -> bool {
        !matches!(self.0.try_send(Request::Stop), Err(crossbeam_channel::TrySendError::Full(_)))
    }

    async fn send<A>(
        &self,
        request: impl FnOnce(ReplySender<Result<A, UploadError>>) -> Request,
    ) -> Result<A, UploadError> {
        let (reply, response): (_, ReplyReceiver<Result<A, UploadError>>) = ReplySender::channel();
        match self.0.try_send(request(reply)) {
            Ok(()) => {}
            Err(crossbeam_channel::TrySendError::Full(_)) => return Err(UploadError::Full),
            Err(crossbeam_channel::TrySendError::Disconnected(_)) => {
                return Err(UploadError::Stopping);
            }
        }
        response.await.unwrap_or(Err(UploadError::Stopping))
    }
}
