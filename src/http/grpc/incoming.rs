//! Reads the request messages of a call.
//!
//! Flow control capacity is released as soon as bytes are read. A handler that does not poll for
//! messages applies backpressure to the client, and so does a large message that waits for a
//! permit.

use std::{
    io::Read as _,
    mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use futures_util::{Stream, future::LocalBoxFuture};
use h2::RecvStream;

use super::{
    discard::discard,
    framing::{GrpcFrameDecoder, GrpcFrameError, Message},
    metadata::Encoding,
    methods::Method,
};
use crate::{
    http::{
        context::ConnectionContext,
        v3::{
            RpcHandlers,
            error::{Code, RpcError},
        },
    },
    memory::{BUFFERED_BODY_BYTES, BodyPermit},
    service::{error::RequestError, load::trace},
};

/// The decoded and decompressed request messages of one call.
pub struct GrpcRequestStream {
    api: ConnectionContext,
    method: Method,
    body: RecvStream,
    decoder: GrpcFrameDecoder,
    encoding: Encoding,
    has_ended: bool,
    permit: MessagePermit,
    /// A complete message that waits for a permit to be decompressed.
    compressed: Option<Bytes>,
}

/// The permit of the message that is being received.
#[derive(Default)]
enum MessagePermit {
    #[default]
    NotNeeded,
    Waiting(LocalBoxFuture<'static, Result<BodyPermit, RequestError>>),
    Granted(BodyPermit),
    Rejected,
}

impl GrpcRequestStream {
    /// Reads the messages in `body`.
    pub fn new(
        api: ConnectionContext,
        message_bytes_max: usize,
        method: Method,
        body: RecvStream,
        encoding: Encoding,
    ) -> GrpcRequestStream {
        let decoder = GrpcFrameDecoder::new(message_bytes_max);
        GrpcRequestStream {
            api,
            method,
            body,
            decoder,
            encoding,
            has_ended: false,
            permit: MessagePermit::NotNeeded,
            compressed: None,
        }
    }

    /// Polls for the next decompressed message. Returns `None` after the client's last message.
    pub fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, RpcError>>> {
        loop {
            if self.has_ended || matches!(self.permit, MessagePermit::Rejected) {
                return Poll::Ready(None);
            }
            if let Some(len) = self.compressed.as_deref().map(inflated_len) {
                ready!(self.poll_permit(len.min(self.decoder.limit()), cx))?;
                let compressed = self.compressed.take().unwrap_or_default();
                return match self.decompress(&compressed) {
                    Ok(bytes) => Poll::Ready(Some(Ok(self.with_permit(bytes)))),
                    Err(error) => self.fail(error),
                };
            }
            match self.decoder.take() {
                Ok(Some(Message { compressed, bytes })) => {
                    self.api.monitoring.grpc.received(self.method.index(), bytes.len());
                    trace::count_request(bytes.len());
                    if !compressed {
                        return Poll::Ready(Some(Ok(self.with_permit(bytes))));
                    }
                    (self.compressed, self.permit) = (Some(bytes), MessagePermit::NotNeeded);
                    continue;
                }
                Ok(None) => {}
                Err(error) => return self.fail(error.into()),
            }
            ready!(self.poll_permit(self.decoder.announced_len().unwrap_or(0), cx))?;
            match ready!(self.body.poll_data(cx)) {
                Some(Ok(chunk)) => {
                    // Fails only if the stream was reset, which the next `poll_data` reports too.
                    _ = self.body.flow_control().release_capacity(chunk.len());
                    self.decoder.push(chunk);
                    if let MessagePermit::Granted(permit) = &self.permit
                        && !permit.grow_to(self.decoder.buffered_len())
                    {
                        self.permit = MessagePermit::NotNeeded; // it waits for another
                    }
                }
                Some(Err(error)) => {
                    let text = error.to_string();
                    return self.fail(RpcError::with_text(Code::Cancelled, text));
                }
                None if self.decoder.is_between_messages() => self.has_ended = true,
                None => return self.fail(RpcError::new(Code::Internal, "unexpected EOF")),
            }
        }
    }

    /// Returns the RPCs, as the call's connection uses them.
    pub fn rpcs(&self) -> RpcHandlers {
        RpcHandlers::new(self.api.clone())
    }

    /// Ready when a message of `len` bytes may be held in memory.
    fn poll_permit(&mut self, len: usize, cx: &mut Context<'_>) -> Poll<Result<(), RpcError>> {
        if len > BUFFERED_BODY_BYTES && matches!(self.permit, MessagePermit::NotNeeded) {
            let api = self.api.clone();
            let permit = async move {
                let permit = api.body_permit(&api.tracked, len).await?;
                api.reserve_body(len).await.map(|()| permit)
            };
            self.permit = MessagePermit::Waiting(Box::pin(permit));
        }
        if let MessagePermit::Waiting(permit) = &mut self.permit {
            let permit = ready!(permit.as_mut().poll(cx));
            self.permit = MessagePermit::Rejected;
            self.permit = MessagePermit::Granted(permit?);
            self.decoder.reserve();
        }
        Poll::Ready(Ok(()))
    }

    /// Passes the permit, if there is one, to the complete message.
    fn with_permit(&mut self, message: Bytes) -> Bytes {
        match mem::take(&mut self.permit) {
            MessagePermit::Granted(permit) => permit.attach_to(message),
            _ => message,
        }
    }

    /// Polls for the request message of an RPC that takes exactly one. A missing message is an
    /// error.
    pub fn poll_single(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, RpcError>> {
        const NONE: RpcError = RpcError::new(
            Code::Internal,
            "cardinality violation: received no request message from non-client-streaming RPC",
        );
        self.poll_message(cx).map(|message| message.unwrap_or(Err(NONE)))
    }

    /// Whether the client has ended its request.
    pub fn has_ended(&self) -> bool {
        self.has_ended || self.body.is_end_stream()
    }

    /// Waits for the client to end its request, discarding any remaining data.
    pub async fn finish(&mut self) {
        self.permit = MessagePermit::NotNeeded;
        discard(&mut self.body, self.decoder.announced_len().unwrap_or(0)).await;
    }

    fn decompress(&self, bytes: &[u8]) -> Result<Bytes, RpcError> {
        match self.encoding {
            Encoding::Gzip => gunzip(bytes, self.decoder.limit()),
            Encoding::Identity => Err(RpcError::new(
                Code::Internal,
                "grpc: compressed flag set with identity or empty encoding",
            )),
        }
    }

    fn fail(&mut self, error: RpcError) -> Poll<Option<Result<Bytes, RpcError>>> {
        self.has_ended = true;
        Poll::Ready(Some(Err(error)))
    }
}

/// Returns the decompressed size that the trailer of gzip data declares.
fn inflated_len(bytes: &[u8]) -> usize {
    bytes.last_chunk().map_or(0, |len| u32::from_le_bytes(*len) as usize)
}

/// Decompresses a message. Fails if the output exceeds `limit` bytes, so that a small message
/// cannot exhaust memory.
fn gunzip(bytes: &[u8], limit: usize) -> Result<Bytes, RpcError> {
    let mut decompressed = Vec::new();
    let mut decoder = MultiGzDecoder::new(bytes).take(limit as u64 + 1);
    if let Err(error) = decoder.read_to_end(&mut decompressed) {
        let text = format!("grpc: failed to decompress the received message: {error}");
        return Err(RpcError::with_text(Code::Internal, text));
    }
    if decompressed.len() > limit {
        let text = format!("grpc: received message after decompression larger than max {limit}");
        return Err(RpcError::with_text(Code::ResourceExhausted, text));
    }
    Ok(decompressed.into())
}

impl Stream for GrpcRequestStream {
    type Item = Result<Bytes, RpcError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_message(cx)
    }
}

impl From<GrpcFrameError> for RpcError {
    fn from(error: GrpcFrameError) -> RpcError {
        let code = match error {
            GrpcFrameError::TooLarge { .. } => Code::ResourceExhausted,
            GrpcFrameError::Format(_) => Code::Internal,
        };
        RpcError::with_text(code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::{Compression, write::GzEncoder};

    use super::*;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn messages_are_decompressed_up_to_the_limit() {
        let two = [gzip(b"two "), gzip(b"members")].concat();
        for (packed, limit, expected) in [
            (gzip(b"message"), 7, Ok(&b"message"[..])),
            (gzip(b"message"), 6, Err("larger than max 6")),
            (gzip(&vec![0; 10_000_000]), 1000, Err("larger than max 1000")),
            (gzip(b""), 0, Ok(b"")),
            (two, 11, Ok(b"two members")),
            (b"nonsense, not gzip".to_vec(), 100, Err("failed to decompress")),
            (gzip(b"message")[..12].to_vec(), 100, Err("failed to decompress")),
            (Vec::new(), 100, Err("failed to decompress")),
        ] {
            let decompressed = gunzip(&packed, limit);
            match expected {
                Ok(expected) => assert_eq!(decompressed.unwrap(), expected),
                Err(text) => assert!(decompressed.unwrap_err().message().contains(text), "{text}"),
            }
        }
    }
}
