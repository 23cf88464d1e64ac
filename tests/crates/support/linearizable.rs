//! Searches for an order of operations that explains all responses, in which each takes effect
//! between its start and its end.
//!
//! This is the search of Wing and Gong with Lowe's cache of earlier attempts. A model knows the
//! effect of an operation.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

/// One operation. Without an end it is unknown whether it had an effect, or still will.
#[derive(Clone, Copy, Debug)]
pub struct Call<C> {
    pub invoked: u64,
    pub returned: Option<u64>,
    /// Of several possible operations, the one with the lowest rank is tried first.
    pub rank: u64,
    pub what: C,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    Not,
    /// The search took too long.
    Unproven,
}

/// A point of the search: the state, and the operations that may come next.
struct Point<M> {
    model: M,
    candidates: Vec<usize>,
    tried: usize,
    /// The call that led here.
    by: Option<usize>,
}

/// The remaining calls in the order in which they began, as a doubly linked list.
struct Open {
    next: Vec<usize>,
    previous: Vec<usize>,
    /// The index of the list's head, after all calls.
    head: usize,
}

impl Open {
    fn new(many: usize) -> Open {
        let places = many + 1;
        Open {
            next: (1..=places).map(|at| at % places).collect(),
            previous: (0..places).map(|at| (at + places - 1) % places).collect(),
            head: many,
        }
    }

    fn unlink(&mut self, at: usize) {
        let (previous, next) = (self.previous[at], self.next[at]);
        self.next[previous] = next;
        self.previous[next] = previous;
    }

    fn relink(&mut self, at: usize) {
        let (previous, next) = (self.previous[at], self.next[at]);
        self.next[previous] = at;
        self.previous[next] = at;
    }

    /// Returns the calls that begin before any other remaining call ends, by rank. Calls without an
    /// end come last if their rank has passed: they seem to have had no effect.
    fn candidates<C>(&self, calls: &[Call<C>], reached: u64) -> Vec<usize> {
        let mut found = Vec::new();
        let mut first_end = u64::MAX;
        let mut at = self.next[self.head];
        while at != self.head && calls[at].invoked <= first_end {
            first_end = first_end.min(calls[at].returned.unwrap_or(u64::MAX));
            found.push(at);
            at = self.next[at];
        }
        found.sort_by_key(|&at| {
            let Call { returned, rank, .. } = calls[at];
            (returned.is_none() && rank < reached, rank, at)
        });
        found
    }
}

/// Searches for an order. `step` returns the state after a call if its outcome matches or, for a
/// call that never ended, if it has an effect. Gives up after `steps_max` steps.
pub fn check<C, M: Hash>(
    mut calls: Vec<Call<C>>,
    start: M,
    step: impl Fn(&M, &C) -> Option<M>,
    steps_max: u64,
) -> Verdict {
    calls.sort_by_key(|call| call.invoked);
    let mut open = Open::new(calls.len());
    let mut unfinished = calls.iter().filter(|call| call.returned.is_some()).count();
    let mut seen: BTreeSet<(u64, u64)> = BTreeSet::new();
    let mut done = 0_u64;
    let candidates = open.candidates(&calls, 0);
    let mut path = vec![Point { model: start, candidates, tried: 0, by: None }];
    let mut steps = 0;
    while unfinished > 0 {
        steps += 1;
        if steps > steps_max {
            return Verdict::Unproven;
        }
        let Some(point) = path.last_mut() else { return Verdict::Not };
        let Some(&call) = point.candidates.get(point.tried) else {
            // No call fits here, so go one step back.
            if let Some(by) = path.pop().and_then(|point| point.by) {
                open.relink(by);
                done ^= number_of(by);
                unfinished += usize::from(calls[by].returned.is_some());
            }
            continue;
        };
        point.tried += 1;
        let Some(model) = step(&point.model, &calls[call].what) else { continue };
        if !seen.insert((done ^ number_of(call), digest(&model))) {
            continue;
        }
        open.unlink(call);
        done ^= number_of(call);
        unfinished -= usize::from(calls[call].returned.is_some());
        let candidates = open.candidates(&calls, calls[call].rank);
        path.push(Point { model, candidates, tried: 0, by: Some(call) });
    }
    Verdict::Linearizable
}

/// Returns a number for a call. The numbers of a set of calls, combined, identify the set.
fn number_of(call: usize) -> u64 {
    digest(&call)
}

fn digest(of: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    hasher.finish()
}
