//! One of the two clusters in a migration. Requests are retried until it responds, because either
//! cluster may be temporarily unavailable.

use std::{cell::Cell, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tonic::{Code, Streaming};

use crate::{
    context::Context,
    keys::range::NO_END,
    rpc::{
        RpcError,
        api::{
            Rpc,
            etcdserverpb::{
                AlarmRequest, AlarmType, Compare, DeleteRangeRequest, PutRequest, RangeRequest,
                RequestOp, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
                WatchResponse,
                alarm_request::AlarmAction,
                compare::{CompareResult, CompareTarget, TargetUnion},
                request_op::Request,
                watch_request::RequestUnion,
            },
            mvccpb::KeyValue,
        },
        client::Client,
        server_error::ServerErrorKind,
    },
};

/// The target key that records the source revision up to which all changes have been applied. Every
/// transaction writes it.
pub const POSITION_KEY: Bytes = Bytes::from_static(b"callboard/migration");
/// A key written at the source along with merged client changes, which the target already has.
pub const MERGED_KEY: Bytes = Bytes::from_static(b"callboard/migration/merged");
/// A key that never exists, so deleting it is a no-op.
const ABSENT_KEY: Bytes = Bytes::from_static(b"callboard/migration/absent");
/// The lowest possible key.
pub const FIRST_KEY: Bytes = Bytes::from_static(&[0]);

/// How long to wait for a response.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The delay before retrying a request.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// No member has this ID. This distinguishes the write-blocking alarm from members' own alarms, and
/// members keep serving watches.
const SWITCH_ALARM_MEMBER: u64 = 0x63_616c_6c62_6f61;

/// A cluster.
pub struct Cluster<'a> {
    context: &'a Context,
    /// The connections.
    pub client: &'a Client,
    /// The cluster ID in hexadecimal.
    pub id: String,
    /// Whether the user has been told that the cluster is unresponsive.
    is_away: Cell<bool>,
}

/// Whether a cluster accepts writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteAccess {
    /// Writes are accepted.
    Accepted,
    /// Writes are blocked by [`Cluster::set_read_only`].
    Stopped,
    /// A member has detected corruption.
    Corrupt,
}

/// The revision of the other cluster up to which this one has all changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The ID of the other cluster.
    pub from: String,
    /// The other cluster's revision, or 0 during the initial copy.
    pub revision: i64,
    /// The local revision at which this position should be written. A later revision means that
    /// clients wrote in between.
    pub expected_at: i64,
    /// Increases each time a migration starts. If two are running, the later one continues.
    pub run: i64,
    /// Whether this cluster has client keys that the other one lacks.
    #[serde(default)]
    pub is_partial: bool,
    /// The local revision at which this position was written, or 0 if it never was.
    #[serde(skip)]
    pub written_at: i64,
    /// The position's stored form, or empty if it was never stored.
    #[serde(skip)]
    pub stored: Bytes,
}

