//! Detects that a watch has reconnected to a cluster that was restored or replaced.

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::api::{
        etcdserverpb::{RangeRequest, ResponseHeader, WatchCreateRequest, WatchResponse},
        mvccpb::Event,
    },
};

use crate::keys::range::Pages;

/// Whether a response can come from the same history as an earlier one.
pub fn continues(before: ResponseHeader, now: ResponseHeader) -> bool {
    now.cluster_id == before.cluster_id && now.revision >= before.revision
}

/// Returns the watched keys as PUT events, if the cluster's history does not continue the one from
/// which the response with the header `before` came.
pub async fn keys_if_restored(
    context: &Context,
    watch: &WatchCreateRequest,
    before: ResponseHeader,
) -> Result<Option<WatchResponse>, CommandError> {
    let (key, range_end) = (watch.key.clone(), watch.range_end.clone());
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    // Only a linearizable read tells a restored cluster from a member that lags.
    let count = RangeRequest { count_only: true, ..range.clone() };
    let (client, limit) = (context.client().await?, context.global.command_timeout());
    let Ok(response) = context.call_until_served(client, count, limit).await else {
        return Ok(None); // the watch reports errors that affect it too
    };
    let now = response.header.unwrap_or_default();
    if continues(before, now) || client.staleness.is_stale() {
        return Ok(None);
    }
    context.note(format_args!(
        "the cluster was restored or replaced, and is at revision {}; reporting all existing keys again",
        now.revision
    ));
    let mut pages = Pages::new(context, RangeRequest { revision: now.revision, ..range });
    let mut response = WatchResponse { header: Some(now), ..WatchResponse::default() };
    while let Some(page) = pages.next().await? {
        let puts = page.kvs.into_iter().map(|kv| Event { kv: Some(kv), ..Event::default() });
        response.events.extend(puts);
    }
    Ok(Some(response))
}
