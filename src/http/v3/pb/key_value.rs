//! `mvccpb.KeyValue`, backed by the store's records: a key version is shared rather than copied
//! until it is encoded into a response.

use std::hash::{Hash, Hasher};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::{Buf, BufMut, Bytes};
use prost::{
    DecodeError, Message,
    encoding::{self, DecodeContext, WireType},
};
use serde::{Serialize, Serializer, ser::SerializeStruct as _};

use crate::{
    storage::mvcc::record::{KeyHead, KeyRecord},
    types::Revision,
};

/// A key with its value and revisions.
#[derive(Clone, Debug)]
pub enum KeyValue {
    /// A version of a key in the store.
    Stored(KeyRecord),
    /// A version without its value.
    KeyOnly(KeyRecord),
    /// A deleted key, and the revision that deleted it.
    Deleted(KeyRecord, Revision),
    Decoded(Box<KeyValueMessage>),
}

/// The key as a plain message with its fields.
#[derive(Clone, PartialEq, Message)]
pub struct KeyValueMessage {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(int64, tag = "2")]
    pub create_revision: i64,
    #[prost(int64, tag = "3")]
    pub mod_revision: i64,
    #[prost(int64, tag = "4")]
    pub version: i64,
    #[prost(bytes = "bytes", tag = "5")]
    pub value: Bytes,
    #[prost(int64, tag = "6")]
    pub lease: i64,
}

/// The fields, borrowed from any variant.
#[derive(PartialEq, Eq, Hash)]
pub struct Fields<'a> {
    pub key: &'a [u8],
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub value: &'a [u8],
    pub lease: i64,
}

impl<'a> Fields<'a> {
    pub fn new(key: &'a [u8], head: &KeyHead, value: &'a [u8]) -> Fields<'a> {
        Fields {
            key,
            create_revision: head.create_revision.0 as i64,
            mod_revision: head.mod_revision.0 as i64,
            version: head.version as i64,
            value,
            lease: head.lease.0,
        }
    }

    pub fn of(record: &'a KeyRecord) -> Fields<'a> {
        Fields::new(record.key(), record, record.value())
    }
}

impl KeyValue {
    pub fn fields(&self) -> Fields<'_> {
        match self {
            KeyValue::Stored(record) => Fields::of(record),
            KeyValue::KeyOnly(record) => Fields::new(record.key(), record, &[]),
            KeyValue::Deleted(record, revision) => Fields {
                key: record.key(),
                create_revision: 0,
                mod_revision: revision.0 as i64,
                version: 0,
                value: &[],
                lease: 0,
            },
            KeyValue::Decoded(message) => Fields {
                key: &message.key,
                create_revision: message.create_revision,
                mod_revision: message.mod_revision,
                version: message.version,
                value: &message.value,
                lease: message.lease,
            },
        }
    }

    pub fn key(&self) -> &[u8] {
        self.fields().key
    }

    pub fn value(&self) -> &[u8] {
        self.fields().value
    }

    /// Copies the fields into a plain message.
    pub fn to_message(&self) -> KeyValueMessage {
        let fields = self.fields();
        KeyValueMessage {
            key: Bytes::copy_from_slice(fields.key),
            create_revision: fields.create_revision,
            mod_revision: fields.mod_revision,
            version: fields.version,
            value: Bytes::copy_from_slice(fields.value),
            lease: fields.lease,
        }
    }
}

impl PartialEq for KeyValue {
    fn eq(&self, other: &Self) -> bool {
        self.fields() == other.fields()
    }
}

impl Eq for KeyValue {}

impl Hash for KeyValue {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.fields().hash(state);
    }
}

impl Default for KeyValue {
    fn default() -> Self {
        KeyValue::Decoded(Box::default())
    }
}

fn bytes_len(tag: u32, bytes: &[u8]) -> usize {
    if bytes.is_empty() {
        return 0;
    }
    encoding::key_len(tag) + encoding::encoded_len_varint(bytes.len() as u64) + bytes.len()
}

