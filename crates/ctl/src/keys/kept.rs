//! Reads the versions that tracked keys keep beyond compaction.

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{
        api::callboardpb::{ChangesRequest, DifferencesRequest, DifferencesResponse, KeyChange},
        server_error::ServerErrorKind,
    },
};

use crate::keys::{extension::call_extension, transactions::read_keys};

/// The hint for a change that has been compacted.
pub const TRACK_HINT: &str = "`callboard track PREFIX` keeps future changes beyond compaction";

/// Changes to a key or folder, newest first.
#[derive(Debug, Default)]
pub struct ChangeLog {
    pub changes: Vec<KeyChange>,
    /// Whether the changes come with their times, users and previous values.
    pub has_details: bool,
    /// Whether all of the keys are tracked.
    pub is_tracked: bool,
    /// Whether the store is known to have been compacted.
    pub is_compacted: bool,
}

pub fn revision_of(change: &KeyChange) -> i64 {
    change.kv.as_ref().map_or(0, |key_value| key_value.mod_revision)
}

/// Returns up to `limit` changes, or all if that is 0. There are none unless some key is tracked or
/// has been purged.
pub async fn changes(
    context: &Context,
    name: &Bytes,
    is_folder: bool,
    limit: usize,
) -> Result<ChangeLog, CommandError> {
    let mut log = ChangeLog { has_details: true, ..ChangeLog::default() };
    loop {
        let last = log.changes.last();
        let request = ChangesRequest {
            key: name.clone(),
            prefix: is_folder,
            limit: limit.saturating_sub(log.changes.len()).try_into().unwrap_or(0),
            before_revision: last.map_or(0, revision_of),
            before_position: last.map_or(0, |change| change.position),
            prev_kv: true,
            serializable: false,
            only_if_tracked: true,
        };
        let page = match last {
            None => call_extension(context, request).await?.unwrap_or_default(),
            Some(_) => context.call(request).await?,
        };
        (log.is_tracked, log.is_compacted) = (page.tracked, page.compact_revision > 0);
        log.changes.extend(page.changes);
        if !page.more || log.changes.len() == limit {
            return Ok(log);
        }
    }
}

/// Returns whether all keys of a folder are tracked, or `None` if the server does not say.
pub async fn is_tracked(context: &Context, prefix: &Bytes) -> Option<bool> {
    let request = ChangesRequest {
        key: prefix.clone(),
        prefix: true,
        limit: 1,
        only_if_tracked: true,
        ..ChangesRequest::default()
    };
    Some(call_extension(context, request).await.ok()??.tracked)
}

/// Returns whether a folder that the user may read has changes.
pub async fn has_changes_below(context: &Context, prefix: &Bytes) -> Result<bool, CommandError> {
    match changes(context, prefix, true, 1).await {
        Err(error) if error.server_error == Some(ServerErrorKind::PermissionDenied) => Ok(false),
        log => Ok(!log?.changes.is_empty()),
    }
}

/// Returns whether a tracked key did not exist at a revision. Fails if that is unknown.
pub async fn was_absent(
    context: &Context,
    key: &Bytes,
    revision: i64,
) -> Result<bool, CommandError> {
    let request =
        DifferencesRequest { key: key.clone(), from_revision: revision, ..<_>::default() };
    let page = context.call(request).await?;
    if let Some(difference) = page.differences.first() {
        return Ok(difference.from_kv.is_none());
    }
    let now = page.header.map_or(0, |header| header.revision);
    Ok(read_keys(context, [key.clone()], now).await?.pop().flatten().is_none())
}

/// Reads how tracked keys differ between two revisions, in pages.
pub struct Differences {
    request: DifferencesRequest,
    is_finished: bool,
    /// If not 0, keys without versions may have changed until this revision.
    pub complete_from: i64,
}

impl Differences {
    /// Returns `None` unless all of the keys are tracked.
    pub async fn open(
        context: &Context,
        request: DifferencesRequest,
    ) -> Result<Option<Differences>, CommandError> {
        let is_tracked = changes(context, &request.key, request.prefix, 1).await?.is_tracked;
        Ok(is_tracked.then_some(Differences { request, is_finished: false, complete_from: 0 }))
    }

    /// Returns both revisions, which are known after the first page.
    pub fn revisions(&self) -> [i64; 2] {
        [self.request.from_revision, self.request.to_revision]
    }

    /// Returns the next page, or `None` at the end.
    pub async fn next(
        &mut self,
        context: &Context,
    ) -> Result<Option<DifferencesResponse>, CommandError> {
        if self.is_finished {
            return Ok(None);
        }
        let page = context.call(self.request.clone()).await?;
        for revision in [&mut self.request.from_revision, &mut self.request.to_revision] {
            if *revision == 0 {
                *revision = page.header.map_or(0, |header| header.revision);
            }
        }
        self.is_finished = page.next.is_empty();
        self.request.after = page.next.clone();
        self.complete_from = self.complete_from.max(page.complete_from);
        Ok(Some(page))
    }
}
