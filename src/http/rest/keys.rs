//! Single-key reads and writes. The body is the value, and the entity tag is the mod revision.

use actix_http::{
    StatusCode,
    header::{self, HeaderName, HeaderValue},
};
use bytes::Bytes;

use super::{RestError, RestRequest};
use crate::{
    command::{KeyRange, V3Compare, V3DeleteRange, V3Op, V3Put, V3Range, V3RequestOp, V3Txn},
    http::{
        json, long_poll,
        response::{self, ApiResponse},
        v3::error::RpcError,
    },
    service::keys::FoundKey,
    storage::{
        mvcc::record::KeyRecord,
        v3::{OpOutcome, V3Outcome},
    },
    types::{LeaseId, Revision},
};

const CREATE_REVISION: HeaderName = HeaderName::from_static("callboard-create-revision");
const VERSION: HeaderName = HeaderName::from_static("callboard-version");
/// The header with a key's lease ID.
pub(super) const LEASE: HeaderName = HeaderName::from_static("callboard-lease");
/// The header with a key's remaining TTL in seconds.
pub(super) const TTL: HeaderName = HeaderName::from_static("callboard-ttl");

/// The least that the encoding of a conditional v3 put adds to its keys and its value.
const TXN_FRAMING_BYTES: usize = 20;

/// The result of a write of one key.
pub(super) struct Written {
    /// False if a condition has failed.
    pub succeeded: bool,
    /// The revision of the store afterwards.
    pub revision: Revision,
    /// The key before the write, if it existed and was requested.
    pub previous: Option<KeyRecord>,
}

impl Written {
    pub(super) fn previous_revision(&self) -> Option<i64> {
        self.previous.as_ref().map(mod_revision)
    }
}

