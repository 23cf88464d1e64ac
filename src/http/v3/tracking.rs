//! The `Tracking` service. These RPCs are a Callboard extension.

use std::{ops::Bound, path::Path};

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
        aside::{self, AsideKind},
        disk::RealDisk,
        etcd_dir::EtcdPaths,
        mvcc::{State, kept::KeptVersions},
        v3::{V3Applied, V3Error, V3Outcome, last_replacement},
    },
    types::Revision,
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
        let settings = &self.api.settings;
        let root = settings.data_dir.clone();
        let paths = EtcdPaths::new(&root, settings.wal_dir.as_deref());
        let list = move |state: &State| {
            let kept = state.kept().cloned().unwrap_or_default();
            let set_aside = if kept.purged_at.0 > 0 { set_aside(&root, paths) } else { Vec::new() };
            let purges = kept.purges.starting_at(b"");
            let response = ListTrackedResponse {
                header: None,
                prefixes: measure(&kept),
                bytes: kept.size_bytes() as i64,
                bytes_max: kept.bytes_max as i64,
                enabled: state.kept().is_some(),
                discards_from_largest: kept.discards_from_largest,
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
        let selects_rule = matches!(request.action(), Action::Start | Action::Limit);
        let command = self.tracking_command(caller.clone(), request)?;
        // The rule comes first, so that no failure can leave a new prefix without it.
        if selects_rule
            && !self.api.sound_state()?.kept().is_some_and(|kept| kept.discards_from_largest)
        {
            self.propose_tracking(Command::DiscardFromLargest { caller }).await?;
        }
        let versions_max = match command {
            Command::Track { change: TrackingChange::Start { versions, .. }, .. } => {
                versions as i64
            }
            _ => 0,
        };
        let (revision, discarded) = self.propose_tracking(command).await?;
        let mut later_revisions = 0;
        if let Some(key) = purged_key {
            let find = move |state: &State| last_replacement(state, &key, revision);
            later_revisions = revision.0 - self.run_in_background(find).await?.0;
        }
        Ok(TrackResponse {
            later_revisions: later_revisions as i64,
            header: self.header(revision),
            discarded,
            versions_max,
        })
    }

    /// Proposes a command. Returns the store's revision, and the number of discarded versions.
    async fn propose_tracking(&self, command: Command) -> Result<(Revision, i64), RpcError> {
        match self.api.propose(command).await? {
            Applied::V3(V3Applied { revision, result: Ok(V3Outcome::Discarded(count)) }) => {
                Ok((revision, count as i64))
            }
            Applied::V3(V3Applied { result: Err(error), .. }) => Err(error.into()),
            other => unreachable!("a tracking change was applied as {other:?}"),
        }
    }

    /// Validates a request, so that an invalid one changes nothing.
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
            Action::DiscardFromLargest => return Ok(Command::DiscardFromLargest { caller }),
        };
        state.check_tracking(&change).map_err(V3Error::Tracking)?;
        Ok(Command::Track { caller, change })
    }
}

/// Returns the directories with files that were set aside, or their parents if those cannot be read.
fn set_aside(root: &Path, EtcdPaths { snap, wal }: EtcdPaths) -> Vec<String> {
    let mut found =
        aside::directories(&RealDisk, [&snap, &wal]).unwrap_or_else(|_| vec![snap, wal]);
    match AsideKind::Replaced.numbers(&RealDisk, root) {
        Ok(numbers) => found.extend(numbers.iter().map(|&it| AsideKind::Replaced.path(root, it))),
        Err(_) => found.push(root.to_owned()),
    }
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
