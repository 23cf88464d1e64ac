//! Identifies replicas: learners that are never promoted, and that serve clients.
//!
//! The role is part of the member ID, so it needs no replicated state, and older releases and etcd's
//! clients see an ordinary learner.

use crate::member_mark::MemberMark;

/// Returns a replica's ID, which keeps the upper half of `hash`.
pub fn replica_id(hash: u64) -> u64 {
    MemberMark::Replica.apply(hash)
}

/// Returns whether a member is a replica. One that `force-new-cluster` has made a voter keeps its ID.
pub fn is_replica(id: u64, is_learner: bool) -> bool {
    is_learner && MemberMark::of(id) == Some(MemberMark::Replica)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members of all later releases must recognize each other's replicas.
    #[test]
    fn the_ids_of_replicas_are_stable() {
        let id = replica_id(0x8e9e_05c5_2164_694d);
        assert_eq!(id, 0x8e9e_05c5_7265_706c);
        assert!(is_replica(id, true) && !is_replica(id, false) && !is_replica(id + 1, true));
    }
}
