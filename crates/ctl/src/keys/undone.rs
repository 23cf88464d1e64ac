//! Finds the changes that the cluster has undone, because their deployment was not accepted.

use std::collections::BTreeSet;

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::api::{
        callboardpb::{ListTrialsRequest, TrialState, UndoneTrial},
        etcdserverpb::RangeRequest,
    },
};

use super::{comparison::ChangedKey, extension::call_extension, history::HistoryTarget};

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
        let RangeRequest { key, range_end, .. } = target.range();
        let request = ListTrialsRequest { key, range_end, ended_after, ..<_>::default() };
        Ok(UndoneTrials(call_extension(context, request).await?.unwrap_or_default().undone))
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
