//! One of the two clusters in a migration. Requests are retried until it responds, because either
//! cluster may be temporarily unavailable.

use std::{
    cell::{Cell, OnceCell},
    time::Duration,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tonic::Code;

use crate::{
    context::Context,
    rpc::{
        RpcError,
        api::{
            Rpc,
            etcdserverpb::{
                AlarmMember, AlarmRequest, AlarmType, Compare, DeleteRangeRequest, PutRequest,
                RangeRequest, RequestOp, TxnRequest, TxnResponse,
                alarm_request::AlarmAction,
                compare::{CompareResult, CompareTarget, TargetUnion},
                request_op::Request,
            },
            mvccpb::KeyValue,
        },
        client::{Client, Credentials},
        server_error::ServerErrorKind,
    },
    settings::GlobalArgs,
};

/// The target key that records the source revision up to which all changes have been applied. Every
/// transaction writes it.
pub const POSITION_KEY: Bytes = Bytes::from_static(b"callboard/migration");
/// A key that marks a revision without a position as the migration's own: merged client changes at
/// the source, and copied keys and empty writes at the target.
pub const MERGED_KEY: Bytes = Bytes::from_static(b"callboard/migration/merged");
/// A key that never exists, so deleting it is a no-op.
const ABSENT_KEY: Bytes = Bytes::from_static(b"callboard/migration/absent");
/// The lowest possible key.
pub const FIRST_KEY: Bytes = Bytes::from_static(&[0]);

/// How long to wait for a response.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The delay before retrying a request.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// No member has this ID. This distinguishes the write-blocking alarm from members' own alarms, and
/// members keep serving watches.
const SWITCH_ALARM_MEMBER: u64 = 0x63_616c_6c62_6f61;

/// A cluster.
pub struct Cluster<'a> {
    context: &'a Context,
    settings: &'a GlobalArgs,
    first_client: &'a Client,
    /// The client with the credentials of [`Cluster::call_and_log_in`].
    next_client: OnceCell<Client>,
    uses_next_client: Cell<bool>,
    /// The cluster ID in hexadecimal.
    pub id: String,
    /// Whether the cluster runs Callboard rather than etcd.
    pub is_callboard: bool,
    /// Whether [`Cluster::set_read_only`] has an effect, which requires etcd 3.3 or later.
    pub is_blockable: bool,
    /// Whether this process has blocked writes for a switchover that is not complete.
    pub must_unblock: Cell<bool>,
    /// Whether the user has been told that the cluster is unresponsive.
    is_unresponsive: Cell<bool>,
}

/// Whether a cluster accepts writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteAccess {
    /// Writes are accepted.
    Accepted,
    /// Writes are blocked by [`Cluster::set_read_only`].
    Blocked,
    /// The storage quota is exceeded.
    Full,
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
    /// Whether the same changes have different revisions in the two clusters.
    #[serde(default)]
    pub is_renumbered: bool,
    /// The local revision at which this position was written, or 0 if it never was.
    #[serde(skip)]
    pub written_at: i64,
    /// The position's stored form, or empty if it was never stored.
    #[serde(skip)]
    pub stored: Bytes,
}

