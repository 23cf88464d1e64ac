//! The ledger knows all written entries, which of them are committed, and the state after each.
//! Members are compared with it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use callboard::command::{Command, KeyRange, Proposal, ProposalId, V2Op};
use callboard::storage::mvcc::record::{KeyRecord, RevisionRecord};
use callboard::storage::wal;
use callboard::storage::{
    apply::Applied,
    mvcc::{Member, State, codec},
};
use callboard::types::{Index, MemberId, Revision, Term};

use super::invariants::lease_terms::{self, LeaseTerms};
use super::invariants::{Invariant, Violation, leases};
use super::world::id_of;

/// An entry as it was written to some log.
#[derive(Clone, Debug)]
struct Written {
    before: Option<Term>,
    entry: wal::Entry,
}

/// A committed entry.
#[derive(Clone, Debug)]
pub struct Fact {
    pub term: u64,
    /// The term of the first member that knew it as committed. It was committed in this term or
    /// earlier.
    pub seen_in: u64,
    /// When it was first seen to be committed.
    pub at: u64,
}

/// Earlier states that are kept for comparison, at most.
const STATES_MAX: usize = 6000;

/// The number of entries between two checks of the state's consistency, which read the whole history.
const CONSISTENCY_ENTRIES: u64 = 128;

/// The expected log, state and history of the cluster.
pub struct Ledger {
    written: BTreeMap<(u64, u64), Written>,
    /// The committed entries from index 2 on. The first entry is the initial state.
    facts: Vec<Fact>,
    pub state: State,
    states: VecDeque<State>,
    digests: BTreeMap<u64, u32>,
    pub outcomes: BTreeMap<(MemberId, ProposalId), (Index, Applied)>,
    /// Rejected proposals, which must never be applied.
    rejected: BTreeSet<(MemberId, ProposalId)>,
    pub history: Vec<Arc<RevisionRecord>>,
    /// All versions of each key, according to the revisions. `None` where it was deleted.
    versions: BTreeMap<Bytes, Vec<(Revision, Option<KeyRecord>)>>,
    /// The promised and actual ends of v3 leases.
    pub lease_terms: LeaseTerms,
    /// Whether all clocks are right, so that no v2 lease may expire early.
    pub strict_leases: bool,
    pub expired: u64,
}

/// The index of the initial state.
pub const INITIAL_INDEX: u64 = 1;

impl Ledger {
    pub fn new(founders: Vec<Member>, strict_leases: bool) -> Ledger {
        let state = initial_state(founders);
        Ledger {
            written: BTreeMap::new(),
            facts: Vec::new(),
            states: VecDeque::from([state.clone()]),
            state,
            digests: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            rejected: BTreeSet::new(),
            history: Vec::new(),
            versions: BTreeMap::new(),
            lease_terms: LeaseTerms::default(),
            strict_leases,
            expired: 0,
        }
    }

    pub fn last(&self) -> u64 {
        INITIAL_INDEX + self.facts.len() as u64
    }

    pub fn fact(&self, index: u64) -> Option<&Fact> {
        self.facts.get(index.checked_sub(INITIAL_INDEX + 1)? as usize)
    }

    /// Records that a member writes `entries` after an entry of term `before`. The same index and
    /// term must always be the same entry.
    pub fn write(
        &mut self,
        mut before: Option<Term>,
        entries: &[wal::Entry],
    ) -> Result<(), Violation> {
        for entry in entries {
            let key = (entry.index.0, entry.term.0);
            match self.written.get(&key) {
                Some(known) => {
                    let same = known.entry == *entry;
                    let continues = known.before == before || before.is_none();
                    if !same || !continues {
                        return Err(Invariant::LogMatching.broken(format!(
                            "two entries {}/{} (index/term): after terms {:?} and {before:?}, same bytes: {same}",
                            entry.index, entry.term, known.before
                        )));
                    }
                }
                None => {
                    self.written.insert(key, Written { before, entry: entry.clone() });
                }
            }
            before = Some(entry.term);
        }
        Ok(())
    }

    /// Records that a member in term `seen_in` knows this entry, and all before it, as committed.
    pub fn commit(
        &mut self,
        member: &str,
        index: u64,
        term: u64,
        seen_in: u64,
        now: u64,
    ) -> Result<(), Violation> {
        if index <= INITIAL_INDEX {
            return Ok(());
        }
        if let Some(fact) = self.fact(index) {
            if fact.term != term {
                return Err(Invariant::StateMachineSafety.broken(format!(
                    "{member} has committed entry {index}/{term} (index/term), but {index}/{} is committed",
                    fact.term
                )));
            }
            return Ok(());
        }
        // Follow the log back to the last known entry.
        let mut chain = Vec::new();
        let (mut at, mut at_term) = (index, term);
        while at > self.last() {
            let Some(written) = self.written.get(&(at, at_term)) else {
                return Err(Invariant::StateMachineSafety
                    .broken(format!("{member} commits entry {at}/{at_term}, which nobody wrote")));
            };
            chain.push((at, at_term));
            (at, at_term) =
                (at - 1, written.before.map_or_else(|| self.term_of(at - 1), |term| term.0));
        }
        if at > INITIAL_INDEX && self.term_of(at) != at_term {
            return Err(Invariant::StateMachineSafety.broken(format!(
                "{member} commits {index}/{term}, whose log has {at}/{at_term} where {at}/{} is committed",
                self.term_of(at)
            )));
        }
        for (index, term) in chain.into_iter().rev() {
            self.facts.push(Fact { term, seen_in, at: now });
            self.apply(index, term, now)?;
        }
        Ok(())
    }

