//! Subscribes v3 watches to the Store actor.

use std::time::Duration;

use tokio::time::sleep;

use crate::{
    actors::{
        mailbox::MailboxError,
        store::{SubscribeRange, SubscribeRangeError},
    },
    http::v3::{
        Services,
        error::{CORRUPT, RpcError, STOPPED},
    },
    service::subscription::Subscription,
};

/// The retry delay when Store's mailbox is full.
const RETRY_AFTER: Duration = Duration::from_millis(10);

impl Services {
    /// Subscribes to Store. Returns `None` if the caller must read from history and retry: either
    /// Store has applied too many revisions in the meantime, or its mailbox was full (in which case
    /// this returns after a short delay).
    pub(super) async fn subscribe(
        &self,
        subscribe: SubscribeRange,
    ) -> Result<Option<Subscription>, RpcError> {
        let api = &self.api;
        match Subscription::start(&api.store.subscribe_range, subscribe, &api.store.cancel).await {
            Ok(Ok(subscription)) => Ok(Some(subscription)),
            Ok(Err(SubscribeRangeError::Behind)) => Ok(None),
            Ok(Err(SubscribeRangeError::Corrupt)) => Err(CORRUPT),
            Err(MailboxError::Full) => {
                sleep(RETRY_AFTER).await;
                Ok(None)
            }
            Err(MailboxError::Stopped) => Err(STOPPED),
        }
    }
}
