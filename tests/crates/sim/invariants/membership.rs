//! The membership is the same in RaftNode, in the state and in the `raft` crate, removed members
//! stay out, and replicas stay learners.

use callboard::storage::mvcc::Membership;
use callboard_common::replica::is_replica;

use super::{Invariant, Violation};
use crate::member::Running;
use crate::world::World;

impl World {
    pub fn membership_agrees(&self, m: usize, run: &Running) -> Result<(), Violation> {
        let own = run.raft.engine().membership();
        let index = self.members[m].given_to_store;
        let Some(state) = self.ledger.state_at(index) else { return Ok(()) };
        // Names and client URLs are the state's alone.
        let raft = |membership: &Membership| {
            let members = membership.members().iter();
            let members =
                members.map(|member| (member.id, member.learner, member.peer_urls.clone()));
            (members.collect::<Vec<_>>(), membership.removed().clone())
        };
        if index.0 > 0 && raft(own) != raft(state.membership()) {
            return Err(Invariant::Membership.broken(format!(
                "after entry {index} member {} knows {own:?}, but it is {:?}",
                m + 1,
                state.membership()
            )));
        }
        if let Some(back) = own.removed().iter().find(|&&id| own.member(id).is_some()) {
            return Err(Invariant::Membership.broken(format!("removed member {back} is back")));
        }
        if let Some(id) = own.voters().find(|id| is_replica(id.0, true)) {
            return Err(Invariant::Membership.broken(format!("the replica {id} is a voter")));
        }
        if run.raft.engine().has_snapshot_to_install() {
            // The crate uses the snapshot's members already. RaftNode follows once WalWriter has
            // room. Until then this member begins no election.
            return Ok(());
        }
        let conf = run.raft.engine().node().raft.prs().conf().to_conf_state();
        let sorted = |ids: &[u64]| {
            let mut ids = ids.to_vec();
            ids.sort_unstable();
            ids
        };
        let voters: Vec<u64> = own.voters().map(|id| id.0).collect();
        let learners: Vec<u64> = own.learners().map(|id| id.0).collect();
        if sorted(conf.get_voters()) != voters || sorted(conf.get_learners()) != learners {
            return Err(Invariant::Membership.broken(format!(
                "member {} counts the votes of {conf:?}, but the members are {own:?}",
                m + 1
            )));
        }
        Ok(())
    }
}
