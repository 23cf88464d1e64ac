//! Computes cluster and member IDs, which are SHA-1 hashes of the peer URLs and the cluster token.
//!
//! The same configuration yields the same IDs as in etcd (`membership/member.go` and `cluster.go`).

use std::collections::BTreeSet;

use callboard_common::{member_mark::MemberMark, replica::replica_id};
use sha1::{Digest, Sha1};

use crate::types::{ClusterId, MemberId};

/// Returns the ID of an initial member, derived from its peer URLs (in any order) and the cluster
/// token.
pub fn member_id(peer_urls: &[String], token: &str) -> MemberId {
    let mut urls = peer_urls.to_vec();
    urls.sort();
    MemberId(hash(&[urls.concat().as_bytes(), token.as_bytes()].concat()))
}

/// Returns the ID that the founder `id` has if its cluster begins with authentication. The IDs thus
/// determine the initial state, and founders that disagree about it never form one cluster.
pub fn secured_founder_id(id: MemberId) -> MemberId {
    MemberId(MemberMark::SecuredFounder.apply(id.0))
}

/// Returns whether `id` is a result of [`secured_founder_id`].
pub fn is_secured_founder(id: MemberId) -> bool {
    MemberMark::of(id.0) == Some(MemberMark::SecuredFounder)
}

/// Returns the ID of a member added to a running cluster, derived from its peer URLs (in any order)
/// and the time.
pub fn added_member_id(peer_urls: &[String], unix_seconds: u64) -> MemberId {
    member_id(peer_urls, &unix_seconds.to_string())
}

/// Returns the ID of the learner that automatically replaces `member`. `is_voter` specifies whether
/// it is to be promoted, which [`replaces_voter`] can then derive from the membership alone.
pub fn successor_id(member: MemberId, is_voter: bool) -> MemberId {
    let role: &[u8] = if is_voter { b"voter" } else { b"learner" };
    MemberId(hash(&[&member.0.to_be_bytes()[..], role].concat()))
}

/// Returns the ID of the replica that automatically replaces the replica `member`.
pub fn replica_successor_id(member: MemberId) -> MemberId {
    MemberId(replica_id(successor_id(member, false).0))
}

/// Returns whether `id` automatically replaces a voter, given the IDs of the removed members.
pub fn replaces_voter(id: MemberId, removed: &BTreeSet<MemberId>) -> bool {
    removed.iter().any(|&member| successor_id(member, true) == id)
}

/// Returns a cluster's ID, derived from the IDs of its initial members (in any order).
pub fn cluster_id(members: &[MemberId]) -> ClusterId {
    let mut ids: Vec<u64> = members.iter().map(|id| id.0).collect();
    ids.sort_unstable();
    let bytes: Vec<u8> = ids.into_iter().flat_map(u64::to_be_bytes).collect();
    ClusterId(hash(&bytes))
}

/// Returns the first 8 bytes of the SHA-1 hash as a number.
fn hash(bytes: &[u8]) -> u64 {
    let digest: [u8; 20] = Sha1::digest(bytes).into();
    let (first, _) = digest.split_first_chunk::<8>().expect("a SHA-1 hash has 20 bytes");
    u64::from_be_bytes(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Leaders of all releases must recognize each other's replacements.
    #[test]
    fn successor_ids_are_stable() {
        let ids = [true, false].map(|is_voter| successor_id(MemberId(1), is_voter));
        assert_eq!(ids.map(|id| format!("{id:x}")), ["490581c751a4b3b7", "8752393030cac0ed"]);
        assert_eq!(ids.map(|id| replaces_voter(id, &[MemberId(1)].into())), [true, false]);
    }

    #[test]
    fn ids_are_the_same_as_in_etcd() {
        let member = member_id(&["http://localhost:2380".to_owned()], "etcd-cluster");
        assert_eq!(format!("{member:x}"), "8e9e05c52164694d");
        assert_eq!(format!("{:x}", cluster_id(&[member])), "cdf818194e3a8c32");
        let urls = ["http://127.0.0.1:42391", "http://127.0.0.1:42390"].map(str::to_owned);
        let added = added_member_id(&urls, 1_795_580_723);
        assert_eq!(format!("{added:x}"), "d4b090fe7e25cd2e");
    }
}
