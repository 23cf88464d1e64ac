//! Reads previous values of keys: from the history, and beyond it from the versions of tracked keys.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{
        api::{
            callboardpb::KeyChange,
            etcdserverpb::{RangeRequest, StatusRequest, WatchCreateRequest},
            mvccpb::{Event, event::EventType},
        },
        server_error::ServerErrorKind,
    },
};
use tokio::time::{Instant, sleep};

use crate::keys::{
    folders::{self, KeyOrPrefix, range_of},
    kept::{self, ChangeLog, TRACK_HINT},
    transactions::read_keys,
    watcher::{Watcher, is_progress_exact},
};

/// How long to wait for the first event from servers that do not report whether any exist.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// How long a server may search its history without a response, unless a timeout is given.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The number of revisions that etcd sends in one batch of events.
const ETCD_BATCH_REVISIONS: usize = 1000;
/// The maximum interval between watch progress requests.
const PROGRESS_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// A key or a folder with a history.
#[derive(Clone, Debug, PartialEq)]
pub struct HistoryTarget {
    /// The key, or the prefix of the folder.
    pub name: Bytes,
    pub is_folder: bool,
}

impl HistoryTarget {
    /// Looks up a key or folder in the first of the given revisions that contains it.
    pub async fn find(
        context: &Context,
        name: &Bytes,
        revisions: &[i64],
    ) -> Result<Option<HistoryTarget>, CommandError> {
        let (mut folder, mut denial) = (None, None);
        for &revision in revisions {
            match folders::find(context, name, revision).await {
                Ok(Some(KeyOrPrefix::Key(_))) => {
                    return Ok(Some(HistoryTarget { name: name.clone(), is_folder: false }));
                }
                Ok(Some(KeyOrPrefix::Folder { prefix, .. })) => folder = Some(prefix),
                Ok(None) => {}
                Err(error) if is_compacted(&error) => {
                    match HistoryTarget::find_tracked(context, name, revision, error).await? {
                        Some(target) if target.is_folder => folder = Some(target.name),
                        Some(key) => return Ok(Some(key)),
                        None => {}
                    }
                }
                // The user may read only the folder of this name, which another revision may have.
                Err(error) if is_denied(&error) => {
                    denial = Some(error);
                }
                Err(error) => return Err(explain(context, error).await),
            }
        }
        match (folder, denial) {
            (None, Some(denial)) => Err(denial),
            (folder, _) => Ok(folder.map(|name| HistoryTarget { name, is_folder: true })),
        }
    }

    /// Like [`Self::find`], but fails if none of the revisions has the name.
    pub async fn require(
        context: &Context,
        name: &Bytes,
        revisions: &[i64],
    ) -> Result<HistoryTarget, CommandError> {
        match HistoryTarget::find(context, name, revisions).await? {
            Some(target) => Ok(target),
            None => Err(folders::missing(context, name).await),
        }
    }

    /// Looks up a tracked key at a compacted revision, or else a folder that exists or has versions.
    /// Explains `compacted` for others.
    async fn find_tracked(
        context: &Context,
        name: &Bytes,
        revision: i64,
        compacted: CommandError,
    ) -> Result<Option<HistoryTarget>, CommandError> {
        let prefix = folders::folder_prefix(name);
        if prefix != *name {
            match kept::changes(context, name, false, 1).await {
                Ok(log) if !log.changes.is_empty() => {
                    // If no folder can be meant, the key is compared even where it is absent.
                    let has_folder = kept::has_changes_below(context, &prefix).await?;
                    if !has_folder || !kept::was_absent(context, name, revision).await? {
                        return Ok(Some(HistoryTarget { name: name.clone(), is_folder: false }));
                    }
                }
                // The permission for a folder does not include the key of the same name.
                Err(error) if !is_denied(&error) => {
                    return Err(error);
                }
                _ => {}
            }
        }
        let log = kept::changes(context, &prefix, true, 1).await?;
        if !log.is_tracked {
            return Err(explain(context, compacted).await);
        }
        if log.changes.is_empty() {
            return Ok(folders::find(context, name, 0).await?.map(|found| match found {
                KeyOrPrefix::Key(_) => HistoryTarget { name: name.clone(), is_folder: false },
                KeyOrPrefix::Folder { prefix, .. } => {
                    HistoryTarget { name: prefix, is_folder: true }
                }
            }));
        }
        Ok(Some(HistoryTarget { name: prefix, is_folder: true }))
    }

