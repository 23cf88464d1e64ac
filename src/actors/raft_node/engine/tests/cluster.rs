//! A small cluster of engines with instant disks and network, for tests.

use raft::eraftpb::SnapshotMetadata;

use super::*;
use crate::wire::check;

/// The contents of a member's disk.
#[derive(Clone)]
pub struct Disk {
    /// The snapshot entry that precedes the log.
    before: (Index, Term),
    entries: Vec<Entry>,
    hard_state: HardState,
    applied: Index,
}

impl Disk {
    fn write(&mut self, batch: &RaftEffect) {
        let RaftEffect::Append { installed, entries, hard_state, .. } = batch else { return };
        if let Some(mark) = installed {
            (self.before, self.entries) = ((mark.index, mark.term), Vec::new());
        }
        if let Some(first) = entries.first() {
            self.entries.truncate((first.index - self.before.0.0 - 1) as usize);
        }
        self.entries.extend_from_slice(entries);
        if let Some(hard_state) = hard_state {
            self.hard_state = hard_state.clone();
        }
    }
}

pub struct Node {
    pub disk: Disk,
    pub engine: Option<RaftEngine>,
}

pub struct Cluster {
    pub nodes: Vec<Node>,
    membership: Arc<Membership>,
    catch_up_entries: u64,
    proposals: u64,
    /// Applies to the members that start from now on.
    pub pre_vote: bool,
    pub snapshots_sent: usize,
    /// Whether the sender of a snapshot learns that the upload has ended.
    pub reports_uploads: bool,
    pub lacking: usize,
    pub snapshots_taken: usize,
    pub wal_reads: usize,
    pub reads_served: usize,
    pub notices: Vec<Notice>,
    /// The batches that are waiting for each stalled disk.
    stalled: BTreeMap<usize, Vec<RaftEffect>>,
    /// The members whose Store applies nothing, each with the last entry that it was given.
    pub frozen: BTreeMap<usize, Index>,
    /// The capacity of WalWriter's queue.
    pub wal_slots: usize,
    pub is_lost: Box<dyn Fn(&Message) -> bool>,
    /// Requested snapshots, which are not complete while this is `Some`.
    pub unfinished_snapshots: Option<Vec<(usize, SnapshotMetadata)>>,
}

impl Cluster {
    pub fn of(size: u64, learner: bool, catch_up_entries: u64) -> Cluster {
        let ids: Vec<u64> = (1..=size).collect();
        let mut membership = Membership::clone(&members(&ids[..ids.len() - usize::from(learner)]));
        if learner {
            let (id, peer_urls) = (MemberId(size), vec!["http://l:1".to_owned()]);
            let add = MemberChange::Add { id, peer_urls, learner: true, learners_max: None };
            membership.apply(&add).unwrap();
        }
        let disk = Disk {
            before: (Index(1), Term(1)),
            entries: Vec::new(),
            hard_state: HardState { term: 1, commit: 1, ..HardState::default() },
            applied: Index(1),
        };
        let nodes = ids.iter().map(|_| Node { disk: disk.clone(), engine: None }).collect();
        let membership = Arc::new(membership);
        let mut cluster = Cluster {
            nodes,
            membership,
            catch_up_entries,
            proposals: 0,
            pre_vote: true,
            snapshots_sent: 0,
            reports_uploads: true,
            lacking: 0,
            snapshots_taken: 0,
            wal_reads: 0,
            reads_served: 0,
            notices: Vec::new(),
            stalled: BTreeMap::new(),
            frozen: BTreeMap::new(),
            wal_slots: usize::MAX,
            is_lost: Box::new(|_| false),
            unfinished_snapshots: None,
        };
        (0..ids.len()).for_each(|n| cluster.start(n));
        cluster.run(60);
        cluster
    }

