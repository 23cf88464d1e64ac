//! Opens, renews and ends trials, and lists the open ones.

use std::collections::BTreeSet;

use bytes::Bytes;
use callboard_common::{activity::encode_key, trials::OpenTrial};

use super::{
    ApiContext, access::Confirm, batch::KeyWrite, caller::RequestContext, keys::KeyError,
    limits::RequestClass, quota::WriteCost, sizes,
};
use crate::{
    command::{AuthInfo, Command, KeyRange, TrialChange, TrialCommand, TrialOp, TrialWrite, V3Put},
    storage::{
        apply::Applied,
        mvcc::{
            State,
            trials::{Trial, TrialError, TrialStatus},
            watch::ancestors,
        },
        v3::{V3Applied, V3Error, V3Outcome},
    },
    types::{ClusterVersion, ConnectionId, Revision, TrialId, UnixNanos},
};

/// The change of a job.
#[derive(Debug)]
pub struct Deployment {
    pub id: TrialId,
    pub writes: Vec<KeyWrite>,
    /// See the fields of [`TrialChange`].
    pub replaces: Vec<TrialId>,
    pub kept_keys: Vec<Bytes>,
    pub is_final: bool,
}

/// The revision of the store, and what has become of a trial. `None` if there is no such trial.
pub type TrialResult = Result<(Revision, Option<TrialStatus>), KeyError>;

impl ApiContext {
    /// Writes a change, and opens its trial.
    pub(crate) async fn open_trial(
        &self,
        caller: &RequestContext,
        connection: ConnectionId,
        deployment: Deployment,
    ) -> TrialResult {
        let id = deployment.id;
        let change = self.checked_change(deployment)?;
        let client = (|| self.budget_client(caller), connection);
        let authorize = || self.authorize_trial(caller, id, Some(&change));
        let user = self.confirm_denial(Confirm::Always, authorize).await?;
        if !self.published.state.load().releases_trial_keys() {
            self.read_index().await?;
            check_at_version_0_10(&self.published.state.load(), id, user.as_ref(), &change)
                .map_err(V3Error::Trial)?;
        }
        let cost = WriteCost::of_trial(&self.published.state.load(), &change);
        let _permit = self.admit_write(client, RequestClass::Writes, cost).await?;
        self.propose_trial(TrialCommand { caller: user, id, op: TrialOp::Open(change) }).await
    }

    /// Renews or ends a trial.
    pub(crate) async fn update_trial(
        &self,
        caller: &RequestContext,
        id: TrialId,
        op: TrialOp,
    ) -> TrialResult {
        let status = || self.published.state.load().trials().status(id);
        if status().is_none() {
            self.read_index().await?;
        }
        // The status comes first, so that the check sees its author.
        let status = status();
        let authorize = || self.authorize_trial(caller, id, None);
        let user = self.confirm_denial(Confirm::Always, authorize).await?;
        match status {
            Some(TrialStatus::Open(_)) => {
                self.propose_trial(TrialCommand { caller: user, id, op }).await
            }
            status => Ok((self.published.state.load().revision, status)),
        }
    }

    async fn propose_trial(&self, command: TrialCommand) -> TrialResult {
        match self.propose(Command::Trial(command)).await? {
            Applied::V3(V3Applied { revision, result: Ok(V3Outcome::Trial(status)) }) => {
                Ok((revision, status))
            }
            Applied::V3(V3Applied { result: Err(error), .. }) => Err(error.into()),
            other => unreachable!("a trial's command was applied as {other:?}"),
        }
    }

    /// Checks a change against the limits of a batch, and converts it.
    fn checked_change(&self, deployment: Deployment) -> Result<TrialChange, KeyError> {
        let Deployment { writes, replaces, kept_keys, is_final, .. } = deployment;
        if writes.len().max(kept_keys.len()).max(replaces.len()) > self.batch_keys_max() {
            return Err(KeyError::TooManyKeys);
        }
        self.check_size(writes.iter().map(KeyWrite::size).sum())?;
        self.check_size(kept_keys.iter().map(|key| sizes::bytes(key)).sum())?;
        if writes.iter().any(|write| write.key.is_empty()) {
            return Err(KeyError::EmptyKey);
        }
        if writes.iter().map(|write| &write.key).collect::<BTreeSet<_>>().len() < writes.len() {
            return Err(KeyError::DuplicateKey);
        }
        if writes.iter().any(|write| write.keeps_lease && write.lease.0 != 0) {
            return Err(KeyError::LeaseProvided);
        }
        Ok(TrialChange {
            writes: writes.into_iter().map(trial_write).collect(),
            replaces,
            kept_keys,
            is_final,
            keys_max: self.batch_keys_max() as u64,
            bytes_max: self.settings.max_request_bytes as u64,
        })
    }
}

/// Rejects the trials that cluster version 0.10 cannot hold safely. The proposer does that, because the
/// effect of a log entry at that version must not change.
fn check_at_version_0_10(
    state: &State,
    id: TrialId,
    caller: Option<&AuthInfo>,
    change: &TrialChange,
) -> Result<(), TrialError> {
    let is_new = !change.is_final && state.trials().status(id).is_none();
    if state.cluster_version() != ClusterVersion::V0_10 || !is_new {
        return Ok(());
    }
    // After a refresh, the revert would delete the key.
    let has_v2_ttl = |key: &[u8]| {
        state.key(key).and_then(|key| state.lease(key.lease)).is_some_and(|lease| !lease.is_v3())
    };
    // After the expiry of its directory, the revert would bring back a deleted key.
    let has_expiring_directory = |key: &[u8]| {
        ancestors(key).any(|path| state.dirs.get(path).is_some_and(|dir| dir.lease.0 != 0))
    };
    let is_unsafe = |TrialWrite { put, is_deletion, .. }: &TrialWrite| {
        has_v2_ttl(&put.key) || (*is_deletion && has_expiring_directory(&put.key))
    };
    if change.writes.iter().any(is_unsafe) {
        return Err(TrialError::V2TtlClusterVersion);
    }
    if caller.is_some_and(|it| state.trials().is_share_exhausted(&it.user, &change.replaces)) {
        return Err(TrialError::TooManyOfUser);
    }
    Ok(())
}

fn trial_write(KeyWrite { key, value, lease, keeps_lease, mod_revision }: KeyWrite) -> TrialWrite {
    let is_deletion = value.is_none();
    let put = match value {
        Some(value) => V3Put { key, value, lease, ignore_lease: keeps_lease, ..V3Put::default() },
        None => V3Put { key, ..V3Put::default() },
    };
    TrialWrite { put, is_deletion, mod_revision: Revision(mod_revision.unwrap_or(0) as u64) }
}

/// Describes the open trials that have any of `keys`, oldest first.
pub fn open_trials(state: &State, keys: &KeyRange, now: UnixNanos) -> Vec<OpenTrial> {
    let describe = |trial: &Trial| {
        trial.is_listed_with(keys).then(|| OpenTrial {
            first_key: trial.keys_in(keys).next().map_or_default(|key| encode_key(key)),
            keys: trial.keys_in(keys).count(),
            revision: trial.revision.0,
            user: trial.author.clone().unwrap_or_default(),
            age_seconds: now.0.saturating_sub(trial.time.0) as f64 / 1e9,
        })
    };
    let mut trials: Vec<_> = state.trials().open().filter_map(|trial| describe(trial)).collect();
    trials.sort_by_key(|trial| trial.revision);
    trials
}
