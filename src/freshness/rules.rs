//! The table of what each kind of request does in each state.

use super::state::FreshnessState;

/// The requests whose treatment depends on the state. Serializable reads, v2 reads and polls,
/// watches and event streams always get the member's copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A write or a linearizable read through v2 or v3. As in etcd, it waits for a leader.
    Consensus,
    /// A request whose client would rather try another member than wait for this one: any other to
    /// `/kv` or `/services`, or a v3 call that requires a leader.
    FailFast,
    /// A poll without `max_stale` that is about to report that nothing has changed.
    PollTimeout,
    /// A read, poll or login whose `max_stale` accepts the member's copy.
    WithinBound,
    /// One whose `max_stale` does not.
    BeyondBound,
    /// A login on a replica. On a voter, it is an ordinary write.
    ReplicaLogin,
}

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// It runs as usual, and waits for the leader if it needs one.
    Proceed,
    /// It is served from the member's copy, without the leader.
    ServeCopy,
    /// It fails with `no leader`.
    Reject,
}

impl RequestKind {
    /// Returns what a request of this kind does in a state.
    pub fn rule(self, state: FreshnessState) -> Rule {
        use Rule::{Proceed, Reject, ServeCopy};
        #[rustfmt::skip] // a table is read by its columns
        let [starting, catching_up, current, failover, behind, cut_off] = match self {
            Self::Consensus    => [Proceed,   Reject,    Proceed, Proceed,   Proceed,   Proceed],
            Self::FailFast |
            Self::BeyondBound  => [Proceed,   Reject,    Proceed, Proceed,   Proceed,   Reject],
            Self::PollTimeout  => [Reject,    Reject,    Proceed, Reject,    Reject,    Reject],
            Self::WithinBound  => [ServeCopy, ServeCopy, Proceed, ServeCopy, ServeCopy, ServeCopy],
            Self::ReplicaLogin => [ServeCopy, ServeCopy, Proceed, Proceed,   ServeCopy, ServeCopy],
        };
        match state {
            FreshnessState::Starting => starting,
            FreshnessState::CatchingUp => catching_up,
            FreshnessState::Current => current,
            FreshnessState::Failover => failover,
            FreshnessState::Behind => behind,
            FreshnessState::CutOff => cut_off,
        }
    }
}
