//! The DNS actor answers queries for services from this member's applied state. It needs no quorum
//! and sends no messages to other actors.
//!
//! [`engine`] turns a query into a response, [`actor`] owns the mailbox, and [`transport`] reads
//! queries from UDP and TCP sockets. [`hosts`] resolves the host names of instances. They share a
//! dedicated thread, so that a flood of queries cannot delay consensus.

pub(crate) mod actor;
mod encode;
pub mod engine;
#[cfg(test)]
mod engine_tests;
pub(crate) mod hosts;
pub(crate) mod transport;
pub(crate) mod udp;
mod zone;

use std::sync::atomic::AtomicU64;

use hickory_proto::op::ResponseCode;

use crate::{
    actors::mailbox::ActorRequest,
    storage::mvcc::auth::{AuthState, KeySpan},
};

/// A DNS message from a client. If the mailbox is full, the transport responds with SERVFAIL.
#[derive(Debug)]
pub struct DnsQuery {
    /// The message, without TCP's length prefix.
    pub message: Vec<u8>,
    /// The protocol that carried it, which limits the size of the response.
    pub protocol: Protocol,
}

impl ActorRequest for DnsQuery {
    /// `None` if the message must be ignored.
    type Response = Option<DnsResponse>;
}

/// The transport protocol of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Udp,
    Tcp,
}

/// An encoded response.
#[derive(Debug)]
pub struct DnsResponse {
    /// The message, without TCP's length prefix.
    pub message: Vec<u8>,
    pub code: ResponseCode,
    /// Whether some answers did not fit.
    pub is_truncated: bool,
}

/// The `dns-user` option, which determines the keys that DNS may reveal.
#[derive(Clone, Debug, Default)]
pub struct DnsUser(pub Option<String>);

impl DnsUser {
    /// Returns the part of `keys` that DNS may read. While authentication is enabled, this is empty
    /// unless the user is configured and exists.
    pub fn readable_part(&self, auth: &AuthState, keys: &KeySpan) -> Vec<KeySpan> {
        if !auth.enabled() {
            return vec![keys.clone()];
        }
        let permissions =
            self.0.as_ref().and_then(|user| auth.permissions_of(user, auth.revision()));
        permissions.map_or_default(|permissions| permissions.readable_part(keys))
    }
}

/// The response codes that the server sends, with their values of the `code` metric label.
pub const RESPONSE_CODES: [(ResponseCode, &str); 7] = [
    (ResponseCode::NoError, "NOERROR"),
    (ResponseCode::NXDomain, "NXDOMAIN"),
    (ResponseCode::Refused, "REFUSED"),
    (ResponseCode::ServFail, "SERVFAIL"),
    (ResponseCode::FormErr, "FORMERR"),
    (ResponseCode::NotImp, "NOTIMP"),
    (ResponseCode::BADVERS, "BADVERS"),
];

/// The state of the DNS server, for `/metrics`.
#[derive(Debug, Default)]
pub struct DnsStatus {
    pub user: DnsUser,
    /// `dns-address-limit`.
    pub address_limit: Option<usize>,
    /// Responses, in the order of [`RESPONSE_CODES`].
    pub responses: [AtomicU64; RESPONSE_CODES.len()],
    /// Responses that did not have room for all answers.
    pub truncated: AtomicU64,
    /// Idle TCP connections that were closed to make room for new ones.
    pub rejected_connections: AtomicU64,
}
