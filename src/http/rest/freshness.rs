//! Adds the events `stale` and `current` to an event stream, and ends it beyond `max_stale`.

use std::{
    sync::Arc,
    task::{Poll, ready},
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, future::OptionFuture, stream};

use crate::{
    clock::moment,
    service::{ApiContext, staleness::MaxStale},
    types::Revision,
};

const CURRENT: &[u8] = b"event: current\ndata: {}\n\n";

/// The changes in a member's freshness, as one client is told of them.
pub(super) struct FreshnessEvents {
    api: Arc<ApiContext>,
    max_stale: Option<Arc<MaxStale>>,
    is_stale: bool,
    /// The client's revision in `Last-Event-ID` or `since`, unless a linearizable read has checked it.
    unchecked: Option<Revision>,
}

enum Change {
    /// With the age in seconds, if it is known.
    Stale(Option<u64>),
    Current,
}

impl FreshnessEvents {
    pub fn new(
        api: &Arc<ApiContext>,
        max_stale: Option<Arc<MaxStale>>,
        unchecked: Option<Revision>,
    ) -> FreshnessEvents {
        FreshnessEvents { api: Arc::clone(api), max_stale, is_stale: false, unchecked }
    }

    /// Returns `events` with these in between. On a stale member, `stale` comes first, and beyond the
    /// bound nothing follows. That is no error, because `EventSource` would not reconnect after one.
    /// `current` follows the missed changes, whose end is marked by the result of `request_progress`.
    /// That function returns false if there can be no missed changes.
    pub fn add_to(
        self,
        events: impl Stream<Item = Bytes>,
        request_progress: impl Fn() -> bool,
    ) -> impl Stream<Item = Bytes> {
        let changes = stream::unfold(self, async |mut own| Some((own.next().await?, own)));
        let (mut changes, mut events) = (Box::pin(changes), Box::pin(events));
        let mut is_current_due = false;
        stream::poll_fn(move |cx| {
            while let Poll::Ready(change) = changes.poll_next_unpin(cx) {
                is_current_due = false;
                match change {
                    None => return Poll::Ready(None),
                    Some(Change::Current) if request_progress() => is_current_due = true,
                    Some(Change::Current) => return Poll::Ready(Some(Bytes::from_static(CURRENT))),
                    Some(Change::Stale(age)) => {
                        let data = serde_json::json!({ "age_seconds": age });
                        return Poll::Ready(Some(format!("event: stale\ndata: {data}\n\n").into()));
                    }
                }
            }
            Poll::Ready(ready!(events.poll_next_unpin(cx)).map(|text| {
                if !is_current_due || !has_progress(&text) {
                    return text;
                }
                is_current_due = false;
                [&text[..], CURRENT].concat().into()
            }))
        })
    }

    /// Returns the next change, or `None` if the stream must end.
    async fn next(&mut self) -> Option<Change> {
        let (published, was_stale) = (&self.api.published, self.is_stale);
        // The store may have been restored, which the client learns when it reconnects.
        let is_unreached = || self.unchecked > Some(published.state.load().revision);
        if !published.freshness.state().is_stale() && is_unreached() {
            return None;
        }
        let bound = self.max_stale.as_ref().filter(|_| was_stale);
        tokio::select! {
            biased;
            () = published.freshness.until(|it| it.state.is_stale() != was_stale) => {}
            Some(()) = OptionFuture::from(bound.map(|it| it.exceeded(&self.api))) => return None,
        }
        if was_stale && is_unreached() {
            return None;
        }
        self.is_stale = !was_stale;
        let age = published.freshness.get().confirmation.map(|it| it.age_seconds(moment()));
        Some(if self.is_stale { Change::Stale(age) } else { Change::Current })
    }
}

/// Whether a part of the stream has an ID without an event.
fn has_progress(text: &[u8]) -> bool {
    text.starts_with(b"id:") || text.windows(5).any(|window| window == b"\n\nid:")
}
