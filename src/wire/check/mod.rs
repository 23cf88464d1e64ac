//! Validates peer messages before they reach the `raft` crate, which panics on messages that a
//! correct member never sends.
//!
//! [`check_message`] performs the stateless checks. [`check_state`] checks the message against this
//! member's state just before it is stepped. The comment on each rule says what the crate would do
//! without it. A message that passes both cannot make the crate panic, either now or at the next
//! Ready. Its content can still be wrong, because Raft trusts its members.
//!
//! The caller must:
//!
//! - Use asynchronous Readies, take none between the check and the step, and report whether one is
//!   still being written.
//! - Not tick while a snapshot is being installed ([`is_installing`]), because an election would
//!   read entries that the snapshot has replaced.
//! - Not tick while the sole voter has unpersisted entries, unless it is the leader, because it
//!   would win the election before they are persisted.

use raft::{
    Raft, RaftLog, StateRole, Storage,
    eraftpb::{EntryType, Message, MessageType, SnapshotMetadata},
};

use super::message::MEMBERS_MAX;

/// The exclusive upper bound for terms and indexes, because the crate adds to them without overflow
/// checks.
pub const NUMBER_END: u64 = 1 << 62;
/// The maximum length of a message context. Reads, heartbeats that confirm reads, and votes have a
/// context.
pub const CONTEXT_BYTES_MAX: usize = 256;
/// The maximum number of read requests waiting for the leader's heartbeats.
pub const READS_MAX: usize = 4096;

/// Why a message is invalid. No member of this version sends such a message, so the connection is
/// closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The message type is for local use only. The crate would treat the message as its own.
    #[error("message type {0} is not allowed between members")]
    Type(u8),
    /// The sender or receiver is 0, or they are the same.
    #[error("message from {from:x} to {to:x}")]
    Ends {
        /// The sender.
        from: u64,
        /// The receiver.
        to: u64,
    },
    /// The term is missing where the message type requires one, or present where it forbids one.
    #[error("term {0} in a message of this type")]
    Term(u64),
    /// A term or index is at least [`NUMBER_END`].
    #[error("{what} {number} is too high")]
    Number {
        /// The name of the number.
        what: &'static str,
        number: u64,
    },
    /// The message refers to a term that is later than its own.
    #[error("{what} {found} is later than the message's term {term}")]
    Future {
        /// The name of the later term.
        what: &'static str,
        /// The later term.
        found: u64,
        term: u64,
    },
    /// The number of entries is invalid for the message type.
    #[error("{0} entries in a message of this type")]
    Entries(usize),
    /// An entry's index or term is inconsistent with the previous entry.
    #[error("entry ({index}, {term}) does not follow the previous one")]
    Gap { index: u64, term: u64 },
    /// A membership change uses the crate's old format or has no proposal.
    #[error("entry {index} is a membership change without a proposal")]
    ConfChange { index: u64 },
    /// Either the index or the term of an entry is 0, but not both.
    #[error("entry {index} cannot have term {term}")]
    Previous { index: u64, term: u64 },
    /// The context is too long, or missing.
    #[error("context of {0} bytes")]
    Context(usize),
    /// The message has a priority, which members do not use.
    #[error("priority {0}")]
    Priority(i64),
    /// The snapshot is missing where the message type requires one, is present where it forbids
    /// one, or contains data.
    #[error("unexpected or missing snapshot")]
    Snapshot,
    #[error("snapshot with invalid members: {0}")]
    Members(&'static str),
    /// The message requests a snapshot but is not an append rejection.
    #[error("unexpected request for a snapshot")]
    RequestSnapshot,
}

/// What to do with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Step it.
    Pass,
    /// Drop it. Raft retransmits important messages.
    Drop(DropReason),
    /// This member has lost entries that it acknowledged: the leader knows that it had all entries
    /// up to `commit`, but its log is shorter. The message may be stepped only after its commit
    /// index is lowered to the last index. The member then requests a snapshot.
    LostTail {
        /// The commit index of the message.
        commit: u64,
    },
}