    fn term_of(&self, index: u64) -> u64 {
        self.fact(index).map_or(u64::from(index == INITIAL_INDEX), |fact| fact.term)
    }

    fn apply(&mut self, index: u64, term: u64, now: u64) -> Result<(), Violation> {
        let entry = &self.written[&(index, term)].entry;
        let bytes = match entry.entry_type {
            wal::EntryType::Normal => &entry.data,
            wal::EntryType::ConfChange | wal::EntryType::ConfChangeV2 => &entry.context,
        };
        let proposal: Option<Proposal> = (!bytes.is_empty())
            .then(|| Proposal::decode(bytes).expect("members propose valid commands"));
        if let Some(Proposal { command: Command::Expire { leases }, time, .. }) = &proposal {
            let living = leases.iter().filter_map(|&id| self.state.lease(id));
            for lease in living {
                self.expired += 1;
                if self.strict_leases {
                    leases::not_early(lease, *time)?;
                }
            }
        }
        let mut ending = lease_terms::ending(self, proposal.as_ref(), Term(term));
        let outcome = self.state.apply(Index(index), Term(term), proposal.as_ref());
        if matches!(&outcome.applied, Applied::V3(applied) if applied.result.is_err()) {
            ending.clear(); // the user may not revoke the lease
        }
        for ended in &ending {
            self.expired += u64::from(ended.expired);
            self.lease_terms.ended(ended, Index(index), now)?;
        }
        lease_terms::keys_are_deleted(&ending, &outcome.records)?;
        for record in &outcome.records {
            self.history.push(Arc::clone(record));
            for change in &record.changes {
                let versions = self.versions.entry(Bytes::copy_from_slice(change.key()));
                versions.or_default().push((record.revision, change.after.clone()));
            }
        }
        if index.is_multiple_of(CONSISTENCY_ENTRIES) {
            let result = self.state.check_consistency();
            result.map_err(|it| Invariant::Consistency.broken(format!("entry {index}: {it}")))?;
        }
        self.states.push_back(self.state.clone());
        if self.states.len() > STATES_MAX {
            self.states.pop_front();
        }
        self.state.free_compacted(64);
        let Some(proposal) = proposal else { return Ok(()) };
        let name = (proposal.member, proposal.id);
        if self.rejected.contains(&name) {
            return Err(Invariant::AppliedOnce.broken(format!(
                "entry {index} carries proposal {:x} of member {}, which was refused for good",
                proposal.id.0, proposal.member
            )));
        }
        if let Some((first, _)) = self.outcomes.insert(name, (Index(index), outcome.applied)) {
            return Err(Invariant::AppliedOnce.broken(format!(
                "proposal {:x} of member {} is in entries {first} and {index}: {:?}",
                proposal.id.0,
                proposal.member,
                kind_of(&proposal.command)
            )));
        }
        Ok(())
    }

    /// Records that a proposal was rejected. It must never be applied.
    pub fn reject(&mut self, member: MemberId, id: ProposalId) -> Result<(), Violation> {
        self.rejected.insert((member, id));
        match self.outcomes.get(&(member, id)) {
            Some((index, _)) => Err(Invariant::AppliedOnce.broken(format!(
                "proposal {:x} of member {member} is refused for good, but is entry {index}",
                id.0
            ))),
            None => Ok(()),
        }
    }

    /// Returns the entry of a proposal, and its outcome.
    pub fn outcome_of(&self, (m, id): (usize, ProposalId)) -> Option<&(Index, Applied)> {
        self.outcomes.get(&(id_of(m), id))
    }

    pub fn keys_at(&self, keys: &KeyRange, revision: Revision) -> Vec<KeyRecord> {
        let versions = self.versions.iter().filter(|(key, _)| keys.contains(key));
        let at = versions.filter_map(|(_, versions)| {
            let until = versions.partition_point(|(at, _)| *at <= revision);
            versions[..until].last()?.1.clone()
        });
        at.collect()
    }

    /// Returns the state after `index`, if it is kept.
    pub fn state_at(&self, index: Index) -> Option<&State> {
        let first = self.states.front()?.applied_index;
        self.states.get(index.0.checked_sub(first.0)? as usize)
    }

    /// Returns the digest of the state after `index`, if that is kept.
    pub fn digest_at(&mut self, index: Index) -> Option<u32> {
        if let Some(&digest) = self.digests.get(&index.0) {
            return Some(digest);
        }
        let digest = codec::digest(self.state_at(index)?);
        self.digests.insert(index.0, digest);
        Some(digest)
    }
}

fn kind_of(command: &Command) -> String {
    match command {
        Command::V2(command) => {
            let path = String::from_utf8_lossy(&command.path).into_owned();
            let kind = match command.op {
                V2Op::Set(_) => "set",
                V2Op::Create(_) => "create",
                V2Op::CreateInOrder(_) => "create in order",
                V2Op::Update(_) => "update",
                V2Op::CompareAndSwap { .. } => "compare and swap",
                V2Op::Delete { .. } => "delete",
                V2Op::CompareAndDelete(_) => "compare and delete",
            };
            format!("{kind} {path}")
        }
        other => format!("{other:?}"),
    }
}

/// Returns the initial state of all first members.
pub fn initial_state(founders: Vec<Member>) -> State {
    let mut state = State::new(founders);
    (state.applied_index, state.applied_term) = (Index(INITIAL_INDEX), Term(1));
    state
}