impl<'a> Cluster<'a> {
    /// Creates a handle without connecting. `settings` are those of `client`.
    pub fn new(context: &'a Context, client: &'a Client, settings: &'a GlobalArgs) -> Cluster<'a> {
        Cluster {
            context,
            settings,
            first_client: client,
            next_client: OnceCell::new(),
            uses_next_client: Cell::new(false),
            id: String::new(),
            is_callboard: false,
            is_blockable: true,
            must_unblock: Cell::new(false),
            is_unresponsive: Cell::new(false),
        }
    }

    /// Returns the connection settings.
    pub fn settings(&self) -> &GlobalArgs {
        self.settings
    }

    /// Returns the client.
    pub fn client(&self) -> &Client {
        self.next_client.get().filter(|_| self.uses_next_client.get()).unwrap_or(self.first_client)
    }

    /// Returns the cluster's name for messages.
    pub fn name(&self) -> String {
        self.first_client.endpoints().join(",")
    }

    /// Sends a request after which only `credentials` are accepted, and uses them from then on.
    pub async fn call_and_log_in<R: Rpc>(
        &self,
        request: R,
        credentials: Credentials,
    ) -> Result<(), RpcError> {
        let endpoints = self.first_client.endpoints().to_vec();
        _ = self.next_client.set(Client::new(self.settings, endpoints, Some(credentials))?);
        self.call(request).await?;
        self.uses_next_client.set(true);
        Ok(())
    }

    /// Sends a request once.
    pub async fn try_call<R: Rpc>(&self, request: R) -> Result<R::Response, RpcError> {
        let mut response = self.client().call(request.clone(), CALL_TIMEOUT).await;
        // The request of `call_and_log_in` may have been applied before its response arrives.
        let is_logged_out = |error: &RpcError| {
            matches!(error, RpcError::Login { .. }) || error.is(ServerErrorKind::NoUser)
        };
        if self.next_client.get().is_some() && response.as_ref().is_err_and(is_logged_out) {
            self.uses_next_client.set(true);
            response = self.client().call(request, CALL_TIMEOUT).await;
        }
        self.note_outcome(&response);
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
        let endpoint = self.client().current_endpoint().to_owned();
        if !self.is_unresponsive.replace(true) {
            self.context.note(format_args!("request to {endpoint} failed: {error}; retrying"));
        }
        self.client().leave(&endpoint);
    }

    /// Reports when the cluster stops or resumes responding.
    pub fn note_outcome<T>(&self, outcome: &Result<T, RpcError>) {
        match outcome {
            Err(error) if is_temporary(error) => self.note_failure(error),
            _ if self.is_unresponsive.replace(false) => {
                let endpoint = self.client().current_endpoint();
                self.context.note(format_args!("{endpoint} is responding again"));
            }
            _ => {}
        }
    }

    /// Returns the error for a request that got no response within `after`.
    pub fn timed_out(&self, after: Duration) -> RpcError {
        let endpoint = self.client().current_endpoint().to_owned();
        RpcError::Timeout { attempts: vec![(endpoint, "no response".to_owned())], after }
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
        Ok(WriteAccess::of(&self.call(AlarmRequest::default()).await?.alarms))
    }

    /// Clears the write block of an earlier switchover. Returns whether there was one.
    pub async fn unblock(&self) -> Result<bool, RpcError> {
        if self.writes().await? != WriteAccess::Blocked {
            return Ok(false);
        }
        self.set_read_only(false).await?;
        self.context.note(format_args!("{} accepts writes again", self.name()));
        Ok(true)
    }
}

impl WriteAccess {
    /// Returns the effect of a cluster's alarms.
    pub fn of(alarms: &[AlarmMember]) -> WriteAccess {
        let corrupt = alarms.iter().filter(|alarm| alarm.alarm() == AlarmType::Corrupt);
        let members: Vec<u64> = corrupt.map(|alarm| alarm.member_id).collect();
        match members[..] {
            [] if alarms.iter().any(|alarm| alarm.alarm() == AlarmType::Nospace) => {
                WriteAccess::Full
            }
            [] => WriteAccess::Accepted,
            [SWITCH_ALARM_MEMBER] => WriteAccess::Blocked,
            _ => WriteAccess::Corrupt,
        }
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
        self.stored = serde_json::to_vec(self).expect("a position is plain data").into();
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
        RpcError::Login { .. } | RpcError::InvalidConfig(_) => false,
    }
}

/// Whether a request failed because one of its leases does not exist on the server.
pub fn is_lease_missing(error: &RpcError) -> bool {
    error.is(ServerErrorKind::LeaseNotFound)
}

/// Whether the error is due to a compacted revision.
pub fn is_compacted(error: &RpcError) -> bool {
    error.is(ServerErrorKind::Compacted)
}

/// Whether a cluster rejected a write because of [`Cluster::set_read_only`].
pub fn is_rejected_as_read_only(error: &RpcError) -> bool {
    error.is(ServerErrorKind::Corrupt)
}