/// Why a message is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum DropReason {
    /// The message is for another member.
    #[error("it is for another member")]
    NotAddressed,
    /// This message type requires a known sender, but the sender is not a known member.
    #[error("it is from an unknown member")]
    UnknownPeer,
    /// The message is for the leader, and this member is not the leader.
    #[error("this member is not the leader")]
    NotLeader,
    /// Only the leader may send this type of message.
    #[error("it is not from the leader")]
    NotFromLeader,
    /// The message conflicts with a locally committed entry.
    #[error("it contradicts a committed entry")]
    Committed,
    /// The message would replace entries that are not on disk yet, or rely on them.
    #[error("entries are not on disk yet")]
    NotPersisted,
    #[error("a snapshot is being installed")]
    Installing,
    /// The snapshot is not newer than the applied entries.
    #[error("the snapshot has nothing new")]
    NothingNew,
    /// The message refers to entries that this leader never had.
    #[error("it refers to entries beyond this leader's log")]
    BeyondLog,
    /// This member is a leader that was removed, or a candidate that is not a voter.
    #[error("this member has no vote")]
    NoVote,
    /// Too many read requests are waiting.
    #[error("too many reads are waiting")]
    TooManyReads,
    /// This member has not seen any term yet, so it cannot reject a vote.
    #[error("this member has no term yet")]
    NoTerm,
}

/// Checks the parts of a message that do not depend on the state of this member.
pub fn check_message(message: &Message) -> Result<(), MessageError> {
    use MessageType as T;
    let kind = message.get_msg_type();
    let Message { from, to, term, index, .. } = *message;
    match kind {
        // Local messages. The crate would panic (`unreachable!`) or record incorrect progress.
        T::MsgHup | T::MsgBeat | T::MsgUnreachable | T::MsgSnapStatus | T::MsgCheckQuorum => {
            return Err(MessageError::Type(kind as u8));
        }
        // Proposals are forwarded with `Forward` instead. An empty one makes the crate panic.
        T::MsgPropose => return Err(MessageError::Type(kind as u8)),
        _ => {}
    }
    // A leader would treat a read from 0 or from itself as local, and an append response from
    // itself as coming from its own disk.
    if from == 0 || to == 0 || from == to {
        return Err(MessageError::Ends { from, to });
    }
    // The crate treats a message without a term as local. It panics when it forwards a read that
    // has a term.
    if (term == 0) != (kind == T::MsgReadIndex) {
        return Err(MessageError::Term(term));
    }
    for (what, number) in [
        ("term", term),
        ("log term", message.log_term),
        ("index", index),
        ("commit", message.commit),
        ("commit term", message.commit_term),
        ("reject hint", message.reject_hint),
        ("requested snapshot", message.request_snapshot),
    ] {
        if number >= NUMBER_END {
            return Err(MessageError::Number { what, number });
        }
    }
    for (what, found) in [("log term", message.log_term), ("commit term", message.commit_term)] {
        if found > term {
            return Err(MessageError::Future { what, found, term });
        }
    }
    if message.context.len() > CONTEXT_BYTES_MAX {
        return Err(MessageError::Context(message.context.len()));
    }
    // A member in term 0 would reject a vote with a priority. The response would have no term,
    // which makes the crate panic.
    if message.priority != 0 || message.deprecated_priority != 0 {
        return Err(MessageError::Priority(message.priority));
    }
    if message.request_snapshot != 0 && !(kind == T::MsgAppendResponse && message.reject) {
        return Err(MessageError::RequestSnapshot);
    }
    if message.has_snapshot() != (kind == T::MsgSnapshot) {
        return Err(MessageError::Snapshot);
    }
    match kind {
        T::MsgAppend => check_entries(message),
        // The crate reads the first entry without checking that there is one.
        T::MsgReadIndex | T::MsgReadIndexResp => check_read(message),
        _ if !message.entries.is_empty() => Err(MessageError::Entries(message.entries.len())),
        T::MsgSnapshot => check_snapshot(message),
        _ => Ok(()),
    }
}

/// Checks the entries of an append: their indexes and terms must be continuous and nonzero.
///
/// In the crate, term 0 means that there is no entry. An entry with term 0, or one that follows it,
/// would match any position past the end of the log and move the commit index there.
fn check_entries(message: &Message) -> Result<(), MessageError> {
    let (mut index, mut term) = (message.index, message.log_term);
    if (index == 0) != (term == 0) {
        return Err(MessageError::Previous { index, term });
    }
    for entry in message.get_entries() {
        let follows = entry.index == index + 1 && entry.term >= term.max(1);
        if !follows || entry.term > message.term {
            return Err(MessageError::Gap { index: entry.index, term: entry.term });
        }
        (index, term) = (entry.index, entry.term);
        let is_valid = match entry.get_entry_type() {
            EntryType::EntryNormal => true,
            EntryType::EntryConfChange => false,
            EntryType::EntryConfChangeV2 => !entry.context.is_empty(),
        };
        if !is_valid {
            return Err(MessageError::ConfChange { index });
        }
    }
    if index >= NUMBER_END {
        return Err(MessageError::Number { what: "index", number: index });
    }
    Ok(())
}

