//! Shares the result of a selection between the requests of one worker thread.
//!
//! A result is encoded once, however many requests want it. While polls wait, one task follows the
//! keys, and wakes them only when the result differs.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    rc::{Rc, Weak},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use callboard_common::services::DRAINS_NAME;
use futures_util::FutureExt as _;
use tokio::{
    sync::{Mutex, oneshot},
    time::sleep,
};

use super::{query::Selection, render::render};
use crate::{
    command::KeyRange,
    http::{
        blocking::run_blocking,
        long_poll::{
            key_watch::{RETRY_DELAY, next_record},
            shared::{self, PendingFutures, SharedFuture},
        },
        v3::error::{RpcError, STOPPED, TOO_MANY_REQUESTS},
    },
    service::{ApiContext, activity::progress::Progress},
    storage::mvcc::auth::KeySpan,
    types::Revision,
};

/// Results with more instances than this are encoded on the blocking pool.
const INLINE_INSTANCES_MAX: usize = 400;
/// How long an unchanged body is kept for polls that arrive late. Waiting needs only the tag.
const BODY_LIFETIME: Duration = Duration::from_secs(1);

/// The address of the member's context, the selection, and the bounds of the readable keys.
type FeedKey = (usize, Selection, Vec<(Bytes, Option<Bytes>)>);

thread_local! {
    static FEEDS: RefCell<BTreeMap<Arc<FeedKey>, Weak<Feed>>> =
        const { RefCell::new(BTreeMap::new()) };
    /// The next results, by the address of the feed and the tag from which they differ.
    static NEXT_VIEWS: PendingFutures<(usize, Rc<str>), Result<View, RpcError>> =
        const { RefCell::new(BTreeMap::new()) };
}

/// The result of a selection at one revision.
#[derive(Clone)]
pub struct View {
    pub revision: Revision,
    /// [`crate::storage::catalog::Catalog::changed_at`] at that revision.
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
pub struct Feed {
    api: Arc<ApiContext>,
    key: Arc<FeedKey>,
    /// The part of the selected keys that the users may read, in ascending order.
    pub readable: Arc<[KeySpan]>,
    /// Locked while a result is encoded.
    latest: Mutex<Option<View>>,
}

impl Feed {
    /// Returns the feed, creating it if no other request uses it.
    pub fn of(api: &Arc<ApiContext>, selection: &Selection, readable: Vec<KeySpan>) -> Rc<Feed> {
        let bounds = readable.iter().map(|span| (span.from.clone(), span.to.clone())).collect();
        let key = (Arc::as_ptr(api).addr(), selection.clone(), bounds);
        FEEDS.with_borrow_mut(|feeds| {
            feeds.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
                let (api, key, readable) = (Arc::clone(api), Arc::new(key), readable.into());
                let feed = Rc::new(Feed { api, key, readable, latest: Mutex::default() });
                feeds.insert(Arc::clone(&feed.key), Rc::downgrade(&feed));
                feed
            })
        })
    }

    /// Returns the result for the published state or a later one.
    pub async fn view(&self, needs_body: bool) -> Result<View, RpcError> {
        let api = &self.api;
        let catalog = api.catalog.current(api.published.state.load_full()).await.ok_or(STOPPED)?;
        let (revision, changed_at) = (catalog.revision(), catalog.changed_at());
        let mut latest = self.latest.lock().await;
        if let Some(view) = &*latest
            && (view.changed_at == changed_at || view.revision >= revision)
            && (view.body.is_some() || !needs_body)
        {
            view.unchanged.advance(revision);
            return Ok(View { revision: revision.max(view.revision), ..view.clone() });
        }
        let instances = self.key.1.names().flat_map(|name| catalog.instances(name));
        let is_large = instances.take(INLINE_INSTANCES_MAX + 1).count() > INLINE_INSTANCES_MAX;
        let (key, readable) = (Arc::clone(&self.key), Arc::clone(&self.readable));
        let encode = move || render(&catalog, &readable, &key.1);
        let rendered = if is_large {
            api.limits.responses().wait_for_event_room(usize::MAX).await;

            run_blocking(encode).await.ok_or(STOPPED)?
        } else {
            encode()
        };
        let body = Some(api.limits.responses().track_response(rendered.body.into()));
        let same = latest.take().filter(|view| *view.etag == *rendered.etag);
        let unchanged = same.map(|view| view.unchanged).unwrap_or_default();
        unchanged.advance(revision);
        let etag = rendered.etag.into();
        Ok(latest.insert(View { revision, changed_at, etag, body, unchanged }).clone())
    }

    /// Waits for a result that differs from `seen`. It may be older than `seen`, if other polls have
    /// waited for it since before.
    pub fn next_view(self: &Rc<Self>, seen: &View) -> SharedFuture<Result<View, RpcError>> {
        shared::join(&NEXT_VIEWS, &(Rc::as_ptr(self).addr(), Rc::clone(&seen.etag)), || {
            // Without a task, each change to the keys would wake all polls of the shared future.
            let (mut sender, receiver) = oneshot::channel();
            let (feed, etag, revision) = (Rc::clone(self), Rc::clone(&seen.etag), seen.revision);
            actix::spawn(async move {
                tokio::select! {
                    view = feed.follow(&etag, revision) => drop(sender.send(view)),
                    () = sender.closed() => {}
                }
            });
            receiver.map(|view| view.unwrap_or(Err(STOPPED)))
        })
    }

    /// Returns the keys on which the result depends.
    pub fn ranges(&self) -> Vec<KeyRange> {
        let (catalog, selection) = (self.api.catalog.latest(), &self.key.1);
        let drains = (!selection.services.is_empty()).then_some(Some(DRAINS_NAME));
        let ranges = selection.names().chain(drains).map(|name| {
            let KeySpan { from, to } = catalog.span(name);
            KeyRange { key: from, range_end: to.unwrap_or(Bytes::from_static(b"\0")) }
        });
        ranges.collect()
    }

    async fn follow(&self, etag: &str, mut revision: Revision) -> Result<View, RpcError> {
        let ranges = self.ranges();
        loop {
            let changed = tokio::select! {
                changed = next_record(&self.api, &ranges, revision) => changed,
                never = self.discard_bodies() => match never {},
            };
            match changed {
                Ok(_) => {}
                Err(error) if error == TOO_MANY_REQUESTS => sleep(RETRY_DELAY).await,
                Err(error) => return Err(error),
            }
            let view = self.view(false).await?;
            if *view.etag != *etag {
                return Ok(view);
            }
            revision = view.revision;
        }
    }

    async fn discard_bodies(&self) -> std::convert::Infallible {
        loop {
            sleep(BODY_LIFETIME).await;
            if let Some(view) = &mut *self.latest.lock().await {
                view.body = None;
            }
        }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        // The map is already gone if the thread is exiting.
        _ = FEEDS.try_with(|feeds| feeds.borrow_mut().remove(&self.key));
    }
}
