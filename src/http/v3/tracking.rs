//! The `Tracking` service. These RPCs are a Callboard extension.

use std::ops::Bound;

use bytes::Bytes;

use super::{
    RpcHandlers,
    error::{Code, RpcError},
    pb::callboardpb::{
        ListTrackedRequest, ListTrackedResponse, TrackRequest, TrackResponse, TrackedPrefix,
        track_request::Action,
    },
};
use crate::{
    command::{AuthInfo, Command, TrackingChange, V3Op},
    service::caller::RequestContext,
    storage::{
        apply::Applied,
        aside,
        disk::RealDisk,
        etcd_dir::EtcdPaths,
        mvcc::{State, kept::KeptVersions},
        v3::{V3Applied, V3Error, V3Outcome, last_replacement},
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
        let can_discard_from_largest = self
            .require_upgraded_members(&*self.api.sound_state()?, Version::DISCARD_FROM_LARGEST)
            .is_ok();
        let settings = &self.api.settings;
        let paths = EtcdPaths::new(&settings.data_dir, settings.wal_dir.as_deref());
        let list = move |state: &State| {
            let kept = state.kept().cloned().unwrap_or_default();
            let set_aside = if kept.purged_at.0 > 0 { set_aside(paths) } else { Vec::new() };
            let purges = kept.purges.starting_at(b"");
            let response = ListTrackedResponse {
                header: None,
                prefixes: measure(&kept),
                bytes: kept.size_bytes() as i64,
                bytes_max: kept.bytes_max as i64,
                enabled: state.kept().is_some(),
                discards_from_largest: kept.discards_from_largest,
                can_discard_from_largest,
                set_aside_directories: set_aside,
                purged_keys: purges.map(|purge| Bytes::copy_from_slice(&purge.key)).collect(),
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
        self.api.check_size(request.key.len())?;
        let purged_key = (request.action() == Action::Purge).then(|| request.key.clone());
        let command = self.tracking_command(caller, request)?;
        let versions_max = match command {
            Command::Track { change: TrackingChange::Start { versions, .. }, .. } => {
                versions as i64
            }
            _ => 0,
        };
        match self.api.propose(command).await? {
            Applied::V3(V3Applied { revision, result: Ok(V3Outcome::Discarded(count)) }) => {
                let mut later_revisions = 0;
                if let Some(key) = purged_key {
                    let find = move |state: &State| last_replacement(state, &key, revision);
                    later_revisions = revision.0 - self.run_in_background(find).await?.0;
                }
                Ok(TrackResponse {
                    later_revisions: later_revisions as i64,
                    header: self.header(revision),
                    discarded: count as i64,
                    versions_max,
                })
            }
            Applied::V3(V3Applied { result: Err(error), .. }) => Err(error.into()),
            other => unreachable!("Track was applied as {other:?}"),
        }
    }

    /// Validates a request. Even a command that fails would keep earlier releases from reading the
    /// log.
    fn tracking_command(
        &self,
        caller: Option<AuthInfo>,
        TrackRequest { action, key, versions_max, bytes_max }: TrackRequest,
    ) -> Result<Command, RpcError> {
        let state = self.api.sound_state()?;
        let unknown = |_| RpcError::new(Code::InvalidArgument, "callboard: unknown action");
        let change = match Action::try_from(action).map_err(unknown)? {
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
            Action::DiscardFromLargest => {
                self.require_upgraded_members(&state, Version::DISCARD_FROM_LARGEST)?;
                return Ok(Command::DiscardFromLargest { caller });
            }
        };
        state.check_tracking(&change).map_err(V3Error::Tracking)?;
        if state.kept().is_none() {
            self.require_upgraded_members(&state, Version::TRACKING)?;
        }
        Ok(Command::Track { caller, change })
    }

    /// Names the members and replicas that a command of the `required` release might stop.
    pub(super) fn require_upgraded_members(
        &self,
        state: &State,
        required: Version,
    ) -> Result<(), RpcError> {
        let published = &self.api.published;
        let others = state.members().iter().filter(|it| it.id != published.identity.member_id);
        let outdated = others.filter_map(|member| {
            let id = || format!("{:x}", member.id);
            let name = if member.name.is_empty() { id() } else { member.name.clone() };
            match published.peer_version(member.id) {
                Some(version) if version >= required => None,
                Some(version) => Some(format!("{name} runs {version}")),
                None => Some(format!("{name} has not connected to this member")),
            }
        });
        let outdated: Vec<String> = outdated.collect();
        if outdated.is_empty() {
            return Ok(());
        }
        let message = format!(
            "{} requires callboard {required} or later on every member and replica, but {}; {}",
            if required == Version::TRACKING { "tracking" } else { "this" },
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

/// Returns the directories with files that were set aside, or their parents if those cannot be read.
fn set_aside(EtcdPaths { snap, wal }: EtcdPaths) -> Vec<String> {
    let found = aside::directories(&RealDisk, [&snap, &wal]).unwrap_or_else(|_| vec![snap, wal]);
    found.iter().map(|path| path.display().to_string()).collect()
}

/// Adds up the versions of each prefix.
fn measure(kept: &KeptVersions) -> Vec<TrackedPrefix> {
    let prefixes = kept.prefixes().iter().zip(kept.usage()).map(|(it, usage)| TrackedPrefix {
        bytes: usage.bytes as i64,
        discarded: usage.discarded as i64,
        prefix: it.prefix.clone(),
        versions_max: it.versions as i64,
        ..TrackedPrefix::default()
    });
    let mut prefixes: Vec<TrackedPrefix> = prefixes.collect();
    for entry in kept.keys(Bound::Unbounded) {
        let Some(position) = kept.position_of(&entry.key) else { continue };
        let sum = &mut prefixes[position];
        sum.keys += 1;
        sum.versions += entry.ids.len() as i64;
    }
    prefixes
}
