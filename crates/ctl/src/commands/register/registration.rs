//! Keeps the key of a service instance in the store, across failovers, lost leases and edits.

use std::{cell::Cell, time::Duration};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::shown,
    rpc::{
        RpcError,
        api::etcdserverpb::{
            Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
            RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
            compare::{CompareResult, CompareTarget, TargetUnion},
            request_op::Request,
        },
        client::Client,
        server_error::ServerErrorKind,
    },
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

use crate::keys::{
    lease_session::{LeaseRenewer, renew_with_failover},
    watcher::{WatchUpdate, Watcher},
};

/// The delay before another attempt to register or deregister.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The time limit of the first attempt to deregister. It doubles with each attempt, so that a frozen
/// member is left quickly and a slow cluster still gets enough time.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The key of an instance, and its lease.
pub struct Registration<'a> {
    context: &'a Context,
    client: &'a Client,
    key: Bytes,
    value: Bytes,
    ttl_seconds: i64,
    /// The lease's ID and granted TTL. It is reused until a server reports that it is gone, so the
    /// key never remains attached to a lease that this command has forgotten.
    lease: Cell<Option<(i64, Duration)>>,
    /// Whether the key has been stored at least once.
    has_succeeded: Cell<bool>,
    /// Whether the key has been stored since the last deregistration.
    is_stored: Cell<bool>,
}

/// The state of the instance's key, compared with what this command wrote.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyState {
    /// It has this command's value and lease.
    Intact,
    /// The key has been deleted or has expired.
    Missing,
    /// It has another value, or no lease. This is its mod revision.
    Edited(i64),
    /// It has another lease, so it belongs to another client, such as this instance's replacement.
    TakenOver,
}

