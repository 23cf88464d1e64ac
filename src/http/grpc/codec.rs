//! Encodes and decodes Protobuf messages. Responses are encoded directly after their gRPC frame
//! header to avoid an extra copy.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::framing::HEAD_BYTES;
use crate::http::{
    chunked::{Chunks, EncodedResponse},
    v3::{
        codec::{Codec, Encode, FrameHead, Piece},
        error::{Code, RpcError},
        long_response::LongResponse,
        pb::etcdserverpb::{WatchResponse, response_op::Response},
    },
};

/// Maximum size of an outgoing message. Go clients reject anything larger.
pub const SENT_BYTES_MAX: usize = i32::MAX as usize;

/// The Protobuf codec for RPCs. The variants differ in which grpc-go error message they use for a
/// malformed request.
#[derive(Clone, Copy, Debug)]
pub enum Proto {
    /// For an RPC that takes one request.
    Unary,
    /// For an RPC that takes a stream of requests.
    Streamed,
}

impl Codec for Proto {
    fn malformed(&self, error: prost::DecodeError) -> RpcError {
        let what = match self {
            Proto::Unary => "grpc: error unmarshalling request",
            Proto::Streamed => "grpc: failed to unmarshal the received message",
        };
        RpcError::with_text(Code::Internal, format!("{what}: {error}"))
    }

    fn encode(&self, message: &dyn Encode) -> Bytes {
        frame_with(message.protobuf_len(), |out| message.write_protobuf(out))
    }

    fn encode_long(&self, response: Response, len: usize) -> EncodedResponse {
        if len > SENT_BYTES_MAX {
            return Bytes::new().into();
        }
        let mut head = BytesMut::new();
        put_head(&mut head, len);
        Chunks::new(LongResponse::protobuf(head.into(), response), HEAD_BYTES + len).into()
    }

    fn encode_piece(&self, response: &WatchResponse, piece: Piece) -> Bytes {
        if piece.response_len > SENT_BYTES_MAX {
            return Bytes::new();
        }
        let mut out = BytesMut::with_capacity(HEAD_BYTES + response.protobuf_len());
        if piece.is_first {
            put_head(&mut out, piece.response_len);
            response.write_protobuf(&mut out);
        } else {
            response.events.iter().for_each(|event| event.put_field(&mut out));
        }
        out.freeze()
    }

    fn frame_head(&self) -> Option<FrameHead> {
        Some(put_head)
    }
}

fn put_head(out: &mut BytesMut, len: usize) {
    out.put_u8(0); // not compressed
    out.put_u32(len as u32);
}

/// Encodes a message in its gRPC frame. Returns no bytes if it exceeds [`SENT_BYTES_MAX`].
pub fn frame<M: prost::Message>(message: &M) -> Bytes {
    frame_with(message.encoded_len(), |out| message.encode_raw(out))
}

fn frame_with(len: usize, write_message: impl FnOnce(&mut BytesMut)) -> Bytes {
    if len > SENT_BYTES_MAX {
        return Bytes::new();
    }
    let mut out = BytesMut::with_capacity(HEAD_BYTES + len);
    put_head(&mut out, len);
    write_message(&mut out);
    out.freeze()
}

/// The error that is sent instead of a message longer than [`SENT_BYTES_MAX`].
pub fn too_long() -> RpcError {
    let text = format!("grpc: trying to send message larger than max (vs. {SENT_BYTES_MAX})");
    RpcError::with_text(Code::ResourceExhausted, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::v3::{codec::decode, pb::etcdserverpb::PutRequest};

    #[test]
    fn a_message_and_its_frame_are_one_buffer() {
        let put = PutRequest { key: "k".into(), ..PutRequest::default() };
        let bytes = Proto::Unary.encode(&put);
        assert_eq!(bytes[..], [0, 0, 0, 0, 3, 0x0a, 1, b'k']);
        let decoded: PutRequest =
            decode(&Proto::Unary, bytes.slice(HEAD_BYTES..)).expect("just encoded");
        assert_eq!(decoded, put);
    }

    #[test]
    fn malformed_messages_are_rejected() {
        for (codec, text) in [
            (Proto::Unary, "grpc: error unmarshalling request: "),
            (Proto::Streamed, "grpc: failed to unmarshal the received message: "),
        ] {
            let decoded = decode::<PutRequest>(&codec, Bytes::from_static(b"\xff"));
            let error = decoded.expect_err("nonsense");
            assert_eq!(error.code(), Code::Internal);
            assert!(error.message().starts_with(text), "{error}");
        }
    }
}
