//! Durability: what a member reported to have on disk is there after any crash, and its responses
//! are true.

use std::collections::{BTreeMap, VecDeque};

use callboard::actors::wal_writer::Append;
use callboard::command::ProposalId;
use callboard::storage::wal;
use callboard::types::{Index, Term};
use callboard::{actors::raft_node::engine::RaftInput, storage::apply::Applied};

use super::{Invariant, Violation};
use crate::world::{World, id_of};

/// The end of a log, and the hard state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Durable {
    /// Term and index of the last entry.
    pub last: (u64, u64),
    pub term: u64,
    pub vote: u64,
}

/// What a member writes to its log, and how much of it RaftNode knows to be on disk.
#[derive(Clone, Debug, Default)]
pub struct LogRecord {
    terms: BTreeMap<Index, Term>,
    written: Durable,
    pub persisted: Durable,
    /// Batches that are not known to be on disk.
    batches: VecDeque<(u64, Durable)>,
    /// Entries that no other member can know yet, each group with the term of the entry before it.
    unseen: Vec<(Option<Term>, Vec<wal::Entry>)>,
}

impl LogRecord {
    /// The record of a member that starts with these entries.
    pub fn new(found: Durable, terms: impl IntoIterator<Item = (Index, Term)>) -> LogRecord {
        let terms = terms.into_iter().collect();
        LogRecord { terms, written: found, persisted: found, ..LogRecord::default() }
    }
}

impl World {
    /// RaftNode gives a batch to WalWriter.
    pub fn appended(&mut self, m: usize, batch: &Append) {
        let log = &mut self.members[m].log;
        if let Some(mark) = &batch.installed {
            log.terms = BTreeMap::from([(mark.index, mark.term)]);
        }
        if let Some(hard_state) = &batch.hard_state {
            (log.written.term, log.written.vote) = (hard_state.term.0, hard_state.vote.0);
        }
        let mut result = Ok(());
        if let (Some(first), Some(last)) = (batch.entries.first(), batch.entries.last()) {
            log.terms.split_off(&first.index);
            let before = log.terms.get(&Index(first.index.0 - 1)).copied();
            log.terms.extend(batch.entries.iter().map(|entry| (entry.index, entry.term)));
            // A sole voter appends before its vote is durable. No peer sees either, and a crash
            // loses both.
            if last.term.0 > log.persisted.term {
                log.unseen.push((before, batch.entries.clone()));
            } else {
                result = self.ledger.write(before, &batch.entries);
            }
        }
        if let Some((index, term)) = log.terms.last_key_value() {
            log.written.last = (term.0, index.0);
        }
        if batch.must_sync {
            log.batches.push_back((batch.number, log.written));
        }
        let Durable { last, term, .. } = log.written;
        self.trace.note(&[batch.number, last.0, last.1, term]);
        self.check(result);
        self.trace.line(self.now, || {
            let ids = batch.entries.iter().map(|entry| {
                let id = callboard::command::proposer(&entry.data).map_or(0, |(id, _)| id.0);
                format!("{}/{} {id:x}", entry.index, entry.term)
            });
            let ids: Vec<String> = ids.collect();
            let (number, hard_state) = (batch.number, &batch.hard_state);
            format!("{} appends #{number}: {} hard {hard_state:?}", m + 1, ids.join(", "))
        });
    }

    /// Tells RaftNode that this batch and all before it are on disk.
    pub fn tell_persisted(&mut self, m: usize, number: u64) {
        self.tell_raft(m, move |raft, outputs| {
            outputs.world.note_persisted(outputs.m, number);
            raft.handle(RaftInput::Persisted { number }, outputs);
        });
    }

    fn note_persisted(&mut self, m: usize, number: u64) {
        let log = &mut self.members[m].log;
        while let Some((_, durable)) = log.batches.pop_front_if(|(batch, _)| *batch <= number) {
            log.persisted = durable;
        }
        let seen = log.unseen.extract_if(.., |(_, entries)| {
            entries.last().is_some_and(|last| last.term.0 <= log.persisted.term)
        });
        let seen: Vec<_> = seen.collect();
        for (before, entries) in seen {
            let result = self.ledger.write(before, &entries);
            self.check(result);
        }
    }

    /// What recovery found is at least what RaftNode was told to be on disk.
    pub fn persisted_stays(&self, m: usize, found: Durable) -> Result<(), Violation> {
        let told = self.members[m].log.persisted;
        let vote_stays = found.term > told.term || found.vote == told.vote || told.vote == 0;
        if self.members[m].corrupt
            || (found.last >= told.last && found.term >= told.term && vote_stays)
        {
            return Ok(());
        }
        Err(Invariant::PersistedStateSurvives.broken(format!(
            "member {} starts with {found:?}, but had {told:?} on disk ((term, index) of the last entry)",
            m + 1
        )))
    }

    /// The response to a proposal is what became of it.
    pub fn response_is_true(
        &self,
        m: usize,
        id: ProposalId,
        response: &Applied,
    ) -> Result<(), Violation> {
        match self.ledger.outcomes.get(&(id_of(m), id)) {
            None => Err(Invariant::ResponsesAreCorrect.broken(format!(
                "member {} answers proposal {:x}, which is not committed",
                m + 1,
                id.0
            ))),
            Some((index, expected)) if expected != response => Err(Invariant::ResponsesAreCorrect
                .broken(format!(
                    "member {} answers entry {index} with {response:?}, but {expected:?} is true",
                    m + 1
                ))),
            Some(_) => Ok(()),
        }
    }
}
