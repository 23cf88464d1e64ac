//! Uploads snapshots to peers: queries how much of the file the peer has, then sends the remainder
//! followed by the Raft message.
//!
//! The outcome of every upload is reported exactly once. An upload holds one chunk of the file in
//! memory. The file stays open across retries because retention may unlink it in the meantime.
//! Reads run on the blocking pool.

use std::{
    future::Future,
    io,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use callboard_common::http1::Connection;
use crc32c::crc32c;
use futures_util::{Stream, StreamExt, stream};
use http_body_util::{BodyExt, Empty, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Frame, Incoming},
    header,
};
use raft::eraftpb::Message;
use tokio::{sync::oneshot, task, time};

use super::UploadOutcome;
use crate::{
    published::SnapshotProgress,
    storage::{
        disk::{DiskError, DiskFile},
        snapshot::{SnapshotDir, SnapshotName},
    },
    tls::{Dialer, PeerAddress},
    types::{Index, MemberId, Term},
    wire::{
        Hello,
        snapshot_chunk::{
            CHUNK_BYTES_MAX, HEAD_BYTES, HEAD_CRC, LEN, OFFSET, PATH, encode_chunk, encode_end,
        },
        timeouts::CONNECT_TIMEOUT,
    },
};

/// The limits of an upload.
#[derive(Clone, Copy, Debug)]
pub struct UploadConfig {
    /// The upload fails after this many consecutive attempts without progress.
    pub attempts: u32,
    /// The delay between two attempts.
    pub retry_delay: Duration,
    /// The timeout for a response, including both members' name lookups, and between two chunks.
    pub stall_timeout: Duration,
    /// The timeout for the entire upload, including the time the peer takes to load the state.
    pub deadline: Duration,
    /// The rate limit; `None` for no limit.
    pub bytes_per_second: Option<u64>,
    /// The chunk size in bytes, at most [`CHUNK_BYTES_MAX`].
    pub chunk_bytes: usize,
}

impl Default for UploadConfig {
    fn default() -> UploadConfig {
        UploadConfig {
            attempts: 5,
            retry_delay: Duration::from_millis(500),
            stall_timeout: Duration::from_secs(20),
            deadline: Duration::from_secs(3600),
            bytes_per_second: None,
            chunk_bytes: 256 << 10,
        }
    }
}

/// The dependencies of snapshot uploads.
pub struct SnapshotSenderDeps {
    pub dir: SnapshotDir,
    /// Opens connections.
    pub dialer: Arc<Dialer>,
    /// Returns the handshake headers for a peer.
    pub hello: Box<dyn Fn(MemberId) -> Hello + Send + Sync>,
    /// Called once for each [`SnapshotSender::send`] with the peer, and whether it has the
    /// snapshot.
    pub sent: Box<dyn Fn(MemberId, UploadOutcome) + Send + Sync>,
    /// Called with the peer after each chunk.
    pub progress: Box<dyn Fn(MemberId, SnapshotProgress) + Send + Sync>,
    /// The limits of an upload.
    pub config: UploadConfig,
    /// Counts the bytes that were read from files.
    pub bytes_read: AtomicU64,
}

/// Uploads snapshots to peers. Clones share their state.
#[derive(Clone)]
pub struct SnapshotSender(Arc<SnapshotSenderDeps>);

/// Reports the outcome of an upload when dropped, so that a cancelled task reports it too.
struct UploadGuard {
    deps: Arc<SnapshotSenderDeps>,
    to: MemberId,
    outcome: UploadOutcome,
}

impl UploadGuard {
    /// This is a method so that the task captures the whole guard rather than a copy of the field.
    fn set_outcome(&mut self, outcome: UploadOutcome) {
        self.outcome = outcome;
    }
}

impl Drop for UploadGuard {
    fn drop(&mut self) {
        (self.deps.sent)(self.to, self.outcome);
    }
}

