//! Adds the events `stale` and `current` to an event stream, and ends it beyond `max_stale`.

use std::{sync::Arc, task::Poll};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};

use crate::{
    published::Moment,
    service::{ApiContext, staleness::MaxStale},
};

/// The changes in a member's freshness, as one client is told of them.
pub(super) struct FreshnessEvents {
    api: Arc<ApiContext>,
    max_stale: Option<Arc<MaxStale>>,
    /// Whether the last event was `stale`.
    is_stale: bool,
}

impl FreshnessEvents {
    pub fn new(api: &Arc<ApiContext>, max_stale: Option<Arc<MaxStale>>) -> FreshnessEvents {
        FreshnessEvents { api: Arc::clone(api), max_stale, is_stale: false }
    }

    /// Returns `events` with these in between. On a stale member, `stale` comes first, and beyond the
    /// bound nothing follows. That is no error, because `EventSource` would not reconnect after one.
    pub fn add_to(self, events: impl Stream<Item = Bytes>) -> impl Stream<Item = Bytes> {
        let own = stream::unfold(self, async |mut own| Some((own.next().await?, own)));
        let (mut own, mut events) = (Box::pin(own), Box::pin(events));
        stream::poll_fn(move |cx| match own.poll_next_unpin(cx) {
            Poll::Pending => events.poll_next_unpin(cx),
            ready @ Poll::Ready(_) => ready,
        })
    }

    /// Returns the next event, or `None` beyond the bound.
    async fn next(&mut self) -> Option<Bytes> {
        let freshness = &self.api.published.freshness;
        while freshness.is_stale() == self.is_stale {
            if let Some(max_stale) = self.max_stale.as_ref().filter(|_| self.is_stale) {
                max_stale.check(&self.api).ok()?;
                max_stale.changed(&self.api, true).await;
            } else {
                freshness.changed(self.is_stale).await;
            }
        }
        self.is_stale = !self.is_stale;
        if !self.is_stale {
            return Some(Bytes::from_static(b"event: current\ndata: {}\n\n"));
        }
        let data =
            serde_json::json!({ "age_seconds": freshness.confirmed().map(Moment::age_seconds) });
        Some(format!("event: stale\ndata: {data}\n\n").into())
    }
}
