//! The invariants of a run. This file has their names, the others check them.

pub mod durability;
pub mod elections;
pub mod lease_terms;
pub mod leases;
pub mod membership;
pub mod range_watches;
pub mod reads;
pub mod states;
pub mod votes;
pub mod watches;

use std::fmt;

/// An invariant; docs/internals/simulation.md explains each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    ElectionSafety,
    LogMatching,
    LeaderCompleteness,
    StateMachineSafety,
    OneVotePerTerm,
    UnusedId,
    OneHistory,
    HistoriesNeverMix,
    PersistedStateSurvives,
    PromisesAreDurable,
    AppliedOnce,
    ResponsesAreCorrect,
    ReadsAreFresh,
    PollsMoveForward,
    AgeIsTruthful,
    CopyIsServed,
    WatchOrder,
    RangeWatches,
    Leases,
    LeaseTerms,
    Consistency,
    PermissionsAgree,
    Membership,
    MemoryBounds,
    Recovery,
    Liveness,
    Linearizability,
    Backup,
    Wire,
    NoPanic,
}

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub invariant: Invariant,
    pub what: String,
}

impl Invariant {
    pub fn broken(self, what: impl Into<String>) -> Violation {
        Violation { invariant: self, what: what.into() }
    }
}

impl Violation {
    /// Returns whether another run broke the same invariant. Panics must have the same text, apart
    /// from numbers.
    pub fn is_like(&self, other: &Violation) -> bool {
        let words = |broken: &Violation| -> String {
            broken.what.chars().filter(|c| !c.is_ascii_digit()).take(24).collect()
        };
        self.invariant == other.invariant
            && (self.invariant != Invariant::NoPanic || words(self) == words(other))
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.invariant, self.what)
    }
}
