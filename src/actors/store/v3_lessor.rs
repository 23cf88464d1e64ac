//! Tracks the expiry of v3 leases, which clients renew.
//!
//! Renewals bypass the log, so only the leader knows a lease's remaining TTL.
//!
//! A new leader resets every lease to its last checkpoint or its full TTL, so no lease expires
//! early. Without checkpoints, every leader change could restore a long lease to its full TTL. The
//! leader therefore commits the remaining TTL of unrenewed leases every `CHECKPOINT_TICKS`, and a
//! leader change extends a lease by at most about that much. Before a leadership transfer, it
//! checkpoints all leases. A renewal that follows a checkpoint needs another checkpoint before the
//! client gets a response; see [`Renewed::needs_checkpoint`].
//!
//! Renewals are far more frequent than expirations, so a renewal only updates the lease. Its queue
//! entry is repositioned lazily, when it comes due.
//!
//! Like [`super::lessor`], it counts ticks.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    TICKS_PER_SECOND,
    lease_clock::LeaseClock,
    lessor::{BATCHES_PER_TICK, EXPIRATIONS_MAX},
};
use crate::types::{LeaseId, Term};

/// A revocation is proposed again after this many ticks, in case the proposal was lost.
const RETRY_TICKS: u64 = 2 * TICKS_PER_SECOND;
/// The checkpoint interval of a lease, as in etcd. Leases with less time left are not checkpointed.
const CHECKPOINT_TICKS: u64 = 300 * TICKS_PER_SECOND;
/// The maximum number of checkpoints per proposal.
pub const CHECKPOINTS_MAX: usize = 1000;
/// The maximum number of leases checked per batch. This takes a few milliseconds.
const CHECKS_MAX: usize = 20_000;

/// Tracks the expiry of v3 leases.
#[derive(Debug)]
pub struct V3Lessor {
    clock: LeaseClock,
    /// The checkpoint interval of a lease.
    checkpoint_ticks: u64,
    /// Whether this member is the leader of `term`.
    is_leader: bool,
    /// The last term in which this member was the leader.
    term: Term,
    leases: BTreeMap<LeaseId, Lease>,
    /// One entry per lease, with the tick of its next check, which is never later than its expiry
    /// or checkpoint.
    queue: BTreeSet<(u64, LeaseId)>,
    /// How many more batches may be proposed before the next tick.
    batches_left: usize,
}

#[derive(Debug)]
struct Lease {
    /// In seconds.
    ttl: u64,
    /// The tick at which it expires or, if its revocation has been proposed, at which that is
    /// retried.
    end: u64,
    /// The tick of its next checkpoint. `None` if it expires first.
    checkpoint: Option<u64>,
    /// Its tick in the queue.
    queued: u64,
    /// Its revocation has been proposed, so it can no longer be renewed.
    is_ending: bool,
    /// The number of checkpoints with less than its full TTL that are proposed but not applied.
    pending_checkpoints: u32,
    /// The remaining seconds when its timer was last set. They exclude [`GRACE_TICKS`].
    left_max: u64,
    /// The last checkpoint in the log is less than its full TTL.
    has_reduced_ttl: bool,
}

impl Lease {
    fn due(&self) -> u64 {
        self.checkpoint.map_or(self.end, |at| at.min(self.end))
    }

    /// Returns the seconds to record in a checkpoint, rounded up, and counts it as pending. Returns
    /// `None` if they are the full TTL.
    fn begin_checkpoint(&mut self, now: u64) -> Option<u64> {
        let ticks = if self.is_ending { 0 } else { self.end.saturating_sub(now) };
        let left = ticks.div_ceil(TICKS_PER_SECOND).min(self.left_max);
        self.pending_checkpoints += u32::from(left < self.ttl);
        (left < self.ttl).then_some(left)
    }
}

