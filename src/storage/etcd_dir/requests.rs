//! Decodes the v3 requests in etcd's log, which are fields of `etcdserverpb.InternalRaftRequest`.
//! An unknown request is an error, because it might have changed the store.

use bytes::Bytes;
use prost::{
    Message, Oneof,
    encoding::{self, DecodeContext, WireType},
};

use super::error::EntryError;
use crate::{
    command::{
        AlarmKind, AuthChange, CompareResult, CompareTarget, KeyRange, V3Compare, V3DeleteRange,
        V3Op, V3Put, V3Range, V3RequestOp, V3Txn,
    },
    storage::etcd_db::{self, messages},
    types::{LeaseId, MemberId},
};

/// `RequestHeader`: the user who made a request.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Header {
    #[prost(string, tag = "2")]
    pub user: String,
    #[prost(uint64, tag = "3")]
    pub auth_revision: u64,
}

/// A request that can change the v3 store.
pub(super) enum Request {
    /// A request that needs no further conversion.
    Op(V3Op),
    Grant {
        id: LeaseId,
        ttl: i64,
    },
    /// Each lease with its remaining seconds, or 0 if it was renewed.
    Checkpoint(Vec<(LeaseId, i64)>),
    Alarm {
        member: MemberId,
        kind: AlarmKind,
        is_raised: bool,
    },
    /// `password` is `None` for a user without one.
    AddUser {
        name: String,
        password: Option<Password>,
    },
    ChangePassword {
        name: String,
        password: Password,
    },
}

/// A password in the log: in clear text until etcd 3.4, and then as a Base64-encoded hash.
pub(super) struct Password {
    pub clear: Vec<u8>,
    pub encoded_hash: Vec<u8>,
}

/// Decodes an entry that is not a v2 request. The request is `None` if it changes nothing in the v3
/// store.
pub(super) fn decode(data: &Bytes) -> Result<(Header, Option<Request>), EntryError> {
    const ID: u32 = 1;
    const HEADER: u32 = 100;
    let (mut header, mut request, mut rest) = (Header::default(), None, data.clone());
    while !rest.is_empty() {
        let (tag, wire_type) = encoding::decode_key(&mut rest)?;
        if tag == ID && wire_type == WireType::Varint {
            encoding::decode_varint(&mut rest)?;
            continue;
        }
        let mut field = Bytes::new();
        encoding::bytes::merge(wire_type, &mut field, &mut rest, DecodeContext::default())?;
        match tag {
            HEADER => header = Header::decode(field)?,
            _ => request = request.or(decode_field(tag, field)?),
        }
    }
    Ok((header, request))
}

fn decode_field(tag: u32, field: Bytes) -> Result<Option<Request>, EntryError> {
    let op = match tag {
        // Reads, logins, and changes to the members and the cluster version.
        3 | 1012 | 1013 | 1102 | 1106 | 1107 | 1202 | 1300..=1302 | 9900 => return Ok(None),
        4 => V3Op::Put(Put::decode(field)?.convert()?),
        5 => V3Op::DeleteRange(DeleteRange::decode(field)?.convert()),
        6 => V3Op::Txn(Txn::decode(field)?.convert()?),
        7 => V3Op::Compact { revision: Number::decode(field)?.first },
        8 => {
            let Numbers { first: ttl, second: id } = Numbers::decode(field)?;
            return Ok(Some(Request::Grant { id: LeaseId(id), ttl }));
        }
        9 => V3Op::LeaseRevoke { id: LeaseId(Number::decode(field)?.first) },
        10 => return Alarm::decode(field)?.convert(),
        11 => {
            let leases = Checkpoints::decode(field)?.leases.into_iter();
            let leases = leases.map(|lease| (LeaseId(lease.first), lease.second));
            return Ok(Some(Request::Checkpoint(leases.collect())));
        }
        1100 => {
            let UserAdd { name, clear, options, encoded_hash } = UserAdd::decode(field)?;
            let has_password = !options.is_some_and(|options| options.no_password);
            let password = has_password.then_some(Password { clear, encoded_hash });
            return Ok(Some(Request::AddUser { name, password }));
        }
        1103 => {
            let Strings { name, second: clear, third: encoded_hash } = Strings::decode(field)?;
            let password = Password { clear, encoded_hash };
            return Ok(Some(Request::ChangePassword { name, password }));
        }
        _ => V3Op::Auth(decode_auth_change(tag, field)?),
    };
    Ok(Some(Request::Op(op)))
}

