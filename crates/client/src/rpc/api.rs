//! The etcd v3 API messages and the response type of each request, generated at build time from the
//! files in proto/.
//!
//! `serde` serializes messages the way `etcdctl --write-out=json` prints them.

#![allow(
    clippy::all,
    clippy::pedantic,
    dead_code,
    reason = "generated code; see proto/ for documentation"
)]

use ::base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use prost::Message;
use serde::{Serialize as _, Serializer};

include!(concat!(env!("OUT_DIR"), "/messages.rs"));

/// The request of a unary RPC.
pub trait Rpc: Message + Clone + 'static {
    /// The HTTP/2 path.
    const PATH: &'static str;
    /// Whether the RPC is read-only.
    const IS_READ: bool;
    type Response: Message + Default + 'static;
}

/// The request of an RPC with streaming responses.
pub trait StreamRpc: Message + 'static {
    /// The HTTP/2 path.
    const PATH: &'static str;
    /// Whether a member without a leader ends the stream.
    const NEEDS_LEADER: bool;
    type Response: Message + Default + 'static;
}

include!(concat!(env!("OUT_DIR"), "/rpcs.rs"));

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn base64<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&BASE64_STANDARD.encode(bytes))
}

/// Serializes each item in base64.
pub fn base64_list<S: Serializer>(list: &[Bytes], serializer: S) -> Result<S::Ok, S::Error> {
    let encoded: Vec<String> = list.iter().map(|bytes| BASE64_STANDARD.encode(bytes)).collect();
    encoded.serialize(serializer)
}
