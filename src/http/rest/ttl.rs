//! Keys with a time to live: `PUT ?ttl=`, heartbeats, and the remaining TTL in reads.
//!
//! A key that is written with a TTL gets an ordinary v3 lease of its own, so every member and every
//! etcd client can handle it. The lease's ID contains a checksum of the key. That distinguishes it
//! from a lease that a client granted, which this module must never renew or revoke, even if no
//! other key is attached to it at the moment.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    pin::pin,
    time::Duration,
};

use actix_http::StatusCode;
use bytes::Bytes;
use callboard_common::lease_id::{is_key_lease, key_lease_alias, key_lease_id};
use futures_util::{
    TryFutureExt as _,
    future::{OptionFuture, maybe_done},
};
use tokio::time::sleep;

use super::{
    RestError, RestRequest,
    keys::{LEASE, TTL, precondition_failed, set_etag, set_revision},
};
use crate::{
    audit_log::KeepAlive,
    clock::wall_clock,
    command::{CompareResult, CompareTarget, KeyRange, V3Compare, V3Op, V3Put},
    http::{
        availability,
        response::{self, ApiResponse},
        v3::error::{Code, RpcError},
    },
    service::{access::Confirm, keys::KeyError},
    storage::{mvcc::State, v3::V3Error},
    types::{LeaseId, Revision},
    wire::{LeaseRequest, LeaseState, lease::LEASE_REQUESTS_MAX},
};

/// After this many lost races with other writers of the key, a write no longer checks for them.
const GUARDED_ATTEMPTS_MAX: usize = 3;
/// How long a heartbeat waits for this member's Store before it leaves finding the lease to the leader.
const SLOW_READ: Duration = Duration::from_millis(100);

/// A write of a key with a TTL.
struct TtlPut {
    key: Bytes,
    value: Bytes,
    /// In seconds, and at least the minimum TTL of a lease.
    ttl: i64,
    /// Whether the caller may read the key. Otherwise its writes cannot contain comparisons.
    may_read: bool,
    /// The lease that this request has granted. It is revoked if it stays unused.
    granted: Option<i64>,
}

/// The outcome of a write of a key with a TTL.
enum Outcome {
    /// The key has the value and the TTL.
    Stored { effect: Effect, lease: i64, mod_revision: i64, revision: Revision },
    /// `If-Match` or `If-None-Match` was not satisfied.
    PreconditionFailed { mod_revision: Option<i64>, revision: Revision },
}

/// What a successful write has done to its key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Created,
    Replaced,
    /// Only the lease was renewed.
    Renewed,
}

