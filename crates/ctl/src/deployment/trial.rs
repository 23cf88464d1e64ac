//! Finds the trials that a plan replaces, and opens, renews and ends the plan's own.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    hash::{BuildHasher as _, RandomState},
    time::{Duration, Instant},
};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::api::{
        Rpc,
        callboardpb::{
            KeyWrite, ListTrialsRequest, ListTrialsResponse, OpenTrialRequest, TrialResponse,
            UpdateTrialRequest, update_trial_request::Action,
        },
        etcdserverpb::RangeRequest,
    },
};
use tokio::time::sleep;

use super::{DeployedKeys, procedure::RENEWAL_INTERVAL};
use crate::keys::{changes::PlannedChange, extension::call_extension, transactions::read_keys};

/// How long a renewal may take. The next one tries another member, so several fit before the deadline.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the revision that the store had when the job `started`. `None` from release 0.10.0.
pub async fn revision_at_start(
    context: &Context,
    scope: &RangeRequest,
    started: Instant,
) -> Result<Option<i64>, CommandError> {
    let request = ListTrialsRequest {
        key: scope.key.clone(),
        range_end: scope.range_end.clone(),
        ended_after: i64::MAX,
        earlier_by_milliseconds: started.elapsed().as_millis() as u64,
    };
    let revision = call_extension(context, request).await?.unwrap_or_default().earlier_revision;
    if revision < 0 {
        let message = "cannot tell whether the keys have changed since this job started, because \
                       the history has been compacted";
        return Err(CommandError::failure(message).with_hint("nothing was written"));
    }
    Ok((revision > 0).then_some(revision))
}

/// The open trials that a plan replaces.
#[derive(Debug, Default)]
pub struct Replacement {
    /// Their IDs and revisions.
    pub trials: Vec<(u64, i64)>,
    /// Their keys that the plan names without a difference.
    kept_keys: Vec<Bytes>,
}

impl Replacement {
    /// Selects the trials that have a key which the plan names. `is_pruned` says whether it wants a key
    /// to be absent, unless it has a value for it.
    pub async fn find(
        context: &Context,
        listing: &ListTrialsResponse,
        keys: &DeployedKeys,
        is_pruned: impl Fn(&[u8]) -> bool,
    ) -> Result<Replacement, CommandError> {
        let changed: BTreeSet<_> = keys.changes.iter().map(|change| &change.key).collect();
        let unchanged: BTreeSet<_> = keys.unchanged.iter().map(|(key, _)| key).collect();
        let is_listed = |key: &Bytes| changed.contains(key) || unchanged.contains(key);
        let (mut replacement, mut pruned) = (Replacement::default(), Vec::new());
        for trial in &listing.open {
            if trial.keys.iter().any(|key| is_listed(key) || is_pruned(key)) {
                replacement.trials.push((trial.id, trial.revision));
                let keys = trial.keys.iter().cloned();
                replacement.kept_keys.extend(keys.clone().filter(|key| unchanged.contains(key)));
                pruned.extend(keys.filter(|key| !is_listed(key) && is_pruned(key)));
            }
        }
        // Pruning spares the keys that expire, so those return to their previous values.
        let current = read_keys(context, pruned.iter().cloned(), 0).await?;
        let absent = pruned.into_iter().zip(current).filter(|(_, current)| current.is_none());
        replacement.kept_keys.extend(absent.map(|(key, _)| key));
        Ok(replacement)
    }
}

/// A job's side of its trial.
pub struct TrialClient<'a> {
    context: &'a Context,
    id: u64,
    /// Whether the trial may be open.
    needs_renewal: Cell<bool>,
    /// The last response to a renewal, until it is taken.
    pub renewal: RefCell<Option<TrialResponse>>,
}

impl<'a> TrialClient<'a> {
    /// Chooses the ID. A job has at most one trial, because an attempt whose conditions fail leaves none.
    pub fn new(context: &'a Context) -> TrialClient<'a> {
        let id = RandomState::new().hash_one(());
        TrialClient { context, id, needs_renewal: Cell::new(false), renewal: RefCell::default() }
    }

    /// Writes a plan, and opens the trial.
    pub async fn open(
        &self,
        keys: &DeployedKeys,
        replacement: &Replacement,
        is_final: bool,
    ) -> Result<TrialResponse, CommandError> {
        let write = |PlannedChange { key, before, after }: &PlannedChange| KeyWrite {
            key: key.clone(),
            delete: after.is_none(),
            value: after.clone().unwrap_or_default(),
            lease: keys.lease.unwrap_or(0),
            ignore_lease: keys.lease.is_none() && before.as_ref().is_some_and(|it| it.lease != 0),
            conditional: true,
            mod_revision: before.as_ref().map_or(0, |before| before.mod_revision),
        };
        let request = OpenTrialRequest {
            id: self.id,
            writes: keys.changes.iter().map(write).collect(),
            replaces: replacement.trials.iter().map(|(id, _)| *id).collect(),
            kept_keys: replacement.kept_keys.clone(),
            is_final,
        };
        self.needs_renewal.set(!is_final);
        self.call(request, self.context.global.command_timeout()).await
    }

    /// Accepts or reverts the trial.
    pub async fn end(&self, action: Action) -> Result<TrialResponse, CommandError> {
        // If no request for a revert arrives, the deadline does the same.
        self.needs_renewal.set(action == Action::Accept);
        self.update(action, self.context.global.command_timeout()).await
    }

    /// Renews the trial for as long as it may be open.
    pub async fn keep_open(&self) -> ! {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            if self.needs_renewal.get()
                && let Ok(response) = self.update(Action::Renew, RENEWAL_TIMEOUT).await
            {
                self.renewal.replace(Some(response));
            }
        }
    }

    async fn update(&self, action: Action, limit: Duration) -> Result<TrialResponse, CommandError> {
        self.call(UpdateTrialRequest { id: self.id, action: action.into() }, limit).await
    }

    async fn call<R: Rpc>(&self, request: R, limit: Duration) -> Result<R::Response, CommandError> {
        Ok(self.context.client().await?.call(request, limit).await?)
    }
}
