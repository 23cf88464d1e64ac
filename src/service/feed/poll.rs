//! Waits for a single change. The polls of a thread that wait for the same topic share one
//! subscription, and one encoding of its change.

use std::{
    cell::{OnceCell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use tokio::{sync::Notify, time::timeout};

use super::{
    batch::EncodedBatch,
    cursor::{Cursor, FeedError},
    quiet_spans::QuietSpans,
    subscription::{LiveChanges, delay_if_busy},
};
use crate::{
    actors::{
        mailbox::pacing,
        store::{
            RequestProgress,
            watch_channel::{Demand, WatchChannel, WatchMessage},
        },
    },
    freshness::RequestKind,
    service::{
        ApiContext,
        error::RequestError,
        shared_future::{Entry, PendingFutures, SharedFuture, SharedValues},
    },
    storage::mvcc::watch::{SharedRecord, Topic},
    types::Revision,
};

/// How long a poll that has timed out waits for Store to confirm a newer revision.
const PROGRESS_TIMEOUT: Duration = Duration::from_millis(200);

/// The revision that ends the polls of one topic.
pub struct PolledChange {
    pub shared: Arc<SharedRecord>,
    /// The response body in each of the API's formats. Set by the first poll that sends it.
    pub bodies: [OnceCell<Bytes>; 2],
    /// The batches that begin with this revision, by their limit and format.
    pub batches: RefCell<BTreeMap<(usize, usize), EncodedBatch>>,
    /// Wakes the polls that wait for memory when another has encoded a batch.
    pub batch_encoded: Notify,
    _entry: Option<Entry<ChangeKey, PolledChange>>,
}

type ChangeKey = (Revision, Topic);

impl PolledChange {
    fn new(shared: Arc<SharedRecord>, entry: Option<Entry<ChangeKey, Self>>) -> Rc<Self> {
        let (bodies, batches, batch_encoded) = Default::default();
        Rc::new(PolledChange { shared, bodies, batches, batch_encoded, _entry: entry })
    }
}

/// The result of a subscription. After `None`, the polls read the history.
type Wakeup = Result<Option<Rc<PolledChange>>, FeedError>;

/// What the polls of one worker thread share, so that Store does not wake every one of them.
pub struct SharedPolls {
    pub api: Arc<ApiContext>,
    /// What the polls have found in the history.
    quiet_spans: RefCell<QuietSpans>,
    /// The subscriptions, by the topic and `needs_leader`.
    subscriptions: PendingFutures<(Topic, bool), Wakeup>,
    replayed: SharedValues<ChangeKey, PolledChange>,
    auth_changes: PendingFutures<(), ()>,
    revisions: PendingFutures<Revision, ()>,
}

impl SharedPolls {
    pub fn new(api: Arc<ApiContext>) -> SharedPolls {
        let (quiet_spans, subscriptions, replayed, auth_changes, revisions) = Default::default();
        SharedPolls { api, quiet_spans, subscriptions, replayed, auth_changes, revisions }
    }

    /// Completes when users or roles change after this call, and possibly earlier.
    pub fn next_auth_change(&self) -> SharedFuture<()> {
        self.auth_changes.join(&(), || {
            let mut stamps = self.api.published.auth_stamp.subscribe();
            async move { _ = stamps.changed().await }
        })
    }

    /// Completes once a later revision is published.
    pub fn revision_after(&self, revision: Revision) -> SharedFuture<()> {
        self.revisions.join(&revision, || {
            let mut revisions = self.api.published.revision.subscribe();
            async move { _ = revisions.wait_for(|published| *published > revision).await }
        })
    }

    /// Returns a change from the history, which the polls that are equally far behind share.
    fn replayed(&self, topic: &Topic, shared: Arc<SharedRecord>) -> Rc<PolledChange> {
        if matches!(topic, Topic::Path(_)) {
            return PolledChange::new(shared, None); // its events depend on the poll's mode
        }
        let key = (shared.record.revision, topic.clone());
        self.replayed.share(&key, |entry| PolledChange::new(shared, Some(entry)))
    }
}

/// One poll's wait for a change.
pub struct ChangePoll {
    cursor: Cursor,
    /// Whether the poll fails when the member is cut off.
    needs_leader: bool,
    /// A subscription that began at or before the cursor, once the history has been read.
    subscription: Option<SharedFuture<Wakeup>>,
}

impl ChangePoll {
    /// Prepares to wait for a change after the revision `after`, which may be in the future.
    pub fn new(api: &ApiContext, topic: Topic, after: Revision) -> ChangePoll {
        ChangePoll {
            cursor: Cursor::new(api, topic, after),
            needs_leader: false,
            subscription: None,
        }
    }

    /// Sets whether the poll fails when the member is cut off.
    #[must_use]
    pub fn needing_leader(self, needs_leader: bool) -> ChangePoll {
        ChangePoll { needs_leader, ..self }
    }

    pub fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Returns the change if it has been published. Cancel safe.
    pub async fn try_next(&mut self, polls: &SharedPolls) -> Wakeup {
        let (api, cursor) = (&polls.api, &mut self.cursor);
        let start = cursor.after;
        // Whether a poll fails after a compaction must not depend on other polls.
        if start < cursor.started && start >= api.published.state.load().compacted {
            cursor.after = polls.quiet_spans.borrow().skip(&cursor.topic, start);
        }
        let change = cursor.read(api).await?;
        if let Some(change) = &change {
            // The poll may time out before its slice, and must not skip the change then.
            cursor.after = Revision(change.record.revision.0 - 1);
        }
        // Later revisions were read as live ones, which have fewer events than in a replay.
        let replayed = start..cursor.after.min(cursor.started);
        polls.quiet_spans.borrow_mut().record(&cursor.topic, replayed);
        let Some(change) = change else { return Ok(None) };
        let change = polls.replayed(&cursor.topic, change);
        Box::pin(pacing::wait_for_slice()).await; // boxing keeps waiting futures small
        Ok(Some(change))
    }

    /// Returns the change. Calls `authorize` before that, and whenever users or roles change. Fails if
    /// the member stops or cannot write. Cancel safe.
    pub async fn next<E: From<FeedError>>(
        &mut self,
        polls: &SharedPolls,
        authorize: impl Fn() -> Result<(), E>,
    ) -> Result<Rc<PolledChange>, E> {
        let mut auth_change = polls.next_auth_change();
        loop {
            let change = if let Some(subscription) = &mut self.subscription {
                let wakeup = tokio::select! {
                    biased;
                    wakeup = subscription => wakeup,
                    // It stays subscribed, because the history since the cursor may be gone.
                    () = &mut auth_change => {
                        auth_change = polls.next_auth_change();
                        authorize()?;
                        continue;
                    }
                };
                self.subscription = None;
                // The subscription may be older than this poll, and its change already known.
                let change = delay_if_busy(wakeup).await?;
                change.filter(|change| change.shared.record.revision > self.cursor.after)
            } else {
                let change = self.try_next(polls).await?;
                self.subscription = change.is_none().then(|| self.subscribe(polls));
                change
            };
            authorize()?;
            if let Some(change) = change {
                return Ok(change);
            }
        }
    }

    fn subscribe(&self, polls: &SharedPolls) -> SharedFuture<Wakeup> {
        let (api, key) = (&polls.api, (self.cursor.topic.clone(), self.needs_leader));
        polls.subscriptions.join(&key, || {
            // No poll that joins later is at an earlier revision.
            let after = self.cursor.after.min(api.published.state.load().revision);
            let (api, (topic, needs_leader)) = (Arc::clone(api), key.clone());
            async move {
                let change = async {
                    let live = LiveChanges::try_start(&api, topic, after, Demand::First).await?;
                    let Some(mut live) = live else { return Ok(None) };
                    Ok(live.next().await.map(|change| PolledChange::new(change, None)))
                };
                tokio::select! {
                    biased;
                    change = change => change,
                    error = api.watches_interrupted() => Err(error.into()),
                    () = api.gives_up(RequestKind::FailFast), if needs_leader => Err(RequestError::NoLeader.into()),
                }
            }
        })
    }

    /// Ends a wait that has timed out. Returns a recent revision up to which nothing has changed.
    pub async fn unchanged_until(self, api: &ApiContext) -> Revision {
        let after = self.cursor.after;
        let is_behind = after < api.published.state.load().revision;
        let Some(subscription) = self.subscription.filter(|_| is_behind) else { return after };
        subscription.run_now(); // a new subscription must reach Store first
        // Store publishes a revision before it notifies subscribers, but it handles this request
        // only after all of their notifications.
        let (channel, mut receiver) =
            WatchChannel::new(1, api.monitoring.metrics.pending_events.clone());
        api.store.request_progress.do_send(RequestProgress(channel));
        match timeout(PROGRESS_TIMEOUT, receiver.next()).await {
            Ok(WatchMessage::Progress(revision)) if !subscription.run_now() => revision,
            _ => after,
        }
    }
}
