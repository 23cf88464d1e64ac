//! Subscriptions with the Store actor.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use actix::Recipient;
use prometheus::IntGauge;

use super::cursor::FeedError;
use crate::{
    actors::{
        mailbox::ReplyReceiver,
        store::{
            Cancel, Subscribe, SubscribeError, SubscriptionId,
            watch_channel::{Demand, WatchMessage, WatchReceiver},
        },
    },
    service::{ApiContext, error::RequestError},
    storage::mvcc::watch::{SharedRecord, Topic},
    types::Revision,
};

/// The delay before subscribing again if Store's mailbox is full.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// A subscription with Store, cancelled on drop.
pub struct Subscription {
    cancel: Recipient<Cancel>,
    id: Option<SubscriptionId>,
}

impl Subscription {
    /// Subscribes to Store. Returns `None` if the caller must read the history and retry, because
    /// Store has applied too many revisions in the meantime or was busy.
    pub async fn start(api: &ApiContext, request: Subscribe) -> Result<Option<Self>, FeedError> {
        delay_if_busy(Subscription::try_start(api, request).await).await
    }

    async fn try_start(api: &ApiContext, request: Subscribe) -> Result<Option<Self>, FeedError> {
        let cancel = &api.store.cancel;
        let reply = api.store.subscribe.offer(request).map_err(RequestError::from)?;
        let mut pending = PendingSubscription { cancel, reply };
        match (&mut pending.reply).await.map_err(RequestError::from)? {
            Ok(id) => Ok(Some(Subscription { cancel: cancel.clone(), id: Some(id) })),
            Err(SubscribeError::Behind) => Ok(None),
            Err(SubscribeError::Corrupt) => Err(FeedError::Corrupt),
        }
    }

    /// Forgets the subscription without cancelling it, because Store has ended it.
    pub fn ended(mut self) {
        self.id = None;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if let Some(id) = self.id.take() {
            self.cancel.do_send(Cancel(id));
        }
    }
}

/// Turns the error of a full mailbox into `None`, after a delay.
pub(super) async fn delay_if_busy<T>(
    result: Result<Option<T>, FeedError>,
) -> Result<Option<T>, FeedError> {
    if !matches!(result, Err(FeedError::Failed(RequestError::MailboxFull))) {
        return result;
    }
    Box::pin(tokio::time::sleep(RETRY_DELAY)).await; // rare; boxing keeps waiting futures small
    Ok(None)
}

/// A subscription whose caller has not read the response yet. If it is dropped before Store
/// responds, Store detects this and cancels the subscription itself.
struct PendingSubscription<'a> {
    cancel: &'a Recipient<Cancel>,
    reply: ReplyReceiver<Result<SubscriptionId, SubscribeError>>,
}

impl Drop for PendingSubscription<'_> {
    fn drop(&mut self) {
        if let Some(Ok(id)) = self.reply.close() {
            self.cancel.do_send(Cancel(id));
        }
    }
}

/// A subscription with a channel of its own.
pub(super) struct LiveChanges {
    receiver: WatchReceiver,
    /// `None` once Store has ended it.
    subscription: Option<Subscription>,
}

impl LiveChanges {
    /// Like [`Subscription::start`], but fails if Store is busy. The subscription ends when its
    /// channel overflows.
    pub(super) async fn try_start(
        api: &ApiContext,
        topic: Topic,
        after: Revision,
        demand: Demand,
    ) -> Result<Option<LiveChanges>, FeedError> {
        /// As in etcd, the metric of pending events leaves out the v2 API.
        static UNREPORTED: LazyLock<IntGauge> =
            LazyLock::new(|| IntGauge::new("v2", "v2").expect("the name is valid"));
        let pending = match topic {
            Topic::Keys(_) => &api.monitoring.metrics.pending_events,
            Topic::Path(_) => &*UNREPORTED,
        };
        let (channel, receiver) = api.limits.watch_mailbox.channel(demand, pending.clone());
        let request = Subscribe { topic, after, tag: 0, channel };
        let subscription = Subscription::try_start(api, request).await?;
        Ok(subscription.is_some().then_some(LiveChanges { receiver, subscription }))
    }

    /// Returns the next revision, or `None` once the subscription has ended. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Arc<SharedRecord>> {
        loop {
            // The end of a subscription is reported before the revisions that are still queued.
            let message = match self.subscription {
                Some(_) => self.receiver.next().await,
                None => self.receiver.try_next()?,
            };
            if let WatchMessage::Record { record, .. } = message {
                return Some(record);
            }
            if !self.receiver.take_missed().watches.is_empty() {
                self.subscription.take()?.ended();
            }
        }
    }
}
