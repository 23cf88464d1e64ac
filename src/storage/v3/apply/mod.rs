//! Applies v3 commands to a state. A command either creates at most one revision, or fails and
//! changes nothing. The exceptions are the expiry of several leases and the deletion of v2
//! directories with a TTL, which create a revision for each.

use super::{
    RangeResults, V3Applied, V3ApplyOutcome, V3Error, V3Outcome, auth, lease, txn,
    write_txn::{V3WriteTxn, check_put},
};
use crate::{
    command::{AlarmKind, AuthChange, AuthInfo, TrackingChange, V3Command, V3Op},
    storage::mvcc::State,
    types::{Revision, Term, UnixNanos},
};

/// Applies `command`, which was proposed at `time`, from an entry of `term`.
pub fn apply(
    state: &mut State,
    term: Term,
    time: UnixNanos,
    command: &V3Command,
) -> V3ApplyOutcome {
    apply_with(state, term, time, command, RangeResults::Build)
}

/// Like [`apply`], but can skip the ranges of a transaction.
pub fn apply_with(
    state: &mut State,
    term: Term,
    time: UnixNanos,
    command: &V3Command,
    results: RangeResults,
) -> V3ApplyOutcome {
    let mut writer = V3WriteTxn::new(state, time);
    let result = auth::authorize(writer.state(), command)
        .and_then(|()| check_alarms(writer.state(), &command.op))
        .and_then(|()| execute(&mut writer, term, &command.op, results));
    let revision = writer.revision();
    writer.end_covered_directories();
    let (records, leases) = (writer.records, writer.leases);
    V3ApplyOutcome { applied: V3Applied { revision, result }, records, leases }
}

/// Applies an operation regardless of permissions and alarms, in the term of the last entry. An
/// operation that fails changes nothing.
pub fn apply_unchecked(state: &mut State, time: UnixNanos, op: &V3Op) {
    let term = state.applied_term;
    _ = execute(&mut V3WriteTxn::new(state, time), term, op, RangeResults::Skip);
}

/// Raises the revision to `revision` and compacts all history up to it. The same permissions and
/// alarms apply as for a compaction.
pub fn raise_revision(
    state: &mut State,
    caller: Option<&AuthInfo>,
    revision: Revision,
) -> V3Applied {
    let allowed = may_compact(state, caller);
    let outcome = V3Outcome::RaisedFrom(state.revision);
    if allowed.is_ok() {
        state.skip_to_revision(revision);
    }
    V3Applied { revision: state.revision, result: allowed.map(|()| outcome) }
}

/// Changes which keys are tracked. The same permissions and alarms apply as for a compaction.
pub fn track(
    state: &mut State,
    caller: Option<&AuthInfo>,
    time: UnixNanos,
    change: &TrackingChange,
) -> V3Applied {
    let result = may_compact(state, caller)
        .and_then(|()| state.change_tracking(change, time).map_err(V3Error::Tracking));
    V3Applied { revision: state.revision, result: result.map(V3Outcome::Discarded) }
}

/// Changes the rule of the size limit for tracked keys. The same permissions and alarms apply as for
/// a compaction.
pub fn discard_from_largest(state: &mut State, caller: Option<&AuthInfo>) -> V3Applied {
    let result = may_compact(state, caller).map(|()| state.discard_from_largest());
    V3Applied { revision: state.revision, result: result.map(|()| V3Outcome::Discarded(0)) }
}

fn may_compact(state: &State, caller: Option<&AuthInfo>) -> Result<(), V3Error> {
    let compaction = V3Command { caller: caller.cloned(), op: V3Op::Compact { revision: 0 } };
    auth::authorize(state, &compaction).and_then(|()| check_alarms(state, &compaction.op))
}

fn execute(
    writer: &mut V3WriteTxn<'_>,
    term: Term,
    op: &V3Op,
    results: RangeResults,
) -> Result<V3Outcome, V3Error> {
    let outcome = match op {
        V3Op::Put(put) => {
            check_put(writer.state(), put)?;
            V3Outcome::Put(writer.put(put))
        }
        V3Op::DeleteRange(delete) => {
            let (deleted, prev) = writer.delete_range(delete);
            V3Outcome::DeleteRange(deleted, prev)
        }
        V3Op::Txn(txn) => txn::write_txn(writer, txn, results)?,
        V3Op::Compact { revision } => {
            compact(writer.state_mut(), *revision)?;
            V3Outcome::Done
        }
        V3Op::LeaseGrant { id, ttl } => {
            lease::grant(writer, *id, *ttl)?;
            V3Outcome::Done
        }
        V3Op::LeaseRevoke { id } => {
            lease::revoke(writer, *id)?;
            V3Outcome::Done
        }
        V3Op::LeaseExpire { leases, term: leader_term } => {
            if *leader_term == term {
                lease::expire(writer, leases);
            }
            V3Outcome::Done
        }
        V3Op::LeaseCheckpoint { leases, term: leader_term } => {
            if *leader_term == term {
                lease::checkpoint(writer, leases);
            }
            V3Outcome::Done
        }
        V3Op::Auth(change) => auth::change(writer.state_mut(), change)?,
        V3Op::ReleaseContender { key, created } => {
            let contender =
                writer.state().key(key).filter(|contender| contender.create_revision == *created);
            if let Some(contender) = contender.cloned() {
                writer.delete(&contender);
            }
            V3Outcome::Done
        }
    };
    writer.commit();
    Ok(outcome)
}

/// Checks that no alarm blocks the operation. A full store still allows operations that free space
/// or need none.
fn check_alarms(state: &State, op: &V3Op) -> Result<(), V3Error> {
    let alarms = state.alarms();
    if alarms.is_empty() {
        return Ok(());
    }
    // An operator must be able to log in to clear the alarm. A login changes no replicated
    // state. Exempting any other operation would change the effect of existing logs.
    let is_exempt = matches!(
        op,
        V3Op::LeaseExpire { .. }
            | V3Op::LeaseCheckpoint { .. }
            | V3Op::Auth(AuthChange::Login { .. })
    );
    if !is_exempt && alarms.iter().any(|(_, kind)| *kind == AlarmKind::Corrupt) {
        return Err(V3Error::Corrupt);
    }
    let needs_space = match op {
        V3Op::Put(_) | V3Op::LeaseGrant { .. } => true,
        V3Op::Txn(txn) => txn::has_put(txn),
        _ => false,
    };
    if needs_space && state.is_full() {
        return Err(V3Error::NoSpace);
    }
    Ok(())
}

fn compact(state: &mut State, revision: i64) -> Result<(), V3Error> {
    // As in etcd, 0 is valid and has no effect on a store that was never compacted.
    if revision == 0 && state.compacted == Revision(0) {
        return Ok(());
    }
    if revision <= state.compacted.0 as i64 {
        return Err(V3Error::Compacted);
    }
    state.compact(Revision(revision as u64)).map(drop).map_err(|_| V3Error::FutureRevision)
}

#[cfg(test)]
mod tests;