    /// Returns a request for the key, or for all keys in the folder.
    pub fn range(&self) -> RangeRequest {
        if self.is_folder {
            range_of(&self.name)
        } else {
            RangeRequest { key: self.name.clone(), ..RangeRequest::default() }
        }
    }
}

/// Whether a request failed because its revision has been compacted.
pub fn is_compacted(error: &CommandError) -> bool {
    error.server_error == Some(ServerErrorKind::Compacted)
}

fn is_denied(error: &CommandError) -> bool {
    error.server_error == Some(ServerErrorKind::PermissionDenied)
}

/// Adds the range of available revisions to the error if the requested one is unavailable.
pub async fn explain(context: &Context, error: CommandError) -> CommandError {
    if is_compacted(&error) {
        let range = RangeRequest { key: Bytes::from_static(&[0]), ..RangeRequest::default() };
        let oldest = read_events(context, &range, 1, None, |_| {}).await;
        if let Ok(Some(oldest)) = oldest {
            let message = format!("revisions before {oldest} have been compacted");
            return CommandError::failure(message).with_hint(TRACK_HINT);
        }
    } else if error.server_error == Some(ServerErrorKind::FutureRevision) {
        let request = RangeRequest { count_only: true, ..range_of(&Bytes::from_static(b"/")) };
        if let Ok(response) = context.call(request).await {
            let revision = response.header.map_or(0, |header| header.revision);
            return CommandError::failure(format!("the current revision is only {revision}"));
        }
    }
    error
}

/// Finds a current or deleted key or folder, and returns it with its [`last_changes`]. A deleted
/// key takes precedence over a deleted folder of the same name.
pub async fn find_with_changes(
    context: &Context,
    name: &Bytes,
    limit: usize,
) -> Result<(HistoryTarget, ChangeLog), CommandError> {
    let folder = HistoryTarget { name: folders::folder_prefix(name), is_folder: true };
    // A user may have the permission for only the key, or for only the folder of this name.
    let found = match HistoryTarget::find(context, name, &[0]).await {
        Err(error) if is_denied(&error) => None,
        found => found?,
    };
    if let Some(target) = found.or_else(|| (folder.name == *name).then(|| folder.clone())) {
        let log = last_changes(context, &target, limit).await?;
        return Ok((target, log));
    }
    let key = HistoryTarget { name: name.clone(), is_folder: false };
    let of_key = match last_changes(context, &key, limit).await {
        Ok(log) if !log.changes.is_empty() => return Ok((key, log)),
        Err(error) if !is_denied(&error) => return Err(error),
        log => log.map(|log| (key, log)),
    };
    match last_changes(context, &folder, limit).await {
        Ok(log) if log.changes.is_empty() => of_key,
        Ok(log) => Ok((folder, log)),
        Err(error) => of_key.and(Err(error)),
    }
}

/// Returns up to `limit` recent changes to a key or folder, newest first. A `limit` of 0 means
/// unlimited.
pub async fn last_changes(
    context: &Context,
    target: &HistoryTarget,
    limit: usize,
) -> Result<ChangeLog, CommandError> {
    let log = kept::changes(context, &target.name, target.is_folder, limit).await?;
    if !log.changes.is_empty() {
        return Ok(log);
    }
    // The history also has the keys that expire.
    let changes = last_events(context, target, limit).await?.into_iter().map(change_of);
    Ok(ChangeLog { changes: changes.collect(), has_details: false, ..log })
}

/// Like [`last_changes`], with only etcd's API.
async fn last_events(
    context: &Context,
    target: &HistoryTarget,
    limit: usize,
) -> Result<Vec<Event>, CommandError> {
    let is_complete = |events: &VecDeque<Event>| limit > 0 && events.len() >= limit;
    let mut events = VecDeque::new();
    // An existing key's previous value can be read just before its modification revision.
    let mut next_revision = 0;
    while !target.is_folder && !is_complete(&events) {
        let found = match read_keys(context, [target.name.clone()], next_revision).await {
            Ok(mut found) => found.pop().flatten(),
            Err(error) if is_compacted(&error) => return Ok(events.into()),
            Err(error) => return Err(error),
        };
        let Some(key_value) = found else { break };
        let is_new = key_value.version <= 1;
        next_revision = key_value.mod_revision - 1;
        events.push_back(Event { kv: Some(key_value), ..Event::default() });
        if is_new || next_revision == 0 {
            break;
        }
    }
    if is_complete(&events) {
        return Ok(events.into());
    }
    // Only a watch reports deletions and keys that no longer exist.
    let end = events.back().map(revision_of);
    let mut older = VecDeque::new();
    let mut oldest = 1;
    while let Some(compacted) = read_events(context, &target.range(), oldest, end, |event| {
        older.push_back(event);
        if limit > 0 && older.len() > limit - events.len() {
            older.pop_front();
        }
    })
    .await?
    {
        oldest = compacted;
    }
    events.extend(older.into_iter().rev());
    Ok(events.into())
}

