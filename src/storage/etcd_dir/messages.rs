//! The subset of the Protobuf messages in etcd's WAL and v2 snapshots that Callboard needs. String
//! fields are declared as bytes, because etcd does not require keys and values to be UTF-8.

use bytes::Bytes;
use prost::{DecodeError, Message};

/// `walpb.Record`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Record {
    #[prost(int64, tag = "1")]
    pub kind: i64,
    #[prost(uint32, tag = "2")]
    pub crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub data: Bytes,
}

/// `etcdserverpb.Metadata`: identifies the member that wrote a log.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Metadata {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    #[prost(uint64, tag = "2")]
    pub cluster: u64,
}

/// `raftpb.HardState`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct HardState {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub commit: u64,
}

/// `walpb.Snapshot`: records in the log that a snapshot was saved.
#[derive(Clone, PartialEq, Message)]
pub(super) struct SnapshotMark {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
}

/// `raftpb.Entry`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Entry {
    /// 0: a request, 1: a membership change.
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
}

/// `raftpb.ConfChange`: a change to one member.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ConfChange {
    /// 0: add, 1: remove, 2: update, 3: add as learner.
    #[prost(int32, tag = "2")]
    pub kind: i32,
    #[prost(uint64, tag = "3")]
    pub member: u64,
    /// The member as JSON.
    #[prost(bytes = "bytes", tag = "4")]
    pub context: Bytes,
}

/// `snappb.Snapshot`: a snapshot file.
#[derive(Clone, PartialEq, Message)]
pub(super) struct SnapshotFile {
    #[prost(uint32, tag = "1")]
    pub crc: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
}

/// `raftpb.Snapshot`: the payload of a snapshot file.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Snapshot {
    /// The v2 store as JSON.
    #[prost(bytes = "bytes", tag = "1")]
    pub data: Bytes,
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<SnapshotMetadata>,
}

/// `raftpb.SnapshotMetadata`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct SnapshotMetadata {
    #[prost(message, optional, tag = "1")]
    pub conf_state: Option<ConfState>,
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

/// `raftpb.ConfState`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ConfState {
    #[prost(uint64, repeated, tag = "2")]
    pub learners: Vec<u64>,
}

/// `etcdserverpb.Request`: a v2 API request. All fields are declared, because a request is
/// distinguished from other messages by whether it decodes.
#[derive(Clone, PartialEq, Message)]
#[expect(clippy::struct_excessive_bools, reason = "etcd's message has them")]
pub(super) struct Request {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub method: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub value: Bytes,
    #[prost(bool, tag = "5")]
    pub dir: bool,
    #[prost(bytes = "bytes", tag = "6")]
    pub prev_value: Bytes,
    #[prost(uint64, tag = "7")]
    pub prev_index: u64,
    #[prost(bool, optional, tag = "8")]
    pub prev_exist: Option<bool>,
    /// Nanoseconds since the Unix epoch, or 0 for none.
    #[prost(int64, tag = "9")]
    pub expiration: i64,
    #[prost(bool, tag = "10")]
    pub wait: bool,
    #[prost(uint64, tag = "11")]
    pub since: u64,
    #[prost(bool, tag = "12")]
    pub recursive: bool,
    #[prost(bool, tag = "13")]
    pub sorted: bool,
    #[prost(bool, tag = "14")]
    pub quorum: bool,
    /// The leader's time in nanoseconds since the Unix epoch. Only set in `SYNC`, which removes
    /// expired nodes.
    #[prost(int64, tag = "15")]
    pub time: i64,
    #[prost(bool, tag = "16")]
    pub stream: bool,
    #[prost(bool, optional, tag = "17")]
    pub refresh: Option<bool>,
}

/// `etcdserverpb.InternalRaftRequest`: a v2 or v3 request in the log of etcd 2.3 and later. Only
/// the v3 requests that modify keys or leases are declared.
#[derive(Clone, PartialEq, Message)]
pub(super) struct AnyRequest {
    #[prost(message, optional, tag = "2")]
    pub v2: Option<Request>,
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub put: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub delete_range: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    pub txn: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "8")]
    pub lease_grant: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "9")]
    pub lease_revoke: Option<Bytes>,
    /// Used by etcd 3.5 to set the cluster version.
    #[prost(message, optional, tag = "1300")]
    pub cluster_version: Option<ClusterVersion>,
    /// Used by etcd 3.5 to publish a member's name and client URLs.
    #[prost(message, optional, tag = "1301")]
    pub member_attributes: Option<MemberAttributes>,
}

/// `membershippb.ClusterVersionSetRequest`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ClusterVersion {
    #[prost(string, tag = "1")]
    pub version: String,
}

/// `membershippb.ClusterMemberAttrSetRequest`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct MemberAttributes {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    #[prost(message, optional, tag = "2")]
    pub attributes: Option<Attributes>,
}

/// `membershippb.Attributes`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Attributes {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, repeated, tag = "2")]
    pub client_urls: Vec<String>,
}

impl Request {
    fn has_known_method(&self) -> bool {
        matches!(&self.method[..], b"PUT" | b"POST" | b"DELETE" | b"QGET" | b"SYNC")
    }
}

impl AnyRequest {
    /// Decodes an entry's data. Before etcd 2.3 this was a bare [`Request`], whose second field is
    /// the method instead of a message.
    pub fn from_entry(data: &Bytes) -> Result<AnyRequest, DecodeError> {
        match Request::decode(data.clone()) {
            Ok(request) if request.has_known_method() => {
                Ok(AnyRequest { v2: Some(request), ..AnyRequest::default() })
            }
            _ => AnyRequest::decode(data.clone()),
        }
    }

    /// Returns whether the request changes the v3 store.
    pub fn changes_v3(&self) -> bool {
        let changes =
            [&self.put, &self.delete_range, &self.txn, &self.lease_grant, &self.lease_revoke];
        changes.iter().any(|change| change.is_some())
    }
}
