//! Receives snapshots from peers at `/raft/snapshot/<term>-<index>`. GET returns how much of the
//! file has been received, and POST uploads the rest. See docs/internals/peer-protocol.md for the protocol.

use std::{fmt::Display, time::Duration};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{
    Method, Request, StatusCode,
    body::Body,
    header::{self, HeaderValue},
};
use raft::eraftpb::Message;

use super::{PeerResponse, pages, text};

use crate::{
    actors::snapshotter::{
        receiver::SnapshotReceiverHandle,
        upload::{SnapshotFileId, UploadError, UploadId, UploadProgress},
    },
    published::Obstacles,
    storage::snapshot::SnapshotName,
    wire::{
        Hello, check,
        snapshot_chunk::{ChunkDecoder, HEAD_CRC, LEN, OFFSET, PATH, UploadFrame},
    },
};

/// Idle timeout for the body. When it expires, the upload is aborted and the peer resumes it with a
/// new request.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Whether this module handles the path.
pub fn is_here(path: &str) -> bool {
    path.starts_with(PATH)
}

/// Handles a request whose path [`is_here`], and whose handshake `hello` has been accepted.
pub async fn handle<B>(
    receiver: &SnapshotReceiverHandle,
    obstacles: &Obstacles,
    hello: Hello,
    request: Request<B>,
) -> PeerResponse
where
    B: Body<Data = Bytes, Error: Display> + Unpin,
{
    let is_query = request.method() == Method::GET;
    if !is_query && request.method() != Method::POST {
        return pages::method_not_allowed("GET,POST");
    }
    let upload = match UploadRequest::parse(hello, &request) {
        Ok(upload) => upload,
        Err(error_response) => return *error_response,
    };
    let result = if is_query {
        receiver.progress(upload.file_id).await.map(progress)
    } else {
        receive(receiver, &upload, request.into_body()).await
    };
    if matches!(&result, Err(UploadError::Disk(error)) if error.is_no_space()) {
        obstacles.record_no_space_for(upload.file_id.name.index);
    }
    result.unwrap_or_else(|error| error_response(&error))
}

struct UploadRequest {
    hello: Hello,
    file_id: SnapshotFileId,
    offset: u64,
}

impl UploadRequest {
    fn parse<B>(hello: Hello, request: &Request<B>) -> Result<UploadRequest, Box<PeerResponse>> {
        let header = |name: &str| request.headers().get(name)?.to_str().ok();
        let reject =
            |status, error: &dyn Display| Box::new(error_and_close(status, &error.to_string()));
        let number = |name: &str| header(name).and_then(|text| text.parse::<u64>().ok());
        let stem = request.uri().path().strip_prefix(PATH).unwrap_or_default();
        let name = SnapshotName::parse(&format!("{stem}.snap"))
            .ok_or_else(|| reject(StatusCode::NOT_FOUND, &"no snapshot has this name"))?;
        let missing = || reject(StatusCode::BAD_REQUEST, &"a header is missing or malformed");
        let file_id = SnapshotFileId {
            name,
            len: number(LEN).ok_or_else(missing)?,
            head_crc: number(HEAD_CRC).and_then(|crc| crc.try_into().ok()).ok_or_else(missing)?,
        };
        let offset = match *request.method() {
            Method::POST => number(OFFSET).ok_or_else(missing)?,
            _ => 0,
        };
        Ok(UploadRequest { hello, file_id, offset })
    }
}

async fn receive<B>(
    receiver: &SnapshotReceiverHandle,
    upload: &UploadRequest,
    body: B,
) -> Result<PeerResponse, UploadError>
where
    B: Body<Data = Bytes, Error: Display> + Unpin,
{
    let Some(session) = receiver.begin(upload.file_id, upload.offset).await? else {
        return Ok(with_connection_close(progress(UploadProgress::Have)));
    };
    match receive_chunks(receiver, upload, session, body).await {
        Ok(message) => {
            receiver.end(session, message).await?;
            Ok(text(StatusCode::OK, ""))
        }
        Err(UploadStopped::Rejected(error)) => Err(error),
        Err(UploadStopped::Invalid(text)) => Ok(error_and_close(StatusCode::BAD_REQUEST, &text)),
    }
}

/// Why an upload ended early.
enum UploadStopped {
    Rejected(UploadError),
    /// The body is malformed or incomplete. The chunks before the error are kept.
    Invalid(String),
}

/// Passes the chunks of a body to the receiver, one at a time, until the final message.
async fn receive_chunks<B>(
    receiver: &SnapshotReceiverHandle,
    upload: &UploadRequest,
    session: UploadId,
    mut body: B,
) -> Result<Box<Message>, UploadStopped>
where
    B: Body<Data = Bytes, Error: Display> + Unpin,
{
    let invalid = |error: &dyn Display| UploadStopped::Invalid(error.to_string());
    let mut decoder = ChunkDecoder::default();
    loop {
        let received = tokio::time::timeout(SILENCE_MAX, body.frame()).await;
        let received = received.map_err(|_| invalid(&"timed out reading the body"))?;
        let received =
            received.ok_or_else(|| invalid(&"the body ended before its final message"))?;
        let frame = received.map_err(|error| invalid(&error))?;
        decoder.feed(frame.data_ref().ok_or_else(|| invalid(&"trailers are not allowed"))?);
        while let Some(upload_frame) = decoder.next().map_err(|error| invalid(&error))? {
            match upload_frame {
                UploadFrame::Chunk { offset, bytes } => {
                    let written = receiver.chunk(session, offset, bytes).await;
                    written.map_err(UploadStopped::Rejected)?;
                }
                UploadFrame::End(message) => {
                    check::check_message(&message).map_err(|error| invalid(&error))?;
                    let Hello { from, to, .. } = upload.hello;
                    if (message.from, message.to) != (from.0, to.0) || !message.has_snapshot() {
                        return Err(invalid(
                            &"the final message has a different sender or no snapshot",
                        ));
                    }
                    let rest = tokio::time::timeout(SILENCE_MAX, body.frame()).await;
                    if !matches!(rest, Ok(None)) || decoder.buffered() > 0 {
                        return Err(invalid(&"the body continues after its final message"));
                    }
                    return Ok(message);
                }
            }
        }
    }
}

fn progress(progress: UploadProgress) -> PeerResponse {
    match progress {
        UploadProgress::Have => text(StatusCode::NO_CONTENT, ""),
        UploadProgress::Bytes(bytes) => {
            let mut response = text(StatusCode::OK, "");
            response.headers_mut().insert(OFFSET, bytes.into());
            response
        }
    }
}

fn error_response(error: &UploadError) -> PeerResponse {
    let status = match error {
        UploadError::Busy | UploadError::Superseded | UploadError::Offset { .. } => {
            StatusCode::CONFLICT
        }
        UploadError::Invalid(_) => StatusCode::UNPROCESSABLE_ENTITY,
        UploadError::Disk(_) => StatusCode::INSUFFICIENT_STORAGE,
        UploadError::Full | UploadError::Stopping | UploadError::NeedsRestart => {
            StatusCode::SERVICE_UNAVAILABLE
        }
    };
    tracing::warn!(refused = %error, "rejected a snapshot from a peer");
    error_and_close(status, &error.to_string())
}

/// Responds with an error and closes the connection without reading the rest of the body.
fn error_and_close(status: StatusCode, reason: &str) -> PeerResponse {
    with_connection_close(text(status, format!("{reason}\n")))
}

fn with_connection_close(mut response: PeerResponse) -> PeerResponse {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}
