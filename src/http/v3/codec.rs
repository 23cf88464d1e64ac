//! The interface between the RPCs and the wire formats of their transports.
//!
//! Codecs and responses are trait objects: with generics, the code around each handler would be
//! monomorphized for every combination of RPC and format.

use std::any::Any;

use bytes::{Bytes, BytesMut};
use prost::{DecodeError, Message};
use serde::Serialize;

use super::{
    error::RpcError,
    pb::etcdserverpb::{WatchResponse, response_op::Response},
};
use crate::http::chunked::EncodedResponse;

/// The wire format of a transport.
pub trait Codec: Sync {
    /// Returns the error for a request that is not valid Protobuf.
    fn malformed(&self, error: DecodeError) -> RpcError;
    /// Encodes a response, with the framing that the transport needs.
    fn encode(&self, message: &dyn Encode) -> Bytes;
    /// Prepares chunked encoding of a large response whose Protobuf size is `len` bytes.
    fn encode_long(&self, response: Response, len: usize) -> EncodedResponse;
    /// Encodes a piece of a watch response. `response` has only the events of that piece. Returns no
    /// bytes if the response cannot be sent.
    fn encode_piece(&self, response: &WatchResponse, piece: Piece) -> Bytes;
    /// Returns how many bytes of the client's stream such a piece takes.
    fn piece_len(&self, response: &WatchResponse, piece: Piece) -> usize {
        self.encode_piece(response, piece).len()
    }
    /// Returns the function that frames Protobuf messages, so that several can be sent in one
    /// buffer. `None` for other formats.
    fn frame_head(&self) -> Option<FrameHead> {
        None
    }
}

/// The position of some events in a watch response that is too large to be encoded at once.
#[derive(Clone, Copy, Debug)]
pub struct Piece {
    /// Whether the response starts with this piece.
    pub is_first: bool,
    /// Whether it ends with this piece.
    pub is_last: bool,
    /// The Protobuf size of the whole response, in bytes.
    pub response_len: usize,
    /// For the first piece of a text, the sum of [`Codec::piece_len`] of the others. Otherwise 0.
    pub rest_len: usize,
}

/// Writes the frame header for a Protobuf message of this length. The caller appends the message.
pub type FrameHead = fn(&mut BytesMut, usize);

/// Decodes a request. All transports deliver requests as Protobuf.
pub fn decode<M: Message + Default>(codec: &dyn Codec, bytes: Bytes) -> Result<M, RpcError> {
    M::decode(bytes).map_err(|error| codec.malformed(error))
}

/// A message that can be encoded in every format.
pub trait Encode: Any + Send {
    fn protobuf_len(&self) -> usize;
    fn write_protobuf(&self, out: &mut BytesMut);
    /// Appends the JSON encoding. Fails on an enum value that has no name.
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