impl<'a> Registration<'a> {
    /// Prepares a registration, without contacting a server.
    pub fn new(
        context: &'a Context,
        client: &'a Client,
        key: String,
        value: String,
        ttl_seconds: i64,
    ) -> Registration<'a> {
        Registration {
            context,
            client,
            key: key.into(),
            value: value.into(),
            ttl_seconds,
            lease: Cell::new(None),
            has_succeeded: Cell::new(false),
            is_stored: Cell::new(false),
        }
    }

    /// Whether the instance has been registered, and not deregistered since.
    pub fn is_registered(&self) -> bool {
        self.is_stored.get()
    }

    /// Keeps the key in the store whenever the instance is healthy. Returns only if the first
    /// registration is rejected, which indicates a configuration error. Later errors are retried,
    /// so that a problem in the cluster never stops a running service.
    pub async fn maintain(&self, mut is_healthy: watch::Receiver<bool>) -> CommandError {
        loop {
            _ = is_healthy.wait_for(|&is_healthy| is_healthy).await;
            tokio::select! {
                error = self.keep_registered() => return error,
                _ = is_healthy.wait_for(|&is_healthy| !is_healthy) => {}
            }
            let removal = async {
                let mut last_error = String::new();
                while let Err(error) = self.remove().await {
                    if std::mem::replace(&mut last_error, error.message.clone()) != error.message {
                        self.context.note_error(&error);
                    }
                    sleep(RETRY_DELAY).await;
                }
            };
            tokio::select! {
                () = removal => {}
                _ = is_healthy.wait_for(|&is_healthy| is_healthy) => {}
            }
        }
    }

    async fn keep_registered(&self) -> CommandError {
        let key = shown(&self.key);
        let mut last_error = String::new();
        loop {
            match self.store().await {
                Ok(renewer) => {
                    self.has_succeeded.set(true);
                    self.is_stored.set(true);
                    last_error.clear();
                    self.context.note(format_args!("registered {key}"));
                    let earliest_retry = Instant::now() + RETRY_DELAY;
                    let cause = self.hold(renewer).await;
                    self.context.note(format_args!("{key}: {cause}; registering again"));
                    sleep_until(earliest_retry).await; // another client may keep undoing the write
                }
                Err(error) if !self.has_succeeded.get() && error.is_permanent() => {
                    let is_denied = error.is(ServerErrorKind::PermissionDenied);
                    let cause = if is_denied { " without read and write permission" } else { "" };
                    let hint = format!("cannot register {key}{cause}");
                    return CommandError::from(error).with_hint(hint);
                }
                Err(error) => {
                    let error = CommandError::from(error);
                    if error.message != last_error {
                        last_error.clone_from(&error.message);
                        let hint = format!("cannot register {key}; retrying");
                        self.context.note_error(&error.with_hint(hint));
                    }
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Stores the key. Returns a renewer for its lease.
    async fn store(&self) -> Result<LeaseRenewer<'a>, RpcError> {
        let limit = self.context.global.command_timeout();
        if !self.has_succeeded.get() {
            // A user who may not read the key cannot tell its deletion from a successor's registration.
            self.inspect(limit).await?;
        }
        loop {
            let known = self.lease.get();
            let (lease, ttl) = if let Some(lease) = known {
                lease
            } else {
                let request = LeaseGrantRequest { ttl: self.ttl_seconds, id: 0 };
                let granted = self.client.call(request, limit).await?;
                (granted.id, Duration::from_secs(granted.ttl.max(1) as u64))
            };
            self.lease.set(Some((lease, ttl)));
            let (key, value) = (self.key.clone(), self.value.clone());
            let request = PutRequest { key, value, lease, ..PutRequest::default() };
            // The key may still exist, and must not expire while writes are slow or rejected.
            let renewal = async {
                if known.is_some() {
                    _ = renew_with_failover(self.client, lease, limit).await;
                }
            };
            let (stored, ()) = tokio::join!(self.client.call(request, limit), renewal);
            match stored {
                Ok(_) => return Ok(LeaseRenewer::new(self.client, lease, ttl)),
                Err(error) if error.is(ServerErrorKind::LeaseNotFound) && known.is_some() => {
                    self.lease.set(None);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Renews the lease until the key must be stored again, and returns the cause.
    async fn hold(&self, mut renewer: LeaseRenewer<'_>) -> &'static str {
        let renewals = async {
            loop {
                match renewer.next().await {
                    Ok(Some(_)) => {}
                    Ok(None) => {
                        self.lease.set(None);
                        break "the lease expired or was revoked";
                    }
                    Err(_) => break "the lease could not be renewed in time",
                }
            }
        };
        tokio::select! {
            cause = renewals => cause,
            cause = self.wait_for_loss() => cause,
        }
    }

    /// Returns when the key has been deleted or edited. Errors are retried silently, because the
    /// lease renewals report an outage.
    async fn wait_for_loss(&self) -> &'static str {
        let (key, limit) = (shown(&self.key), self.context.global.command_timeout());
        let mut previous = KeyState::Intact;
        loop {
            let Ok((state, revision)) = self.inspect(limit).await else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            match state {
                KeyState::Missing => return "the key was deleted",
                KeyState::Edited(_) => return "the key was modified by another client",
                KeyState::Intact | KeyState::TakenOver => {
                    if state == KeyState::TakenOver && previous != state {
                        self.context.note(format_args!(
                            "another client has taken over {key}; registering again when it is gone"
                        ));
                    }
                    self.wait_for_change(revision).await;
                }
            }
            previous = state;
        }
    }

    /// Reads the key. Returns its state, and the store's revision.
    async fn inspect(&self, limit: Duration) -> Result<(KeyState, i64), RpcError> {
        let request = RangeRequest { key: self.key.clone(), ..RangeRequest::default() };
        let response = self.client.call(request, limit).await?;
        let lease = self.lease.get().map(|(id, _)| id);
        let state = match response.kvs.first() {
            None => KeyState::Missing,
            Some(found) if found.lease != 0 && Some(found.lease) != lease => KeyState::TakenOver,
            Some(found) if found.lease != 0 && found.value == self.value => KeyState::Intact,
            Some(found) => KeyState::Edited(found.mod_revision),
        };
        Ok((state, response.header.map_or(0, |header| header.revision)))
    }

    /// Returns when the key may have changed after `revision`, or the cluster been restored.
    async fn wait_for_change(&self, revision: i64) {
        let (key, start_revision) = (self.key.clone(), revision + 1);
        let request = WatchCreateRequest { key, start_revision, ..WatchCreateRequest::default() };
        let mut watcher = Watcher::new(self.context, self.client, request);
        watcher.is_quiet = true;
        match watcher.next_update().await {
            Ok(WatchUpdate::Response(response)) if !response.canceled => {}
            _ => sleep(RETRY_DELAY).await,
        }
    }

    /// Deregisters the instance, unless another client has taken over its key.
    pub async fn remove(&self) -> Result<(), CommandError> {
        let key = shown(&self.key);
        let ttl = self.lease.get().map_or(Duration::MAX, |(_, ttl)| ttl);
        let deadline = Instant::now() + self.context.global.command_timeout().min(ttl);
        let mut attempt_timeout = FIRST_ATTEMPT_TIMEOUT;
        let state = loop {
            match self.try_remove(deadline.min(Instant::now() + attempt_timeout)).await {
                Ok(Some(state)) => break state,
                Ok(None) => return Ok(()),
                Err(error) if error.is_permanent() || Instant::now() + RETRY_DELAY >= deadline => {
                    let hint = match self.lease.get() {
                        Some(_) => format!("cannot deregister {key}; it expires with its lease"),
                        None => format!("the lease has ended, but {key} may still exist"),
                    };
                    return Err(CommandError::from(error).with_hint(hint));
                }
                Err(RpcError::Timeout { .. }) => attempt_timeout *= 2,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        };
        self.is_stored.set(false);
        self.context.note(match state {
            KeyState::Missing => format!("deregistered {key}"),
            _ => format!("{key} remains, because another client has written it"),
        });
        Ok(())
    }

    /// Revokes the lease, and deletes the key if an edit has detached it. Returns the resulting
    /// state, or `None` if the key was not stored.
    async fn try_remove(&self, deadline: Instant) -> Result<Option<KeyState>, RpcError> {
        let limit = || deadline - Instant::now();
        if let Some((id, _)) = self.lease.get() {
            match self.client.call(LeaseRevokeRequest { id }, limit()).await {
                Err(error) if !error.is(ServerErrorKind::LeaseNotFound) => return Err(error),
                _ => self.lease.set(None),
            }
        }
        if !self.is_stored.get() {
            return Ok(None);
        }
        let (state, _) = self.inspect(limit()).await?;
        let KeyState::Edited(revision) = state else { return Ok(Some(state)) };
        let compare = vec![Compare {
            key: self.key.clone(),
            target: CompareTarget::Mod.into(),
            result: CompareResult::Equal.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Compare::default()
        }];
        let delete = DeleteRangeRequest { key: self.key.clone(), ..DeleteRangeRequest::default() };
        let success = vec![RequestOp { request: Some(Request::RequestDeleteRange(delete)) }];
        let txn = TxnRequest { compare, success, failure: Vec::new() };
        let is_deleted = self.client.call(txn, limit()).await?.succeeded;
        Ok(Some(if is_deleted { KeyState::Missing } else { state }))
    }
}
