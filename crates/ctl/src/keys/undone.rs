//! Finds the changes that the cluster has undone, because their deployment was not accepted.

use std::collections::BTreeSet;

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::api::{
        callboardpb::{TrialState, UndoneTrial},
        etcdserverpb::RangeRequest,
    },
};

use super::{comparison::ChangedKey, history::HistoryTarget, on_trial::list_trials};

/// The undone trials that the cluster remembers.
#[derive(Debug, Default)]
pub struct UndoneTrials(Vec<UndoneTrial>);

impl UndoneTrials {
    /// Lists those that have ended after a revision. etcd has none.
    pub async fn list(
        context: &Context,
        target: &HistoryTarget,
        ended_after: i64,
    ) -> Result<UndoneTrials, CommandError> {
        let listing = list_trials(context, &target.range(), ended_after).await?;
        Ok(UndoneTrials(listing.unwrap_or_default().undone))
    }

    /// Returns the revisions in which the cluster has restored the previous values.
    pub fn automatic_reverts(&self) -> BTreeSet<i64> {
        let reverted = self.0.iter().filter(|trial| trial.state() != TrialState::Replaced);
        reverted.map(|trial| trial.end_revision).collect()
    }

    /// Returns the failed change that a return to `revision` would bring back, and the revision that has
    /// undone it. Each difference has a key as it is, and as it was then.
    pub fn brought_back(&self, revision: i64, differences: &[ChangedKey]) -> Option<(i64, i64)> {
        self.0.iter().filter(|trial| revision < trial.end_revision).find_map(|trial| {
            let first = trial.revisions.iter().copied().min().filter(|it| *it <= revision)?;
            let is_of_trial = |key: &ChangedKey| match (&key.before, &key.after) {
                (_, Some(then)) => trial.revisions.contains(&then.mod_revision),
                (now, None) => {
                    now.as_ref().is_some_and(|it| it.create_revision == trial.end_revision)
                }
            };
            differences.iter().any(is_of_trial).then_some((first, trial.end_revision))
        })
    }
}

/// If `ranges` had the values of a trial at `revision`, and that has been undone since, returns the revision
/// before those values.
pub async fn before_undone_trial(
    context: &Context,
    ranges: &[RangeRequest],
    revision: i64,
) -> Result<Option<i64>, CommandError> {
    let Some(range) = ranges.first() else { return Ok(None) };
    // The listing includes the trials of other keys.
    for trial in list_trials(context, range, revision).await?.unwrap_or_default().undone {
        let Some(first) = trial.revisions.iter().min().filter(|it| **it <= revision) else {
            continue;
        };
        // A key that the trial has deleted shows only in the revision that has restored it.
        let end = trial.end_revision;
        if has_key_from(context, ranges, revision, &trial.revisions).await?
            || has_key_from(context, ranges, end, &[end]).await?
        {
            return Ok(Some(first - 1));
        }
    }
    Ok(None)
}

/// Whether `ranges` had a key at `revision` that one of the revisions `writes` had written.
async fn has_key_from(
    context: &Context,
    ranges: &[RangeRequest],
    revision: i64,
    writes: &[i64],
) -> Result<bool, CommandError> {
    for RangeRequest { key, range_end, .. } in ranges.iter().cloned() {
        let request = RangeRequest { key, range_end, revision, keys_only: true, ..<_>::default() };
        if context.call(request).await?.kvs.iter().any(|key| writes.contains(&key.mod_revision)) {
            return Ok(true);
        }
    }
    Ok(false)
}
