//! What members that have etcd's data tell each other while they wait for their peers to switch.

use serde::{Deserialize, Serialize};

use crate::{
    storage::{
        etcd_dir::EtcdLog,
        mvcc::{State, codec},
    },
    types::{Index, MemberId, Revision},
};

/// The path at which the peer port serves an [`AdoptionReport`] as JSON. etcd responds with 404.
pub const ADOPTION_PATH: &str = "/raft/adoption";

/// The response to `GET /raft/adoption`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptionReport {
    /// The member's etcd log.
    pub log: EtcdLog,
    /// The member whose log this one has agreed to continue from. `None` while etcd can still start.
    pub pledge: Option<MemberId>,
    /// The member's `advertise-client-urls`.
    pub client_urls: Vec<String>,
    /// The state after the log.
    pub data: DataSummary,
    /// How that state compares with those of members whose logs are at least as up to date.
    pub comparisons: Vec<Comparison>,
}

/// Identifies the state that a member has read from etcd's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataSummary {
    /// The last applied entry. etcd's database can be ahead of its log.
    pub index: Index,
    /// The current revision.
    pub revision: Revision,
    /// The digest of the whole state. It can differ between healthy members, for example because each
    /// member of etcd 3.4 salts passwords by itself.
    pub digest: u32,
    /// The hash of the keys, the lease IDs and the access rules. It is the same on all healthy members
    /// that have applied `index`.
    pub keys_hash: u32,
    /// The auth revision, and the hash of the users' roles and the roles' permissions.
    pub accounts: (u64, u32),
    /// Whether the v2 store is in use. Its history and metadata depend on the member's snapshots.
    pub has_v2_data: bool,
}

impl DataSummary {
    /// Summarizes a state. Reads all of it.
    pub fn of(state: &State, has_v2_data: bool) -> DataSummary {
        DataSummary {
            index: state.applied_index,
            revision: state.revision,
            digest: codec::digest(state),
            keys_hash: codec::keys_hash(state, !has_v2_data),
            accounts: (state.auth().revision(), codec::accounts_hash(state)),
            has_v2_data,
        }
    }
}

/// The result of bringing one member's state up to that of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The member whose state was the goal.
    pub member: MemberId,
    /// Its [`DataSummary::digest`] at the time.
    pub digest: u32,
    /// Whether the keys agree.
    pub verdict: Verdict,
}

/// Whether the keys of two members agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Both members have the same data.
    Same,
    /// They differ, although the same entries have been applied.
    Different,
    /// They cannot be compared.
    Unknown,
}

/// A request for the next page of [`codec::encode_delta`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeltaRequest {
    /// The digest of the state that is wanted.
    pub digest: u32,
    /// The revision that the requesting member has.
    pub after: Revision,
}

impl DeltaRequest {
    /// Returns the path on the peer port.
    pub fn path(self) -> String {
        format!("{ADOPTION_PATH}/{}/{}", self.digest, self.after)
    }

    /// Parses a path.
    pub fn parse(path: &str) -> Option<DeltaRequest> {
        let (digest, after) =
            path.strip_prefix(ADOPTION_PATH)?.strip_prefix('/')?.split_once('/')?;
        Some(DeltaRequest { digest: digest.parse().ok()?, after: Revision(after.parse().ok()?) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_stable() {
        let json = concat!(
            r#"{"log":{"cluster":9,"member":1,"end":[2,7],"committed":6,"voter_sets":[[1]],"#,
            r#""members":[]},"pledge":null,"client_urls":[],"#,
            r#""data":{"index":7,"revision":3,"digest":11,"keys_hash":12,"accounts":[1,14],"#,
            r#""has_v2_data":false},"comparisons":[{"member":2,"digest":13,"verdict":"same"}]}"#
        );
        let report: AdoptionReport = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&report).unwrap(), json);
    }

    #[test]
    fn delta_paths_round_trip() {
        let request = DeltaRequest { digest: 11, after: Revision(3) };
        assert_eq!(request.path(), "/raft/adoption/11/3");
        assert_eq!(DeltaRequest::parse(&request.path()), Some(request));
        assert_eq!(DeltaRequest::parse(ADOPTION_PATH), None);
    }
}
