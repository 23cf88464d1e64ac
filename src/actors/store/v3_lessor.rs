//! Tracks the expiry of v3 leases, which clients renew.
//!
//! Renewals bypass the log, so only the leader knows a lease's remaining TTL.
//!
//! A new leader resets every lease to its last checkpoint or its full TTL, so no lease expires
//! early. Without checkpoints, every leader change could restore a long lease to its full TTL. The
//! leader therefore commits the remaining TTL of unrenewed leases every `CHECKPOINT_TICKS`, and a
//! leader change extends a lease by at most about that much. A renewal that follows a checkpoint
//! needs another checkpoint before the client gets a response; see [`Renewed::needs_checkpoint`].
//!
//! Renewals are far more frequent than expirations, so a renewal only updates the lease. Its queue
//! entry is repositioned lazily, when it comes due.
//!
//! Like [`super::lessor`], it counts ticks.

use std::collections::{BTreeMap, BTreeSet};

use super::TICKS_PER_SECOND;
use crate::types::{LeaseId, Term};

/// The end of a lease is proposed again after so many ticks, in case the proposal was lost.
const RETRY_TICKS: u64 = 2 * TICKS_PER_SECOND;
/// Leases that end with one proposal, at most.
const ENDS_MAX: usize = 512;
/// The time between two checkpoints of a lease, as in etcd. Leases with less time left have none.
const CHECKPOINT_TICKS: u64 = 300 * TICKS_PER_SECOND;
/// Checkpoints in one proposal, at most.
const CHECKPOINTS_MAX: usize = 1000;
/// Leases that one tick checks, at most. This takes some milliseconds.
const CHECKS_MAX: usize = 20_000;

/// Counts the time of v3 leases.
#[derive(Debug)]
pub struct V3Lessor {
    now: u64,
    /// The time between two checkpoints of a lease.
    checkpoint_ticks: u64,
    /// Whether this member leads in `term`.
    leads: bool,
    /// The last term in which this member led.
    term: Term,
    leases: BTreeMap<LeaseId, Lease>,
    /// Each lease once, with the tick at which it is checked next. That is never after its expiry or checkpoint.
    queue: BTreeSet<(u64, LeaseId)>,
}

#[derive(Debug)]
struct Lease {
    /// In seconds.
    ttl: u64,
    /// The tick at which it expires or, if its end is proposed, at which that is proposed again.
    end: u64,
    /// The tick of its next checkpoint. `None` if it expires before.
    checkpoint: Option<u64>,
    /// Its tick in the queue.
    queued: u64,
    /// Its end is proposed. It can no longer be renewed.
    is_ending: bool,
    /// A checkpoint of it is proposed.
    is_checkpoint_pending: bool,
    /// The last checkpoint in the log has less than its whole TTL.
    has_reduced_ttl: bool,
}

impl Lease {
    fn due(&self) -> u64 {
        self.checkpoint.map_or(self.end, |at| at.min(self.end))
    }
}

/// What the leader must propose after a tick.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DueLeases {
    /// The leader's term.
    pub term: Term,
    /// Expired leases, in the order of their expiry.
    pub ended: Vec<LeaseId>,
    /// Leases with a due checkpoint, and the seconds that they have left.
    pub checkpoints: Vec<(LeaseId, u64)>,
}

/// A renewed lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewed {
    /// The seconds that it has left now: its whole TTL.
    pub ttl: u64,
    /// Whether the renewal counts only after a checkpoint with the whole TTL is applied: the log says, or is about to say,
    /// that the lease has less time left.
    pub needs_checkpoint: bool,
}

impl Default for V3Lessor {
    fn default() -> V3Lessor {
        V3Lessor::with_checkpoints(CHECKPOINT_TICKS)
    }
}

impl V3Lessor {
    /// Creates an empty clock with this interval between two checkpoints of a lease.
    pub fn with_checkpoints(checkpoint_ticks: u64) -> V3Lessor {
        V3Lessor {
            now: 0,
            checkpoint_ticks,
            leads: false,
            term: Term(0),
            leases: BTreeMap::new(),
            queue: BTreeSet::new(),
        }
    }

