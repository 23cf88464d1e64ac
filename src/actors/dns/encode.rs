//! Encodes a DNS response within a size limit.
//!
//! `Message::to_vec` is not enough here: it needs all records up front, drops the OPT record of a
//! full message, and reports truncation even if only additional records were omitted.

use std::iter;

use hickory_proto::{
    ProtoError,
    op::{Edns, Header, HeaderCounts, Message, Metadata, ResponseCode},
    rr::Record,
    serialize::binary::{BinEncodable as _, BinEncoder},
};

use super::{DnsResponse, Protocol};

/// The largest UDP response, regardless of the client's EDNS size. HAProxy does not fall back from
/// UDP to TCP, and is often configured with this size.
const UDP_BYTES_MAX: u16 = 8192;
/// The EDNS size that the server advertises for queries.
pub const QUERY_BYTES_MAX: u16 = 1232;
/// The size of an OPT record without options.
const OPT_BYTES: u16 = 11;

/// An answer record, and the additional records that belong to it.
pub type Answer = (Record, Vec<Record>);

/// Returns the size limit of the response to `query`.
pub fn bytes_max(query: &Message, protocol: Protocol) -> u16 {
    match protocol {
        Protocol::Udp => query.max_payload().min(UDP_BYTES_MAX),
        Protocol::Tcp => u16::MAX,
    }
}

/// Encodes the response to `query`. `answers` is consumed only as far as the records fit. If
/// `is_subset`, they are a sample anyway, so omitting more is not a truncation.
pub fn encode(
    query: &Message,
    protocol: Protocol,
    code: ResponseCode,
    answers: impl Iterator<Item = Answer>,
    is_subset: bool,
    authority: Option<Record>,
) -> Result<DnsResponse, ProtoError> {
    let bytes_max = bytes_max(query, protocol);
    let mut metadata = Metadata::response_from_request(&query.metadata);
    metadata.response_code = code;
    metadata.authoritative = matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
    let mut counts = HeaderCounts { queries: 0, answers: 0, authorities: 0, additionals: 0 };

    let mut message = Vec::new();
    let mut encoder = BinEncoder::new(&mut message);
    encoder.set_max_size(bytes_max - if query.edns.is_some() { OPT_BYTES } else { 0 });
    let header = encoder.place::<Header>()?;
    counts.queries = encoder.emit_all(query.queries.iter().take(1))? as u16;
    let (mut additionals, mut is_truncated) = (Vec::new(), false);
    for (answer, additional) in answers {
        if !emit_if_fits(&mut encoder, &answer)? {
            is_truncated = !is_subset || counts.answers == 0;
            break;
        }
        counts.answers += 1;
        additionals.extend(additional);
    }
    if let Some(authority) = authority {
        counts.authorities = emit_if_fits(&mut encoder, &authority)?.into();
    }
    for additional in &additionals {
        if !emit_if_fits(&mut encoder, additional)? {
            break; // not a truncation: the client can look up the rest (RFC 2181, section 9)
        }
        counts.additionals += 1;
    }
    if let Some(requested) = &query.edns {
        let mut edns = Edns::new();
        edns.set_max_payload(QUERY_BYTES_MAX).set_rcode_high(code.high());
        edns.set_dnssec_ok(requested.flags().dnssec_ok);
        encoder.set_max_size(bytes_max);
        edns.emit(&mut encoder)?;
        counts.additionals += 1;
    }
    // TC tells the client to use TCP. Resolvers discard a TCP response that has it.
    metadata.truncation = is_truncated && protocol == Protocol::Udp;
    header.replace(&mut encoder, Header { metadata, counts })?;
    Ok(DnsResponse { message, code, is_truncated })
}

fn emit_if_fits(encoder: &mut BinEncoder<'_>, record: &Record) -> Result<bool, ProtoError> {
    match encoder.emit_all(iter::once(record)) {
        Ok(_) => Ok(true),
        Err(ProtoError::NotAllRecordsWritten { .. }) => {
            encoder.trim(); // removes the partial record
            Ok(false)
        }
        Err(error) => Err(error),
    }
}