impl RestRequest {
    /// Sets the value and the TTL. If both are unchanged, this only renews the key's lease.
    pub(super) async fn put_with_ttl(
        &self,
        value: Bytes,
        ttl: i64,
    ) -> Result<ApiResponse, RestError> {
        let key = self.key.clone();
        let authorize = || {
            let read_access = self.api.authorize_read(&self.caller, &KeyRange::one(key.clone()));
            let may_read = read_access.is_ok();
            if !self.conditions.is_empty() {
                read_access?;
            }
            self.authorize_put(&key, 0).map(|()| may_read)
        };
        let may_read = self.api.confirm_denial(Confirm::Always, authorize).await?;
        let ttl = ttl.max(self.api.ttl_min());
        let mut put = TtlPut { key, value, ttl, may_read, granted: None };
        let mut attempts = 0;
        let outcome = loop {
            attempts += 1;
            let is_guarded = may_read && attempts <= GUARDED_ATTEMPTS_MAX;
            match self.try_put(&mut put, is_guarded).await {
                Ok(Some(outcome)) => break Ok(outcome),
                Ok(None) => {}
                // The lease expired before the write was applied.
                Err(RpcError::LeaseNotFound) if attempts <= GUARDED_ATTEMPTS_MAX => {
                    put.granted = None;
                }
                Err(error) => break Err(error),
            }
        };
        // A write that timed out may still be applied, and revoking its lease would delete the key.
        let is_undecided = outcome.as_ref().is_err_and(|error| {
            matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Unknown)
        });
        let is_used =
            matches!(outcome, Ok(Outcome::Stored { lease, .. }) if put.granted == Some(lease));
        if !is_undecided && !is_used {
            self.revoke_if_unused(put.granted).await;
        }
        Ok(put.response(&outcome?))
    }

    /// Makes one attempt. If `is_guarded`, returns `None` when another write of the key intervenes.
    async fn try_put(
        &self,
        put: &mut TtlPut,
        is_guarded: bool,
    ) -> Result<Option<Outcome>, RpcError> {
        // The renewal does not wait for this member's Store, which may be busy until the lease has
        // expired. If the copy is outdated, the worst effect is that a lease lasts longer.
        let expected = self.renewable_lease(&self.api.published.state.load(), put, is_guarded);
        let early_renewal = self.renew_while_catching_up(&put.key, expected).await?;
        let state = self.api.sound_state()?;
        let revision = state.revision;
        let current = state.key(&put.key);
        let mod_revision = current.map(|record| record.mod_revision.0 as i64);
        if !self.conditions.permit_write(mod_revision) {
            return Ok(Some(Outcome::PreconditionFailed { mod_revision, revision }));
        }
        let old_lease = current.map_or(0, |record| record.lease.0);
        let is_same_value = current.is_some_and(|record| put.value == record.value());
        let renewable = self.renewable_lease(&state, put, is_guarded);
        drop(state); // do not keep old versions alive while waiting

        let is_renewed = match (renewable, early_renewal) {
            (Some(_), Some(is_renewed)) if renewable == expected => is_renewed?,
            (Some(lease), _) => self.renew(lease).await?,
            (None, _) => false,
        };
        if let (true, true, Some(mod_revision)) = (is_renewed, is_same_value, mod_revision) {
            let (effect, lease) = (Effect::Renewed, old_lease);
            return Ok(Some(Outcome::Stored { effect, lease, mod_revision, revision }));
        }
        let lease = if is_renewed { old_lease } else { self.grant(put).await? };
        self.write(put, lease, old_lease, is_guarded).await
    }

    /// Waits for a read index, and returns the outcome of renewing `expected` in the meantime. If that
    /// is not the key's lease and the wait is long, renews the one that the leader finds for the key.
    async fn renew_while_catching_up(
        &self,
        key: &[u8],
        expected: Option<i64>,
    ) -> Result<Option<Result<bool, RpcError>>, RpcError> {
        let mut renewal = pin!(maybe_done(OptionFuture::from(expected.map(|id| self.renew(id)))));
        let fallback = async {
            renewal.as_mut().await;
            let is_renewed = matches!(renewal.as_mut().output_mut(), Some(Some(Ok(true))));
            let revision = self.api.published.state.load().revision.0 as i64;
            if !is_renewed && self.conditions.may_match_write_after(revision) {
                sleep(SLOW_READ).await;
                _ = Box::pin(self.renew(key_lease_alias(key))).await;
            }
            pending::<!>().await
        };
        let read_index = tokio::select! {
            biased;
            never = fallback => match never {},
            read_index = self.api.read_index() => read_index,
        };
        renewal.as_mut().await;
        read_index?;
        Ok(renewal.take_output().flatten())
    }

    /// Returns the key's lease if, according to `state`, the write renews it instead of granting one.
    fn renewable_lease(&self, state: &State, put: &TtlPut, is_guarded: bool) -> Option<i64> {
        let record = state.key(&put.key)?;
        let lease = record.lease.0;
        // Without the guard, another request could revoke the old lease while the key returns to it.
        let is_renewable = (is_guarded || put.value == record.value())
            && self.conditions.permit_write(Some(record.mod_revision.0 as i64))
            && is_key_lease(&put.key, lease)
            && state.lease(record.lease).is_some_and(|lease| lease.ttl as i64 == put.ttl)
            && self.authorize_put(&put.key, lease).is_ok();
        is_renewable.then_some(lease)
    }

    /// Writes the key with `lease`, and revokes the own lease that this replaces. If `is_guarded`,
    /// returns `None` unless the key still has `old_lease` and meets the conditions.
    async fn write(
        &self,
        put: &TtlPut,
        lease: i64,
        old_lease: i64,
        is_guarded: bool,
    ) -> Result<Option<Outcome>, RpcError> {
        let (key, value) = (put.key.clone(), put.value.clone());
        let request =
            V3Put { key, value, lease: LeaseId(lease), prev_kv: put.may_read, ..V3Put::default() };
        let written =
            self.put_if(request, is_guarded.then(|| has_lease(&put.key, old_lease))).await?;
        let revision = written.revision;
        if !written.succeeded {
            let failed =
                Outcome::PreconditionFailed { mod_revision: written.previous_revision(), revision };
            return Ok((!is_guarded).then_some(failed));
        }
        let previous_lease =
            if put.may_read { written.previous.map(|it| it.lease.0) } else { Some(old_lease) };
        self.revoke_if_unused(previous_lease.filter(|&old| is_key_lease(&put.key, old))).await;
        let effect = if previous_lease.is_none() { Effect::Created } else { Effect::Replaced };
        Ok(Some(Outcome::Stored { effect, lease, mod_revision: revision.0 as i64, revision }))
    }

    /// Checks that the caller may write the key and all other keys of `lease`.
    fn authorize_put(&self, key: &Bytes, lease: i64) -> Result<(), RpcError> {
        let put = V3Put { key: key.clone(), lease: LeaseId(lease), ..V3Put::default() };
        self.api.authorize(&self.caller, &V3Op::Put(put))?;
        Ok(())
    }

    /// Renews a lease. Returns false if it has expired.
    async fn renew(&self, lease: i64) -> Result<bool, RpcError> {
        let states = self.api.lease_states(vec![LeaseRequest::Renew(LeaseId(lease))]).await?;
        Ok(matches!(states[..], [LeaseState::Active { .. }]))
    }

    /// Returns a lease with the full TTL for the key: a new one, or that of an earlier attempt.
    async fn grant(&self, put: &mut TtlPut) -> Result<i64, RpcError> {
        if let Some(lease) = put.granted
            && self.renew(lease).await?
        {
            return Ok(lease);
        }
        loop {
            let id = key_lease_id(&put.key, rand::random());
            let (caller, connection) = (&self.caller, self.api.connection());
            match self.api.grant_lease(caller, connection, Some(LeaseId(id)), put.ttl).await {
                Ok(_) => return Ok(*put.granted.insert(id)),
                Err(KeyError::Store(V3Error::LeaseExists)) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns the key's own lease according to this member's state, if it has one.
    pub(super) fn own_lease(&self, key: &[u8]) -> Option<i64> {
        let lease = self.api.published.state.load().key(key)?.lease.0;
        is_key_lease(key, lease).then_some(lease)
    }

    /// Revokes a key's own lease if it has no keys. If that fails, the lease expires by itself.
    pub(super) async fn revoke_if_unused(&self, lease: Option<i64>) {
        let Some(id) = lease else { return };
        let is_unused = {
            let (state, lease) = (self.api.published.state.load(), LeaseId(id));
            state.lease(lease).is_some() && state.keys_of_lease(lease).next().is_none()
        };
        if is_unused {
            // Boxed because this path is rare and would enlarge the future of every write.
            _ = Box::pin(self.api.revoke_lease(&self.caller, self.api.connection(), LeaseId(id)))
                .await;
        }
    }

    /// Returns the remaining seconds of leases, by ID, if the request has the `ttl` parameter.
    /// Leases that have ended are omitted. The caller must be allowed to read a key of each lease.
    pub(super) async fn remaining_ttls(
        &self,
        leases: impl Iterator<Item = i64>,
    ) -> Result<BTreeMap<i64, u64>, RestError> {
        let mut ttls = BTreeMap::new();
        if !self.params.shows_ttl()? {
            return Ok(ttls);
        }
        let leases: BTreeSet<i64> = leases.collect();
        let state = self.api.published.state.load_full();
        let mut on_leader = Vec::new();
        for lease in leases.into_iter().filter_map(|id| state.lease(LeaseId(id))) {
            if lease.is_v3() {
                on_leader.push(lease.id);
            } else {
                let nanos = lease.expires.0.saturating_sub(wall_clock().0);
                ttls.insert(lease.id.0, nanos.div_ceil(1_000_000_000));
            }
        }
        drop(state);
        if self.caller.stale_age().is_some() {
            return Ok(ttls); // only the leader knows the others
        }
        for ids in on_leader.chunks(LEASE_REQUESTS_MAX) {
            let requests = ids.iter().copied().map(LeaseRequest::TimeToLive).collect();
            let states = pin!(self.api.lease_states(requests).map_err(RpcError::from));
            for (id, state) in ids.iter().zip(availability::read(&self.api, false, states).await?) {
                if let LeaseState::Active { left, .. } = state {
                    ttls.insert(id.0, left);
                }
            }
        }
        Ok(ttls)
    }
}

impl TtlPut {
    fn response(&self, outcome: &Outcome) -> ApiResponse {
        match *outcome {
            Outcome::PreconditionFailed { mod_revision, revision } => {
                precondition_failed(revision, mod_revision)
            }
            Outcome::Stored { effect, lease, mod_revision, revision } => {
                let status =
                    if effect == Effect::Created { StatusCode::CREATED } else { StatusCode::OK };
                // A caller without read access must not learn about the key's earlier state.
                let mut response = response::empty(status);
                if self.may_read {
                    set_etag(&mut response, mod_revision);
                    response::set_number(&mut response, &LEASE, lease as u64);
                }
                set_revision(&mut response, revision);
                response::set_number(&mut response, &TTL, self.ttl as u64);
                if effect == Effect::Renewed {
                    response.extensions_mut().insert(KeepAlive);
                }
                response
            }
        }
    }
}

/// Returns the comparison that a key is attached to `lease`. With 0, it has no lease or is absent.
fn has_lease(key: &Bytes, lease: i64) -> V3Compare {
    V3Compare {
        keys: KeyRange::one(key.clone()),
        result: CompareResult::Equal,
        target: CompareTarget::Lease(lease),
    }
}
