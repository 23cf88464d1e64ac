//! A single watch on a stream: its keys, its filter and the next revision to deliver.

use bytes::{Bytes, BytesMut};
use smallvec::SmallVec;

use super::initial_keys::InitialKeys;
use crate::{
    command::KeyRange,
    http::v3::pb::{
        Event,
        etcdserverpb::{WatchCreateRequest, watch_create_request::FilterType},
    },
    metrics::GaugeGuard,
    service::{
        auth::VerifiedUser, feed::Subscription, limits::Permit, watchers::table::WatcherGuard,
    },
    storage::mvcc::{
        record::{Change, RevisionRecord},
        watch::SharedRecord,
    },
    types::Revision,
};

/// One watch of a stream.
#[allow(clippy::struct_field_names, reason = "etcd's name")]
pub struct Watch {
    /// The ID used in requests and responses.
    pub watch_id: i64,
    pub keys: KeyRange,
    /// Selects the events to deliver.
    pub filter: EventFilter,
    /// Whether large responses may be split into fragments.
    pub fragment: bool,
    /// The size at which a response with past events or initial keys is full.
    pub chunk_bytes: usize,
    /// Whether the watch receives progress responses while idle.
    pub progress_notify: bool,
    /// Whether nothing was sent since the last tick of the progress timer.
    pub is_idle: bool,
    /// The first revision that the client requested; 0 if none.
    pub start: Revision,
    /// The next revision to send.
    pub next: Revision,
    /// The initial keys, until all are sent.
    pub initial: Option<InitialKeys>,
    /// The Store subscription; `None` while the watch reads history.
    pub subscription: Option<Subscription>,
    /// Counts the watch as slow while it is behind.
    pub slow_gauge: Option<GaugeGuard>,
    /// The user; `None` without authentication.
    pub user: Option<VerifiedUser>,
    pub listing: WatcherGuard,
    /// Counts the watch.
    pub _gauge: GaugeGuard,
    /// Counts towards the connection's watch limit, if there is one.
    pub _permit: Option<Permit>,
}

impl Watch {
    /// Creates a watch that starts reading at `next`.
    #[cfg(test)]
    pub fn for_test(keys: KeyRange, next: Revision) -> Watch {
        let gauge = prometheus::IntGauge::new("watchers", "watchers").expect("a name");
        Watch {
            watch_id: 0,
            keys,
            filter: EventFilter::default(),
            fragment: false,
            chunk_bytes: super::changes::RESPONSE_BYTES_MAX,
            progress_notify: false,
            is_idle: false,
            start: next,
            next,
            initial: None,
            subscription: None,
            slow_gauge: None,
            user: None,
            listing: WatcherGuard::default(),
            _gauge: GaugeGuard::new(&gauge),
            _permit: None,
        }
    }

    /// Whether progress can be reported at `revision`. It cannot before the watch's start revision,
    /// because the client would then resume from the earlier revision.
    pub fn has_begun(&self, revision: Revision) -> bool {
        self.start <= revision
    }
}

/// Selects the events that a watch receives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventFilter {
    /// Add the previous key and value to each event.
    pub prev_kv: bool,
    /// Omit puts.
    pub no_put: bool,
    /// Omit deletions.
    pub no_delete: bool,
}

impl EventFilter {
    pub fn from_request(request: &WatchCreateRequest) -> EventFilter {
        let has = |filter| request.filters.contains(&i32::from(filter));
        EventFilter {
            prev_kv: request.prev_kv,
            no_put: has(FilterType::Noput),
            no_delete: has(FilterType::Nodelete),
        }
    }

    /// Returns the indexes of the matching changes, in order.
    fn change_indexes<'a>(
        self,
        keys: &'a KeyRange,
        record: &'a RevisionRecord,
    ) -> impl Iterator<Item = usize> + 'a {
        record.positions_of(keys).filter(move |&at| self.selects(keys, &record.changes[at]))
    }

    /// Returns whether a watch of `keys` receives this change.
    pub fn selects(self, keys: &KeyRange, change: &Change) -> bool {
        let unwanted = if change.after.is_some() { self.no_put } else { self.no_delete };
        !unwanted && keys.contains(change.key())
    }

    /// Appends the matching events of a revision, encoded as fields of a `WatchResponse`.
    pub fn put_events(self, keys: &KeyRange, record: &RevisionRecord, out: &mut BytesMut) {
        for index in self.change_indexes(keys, record) {
            Event::of_change(record, index, self.prev_kv).put_field(out);
        }
    }

    /// Returns the same fields, one for each event. They are shared with other watches.
    pub fn shared_events<'a>(
        self,
        keys: &KeyRange,
        shared: &'a SharedRecord,
    ) -> SmallVec<&'a Bytes, 2> {
        let fields = Event::fields_of(shared, self.prev_kv);
        self.change_indexes(keys, &shared.record).map(|at| &fields[at]).collect()
    }
}

/// Returns the keys of a request. They are copied, so that the request's buffer can be freed.
pub fn requested_keys(request: &WatchCreateRequest) -> KeyRange {
    let key = if request.key.is_empty() { b"\0" } else { &request.key[..] };
    let range_end = Bytes::copy_from_slice(&request.range_end);
    KeyRange { key: Bytes::copy_from_slice(key), range_end }
}