fn put_bytes(tag: u32, bytes: &[u8], buf: &mut impl BufMut) {
    if !bytes.is_empty() {
        encoding::encode_key(tag, WireType::LengthDelimited, buf);
        encoding::encode_varint(bytes.len() as u64, buf);
        buf.put_slice(bytes);
    }
}

fn number_len(tag: u32, number: i64) -> usize {
    if number == 0 { 0 } else { encoding::int64::encoded_len(tag, &number) }
}

fn put_number(tag: u32, number: i64, buf: &mut impl BufMut) {
    if number != 0 {
        encoding::int64::encode(tag, &number, buf);
    }
}

impl Message for KeyValue {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        let fields = self.fields();
        put_bytes(1, fields.key, buf);
        put_number(2, fields.create_revision, buf);
        put_number(3, fields.mod_revision, buf);
        put_number(4, fields.version, buf);
        put_bytes(5, fields.value, buf);
        put_number(6, fields.lease, buf);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        if !matches!(self, KeyValue::Decoded(_)) {
            *self = KeyValue::Decoded(Box::new(self.to_message()));
        }
        match self {
            KeyValue::Decoded(message) => message.merge_field(tag, wire_type, buf, ctx),
            _ => Ok(()),
        }
    }

    fn encoded_len(&self) -> usize {
        let fields = self.fields();
        bytes_len(1, fields.key)
            + number_len(2, fields.create_revision)
            + number_len(3, fields.mod_revision)
            + number_len(4, fields.version)
            + bytes_len(5, fields.value)
            + number_len(6, fields.lease)
    }

    fn clear(&mut self) {
        *self = KeyValue::default();
    }
}

impl Serialize for KeyValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let fields = self.fields();
        let numbers = [
            ("create_revision", fields.create_revision),
            ("mod_revision", fields.mod_revision),
            ("version", fields.version),
        ];
        let mut out = serializer.serialize_struct("mvccpb.KeyValue", 6)?;
        if !fields.key.is_empty() {
            out.serialize_field("key", &STANDARD.encode(fields.key))?;
        }
        for (name, number) in numbers.into_iter().filter(|(_, number)| *number != 0) {
            out.serialize_field(name, &number.to_string())?;
        }
        if !fields.value.is_empty() {
            out.serialize_field("value", &STANDARD.encode(fields.value))?;
        }
        if fields.lease != 0 {
            out.serialize_field("lease", &fields.lease.to_string())?;
        }
        out.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{storage::mvcc::record::KeyHead, types::LeaseId};

    #[test]
    fn all_variants_encode_like_the_message() {
        let head = KeyHead {
            create_revision: Revision(2),
            mod_revision: Revision(300),
            version: 4,
            lease: LeaseId(-1),
            ..KeyHead::default()
        };
        let record = KeyRecord::new(b"key", b"value", head);
        let start = r#""key":"a2V5","create_revision":"2","mod_revision":"300","version":"4""#;
        for (value, fields) in [
            (
                KeyValue::Stored(record.clone()),
                format!(r#"{start},"value":"dmFsdWU=","lease":"-1""#),
            ),
            (KeyValue::KeyOnly(record.clone()), format!(r#"{start},"lease":"-1""#)),
            (
                KeyValue::Deleted(record, Revision(301)),
                r#""key":"a2V5","mod_revision":"301""#.into(),
            ),
            (KeyValue::default(), String::new()),
        ] {
            let encoded = value.encode_to_vec();
            assert_eq!(encoded, value.to_message().encode_to_vec(), "{value:?}");
            assert_eq!(encoded.len(), value.encoded_len(), "{value:?}");
            let read = KeyValue::decode(&encoded[..]).unwrap();
            assert_eq!(read.to_message(), value.to_message());
            assert_eq!(serde_json::to_string(&value).unwrap(), format!("{{{fields}}}"));
        }
    }
}
