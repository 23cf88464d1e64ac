//! Applies the commands of trials. Each creates at most one revision.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    sync::Arc,
};

use bytes::Bytes;
use callboard_common::lease_id::is_key_lease;

use super::{
    V3Applied, V3ApplyOutcome, V3Error, V3Outcome, auth,
    write_txn::{V3WriteTxn, check_put},
};
use crate::{
    command::{AlarmKind, AuthInfo, TrialChange, TrialCommand, TrialOp, TrialWrite, V3Put},
    storage::mvcc::{
        State,
        record::KeyRecord,
        trials::{OPEN_TRIALS_MAX, Trial, TrialError, TrialOutcome, Trials},
    },
    types::{ClusterVersion, LeaseId, Revision, Term, TrialId, UnixNanos},
};

/// The most revisions that are recorded as undone for one trial.
const UNDONE_MAX: usize = 16;

/// The keys of a trial, with the versions that a revert restores.
type PreviousVersions = BTreeMap<Bytes, Option<KeyRecord>>;

/// Applies `command`, which was proposed at `time`, from an entry of `term`. Only the opening of a
/// trial depends on permissions and alarms, so nothing can keep a trial from ending.
pub fn apply_trial(
    state: &mut State,
    term: Term,
    time: UnixNanos,
    TrialCommand { caller, id, op }: &TrialCommand,
) -> V3ApplyOutcome {
    let mut writer = V3WriteTxn::new(state, time);
    let mut result = Ok(());
    match (op, writer.state().trials().get(*id).cloned()) {
        (TrialOp::Open(change), None) if writer.state().trials().status(*id).is_none() => {
            result = open(&mut writer, *id, caller.as_ref(), change);
        }
        (_, None) => {}
        (TrialOp::Open(_) | TrialOp::Renew, Some(_)) => trials_of(&mut writer).renew(*id),
        (TrialOp::Accept, Some(trial)) if !trial.released.has_other_value => {
            let revision = writer.revision();
            trials_of(&mut writer).end(&trial, TrialOutcome::Accepted, revision, Vec::new());
        }
        (TrialOp::Accept | TrialOp::Revert, Some(trial)) => {
            revert(&mut writer, &trial, TrialOutcome::Reverted);
        }
        (TrialOp::Expire { renewals, term: leader_term }, Some(trial)) => {
            if *leader_term == term && *renewals == trial.renewals {
                revert(&mut writer, &trial, TrialOutcome::Expired);
            }
        }
    }
    let result = result.map(|()| V3Outcome::Trial(writer.state().trials().status(*id)));
    let applied = V3Applied { revision: writer.revision(), result };
    V3ApplyOutcome { applied, records: writer.records, leases: writer.leases }
}

/// Reverts the open trials of a restored state, whose jobs belong to the old cluster. The result
/// depends only on the state. Returns a line for the user about each trial.
pub fn revert_open_trials(state: &mut State) -> String {
    let trials: Vec<_> = state.trials().open().cloned().collect();
    let mut notices = String::new();
    for trial in trials {
        let last_change = state.history_from(state.revision).next().map(|record| record.time);
        let dirs_before = state.directories_if_tracking();
        let mut writer = V3WriteTxn::new(state, trial.time.max(last_change.unwrap_or_default()));
        revert(&mut writer, &trial, TrialOutcome::Restored);
        for (record, dirs_before) in writer.records.iter().zip(&dirs_before) {
            state.keep_changes(record, None, dirs_before);
        }
        let (revision, effect) = (trial.revision, "so its keys have their previous values");
        _ = writeln!(
            notices,
            "the deployment of revision {revision} was not confirmed yet, {effect}"
        );
    }
    notices
}

fn trials_of<'a>(writer: &'a mut V3WriteTxn<'_>) -> &'a mut Trials {
    Arc::make_mut(&mut writer.state_mut().trials)
}

