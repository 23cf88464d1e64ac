//! The subset of the Protobuf messages in etcd's buckets that Callboard needs, and the encoding of
//! revision rows. The messages are duplicated here because storage must not depend on the API code
//! and its generated types.

use bytes::Bytes;
use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint, encoded_len_varint},
};

use crate::{
    command,
    storage::{mvcc::record::KeyHead, v3::RevisionRow},
    types::Revision,
};

/// `mvccpb.KeyValue`, for reading only.
#[derive(Clone, PartialEq, Message)]
pub(super) struct KeyValue {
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

/// `leasepb.Lease`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    #[prost(int64, tag = "3")]
    pub remaining_ttl: i64,
}

/// `etcdserverpb.AlarmMember`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Alarm {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// 1: no space, 2: corrupt.
    #[prost(int32, tag = "2")]
    pub kind: i32,
}

/// `authpb.User`. Does not implement `Debug`, so that the password hash is never printed.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(super) struct User {
    #[prost(bytes = "vec", tag = "1")]
    pub name: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub password_hash: Vec<u8>,
    #[prost(string, repeated, tag = "3")]
    pub roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    pub options: Option<UserOptions>,
}

/// `authpb.UserAddOptions`.
#[derive(Clone, PartialEq, Message)]
pub struct UserOptions {
    #[prost(bool, tag = "1")]
    pub no_password: bool,
}

/// `authpb.Role`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Role {
    #[prost(bytes = "vec", tag = "1")]
    pub name: Vec<u8>,
    #[prost(message, repeated, tag = "2")]
    pub permissions: Vec<Permission>,
}

/// `authpb.Permission`.
#[derive(Clone, PartialEq, Message)]
pub struct Permission {
    /// [`READ`], [`WRITE`] or [`READ_WRITE`].
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub range_end: Bytes,
}

impl From<Permission> for command::Permission {
    fn from(Permission { kind, key, range_end }: Permission) -> command::Permission {
        command::Permission {
            read: matches!(kind, READ | READ_WRITE),
            write: matches!(kind, WRITE | READ_WRITE),
            keys: command::KeyRange { key, range_end },
        }
    }
}

pub(super) const READ: i32 = 0;
pub(super) const WRITE: i32 = 1;
pub(super) const READ_WRITE: i32 = 2;

/// The last byte of a row key that marks a tombstone.
const TOMBSTONE: u8 = b't';
/// The length of a row key without the tombstone marker.
const ROW_KEY_BYTES: usize = 17;

/// Appends a row key: the revision, the sub-revision, and a tombstone marker for a deletion.
pub fn push_key(out: &mut Vec<u8>, row: &RevisionRow<'_>) {
    push_revision(out, row.revision, row.sub);
    if row.written.is_none() {
        out.push(TOMBSTONE);
    }
}

pub(super) fn push_revision(out: &mut Vec<u8>, revision: Revision, sub: u32) {
    out.extend_from_slice(&revision.0.to_be_bytes());
    out.push(b'_');
    out.extend_from_slice(&u64::from(sub).to_be_bytes());
}

/// Parses a row key into the revision, the sub-revision, and whether it is a tombstone. Returns
/// `None` if the key is invalid.
pub(super) fn parse_row_key(key: &[u8]) -> Option<(Revision, u32, bool)> {
    let (position, mark) = key.split_at_checked(ROW_KEY_BYTES)?;
    let (revision, rest) = position.split_first_chunk()?;
    let sub = rest.strip_prefix(b"_")?.first_chunk()?;
    let sub = u32::try_from(u64::from_be_bytes(*sub)).ok()?;
    let deleted = match mark {
        [] => false,
        [TOMBSTONE] => true,
        _ => return None,
    };
    Some((Revision(u64::from_be_bytes(*revision)), sub, deleted))
}

/// Appends a row value: the key and its new version, or only the key for a deletion. Avoids an
/// intermediate copy of the value.
pub fn push_value(out: &mut Vec<u8>, row: &RevisionRow<'_>) {
    push_bytes(out, 1, row.key);
    if let Some(written) = row.written {
        push_number(out, 2, written.create_revision.0);
        push_number(out, 3, written.mod_revision.0);
        push_number(out, 4, written.version);
        push_bytes(out, 5, written.value());
        push_number(out, 6, written.lease.0 as u64);
    }
}

/// Returns the number of bytes that [`push_value`] appends.
pub(super) fn value_len(row: &RevisionRow<'_>) -> usize {
    let number_len = |number: u64| if number == 0 { 0 } else { 1 + encoded_len_varint(number) };
    let bytes_len = |bytes: &[u8]| number_len(bytes.len() as u64) + bytes.len();
    let written_len = row.written.map_or(0, |written| {
        let KeyHead { create_revision, mod_revision, version, lease, .. } = **written;
        let numbers = [create_revision.0, mod_revision.0, version, lease.0 as u64];
        numbers.into_iter().map(number_len).sum::<usize>() + bytes_len(written.value())
    });
    bytes_len(row.key) + written_len
}

fn push_bytes(out: &mut Vec<u8>, tag: u32, bytes: &[u8]) {
    if !bytes.is_empty() {
        encode_key(tag, WireType::LengthDelimited, out);
        encode_varint(bytes.len() as u64, out);
        out.extend_from_slice(bytes);
    }
}

fn push_number(out: &mut Vec<u8>, tag: u32, number: u64) {
    if number != 0 {
        encode_key(tag, WireType::Varint, out);
        encode_varint(number, out);
    }
}
