//! Single-key reads and writes. The body is the value, and the entity tag is the mod revision.

use actix_http::{
    StatusCode,
    header::{self, HeaderName, HeaderValue},
};
use bytes::Bytes;

use super::{RestError, RestRequest};
use crate::http::{
    long_poll::REVISION,
    response::{self, ApiResponse},
    v3::{
        error::RpcError,
        pb::{
            Fields, KeyValue,
            etcdserverpb::{
                Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
                ResponseHeader, ResponseOp, TxnRequest, TxnResponse, request_op::Request,
                response_op::Response,
            },
        },
    },
};

const CREATE_REVISION: HeaderName = HeaderName::from_static("callboard-create-revision");
const VERSION: HeaderName = HeaderName::from_static("callboard-version");
/// The header with a key's lease ID.
pub(super) const LEASE: HeaderName = HeaderName::from_static("callboard-lease");
/// The header with a key's remaining TTL in seconds.
pub(super) const TTL: HeaderName = HeaderName::from_static("callboard-ttl");

impl RestRequest {
    pub(super) async fn get(self) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&["prefix", "rev", "serializable", "max_stale", "wait", "ttl"])?;
        self.params.shows_ttl()?;
        let range = self.read_key(self.params.serializable).await?;
        self.key_response(&range).await
    }

    /// Reads the key, at the revision in the `rev` parameter if there is one.
    pub(super) async fn read_key(&self, serializable: bool) -> Result<RangeResponse, RpcError> {
        let request = RangeRequest {
            key: Bytes::copy_from_slice(&self.key),
            revision: self.params.rev,
            serializable,
            ..RangeRequest::default()
        };
        Ok(self.rpcs.range(&self.caller, request).await?.message)
    }

    /// Builds the response to a read of the key.
    pub(super) async fn key_response(
        &self,
        range: &RangeResponse,
    ) -> Result<ApiResponse, RestError> {
        let current = range.kvs.first().map(KeyValue::fields);
        let revision = current.as_ref().map(|current| current.mod_revision);
        if !self.conditions.matches(revision) {
            return Ok(precondition_failed(range.header.as_ref(), revision));
        }
        let Some(current) = current else { return Ok(not_found(range.header.as_ref())) };
        let mut response = if self.conditions.is_not_modified(current.mod_revision) {
            response::empty(StatusCode::NOT_MODIFIED)
        } else {
            self.api
                .budgets
                .read_responses
                .wait_for_room(self.api.connection(), current.value.len())
                .await;
            let value = self
                .api
                .budgets
                .read_responses
                .track_shared(self.api.connection(), current.value.to_vec().into());
            response::whole(StatusCode::OK, "application/octet-stream", value)
        };
        set_key_headers(&mut response, &current);
        if let Some(&ttl) = self.remaining_ttls([current.lease].into_iter()).await?.values().next()
        {
            response::set_number(&mut response, &TTL, ttl);
        }
        set_revision_header(&mut response, range.header.as_ref());
        Ok(response)
    }

    /// Sets the value. The status is 201 if the key did not exist.
    pub(super) async fn put(mut self, value: Bytes) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&["lease", "ttl"])?;
        if let Some(ttl) = self.params.ttl_seconds()? {
            return Box::pin(self.put_with_ttl(value, ttl)).await;
        }
        let key = Bytes::from(std::mem::take(&mut self.key));
        let old_lease = self.own_lease(&key);
        let mut put = PutRequest { key, value, lease: self.params.lease, ..PutRequest::default() };
        // A v2 TTL is shown as a lease, which the key can keep but which cannot be attached.
        if put.lease != 0 && self.has_v2_lease(&put.key, put.lease) {
            (put.lease, put.ignore_lease) = (0, true);
        }
        let response = match (self.put_if(put.clone()).await, self.params.hex_lease) {
            (Err(RpcError::LeaseNotFound), Some(lease)) => {
                self.put_if(PutRequest { lease, ..put }).await?
            }
            (result, _) => result?,
        };
        self.revoke_if_unused(old_lease).await;
        Ok(response)
    }

    /// Whether `id` is the lease of the key's v2 TTL.
    fn has_v2_lease(&self, key: &[u8], id: i64) -> bool {
        let state = self.api.published.state.load();
        let lease = state.key(key).and_then(|record| state.lease(record.lease));
        lease.is_some_and(|lease| lease.id.0 == id && !lease.is_v3())
    }

    /// Writes the key if it meets the conditions.
    async fn put_if(&self, put: PutRequest) -> Result<ApiResponse, RpcError> {
        let existing =
            RangeRequest { key: put.key.clone(), count_only: true, ..RangeRequest::default() };
        let ops = vec![op(Request::RequestRange(existing)), op(Request::RequestPut(put.clone()))];
        let txn = match self.write_if(&put.key, None, ops).await {
            Err(RpcError::PermissionDenied | RpcError::Denied(_)) if self.conditions.is_empty() => {
                // A client with write-only access to the key must not learn whether it existed.
                let put = self.rpcs.put(&self.caller, put).await?;
                return Ok(write_response(StatusCode::OK, put.header.as_ref()));
            }
            result => result?,
        };
        if !txn.succeeded {
            return Ok(precondition_failed(txn.header.as_ref(), current_revision(&txn)));
        }
        let existed = matches!(
            txn.responses.first(),
            Some(ResponseOp { response: Some(Response::ResponseRange(range)) }) if range.count > 0
        );
        let status = if existed { StatusCode::OK } else { StatusCode::CREATED };
        Ok(write_response(status, txn.header.as_ref()))
    }

    /// Deletes the key. The status is 204, or 404 if it did not exist.
    pub(super) async fn delete(mut self) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&["prefix"])?;
        let key = Bytes::from(std::mem::take(&mut self.key));
        let old_lease = self.own_lease(&key);
        let response = self.delete_if(key).await?;
        self.revoke_if_unused(old_lease).await;
        Ok(response)
    }

    /// Deletes the key if it meets the conditions.
    async fn delete_if(&self, key: Bytes) -> Result<ApiResponse, RpcError> {
        let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
        if self.conditions.is_empty() {
            let deleted = self.rpcs.delete_range(&self.caller, delete).await?;
            return Ok(delete_response(deleted.header.as_ref(), deleted.deleted));
        }
        let txn = self.write_if(&key, None, vec![op(Request::RequestDeleteRange(delete))]).await?;
        if !txn.succeeded {
            return Ok(precondition_failed(txn.header.as_ref(), current_revision(&txn)));
        }
        let deleted = match txn.responses.first().and_then(|op| op.response.as_ref()) {
            Some(Response::ResponseDeleteRange(response)) => response.deleted,
            _ => 0,
        };
        Ok(delete_response(txn.header.as_ref(), deleted))
    }

    /// Proposes a transaction that runs the `success` operations if the key meets the conditions
    /// and `guard`. Otherwise the response has `succeeded` unset and contains the key without its
    /// value.
    pub(super) async fn write_if(
        &self,
        key: &Bytes,
        guard: Option<Compare>,
        success: Vec<RequestOp>,
    ) -> Result<TxnResponse, RpcError> {
        let mut expected = self.conditions.newest_match();
        loop {
            let mut compare = self.conditions.compares(key, expected);
            compare.extend(guard.clone());
            let txn = TxnRequest {
                compare,
                failure: vec![op(Request::RequestRange(keys_only(key)))],
                success: success.clone(),
            };
            let txn = self.rpcs.txn(&self.caller, txn).await?.message;
            let current = if txn.succeeded { None } else { current_revision(&txn) };
            match current {
                // `If-Match` also lists this revision, so retry with it. The loop terminates
                // because later revisions of the key are newer than all of the tags.
                Some(current)
                    if self.conditions.has_revision(current) && expected != Some(current) =>
                {
                    expected = Some(current);
                }
                _ => return Ok(txn),
            }
        }
    }
}