/// Why an attempt failed.
#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("cannot read the file: {0}")]
    Read(String),
    #[error("cannot send a snapshot to peer URL {0}")]
    Url(String),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Http(#[from] hyper::Error),
    #[error("{0}")]
    Request(#[from] hyper::http::Error),
    #[error("the transfer stalled")]
    Silence,
    #[error("the peer responded with {status}: {text}")]
    Rejected { status: StatusCode, text: String },
    #[error("the peer reports {0} bytes received, but the file has only {1}")]
    Offset(u64, u64),
}

impl SendError {
    /// Returns whether another attempt at the same URL can succeed.
    fn is_retryable(&self) -> bool {
        match self {
            SendError::Io(_) | SendError::Http(_) | SendError::Silence => true,
            SendError::Rejected { status, .. } => {
                // The file was corrupted in transit, or another upload is in progress.
                *status == StatusCode::BAD_REQUEST
                    || *status == StatusCode::CONFLICT
                    || *status == StatusCode::SERVICE_UNAVAILABLE
            }
            SendError::Disk(_)
            | SendError::Read(_)
            | SendError::Url(_)
            | SendError::Request(_)
            | SendError::Offset(..) => false,
        }
    }
}

impl SnapshotSender {
    /// Creates a sender. One is enough for all peers.
    pub fn new(deps: SnapshotSenderDeps) -> SnapshotSender {
        SnapshotSender(Arc::new(deps))
    }

    pub fn deps(&self) -> &SnapshotSenderDeps {
        &self.0
    }

    /// Starts uploading the snapshot that `message` refers to, followed by the message. Must be
    /// called within a tokio runtime.
    pub fn send(
        &self,
        to: MemberId,
        peer_urls: Vec<String>,
        message: Message,
    ) -> task::JoinHandle<()> {
        let mut guard =
            UploadGuard { deps: Arc::clone(&self.0), to, outcome: UploadOutcome::Failed };
        tokio::spawn(async move {
            let deps = Arc::clone(&guard.deps);
            let sending = send(&deps, to, &peer_urls, &message);
            let outcome = time::timeout(deps.config.deadline, sending).await;
            guard.set_outcome(outcome.unwrap_or_else(|_| {
                tracing::warn!(peer = format!("{to:x}"), "snapshot transfer timed out");
                UploadOutcome::Failed
            }));
        })
    }

    /// Uploads a snapshot as [`Self::send`] does, and cancels it when the other end of `cancelled`
    /// is dropped.
    pub async fn send_while(
        &self,
        to: MemberId,
        peer_urls: Vec<String>,
        message: Message,
        cancelled: oneshot::Receiver<()>,
    ) {
        let mut sending = self.send(to, peer_urls, message);
        tokio::select! {
            _ = &mut sending => {} // it reports its outcome
            _ = cancelled => {
                sending.abort();
                tracing::info!(peer = format!("{to:x}"), "snapshot transfer cancelled: the peer is no longer a member");
            }
        }
    }
}

/// Uploads a snapshot, trying each URL in turn.
async fn send(
    deps: &Arc<SnapshotSenderDeps>,
    to: MemberId,
    peer_urls: &[String],
    message: &Message,
) -> UploadOutcome {
    let (peer, index) = (format!("{to:x}"), Index(message.get_snapshot().get_metadata().index));
    let file = match UploadFile::open(deps, message).await {
        Ok(file) => file,
        Err(error) => {
            tracing::warn!(%error, peer, "cannot read the snapshot for a peer");
            return UploadOutcome::Invalid(index);
        }
    };
    let (mut failures, mut furthest) = (0, 0);
    for url in peer_urls.iter().cycle() {
        let attempt = Attempt { deps, file: &file, url, to, message };
        let Err((error, has_progressed)) = attempt.run(&mut furthest).await else {
            tracing::info!(peer, %index, bytes = file.len, "sent snapshot");
            return UploadOutcome::Delivered;
        };
        tracing::warn!(%error, peer, %index, "snapshot transfer attempt failed");
        let is_rejected =
            matches!(error, SendError::Rejected { status: StatusCode::UNPROCESSABLE_ENTITY, .. });
        if is_rejected || file.has_failed.load(Ordering::Relaxed) {
            return UploadOutcome::Invalid(index);
        }
        failures = if has_progressed { 1 } else { failures + 1 };
        let has_tried_all = failures as usize >= peer_urls.len();
        if (has_tried_all && !error.is_retryable()) || failures >= deps.config.attempts {
            break;
        }
        time::sleep(deps.config.retry_delay).await;
    }
    UploadOutcome::Failed
}

/// An open snapshot file.
#[derive(Clone)]
struct UploadFile {
    file: Arc<Mutex<Box<dyn DiskFile>>>,
    name: SnapshotName,
    len: u64,
    head_crc: u32,
    /// A read failed. The HTTP client reports that as a broken request.
    has_failed: Arc<AtomicBool>,
}

impl UploadFile {
    async fn open(
        deps: &Arc<SnapshotSenderDeps>,
        message: &Message,
    ) -> Result<UploadFile, SendError> {
        let metadata = message.get_snapshot().get_metadata();
        let name = SnapshotName { index: Index(metadata.index), term: Term(metadata.term) };
        let dir = deps.dir.clone();
        blocking(move || {
            let file = dir.open_file(name)?;
            let len = file.len()?;
            let mut head = vec![0; HEAD_BYTES];
            let read = file.read_at(&mut head, 0)?;
            let head_crc = crc32c(&head[..read]);
            let file = Arc::new(Mutex::new(file));
            Ok(UploadFile { file, name, len, head_crc, has_failed: Arc::default() })
        })
        .await
    }

    /// Returns the frame for the chunk at `offset`, and the chunk's length.
    async fn chunk(self, offset: u64, bytes: usize) -> Result<(Vec<u8>, u64), SendError> {
        blocking(move || {
            let wanted = (self.len - offset).min(bytes.min(CHUNK_BYTES_MAX) as u64) as usize;
            let mut buffer = vec![0; wanted];
            let file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
            let read = file.read_at(&mut buffer, offset)?;
            if read != wanted {
                return Err(SendError::Read(format!("it ends before byte {}", self.len)));
            }
            Ok((encode_chunk(offset, &buffer), read as u64))
        })
        .await
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SendError> + Send + 'static,
) -> Result<T, SendError> {
    let done = crate::actors::background::spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(SendError::Read(error.to_string())))
}

type RequestBody = UnsyncBoxBody<Bytes, io::Error>;

/// A single upload attempt, which opens its own connections.
struct Attempt<'a> {
    deps: &'a Arc<SnapshotSenderDeps>,
    file: &'a UploadFile,
    url: &'a str,
    to: MemberId,
    message: &'a Message,
}

