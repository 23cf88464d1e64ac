//! The report sent to a member that has no data and is checking whether its ID is still unused.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use crate::{
    storage::{
        mvcc::{Member, State},
        roster::Roster,
    },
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

/// The body of status 503 from a member that cannot report: it is loading its data, or it has
/// corrupt data or is being replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Busy {
    /// A random number that identifies the process.
    pub process: u64,
}

impl Busy {
    const TEXT: &str = "this member is bootstrapping\nprocess ";

    /// Parses a body. Returns `None` for that of another server, such as a proxy.
    pub fn parse(body: &[u8]) -> Option<Busy> {
        let rest = str::from_utf8(body).ok()?.strip_prefix(Busy::TEXT)?;
        Some(Busy { process: rest.trim_end().parse().ok()? })
    }
}

impl fmt::Display for Busy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}{}", Busy::TEXT, self.process)
    }
}

/// One member's view of the cluster, which may be stale.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterView {
    pub cluster: ClusterId,
    /// The reporting member. `None` for a member of etcd, which serves only `cluster` and `members`.
    pub reporter: Option<MemberId>,
    /// The log index as of which `members` is valid. `None` for a member of etcd.
    pub applied: Option<Index>,
    /// Whether a quorum confirmed that `members` was current after the request had arrived.
    pub is_linearizable: bool,
    /// The members. Empty if the reporter has joined and is waiting for its first snapshot.
    pub members: Vec<Member>,
    /// The peers that have ever connected to the reporter or are in its roster, except removed ones.
    pub connected: BTreeSet<MemberId>,
    /// The reporter's roster.
    pub roster: Roster,
    /// Whether `members` includes every membership change in the reporter's log.
    pub is_settled: bool,
}

impl ClusterView {
    /// Returns the view of the member `reporter`, to which the peers `connected` have connected.
    /// `last_change` is the index of the last membership change in its log.
    pub fn new(
        cluster: ClusterId,
        reporter: MemberId,
        state: &State,
        connected: impl Iterator<Item = MemberId>,
        roster: Roster,
        last_change: Index,
    ) -> ClusterView {
        let is_peer = |id: &MemberId| *id != reporter && !state.membership().removed().contains(id);
        ClusterView {
            cluster,
            reporter: Some(reporter),
            applied: Some(state.applied_index),
            is_linearizable: false,
            members: state.members().to_vec(),
            connected: connected.chain(roster.members()).filter(is_peer).collect(),
            roster,
            is_settled: state.applied_index >= last_change,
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
        let (connected, roster) = ([MemberId(2)].into_iter(), "1=7,3=8".parse().unwrap());
        let view = ClusterView::new(ClusterId(9), MemberId(1), &state, connected, roster, Index(0));
        for (report, json) in [
            (PeerReport::Empty { cluster: Some(ClusterId(9)) }, r#"{"state":"empty","cluster":9}"#),
            (
                PeerReport::Running(view),
                concat!(
                    r#"{"state":"running","cluster":9,"reporter":1,"applied":1,"#,
                    r#""is_linearizable":false,"members":[{"id":1,"name":"","#,
                    r#""peer_urls":["http://a:2380"],"client_urls":[],"learner":false}],"#,
                    r#""connected":[2,3],"roster":"1=7,3=8","is_settled":true}"#
                ),
            ),
        ] {
            assert_eq!(serde_json::to_string(&report).unwrap(), json);
            assert_eq!(serde_json::from_str::<PeerReport>(json).unwrap(), report);
        }
    }

    #[test]
    fn only_a_member_is_taken_for_busy() {
        for (body, expected) in [
            ("this member is bootstrapping\nprocess 7\n", Some(Busy { process: 7 })),
            ("this member is bootstrapping\n", None),
            ("no healthy upstream", None),
        ] {
            assert_eq!(Busy::parse(body.as_bytes()), expected);
            assert!(expected.is_none_or(|busy| busy.to_string() == body));
        }
    }
}
