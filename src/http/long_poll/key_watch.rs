//! Waits for the next change to a range of keys, without the machinery of a watch stream.
//!
//! A poll reads the published history and then waits for Store. The polls of a thread that wait for
//! the same keys share one subscription, and one encoding of its change.

use std::{
    cell::{OnceCell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::{
    task::yield_now,
    time::{sleep, timeout},
};

use super::{
    PollPermit,
    shared::{self, PendingFutures, SharedFuture},
};
use crate::{
    actors::{
        mailbox::MailboxError,
        store::{
            RequestProgress, SubscribeRange, SubscribeRangeError,
            watch_channel::{WatchChannel, WatchMessage},
        },
    },
    command::KeyRange,
    http::{
        availability,
        v3::error::{COMPACTED, CORRUPT, NO_LEADER, RpcError, STOPPED, TOO_MANY_REQUESTS},
    },
    metrics::GaugeGuard,
    service::{
        ApiContext, auth::AuthenticatedUser, caller::RequestContext, subscription::Subscription,
    },
    storage::mvcc::record::RevisionRecord,
    types::Revision,
};

/// The maximum number of revisions to read from history before yielding to other tasks.
const RECORDS_MAX: usize = 2048;
/// The delay before subscribing again if Store's mailbox is full.
pub const RETRY_DELAY: Duration = Duration::from_millis(10);
/// How long a poll that has timed out waits for Store to confirm a newer revision.
const PROGRESS_TIMEOUT: Duration = Duration::from_millis(200);

/// A revision that changes the keys.
pub struct Change {
    pub record: Arc<RevisionRecord>,
    /// The response body in each format of values. Set by the first poll that sends it.
    pub bodies: [OnceCell<Bytes>; 2],
}

impl Change {
    fn new(record: Arc<RevisionRecord>) -> Rc<Change> {
        Rc::new(Change { record, bodies: Default::default() })
    }
}

/// The result of [`next_record`].
type Wakeup = Result<Option<Rc<Change>>, RpcError>;

thread_local! {
    /// The subscriptions, by the address of the member's context and the keys.
    static SUBSCRIPTIONS: PendingFutures<(usize, KeyRange), Wakeup> =
        const { RefCell::new(BTreeMap::new()) };
}

/// One poll's wait for a change.
pub struct KeyWatch<'a> {
    api: &'a Arc<ApiContext>,
    /// A poll may outlive its token, so it is reauthorized as this user.
    user: Option<AuthenticatedUser>,
    keys: KeyRange,
    /// The keys have not changed between the start of the poll and this revision.
    after: Revision,
    /// A subscription that began at or before `after`, once the history has been read.
    subscription: Option<SharedFuture<Wakeup>>,
    _permit: PollPermit<'a>,
    /// Counts the poll as a watch stream.
    _gauge: GaugeGuard,
}

impl<'a> KeyWatch<'a> {
    /// Prepares to wait for a change after revision `after`, which may be in the future.
    pub fn new(
        api: &'a Arc<ApiContext>,
        caller: &RequestContext,
        keys: KeyRange,
        after: Revision,
    ) -> Result<KeyWatch<'a>, RpcError> {
        api.authorize_read(caller, &keys)?;
        let (user, permit) = (api.stream_user(caller), PollPermit::acquire(api)?);
        let gauge = GaugeGuard::new(&api.monitoring.metrics.watch_streams);
        Ok(KeyWatch { api, user, keys, after, subscription: None, _permit: permit, _gauge: gauge })
    }

    /// Returns the first revision that changes the keys. Fails if it may have been compacted, and as
    /// soon as the user may not read all of the keys. Cancel safe.
    pub async fn next(&mut self) -> Result<Rc<Change>, RpcError> {
        let mut auth_changes = self.api.published.auth_stamp.subscribe();
        let mut change = None;
        loop {
            self.api.reauthorize_watch(self.user.as_ref(), &self.keys)?;
            if let Some(change) = change {
                return Ok(change);
            }
            let Some(subscription) = &mut self.subscription else {
                change = self.catch_up().await?;
                continue;
            };
            let wakeup = tokio::select! {
                biased;
                wakeup = subscription => wakeup,
                _ = auth_changes.changed() => continue,
            };
            self.subscription = None;
            match wakeup {
                // The subscription may be older than this poll, and its change already known.
                Ok(next) => change = next.filter(|next| next.record.revision > self.after),
                Err(error) if error == TOO_MANY_REQUESTS => sleep(RETRY_DELAY).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the change if it is in the history, and subscribes otherwise.
    async fn catch_up(&mut self) -> Result<Option<Rc<Change>>, RpcError> {
        loop {
            let state = self.api.published.state.load_full();
            if self.api.is_corrupt(&state) {
                return Err(CORRUPT);
            }
            // As in a watch, the compacted revision itself is still available.
            let compacted = match state.compacted_record() {
                _ if self.after >= state.compacted => None,
                Some(record) if self.after.next() >= state.oldest_watchable() => Some(record),
                _ => return Err(COMPACTED),
            };
            let mut from = self.after.max(state.compacted).next();
            if compacted.is_none() {
                from = self.api.history_index.skip(&state, &self.keys, from);
            }
            let later = state.history_from(from);
            let mut records = compacted.into_iter().chain(later);
            for record in records.by_ref().take(RECORDS_MAX) {
                if record.changes.iter().any(|change| self.keys.contains(change.key())) {
                    return Ok(Some(Change::new(Arc::clone(record))));
                }
                self.after = record.revision;
            }
            if records.next().is_none() {
                self.subscribe(state.revision);
                return Ok(None);
            }
            drop(records);
            drop(state); // it keeps old versions alive
            yield_now().await;
        }
    }

    fn subscribe(&mut self, published: Revision) {
        self.after = self.after.max(published);
        let key = (Arc::as_ptr(self.api).addr(), self.keys.clone());
        self.subscription = Some(shared::join(&SUBSCRIPTIONS, &key, || {
            let (api, keys) = (Arc::clone(self.api), [self.keys.clone()]);
            async move { Ok(next_record(&api, &keys, published).await?.map(Change::new)) }
        }));
    }

    /// Ends a wait that has timed out. Returns a recent revision up to which nothing has changed.
    pub async fn unchanged_until(self) -> Revision {
        let KeyWatch { api, after, subscription, .. } = self;
        let is_behind = after < api.published.state.load().revision;
        let Some(subscription) = subscription.filter(|_| is_behind) else { return after };
        // Store publishes a revision before it notifies subscribers, but it handles this request
        // only after all of their notifications.
        let (channel, mut receiver) =
            WatchChannel::new(1, api.monitoring.metrics.pending_events.clone());
        api.store.request_progress.do_send(RequestProgress(channel));
        match timeout(PROGRESS_TIMEOUT, receiver.next()).await {
            Ok(WatchMessage::Progress(revision)) if subscription.now_or_never().is_none() => {
                revision
            }
            _ => after,
        }
    }
}

/// Subscribes to Store, and returns the first revision after `after` that changes one of the ranges.
/// Returns `None` if Store cannot tell, and the caller must read the published state.
///
/// Fails if this member cannot expect further changes, and with `TOO_MANY_REQUESTS` if the caller
/// should retry after [`RETRY_DELAY`]. Permissions are not checked.
pub async fn next_record(
    api: &ApiContext,
    ranges: &[KeyRange],
    after: Revision,
) -> Result<Option<Arc<RevisionRecord>>, RpcError> {
    let record = async {
        let (channel, mut receiver) =
            WatchChannel::new(1, api.monitoring.metrics.pending_events.clone());
        let mut subscriptions = Vec::with_capacity(ranges.len());
        for (keys, tag) in ranges.iter().cloned().zip(0..) {
            let request = SubscribeRange { keys, after, tag, channel: Arc::clone(&channel) };
            match Subscription::start(&api.store.subscribe_range, request, &api.store.cancel).await
            {
                Ok(Ok(subscription)) => subscriptions.push(subscription),
                Ok(Err(SubscribeRangeError::Behind)) => return Ok(None),
                Ok(Err(SubscribeRangeError::Corrupt)) => return Err(CORRUPT),
                Err(MailboxError::Full) => return Err(TOO_MANY_REQUESTS),
                Err(MailboxError::Stopped) => return Err(STOPPED),
            }
        }
        let mut has_ended = false;
        loop {
            // The end of a subscription is reported before a revision that is still queued.
            let message = if has_ended { receiver.try_next() } else { Some(receiver.next().await) };
            match message {
                Some(WatchMessage::Record { record, .. }) => {
                    return Ok(Some(Arc::clone(&record.record)));
                }
                Some(_) => has_ended |= !receiver.take_missed().watches.is_empty(),
                None => return Ok(None),
            }
        }
    };
    tokio::select! {
        biased;
        record = record => record,
        error = api.watches_interrupted() => Err(error.into()),
        () = availability::cut_off(api) => Err(NO_LEADER),
    }
}
