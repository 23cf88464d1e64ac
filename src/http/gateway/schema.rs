//! The JSON schema of request messages. The tables are generated from the files in `proto/`.

include!(concat!(env!("OUT_DIR"), "/gateway.rs"));

#[derive(Debug)]
pub struct Message {
    /// The fields, in `.proto` declaration order.
    pub fields: &'static [Field],
}

/// A field of a message type.
#[derive(Debug)]
pub struct Field {
    /// The name in the `.proto` file: `range_end`.
    pub name: &'static str,
    /// The name in camel case: `rangeEnd`. Requests may use either.
    pub json_name: &'static str,
    pub number: u32,
    /// The value type.
    pub kind: Kind,
    pub is_repeated: bool,
    /// The index of the enclosing `oneof`.
    pub oneof: Option<i32>,
}

/// The type of a field.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Bool,
    #[allow(dead_code, reason = "no field in proto/ has this type")]
    Int32,
    Int64,
    Uint32,
    Uint64,
    String,
    Bytes,
    /// The names and numbers of the enum's values.
    Enum(&'static [(&'static str, i32)]),
    /// An index into [`MESSAGES`].
    Message(usize),
}

impl Kind {
    /// Returns the type name used in protojson error messages.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Bool => "bool",
            Kind::Int32 => "int32",
            Kind::Int64 => "int64",
            Kind::Uint32 => "uint32",
            Kind::Uint64 => "uint64",
            Kind::String => "string",
            Kind::Bytes => "bytes",
            Kind::Enum(_) => "enum",
            Kind::Message(_) => "message",
        }
    }
}

/// Returns the request type of the RPC with this gRPC path.
pub fn request_of(path: &str) -> Option<&'static Message> {
    let found = REQUESTS.binary_search_by_key(&path, |(path, _)| path).ok()?;
    Some(&MESSAGES[REQUESTS[found].1])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::v3::methods::{Streaming, Unary};

    #[test]
    fn every_rpc_has_its_request() {
        let paths =
            Unary::ALL.iter().map(|row| row.1).chain(Streaming::ALL.iter().map(|row| row.1));
        for path in paths {
            assert!(request_of(path).is_some(), "{path}");
        }
        assert!(request_of("/etcdserverpb.KV/Nope").is_none());
        // The reader tracks the fields it has seen in a 64-bit mask.
        assert!(MESSAGES.iter().all(|message| message.fields.len() <= 64));
    }
}
