//! Writes a key with a TTL, as `PUT /kv/KEY?ttl=` does, but through etcd's v3 API.
//!
//! The key gets a dedicated lease. Repeating the write with the same value and TTL is a heartbeat:
//! it renews the lease, and creates no revision or event.

use std::{
    future::pending,
    hash::{BuildHasher as _, RandomState},
    time::Duration,
};

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{
        RpcError,
        api::{
            etcdserverpb::{
                Compare, LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest,
                LeaseTimeToLiveRequest, PutRequest, PutResponse, RangeRequest, RequestOp,
                TxnRequest,
                compare::{CompareResult, CompareTarget, TargetUnion},
                request_op, response_op,
            },
            mvccpb::KeyValue,
        },
        http_client,
        server_error::ServerErrorKind,
        tls::is_secure_by_default,
    },
};
use callboard_common::{
    activity::encode_key,
    dial::address_of,
    lease_id::{is_key_lease, key_lease_id},
};
use http::{Request, header};
use http_body_util::Full;

use crate::keys::lease_session::renew_with_failover;

/// How often to start over because a new lease expired before the key was written.
const ATTEMPTS_MAX: usize = 3;
/// How long a heartbeat waits for the current key before it renews the lease anyway.
const SLOW_READ: Duration = Duration::from_millis(250);

/// Writes `request`, whose lease is ignored, so that the key expires in `ttl` seconds.
pub async fn put_with_ttl(
    context: &Context,
    request: PutRequest,
    ttl: i64,
) -> Result<PutResponse, CommandError> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        match try_put(context, &request, ttl).await {
            Err(error)
                if error.server_error == Some(ServerErrorKind::LeaseNotFound)
                    && attempts < ATTEMPTS_MAX => {}
            response => return response,
        }
    }
}

async fn try_put(
    context: &Context,
    request: &PutRequest,
    ttl: i64,
) -> Result<PutResponse, CommandError> {
    let read = RangeRequest { key: request.key.clone(), ..RangeRequest::default() };
    let current = tokio::select! {
        current = context.call(read) => current,
        never = Box::pin(renew_during_slow_read(context, request, ttl)) => match never {},
    };
    let mut current = match current {
        // Without read permission, every heartbeat is a new write.
        Err(error) if error.server_error == Some(ServerErrorKind::PermissionDenied) => {
            let lease = grant(context, &request.key, ttl).await?.id;
            return put(context, PutRequest { lease, ..request.clone() }).await;
        }
        current => current?,
    };
    let old = current.kvs.pop().filter(|old| is_key_lease(&old.key, old.lease));
    let mut granted = None;
    if let Some(old) = old {
        let old_ttl = renew(context, old.lease).await?;
        // The server may have raised the TTL to its minimum. Only a grant reveals that.
        if old_ttl > ttl {
            granted = Some(grant(context, &request.key, ttl).await?);
        }
        if old_ttl == granted.as_ref().map_or(ttl, |granted| granted.ttl) {
            if let Some(unused) = granted.take() {
                _ = context.call(LeaseRevokeRequest { id: unused.id }).await;
            }
            if request.ignore_value || request.value == old.value {
                let prev_kv = request.prev_kv.then_some(old);
                return Ok(PutResponse { header: current.header, prev_kv });
            }
            if let Some(response) = put_with_same_lease(context, request, &old).await? {
                return Ok(response);
            }
        }
    }
    let lease = match granted {
        Some(granted) => granted.id,
        None => grant(context, &request.key, ttl).await?.id,
    };
    let mut response = put(context, PutRequest { lease, prev_kv: true, ..request.clone() }).await?;
    if let Some(old) = response.prev_kv.as_ref().filter(|old| is_key_lease(&old.key, old.lease)) {
        revoke_if_unused(context, old.lease).await;
    }
    response.prev_kv = response.prev_kv.filter(|_| request.prev_kv);
    Ok(response)
}

/// Renews the key's lease without waiting for a busy member to catch up, which can take longer than
/// the TTL. The heartbeat itself reports any error.
async fn renew_during_slow_read(context: &Context, request: &PutRequest, ttl: i64) -> ! {
    tokio::time::sleep(SLOW_READ).await;
    tokio::join!(renew_through_kv(context, request, ttl), renew_known_lease(context, request));
    pending().await
}