fn decode_auth_change(tag: u32, field: Bytes) -> Result<AuthChange, EntryError> {
    if !matches!(tag, 1000 | 1011 | 1101 | 1104 | 1105 | 1200 | 1201 | 1203 | 1204) {
        return Err(EntryError::Request(tag));
    }
    let Strings { name, second, third } = Strings::decode(field)?;
    let role = || String::from_utf8(second.clone()).map_err(|_| EntryError::Field("role"));
    Ok(match tag {
        1000 => AuthChange::Enable,
        1011 => AuthChange::Disable,
        1101 => AuthChange::UserDelete { name },
        1104 => AuthChange::UserGrantRole { user: name, role: role()? },
        1105 => AuthChange::UserRevokeRole { user: name, role: role()? },
        1200 => AuthChange::RoleAdd { name },
        1201 => AuthChange::RoleDelete { name },
        1203 => {
            let permission = messages::Permission::decode(&second[..])?.into();
            AuthChange::RoleGrantPermission { name, permission }
        }
        _ => {
            let keys = KeyRange { key: second.into(), range_end: third.into() };
            AuthChange::RoleRevokePermission { name, keys }
        }
    })
}

/// The requests whose first field is a number.
#[derive(Clone, PartialEq, Message)]
struct Number {
    #[prost(int64, tag = "1")]
    first: i64,
}

/// `LeaseGrantRequest` and `LeaseCheckpoint`.
#[derive(Clone, PartialEq, Message)]
struct Numbers {
    #[prost(int64, tag = "1")]
    first: i64,
    #[prost(int64, tag = "2")]
    second: i64,
}

/// The requests that have the name of a user or role, and up to two more strings.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
struct Strings {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "vec", tag = "2")]
    second: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    third: Vec<u8>,
}

/// `AuthUserAddRequest`.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
struct UserAdd {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "vec", tag = "2")]
    clear: Vec<u8>,
    #[prost(message, optional, tag = "3")]
    options: Option<messages::UserOptions>,
    #[prost(bytes = "vec", tag = "4")]
    encoded_hash: Vec<u8>,
}

/// `LeaseCheckpointRequest`.
#[derive(Clone, PartialEq, Message)]
struct Checkpoints {
    #[prost(message, repeated, tag = "1")]
    leases: Vec<Numbers>,
}

/// `AlarmRequest`.
#[derive(Clone, PartialEq, Message)]
struct Alarm {
    /// 0: list, 1: raise, 2: clear.
    #[prost(int32, tag = "1")]
    action: i32,
    #[prost(uint64, tag = "2")]
    member: u64,
    #[prost(int32, tag = "3")]
    kind: i32,
}

impl Alarm {
    fn convert(self) -> Result<Option<Request>, EntryError> {
        if !matches!(self.action, 1 | 2) {
            return Ok(None);
        }
        let kind = etcd_db::alarm_kind(self.kind).ok_or(EntryError::Field("alarm"))?;
        let (member, is_raised) = (MemberId(self.member), self.action == 1);
        Ok(kind.map(|kind| Request::Alarm { member, kind, is_raised }))
    }
}

/// `PutRequest`.
#[derive(Clone, PartialEq, Message)]
struct Put {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
    #[prost(int64, tag = "3")]
    lease: i64,
    #[prost(bool, tag = "4")]
    prev_kv: bool,
    #[prost(bool, tag = "5")]
    ignore_value: bool,
    #[prost(bool, tag = "6")]
    ignore_lease: bool,
}