    /// Returns the ticks between two checkpoints of a lease.
    pub fn checkpoint_ticks(&self) -> u64 {
        self.checkpoint_ticks
    }

    /// Adds a lease with its whole TTL, in seconds.
    pub fn granted(&mut self, id: LeaseId, ttl: u64) {
        self.set(id, ttl, ttl);
    }

    /// Removes a lease. Returns false if there is none.
    pub fn revoked(&mut self, id: LeaseId) -> bool {
        let Some(lease) = self.leases.remove(&id) else { return false };
        self.queue.remove(&(lease.queued, id));
        true
    }

    /// Handles an applied checkpoint of this leader, which has `left` seconds.
    pub fn checkpointed(&mut self, id: LeaseId, left: u64) {
        if let Some(lease) = self.leases.get_mut(&id) {
            (lease.is_checkpoint_pending, lease.has_reduced_ttl) = (false, left < lease.ttl);
        }
    }

    /// Begins to lead in `term` with these leases: id, TTL, and remaining seconds. Changes nothing if this member already led
    /// in this term, because its proposals may still be applied.
    pub fn lead(&mut self, term: Term, leases: impl Iterator<Item = (LeaseId, u64, u64)>) {
        self.leads = true;
        if self.term == term {
            return;
        }
        let empty = V3Lessor::with_checkpoints(self.checkpoint_ticks);
        *self = V3Lessor { now: self.now, leads: true, term, ..empty };
        for (id, ttl, left) in leases {
            self.set(id, ttl, left);
        }
    }

    /// Stops leading.
    pub fn follow(&mut self) {
        self.leads = false;
    }

    /// Handles a tick. On a member that does not lead, nothing is due.
    pub fn tick(&mut self) -> DueLeases {
        self.now += 1;
        if !self.leads {
            return DueLeases::default();
        }
        let mut due = DueLeases { term: self.term, ..DueLeases::default() };
        for _ in 0..CHECKS_MAX {
            let Some(&(at, id)) = self.queue.first().filter(|(at, _)| *at <= self.now) else {
                break;
            };
            let Some(lease) = self.leases.get_mut(&id) else {
                unreachable!("a removed lease is not in the queue")
            };
            if lease.end <= self.now {
                if due.ended.len() == ENDS_MAX {
                    break;
                }
                due.ended.push(id);
                (lease.is_ending, lease.checkpoint) = (true, None);
                lease.end = self.now + RETRY_TICKS; // in case the proposal is lost
            } else if lease.checkpoint.is_some_and(|at| at <= self.now) {
                if due.checkpoints.len() == CHECKPOINTS_MAX {
                    break;
                }
                lease.is_checkpoint_pending = true;
                due.checkpoints.push((id, (lease.end - self.now).div_ceil(TICKS_PER_SECOND)));
                lease.checkpoint = next_checkpoint(self.now, self.checkpoint_ticks, lease.end);
            }
            self.queue.remove(&(at, id));
            lease.queued = lease.due();
            self.queue.insert((lease.queued, id));
        }
        due
    }

    /// Renews a lease. Returns `None` if there is none, or its end is proposed.
    pub fn renew(&mut self, id: LeaseId) -> Option<Renewed> {
        let lease = self.leases.get_mut(&id).filter(|lease| !lease.is_ending)?;
        lease.end = end_after(self.now, lease.ttl);
        lease.checkpoint = next_checkpoint(self.now, self.checkpoint_ticks, lease.end);
        if lease.due() < lease.queued {
            self.queue.remove(&(lease.queued, id)); // it has a checkpoint now, and had too little time left before
            lease.queued = lease.due();
            self.queue.insert((lease.queued, id));
        }
        Some(Renewed {
            ttl: lease.ttl,
            needs_checkpoint: lease.is_checkpoint_pending || lease.has_reduced_ttl,
        })
    }

