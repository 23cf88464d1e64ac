//! The `Trials` service, with which the cluster holds a deployment. These RPCs are a Callboard
//! extension.

use super::{
    RpcHandlers,
    batch::key_write,
    error::{Code, RpcError},
    pb::callboardpb::{
        KeyWrite, ListTrialsRequest, ListTrialsResponse, ListedTrial, OpenTrialRequest,
        TrialResponse, TrialState, UndoneTrial, UpdateTrialRequest, update_trial_request::Action,
    },
};
use crate::{
    clock::wall_clock,
    command::{KeyRange, TrialOp},
    service::{access::Confirm, caller::RequestContext, trials::Deployment},
    storage::mvcc::{
        State,
        trials::{TrialOutcome, TrialStatus},
    },
    types::{ClusterVersion, Revision, TrialId, UnixNanos},
};

impl RpcHandlers {
    /// Writes a change, and opens its trial.
    pub async fn open_trial(
        &self,
        caller: &RequestContext,
        request: OpenTrialRequest,
    ) -> Result<TrialResponse, RpcError> {
        let conditional = |write| key_write(KeyWrite { conditional: true, ..write });
        let deployment = Deployment {
            id: TrialId(request.id),
            writes: request.writes.into_iter().map(conditional).collect(),
            replaces: request.replaces.into_iter().map(TrialId).collect(),
            kept_keys: request.kept_keys,
            is_final: request.is_final,
        };
        Ok(self
            .trial_response(self.api.open_trial(caller, self.api.connection(), deployment).await?))
    }

    /// Renews or ends a trial.
    pub async fn update_trial(
        &self,
        caller: &RequestContext,
        request: UpdateTrialRequest,
    ) -> Result<TrialResponse, RpcError> {
        let unknown = |_| RpcError::new(Code::InvalidArgument, "callboard: unknown action");
        let op = match Action::try_from(request.action).map_err(unknown)? {
            Action::Renew => TrialOp::Renew,
            Action::Accept => TrialOp::Accept,
            Action::Revert => TrialOp::Revert,
        };
        Ok(self.trial_response(self.api.update_trial(caller, TrialId(request.id), op).await?))
    }

    /// Lists the open trials of a range, and the undone ones.
    pub async fn list_trials(
        &self,
        caller: &RequestContext,
        request: ListTrialsRequest,
    ) -> Result<ListTrialsResponse, RpcError> {
        let ListTrialsRequest { key, range_end, ended_after, earlier_by_milliseconds } = request;
        let earlier = (earlier_by_milliseconds > 0).then(|| {
            let nanos = earlier_by_milliseconds.saturating_mul(1_000_000);
            UnixNanos(wall_clock().0.saturating_sub(nanos))
        });
        let (api, keys) = (&self.api, KeyRange { key, range_end });
        api.read_index().await?;
        let authorize = || {
            api.authorize_watcher_list(caller, &keys).or_else(|_| api.authorize_read(caller, &keys))
        };
        api.confirm_denial(Confirm::IfPossible, authorize).await?;
        let ended_after = Revision(ended_after.max(0) as u64);
        let shows_users = api.authorize_watcher_list(caller, &keys).is_ok();
        let list = move |state: &State| {
            let revision_at = |time| revision_at(state, time).map_or(-1, |it| it.0 as i64);
            let earlier_revision = earlier.map_or(0, revision_at);
            let listing = list(state, &keys, ended_after, shows_users);
            (state.revision, ListTrialsResponse { earlier_revision, ..listing })
        };
        let (revision, response) = self.run_in_background(list).await?;
        Ok(ListTrialsResponse { header: self.header(revision), ..response })
    }

    fn trial_response(&self, (revision, status): (Revision, Option<TrialStatus>)) -> TrialResponse {
        TrialResponse { header: self.header(revision), ..describe_trial(status.as_ref()) }
    }
}

/// Returns the response about a trial, without its header.
pub fn describe_trial(status: Option<&TrialStatus>) -> TrialResponse {
    let mut response = TrialResponse::default();
    match status {
        None => {}
        Some(TrialStatus::Open(trial)) => {
            response.set_state(TrialState::Open);
            response.revision = trial.revision.0 as i64;
        }
        Some(TrialStatus::Ended(trial)) => {
            response.set_state(state_of(&trial.outcome));
            response.revision = trial.revision.0 as i64;
            response.end_revision = trial.ended.0 as i64;
            response.released_keys.clone_from(&trial.released.keys);
            match &trial.outcome {
                TrialOutcome::Replaced(Some(user)) => response.successor.clone_from(user),
                TrialOutcome::Overwritten(key) => response.key.clone_from(key),
                _ => {}
            }
        }
    }
    if let Some(released) = status.map(TrialStatus::released) {
        response.released_count = released.count;
        response.is_overwritten = released.has_other_value;
    }
    response
}

/// Returns the revision that the store had at `time`, unless that has been compacted. The compacted
/// revision counts as earlier if its time is unknown.
fn revision_at(state: &State, time: UnixNanos) -> Option<Revision> {
    let mut revision = state.revision;
    while state.history_from(revision).next().is_some_and(|it| it.time > time)
        && revision > state.compacted.max(Revision(1))
    {
        revision = Revision(revision.0 - 1);
    }
    let is_later = state.compacted_record().is_some_and(|record| record.time > time);
    (revision > state.compacted || !is_later).then_some(revision)
}

fn state_of(outcome: &TrialOutcome) -> TrialState {
    match outcome {
        TrialOutcome::Accepted => TrialState::Accepted,
        TrialOutcome::Reverted => TrialState::Reverted,
        TrialOutcome::Expired => TrialState::Expired,
        TrialOutcome::Restored => TrialState::Restored,
        TrialOutcome::Replaced(_) => TrialState::Replaced,
        TrialOutcome::Overwritten(_) => TrialState::Overwritten,
    }
}

fn list(
    state: &State,
    keys: &KeyRange,
    ended_after: Revision,
    shows_users: bool,
) -> ListTrialsResponse {
    let open = state.trials().open().filter(|trial| trial.is_listed_with(keys));
    let open = open.map(|trial| ListedTrial {
        user: trial.author.clone().filter(|_| shows_users).unwrap_or_default(),
        id: trial.id.0,
        revision: trial.revision.0 as i64,
        keys: trial.keys_in(keys).cloned().collect(),
    });
    let ended = state.trials().ended().filter(|trial| trial.ended > ended_after);
    let undone = ended.filter(|trial| !trial.undone.is_empty()).map(|trial| UndoneTrial {
        state: state_of(&trial.outcome).into(),
        end_revision: trial.ended.0 as i64,
        revisions: trial.undone.iter().map(|revision| revision.0 as i64).collect(),
    });
    ListTrialsResponse {
        is_enabled: state.cluster_version() >= ClusterVersion::V0_10,
        releases_keys: state.releases_trial_keys(),
        open: open.collect(),
        undone: undone.collect(),
        ..ListTrialsResponse::default()
    }
}