impl Attempt<'_> {
    /// Runs the attempt. An error includes whether the peer got further than in any earlier
    /// attempt.
    async fn run(&self, furthest: &mut u64) -> Result<(), (SendError, bool)> {
        let received = self.received_bytes().await.map_err(|error| (error, false))?;
        let Some(offset) = received else { return Ok(()) };
        let has_progressed = offset > *furthest;
        *furthest = offset.max(*furthest);
        self.send_rest(offset).await.map_err(|error| (error, has_progressed))
    }

    /// Queries how many bytes of the file the peer has; `None` if it has already applied the
    /// snapshot.
    async fn received_bytes(&self) -> Result<Option<u64>, SendError> {
        let empty = Empty::new().map_err(|never| match never {}).boxed_unsync();
        let request = self.request(Method::GET, None, empty)?;
        let response = time::timeout(self.deps.config.stall_timeout, self.exchange(request));
        let response = response.await.map_err(|_| SendError::Silence)??;
        let Some(response) = accepted(response).await? else { return Ok(None) };
        let offset = response.headers().get(OFFSET).and_then(|value| value.to_str().ok());
        let offset = offset.and_then(|text| text.parse().ok()).unwrap_or(u64::MAX);
        let len = self.file.len;
        if offset <= len { Ok(Some(offset)) } else { Err(SendError::Offset(offset, len)) }
    }

    async fn send_rest(&self, offset: u64) -> Result<(), SendError> {
        let polled = Arc::new(AtomicU64::new(0));
        let body = StreamBody::new(self.frames(offset, Arc::clone(&polled))).boxed_unsync();
        let request = self.request(Method::POST, Some(offset), body)?;
        let exchange = self.exchange(request);
        let response = fail_if_stalled(exchange, &polled, self.deps.config.stall_timeout).await?;
        accepted(response).await.map(|_| ())
    }

    fn request(
        &self,
        method: Method,
        offset: Option<u64>,
        body: RequestBody,
    ) -> Result<Request<RequestBody>, SendError> {
        let UploadFile { name, len, head_crc, .. } = self.file;
        let file_name = name.file_name();
        let stem = file_name.trim_end_matches(".snap");
        let host = self.address()?.host_header();
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{PATH}{stem}"))
            .header(header::HOST, host)
            .header(header::CONNECTION, "close")
            .header(LEN, *len)
            .header(HEAD_CRC, *head_crc);
        for (name, value) in (self.deps.hello)(self.to).headers() {
            request = request.header(name, value);
        }
        if let Some(offset) = offset {
            request = request.header(OFFSET, offset);
        }
        Ok(request.body(body)?)
    }

    fn address(&self) -> Result<PeerAddress, SendError> {
        PeerAddress::parse(self.url).ok_or_else(|| SendError::Url(self.url.to_owned()))
    }

    /// Sends a request on a new connection.
    async fn exchange(
        &self,
        request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, SendError> {
        let stream = self.deps.dialer.dial(&self.address()?, CONNECT_TIMEOUT).await?;
        let mut connection = Connection::open(stream).await?;
        let response = connection.send(request).await?;
        connection.detach(); // the body of the response may still be in flight
        Ok(response)
    }

    /// Streams the file in chunks from `offset`, followed by the message. Each chunk is read while
    /// the previous one is being sent. `polled` counts the requested chunks.
    fn frames(
        &self,
        offset: u64,
        polled: Arc<AtomicU64>,
    ) -> impl Stream<Item = io::Result<Frame<Bytes>>> + Send + 'static {
        let (file, to) = (self.file.clone(), self.to);
        let deps = Arc::clone(self.deps);
        let end = encode_end(self.message);
        let started = time::Instant::now();
        let chunks = stream::unfold(offset, move |at| {
            let (file, deps) = (file.clone(), Arc::clone(&deps));
            let polled = Arc::clone(&polled);
            async move {
                polled.fetch_add(1, Ordering::Relaxed);
                (deps.progress)(to, SnapshotProgress { sent: at.min(file.len), size: file.len });
                if at >= file.len {
                    polled.store(DONE, Ordering::Relaxed);
                    return None;
                }
                if let Some(rate) = deps.config.bytes_per_second {
                    let due = (at - offset) as f64 / rate.max(1) as f64;
                    time::sleep_until(started + Duration::from_secs_f64(due)).await;
                    polled.fetch_add(1, Ordering::Relaxed);
                }
                match file.clone().chunk(at, deps.config.chunk_bytes.max(1)).await {
                    Ok((frame, read)) => {
                        deps.bytes_read.fetch_add(read, Ordering::Relaxed);
                        Some((Ok(Frame::data(Bytes::from(frame))), at + read))
                    }
                    Err(error) => {
                        file.has_failed.store(true, Ordering::Relaxed);
                        Some((Err(io::Error::other(error)), u64::MAX))
                    }
                }
            }
        });
        chunks.chain(stream::once(async { Ok(Frame::data(Bytes::from(end))) }))
    }
}