    /// Returns the TTL of a lease and its remaining whole seconds, which are always fewer: clients rely on that. `None` if there
    /// is no such lease.
    pub fn left(&self, id: LeaseId) -> Option<(u64, u64)> {
        let lease = self.leases.get(&id)?;
        if lease.is_ending {
            return Some((lease.ttl, 0));
        }
        let left = lease.end.saturating_sub(self.now).saturating_sub(GRACE_TICKS);
        Some((lease.ttl, left.saturating_sub(1) / TICKS_PER_SECOND))
    }

    /// Returns all leases, each with the tick at which it expires.
    pub fn expiries(&self) -> impl Iterator<Item = (u64, LeaseId)> {
        self.leases.iter().map(|(&id, lease)| (lease.end, id))
    }

    fn set(&mut self, id: LeaseId, ttl: u64, left: u64) {
        self.revoked(id);
        let end = end_after(self.now, left);
        let checkpoint = next_checkpoint(self.now, self.checkpoint_ticks, end);
        let mut lease = Lease {
            ttl,
            end,
            checkpoint,
            queued: 0,
            is_ending: false,
            is_checkpoint_pending: false,
            has_reduced_ttl: left < ttl,
        };
        lease.queued = lease.due();
        self.queue.insert((lease.queued, id));
        self.leases.insert(id, lease);
    }
}

/// Returns the tick at which a lease expires that has so many seconds left.
fn end_after(now: u64, left: u64) -> u64 {
    left.saturating_mul(TICKS_PER_SECOND).saturating_add(now + GRACE_TICKS)
}

/// Returns the tick of a lease's next checkpoint, or `None` if it expires before.
fn next_checkpoint(now: u64, checkpoint_ticks: u64, end: u64) -> Option<u64> {
    Some(now + checkpoint_ticks).filter(|at| at + GRACE_TICKS < end)
}