/// Checks a read request or response, whose single entry holds the read's context.
fn check_read(message: &Message) -> Result<(), MessageError> {
    let [entry] = message.get_entries() else {
        return Err(MessageError::Entries(message.entries.len()));
    };
    let len = entry.data.len();
    let is_valid = (1..=CONTEXT_BYTES_MAX).contains(&len) && entry.context.is_empty();
    if is_valid { Ok(()) } else { Err(MessageError::Context(len.max(entry.context.len()))) }
}

fn check_snapshot(message: &Message) -> Result<(), MessageError> {
    let snapshot = message.get_snapshot();
    let metadata = snapshot.get_metadata();
    let SnapshotMetadata { index, term, .. } = *metadata;
    if !snapshot.data.is_empty() {
        return Err(MessageError::Snapshot);
    }
    if index == 0 || term == 0 {
        return Err(MessageError::Previous { index, term });
    }
    if index >= NUMBER_END {
        return Err(MessageError::Number { what: "snapshot index", number: index });
    }
    if term > message.term {
        return Err(MessageError::Future {
            what: "snapshot term",
            found: term,
            term: message.term,
        });
    }
    // The crate panics if it cannot restore exactly the same configuration.
    let state = metadata.get_conf_state();
    let is_joint = !state.voters_outgoing.is_empty() || !state.learners_next.is_empty();
    if is_joint || state.auto_leave {
        return Err(MessageError::Members("a joint configuration"));
    }
    if state.voters.is_empty() {
        return Err(MessageError::Members("no voters"));
    }
    let mut ids: Vec<u64> = state.voters.iter().chain(&state.learners).copied().collect();
    ids.sort_unstable();
    if ids.len() > MEMBERS_MAX {
        return Err(MessageError::Members("too many members"));
    }
    if ids[0] == 0 {
        return Err(MessageError::Members("a member with id 0"));
    }
    if ids.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(MessageError::Members("a repeated member"));
    }
    Ok(())
}

/// Returns whether a snapshot from the leader has been accepted but not yet applied.
pub fn is_installing<T: Storage>(log: &RaftLog<T>) -> bool {
    log.applied + 1 < log.first_index()
}

/// Decides what to do with a message that has passed [`check_message`], given this member's current
/// state. `is_writing` indicates whether a Ready with entries, a vote or a snapshot is still being
/// written to disk.
pub fn check_state<T: Storage>(raft: &Raft<T>, message: &Message, is_writing: bool) -> Verdict {
    match try_check_state(raft, message, is_writing) {
        Ok(verdict) => verdict,
        Err(reason) => Verdict::Drop(reason),
    }
}

