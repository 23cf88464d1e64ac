//! Lists the past changes to a key or prefix in pages, for `?history` and `History.Changes`.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    ApiContext,
    caller::RequestContext,
    keys::KeyError,
    reads::{INLINE_WORK_MAX, RESULT_KEY_BYTES, WithPermit},
    sizes,
};
use crate::{
    storage::{
        mvcc::{
            State,
            kept::{Before, ChangeId, KeptVersions},
            record::{KeyHead, KeyRecord},
        },
        v3::{self, ListedChange, Selection},
    },
    types::{ConnectionId, Revision, UnixNanos},
};

pub const LIMIT_DEFAULT: usize = 1000;
const LIMIT_MAX: usize = 10_000;
/// A page ends with the item that takes it to this size.
pub const PAGE_BYTES: usize = 1 << 20;

/// Selects a page of changes.
#[derive(Debug)]
pub struct ChangeQuery {
    pub keys: Selection,
    /// The maximum number of changes, or 0 for the default.
    pub limit: i64,
    /// The page starts before this revision and position. Revision 0 starts with the newest change.
    pub before: (i64, i64),
    /// Whether the changes include the previous versions.
    pub wants_previous: bool,
    /// Returns no changes unless some of the keys are tracked or were purged.
    pub only_if_tracked: bool,
}

/// Changes, newest first.
#[derive(Debug, Default)]
pub struct ChangePage {
    /// The revision of the store.
    pub revision: Revision,
    pub compacted: Revision,
    /// Whether all of the selected keys are tracked.
    pub is_tracked: bool,
    pub changes: Vec<KeyChange>,
    /// Whether there are older changes.
    pub has_more: bool,
}

/// A change to one key.
#[derive(Debug)]
pub struct KeyChange {
    pub key: Bytes,
    /// The new version. That of a deletion has only the mod revision.
    pub head: KeyHead,
    pub value: Bytes,
    pub is_deletion: bool,
    /// The position among the changes of its revision.
    pub position: u32,
    /// 0 if it is unknown.
    pub time: UnixNanos,
    /// Empty if it is unknown.
    pub user: String,
    /// The version before the change, if there was one and it was requested.
    pub previous: Option<KeyRecord>,
    /// Whether the version before the change was not kept, or was purged.
    pub is_previous_unknown: bool,
}

impl KeyChange {
    fn new(change: ListedChange<'_>, wants_previous: bool) -> KeyChange {
        let is_deletion = change.after.is_none();
        let (head, value) = change.after.unwrap_or_default();
        KeyChange {
            key: Bytes::copy_from_slice(change.key),
            head: KeyHead { mod_revision: change.id.revision, ..head },
            value: Bytes::copy_from_slice(value),
            is_deletion,
            position: change.id.position,
            time: change.time,
            user: change.user.unwrap_or_default().to_owned(),
            is_previous_unknown: matches!(change.before, Before::Expiring | Before::Erased),
            previous: match change.before {
                Before::Value(record) if wants_previous => Some(record),
                _ => None,
            },
        }
    }

    /// Returns the size that counts toward [`PAGE_BYTES`].
    pub fn size(&self) -> usize {
        let previous = self.previous.as_ref().map_or(0, |record| {
            sizes::nested(sizes::version(record.key(), record, record.value()))
        });
        sizes::nested(sizes::version(&self.key, &self.head, &self.value))
            + sizes::number(self.is_deletion)
            + sizes::number(self.position)
            + sizes::number(self.time.0 as i64)
            + sizes::bytes(self.user.as_bytes())
            + previous
            + sizes::number(self.is_previous_unknown)
    }
}

impl ApiContext {
    /// Reads a page of changes. `convert` gets it on the thread of the read.
    pub(crate) async fn read_changes<T: Send + 'static>(
        &self,
        caller: &RequestContext,
        connection: ConnectionId,
        query: ChangeQuery,
        serializable: bool,
        convert: impl FnOnce(ChangePage) -> T + Send + 'static,
    ) -> Result<WithPermit<T>, KeyError> {
        if query.keys.key.is_empty() && !query.keys.is_prefix {
            return Err(KeyError::EmptyKey);
        }
        if !serializable {
            self.wait_until_readable(caller).await?;
        }
        let authorize = |query: &ChangeQuery| self.authorize_read(caller, &query.keys.range());
        let read =
            move |state: &Arc<State>, query: &ChangeQuery, (): &()| Ok(convert(page(state, query)));
        let cost = |state: &State, _: &ChangeQuery, (): &()| page_cost(state);
        self.run_read(caller, connection, query, authorize, cost, read).await
    }
}

/// Returns the cost of a page, which may scan all revisions and versions, but holds only a few.
pub fn page_cost(state: &State) -> usize {
    let scanned = state.history_len() + state.kept().map_or(0, KeptVersions::count);
    if scanned <= INLINE_WORK_MAX { scanned } else { PAGE_BYTES / RESULT_KEY_BYTES }
}

fn page(state: &State, query: &ChangeQuery) -> ChangePage {
    let keys = &query.keys;
    let mut page = ChangePage {
        revision: state.revision,
        compacted: state.compacted,
        is_tracked: keys.is_tracked(state),
        ..ChangePage::default()
    };
    // The client would otherwise read the history through etcd's API, which has the purged values.
    if query.only_if_tracked && !keys.has_tracked_keys(state) && !keys.has_purged_keys(state) {
        return page;
    }
    let limit = if query.limit > 0 { LIMIT_MAX.min(query.limit as usize) } else { LIMIT_DEFAULT };
    let (revision, position) = query.before;
    let end = ChangeId {
        revision: Revision(if revision > 0 { revision as u64 } else { u64::MAX }),
        position: position.clamp(0, u32::MAX.into()) as u32,
    };
    let mut bytes = 0;
    for change in v3::list_changes(state, keys, end) {
        if page.changes.len() == limit || bytes >= PAGE_BYTES {
            page.has_more = true;
            break;
        }
        let change = KeyChange::new(change, query.wants_previous);
        bytes += change.size();
        page.changes.push(change);
    }
    page
}