/// Additional ticks for each lease: a tick may have been sent before the grant, and the next may follow at once. After that,
/// ticks are at least a whole interval apart.
const GRACE_TICKS: u64 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: LeaseId = LeaseId(1);
    const TWO: LeaseId = LeaseId(-2);

    fn leading(leases: &[(LeaseId, u64, u64)]) -> V3Lessor {
        let mut lessor = V3Lessor::default();
        lessor.lead(Term(1), leases.iter().copied());
        lessor
    }

    /// Returns the next due leases, and after how many ticks they are due.
    fn next_due(lessor: &mut V3Lessor) -> Option<(u64, DueLeases)> {
        (1..10_000).map(|tick| (tick, lessor.tick())).find(|(_, due)| {
            let nothing = due.ended.is_empty() && due.checkpoints.is_empty();
            !nothing
        })
    }

    fn ends(ids: &[LeaseId]) -> DueLeases {
        DueLeases { term: Term(1), ended: ids.to_vec(), checkpoints: Vec::new() }
    }

    #[test]
    fn a_lease_without_renewals_expires() {
        let mut lessor = leading(&[]);
        lessor.granted(ONE, 5);
        assert_eq!(lessor.left(ONE), Some((5, 4)));
        assert_eq!(next_due(&mut lessor), Some((52, ends(&[ONE]))));
        assert_eq!(lessor.renew(ONE), None, "its end is proposed");
        assert_eq!(lessor.left(ONE), Some((5, 0)));
        assert_eq!(next_due(&mut lessor), Some((RETRY_TICKS, ends(&[ONE]))), "proposed again");
        assert!(lessor.revoked(ONE));
        assert_eq!((next_due(&mut lessor), lessor.left(ONE)), (None, None));
    }

    #[test]
    fn a_renewed_lease_has_its_whole_ttl_again() {
        let mut lessor = leading(&[(ONE, 5, 5), (TWO, 5, 2)]);
        for _ in 0..50 {
            for _ in 0..20 {
                assert_eq!(lessor.tick(), ends(&[]));
            }
            for (id, needs_checkpoint) in [(ONE, false), (TWO, true)] {
                assert_eq!(lessor.renew(id), Some(Renewed { ttl: 5, needs_checkpoint }));
            }
        }
        assert_eq!(next_due(&mut lessor), Some((52, ends(&[TWO, ONE]))));
        assert_eq!(lessor.renew(LeaseId(3)), None);
    }

    #[test]
    fn only_the_leader_ends_leases_and_a_new_one_gives_them_their_time() {
        let mut lessor = V3Lessor::default();
        lessor.granted(ONE, 5);
        assert_eq!(next_due(&mut lessor), None);
        lessor.lead(Term(2), [(ONE, 5, 3)].into_iter());
        let (ticks, due) = next_due(&mut lessor).unwrap();
        assert_eq!((ticks, due.term, due.ended), (32, Term(2), vec![ONE]));
        lessor.lead(Term(3), [(ONE, 5, 5)].into_iter());
        assert!(
            lessor.renew(ONE).is_some(),
            "the end that the older leader proposed has no effect"
        );
        lessor.follow();
        assert_eq!(next_due(&mut lessor), None);
    }

    #[test]
    fn leases_get_their_time_once_in_a_term() {
        let mut lessor = leading(&[(ONE, 5, 5)]);
        assert!(next_due(&mut lessor).is_some());
        lessor.follow();
        lessor.lead(Term(1), [(ONE, 5, 5)].into_iter());
        assert_eq!(lessor.renew(ONE), None, "its end is proposed");
    }

    #[test]
    fn leases_in_a_proposal_are_bounded() {
        let ids: Vec<_> = (1..=600).map(|id| (LeaseId(id), 1, 1)).collect();
        let mut lessor = leading(&ids);
        let (ticks, due) = next_due(&mut lessor).unwrap();
        assert_eq!((ticks, due.ended.len()), (12, ENDS_MAX));
        assert_eq!(lessor.tick().ended.len(), 600 - ENDS_MAX);
    }

    #[test]
    fn only_long_leases_have_checkpoints() {
        let mut lessor = leading(&[(ONE, 1000, 1000), (TWO, 300, 300)]);
        let checkpoint =
            |left| DueLeases { term: Term(1), ended: Vec::new(), checkpoints: vec![(ONE, left)] };
        assert_eq!(next_due(&mut lessor), Some((3000, checkpoint(701))));
        assert_eq!(next_due(&mut lessor), Some((2, ends(&[TWO]))));
        lessor.revoked(TWO);
        assert_eq!(next_due(&mut lessor), Some((2998, checkpoint(401))));
        assert_eq!(next_due(&mut lessor), Some((3000, checkpoint(101))));
        assert_eq!(next_due(&mut lessor), Some((1002, ends(&[ONE]))));
    }

    #[test]
    fn the_checkpoint_interval_is_the_same_for_all_leaders() {
        let mut lessor = V3Lessor::with_checkpoints(20);
        for term in 1..3 {
            lessor.lead(Term(term), [(ONE, 10, 10)].into_iter());
            let checkpoints = vec![(ONE, 9)]; // whole seconds, rounded up
            let due = DueLeases { term: Term(term), ended: Vec::new(), checkpoints };
            assert_eq!(next_due(&mut lessor), Some((20, due)));
        }
    }

    #[test]
    fn a_renewal_after_a_checkpoint_needs_another_one() {
        let mut lessor = leading(&[(ONE, 1000, 1000)]);
        assert_eq!(next_due(&mut lessor).map(|due| due.0), Some(3000));
        assert_eq!(lessor.renew(ONE), Some(Renewed { ttl: 1000, needs_checkpoint: true }));
        assert_eq!(lessor.renew(ONE), Some(Renewed { ttl: 1000, needs_checkpoint: true }));
        lessor.checkpointed(ONE, 700);
        assert_eq!(
            lessor.renew(ONE),
            Some(Renewed { ttl: 1000, needs_checkpoint: true }),
            "it has less"
        );
        lessor.checkpointed(ONE, 1000);
        assert_eq!(lessor.renew(ONE), Some(Renewed { ttl: 1000, needs_checkpoint: false }));
        assert_eq!(next_due(&mut lessor).map(|due| due.0), Some(3000), "counted anew");
    }
}