/// Writes a change and opens its trial. If a condition fails, there is no trial afterward.
fn open(
    writer: &mut V3WriteTxn<'_>,
    id: TrialId,
    caller: Option<&AuthInfo>,
    change: &TrialChange,
) -> Result<(), V3Error> {
    let state = writer.state();
    check_change(state, caller, change)?;
    let Some(replaced) = replaced_trials(state, change) else { return Ok(()) };
    let written: BTreeMap<&Bytes, &TrialWrite> =
        change.writes.iter().map(|write| (&write.put.key, write)).collect();
    let mut previous = PreviousVersions::new();
    for key in written.keys() {
        // A copy, so that the key does not keep the whole entry in memory.
        previous.insert(Bytes::copy_from_slice(key), state.key(key).cloned());
    }
    let own_size = revert_size(&previous);
    previous.extend(replaced.iter().flat_map(|trial| PreviousVersions::clone(&trial.previous)));
    check_revert(state, caller, change, own_size, &previous, &replaced)?;

    let kept: BTreeSet<&Bytes> = change.kept_keys.iter().collect();
    let is_named = |key: &Bytes| written.contains_key(key) || kept.contains(key);
    let is_undone = |key: &Bytes| match written.get(key) {
        Some(write) => value_of(state.key(key)) != (!write.is_deletion).then_some(&write.put.value),
        None => !kept.contains(key),
    };
    let undone: Vec<_> = replaced.iter().map(|it| undone_revisions(state, it, is_undone)).collect();
    for (key, version) in &previous {
        match written.get(key) {
            Some(write) if write.is_deletion => delete(writer, key),
            Some(write) => _ = writer.put(&write.put),
            None if kept.contains(key) => {}
            None => restore(writer, key, version.as_ref()),
        }
    }
    writer.commit();
    previous.retain(|key, _| is_named(key));

    let (revision, time) = (writer.revision(), writer.time);
    let author = caller.map(|caller| caller.user.clone());
    let trials = trials_of(writer);
    for (trial, undone) in replaced.iter().zip(undone) {
        trials.end(trial, TrialOutcome::Replaced(author.clone()), revision, undone);
    }
    let (previous, released) = (Arc::new(previous), Arc::default());
    let trial = Trial { id, author, revision, time, renewals: 0, previous, released };
    if change.is_final {
        trials.end(&trial, TrialOutcome::Accepted, revision, Vec::new());
    } else {
        trials.insert(trial);
    }
    Ok(())
}

/// Checks the cluster version, the permissions and the alarms.
fn check_change(
    state: &State,
    caller: Option<&AuthInfo>,
    change: &TrialChange,
) -> Result<(), V3Error> {
    if state.cluster_version() < ClusterVersion::V0_10 {
        return Err(V3Error::Trial(TrialError::ClusterVersion));
    }
    if let Some(permissions) = auth::permissions_of(state, caller)? {
        auth::permits_trial(state, permissions, change).map_err(|_| V3Error::PermissionDenied)?;
    }
    if state.alarms().iter().any(|(_, kind)| *kind == AlarmKind::Corrupt) {
        return Err(V3Error::Corrupt);
    }
    if state.is_full() && change.writes.iter().any(|write| !write.is_deletion) {
        return Err(V3Error::NoSpace);
    }
    Ok(())
}

/// Returns the trials that a change replaces. `None` if the keys or the trials are not as its job has
/// read them.
fn replaced_trials(state: &State, change: &TrialChange) -> Option<Vec<Arc<Trial>>> {
    let ids: BTreeSet<TrialId> = change.replaces.iter().copied().collect();
    let is_as_read = |TrialWrite { put, mod_revision, .. }: &TrialWrite| {
        state.key(&put.key).map_or(Revision(0), |key| key.mod_revision) == *mod_revision
            && state.trials().of_key(&put.key).is_none_or(|id| ids.contains(&id))
    };
    let replaced = ids.iter().map(|id| state.trials().get(*id).cloned());
    change.writes.iter().all(is_as_read).then(|| replaced.collect())?
}