/// What the leader must propose after a tick.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DueLeases {
    /// The leader's term.
    pub term: Term,
    /// Expired leases, in expiry order.
    pub ended: Vec<LeaseId>,
    /// Leases that are due for a checkpoint, with their remaining seconds.
    pub checkpoints: Vec<(LeaseId, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewed {
    /// The remaining seconds, now equal to the full TTL.
    pub ttl: u64,
    /// Whether the renewal takes effect only once a checkpoint with the full TTL is applied,
    /// because the log records, or is about to record, a shorter remaining TTL.
    pub needs_checkpoint: bool,
}

impl Default for V3Lessor {
    fn default() -> V3Lessor {
        V3Lessor::with_checkpoints(CHECKPOINT_TICKS)
    }
}

impl V3Lessor {
    /// Creates an empty clock with the given checkpoint interval.
    pub fn with_checkpoints(checkpoint_ticks: u64) -> V3Lessor {
        V3Lessor {
            clock: LeaseClock::default(),
            checkpoint_ticks,
            is_leader: false,
            term: Term(0),
            leases: BTreeMap::new(),
            queue: BTreeSet::new(),
            batches_left: 0,
        }
    }

    /// Returns the checkpoint interval, in ticks.
    pub fn checkpoint_ticks(&self) -> u64 {
        self.checkpoint_ticks
    }

    /// Returns the last term in which this member was the leader.
    pub fn term(&self) -> Term {
        self.term
    }

    /// Adds a lease with its full TTL, in seconds.
    pub fn granted(&mut self, id: LeaseId, ttl: u64) {
        self.set(id, ttl, ttl);
    }

    /// Removes a lease. Returns false if it does not exist.
    pub fn revoked(&mut self, id: LeaseId) -> bool {
        let Some(lease) = self.leases.remove(&id) else { return false };
        self.queue.remove(&(lease.queued, id));
        true
    }

    /// Handles an applied checkpoint from this leader that records `left` seconds.
    pub fn checkpointed(&mut self, id: LeaseId, left: u64) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.has_reduced_ttl = left < lease.ttl;
            let applied = u32::from(lease.has_reduced_ttl);
            lease.pending_checkpoints = lease.pending_checkpoints.saturating_sub(applied);
        }
    }

    /// Becomes the leader of `term` with these leases (ID, TTL, remaining seconds). Does nothing if
    /// this member has already been the leader of this term, because its proposals may still be
    /// applied.
    pub fn lead(&mut self, term: Term, leases: impl Iterator<Item = (LeaseId, u64, u64)>) {
        self.is_leader = true;
        if self.term == term {
            return;
        }
        let empty = V3Lessor::with_checkpoints(self.checkpoint_ticks);
        *self = V3Lessor { clock: self.clock.clone(), is_leader: true, term, ..empty };
        for (id, ttl, left) in leases {
            self.set(id, ttl, left);
        }
    }

    /// Restores the full TTL of the leases that are too short for periodic checkpoints.
    pub fn renew_short_leases(&mut self) {
        let ttl_max = self.checkpoint_ticks / TICKS_PER_SECOND;
        for lease in self.leases.values_mut().filter(|lease| lease.ttl <= ttl_max) {
            (lease.end, lease.left_max) = (end_after(self.clock.start(), lease.ttl), lease.ttl);
        }
    }

    /// Steps down as the leader.
    pub fn follow(&mut self) {
        self.is_leader = false;
    }

    /// Handles a tick that has `waited` for whole intervals. Nothing is due unless this member is the leader.
    pub fn tick(&mut self, waited: u64) -> DueLeases {
        self.clock.tick(waited);
        self.batches_left = BATCHES_PER_TICK;
        self.next_batch()
    }

    /// Returns more due leases if the previous batch of this tick was full.
    pub fn next_batch(&mut self) -> DueLeases {
        if !self.is_leader || self.batches_left == 0 {
            return DueLeases::default();
        }
        let mut due = DueLeases { term: self.term, ..DueLeases::default() };
        let horizon = self.clock.horizon();
        for _ in 0..CHECKS_MAX {
            let Some(&(at, id)) = self.queue.first().filter(|(at, _)| *at <= horizon) else {
                break;
            };
            let Some(lease) = self.leases.get_mut(&id) else {
                unreachable!("a removed lease is not in the queue")
            };
            if lease.end <= horizon {
                if due.ended.len() == EXPIRATIONS_MAX {
                    break;
                }
                due.ended.push(id);
                (lease.is_ending, lease.checkpoint) = (true, None);
                lease.end = self.clock.now + RETRY_TICKS; // in case the proposal is lost
            } else if lease.checkpoint.is_some_and(|at| at <= horizon) {
                if due.checkpoints.len() == CHECKPOINTS_MAX {
                    break;
                }
                due.checkpoints
                    .extend(lease.begin_checkpoint(self.clock.now).map(|left| (id, left)));
                lease.checkpoint =
                    next_checkpoint(self.clock.now, self.checkpoint_ticks, lease.end);
            }
            self.queue.remove(&(at, id));
            lease.queued = lease.due();
            self.queue.insert((lease.queued, id));
        }
        let is_full = due.ended.len() == EXPIRATIONS_MAX;
        self.batches_left = if is_full { self.batches_left - 1 } else { 0 };
        due
    }

    /// Returns a checkpoint for each lease that has less than its full TTL left. Returns none
    /// unless the timers are those of the leader of `term`.
    pub fn checkpoint_all(&mut self, term: Term) -> Vec<(LeaseId, u64)> {
        let leases = self.leases.iter_mut().filter(|_| self.term == term);
        leases
            .filter_map(|(&id, lease)| Some((id, lease.begin_checkpoint(self.clock.now)?)))
            .collect()
    }

    /// Renews a lease. Returns `None` if it does not exist or its revocation has been proposed.
    pub fn renew(&mut self, id: LeaseId) -> Option<Renewed> {
        let lease = self.leases.get_mut(&id).filter(|lease| !lease.is_ending)?;
        (lease.end, lease.left_max) = (end_after(self.clock.start(), lease.ttl), lease.ttl);
        lease.checkpoint = next_checkpoint(self.clock.now, self.checkpoint_ticks, lease.end);
        if lease.due() < lease.queued {
            self.queue.remove(&(lease.queued, id)); // it now needs a checkpoint
            lease.queued = lease.due();
            self.queue.insert((lease.queued, id));
        }
        Some(Renewed {
            ttl: lease.ttl,
            needs_checkpoint: lease.pending_checkpoints > 0 || lease.has_reduced_ttl,
        })
    }

    /// Returns a lease's TTL and its remaining whole seconds, or `None` if there is no such lease.
    /// The remaining time is always less than the TTL, which clients rely on.
    pub fn left(&self, id: LeaseId) -> Option<(u64, u64)> {
        let lease = self.leases.get(&id)?;
        if lease.is_ending {
            return Some((lease.ttl, 0));
        }
        let left = lease.end.saturating_sub(self.clock.now).saturating_sub(GRACE_TICKS);
        Some((
            lease.ttl,
            (left.saturating_sub(1) / TICKS_PER_SECOND).min(lease.ttl.saturating_sub(1)),
        ))
    }

    /// Returns all leases, each with the tick at which it expires.
    pub fn expiries(&self) -> impl Iterator<Item = (u64, LeaseId)> {
        self.leases.iter().map(|(&id, lease)| (lease.end, id))
    }

    fn set(&mut self, id: LeaseId, ttl: u64, left: u64) {
        self.revoked(id);
        let end = end_after(self.clock.start(), left);
        let checkpoint = next_checkpoint(self.clock.now, self.checkpoint_ticks, end);
        let mut lease = Lease {
            ttl,
            end,
            checkpoint,
            queued: 0,
            is_ending: false,
            pending_checkpoints: 0,
            left_max: left,
            has_reduced_ttl: left < ttl,
        };
        lease.queued = lease.due();
        self.queue.insert((lease.queued, id));
        self.leases.insert(id, lease);
    }
}

