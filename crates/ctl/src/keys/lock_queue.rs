//! The wait queue behind a lock or a leader election.
//!
//! Each client in a queue owns a key under the lock or election name. The oldest key holds the
//! lock. It is deleted when its client releases the lock or the client's lease expires. etcd
//! clients use the same key layout.

use std::time::Duration;

use bytes::Bytes;
use callboard_client::{
    context::Context,
    rpc::{
        RpcError,
        api::{
            Rpc,
            etcdserverpb::{
                Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
                WatchCreateRequest,
                compare::{CompareResult, CompareTarget, TargetUnion},
                range_request::{SortOrder, SortTarget},
                request_op, response_op,
            },
            mvccpb::{Event, event::EventType},
        },
        client::Client,
    },
};

use crate::keys::{
    folders::range_of,
    watcher::{WatchUpdate, Watcher},
};

/// The keys under the name of a lock or an election. Requests are repeated during an outage, so the
/// caller decides when to give up.
pub struct LockQueue<'a> {
    context: &'a Context,
    client: &'a Client,
    prefix: Bytes,
    /// The time limit of one attempt.
    limit: Duration,
    /// Do not report a watch's connection failures, because another watch does.
    pub is_quiet: bool,
}

impl<'a> LockQueue<'a> {
    pub fn new(
        context: &'a Context,
        client: &'a Client,
        name: &[u8],
        limit: Duration,
    ) -> LockQueue<'a> {
        LockQueue { context, client, prefix: LockQueue::prefix(name), limit, is_quiet: false }
    }

    /// Returns the prefix of the keys in the queue `name`.
    pub fn prefix(name: &[u8]) -> Bytes {
        [name, b"/"].concat().into()
    }

    /// Returns the key of the client that owns `lease`.
    pub fn key(&self, lease: i64) -> Bytes {
        [&self.prefix[..], format!("{lease:x}").as_bytes()].concat().into()
    }

    /// Creates the key of `lease` unless it exists. Returns its create revision and the store
    /// revision.
    pub async fn join(&self, lease: i64, value: Bytes) -> Result<(i64, i64), RpcError> {
        let key = self.key(lease);
        let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
        let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        // The key already exists if this is a retry after a lost response.
        let is_new = Compare {
            key,
            target: CompareTarget::Create.into(),
            result: CompareResult::Equal.into(),
            target_union: Some(TargetUnion::CreateRevision(0)),
            ..Compare::default()
        };
        let request = TxnRequest {
            compare: vec![is_new],
            success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }],
            failure: vec![RequestOp { request: Some(request_op::Request::RequestRange(get)) }],
        };
        let response = self.call(request).await?;
        let revision = response.header.unwrap_or_default().revision;
        let existing = match response.responses.into_iter().next().and_then(|op| op.response) {
            Some(response_op::Response::ResponseRange(range)) => range.kvs.into_iter().next(),
            _ => None,
        };
        Ok((existing.map_or(revision, |key_value| key_value.create_revision), revision))
    }

    /// Reads the last `count` keys that were created up to `revision`, newest first.
    pub async fn last_until(&self, revision: i64, count: i64) -> Result<RangeResponse, RpcError> {
        self.call(self.last_until_request(revision, count)).await
    }

    /// Returns the request of [`Self::last_until`].
    pub fn last_until_request(&self, revision: i64, count: i64) -> RangeRequest {
        RangeRequest {
            max_create_revision: revision,
            sort_target: SortTarget::Create.into(),
            sort_order: SortOrder::Descend.into(),
            limit: count,
            ..range_of(&self.prefix)
        }
    }

    /// Waits until a key may have been deleted since `start_revision`.
    pub async fn wait_deleted(&self, key: Bytes, start_revision: i64) -> Result<(), RpcError> {
        let request = WatchCreateRequest { key, start_revision, ..WatchCreateRequest::default() };
        self.wait(request, |event| event.r#type() == EventType::Delete).await
    }

    /// Waits until any of `keys` may have changed since `start_revision`.
    pub async fn wait_changed(
        &self,
        keys: RangeRequest,
        start_revision: i64,
    ) -> Result<(), RpcError> {
        let RangeRequest { key, range_end, .. } = keys;
        self.wait(WatchCreateRequest { key, range_end, start_revision, ..<_>::default() }, |_| true)
            .await
    }

    async fn wait(
        &self,
        request: WatchCreateRequest,
        is_awaited: fn(&Event) -> bool,
    ) -> Result<(), RpcError> {
        let mut watcher = Watcher::new(self.context, self.client, request);
        watcher.is_quiet = self.is_quiet;
        loop {
            // The cluster may have been restored during an interruption.
            let WatchUpdate::Response(response) = watcher.next_update().await? else {
                return Ok(());
            };
            // A canceled watch was overtaken by compaction; the caller rechecks the key.
            if response.canceled || response.events.iter().any(is_awaited) {
                return Ok(());
            }
        }
    }

    /// Checks the permission to read the queue and to join it, without changing anything.
    pub async fn check_access(&self) -> Result<(), RpcError> {
        let read = RangeRequest { count_only: true, ..range_of(&self.prefix) };
        let put = PutRequest { key: self.key(0), ..PutRequest::default() };
        // Without comparisons, only the first branch runs, but both need their permissions.
        let request = TxnRequest {
            compare: Vec::new(),
            success: vec![RequestOp { request: Some(request_op::Request::RequestRange(read)) }],
            failure: vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }],
        };
        self.client.call(request, self.limit).await.map(drop)
    }

    /// Sends a request until a member serves it.
    pub async fn call<R: Rpc>(&self, request: R) -> Result<R::Response, RpcError> {
        self.context.call_until_served(self.client, request, self.limit).await
    }
}
