//! The request with which a member that has lost its data asks the leader to replace it, and the
//! response.

use serde::{Deserialize, Serialize};

use crate::{
    storage::roster::Roster,
    types::{ClusterId, MemberId},
};

/// The path at which the peer port accepts a [`RejoinRequest`] as JSON.
pub const REJOIN_PATH: &str = "/raft/rejoin";

/// The body of `POST /raft/rejoin`. Repeating a request is harmless.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejoinRequest {
    pub cluster: ClusterId,
    /// The ID whose data is lost.
    pub member: MemberId,
    /// The sender's name.
    pub name: String,
    /// The sender's peer URLs, sorted.
    pub peer_urls: Vec<String>,
    /// The ID from [`RejoinResponse::Agreed`], once the sender has stored it durably. Nothing is
    /// changed without it.
    pub successor: Option<MemberId>,
    /// The number with which the sender responds on its peer port.
    pub process: u64,
    /// The roster of the files that the sender would move aside. Only a leader of the same history
    /// may replace them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roster: Option<Roster>,
}

/// The response to a [`RejoinRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum RejoinResponse {
    /// The leader will replace the member when the request is repeated with this ID.
    Agreed { successor: MemberId },
    /// The old ID is removed, and the successor is a learner that has never started.
    Added,
    /// The replacement cannot proceed.
    Rejected {
        reason: RejoinRejection,
        /// The peer URLs of the members, one of which may be the leader.
        peers: Vec<String>,
    },
}

/// Why a replacement cannot proceed. The more informative reasons compare greater.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error,
)]
#[serde(rename_all = "snake_case")]
pub enum RejoinRejection {
    /// The receiver belongs to a different cluster or history.
    #[error("the peers that respond belong to a different cluster, or have a different history")]
    OtherCluster,
    /// The receiver is not the leader.
    #[error("no leader responds; the other members must have a quorum")]
    NotLeader,
    /// The cluster cannot remove a voter that is down.
    #[error("a cluster with fewer than three voting members cannot replace one")]
    TooFewVoters,
    /// The leader cannot reach a quorum without the member, or a change was not committed.
    #[error("the other members do not form a connected quorum")]
    NoQuorum,
    /// The old ID is responding, or was until a moment ago.
    #[error("the old member ID has not been silent for an election timeout")]
    NotSilent,
    /// The sender may be a second process with the configuration of a member that is merely down.
    #[error("the leader does not reach this process at the member's peer URLs")]
    NotAtPeerUrl,
    /// A learner that may be another member's replacement has not been promoted.
    #[error("another replacement is in progress, or a learner was added but has not started")]
    OtherReplacement,
    /// The members disagree about the data, so it is unknown which copy is good.
    #[error("a CORRUPT alarm is active")]
    CorruptAlarm,
    /// The request does not describe the member.
    #[error("the cluster has a different name or different peer URLs for this member")]
    Mismatch,
    /// The member was removed other than by this replacement, or its successor has already run.
    #[error("the member was removed or replaced by other means")]
    Superseded,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_stable() {
        let request = RejoinRequest {
            cluster: ClusterId(9),
            member: MemberId(1),
            name: "a".to_owned(),
            peer_urls: vec!["http://a:2380".to_owned()],
            process: 7,
            ..RejoinRequest::default()
        };
        let json = concat!(
            r#"{"cluster":9,"member":1,"name":"a","peer_urls":["http://a:2380"],"#,
            r#""successor":null,"process":7}"#
        );
        assert_eq!(serde_json::to_string(&request).unwrap(), json);
        assert_eq!(serde_json::from_str::<RejoinRequest>(json).unwrap(), request);
        for (response, json) in [
            (
                RejoinResponse::Agreed { successor: MemberId(u64::MAX) },
                r#"{"outcome":"agreed","successor":18446744073709551615}"#,
            ),
            (RejoinResponse::Added, r#"{"outcome":"added"}"#),
            (
                RejoinResponse::Rejected { reason: RejoinRejection::NotLeader, peers: Vec::new() },
                r#"{"outcome":"rejected","reason":"not_leader","peers":[]}"#,
            ),
        ] {
            assert_eq!(serde_json::to_string(&response).unwrap(), json);
            assert_eq!(serde_json::from_str::<RejoinResponse>(json).unwrap(), response);
        }
    }
}