/// Checks that the writes are possible, and that `previous` may be restored in one revision.
fn check_revert(
    state: &State,
    caller: Option<&AuthInfo>,
    change: &TrialChange,
    own_size: (u64, u64),
    previous: &PreviousVersions,
    replaced: &[Arc<Trial>],
) -> Result<(), V3Error> {
    let mut ends_v2_ttl = false;
    for TrialWrite { put, is_deletion, .. } in &change.writes {
        if !is_deletion {
            check_put(state, put)?;
        }
        let lease = state.key(&put.key).and_then(|key| state.lease(key.lease));
        ends_v2_ttl |= lease.is_some_and(|it| !it.is_v3()) && (*is_deletion || !put.ignore_lease);
    }
    let permissions = auth::permissions_of(state, caller)?;
    let fits = |(keys, bytes): (u64, u64)| keys <= change.keys_max && bytes <= change.bytes_max;
    let error = if permissions.is_some_and(|it| !previous.keys().all(|key| it.may_write_key(key))) {
        TrialError::ForeignKeys
    } else if change.is_final {
        return Ok(());
    } else if ends_v2_ttl {
        TrialError::EndsV2Ttl
    } else if !fits(revert_size(previous)) {
        if fits(own_size) { TrialError::TooLargeCombined } else { TrialError::TooLarge }
    } else if state.trials().open().len() - replaced.len() >= OPEN_TRIALS_MAX {
        TrialError::TooMany
    } else if state.cluster_version() >= ClusterVersion::V0_11
        && caller.is_some_and(|it| state.trials().is_share_exhausted(&it.user, &change.replaces))
    {
        TrialError::TooManyOfUser
    } else {
        return Ok(());
    };
    Err(V3Error::Trial(error))
}

/// Returns the number of keys, and their size with their values.
fn revert_size(previous: &PreviousVersions) -> (u64, u64) {
    let sizes = previous.iter().map(|(key, it)| it.as_ref().map_or(key.len(), KeyRecord::len));
    (previous.len() as u64, sizes.sum::<usize>() as u64)
}

fn revert(writer: &mut V3WriteTxn<'_>, trial: &Trial, outcome: TrialOutcome) {
    let undone = undone_revisions(writer.state(), trial, |_| true);
    for (key, version) in &*trial.previous {
        restore(writer, key, version.as_ref());
    }
    writer.commit();
    let revision = writer.revision();
    trials_of(writer).end(trial, outcome, revision, undone);
}

/// Returns the revisions that have written a trial's own values to the selected keys.
fn undone_revisions(
    state: &State,
    trial: &Trial,
    is_selected: impl Fn(&Bytes) -> bool,
) -> Vec<Revision> {
    let changed = trial.previous.iter().filter(|(key, previous)| {
        is_selected(key) && value_of(state.key(key)) != value_of(previous.as_ref())
    });
    let written =
        changed.map(|(key, _)| state.key(key).map_or(trial.revision, |it| it.mod_revision));
    let mut written: BTreeSet<_> = written.collect();
    // A refresh hides the revision that has written the value.
    if state.releases_trial_keys() && written.last().is_some_and(|last| *last > trial.revision) {
        written.insert(trial.revision);
    }
    written.into_iter().take(UNDONE_MAX).collect()
}

fn value_of(record: Option<&KeyRecord>) -> Option<&[u8]> {
    record.map(KeyRecord::value)
}

/// Whether a refresh or a heartbeat has replaced the lease of an `earlier` version. Any other write
/// would have released the key, and a trial cannot give it a v2 TTL.
fn has_renewed_ttl(state: &State, current: &KeyRecord, earlier: &KeyRecord) -> bool {
    let is_v2 = state.lease(current.lease).is_some_and(|lease| !lease.is_v3());
    let is_dedicated = |version: &KeyRecord| is_key_lease(version.key(), version.lease.0);
    state.releases_trial_keys() && (is_v2 || (is_dedicated(current) && is_dedicated(earlier)))
}

/// Gives a key the value and the lease of an earlier version. If that lease is gone and has not been
/// renewed, so is the key.
fn restore(writer: &mut V3WriteTxn<'_>, key: &Bytes, version: Option<&KeyRecord>) {
    let current = writer.state().key(key);
    let Some(version) = version else { return delete(writer, key) };
    let has_lease = current.is_some_and(|current| {
        current.lease == version.lease || has_renewed_ttl(writer.state(), current, version)
    });
    if has_lease && value_of(current) == Some(version.value()) {
        return;
    }
    let put = V3Put {
        key: key.clone(),
        value: Bytes::copy_from_slice(version.value()),
        lease: if has_lease { LeaseId(0) } else { version.lease },
        ignore_lease: has_lease,
        ..V3Put::default()
    };
    match check_put(writer.state(), &put) {
        Ok(()) => _ = writer.put(&put),
        Err(_) => delete(writer, key),
    }
}

fn delete(writer: &mut V3WriteTxn<'_>, key: &[u8]) {
    if let Some(record) = writer.state().key(key).cloned() {
        writer.delete(&record);
    }
}

#[cfg(test)]
mod tests;
