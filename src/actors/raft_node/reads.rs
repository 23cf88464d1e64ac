//! Pending linearizable reads, which wait for the next round, for a round's response, or for an
//! entry to be applied.
//!
//! One round of messages serves all reads that arrived before it. With peers, only one round is in
//! flight at a time, and reads that arrive meanwhile share the next. An unanswered round is retried
//! with a new context, because the `raft` crate keeps the first index for a duplicate context. A
//! late response still counts, or no read would succeed while round trips exceed the retry delay.

use std::{collections::BTreeMap, mem};

use super::contract::ReadId;
use crate::types::{Index, MemberId, Term};

/// This member's pending reads.
#[derive(Debug)]
pub(super) struct PendingReads {
    member: MemberId,
    /// Distinguishes this process's rounds from those of other runs.
    boot: u64,
    /// Reads queued for the next round, each with its arrival tick.
    waiting: Vec<(ReadId, u64)>,
    /// Rounds without a response, each with the tick at which it began.
    rounds: BTreeMap<u64, (u64, Vec<(ReadId, u64)>)>,
    /// Rounds that were retried, each with the tick at which it began and its newest read.
    retried: BTreeMap<u64, (u64, ReadId)>,
    next_round: u64,
    /// The term of the last committed entry.
    committed_term: Term,
    /// Reads whose index is not applied yet.
    to_apply: BTreeMap<Index, Vec<ReadId>>,
}

impl PendingReads {
    /// Creates an empty collection.
    pub fn new(member: MemberId, boot: u64) -> PendingReads {
        PendingReads {
            member,
            boot,
            waiting: Vec::new(),
            rounds: BTreeMap::new(),
            retried: BTreeMap::new(),
            next_round: 0,
            committed_term: Term(0),
            to_apply: BTreeMap::new(),
        }
    }

    pub fn add(&mut self, id: ReadId, now: u64) {
        self.waiting.push((id, now));
    }

    /// Returns whether a round must be started.
    pub fn wants_round(&self, one_at_a_time: bool) -> bool {
        !self.waiting.is_empty() && (!one_at_a_time || self.rounds.is_empty())
    }

    /// Starts a round for all queued reads and returns its context for the `raft` crate.
    pub fn start_round(&mut self, now: u64) -> Vec<u8> {
        let round = self.next_round;
        self.next_round += 1;
        self.rounds.insert(round, (now, mem::take(&mut self.waiting)));
        [self.member.0, self.boot, round].map(u64::to_be_bytes).concat()
    }

    /// Handles the read index of a round. Returns its reads if that entry is applied already.
    pub fn round_done(&mut self, context: &[u8], index: Index, applied: Index) -> Vec<ReadId> {
        let mut numbers = context.as_chunks().0.iter().copied();
        let mut next = || numbers.next().map(u64::from_be_bytes);
        let own = next() == Some(self.member.0) && next() == Some(self.boot);
        let round = own.then(next).flatten();
        let Some(reads) = round.and_then(|round| self.take_reads(round)) else { return Vec::new() };
        let ids: Vec<ReadId> = reads.into_iter().map(|(id, _)| id).collect();
        if index > applied {
            self.to_apply.entry(index).or_default().extend(ids);
            return Vec::new();
        }
        ids
    }

    /// Removes the reads that a round's response serves. Read IDs ascend, so all reads up to the
    /// newest of a retried round had arrived before that round began.
    fn take_reads(&mut self, round: u64) -> Option<Vec<(ReadId, u64)>> {
        if let Some((_, reads)) = self.rounds.remove(&round) {
            return Some(reads);
        }
        let (_, newest) = self.retried.remove(&round)?;
        let mut served = Vec::new();
        for reads in self.rounds.values_mut().map(|round| &mut round.1).chain([&mut self.waiting]) {
            served.extend(reads.extract_if(.., |read| read.0 <= newest));
        }
        (!served.is_empty()).then_some(served)
    }

    /// Returns whether reads are waiting for an entry to be applied.
    pub fn awaits_apply(&self) -> bool {
        !self.to_apply.is_empty()
    }

    /// Returns the reads that can be served now that `index` is applied, by read index.
    pub fn applied(&mut self, index: Index) -> Vec<(Vec<ReadId>, Index)> {
        let later = self.to_apply.split_off(&index.next());
        let served = mem::replace(&mut self.to_apply, later);
        served.into_iter().map(|(index, ids)| (ids, index)).collect()
    }

    /// Handles a committed entry. The first one of a term shows that a new leader can serve reads,
    /// so the rounds that were sent before are retried.
    pub fn committed(&mut self, term: Term) {
        if mem::replace(&mut self.committed_term, term) < term {
            self.waiting
                .extend(mem::take(&mut self.rounds).into_values().flat_map(|round| round.1));
        }
    }

    /// Retries rounds that have had no response for `round_timeout` ticks. Removes and returns the
    /// reads that have no index after `timeout` ticks.
    pub fn expire(&mut self, now: u64, round_timeout: u64, timeout: u64) -> Vec<ReadId> {
        let old = self.rounds.extract_if(.., |_, round| now - round.0 >= round_timeout);
        for (round, (began, reads)) in old {
            let newest = reads.iter().map(|read| read.0).max();
            self.retried.extend(newest.map(|newest| (round, (began, newest))));
            self.waiting.extend(reads);
        }
        self.retried.retain(|_, (began, _)| now - *began < timeout);
        let late = |&mut (_, since): &mut (ReadId, u64)| now - since >= timeout;
        self.waiting.extract_if(.., late).map(|(id, _)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_response_serves_only_the_reads_that_preceded_its_round() {
        let mut reads = PendingReads::new(MemberId(1), 1);
        reads.add(ReadId(1), 0);
        let first = reads.start_round(0);
        reads.add(ReadId(2), 1);
        assert!(reads.expire(2, 2, 70).is_empty());
        let second = reads.start_round(2);
        assert_eq!(reads.round_done(&first, Index(5), Index(5)), [ReadId(1)]);
        assert!(reads.round_done(&first, Index(5), Index(5)).is_empty());
        assert_eq!(reads.round_done(&second, Index(5), Index(5)), [ReadId(2)]);
    }
}
