//! Counts the operations of an encoded request without decoding it. An operation of two bytes takes
//! hundreds once it is decoded, so the size of a request does not bound its memory.

use std::iter;

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The numbers of the fields of `TxnRequest`.
pub const COMPARE: u32 = 1;
pub const BRANCHES: [u32; 2] = [2, 3];
/// The number of `RequestOp.request_txn`.
pub const NESTED_TXN: u32 = 4;
/// The decoder rejects deeper transactions: each takes two of its 100 levels.
pub const DEPTH_MAX: usize = 50;
/// The decoder allocates this many items for a list that is not empty.
const CAPACITY_MIN: usize = 4;

/// The lists of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListSizes {
    /// The most items that decoding the request allocates.
    pub items: usize,
    /// The length of the longest list.
    pub longest: usize,
}

/// A field that is not valid Protobuf.
#[derive(Debug)]
pub struct Malformed;

/// Returns the number and the content of each length-delimited field, up to the first error.
pub fn fields(mut message: &[u8]) -> impl Iterator<Item = Result<(u32, &[u8]), Malformed>> {
    iter::from_fn(move || {
        let field = next_field(&mut message).transpose()?;
        if field.is_err() {
            message = &[];
        }
        Some(field)
    })
}

/// Returns the contents of the fields with this number.
pub fn list(message: &[u8], number: u32) -> impl Iterator<Item = &[u8]> {
    fields(message).flatten().filter(move |field| field.0 == number).map(|field| field.1)
}

fn next_field<'a>(message: &mut &'a [u8]) -> Result<Option<(u32, &'a [u8])>, Malformed> {
    while !message.is_empty() {
        let (number, wire_type) = decode_key(message).map_err(|_| Malformed)?;
        if wire_type == WireType::LengthDelimited {
            let len = decode_varint(message).ok().and_then(|len| usize::try_from(len).ok());
            let content = len.and_then(|len| message.split_off(..len)).ok_or(Malformed)?;
            return Ok(Some((number, content)));
        }
        skip_field(wire_type, number, message, DecodeContext::default()).map_err(|_| Malformed)?;
    }
    Ok(None)
}

/// Measures a `TxnRequest`, including its conditions and nested transactions.
pub fn of_txn(request: &[u8]) -> ListSizes {
    let mut sizes = ListSizes::default();
    if add_txn(request, 0, &mut sizes).is_err() {
        // The decoder notices that a field exceeds its message only after it has decoded the field.
        sizes.items = request.len();
    }
    sizes
}

fn add_txn(txn: &[u8], depth: usize, sizes: &mut ListSizes) -> Result<(), Malformed> {
    let mut lengths = [0; 3];
    for field in fields(txn) {
        let (number, item) = field?;
        let Some(len) = lengths.get_mut((number - COMPARE) as usize) else { continue };
        *len += 1;
        sizes.longest = sizes.longest.max(*len);
        if number == COMPARE || depth == DEPTH_MAX {
            continue;
        }
        for field in fields(item) {
            if let (NESTED_TXN, nested) = field? {
                add_txn(nested, depth + 1, sizes)?;
            }
        }
    }
    let allocated = lengths.into_iter().filter(|&len| len > 0).map(|len| len.max(CAPACITY_MIN));
    sizes.items += allocated.sum::<usize>();
    Ok(())
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::http::v3::pb::etcdserverpb::{
        Compare, PutRequest, RequestOp, TxnRequest, request_op::Request,
    };

    #[test]
    fn all_lists_of_a_transaction_are_counted() {
        let op = |request| RequestOp { request: Some(request) };
        // The value is a list of operations too.
        let put = PutRequest { value: b"\x12\0".repeat(99).into(), lease: 7, ..<_>::default() };
        let puts = |count| vec![op(Request::RequestPut(put.clone())); count];
        let compare = vec![Compare::default(); 7];
        let inner = TxnRequest { compare, success: puts(1), failure: puts(20) };
        let outer = TxnRequest {
            failure: vec![op(Request::RequestTxn(inner.clone())); 5],
            ..inner.clone()
        };
        for (txn, items, longest) in
            [(TxnRequest::default(), 0, 0), (inner, 31, 20), (outer, 16 + 5 * 31, 20)]
        {
            assert_eq!(of_txn(&txn.encode_to_vec()), ListSizes { items, longest });
        }
    }

    #[test]
    fn no_other_field_hides_a_list() {
        let operations = b"\x12\0".repeat(50);
        // A number, a group, an unknown field, and a nested transaction that exceeds its operation.
        for start in [&b"\x78\x01"[..], b"\x7b\x78\x01\x7c", b"\x7a\x01x", b"\x12\x02\x22\x64"] {
            assert!(of_txn(&[start, &operations].concat()).items >= 50, "{start:?}");
        }
    }

    #[test]
    fn nesting_is_followed_as_deep_as_the_decoder_goes() {
        let mut txn = TxnRequest::default();
        for depth in 1..=DEPTH_MAX + 5 {
            let success = vec![RequestOp { request: Some(Request::RequestTxn(txn)) }];
            txn = TxnRequest { success, ..TxnRequest::default() };
            let request = txn.encode_to_vec();
            let is_counted = of_txn(&request).items == depth * CAPACITY_MIN;
            assert!(is_counted || TxnRequest::decode(&request[..]).is_err(), "{depth}");
        }
    }
}
