//! [`Availability`] says whether this member can serve, and why not.

use std::{
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

pub use callboard_common::cluster::Unavailable;
use tokio::time::Instant;

use super::PublishedState;
use crate::{
    command::AlarmKind, identity::replaces_voter, storage::catalog::has_data, types::Index,
};

/// How long a rejected call or a failed snapshot counts. Both are retried sooner.
const FAILURE_LIFETIME: Duration = Duration::from_secs(15);

/// The facts about availability that no other part of the published state has.
#[derive(Debug, Default)]
pub struct Obstacles {
    /// Set by the first SIGTERM. No new requests are accepted after that.
    pub is_stopping: AtomicBool,
    /// Set before the member stops because a peer has reported its removal.
    pub is_removed: AtomicBool,
    /// Set until the member has applied the entry that it proposes at startup.
    pub is_starting: AtomicBool,
    /// Set while this member is the leader, but has been unable to commit for an election timeout.
    pub lacks_write_quorum: AtomicBool,
    raft: Mutex<Option<Unavailable>>,
    /// When a peer last took this member for another.
    wrong_call: Mutex<Option<Instant>>,
    /// When the disk last had no space for a snapshot or a new peer's record.
    no_space: Mutex<Option<Instant>>,
    /// The index of the last snapshot from a leader that did not fit.
    rejected_snapshot: AtomicU64,
}

impl Obstacles {
    /// Sets the reason that Raft has found. Only RaftNode may call this.
    pub fn set_raft(&self, reason: Option<Unavailable>) {
        *self.raft.lock().unwrap_or_else(PoisonError::into_inner) = reason;
    }

    /// Records that a peer expects another member at this member's address.
    pub fn record_wrong_call(&self) {
        *self.wrong_call.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Records that the disk had no space for a snapshot or a new peer's record.
    pub fn record_no_space(&self) {
        *self.no_space.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Records that the disk had no space for a leader's snapshot at this index.
    pub fn record_no_space_for(&self, snapshot: Index) {
        self.rejected_snapshot.store(snapshot.0, Ordering::Relaxed);
        self.record_no_space();
    }

    /// Returns whether a member with this commit index needs a snapshot that does not fit.
    pub fn lacks_space_to_catch_up(&self, commit: Index) -> bool {
        self.rejected_snapshot.load(Ordering::Relaxed) > commit.0 && self.lacks_space()
    }

    /// Returns whether [`Self::record_no_space`] was called recently.
    pub fn lacks_space(&self) -> bool {
        let failed = *self.no_space.lock().unwrap_or_else(PoisonError::into_inner);
        failed.is_some_and(|at| at.elapsed() < FAILURE_LIFETIME)
    }
}

/// The current reasons why this member cannot serve. Each API is affected by some of them.
#[derive(Clone, Copy, Debug)]
pub struct Availability<'a>(&'a PublishedState);

impl PublishedState {
    pub fn availability(&self) -> Availability<'_> {
        Availability(self)
    }
}

impl Availability<'_> {
    /// Returns the reason that explains the others, or `None` if the member can serve everything.
    pub fn reason(self) -> Option<Unavailable> {
        self.first_of(&Unavailable::ALL)
    }

    /// Returns the first of `reasons` that applies.
    pub fn first_of(self, reasons: &[Unavailable]) -> Option<Unavailable> {
        reasons.iter().copied().find(|&reason| self.is(reason))
    }

    /// Returns whether a reason applies.
    pub fn is(self, reason: Unavailable) -> bool {
        let (published, obstacles) = (self.0, &self.0.obstacles);
        let own = published.identity.member_id;
        match reason {
            Unavailable::Stopping => obstacles.is_stopping.load(Ordering::Acquire),
            Unavailable::Corrupt => {
                published.state.load().alarms().contains(&(own, AlarmKind::Corrupt))
            }
            Unavailable::DiskUnwritable => published.disk.is_unwritable(),
            Unavailable::DifferentHistory => {
                self.is(Unavailable::NoLeader) && !published.history_conflicts().is_empty()
            }
            Unavailable::ContradictsLeader
            | Unavailable::LacksCommitted
            | Unavailable::CannotCommit => {
                *obstacles.raft.lock().unwrap_or_else(PoisonError::into_inner) == Some(reason)
            }
            Unavailable::WrongPeerUrl => {
                let call = *obstacles.wrong_call.lock().unwrap_or_else(PoisonError::into_inner);
                self.is(Unavailable::NoLeader)
                    && call.is_some_and(|at| at.elapsed() < FAILURE_LIFETIME)
            }
            Unavailable::NoData => !has_data(&published.state.load()),
            Unavailable::CatchingUp => obstacles.is_starting.load(Ordering::Acquire),
            Unavailable::ReplacingVoter => {
                let state = published.state.load();
                let membership = state.membership();
                membership.learners().any(|id| id == own)
                    && replaces_voter(own, membership.removed())
            }
            Unavailable::NoLeader => published.raft.leader().is_none(),
        }
    }
}
