//! Encodes responses using the Protobuf JSON mapping: field names as in the `.proto` files, 64-bit
//! integers as strings, bytes as base64, and default values omitted. Requests arrive here as
//! Protobuf, already converted by [`super::request`].

use bytes::{Buf as _, BufMut as _, Bytes};

use crate::http::{
    chunked::{Chunks, EncodedResponse},
    v3::{
        codec::{Codec, Encode, Piece},
        error::{Code, RpcError},
        long_response::LongResponse,
        pb::etcdserverpb::{WatchResponse, response_op::Response},
    },
};

/// The error for a response that has no JSON representation, such as one with an unknown enum
/// number.
pub const NO_JSON_FORM: RpcError =
    RpcError::new(Code::Internal, "failed to encode the response as JSON");

/// The JSON codec for RPCs.
#[derive(Clone, Copy, Debug)]
pub enum Json {
    /// A single response that makes up the entire body.
    Unary,
    /// A stream of responses: each is a line of the form `{"result":…}`.
    Lines,
}

impl Codec for Json {
    fn malformed(&self, error: prost::DecodeError) -> RpcError {
        RpcError::with_text(Code::InvalidArgument, error.to_string())
    }

    /// The result is prefixed with the message's Protobuf length, for metrics; [`split_len`] strips
    /// the prefix. The result is empty if the message has no JSON representation.
    fn encode(&self, message: &dyn Encode) -> Bytes {
        let mut out = Vec::with_capacity(256);
        out.put_u64(message.protobuf_len() as u64);
        if let Json::Lines = self {
            out.extend_from_slice(br#"{"result":"#);
        }
        if message.write_json(&mut out).is_err() {
            return Bytes::new();
        }
        if let Json::Lines = self {
            out.extend_from_slice(b"}\n");
        }
        Bytes::from(out)
    }

    /// Only the first piece has a length other than 0.
    fn encode_piece(&self, response: &WatchResponse, piece: Piece) -> Bytes {
        /// The events are the last field of a line.
        const END: &[u8] = b"]}}\n";
        let mut out = Vec::new();
        if piece.is_first {
            out.put_u64(piece.response_len as u64);
            let Ok((_, line)) = split_len(Json::Lines.encode(response)) else {
                return Bytes::new();
            };
            out.extend_from_slice(
                line.strip_suffix(END).expect("a line that ends with its events"),
            );
        } else {
            out.put_u64(0);
            for event in &response.events {
                out.push(b',');
                serde_json::to_writer(&mut out, event)
                    .expect("an event has only texts and numbers");
            }
        }
        if piece.is_last {
            out.extend_from_slice(END);
        }
        Bytes::from(out)
    }

    fn piece_len(&self, response: &WatchResponse, piece: Piece) -> usize {
        split_len(self.encode_piece(response, piece)).map_or(0, |(_, text)| text.len())
    }

    fn encode_long(&self, response: Response, len: usize) -> EncodedResponse {
        let Ok(response) = LongResponse::json(response) else { return Bytes::new().into() };
        let mut chunks = Chunks::measure(response);
        chunks.message_len = len;
        chunks.into()
    }
}

/// Splits an encoded response into its Protobuf length and its JSON.
pub fn split_len(mut encoded: Bytes) -> Result<(usize, Bytes), RpcError> {
    let len = encoded.try_get_u64().map_err(|_| NO_JSON_FORM)?;
    Ok((len as usize, encoded))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::v3::pb::etcdserverpb::{RangeResponse, ResponseHeader};

    #[test]
    fn responses_match_etcds_format() {
        let header =
            ResponseHeader { cluster_id: u64::MAX, member_id: 0, revision: 3, raft_term: 2 };
        let response = RangeResponse { header: Some(header), count: 1, ..RangeResponse::default() };
        let text = r#"{"header":{"cluster_id":"18446744073709551615","revision":"3","raft_term":"2"},"count":"1"}"#;
        let len = prost::Message::encoded_len(&response);
        assert_eq!(split_len(Json::Unary.encode(&response)), Ok((len, text.into())));
        let line = format!("{{\"result\":{text}}}\n");
        assert_eq!(split_len(Json::Lines.encode(&response)), Ok((len, line.into())));
        assert_eq!(split_len(Json::Unary.encode(&RangeResponse::default())), Ok((0, "{}".into())));
        assert_eq!(split_len(Bytes::new()), Err(NO_JSON_FORM));
    }
}