    pub fn start(&mut self, n: usize) {
        let Disk { before, entries, mut hard_state, applied } = self.nodes[n].disk.clone();
        hard_state.commit = hard_state.commit.max(applied.0); // as recovery does
        let id = MemberId(n as u64 + 1);
        let (membership, catch_up_entries) = (Arc::clone(&self.membership), self.catch_up_entries);
        let boot = RaftStartState {
            id,
            pre_vote: self.pre_vote,
            catch_up_entries,
            applied,
            before,
            hard_state,
            membership,
            entries,
            ..boot()
        };
        self.nodes[n].engine = Some(start(boot));
    }

    pub fn stop(&mut self, n: usize) {
        self.nodes[n].engine = None;
        for engine in self.nodes.iter_mut().filter_map(|node| node.engine.as_mut()) {
            engine.handle(RaftInput::Unreachable(MemberId(n as u64 + 1)));
        }
    }

    /// Starts a member from an older disk.
    pub fn put_back(&mut self, n: usize, disk: Disk) {
        self.nodes[n].disk = disk;
        self.start(n);
    }

    /// Makes a member's disk hang until [`Self::resume`].
    pub fn stall(&mut self, n: usize) {
        self.stalled.insert(n, Vec::new());
    }

    /// Writes the batches that were waiting for a member's disk.
    pub fn resume(&mut self, n: usize) {
        let mut batches = self.stalled.remove(&n).unwrap_or_default();
        // As with a group commit, only the last is reported.
        let last = batches.pop();
        for batch in &batches {
            self.nodes[n].disk.write(batch);
        }
        if let Some(batch) = last {
            self.perform(n, batch, &mut Vec::new());
        }
    }

    /// Makes a member's Store apply what it was given while it was frozen.
    pub fn thaw(&mut self, n: usize) {
        let index = self.frozen.remove(&n).unwrap().max(self.nodes[n].disk.applied);
        self.nodes[n].disk.applied = index;
        self.engine(n).handle(RaftInput::Applied { index });
    }

    pub fn run(&mut self, ticks: usize) {
        for _ in 0..ticks {
            for engine in self.nodes.iter_mut().filter_map(|node| node.engine.as_mut()) {
                engine.handle(RaftInput::Tick);
            }
            self.settle();
        }
    }

    pub fn settle(&mut self) {
        loop {
            let mut mail = Vec::new();
            for n in 0..self.nodes.len() {
                while let Some(effects) = self.turn(n) {
                    for effect in effects {
                        self.perform(n, effect, &mut mail);
                    }
                }
            }
            if mail.is_empty() {
                return;
            }
            mail.retain(|message| !(self.is_lost)(message));
            for message in mail {
                self.deliver(message);
            }
        }
    }

    fn turn(&mut self, n: usize) -> Option<Vec<RaftEffect>> {
        let may_append = self.stalled.get(&n).map_or(0, Vec::len) < self.wal_slots;
        let effects = self.nodes[n].engine.as_mut()?.end_turn(may_append);
        Some(effects).filter(|effects| !effects.is_empty())
    }