/// Lets a member of Callboard find and renew the lease, even if it has not applied the key's first
/// write. Unlike an RPC, `/kv` takes the password itself, whereas a login would wait for the member.
///
/// The member takes the request for a heartbeat of a revision that it has yet to apply. No key has
/// that revision, so nothing is written.
async fn renew_through_kv(context: &Context, request: &PutRequest, ttl: i64) -> Option<()> {
    let (client, global) = (context.client().await.ok()?, &context.global);
    let target = format!("/kv?key={}&ttl={ttl}", encode_key(&request.key));
    let mut heartbeat = Request::put(target)
        .header(header::USER_AGENT, global.agent())
        .header(header::IF_MATCH, format!("\"{}\"", i64::MAX));
    if let Some(credentials) = client.credentials() {
        heartbeat = heartbeat.header(header::AUTHORIZATION, http_client::basic(credentials));
    }
    let heartbeat = heartbeat.body(Full::new(request.value.clone())).ok()?;
    let address = address_of(client.current_endpoint(), is_secure_by_default(global))?;
    http_client::from_settings(global).ok()?.send(&address, heartbeat, None).await.ok().map(drop)
}

/// Renews the lease that the key has in the member's local data, which also works with etcd.
async fn renew_known_lease(context: &Context, request: &PutRequest) {
    let key = request.key.clone();
    let read = RangeRequest { key, serializable: true, ..RangeRequest::default() };
    if let Ok(local) = context.call(read).await
        && let Some(old) = local.kvs.first().filter(|old| is_key_lease(&old.key, old.lease))
    {
        _ = renew(context, old.lease).await;
    }
}

/// Grants a dedicated lease for `key` that expires when `lease` does, and returns its ID.
pub async fn lease_like(context: &Context, key: &[u8], lease: i64) -> Result<i64, CommandError> {
    let left = context.call(LeaseTimeToLiveRequest { id: lease, keys: false }).await?.ttl;
    Ok(grant(context, key, left.max(1)).await?.id)
}

/// Renews a lease, and returns its full TTL, or 0 if it has expired.
async fn renew(context: &Context, lease: i64) -> Result<i64, CommandError> {
    let (client, limit) = (context.client().await?, context.global.command_timeout());
    match renew_with_failover(client, lease, limit).await {
        // Renewing requires write permission on all keys of the lease. A write will tell whether
        // the user lacks it for this key.
        Err(error) if error.is(ServerErrorKind::PermissionDenied) => Ok(0),
        response => Ok(response?.ttl),
    }
}

async fn grant(
    context: &Context,
    key: &[u8],
    ttl: i64,
) -> Result<LeaseGrantResponse, CommandError> {
    loop {
        let id = key_lease_id(key, RandomState::new().hash_one(key));
        match context.call(LeaseGrantRequest { ttl, id }).await {
            Err(error) if error.server_error == Some(ServerErrorKind::Exists) => {}
            response => return response,
        }
    }
}

/// Writes a key with a new lease, and revokes the lease if the server rejects the write.
async fn put(context: &Context, request: PutRequest) -> Result<PutResponse, CommandError> {
    let id = request.lease;
    let response = context.client().await?.call(request, context.global.command_timeout()).await;
    // After other temporary errors the write may have been applied, and revoking would delete it.
    let had_no_effect =
        |error: &RpcError| !error.is_temporary() || error.is(ServerErrorKind::TooManyRequests);
    if response.as_ref().is_err_and(had_no_effect) {
        _ = context.call(LeaseRevokeRequest { id }).await;
    }
    Ok(response?)
}

/// Changes the value. Returns `None` if the key has lost the lease of `old`, which another writer
/// may be about to revoke.
async fn put_with_same_lease(
    context: &Context,
    request: &PutRequest,
    old: &KeyValue,
) -> Result<Option<PutResponse>, CommandError> {
    let has_lease = Compare {
        key: old.key.clone(),
        target: CompareTarget::Lease.into(),
        result: CompareResult::Equal.into(),
        target_union: Some(TargetUnion::Lease(old.lease)),
        ..Compare::default()
    };
    let put = request_op::Request::RequestPut(PutRequest { lease: old.lease, ..request.clone() });
    let success = vec![RequestOp { request: Some(put) }];
    let request = TxnRequest { compare: vec![has_lease], success, failure: Vec::new() };
    let mut response = context.call(request).await?;
    Ok(match response.responses.pop().and_then(|op| op.response) {
        Some(response_op::Response::ResponsePut(put)) => {
            Some(PutResponse { header: response.header, ..put })
        }
        _ => None,
    })
}

/// Revokes a lease that has no keys. If that fails, the lease expires by itself.
async fn revoke_if_unused(context: &Context, id: i64) {
    let lease = context.call(LeaseTimeToLiveRequest { id, keys: true }).await;
    if lease.is_ok_and(|lease| lease.ttl >= 0 && lease.keys.is_empty()) {
        _ = context.call(LeaseRevokeRequest { id }).await;
    }
}