fn try_check_state<T: Storage>(
    raft: &Raft<T>,
    message: &Message,
    is_writing: bool,
) -> Result<Verdict, DropReason> {
    use MessageType as T;
    let kind = message.get_msg_type();
    let log = &raft.raft_log;
    let require =
        |condition: bool, reason: DropReason| if condition { Ok(()) } else { Err(reason) };
    require(message.to == raft.id && message.from != raft.id, DropReason::NotAddressed)?;
    let is_response = matches!(
        kind,
        T::MsgAppendResponse
            | T::MsgRequestVoteResponse
            | T::MsgHeartbeatResponse
            | T::MsgRequestPreVoteResponse
    );
    if is_response || matches!(kind, T::MsgReadIndex | T::MsgTransferLeader) {
        require(raft.prs().get(message.from).is_some(), DropReason::UnknownPeer)?;
    }
    if message.term != 0 && message.term < raft.term {
        return Ok(Verdict::Pass); // for an old term the crate only rejects or ignores it
    }
    let is_same_term = message.term == raft.term;
    let is_leader = raft.state == StateRole::Leader;
    let is_follower = raft.state == StateRole::Follower;
    let is_persisted = log.persisted == log.last_index() && !is_writing;
    if !is_same_term && message.term != 0 && raft.promotable() && raft.prs().is_singleton() {
        // A sole voter would step down and win its next election before its entries are on disk,
        // which fails an assertion.
        require(is_persisted, DropReason::NotPersisted)?;
    }
    let is_from_leader = is_same_term && is_follower && message.from == raft.leader_id;
    match kind {
        // The crate ignores these.
        T::MsgAppend | T::MsgHeartbeat | T::MsgSnapshot if is_leader && is_same_term => {}
        T::MsgAppend => check_append(log, message)?,
        T::MsgHeartbeat if message.commit > log.last_index() => {
            return Ok(Verdict::LostTail { commit: message.commit }); // the crate would panic
        }
        T::MsgSnapshot => {
            require(!is_installing(log), DropReason::Installing)?;
            let metadata = message.get_snapshot().get_metadata();
            let is_consistent = !contradicts(log, metadata.index, metadata.term);
            require(is_consistent, DropReason::Committed)?;
            // Once it has requested a snapshot, the crate accepts any snapshot. It would write a
            // stale one to disk and treat it as already persisted.
            let is_requested = raft.pending_request_snapshot != 0;
            require(!is_requested || metadata.index > log.applied, DropReason::NothingNew)?;
        }
        T::MsgRequestVoteResponse | T::MsgRequestPreVoteResponse if !is_follower && !is_leader => {
            // Members request votes only once their entries are on disk. A premature response would
            // make this member the leader too early, failing an assertion either then or at the
            // next Ready.
            require(is_persisted, DropReason::NotPersisted)?;
            require(!is_installing(log), DropReason::Installing)?;
            // A non-voter has no progress entry for itself, which the crate unwraps.
            require(raft.promotable(), DropReason::NoVote)?;
        }
        T::MsgRequestPreVote if raft.term == 0 => {
            // A rejection would have no term, which makes the crate panic.
            let is_granted = log.is_up_to_date(message.index, message.log_term);
            require(is_granted, DropReason::NoTerm)?;
        }
        T::MsgTimeoutNow => {
            require(is_from_leader, DropReason::NotFromLeader)?;
            require(is_persisted, DropReason::NotPersisted)?;
            // The election would read entries that no longer exist, which makes the crate panic.
            require(!is_installing(log), DropReason::Installing)?;
        }
        T::MsgReadIndexResp => require(is_from_leader, DropReason::NotFromLeader)?,
        // A follower would forward this message and `MsgTransferLeader` with the sender's ID, the
        // latter with a term, which makes the crate panic.
        T::MsgReadIndex => {
            require(is_leader, DropReason::NotLeader)?;
            require(raft.pending_read_count() < READS_MAX, DropReason::TooManyReads)?;
        }
        T::MsgTransferLeader => require(is_leader && is_same_term, DropReason::NotLeader)?,
        T::MsgAppendResponse if is_leader && is_same_term => {
            // To commit, the leader unwraps its own progress entry, which no longer exists once it
            // is removed.
            require(raft.prs().get(raft.id).is_some(), DropReason::NoVote)?;
            // The crate would record incorrect progress and count it once the log reaches that
            // length.
            let last = log.last_index();
            let is_in_log = message.index <= last && message.request_snapshot <= last;
            require(is_in_log, DropReason::BeyondLog)?;
        }
        _ => {}
    }
    Ok(Verdict::Pass)
}

/// Checks the entries of an append against the log.
///
/// The crate panics on an entry that conflicts with a committed one. It accepts an entry that
/// replaces one still being written, but then computes the wrong persisted index when the write
/// completes.
fn check_append<T: Storage>(log: &RaftLog<T>, message: &Message) -> Result<(), DropReason> {
    if contradicts(log, message.index, message.log_term) {
        return Err(DropReason::Committed);
    }
    let last = log.last_index();
    let matches = log.match_term(message.index, message.log_term);
    for entry in message.get_entries().iter().take_while(|entry| entry.index <= last) {
        if contradicts(log, entry.index, entry.term) {
            return Err(DropReason::Committed);
        }
        if matches && entry.index > log.committed && !log.match_term(entry.index, entry.term) {
            return if last > log.persisted { Err(DropReason::NotPersisted) } else { Ok(()) };
        }
    }
    Ok(())
}

/// Returns whether an entry with a different term is committed at this index. Returns `false` for
/// entries that are no longer in the log.
fn contradicts<T: Storage>(log: &RaftLog<T>, index: u64, term: u64) -> bool {
    let committed = log.first_index() - 1..=log.committed;
    committed.contains(&index) && !log.match_term(index, term)
}

#[cfg(test)]
mod tests;