    fn perform(&mut self, n: usize, effect: RaftEffect, mail: &mut Vec<Message>) {
        if let (RaftEffect::Append { .. }, Some(waiting)) = (&effect, self.stalled.get_mut(&n)) {
            return waiting.push(effect);
        }
        let Node { disk, engine } = &mut self.nodes[n];
        let engine = engine.as_mut().unwrap();
        match effect {
            RaftEffect::Send(messages) => mail.extend(messages),
            RaftEffect::Append { number, .. } => {
                disk.write(&effect);
                engine.handle(RaftInput::Persisted { number });
            }
            RaftEffect::Apply(entries) if self.frozen.contains_key(&n) => {
                self.frozen.insert(n, Index(entries.last().unwrap().index));
            }
            RaftEffect::Apply(entries) => {
                disk.applied = Index(entries.last().unwrap().index);
                engine.handle(RaftInput::Applied { index: disk.applied });
            }
            RaftEffect::Install(snapshot) => {
                disk.applied = Index(snapshot.index);
                engine.handle(RaftInput::Applied { index: disk.applied });
            }
            RaftEffect::TakeSnapshot(_) => {
                let index = disk.applied.0;
                let term = engine.node().raft.raft_log.term(index).unwrap();
                let mut taken = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
                taken.set_conf_state(conf_state(&self.membership));
                self.snapshots_taken += 1;
                match &mut self.unfinished_snapshots {
                    Some(unfinished) => unfinished.push((n, taken)),
                    None => engine.handle(RaftInput::SnapshotTaken(taken)),
                }
            }
            RaftEffect::ReadWal { peer, range } => {
                self.wal_reads += 1;
                let wanted = range.first.0..=range.last.0;
                let entries = disk.entries.iter().filter(|entry| wanted.contains(&entry.index));
                let entries = entries.take(7).cloned().collect();
                engine.handle(RaftInput::WalRead { peer, entries });
            }
            RaftEffect::CheckpointLeases(transfer) => {
                engine.handle(RaftInput::HandOver { transfer, checkpoints: Vec::new() });
            }
            RaftEffect::LacksCommitted { .. } => self.lacking += 1,
            RaftEffect::ReadReady(ids, _) => self.reads_served += ids.len(),
            RaftEffect::Notice(notice) => self.notices.push(notice),
            _ => {}
        }
    }

    fn deliver(&mut self, message: Message) {
        let (to, from) = (message.to as usize - 1, message.from as usize - 1);
        let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        let arrived = match &mut self.nodes[to].engine {
            Some(engine) if is_snapshot => {
                let membership = Arc::clone(&self.membership);
                engine.handle(RaftInput::Snapshot { message, membership });
                true
            }
            Some(engine) => {
                check::check_message(&message).unwrap();
                engine.handle(RaftInput::Step(message));
                true
            }
            None => false,
        };
        if is_snapshot && let Some(engine) = &mut self.nodes[from].engine {
            self.snapshots_sent += 1;
            let outcome = if arrived { UploadOutcome::Delivered } else { UploadOutcome::Failed };
            if self.reports_uploads {
                engine.handle(RaftInput::SnapshotSent { to: MemberId(to as u64 + 1), outcome });
            }
        }
    }

    pub fn engine(&mut self, n: usize) -> &mut RaftEngine {
        self.nodes[n].engine.as_mut().unwrap()
    }

    pub fn ticks_without_leader(&self, n: usize) -> usize {
        self.nodes[n].engine.as_ref().map_or(0, |engine| engine.node().raft.election_elapsed)
    }

    pub fn leaders(&self) -> Vec<usize> {
        let is_leader =
            |n: &usize| self.nodes[*n].engine.as_ref().is_some_and(RaftEngine::is_leader);
        (0..self.nodes.len()).filter(is_leader).collect()
    }

    pub fn put(&mut self, times: usize) {
        self.put_without_tick(times);
        self.run(1);
    }

    pub fn put_without_tick(&mut self, times: usize) {
        for _ in 0..times {
            self.proposals += 1;
            let leader = self.leaders()[0];
            propose(self.nodes[leader].engine.as_mut().unwrap(), self.proposals, b"x");
            self.settle();
        }
    }

    pub fn committed(&self) -> Index {
        let engines = self.nodes.iter().filter_map(|node| node.engine.as_ref());
        engines.map(RaftEngine::commit).max().unwrap()
    }

    /// Checks that all running members agree, and that no committed entry is missing.
    pub fn check_whole(&mut self, before: Index, what: &str) {
        assert_eq!(self.leaders().len(), 1, "{what}");
        self.put(1);
        let committed = self.committed();
        assert!(committed > before, "{what}");
        for (n, node) in self.nodes.iter().enumerate() {
            if let Some(engine) = &node.engine {
                assert_eq!(engine.commit(), committed, "{what}: member {}", n + 1);
            }
        }
    }
}
