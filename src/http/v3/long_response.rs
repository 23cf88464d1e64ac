//! Incrementally encodes a large range, delete or transaction response, key by key, as Protobuf or
//! JSON. Everything except the key lists is small and is encoded up front.

use std::mem;

use prost::{
    Message as _,
    encoding::{self, WireType},
};

use super::pb::{
    KeyValue,
    etcdserverpb::{RangeResponse, response_op::Response},
};
use crate::http::chunked::StepEncoder;

enum Part {
    Encoded(Vec<u8>),
    /// A repeated field with this field number.
    ProtobufKeys(u32, Vec<KeyValue>),
    /// The elements of an array.
    JsonKeys(Vec<KeyValue>),
}

/// A response and its encoding progress.
#[derive(Default)]
pub struct LongResponse {
    parts: Vec<Part>,
    next_part: usize,
    next_key: usize,
}

impl LongResponse {
    /// Prepares the Protobuf encoding, prefixed with `frame_head`.
    pub fn protobuf(frame_head: Vec<u8>, response: Response) -> LongResponse {
        let mut parts = vec![Part::Encoded(frame_head)];
        push_protobuf(&mut parts, response);
        LongResponse { parts, ..LongResponse::default() }
    }

    /// Prepares the JSON encoding.
    pub fn json(mut response: Response) -> serde_json::Result<LongResponse> {
        let mut lists = Vec::new();
        take_lists(&mut response, &mut lists);
        let text = match &response {
            Response::ResponseRange(range) => serde_json::to_string(range),
            Response::ResponsePut(put) => serde_json::to_string(put),
            Response::ResponseDeleteRange(delete) => serde_json::to_string(delete),
            Response::ResponseTxn(txn) => serde_json::to_string(txn),
        }?;
        // Each list is now `"kvs":[{}]` or `"prev_kvs":[{}]`. User data cannot match these
        // patterns, because it is all base64-encoded.
        let (mut parts, mut lists) = (Vec::new(), lists.into_iter());
        for text in text.split_inclusive(r#"kvs":["#) {
            let text = if parts.is_empty() { text } else { &text["{}".len()..] };
            parts.push(Part::Encoded(text.into()));
            parts.extend(lists.next().map(Part::JsonKeys));
        }
        Ok(LongResponse { parts, ..LongResponse::default() })
    }
}

/// Takes the non-empty key lists, leaving one empty placeholder key in each.
fn take_lists(response: &mut Response, lists: &mut Vec<Vec<KeyValue>>) {
    let keys = match response {
        Response::ResponseRange(range) => &mut range.kvs,
        Response::ResponseDeleteRange(delete) => &mut delete.prev_kvs,
        Response::ResponsePut(_) => return,
        Response::ResponseTxn(txn) => {
            let inner = txn.responses.iter_mut().filter_map(|op| op.response.as_mut());
            return inner.for_each(|response| take_lists(response, lists));
        }
    };
    if !keys.is_empty() {
        lists.push(mem::replace(keys, vec![KeyValue::default()]));
    }
}

/// Appends the fields of a response. The field numbers match `proto/rpc.proto`.
fn push_protobuf(parts: &mut Vec<Part>, response: Response) {
    match response {
        Response::ResponseRange(mut range) => {
            let start = RangeResponse { header: range.header.take(), ..RangeResponse::default() };
            parts.push(Part::Encoded(start.encode_to_vec()));
            parts.push(Part::ProtobufKeys(2, mem::take(&mut range.kvs)));
            parts.push(Part::Encoded(range.encode_to_vec()));
        }
        Response::ResponsePut(put) => parts.push(Part::Encoded(put.encode_to_vec())),
        Response::ResponseDeleteRange(mut delete) => {
            let keys = Part::ProtobufKeys(3, mem::take(&mut delete.prev_kvs));
            parts.extend([Part::Encoded(delete.encode_to_vec()), keys]);
        }
        Response::ResponseTxn(mut txn) => {
            let operations = mem::take(&mut txn.responses);
            parts.push(Part::Encoded(txn.encode_to_vec()));
            for operation in operations {
                parts.push(field_head(3, operation.encoded_len()));
                let Some(response) = operation.response else { continue };
                parts.push(match &response {
                    Response::ResponseRange(range) => field_head(1, range.encoded_len()),
                    Response::ResponsePut(put) => field_head(2, put.encoded_len()),
                    Response::ResponseDeleteRange(delete) => field_head(3, delete.encoded_len()),
                    Response::ResponseTxn(txn) => field_head(4, txn.encoded_len()),
                });
                push_protobuf(parts, response);
            }
        }
    }
}

