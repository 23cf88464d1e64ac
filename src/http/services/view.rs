//! Shares the result of a selection between the requests of one worker thread.
//!
//! A result is encoded once, however many requests want it. While polls wait, one task follows the
//! keys, and wakes them only when the result differs.

use std::{rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use callboard_common::services::DRAINS_NAME;
use futures_util::future::select_all;
use tokio::{sync::Mutex, time::sleep};

use super::{query::Selection, render::render};
use crate::{
    command::KeyRange,
    freshness::RequestKind,
    http::v3::error::RpcError,
    service::{
        ApiContext,
        feed::{ChangeFeed, FeedError},
        jobs::JOBS,
        progress::Progress,
        shared_future::{Entry, PendingFutures, SharedFuture, SharedValues},
    },
    storage::mvcc::{auth::KeySpan, watch::Topic},
    types::{ConnectionId, Revision},
};

/// Results with more instances than this are encoded on the blocking pool.
const INLINE_INSTANCES_MAX: usize = 400;
/// How long an unchanged body is kept for polls that arrive late. Waiting needs only the tag.
const BODY_LIFETIME: Duration = Duration::from_secs(1);

/// The selection, and the bounds of the readable keys.
type ViewKey = Arc<(Selection, Vec<(Bytes, Option<Bytes>)>)>;
/// The results that requests are using.
pub type SharedViews = SharedValues<ViewKey, SharedView>;

/// The result of a selection at one revision.
#[derive(Clone)]
pub struct View {
    pub revision: Revision,
    /// [`crate::storage::catalog::ServiceCatalog::changed_at`] at that revision.
    pub changed_at: Revision,
    /// The entity tag, without quotes.
    pub etag: Rc<str>,
    /// The body, unless it has been discarded.
    pub body: Option<Bytes>,
    /// The revision up to which the result is known to be the same. A client that has the result
    /// needs none of those changes.
    pub unchanged: Arc<Progress>,
}

/// The results of one selection, for all users who may read the same keys. It exists for as long as
/// a request uses it.
pub struct SharedView {
    api: Arc<ApiContext>,
    key: ViewKey,
    /// The part of the selected keys that the users may read, in ascending order.
    pub readable: Arc<[KeySpan]>,
    /// Locked while a result is encoded.
    latest: Mutex<Option<View>>,
    /// The next results, by the tag from which they differ and whether the wait needs a leader.
    next: PendingFutures<(Rc<str>, bool), Result<View, RpcError>>,
    _entry: Entry<ViewKey, SharedView>,
}

impl SharedView {
    /// Returns the results, creating them if no other request uses them.
    pub fn of(
        views: &SharedViews,
        api: &Arc<ApiContext>,
        selection: &Selection,
        readable: Vec<KeySpan>,
    ) -> Rc<SharedView> {
        let bounds = readable.iter().map(|span| (span.from.clone(), span.to.clone())).collect();
        let key = Arc::new((selection.clone(), bounds));
        views.share(&key, |entry| {
            let (api, key, readable) = (Arc::clone(api), Arc::clone(&key), readable.into());
            let (latest, next) = Default::default();
            Rc::new(SharedView { api, key, readable, latest, next, _entry: entry })
        })
    }

    /// Returns the result for the published state or a later one.
    pub async fn view(&self, connection: ConnectionId, needs_body: bool) -> Result<View, RpcError> {
        let api = &self.api;
        let catalog = api.catalog.current(api.published.state.load_full()).await?;
        let (revision, changed_at) = (catalog.revision(), catalog.changed_at());
        let mut latest = self.latest.lock().await;
        if let Some(view) = &*latest
            && (view.changed_at == changed_at || view.revision >= revision)
            && (view.body.is_some() || !needs_body)
        {
            view.unchanged.advance(revision);
            return Ok(View { revision: revision.max(view.revision), ..view.clone() });
        }
        let instances = self.key.0.names().flat_map(|name| catalog.instances(name));
        let is_large = instances.take(INLINE_INSTANCES_MAX + 1).count() > INLINE_INSTANCES_MAX;
        let (key, readable) = (Arc::clone(&self.key), Arc::clone(&self.readable));
        let encode = move || render(&catalog, &readable, &key.0);
        let rendered = if is_large {
            if let Some(outdated) = &mut *latest {
                outdated.body = None; // it could hold the memory that its successor waits for
            }
            api.budgets.events.wait_for_room(connection, usize::MAX).await;
            JOBS.encodings.run(connection, encode).await?
        } else {
            encode()
        };
        let body = Some(api.budgets.events.track(connection, rendered.body.into()));
        let same = latest.take().filter(|view| *view.etag == *rendered.etag);
        let unchanged = same.map_or_default(|view| view.unchanged);
        unchanged.advance(revision);
        let etag = rendered.etag.into();
        Ok(latest.insert(View { revision, changed_at, etag, body, unchanged }).clone())
    }

    /// Waits for a result that differs from `seen`. It may be older than `seen`, if other polls have
    /// waited for it since before. With `needs_leader`, fails when the member is cut off.
    pub fn next_view(
        self: &Rc<Self>,
        seen: &View,
        needs_leader: bool,
    ) -> SharedFuture<Result<View, RpcError>> {
        self.next.join(&(Rc::clone(&seen.etag), needs_leader), || {
            let (shared, etag, revision) = (Rc::clone(self), Rc::clone(&seen.etag), seen.revision);
            async move { shared.follow(&etag, revision, needs_leader).await }
        })
    }

    /// Returns the keys on which the result depends.
    pub fn ranges(&self) -> Vec<KeyRange> {
        let (catalog, selection) = (self.api.catalog.latest(), &self.key.0);
        let drains = (!selection.services.is_empty()).then_some(Some(DRAINS_NAME));
        let ranges = selection.names().chain(drains).map(|name| {
            let KeySpan { from, to } = catalog.span(name);
            KeyRange { key: from, range_end: to.unwrap_or(Bytes::from_static(b"\0")) }
        });
        ranges.collect()
    }

    async fn follow(
        &self,
        etag: &str,
        after: Revision,
        needs_leader: bool,
    ) -> Result<View, RpcError> {
        let api = &self.api;
        let feed = |keys| ChangeFeed::new(api, Topic::Keys(keys), after);
        let mut feeds: Vec<ChangeFeed> = self.ranges().into_iter().map(feed).collect();
        loop {
            let changes = select_all(feeds.iter_mut().map(|feed| Box::pin(feed.next())));
            tokio::select! {
                biased;
                (change, ..) = changes => match change {
                    Ok(_) | Err(FeedError::Compacted) => {}
                    Err(error) => return Err(error.into()),
                },
                error = api.watches_interrupted() => return Err(error.into()),
                () = api.gives_up(RequestKind::FailFast), if needs_leader => return Err(RpcError::NoLeader),
                never = self.discard_bodies() => match never {},
            }
            let view = self.view(ConnectionId::MEMBER, false).await?;
            if *view.etag != *etag {
                return Ok(view);
            }
            for feed in &mut feeds {
                feed.skip_to(view.revision);
            }
        }
    }

    async fn discard_bodies(&self) -> ! {
        loop {
            sleep(BODY_LIFETIME).await;
            if let Some(view) = &mut *self.latest.lock().await {
                view.body = None;
            }
        }
    }
}
