//! The report sent to a member that has no data and is checking whether its ID is still unused.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    storage::mvcc::{Member, State},
    types::{ClusterId, Index, MemberId},
};

/// The path at which the peer port serves a [`PeerReport`] as JSON.
pub const REPORT_PATH: &str = "/raft/bootstrap";

/// The response to `GET /raft/bootstrap`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum PeerReport {
    /// The process has no data either, and is waiting for reports itself.
    Empty {
        /// The cluster that it would bootstrap. `None` with `initial-cluster-state=existing`.
        cluster: Option<ClusterId>,
    },
    /// The process is a member with data.
    Running(ClusterView),
}

/// One member's view of the cluster, which may be stale.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterView {
    /// The ID of the cluster.
    pub cluster: ClusterId,
    /// The reporting member. `None` for release 0.1.0, which serves only the members.
    pub reporter: Option<MemberId>,
    /// The log index as of which `members` is valid. `None` for release 0.1.0.
    pub applied: Option<Index>,
    /// Whether a quorum confirmed that `members` was current after the request had arrived.
    pub is_linearizable: bool,
    /// The members. Empty if the reporter has joined and is waiting for its first snapshot.
    pub members: Vec<Member>,
    /// The peers that have ever connected to the reporter, except removed ones.
    pub connected: BTreeSet<MemberId>,
}

impl ClusterView {
    /// Returns the view of the member `reporter`, to which the peers `connected` have connected.
    pub fn new(
        cluster: ClusterId,
        reporter: MemberId,
        state: &State,
        connected: impl Iterator<Item = MemberId>,
    ) -> ClusterView {
        ClusterView {
            cluster,
            reporter: Some(reporter),
            applied: Some(state.applied_index),
            is_linearizable: false,
            members: state.members().to_vec(),
            connected: connected.filter(|id| !state.membership().removed().contains(id)).collect(),
        }
    }

    /// Returns whether the reporter knows that a member has started. Members publish their client
    /// URLs when they do.
    pub fn has_started(&self, id: MemberId) -> bool {
        self.reporter == Some(id)
            || self.connected.contains(&id)
            || self.members.iter().any(|member| member.id == id && !member.client_urls.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_stable() {
        let peer_urls = vec!["http://a:2380".to_owned()];
        let state =
            State::bootstrap(vec![Member { id: MemberId(1), peer_urls, ..Member::default() }]);
        let view = ClusterView::new(ClusterId(9), MemberId(1), &state, [MemberId(2)].into_iter());
        for (report, json) in [
            (PeerReport::Empty { cluster: Some(ClusterId(9)) }, r#"{"state":"empty","cluster":9}"#),
            (
                PeerReport::Running(view),
                concat!(
                    r#"{"state":"running","cluster":9,"reporter":1,"applied":1,"#,
                    r#""is_linearizable":false,"members":[{"id":1,"name":"","#,
                    r#""peer_urls":["http://a:2380"],"client_urls":[],"learner":false}],"#,
                    r#""connected":[2]}"#
                ),
            ),
        ] {
            assert_eq!(serde_json::to_string(&report).unwrap(), json);
            assert_eq!(serde_json::from_str::<PeerReport>(json).unwrap(), report);
        }
    }
}