/// Marks the body as fully sent. The stall timeout no longer applies while the peer syncs and loads
/// the file. TCP keepalive detects a peer whose host fails meanwhile.
const DONE: u64 = u64::MAX;

/// Fails if the connection does not accept the next body chunk within `stall_timeout`.
async fn fail_if_stalled<T>(
    exchange: impl Future<Output = Result<T, SendError>>,
    polled: &AtomicU64,
    stall_timeout: Duration,
) -> Result<T, SendError> {
    let mut exchange = std::pin::pin!(exchange);
    let mut before = 0;
    loop {
        if let Ok(done) = time::timeout(stall_timeout, &mut exchange).await {
            return done;
        }
        let now = polled.load(Ordering::Relaxed);
        if now == before && now != DONE {
            return Err(SendError::Silence);
        }
        before = now;
    }
}

/// Returns the response if the peer accepted the request; `None` if it needs nothing.
async fn accepted(response: Response<Incoming>) -> Result<Option<Response<Incoming>>, SendError> {
    const TEXT_MAX: usize = 500;
    match response.status() {
        StatusCode::OK => Ok(Some(response)),
        StatusCode::NO_CONTENT => Ok(None),
        status => {
            let mut body = response.into_body();
            let mut text = Vec::new();
            while text.len() < TEXT_MAX
                && let Some(Ok(frame)) = body.frame().await
            {
                text.extend_from_slice(frame.data_ref().map_or(&[][..], |data| data));
            }
            text.truncate(TEXT_MAX);
            let text = String::from_utf8_lossy(&text).trim().to_owned();
            Err(SendError::Rejected { status, text })
        }
    }
}
