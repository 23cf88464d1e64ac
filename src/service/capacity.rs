//! Compares the data with the capacity of the smallest voter, for the NOSPACE alarm and its warnings.

use std::fmt;

use callboard_common::{capacity::capacity, sizes::format_size};

use crate::{
    memory::{COPIES_PER_WRITE, COVERED_WRITE_BYTES, WritePolicy},
    published::PublishedState,
    storage::mvcc::State,
    types::MemberId,
};

/// Returns the capacity that a write of `bytes` needs, with the copies that do not fit in the reserve.
pub fn needed_for(bytes: u64) -> u64 {
    /// The request, the Raft log and the backup can hold the preceding writes.
    const PRECEDING_COPIES: u64 = 3;
    let uncovered = bytes.saturating_sub(COVERED_WRITE_BYTES);
    bytes.saturating_add(uncovered.saturating_mul(COPIES_PER_WRITE + PRECEDING_COPIES))
}

/// Returns whether this member is a voter whose process must not grow, whatever has filled it.
fn is_exhausted(published: &PublishedState, state: &State) -> bool {
    published.memory.policy().writes == WritePolicy::Reject
        && state.membership().voters().any(|id| id == published.identity.member_id)
}

/// The memory of the member that limits the data. Displays as a description with the remedy.
pub(super) struct MemoryUsage<'a> {
    state: &'a State,
    member: MemberId,
    memory: u64,
    pub data: u64,
    pub capacity: u64,
    /// See [`is_exhausted`].
    pub is_exhausted: bool,
}

impl<'a> MemoryUsage<'a> {
    pub fn of(published: &PublishedState, state: &'a State) -> MemoryUsage<'a> {
        let (status, own) = (&published.memory, published.identity.member_id);
        let is_exhausted = is_exhausted(published, state);
        let limit = if is_exhausted {
            status.limit(own).map(|memory| (own, memory))
        } else {
            status.smallest_voter(state)
        };
        let (member, memory) = limit.unwrap_or((own, u64::MAX));
        let data = status.data_bytes(state);
        MemoryUsage { state, member, memory, data, capacity: capacity(memory), is_exhausted }
    }

    pub fn has_room(&self, bytes: u64) -> bool {
        !self.is_exhausted && self.data + bytes < self.capacity
    }
}

impl fmt::Display for MemoryUsage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.state.membership().member(self.member).map_or("", |it| it.name.as_str());
        let (id, memory) = (self.member, self.memory >> 20);
        write!(f, "member {name} ({id:x}) has {memory} MiB of memory, ")?;
        let (data, capacity) = (format_size(self.data), format_size(self.capacity));
        if self.is_exhausted {
            write!(f, "and its clients and {data} of data take nearly all of it")?;
        } else {
            write!(f, "and the data takes {data} of the {capacity} that fit")?;
        }
        write!(f, "; delete keys and compact, or give that member more memory")
    }
}