impl Put {
    fn convert(self) -> Result<V3Put, EntryError> {
        let Put { key, value, lease, prev_kv, ignore_value, ignore_lease } = self;
        if key.is_empty() {
            return Err(EntryError::Field("key"));
        }
        Ok(V3Put { key, value, lease: LeaseId(lease), prev_kv, ignore_value, ignore_lease })
    }
}

/// `DeleteRangeRequest`.
#[derive(Clone, PartialEq, Message)]
struct DeleteRange {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    range_end: Bytes,
    #[prost(bool, tag = "3")]
    prev_kv: bool,
}

impl DeleteRange {
    fn convert(self) -> V3DeleteRange {
        let DeleteRange { key, range_end, prev_kv } = self;
        V3DeleteRange { keys: KeyRange { key, range_end }, prev_kv }
    }
}

/// The fields of `RangeRequest` that can make a transaction fail.
#[derive(Clone, PartialEq, Message)]
#[expect(clippy::struct_field_names, reason = "they are etcd's")]
struct Range {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    range_end: Bytes,
    #[prost(int64, tag = "4")]
    revision: i64,
}

/// `TxnRequest`.
#[derive(Clone, PartialEq, Message)]
struct Txn {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    failure: Vec<RequestOp>,
}

#[derive(Clone, PartialEq, Message)]
struct RequestOp {
    #[prost(oneof = "Op", tags = "1, 2, 3, 4")]
    op: Option<Op>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Op {
    #[prost(message, tag = "1")]
    Range(Range),
    #[prost(message, tag = "2")]
    Put(Put),
    #[prost(message, tag = "3")]
    DeleteRange(DeleteRange),
    #[prost(message, tag = "4")]
    Txn(Txn),
}

impl Txn {
    fn convert(self) -> Result<V3Txn, EntryError> {
        let convert = |op| match op {
            Op::Range(Range { key, range_end, revision }) => {
                let keys = KeyRange { key, range_end };
                let range = V3Range { keys, revision, count_only: true, ..V3Range::default() };
                Ok(V3RequestOp::Range(range))
            }
            Op::Put(put) => put.convert().map(V3RequestOp::Put),
            Op::DeleteRange(delete) => Ok(V3RequestOp::DeleteRange(delete.convert())),
            Op::Txn(txn) => txn.convert().map(V3RequestOp::Txn),
        };
        let branch = |ops: Vec<RequestOp>| {
            ops.into_iter().filter_map(|op| op.op).map(convert).collect::<Result<_, _>>()
        };
        Ok(V3Txn {
            compare: self.compare.into_iter().map(Compare::convert).collect::<Result<_, _>>()?,
            success: branch(self.success)?,
            failure: branch(self.failure)?,
        })
    }
}

/// `Compare`. Only one of the operands is set; if it does not match the target, the target's
/// operand is zero.
#[derive(Clone, PartialEq, Message)]
struct Compare {
    #[prost(int32, tag = "1")]
    result: i32,
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    #[prost(int64, tag = "4")]
    version: i64,
    #[prost(int64, tag = "5")]
    create_revision: i64,
    #[prost(int64, tag = "6")]
    mod_revision: i64,
    #[prost(bytes = "bytes", tag = "7")]
    value: Bytes,
    #[prost(int64, tag = "8")]
    lease: i64,
    #[prost(bytes = "bytes", tag = "64")]
    range_end: Bytes,
}

impl Compare {
    fn convert(self) -> Result<V3Compare, EntryError> {
        let result = match self.result {
            0 => CompareResult::Equal,
            1 => CompareResult::Greater,
            2 => CompareResult::Less,
            3 => CompareResult::NotEqual,
            _ => return Err(EntryError::Field("result")),
        };
        let target = match self.target {
            0 => CompareTarget::Version(self.version),
            1 => CompareTarget::Create(self.create_revision),
            2 => CompareTarget::Mod(self.mod_revision),
            3 => CompareTarget::Value(self.value),
            4 => CompareTarget::Lease(self.lease),
            _ => return Err(EntryError::Field("target")),
        };
        Ok(V3Compare {
            keys: KeyRange { key: self.key, range_end: self.range_end },
            result,
            target,
        })
    }
}
