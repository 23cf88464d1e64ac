//! Waits for the deletion of a key that a command holds, such as a lock or a service instance.

use std::time::Duration;

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::api::{
        etcdserverpb::{RangeRequest, WatchCreateRequest},
        mvccpb::event::EventType,
    },
};
use tokio::time::sleep;

use crate::keys::watcher::Watcher;

/// The delay before reading the key after the watch has ended.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns when a key that existed at `revision` has been deleted. Errors are retried silently,
/// because the caller learns of an outage from its lease renewals.
pub async fn wait(context: &Context, key: &Bytes, mut revision: i64) {
    while !matches!(watch(context, key, revision).await, Ok(true)) {
        sleep(RETRY_DELAY).await;
        let request = RangeRequest { key: key.clone(), keys_only: true, ..RangeRequest::default() };
        match context.call(request).await {
            Ok(response) if response.kvs.is_empty() => return,
            Ok(response) => revision = response.header.map_or(revision, |header| header.revision),
            Err(_) => {}
        }
    }
}

/// Returns `true` when the key is deleted, or `false` if the server cancels the watch first.
async fn watch(context: &Context, key: &Bytes, revision: i64) -> Result<bool, CommandError> {
    let request = WatchCreateRequest {
        key: key.clone(),
        start_revision: revision + 1,
        ..WatchCreateRequest::default()
    };
    let mut watcher = Watcher::new(context, context.client().await?, request);
    watcher.is_quiet = true;
    loop {
        let response = watcher.next().await?;
        if response.events.iter().any(|event| event.r#type() == EventType::Delete) {
            return Ok(true);
        }
        if response.canceled {
            return Ok(false);
        }
    }
}