/// Wraps a request as an operation of a transaction.
pub(super) fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Reads the key without its value, to return its tag if a condition fails.
pub(super) fn keys_only(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), keys_only: true, ..RangeRequest::default() }
}

fn current_revision(txn: &TxnResponse) -> Option<i64> {
    previous_key(txn).map(|key| key.mod_revision)
}

/// Returns the key that the first operation of a transaction has read.
pub(super) fn previous_key(txn: &TxnResponse) -> Option<Fields<'_>> {
    match txn.responses.first()?.response.as_ref()? {
        Response::ResponseRange(range) => Some(range.kvs.first()?.fields()),
        _ => None,
    }
}

/// Builds the response to a write, whose revision is the key's new tag.
pub(super) fn write_response(status: StatusCode, header: Option<&ResponseHeader>) -> ApiResponse {
    let mut response = response::empty(status);
    set_etag(&mut response, header.map_or(0, |header| header.revision));
    set_revision_header(&mut response, header);
    response
}

fn delete_response(header: Option<&ResponseHeader>, deleted: i64) -> ApiResponse {
    if deleted == 0 {
        return not_found(header);
    }
    let mut response = response::empty(StatusCode::NO_CONTENT);
    set_revision_header(&mut response, header);
    response
}

/// Builds the response for a key that does not exist.
pub(super) fn not_found(header: Option<&ResponseHeader>) -> ApiResponse {
    let mut response = response::error_text(StatusCode::NOT_FOUND, &b"there is no such key\n"[..]);
    set_revision_header(&mut response, header);
    response
}

/// Returns status 412, with the key's current tag if it exists.
pub(super) fn precondition_failed(
    header: Option<&ResponseHeader>,
    revision: Option<i64>,
) -> ApiResponse {
    let text = match revision {
        Some(revision) => format!("the key is there, last changed at revision {revision}\n"),
        None => "there is no such key\n".to_owned(),
    };
    let mut response = response::error_text(StatusCode::PRECONDITION_FAILED, text);
    if let Some(revision) = revision {
        set_etag(&mut response, revision);
    }
    set_revision_header(&mut response, header);
    response
}

/// Sets the headers that describe a key.
fn set_key_headers(response: &mut ApiResponse, key: &Fields<'_>) {
    set_etag(response, key.mod_revision);
    response::set_number(response, &CREATE_REVISION, key.create_revision as u64);
    response::set_number(response, &VERSION, key.version as u64);
    if key.lease != 0 {
        response::set_header(response, &LEASE, key.lease.to_string().into_bytes());
    }
    // Browsers must not guess the type of a value.
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
}

/// Sets the entity tag for a mod revision.
pub(super) fn set_etag(response: &mut ApiResponse, tag: impl std::fmt::Display) {
    response::set_header(response, &header::ETAG, format!("\"{tag}\"").into_bytes());
}

/// Sets the header with the store's revision at the time of the response.
pub(super) fn set_revision_header(response: &mut ApiResponse, header: Option<&ResponseHeader>) {
    if let Some(header) = header {
        response::set_number(response, &REVISION, header.revision as u64);
    }
}
