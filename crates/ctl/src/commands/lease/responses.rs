//! Output of the lease commands.

use std::fmt::Write as _;

use callboard_client::{
    output::{Report, Table, Text, responses::header_fields, to_json},
    rpc::api::etcdserverpb::{
        LeaseKeepAliveResponse, LeaseStatus, LeaseTimeToLiveResponse, ResponseHeader,
    },
};
use prost::Message as _;
use serde::{Serialize, Serializer};

/// A response with its header. In JSON, etcdctl flattens the header fields into the response; in
/// Protobuf, it prints only the header.
#[derive(Serialize)]
pub struct LeaseResponse<D> {
    #[serde(flatten)]
    header: ResponseHeader,
    #[serde(flatten)]
    details: D,
}

/// The part of a response that depends on the command.
pub trait Details: Serialize {
    /// Adds the lines of the `simple` format.
    fn simple(&self, text: &mut Text);

    /// Adds the fields after those of the header.
    fn fields(&self, text: &mut Text);
}

impl<D> LeaseResponse<D> {
    /// Creates the response that is printed.
    pub fn new(header: Option<ResponseHeader>, details: D) -> LeaseResponse<D> {
        LeaseResponse { header: header.unwrap_or_default(), details }
    }
}

impl<D: Details> Report for LeaseResponse<D> {
    fn simple(&self, text: &mut Text) {
        self.details.simple(text);
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        header_fields(text, Some(&self.header));
        self.details.fields(text);
        Some(())
    }

    fn json(&self) -> Option<String> {
        to_json(self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.header.encode_to_vec())
    }
}

#[derive(Serialize)]
pub struct Granted {
    #[serde(rename = "ID")]
    pub id: i64,
    /// The time to live in seconds.
    #[serde(rename = "TTL")]
    pub ttl: i64,
    /// Always empty: servers report errors by other means.
    #[serde(rename = "Error")]
    pub error: String,
}

impl Details for Granted {
    fn simple(&self, text: &mut Text) {
        text.line(&format!("lease {:016x} granted with TTL({}s)", self.id, self.ttl));
    }

    fn fields(&self, text: &mut Text) {
        text.field("ID", self.id);
        text.field("TTL", self.ttl);
    }
}

#[derive(Serialize)]
pub struct Renewed {
    #[serde(rename = "ID")]
    id: i64,
    #[serde(rename = "TTL")]
    ttl: i64,
}

impl From<LeaseKeepAliveResponse> for Renewed {
    fn from(response: LeaseKeepAliveResponse) -> Renewed {
        Renewed { id: response.id, ttl: response.ttl }
    }
}

impl Details for Renewed {
    fn simple(&self, text: &mut Text) {
        text.line(&format!("lease {:016x} keepalived with TTL({})", self.id, self.ttl));
    }

    fn fields(&self, text: &mut Text) {
        text.field("ID", self.id);
        text.field("TTL", self.ttl);
    }
}

/// The remaining TTL of a lease.
#[derive(Serialize)]
pub struct TimeToLive {
    id: i64,
    ttl: i64,
    #[serde(rename = "granted-ttl")]
    granted_ttl: i64,
    #[serde(serialize_with = "list_or_null")]
    keys: Vec<bytes::Bytes>,
    #[serde(skip)]
    has_keys: bool,
}

impl TimeToLive {
    /// Describes a lease. `has_keys` indicates whether its keys were requested.
    pub fn new(response: LeaseTimeToLiveResponse, has_keys: bool) -> TimeToLive {
        let LeaseTimeToLiveResponse { id, ttl, granted_ttl, keys, .. } = response;
        TimeToLive { id, ttl, granted_ttl, keys, has_keys }
    }
}

/// Go represents an empty repeated field as null, not as an empty list.
fn list_or_null<S: Serializer>(keys: &[bytes::Bytes], serializer: S) -> Result<S::Ok, S::Error> {
    if keys.is_empty() {
        serializer.serialize_none()
    } else {
        callboard_client::rpc::api::base64_list(keys, serializer)
    }
}

impl Details for TimeToLive {
    fn simple(&self, text: &mut Text) {
        let TimeToLive { id, ttl, granted_ttl, .. } = self;
        if *granted_ttl == 0 && *ttl == -1 {
            return text.line(&format!("lease {id:016x} already expired"));
        }
        _ = write!(text, "lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)");
        if self.has_keys {
            text.label(", attached keys([");
            for (index, key) in self.keys.iter().enumerate() {
                text.label(if index == 0 { "" } else { " " });
                text.label(key);
            }
            text.label("])");
        }
        text.line("");
    }

    fn fields(&self, text: &mut Text) {
        text.field("ID", self.id);
        text.field("TTL", self.ttl);
        text.field("GrantedTTL", self.granted_ttl);
        for key in &self.keys {
            text.quoted_field("Key", key);
        }
    }
}

/// The IDs of all leases.
#[derive(Serialize)]
pub struct Leases {
    leases: Vec<LeaseId>,
}

#[derive(Serialize)]
struct LeaseId {
    id: i64,
}

impl From<Vec<LeaseStatus>> for Leases {
    fn from(leases: Vec<LeaseStatus>) -> Leases {
        Leases { leases: leases.into_iter().map(|lease| LeaseId { id: lease.id }).collect() }
    }
}

impl Details for Leases {
    fn simple(&self, text: &mut Text) {
        text.line(&format!("found {} leases", self.leases.len()));
        for lease in &self.leases {
            text.line(&format!("{:016x}", lease.id));
        }
    }

    fn fields(&self, text: &mut Text) {
        for lease in &self.leases {
            text.field("ID", lease.id);
        }
    }
}

/// All leases with their TTLs and keys.
pub struct LeaseTable(pub Table);

impl Report for LeaseTable {
    fn simple(&self, text: &mut Text) {
        if self.0.rows.is_empty() {
            text.line("no leases");
        } else {
            text.table(&self.0, |_, _| None);
        }
    }

    fn callboard_table(&self) -> Option<Table> {
        Some(self.0.clone())
    }
}