/// Returns the expiry tick of a lease with `left` seconds remaining.
fn end_after(now: u64, left: u64) -> u64 {
    left.saturating_mul(TICKS_PER_SECOND).saturating_add(now + GRACE_TICKS)
}

/// Returns the tick of a lease's next checkpoint, or `None` if it expires first.
fn next_checkpoint(now: u64, checkpoint_ticks: u64, end: u64) -> Option<u64> {
    Some(now + checkpoint_ticks).filter(|at| at + GRACE_TICKS < end)
}

/// Extra ticks for each lease: one may have been sent before the grant, and the next may follow
/// immediately. After that, ticks are at least a full interval apart.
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
        (1..10_000).map(|tick| (tick, lessor.tick(0))).find(|(_, due)| {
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
    fn a_renewed_lease_has_its_full_ttl_again() {
        let mut lessor = leading(&[(ONE, 5, 5), (TWO, 5, 2)]);
        for _ in 0..50 {
            for _ in 0..20 {
                assert_eq!(lessor.tick(0), ends(&[]));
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
        assert_eq!((ticks, due.ended.len()), (12, EXPIRATIONS_MAX));
        assert_eq!(lessor.tick(0).ended.len(), 600 - EXPIRATIONS_MAX);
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

    #[test]
    fn a_transfer_hands_over_the_remaining_time_and_never_adds_to_it() {
        let mut lessor = leading(&[(ONE, 10, 10), (TWO, 10, 4)]);
        assert_eq!(lessor.checkpoint_all(Term(1)), [(TWO, 4)]);
        (0..45).for_each(|_| _ = lessor.tick(0));
        assert_eq!(lessor.checkpoint_all(Term(1)), [(TWO, 0), (ONE, 6)]);
        assert_eq!(lessor.checkpoint_all(Term(2)), []);
    }

    #[test]
    fn an_earlier_full_checkpoint_does_not_hide_a_pending_one() {
        let mut lessor = leading(&[(ONE, 10, 10)]);
        (0..30).for_each(|_| _ = lessor.tick(0));
        assert_eq!(lessor.checkpoint_all(Term(1)), [(ONE, 8)]);
        lessor.checkpointed(ONE, 10);
        assert_eq!(lessor.renew(ONE), Some(Renewed { ttl: 10, needs_checkpoint: true }));
    }
}