/// Returns the bytes that precede an embedded message of this length.
fn field_head(number: u32, len: usize) -> Part {
    let mut head = Vec::new();
    encoding::encode_key(number, WireType::LengthDelimited, &mut head);
    encoding::encode_varint(len as u64, &mut head);
    Part::Encoded(head)
}

impl StepEncoder for LongResponse {
    fn encode_next(&mut self, out: &mut Vec<u8>) -> bool {
        let at = self.next_key;
        self.next_key += 1;
        match self.parts.get(self.next_part) {
            None => return false,
            Some(Part::Encoded(bytes)) if at == 0 => out.extend_from_slice(bytes),
            Some(Part::ProtobufKeys(number, keys)) if at < keys.len() => {
                encoding::message::encode(*number, &keys[at], out);
            }
            Some(Part::JsonKeys(keys)) if at < keys.len() => {
                if at > 0 {
                    out.push(b',');
                }
                serde_json::to_writer(out, &keys[at]).expect("a key has only texts and numbers");
            }
            Some(_) => (self.next_part, self.next_key) = (self.next_part + 1, 0),
        }
        true
    }

    fn rewind(&mut self) {
        (self.next_part, self.next_key) = (0, 0);
    }

    fn held_bytes(&self) -> usize {
        let parts = self.parts.iter().map(|part| match part {
            Part::Encoded(bytes) => bytes.capacity(),
            Part::ProtobufKeys(_, keys) | Part::JsonKeys(keys) => {
                keys.capacity() * size_of::<KeyValue>()
            }
        });
        parts.sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        http::{
            chunked::Chunks,
            v3::pb::etcdserverpb::{
                DeleteRangeResponse, PutResponse, ResponseHeader, ResponseOp, TxnResponse,
            },
        },
        storage::mvcc::record::{KeyHead, KeyRecord},
    };

    #[test]
    fn the_chunks_are_the_message() {
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        let key =
            |len| KeyValue::Stored(KeyRecord::new(br#"kvs":["#, &vec![7; len], KeyHead::default()));
        let keys = |count| (0..count).map(key).collect();
        let range = |count| {
            Response::ResponseRange(RangeResponse {
                header,
                kvs: keys(count),
                more: true,
                count: 9,
            })
        };
        let txn = |responses: Vec<Response>| {
            let responses = responses.into_iter().map(|one| ResponseOp { response: Some(one) });
            TxnResponse { header, succeeded: true, responses: responses.collect() }
        };
        let delete = DeleteRangeResponse { header, deleted: 3, prev_kvs: keys(3) };
        let put = Response::ResponsePut(PutResponse { header, prev_kv: Some(key(5)) });
        let inner =
            Response::ResponseTxn(txn(vec![Response::ResponseDeleteRange(delete), range(1)]));
        let joined = |response| Chunks::measure(response).collect::<Vec<_>>().concat();
        for message in [TxnResponse::default(), txn(vec![range(0), put, inner, range(1000)])] {
            let response = || Response::ResponseTxn(message.clone());
            assert!(
                joined(LongResponse::protobuf(Vec::new(), response())) == message.encode_to_vec()
            );
            assert!(
                joined(LongResponse::json(response()).unwrap())
                    == serde_json::to_vec(&message).unwrap()
            );
        }
    }
}
