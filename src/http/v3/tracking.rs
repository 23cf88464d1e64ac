//! The `Tracking` service. These RPCs are a Callboard extension.

use std::ops::Bound;

use super::{
    RpcHandlers,
    error::{Code, RpcError},
    pb::callboardpb::{
        ListTrackedRequest, ListTrackedResponse, TrackRequest, TrackResponse, TrackedPrefix,
        track_request::Action,
    },
};
use crate::{
    command::{Command, TrackingChange, V3Op},
    service::caller::RequestContext,
    storage::{
        apply::Applied,
        mvcc::{State, kept::KeptVersions},
        v3::{V3Applied, V3Error, V3Outcome},
    },
    types::Version,
};

/// The versions that the keys of a new prefix keep, unless the request names a number.
const VERSIONS_DEFAULT: u64 = 20;

impl RpcHandlers {
    /// Returns the tracked prefixes and their sizes.
    pub async fn list_tracked(
        &self,
        caller: &RequestContext,
        _request: ListTrackedRequest,
    ) -> Result<ListTrackedResponse, RpcError> {
        self.require_current_root(caller).await?;
        let list = |state: &State| {
            let kept = state.kept().cloned().unwrap_or_default();
            let response = ListTrackedResponse {
                header: None,
                prefixes: measure(&kept),
                bytes: kept.size_bytes() as i64,
                bytes_max: kept.bytes_max as i64,
                enabled: state.kept().is_some(),
            };
            (state.revision, response)
        };
        let (revision, response) = self.run_in_background(list).await?;
        Ok(ListTrackedResponse { header: self.header(revision), ..response })
    }

    /// Changes what is tracked.
    pub async fn track(
        &self,
        caller: &RequestContext,
        request: TrackRequest,
    ) -> Result<TrackResponse, RpcError> {
        self.require_current_root(caller).await?;
        let caller = self.api.authorize(caller, &V3Op::Compact { revision: 0 })?;
        self.check_size(request.key.len())?;
        let change = {
            let state = self.state()?;
            let change = tracking_change(&state, request)?;
            // Even a command that fails would keep earlier releases from reading the log.
            state.check_tracking(&change).map_err(V3Error::Tracking)?;
            if state.kept().is_none() {
                self.require_upgraded_members(&state)?;
            }
            change
        };
        let versions_max =
            if let TrackingChange::Start { versions, .. } = change { versions as i64 } else { 0 };
        match self.api.propose(Command::Track { caller, change }).await? {
            Applied::V3(V3Applied { revision, result: Ok(V3Outcome::Discarded(count)) }) => {
                Ok(TrackResponse {
                    header: self.header(revision),
                    discarded: count as i64,
                    versions_max,
                })
            }
            Applied::V3(V3Applied { result: Err(error), .. }) => Err(error.into()),
            other => unreachable!("Track was applied as {other:?}"),
        }
    }

    /// Names the members and replicas that the first command might stop.
    fn require_upgraded_members(&self, state: &State) -> Result<(), RpcError> {
        let published = &self.api.published;
        let others = state.members().iter().filter(|it| it.id != published.identity.member_id);
        let outdated = others.filter_map(|member| {
            let id = || format!("{:x}", member.id);
            let name = if member.name.is_empty() { id() } else { member.name.clone() };
            match published.peer_version(member.id) {
                Some(version) if version >= Version::TRACKING => None,
                Some(version) => Some(format!("{name} runs {version}")),
                None => Some(format!("{name} has not connected to this member")),
            }
        });
        let outdated: Vec<String> = outdated.collect();
        if outdated.is_empty() {
            return Ok(());
        }
        let message = format!(
            "tracking requires callboard {} or later on every member and replica, but \
             {}; {}",
            Version::TRACKING,
            outdated.join(", "),
            if published.is_replica() {
                "send the request to a voter"
            } else {
                "upgrade and start them, or remove them"
            }
        );
        Err(RpcError::with_text(Code::FailedPrecondition, message))
    }
}

fn tracking_change(state: &State, request: TrackRequest) -> Result<TrackingChange, RpcError> {
    let TrackRequest { action, key, versions_max, bytes_max } = request;
    let unknown = |_| RpcError::new(Code::InvalidArgument, "callboard: unknown action");
    Ok(match Action::try_from(action).map_err(unknown)? {
        Action::Start if versions_max == 0 => {
            let tracked = state.kept().and_then(|kept| kept.prefix_of(&key));
            let versions = tracked.map_or(VERSIONS_DEFAULT, |it| it.versions);
            TrackingChange::Start { prefix: key, versions }
        }
        Action::Start => {
            TrackingChange::Start { prefix: key, versions: versions_max.max(0) as u64 }
        }
        Action::Stop => TrackingChange::Stop { prefix: key },
        Action::Purge => TrackingChange::Purge { key },
        Action::Limit => TrackingChange::Limit { bytes: bytes_max.max(0) as u64 },
    })
}

/// Adds up the versions of each prefix.
fn measure(kept: &KeptVersions) -> Vec<TrackedPrefix> {
    let prefixes = kept.prefixes().iter().map(|it| TrackedPrefix {
        prefix: it.prefix.clone(),
        versions_max: it.versions as i64,
        ..TrackedPrefix::default()
    });
    let mut prefixes: Vec<TrackedPrefix> = prefixes.collect();
    for entry in kept.keys(Bound::Unbounded) {
        let Some(position) = kept.position_of(&entry.key) else { continue };
        let changes = entry.ids.iter().filter_map(|&id| kept.change(id));
        let sum = &mut prefixes[position];
        sum.keys += 1;
        sum.versions += entry.ids.len() as i64;
        sum.bytes += (entry.size_bytes() + changes.map(|it| it.size_bytes()).sum::<u64>()) as i64;
    }
    prefixes
}
