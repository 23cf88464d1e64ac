//! Checks the clients' history for linearizability, without the ledger.
//!
//! The ledger only suggests which order to try first, so that the search is short when all is well.

use callboard::storage::v3::{OpOutcome, V3Applied, V3Error, V3Outcome};
use callboard::{command::V3Op, storage::apply::Applied};
use test_support::linearizable::{self, Call, Verdict};

use super::clients::{Ended, Kind, Op};
use super::invariants::Invariant;
use super::ledger::Ledger;
use super::model::{self, Model, What};
use super::world::World;

/// Steps of the search, at most.
const STEPS_MAX: u64 = 300_000;

impl World {
    /// Checks that some order of the operations explains all responses.
    pub fn check_history(&mut self) {
        let calls = calls(&self.ops, &self.ledger);
        let many = calls.len();
        match linearizable::check(calls, Model::default(), model::step, STEPS_MAX) {
            Verdict::Linearizable => {}
            Verdict::Unproven => self.stats.unproven += 1,
            Verdict::Not => {
                let what = format!("no order of the {many} operations explains them");
                self.check(Err(Invariant::Linearizability.broken(what)));
            }
        }
    }
}

/// Returns the operations that the model knows, and the possible expiry of each lease.
pub fn calls<'a>(ops: &'a [Op], ledger: &Ledger) -> Vec<Call<What<'a>>> {
    let calls = ops.iter().filter_map(|op| call_of(op, ledger));
    let mut calls: Vec<Call<What<'_>>> = calls.collect();
    let granted =
        ops.iter().filter(|op| matches!(op.ended, Some((_, Ended::Applied(_) | Ended::Unknown))));
    calls.extend(granted.filter_map(|op| match op.kind {
        Kind::V3(V3Op::LeaseGrant { id, .. }) => {
            let index = ledger.lease_terms.expired_by(id);
            let rank = index.map_or(u64::MAX, |index| 2 * index.0);
            Some(Call { invoked: op.began, returned: None, rank, what: What::Expires(id) })
        }
        _ => None,
    }));
    calls
}

fn call_of<'a>(op: &'a Op, ledger: &Ledger) -> Option<Call<What<'a>>> {
    let of_leases = matches!(op.kind, Kind::V3(V3Op::LeaseGrant { .. } | V3Op::LeaseRevoke { .. }));
    if !of_leases && !op.key.starts_with("/k/") {
        return None;
    }
    let (at, ended) = op.ended.as_ref()?;
    let is_read = match &op.kind {
        Kind::Get => true,
        Kind::Range { revision, serializable, .. } => {
            if *serializable || *revision != 0 {
                return None;
            }
            true
        }
        Kind::Set { .. }
        | Kind::Create { .. }
        | Kind::Swap { .. }
        | Kind::DeleteIf { .. }
        | Kind::Delete
        | Kind::V3(_) => false,
        _ => return None,
    };
    if matches!(op.kind, Kind::V3(V3Op::Compact { .. } | V3Op::Auth(_))) {
        return None;
    }
    if is_denied(ended) {
        return None;
    }
    let told = match ended {
        Ended::Failed => return None,
        Ended::Unknown if is_read => return None,
        Ended::Unknown => None,
        told => Some(told),
    };
    let returned = told.map(|_| *at);
    let what = What::Op(&op.key, &op.kind, told);
    // A read of the state after an entry comes after it.
    let index = op.index.or_else(|| {
        let (index, applied) = ledger.outcome_of(op.proposal?)?;
        had_effect(applied).then_some(*index)
    });
    let rank = index.map_or(u64::MAX, |index| 2 * index.0 + u64::from(is_read));
    Some(Call { invoked: op.began, returned, rank, what })
}

/// Returns whether the client's user was not allowed to do it. The model knows no users.
pub fn is_denied(ended: &Ended) -> bool {
    use V3Error::{Auth, AuthOldRevision, PermissionDenied};
    let Ended::Applied(applied) = ended else { return false };
    matches!(
        applied,
        Applied::V2Denied
            | Applied::V3(V3Applied {
                result: Err(PermissionDenied | AuthOldRevision | Auth(_)),
                ..
            })
    )
}

/// Returns whether an operation changed something.
fn had_effect(applied: &Applied) -> bool {
    match applied {
        Applied::V2(result) => result.is_ok(),
        Applied::V3(V3Applied { result: Ok(answer), .. }) => match answer {
            V3Outcome::Put(_)
            | V3Outcome::RaisedFrom(_)
            | V3Outcome::Done
            | V3Outcome::Discarded(_)
            | V3Outcome::Trial(_)
            | V3Outcome::TxnWithoutResults { .. }
            | V3Outcome::V2Auth(_) => true,
            V3Outcome::DeleteRange(many, _) => *many > 0,
            V3Outcome::Txn(txn) => txn.responses.iter().any(|response| match response {
                OpOutcome::Put(..) | OpOutcome::Txn(_) => true,
                OpOutcome::DeleteRange(_, many, _) => *many > 0,
                OpOutcome::Range(_) => false,
            }),
        },
        _ => false,
    }
}
