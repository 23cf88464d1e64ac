//! Encodes and decodes Protobuf messages. Responses are encoded right behind their gRPC frame header, so that no
//! byte is copied again.

use bytes::{BufMut as _, Bytes, BytesMut};
use serde::{Serialize, de::DeserializeOwned};

use super::framing::HEAD_BYTES;
use crate::http::{
    pieces::{EncodedResponse, Pieces},
    v3::{
        error::{Code, RpcError},
        long_response::LongResponse,
        methods::{Codec, FrameHead},
        pb::etcdserverpb::response_op::Response,
    },
};

/// The longest message that is sent: Go's clients accept no longer one.
pub const SENT_BYTES_MAX: usize = i32::MAX as usize;

/// The Protobuf codec of RPCs.
#[derive(Clone, Copy, Debug)]
pub struct Proto {
    /// Whether the RPC takes a stream of requests. grpc-go's decoding errors differ then.
    pub streamed: bool,
}

impl Proto {
    /// Decodes a message. Unlike [`Codec::decode`] it accepts messages without a JSON form.
    pub fn read<M: prost::Message + Default>(self, bytes: Bytes) -> Result<M, RpcError> {
        M::decode(bytes).map_err(|error| {
            let what = if self.streamed {
                "grpc: failed to unmarshal the received message"
            } else {
                "grpc: error unmarshalling request"
            };
            RpcError::with_text(Code::Internal, format!("{what}: {error}"))
        })
    }
}

impl Codec for Proto {
    fn decode<M: prost::Message + Default + DeserializeOwned>(
        self,
        bytes: Bytes,
    ) -> Result<M, RpcError> {
        self.read(bytes)
    }

    fn encode<M: prost::Message + Serialize>(self, message: &M) -> Bytes {
        frame(message)
    }

    fn encode_long(self, response: Response, len: usize) -> EncodedResponse {
        if len > SENT_BYTES_MAX {
            return Bytes::new().into();
        }
        let mut head = BytesMut::new();
        put_head(&mut head, len);
        Pieces::new(LongResponse::protobuf(head.into(), response), HEAD_BYTES + len).into()
    }

    fn frame_head(self) -> Option<FrameHead> {
        Some(put_head)
    }
}

fn put_head(out: &mut BytesMut, len: usize) {
    out.put_u8(0); // not compressed
    out.put_u32(len as u32);
}

/// Encodes a message in its gRPC frame. Returns no bytes if it exceeds [`SENT_BYTES_MAX`].
pub fn frame<M: prost::Message>(message: &M) -> Bytes {
    let len = message.encoded_len();
    if len > SENT_BYTES_MAX {
        return Bytes::new();
    }
    let mut out = BytesMut::with_capacity(HEAD_BYTES + len);
    put_head(&mut out, len);
    message.encode_raw(&mut out);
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
    use crate::http::v3::pb::etcdserverpb::PutRequest;

    #[test]
    fn a_message_and_its_frame_are_one_buffer() {
        let put = PutRequest { key: "k".into(), ..PutRequest::default() };
        let bytes = Proto { streamed: false }.encode(&put);
        assert_eq!(bytes[..], [0, 0, 0, 0, 3, 0x0a, 1, b'k']);
        let decoded: PutRequest =
            Proto { streamed: false }.decode(bytes.slice(HEAD_BYTES..)).expect("just encoded");
        assert_eq!(decoded, put);
    }

    #[test]
    fn malformed_messages_are_rejected() {
        for (streamed, text) in [
            (false, "grpc: error unmarshalling request: "),
            (true, "grpc: failed to unmarshal the received message: "),
        ] {
            let decoded = Proto { streamed }.decode::<PutRequest>(Bytes::from_static(b"\xff"));
            let error = decoded.expect_err("nonsense");
            assert_eq!(error.code, Code::Internal);
            assert!(error.message.starts_with(text), "{error}");
        }
    }
}
