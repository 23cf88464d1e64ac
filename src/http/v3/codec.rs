//! The interface between the RPCs and the formats of their transports.
//!
//! Codecs and responses are trait objects: with type parameters, the code around a handler would be compiled for each
//! RPC and each format.

use std::any::Any;

use bytes::{Bytes, BytesMut};
use prost::{DecodeError, Message};
use serde::Serialize;

use super::{error::RpcError, pb::etcdserverpb::response_op::Response};
use crate::http::chunked::EncodedResponse;

/// The format of one transport.
pub trait Codec: Sync {
    /// Returns the error for a request that is not valid Protobuf.
    fn malformed(&self, error: DecodeError) -> RpcError;
    /// Encodes a response, with the framing that the transport needs.
    fn encode(&self, message: &dyn Encode) -> Bytes;
    /// Prepares the chunks of a long response, which has `len` bytes in Protobuf.
    fn encode_long(&self, response: Response, len: usize) -> EncodedResponse;
    /// Returns the function that frames Protobuf messages, of which several may be sent as one buffer. `None` if
    /// the format is another.
    fn frame_head(&self) -> Option<FrameHead> {
        None
    }
}

/// Writes the head of a frame with a Protobuf message of this length, which the caller appends.
pub type FrameHead = fn(&mut BytesMut, usize);

/// Decodes a request. All transports pass their requests on as Protobuf.
pub fn decode<M: Message + Default>(codec: &dyn Codec, bytes: Bytes) -> Result<M, RpcError> {
    M::decode(bytes).map_err(|error| codec.malformed(error))
}

/// A message that has a form in each format.
pub trait Encode: Any + Send {
    /// Returns the length of the Protobuf form.
    fn protobuf_len(&self) -> usize;
    /// Appends the Protobuf form.
    fn write_protobuf(&self, out: &mut BytesMut);
    /// Appends the JSON form. Fails for a value of an enum that has no name.
    fn write_json(&self, out: &mut Vec<u8>) -> serde_json::Result<()>;
}

impl<M: Message + Serialize + Any> Encode for M {
    fn protobuf_len(&self) -> usize {
        self.encoded_len()
    }

    fn write_protobuf(&self, out: &mut BytesMut) {
        self.encode_raw(out);
    }

    fn write_json(&self, out: &mut Vec<u8>) -> serde_json::Result<()> {
        serde_json::to_writer(out, self)
    }
}