/// Returns the changes to all keys at a revision that is not the last. Returns `None` if the user may
/// not read them, or they have been compacted.
pub async fn transaction_at(context: &Context, revision: i64) -> Option<Vec<KeyChange>> {
    let mut changes = Vec::new();
    let add = |event| changes.push(change_of(event));
    let end =
        read_events(context, &range_of(&Bytes::new()), revision, Some(revision + 1), add).await;
    matches!(end, Ok(None)).then_some(changes)
}

fn change_of(event: Event) -> KeyChange {
    KeyChange { deleted: event.r#type() == EventType::Delete, kv: event.kv, ..KeyChange::default() }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |key_value| key_value.mod_revision)
}

/// Calls `add` for every event from `start` onward. Stops before `end`, which must have an event,
/// or at the current revision if there is no `end`. Returns the oldest available revision if
/// `start` has been compacted.
async fn read_events(
    context: &Context,
    range: &RangeRequest,
    start: i64,
    end: Option<i64>,
    mut add: impl FnMut(Event),
) -> Result<Option<i64>, CommandError> {
    let is_progress_exact = is_progress_exact(&context.call(StatusRequest {}).await?.version);
    let mut watcher = Watcher::new(
        context,
        context.client().await?,
        WatchCreateRequest {
            key: range.key.clone(),
            range_end: range.range_end.clone(),
            start_revision: start,
            fragment: true,
            ..WatchCreateRequest::default()
        },
    );
    let silence_max = context.global.command_timeout.unwrap_or(SILENCE_MAX).max(QUIET_TIME);
    let mut last_response = Instant::now();
    let mut interval = Duration::from_millis(5);
    loop {
        let response = tokio::select! {
            response = watcher.next() => response?,
            () = sleep(interval) => {
                interval = (interval * 2).min(PROGRESS_INTERVAL_MAX);
                watcher.request_progress();
                if !is_progress_exact && last_response.elapsed() > QUIET_TIME {
                    return Ok(None);
                }
                if last_response.elapsed() > silence_max {
                    return Err(CommandError::failure(format!("the history has not arrived within {silence_max:?}"))
                        .with_hint("etcd's grpc-proxy does not report its end; connect to a member, or raise --command-timeout"));
                }
                continue;
            }
        };
        if response.canceled {
            return match response.compact_revision {
                0 => Err(CommandError::watch_ended(response.cancel_reason)),
                oldest => Ok(Some(oldest)),
            };
        }
        if response.events.is_empty() {
            if is_progress_exact {
                return Ok(None);
            }
            continue;
        }
        last_response = Instant::now();
        let is_last = !is_progress_exact && is_last_batch(&response.events);
        for event in response.events {
            if end.is_some_and(|end| revision_of(&event) >= end) {
                return Ok(None);
            }
            add(event);
        }
        if is_last {
            return Ok(None);
        }
    }
}

/// Whether a response from etcd is the last batch of the history.
fn is_last_batch(events: &[Event]) -> bool {
    events.chunk_by(|a, b| revision_of(a) == revision_of(b)).count() < ETCD_BATCH_REVISIONS
}

#[cfg(test)]
mod tests {
    use callboard_client::rpc::api::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn a_batch_with_few_revisions_is_the_last() {
        let event = |mod_revision| {
            let kv = Some(KeyValue { mod_revision, ..KeyValue::default() });
            Event { kv, ..Event::default() }
        };
        let events = |revisions: std::ops::Range<i64>| revisions.map(event).collect::<Vec<_>>();
        assert!(!is_last_batch(&events(1..1001)));
        assert!(is_last_batch(&[events(1..500), events(499..1000)].concat()));
    }
}
