//! The list of a folder and its entity tag, shared by the polls of one worker thread.

use std::{cell::RefCell, fmt, rc::Rc, time::Duration};

use bytes::Bytes;
use tokio::{sync::Notify, time::sleep};

use super::{
    changes::FIELDS_BYTES,
    listing::{PAGE_BYTES_MAX, push_key_value},
    params::ValueFormat,
};
use crate::{
    command::KeyRange,
    http::{context::ConnectionContext, stale, v3::pb::Fields},
    memory::SHORT_BYTES,
    service::{
        feed::RECORDS_MAX,
        shared_future::{Entry, SharedValues},
    },
    storage::mvcc::{State, record::KeyRecord},
    types::Revision,
};

/// How long a large list is kept for further polls. Waiting needs only the tag.
const BODY_LIFETIME: Duration = Duration::from_millis(500);

/// Identifies the contents of a folder, on any member and without the history.
///
/// A write raises `modified`, and deletions alone lower `keys`, so these two tell all states of one
/// history apart. The checksum is for a store that was restored, and has reused its revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FolderTag {
    /// The highest mod revision of the keys.
    modified: u64,
    keys: usize,
    checksum: u32,
    /// See [`stale::tag_suffix`].
    revision: Option<Revision>,
}

impl FolderTag {
    /// Parses the text between the quotes of an entity tag.
    pub fn parse(text: &[u8]) -> Option<FolderTag> {
        let (text, revision) = stale::split_tag(str::from_utf8(text).ok()?);
        let mut parts = text.splitn(3, '-');
        let (modified, keys) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let checksum = u32::from_str_radix(parts.next()?, 16).ok()?;
        Some(FolderTag { modified, keys, checksum, revision })
    }

    /// Returns the earliest revision that the client's copy can be from.
    pub(super) fn known_revision(self) -> Revision {
        self.revision.unwrap_or(Revision(self.modified))
    }

    /// Returns this tag with another suffix.
    pub(super) fn at(self, revision: Option<Revision>) -> FolderTag {
        FolderTag { revision, ..self }
    }
}

impl fmt::Display for FolderTag {
    /// Writes a weak tag, because the list also has the revision of the store.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = self.revision.map_or_default(stale::tag_suffix);
        write!(f, "W/\"{}-{}-{:08x}{suffix}\"", self.modified, self.keys, self.checksum)
    }
}

/// The part of a request that determines its list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FolderQuery {
    pub keys: KeyRange,
    /// `None` omits the values.
    pub values: Option<ValueFormat>,
    /// The maximum number of keys.
    pub limit: usize,
}

/// A folder at one revision.
#[derive(Clone)]
pub(super) struct FolderList {
    pub revision: Revision,
    pub tag: FolderTag,
    /// The JSON after the revision: `"keys":[…]}`. `None` once it has been discarded.
    pub json: Option<Bytes>,
}

/// The folder does not fit in a page.
pub(super) struct TooLarge;

/// The folders that polls are using.
pub(super) type SharedFolders = SharedValues<FolderQuery, SharedFolder>;

/// The latest list for a query. It exists for as long as a poll uses it.
pub(super) struct SharedFolder {
    query: FolderQuery,
    latest: RefCell<Option<FolderList>>,
    /// Wakes the polls that wait for memory when another has made the list.
    listed: Notify,
    _entry: Entry<FolderQuery, SharedFolder>,
}

impl SharedFolder {
    pub fn of(folders: &SharedFolders, query: FolderQuery) -> Rc<SharedFolder> {
        folders.share(&query.clone(), |entry| {
            Rc::new(SharedFolder {
                query,
                latest: <_>::default(),
                listed: Notify::new(),
                _entry: entry,
            })
        })
    }

    /// Returns the list at the published revision `min` or a later one. It has its JSON if
    /// `needs_json` says so.
    pub async fn list(
        self: &Rc<Self>,
        api: &ConnectionContext,
        min: Revision,
        needs_json: impl Fn(&FolderList) -> bool,
    ) -> Result<FolderList, TooLarge> {
        let mut has_waited = false;
        loop {
            let len = {
                let state = api.published.state.load();
                let known = self.known(&state, min);
                if let Some(list) = known.filter(|list| list.json.is_some() || !needs_json(list)) {
                    return Ok(list);
                }
                let len = self.estimate_len(&state)?;
                if has_waited || api.budgets.events.has_room(api.connection(), len) {
                    return self.encode(api, &state);
                }
                len
            };
            has_waited = tokio::select! {
                () = api.budgets.events.wait_for_room(api.connection(), len) => true,
                () = self.listed.notified() => false,
            };
        }
    }

    /// Returns the latest list if it is valid at `min` or later, and discards it otherwise.
    fn known(&self, state: &State, min: Revision) -> Option<FolderList> {
        let mut latest = self.latest.borrow_mut();
        let list = latest.as_mut()?;
        if list.revision < min {
            if self.is_unchanged(state, list.revision) {
                list.revision = state.revision;
            } else {
                *latest = None;
            }
        }
        latest.clone()
    }

    /// Whether a short history shows that the folder has not changed after `revision`.
    fn is_unchanged(&self, state: &State, revision: Revision) -> bool {
        let keys = &self.query.keys;
        revision >= state.compacted
            && state.revision.0 - revision.0 <= RECORDS_MAX as u64
            && !state.history_from(revision.next()).any(|record| record.has_changed(keys))
    }

    fn records<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a KeyRecord> {
        self.query.keys.bounds().into_iter().flat_map(|(from, to)| state.keys_between(from, to))
    }

    /// Estimates the length of the JSON. Fails early if the folder is clearly too large.
    fn estimate_len(&self, state: &State) -> Result<usize, TooLarge> {
        let (mut keys, mut bytes) = (0, 0);
        for record in self.records(state) {
            keys += 1;
            if keys > self.query.limit || bytes >= PAGE_BYTES_MAX {
                return Err(TooLarge);
            }
            bytes += if self.query.values.is_some() { record.len() } else { record.key().len() };
        }
        Ok(bytes + keys * FIELDS_BYTES)
    }

    fn encode(
        self: &Rc<Self>,
        api: &ConnectionContext,
        state: &State,
    ) -> Result<FolderList, TooLarge> {
        let (mut json, mut modified, mut keys) = (br#""keys":["#.to_vec(), 0, 0);
        for record in self.records(state) {
            if json.len() >= PAGE_BYTES_MAX {
                return Err(TooLarge);
            }
            json.extend_from_slice(if keys > 0 { b",{" } else { b"{" });
            push_key_value(&mut json, &Fields::of(record), self.query.values);
            json.push(b'}');
            (modified, keys) = (record.mod_revision.0.max(modified), keys + 1);
        }
        json.extend_from_slice(b"]}\n");
        let tag = FolderTag { modified, keys, checksum: crc32c::crc32c(&json), revision: None };
        if json.len() > SHORT_BYTES {
            self.discard_later(tag);
        }
        let json = Some(api.budgets.events.track(api.connection(), json.into()));
        let list = FolderList { revision: state.revision, tag, json };
        self.latest.replace(Some(list.clone()));
        self.listed.notify_waiters();
        Ok(list)
    }

    /// Keeps the list for the next polls of its clients, and then frees its JSON.
    fn discard_later(self: &Rc<Self>, tag: FolderTag) {
        let folder = Rc::clone(self);
        actix::spawn(async move {
            sleep(BODY_LIFETIME).await;
            if let Some(list) = folder.latest.borrow_mut().as_mut().filter(|it| it.tag == tag) {
                list.json = None;
            }
        });
    }
}
