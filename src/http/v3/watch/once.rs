//! Waits for a change to a small set of keys, for locks and elections. Only writes to these keys
//! wake the waiting task.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    actors::store::{SubscribeRange, watch_channel::WatchChannel},
    command::KeyRange,
    http::v3::{Services, error::RpcError},
    types::Revision,
};

impl Services {
    /// Waits until one of `keys` may have changed after revision `after`. May return spuriously, so
    /// the caller must check.
    pub(in crate::http::v3) async fn await_change(
        &self,
        keys: &[&Bytes],
        after: Revision,
    ) -> Result<(), RpcError> {
        let api = &self.api;
        let (channel, mut receiver) =
            WatchChannel::new(keys.len(), api.monitoring.metrics.pending_events.clone());
        let mut subscriptions = Vec::with_capacity(keys.len());
        for (&key, tag) in keys.iter().zip(0..) {
            let (keys, channel) = (KeyRange::one(key.clone()), Arc::clone(&channel));
            match self.subscribe(SubscribeRange { keys, after, tag, channel }).await? {
                Some(subscription) => subscriptions.push(subscription),
                None => return Ok(()),
            }
        }
        receiver.next().await;
        Ok(())
    }
}