impl RestRequest {
    pub(super) async fn get(&self) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&["prefix", "rev", "serializable", "max_stale", "wait", "ttl"])?;
        self.params.shows_ttl()?;
        let found = match self.params.rev {
            0 => self.read_key(self.params.serializable).await?,
            revision => Box::pin(self.read_past_key(revision)).await?,
        };
        if found.record.is_none() && self.key.ends_with(b"/") && self.conditions.is_empty() {
            const TEXT: &str =
                "there is no such key\nto list the keys in this folder, add ?prefix\n";
            let mut response = response::error_text(StatusCode::NOT_FOUND, TEXT);
            set_revision(&mut response, found.revision);
            return Ok(response);
        }
        self.key_response(found).await
    }

    pub(super) async fn read_key(&self, serializable: bool) -> Result<FoundKey, RpcError> {
        Ok(self.api.read_key(&self.caller, &self.keys, serializable).await?)
    }

    /// Reads the key at an earlier revision, which can take as long as a list.
    async fn read_past_key(&self, revision: i64) -> Result<FoundKey, RpcError> {
        let query =
            V3Range { keys: KeyRange::one(self.key.clone()), revision, ..V3Range::default() };
        let mut range = self.read_range(query, self.params.serializable).await?;
        Ok(FoundKey { revision: range.revision, record: range.keys.pop() })
    }

    /// Builds the response to a read of the key.
    pub(super) async fn key_response(&self, found: FoundKey) -> Result<ApiResponse, RestError> {
        let tag = found.record.as_ref().map(mod_revision);
        if !self.conditions.matches(tag) {
            return Ok(precondition_failed(found.revision, tag));
        }
        let Some(record) = found.record else { return Ok(not_found(found.revision)) };
        let mut response = if self.conditions.is_not_modified(mod_revision(&record)) {
            response::empty(StatusCode::NOT_MODIFIED)
        } else {
            let (budget, connection) = (&self.api.budgets.read_responses, self.api.connection());
            budget.wait_for_room(connection, record.value().len()).await;
            let value = budget.track_shared(connection, Bytes::from_owner(Value(record.clone())));
            response::whole(StatusCode::OK, "application/octet-stream", value)
        };
        set_key_headers(&mut response, &record);
        if self.params.shows_ttl()? {
            let ttls = Box::pin(self.remaining_ttls([record.lease.0].into_iter())).await?;
            if let Some(&ttl) = ttls.values().next() {
                response::set_number(&mut response, &TTL, ttl);
            }
        }
        set_revision(&mut response, found.revision);
        Ok(response)
    }

    /// Sets the value. The status is 201 if the key did not exist.
    pub(super) async fn put(&self, value: Bytes) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&["lease", "ttl"])?;
        if let Some(ttl) = self.params.ttl_seconds()? {
            return Box::pin(self.put_with_ttl(value, ttl)).await;
        }
        let (key, lease) = (self.key.clone(), LeaseId(self.params.lease));
        let old_lease = self.own_lease(&key);
        let mut put = V3Put { key, value, lease, prev_kv: true, ..V3Put::default() };
        // A v2 TTL is shown as a lease, which the key can keep but which cannot be attached.
        if lease.0 != 0 && self.has_v2_lease(lease) {
            (put.lease, put.ignore_lease) = (LeaseId(0), true);
        }
        let mut hex_lease = self.params.hex_lease;
        let written = loop {
            match self.put_if(put.clone(), None).await {
                Err(RpcError::LeaseNotFound) if let Some(lease) = hex_lease.take() => {
                    put.lease = LeaseId(lease);
                }
                // A client with write-only access to the key must not learn whether it existed.
                Err(RpcError::PermissionDenied | RpcError::Denied(_))
                    if put.prev_kv && self.conditions.is_empty() =>
                {
                    put.prev_kv = false;
                }
                result => break result?,
            }
        };
        self.revoke_if_unused(old_lease).await;
        if !written.succeeded {
            return Ok(precondition_failed(written.revision, written.previous_revision()));
        }
        let is_created = put.prev_kv && written.previous.is_none();
        let status = if is_created { StatusCode::CREATED } else { StatusCode::OK };
        Ok(write_response(status, written.revision))
    }

    /// Whether `id` is the lease of the key's v2 TTL.
    fn has_v2_lease(&self, id: LeaseId) -> bool {
        let state = self.api.published.state.load();
        let lease = state.key(&self.key).and_then(|record| state.lease(record.lease));
        lease.is_some_and(|lease| lease.id == id && !lease.is_v3())
    }

    /// Writes the key if it meets the conditions and `guard`.
    pub(super) async fn put_if(
        &self,
        put: V3Put,
        guard: Option<V3Compare>,
    ) -> Result<Written, RpcError> {
        // A v3 transaction must be able to write the value back, and names the key three times.
        if 3 * put.key.len() + put.value.len() + TXN_FRAMING_BYTES
            > self.api.settings.max_request_bytes
        {
            return Err(RpcError::RequestTooLarge);
        }
        if guard.is_some() || !self.conditions.is_empty() {
            return Box::pin(self.write_if(V3RequestOp::Put(put), guard)).await;
        }
        // It reads and writes the key atomically, so it counts as a transaction.
        self.api.monitoring.metrics.mvcc_txns.inc_by(put.prev_kv.into());
        let (revision, outcome) = self.propose(V3Op::Put(put)).await?;
        let V3Outcome::Put(previous) = outcome else { unreachable!("the outcome of a put") };
        Ok(Written { succeeded: true, revision, previous })
    }

    /// Deletes the key. The status is 204, or 404 if it did not exist.
    pub(super) async fn delete(&self) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&["prefix"])?;
        if self.key.len() > self.api.settings.max_request_bytes {
            return Err(RpcError::RequestTooLarge.into());
        }
        let old_lease = self.own_lease(&self.key);
        let keys = KeyRange::one(self.key.clone());
        let response = if self.conditions.is_empty() {
            let delete = V3DeleteRange { keys, prev_kv: false };
            let (revision, outcome) = self.propose(V3Op::DeleteRange(delete)).await?;
            delete_response(revision, matches!(outcome, V3Outcome::DeleteRange(1.., _)))
        } else {
            let delete = V3RequestOp::DeleteRange(V3DeleteRange { keys, prev_kv: true });
            match self.write_if(delete, None).await? {
                Written { succeeded: true, revision, previous } => {
                    delete_response(revision, previous.is_some())
                }
                failed => precondition_failed(failed.revision, failed.previous_revision()),
            }
        };
        self.revoke_if_unused(old_lease).await;
        Ok(response)
    }

    pub(super) async fn propose(&self, op: V3Op) -> Result<(Revision, V3Outcome), RpcError> {
        Ok(self.api.write(&self.caller, self.api.connection(), op).await?)
    }

    /// Proposes a transaction that runs `op` if the key meets the conditions and `guard`, and
    /// otherwise reads the key.
    async fn write_if(
        &self,
        op: V3RequestOp,
        guard: Option<V3Compare>,
    ) -> Result<Written, RpcError> {
        let keys = KeyRange::one(self.key.clone());
        let read = V3RequestOp::Range(V3Range { keys, keys_only: true, ..V3Range::default() });
        let mut expected = self.conditions.newest_match();
        loop {
            let mut compare = self.conditions.compares(&self.key, expected);
            compare.extend(guard.clone());
            if compare.len() * self.key.len() > self.api.settings.max_request_bytes {
                return Err(RpcError::RequestTooLarge);
            }
            self.api.monitoring.metrics.mvcc_txns.inc();
            let txn = V3Txn { compare, success: vec![op.clone()], failure: vec![read.clone()] };
            let (revision, outcome) = self.propose(V3Op::Txn(txn)).await?;
            let V3Outcome::Txn(mut txn) = outcome else {
                unreachable!("the outcome of a transaction")
            };
            let previous = match txn.responses.pop() {
                Some(OpOutcome::Put(_, previous)) => previous,
                Some(OpOutcome::DeleteRange(_, _, mut previous)) => previous.pop(),
                Some(OpOutcome::Range(mut range)) => range.keys.pop(),
                Some(OpOutcome::Txn(_)) | None => None,
            };
            let written = Written { succeeded: txn.succeeded, revision, previous };
            match written.previous_revision().filter(|_| !written.succeeded) {
                // `If-Match` also lists this revision, so retry with it. The loop terminates
                // because later revisions of the key are newer than all of the tags.
                Some(current)
                    if self.conditions.has_revision(current) && expected != Some(current) =>
                {
                    expected = Some(current);
                }
                _ => return Ok(written),
            }
        }
    }
}