impl<'a> Cluster<'a> {
    /// Creates a handle for a cluster whose ID is known.
    pub fn new(context: &'a Context, client: &'a Client, id: u64) -> Cluster<'a> {
        Cluster { context, client, id: format!("{id:x}"), is_away: Cell::new(false) }
    }

    /// Returns the cluster's name for messages.
    pub fn name(&self) -> String {
        self.client.endpoints().join(",")
    }

    /// Sends a request once.
    pub async fn try_call<R: Rpc>(&self, request: R) -> Result<R::Response, RpcError> {
        let response = self.client.call(request, CALL_TIMEOUT).await;
        match &response {
            Err(error) if is_temporary(error) => self.note_failure(error),
            _ => self.note_answer(),
        }
        response
    }

    /// Retries a request until it gets a response. The request must be idempotent.
    pub async fn call<R: Rpc>(&self, request: R) -> Result<R::Response, RpcError> {
        loop {
            match self.try_call(request.clone()).await {
                Err(error) if is_temporary(&error) => sleep(RETRY_DELAY).await,
                response => return response,
            }
        }
    }

    /// Reports once that the cluster is unresponsive, and switches to the next endpoint.
    pub fn note_failure(&self, error: &RpcError) {
        let endpoint = self.client.current_endpoint().to_owned();
        if !self.is_away.replace(true) {
            self.context.note(format_args!("lost {endpoint}: {error}; trying again"));
        }
        self.client.leave(&endpoint);
    }

    fn note_answer(&self) {
        if self.is_away.replace(false) {
            self.context.note(format_args!("{} answers again", self.client.current_endpoint()));
        }
    }

    /// Returns the stored position and the current revision.
    pub async fn position(&self) -> Result<(Option<Position>, i64), RpcError> {
        let request = RangeRequest { key: POSITION_KEY, ..RangeRequest::default() };
        let response = self.call(request).await?;
        let position = response.kvs.first().map(Position::parse);
        Ok((position, response.header.unwrap_or_default().revision))
    }

    /// Returns the current revision.
    pub async fn revision(&self) -> Result<i64, RpcError> {
        Ok(self.position().await?.1)
    }

    /// Opens a watch on all keys.
    pub async fn watch(
        &self,
        start_revision: i64,
        prev_kv: bool,
    ) -> Result<Streaming<WatchResponse>, RpcError> {
        let create = WatchCreateRequest {
            key: FIRST_KEY,
            range_end: NO_END,
            start_revision,
            prev_kv,
            fragment: true,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // Keep the request stream open: closing it would end the watch.
        let requests = futures_util::StreamExt::chain(
            futures_util::stream::iter([request]),
            futures_util::stream::pending(),
        );
        let opening = self.client.stream(requests);
        let opened = tokio::time::timeout(CALL_TIMEOUT, opening).await;
        let opened = opened.unwrap_or_else(|_| {
            let endpoint = self.client.current_endpoint().to_owned();
            let attempts = vec![(endpoint, "no response".to_owned())];
            Err(RpcError::Timeout { attempts, after: CALL_TIMEOUT })
        });
        match &opened {
            Err(error) if is_temporary(error) => self.note_failure(error),
            _ => self.note_answer(),
        }
        opened
    }

    /// Blocks or unblocks all client writes. Reads, watches and lease renewals continue.
    pub async fn set_read_only(&self, is_read_only: bool) -> Result<(), RpcError> {
        let action = if is_read_only { AlarmAction::Activate } else { AlarmAction::Deactivate };
        let request = AlarmRequest {
            action: action.into(),
            member_id: SWITCH_ALARM_MEMBER,
            alarm: AlarmType::Corrupt.into(),
        };
        self.call(request).await.map(drop)
    }

    /// Whether clients can write. etcd versions before 3.3 ignore [`Cluster::set_read_only`].
    pub async fn accepts_writes(&self) -> Result<bool, RpcError> {
        self.delete(ABSENT_KEY).await
    }

    /// Removes the keys stored by migrations. Returns `false` if the cluster rejects this.
    pub async fn remove_own_keys(&self) -> Result<bool, RpcError> {
        for key in [POSITION_KEY, MERGED_KEY] {
            let request = RangeRequest { key: key.clone(), ..RangeRequest::default() };
            if !self.call(request).await?.kvs.is_empty() && !self.delete(key).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Deletes a key. Returns `false` if the cluster rejects writes.
    async fn delete(&self, key: Bytes) -> Result<bool, RpcError> {
        match self.call(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }).await {
            Ok(_) => Ok(true),
            Err(error) if is_rejected_as_read_only(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the cluster rejects writes, and why.
    pub async fn writes(&self) -> Result<WriteAccess, RpcError> {
        let alarms = self.call(AlarmRequest::default()).await?.alarms;
        let corrupt = alarms.iter().filter(|alarm| alarm.alarm() == AlarmType::Corrupt);
        let members: Vec<u64> = corrupt.map(|alarm| alarm.member_id).collect();
        Ok(match members[..] {
            [] => WriteAccess::Accepted,
            [SWITCH_ALARM_MEMBER] => WriteAccess::Stopped,
            _ => WriteAccess::Corrupt,
        })
    }
}

impl Position {
    /// Reads the position from its key.
    pub fn parse(key_value: &KeyValue) -> Position {
        let position = serde_json::from_slice(&key_value.value).unwrap_or_default();
        let (written_at, stored) = (key_value.mod_revision, key_value.value.clone());
        Position { written_at, stored, ..position }
    }

    /// Returns the last local revision up to which all changes are known. Client writes came after
    /// it.
    pub fn last_known_revision(&self) -> i64 {
        if self.written_at == self.expected_at { self.written_at } else { self.expected_at - 1 }
    }

    /// Returns a transaction that applies changes and stores this position, conditional on `before`
    /// being the stored position. This ensures that changes are neither duplicated nor skipped,
    /// even if an earlier request arrives late.
    pub fn transaction(&mut self, before: &Position, mut operations: Vec<RequestOp>) -> TxnRequest {
        self.stored = serde_json::to_vec(self).expect("a position is plain text").into();
        let value = self.stored.clone();
        let put = PutRequest { key: POSITION_KEY, value, ..PutRequest::default() };
        operations.push(RequestOp { request: Some(Request::RequestPut(put)) });
        before.guard(operations)
    }

    /// Returns a transaction that is conditional on this position being the stored one.
    pub fn guard(&self, success: Vec<RequestOp>) -> TxnRequest {
        let compare = |target: CompareTarget, target_union| Compare {
            key: POSITION_KEY,
            target: target.into(),
            result: CompareResult::Equal.into(),
            target_union: Some(target_union),
            ..Compare::default()
        };
        let mut conditions =
            vec![compare(CompareTarget::Mod, TargetUnion::ModRevision(self.written_at))];
        if self.written_at != 0 {
            let stored = TargetUnion::Value(self.stored.clone());
            conditions.push(compare(CompareTarget::Value, stored));
        }
        TxnRequest { compare: conditions, success, failure: Vec::new() }
    }
}

/// Whether a key belongs to the migration itself.
pub fn is_own_key(key: &[u8]) -> bool {
    key == POSITION_KEY || key == MERGED_KEY
}

/// Returns the revision of a transaction.
pub fn revision_of(response: &TxnResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}

/// Whether the same request may succeed later or on another member.
pub fn is_temporary(error: &RpcError) -> bool {
    match error {
        RpcError::Rejected { code, .. } => {
            matches!(code, Code::Unavailable | Code::Cancelled)
                || error.is(ServerErrorKind::TooManyRequests)
        }
        RpcError::Interrupted { .. } | RpcError::Unreachable { .. } | RpcError::Timeout { .. } => {
            true
        }
        RpcError::Login { .. } | RpcError::Settings(_) => false,
    }
}

/// Whether the error is due to a compacted revision.
pub fn is_compacted(error: &RpcError) -> bool {
    error.is(ServerErrorKind::Compacted)
}

/// Whether a cluster rejected a write because of [`Cluster::set_read_only`].
pub fn is_rejected_as_read_only(error: &RpcError) -> bool {
    error.is(ServerErrorKind::Corrupt)
}
