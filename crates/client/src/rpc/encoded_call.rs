//! Type-erased unary RPCs. With typed messages, the send and retry code would be monomorphized for
//! every RPC.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use tonic::{
    Code, Status,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use crate::rpc::{RpcError, api::Rpc, staleness::Leaderless};

/// A request, with the constants of its [`Rpc`].
#[derive(Clone)]
pub(crate) struct EncodedRequest {
    pub path: &'static str,
    pub is_read: bool,
    pub leaderless: Leaderless,
    pub message: Bytes,
}

impl EncodedRequest {
    pub fn new<R: Rpc>(request: R) -> EncodedRequest {
        EncodedRequest {
            path: R::PATH,
            is_read: R::IS_READ,
            leaderless: Leaderless::Wait,
            message: request.encode_to_vec().into(),
        }
    }
}

/// A response and the endpoint that sent it.
pub(crate) struct EncodedResponse {
    pub endpoint: String,
    /// The age of its data, if that is stale.
    pub stale_age: Option<Duration>,
    pub message: Bytes,
}

impl EncodedResponse {
    pub fn decode<M: prost::Message + Default>(self) -> Result<M, RpcError> {
        M::decode(self.message)
            .map_err(|error| RpcError::rejected(&self.endpoint, Code::Internal, error.to_string()))
    }
}

/// Passes messages to and from tonic unchanged.
pub(crate) struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = BytesCodec;
    type Decoder = BytesCodec;

    fn encoder(&mut self) -> BytesCodec {
        BytesCodec
    }

    fn decoder(&mut self) -> BytesCodec {
        BytesCodec
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}
