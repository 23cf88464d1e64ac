//! Finds members whose state hash differs from that of the majority. Runs on the leader.

use std::collections::BTreeMap;

use crate::{
    storage::mvcc::Membership,
    types::{Index, MemberId},
};

/// The maximum number of checkpoints compared concurrently.
const ROUNDS_MAX: usize = 4;

/// Decides when to compare the members' states, and which of them differ.
#[derive(Debug)]
pub struct CorruptionChecker {
    interval: u64,
    timeout: u64,
    now: u64,
    /// The tick of the next checkpoint. `None` unless this member is the leader.
    next: Option<u64>,
    rounds: BTreeMap<Index, HashRound>,
}

/// The members' state hashes at one log index.
#[derive(Debug, Default)]
struct HashRound {
    since: u64,
    hashes: BTreeMap<MemberId, u64>,
}

impl CorruptionChecker {
    /// Creates a checker that compares every `interval` ticks (0: never), and waits `timeout` ticks
    /// for each hash.
    pub fn new(interval: u64, timeout: u64) -> CorruptionChecker {
        CorruptionChecker { interval, timeout, now: 0, next: None, rounds: BTreeMap::new() }
    }

    /// Handles a tick and returns whether a checkpoint is due. A new leader's first checkpoint is
    /// due after a tenth of the interval.
    pub fn tick(&mut self, is_leader: bool) -> bool {
        self.now += 1;
        if !is_leader || self.interval == 0 {
            self.next = None;
            self.rounds.clear();
            return false;
        }
        let next = self.next.get_or_insert(self.now + self.interval / 10);
        let due = self.now >= *next;
        if due {
            *next = self.now + self.interval;
        }
        due
    }

    /// Records the hash of a member's state after `index`.
    pub fn digested(&mut self, member: MemberId, index: Index, hash: u64) {
        if self.rounds.len() >= ROUNDS_MAX && !self.rounds.contains_key(&index) {
            self.rounds.pop_first();
        }
        let now = self.now;
        let round =
            self.rounds.entry(index).or_insert(HashRound { since: now, ..HashRound::default() });
        round.hashes.insert(member, hash);
    }

    /// Returns the diverging members with the index of the state, and closes rounds that are
    /// complete or timed out. If no quorum agrees, no member can be trusted, so all that sent a
    /// hash are returned, except replicas.
    pub fn differing(&mut self, membership: &Membership) -> Vec<(Index, MemberId)> {
        let (now, timeout) = (self.now, self.timeout);
        let ended = self.rounds.extract_if(.., |_, round| {
            let all = membership.members().iter().all(|m| round.hashes.contains_key(&m.id));
            all || now - round.since >= timeout
        });
        ended
            .flat_map(|(index, round)| {
                let differing = round.differing(membership);
                differing.into_iter().map(move |member| (index, member))
            })
            .collect()
    }
}

impl HashRound {
    fn differing(&self, membership: &Membership) -> Vec<MemberId> {
        let quorum = membership.voters().count() / 2 + 1;
        let votes = |hash: u64| {
            membership.voters().filter(|voter| self.hashes.get(voter) == Some(&hash)).count()
        };
        let members: Vec<_> =
            self.hashes.iter().filter(|(id, _)| membership.member(**id).is_some()).collect();
        let voters = members.iter().filter(|(id, _)| membership.voters().any(|v| v == **id));
        if voters.count() < quorum {
            return Vec::new();
        }
        let right = members.iter().map(|&(_, &hash)| hash).find(|&hash| votes(hash) >= quorum);
        let differs =
            |id, hash| right.map_or_else(|| !membership.is_replica(id), |right| right != hash);
        members.into_iter().filter(|&(&id, &hash)| differs(id, hash)).map(|(&id, _)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::mvcc::Member;

    fn membership(voters: u64, learners: u64) -> Membership {
        let member = |id| Member {
            id: MemberId(id),
            name: String::new(),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            learner: id > voters,
        };
        Membership::new((1..=voters + learners).map(member).collect())
    }

    #[test]
    fn members_that_differ_from_the_majority_are_found() {
        for (voters, learners, hashes, expected) in [
            (3, 0, vec![(1, 7), (2, 7), (3, 7)], vec![]),
            (3, 0, vec![(1, 7), (2, 8), (3, 7)], vec![2]),
            (3, 0, vec![(1, 8), (2, 7), (3, 7)], vec![1]),
            (3, 0, vec![(1, 7), (2, 8)], vec![1, 2]), // no quorum agrees
            (3, 0, vec![(1, 7), (2, 7)], vec![]),
            (3, 0, vec![(1, 7)], vec![]), // no quorum sent a hash
            (3, 0, vec![(1, 7), (2, 8), (3, 9)], vec![1, 2, 3]),
            (2, 0, vec![(1, 7), (2, 8)], vec![1, 2]),
            (3, 1, vec![(1, 7), (2, 7), (3, 7), (4, 8)], vec![4]),
            (3, 1, vec![(1, 7), (4, 7)], vec![]), // learners do not count
            (3, 0, vec![(1, 7), (2, 7), (9, 8)], vec![]), // not a member
        ] {
            let mut checker = CorruptionChecker::new(10, 5);
            for &(member, hash) in &hashes {
                checker.digested(MemberId(member), Index(1), hash);
            }
            let membership = membership(voters, learners);
            let all = hashes.len() as u64 >= voters + learners;
            let early = checker.differing(&membership);
            assert!(all || early.is_empty(), "{hashes:?}: too early");
            (0..5).for_each(|_| _ = checker.tick(true));
            let found = if all { early } else { checker.differing(&membership) };
            let found: Vec<u64> = found.into_iter().map(|(_, id)| id.0).collect();
            assert_eq!(found, expected, "{hashes:?}");
        }
    }

    #[test]
    fn a_checkpoint_is_due_at_each_interval_only_on_the_leader() {
        let mut checker = CorruptionChecker::new(100, 5);
        let due: Vec<u64> = (1..=250).filter(|_| checker.tick(true)).collect();
        assert_eq!(due.len(), 3, "{due:?}");
        assert!(!(0..300).any(|_| checker.tick(false)));
        assert!(!(0..300).any(|_| CorruptionChecker::new(0, 5).tick(true)));
    }
}