/// Lends the value of a stored key to a response.
struct Value(KeyRecord);

impl AsRef<[u8]> for Value {
    fn as_ref(&self) -> &[u8] {
        self.0.value()
    }
}

/// Returns the revision that is a key's tag.
pub(super) fn mod_revision(record: &KeyRecord) -> i64 {
    record.mod_revision.0 as i64
}

/// Builds the response to a write, whose revision is the key's new tag.
pub(super) fn write_response(status: StatusCode, revision: Revision) -> ApiResponse {
    let mut response = response::empty(status);
    set_etag(&mut response, revision);
    set_revision(&mut response, revision);
    response
}

fn delete_response(revision: Revision, has_existed: bool) -> ApiResponse {
    if !has_existed {
        return not_found(revision);
    }
    let mut response = response::empty(StatusCode::NO_CONTENT);
    set_revision(&mut response, revision);
    response
}

/// Builds the response for a key that does not exist.
pub(super) fn not_found(revision: Revision) -> ApiResponse {
    let mut response = response::error_text(StatusCode::NOT_FOUND, &b"there is no such key\n"[..]);
    set_revision(&mut response, revision);
    response
}

/// Returns status 412, with the key's current tag if it exists.
pub(super) fn precondition_failed(revision: Revision, tag: Option<i64>) -> ApiResponse {
    let text = match tag {
        Some(tag) => format!("the key is there, last changed at revision {tag}\n"),
        None => "there is no such key\n".to_owned(),
    };
    let mut response = response::error_text(StatusCode::PRECONDITION_FAILED, text);
    if let Some(tag) = tag {
        set_etag(&mut response, tag);
    }
    set_revision(&mut response, revision);
    response
}

/// Sets the headers that describe a key.
fn set_key_headers(response: &mut ApiResponse, key: &KeyRecord) {
    // The three values share one allocation.
    let mut text = Vec::with_capacity(64);
    text.push(b'"');
    json::push_u64(&mut text, key.mod_revision.0);
    text.push(b'"');
    let tag_end = text.len();
    json::push_u64(&mut text, key.create_revision.0);
    let created_end = text.len();
    json::push_u64(&mut text, key.version);
    let mut text = Bytes::from(text);
    let (version, created) = (text.split_off(created_end), text.split_off(tag_end));
    for (name, value) in [(header::ETAG, text), (CREATE_REVISION, created), (VERSION, version)] {
        response::set_header(response, &name, value);
    }
    if key.lease.0 != 0 {
        response.headers_mut().insert(LEASE, key.lease.0.into());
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
pub(super) fn set_revision(response: &mut ApiResponse, revision: Revision) {
    long_poll::set_revision(response, revision.0);
}
