//! The change feed, from which every kind of watch gets the revisions that change its topic, exactly
//! once and in order. The APIs only select events from them, and encode those.
//!
//! A watcher reads the published history until it has caught up, and then subscribes to Store, which
//! supplies the revisions in between. If it reads too slowly, Store ends the subscription, and it
//! returns to the history.
//!
//! [`ChangeFeed`] does this for a stream, and [`ChangePoll`] for a single change. A v3 stream has one
//! channel for many watches, so it calls [`ApiContext::backlog`] and [`Subscription::start`] for each.

mod batch;
mod cursor;
mod poll;
mod quiet_spans;
mod subscription;

use std::sync::Arc;

use self::subscription::{LiveChanges, delay_if_busy};
pub use self::{
    batch::{Batch, BatchSize, EncodedBatch},
    cursor::{Backlog, Cursor, FeedError, RECORDS_MAX},
    poll::{ChangePoll, PolledChange, SharedPolls},
    subscription::Subscription,
};
use super::ApiContext;
use crate::{
    actors::store::watch_channel::Demand,
    storage::mvcc::watch::{SharedRecord, Topic},
    types::Revision,
};

/// What has happened to a [`ChangeFeed`].
#[derive(Debug)]
pub enum FeedEvent {
    Change(Arc<SharedRecord>),
    /// It has read the history, and is subscribed.
    CaughtUp,
    /// Its subscription has ended, and it continues with the history.
    FellBehind,
}

/// The changes to a topic. Its owner checks permissions, and ends it when the member stops.
pub struct ChangeFeed {
    api: Arc<ApiContext>,
    cursor: Cursor,
    live: Option<LiveChanges>,
}

impl ChangeFeed {
    /// Starts after the revision `after`, which may be in the future.
    pub fn new(api: &Arc<ApiContext>, topic: Topic, after: Revision) -> ChangeFeed {
        ChangeFeed { api: Arc::clone(api), cursor: Cursor::new(api, topic, after), live: None }
    }

    pub fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Omits the changes up to `revision`.
    pub fn skip_to(&mut self, revision: Revision) {
        self.cursor.after = self.cursor.after.max(revision);
    }

    /// Returns the next change. Cancel safe.
    pub async fn next(&mut self) -> Result<Arc<SharedRecord>, FeedError> {
        loop {
            if let FeedEvent::Change(change) = self.next_event().await? {
                return Ok(change);
            }
        }
    }

    /// Returns the next event. It waits for a write only after [`FeedEvent::CaughtUp`]. Cancel safe.
    pub async fn next_event(&mut self) -> Result<FeedEvent, FeedError> {
        let ChangeFeed { api, cursor, live } = self;
        while let Some(changes) = live {
            let Some(change) = changes.next().await else {
                *live = None;
                return Ok(FeedEvent::FellBehind);
            };
            if change.record.revision > cursor.after {
                cursor.after = change.record.revision;
                return Ok(FeedEvent::Change(change));
            }
        }
        while live.is_none() {
            if let Some(change) = cursor.read(api).await? {
                return Ok(FeedEvent::Change(change));
            }
            let topic = cursor.topic.clone();
            let started = LiveChanges::try_start(api, topic, cursor.after, Demand::All).await;
            *live = delay_if_busy(started).await?;
        }
        Ok(FeedEvent::CaughtUp)
    }
}
