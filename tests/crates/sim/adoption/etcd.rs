//! A model of etcd's Raft group, with atomic elections and replication. As in etcd, a membership
//! change takes effect when it is applied.

use std::collections::{BTreeMap, BTreeSet};

use callboard::{
    command::{Command, Proposal, ProposalId, V3Command, V3Op, V3Put},
    storage::{
        etcd_dir::EtcdLog,
        mvcc::{Member, State},
    },
    types::{ClusterId, Index, MemberId, Term, UnixNanos},
};

use crate::random::Random;

pub const CLUSTER: ClusterId = ClusterId(9);
/// Members that are not voters are learners, until they are removed.
pub const IDS: [u64; 6] = [1, 2, 3, 4, 5, 6];

#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    term: u64,
    /// The voters after a membership change.
    voters: Option<BTreeSet<u64>>,
}

#[derive(Clone, Debug, Default)]
pub struct Node {
    pub is_running: bool,
    pub log: Vec<Entry>,
    term: u64,
    commit: usize,
    /// On a leader, the length of each member's matching log.
    matched: Option<BTreeMap<u64, usize>>,
}

impl Node {
    fn voters(&self, len: usize) -> &BTreeSet<u64> {
        self.log[..len].iter().rev().find_map(|entry| entry.voters.as_ref()).unwrap()
    }

    fn end(&self) -> (u64, usize) {
        (self.log.last().unwrap().term, self.log.len())
    }

    pub fn stop(&mut self) {
        (self.is_running, self.matched) = (false, None);
    }

    pub fn has_pending_change(&self) -> bool {
        self.log[self.commit..].iter().any(|entry| entry.voters.is_some())
    }

    /// Returns the state after the log, in which each entry has written a key. With `is_corrupt`, the
    /// first value differs from that of the other members.
    pub fn state(&self, id: u64, is_corrupt: bool) -> State {
        let mut state = State::new(self.summary(id).members);
        for (index, entry) in (1u64..).zip(&self.log) {
            let value = if is_corrupt && index == 1 { 0 } else { entry.term };
            let (key, value) = (index.to_string().into(), value.to_string().into());
            let op = V3Op::Put(V3Put { key, value, ..V3Put::default() });
            let command = Command::V3(V3Command { caller: None, op });
            let (id, member, time) = (ProposalId(0), MemberId(0), UnixNanos(0));
            state.apply(
                Index(index),
                Term(entry.term),
                Some(&Proposal { id, member, time, command }),
            );
        }
        state
    }

    /// Returns what an adoption reads from this member's files.
    pub fn summary(&self, id: u64) -> EtcdLog {
        let ids = |voters: &BTreeSet<u64>| voters.iter().copied().map(MemberId).collect();
        let pending = self.log[self.commit..].iter().filter_map(|entry| entry.voters.as_ref());
        let voters = self.voters(self.log.len());
        let member =
            |id| Member { id: MemberId(id), learner: !voters.contains(&id), ..Member::default() };
        EtcdLog {
            cluster: CLUSTER,
            member: MemberId(id),
            end: (Term(self.end().0), Index(self.log.len() as u64)),
            committed: Index(self.commit as u64),
            voter_sets: [self.voters(self.commit)].into_iter().chain(pending).map(ids).collect(),
            members: IDS.map(member).into(),
        }
    }
}

pub struct Etcd {
    pub nodes: BTreeMap<u64, Node>,
    /// Every entry that a leader has committed, and may have acknowledged.
    pub committed: Vec<Entry>,
}

impl Etcd {
    pub fn new(voters: u64) -> Etcd {
        let log = vec![Entry { term: 1, voters: Some((1..=voters).collect()) }];
        let node = Node { is_running: true, log: log.clone(), term: 1, commit: 1, matched: None };
        Etcd { nodes: IDS.map(|id| (id, node.clone())).into(), committed: log }
    }

    /// Lets a random member take a random step.
    pub fn step(&mut self, random: &mut Random) {
        let leaders = self.nodes.iter().filter(|it| it.1.matched.is_some()).map(|it| *it.0);
        let leaders: Vec<u64> = leaders.collect();
        if leaders.is_empty() || random.per_mille(80) {
            return self.campaign(random.pick(&IDS), random);
        }
        let leader = random.pick(&leaders);
        match random.below(4) {
            0 => self.propose(leader, random),
            _ => self.replicate(leader, random.pick(&IDS)),
        }
        self.commit(leader);
    }

    fn campaign(&mut self, id: u64, random: &mut Random) {
        let candidate = self.nodes[&id].clone();
        let (term, voters) = (candidate.term + 1, candidate.voters(candidate.commit));
        if !candidate.is_running || !voters.contains(&id) {
            return;
        }
        let mut votes = 0;
        for (other, node) in self.nodes.iter_mut().filter(|it| voters.contains(it.0)) {
            if node.is_running && node.term < term && (*other == id || random.per_mille(800)) {
                (node.term, node.matched) = (term, None);
                votes += usize::from(node.end() <= candidate.end());
            }
        }
        if 2 * votes > voters.len() {
            let node = self.nodes.get_mut(&id).unwrap();
            node.log.push(Entry { term, voters: None });
            node.matched = Some(BTreeMap::new());
        }
    }

    fn propose(&mut self, id: u64, random: &mut Random) {
        let node = self.nodes.get_mut(&id).unwrap();
        let is_settled = !node.has_pending_change() && node.log[node.commit - 1].term == node.term;
        let (mut voters, changed) = (node.voters(node.commit).clone(), random.pick(&IDS));
        if !voters.remove(&changed) {
            voters.insert(changed);
        }
        // etcd cannot remove its last voter, which a leader that has been removed could propose.
        let is_change = is_settled && changed != id && random.per_mille(400) && !voters.is_empty();
        node.log.push(Entry { term: node.term, voters: is_change.then_some(voters) });
    }

    fn replicate(&mut self, from: u64, to: u64) {
        let leader = self.nodes[&from].clone();
        let node = self.nodes.get_mut(&to).unwrap();
        if from == to || !node.is_running || node.term > leader.term {
            return;
        }
        let (commit, len) = (node.commit.max(leader.commit), leader.log.len());
        *node = Node { commit, matched: None, ..leader };
        self.nodes.get_mut(&from).unwrap().matched.as_mut().unwrap().insert(to, len);
    }

    fn commit(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        let (matched, voters) = (node.matched.as_ref().unwrap(), node.voters(node.commit));
        let is_committed = |&len: &usize| {
            let has = |voter: &&u64| **voter == id || matched.get(voter) >= Some(&len);
            node.log[len - 1].term == node.term
                && 2 * voters.iter().filter(has).count() > voters.len()
        };
        node.commit = (node.commit..=node.log.len()).rfind(is_committed).unwrap_or(node.commit);
        let known = self.committed.len().min(node.commit);
        assert_eq!(self.committed[..known], node.log[..known], "the model of etcd is wrong");
        self.committed.extend_from_slice(&node.log[known..node.commit]);
    }
}
