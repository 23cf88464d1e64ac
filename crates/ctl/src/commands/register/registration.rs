//! Keeps the key of a service instance in the store, across failovers and lost leases.

use std::{cell::Cell, time::Duration};

use bytes::Bytes;
use tokio::{sync::watch, time::sleep};
use tonic::Code;

use crate::{
    context::Context,
    error::CommandError,
    keys::{deletion, folders::shown, lease_session::LeaseRenewer},
    rpc::{
        RpcError,
        api::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest},
        client::Client,
        server_error::ServerErrorKind,
    },
};

/// The delay before another attempt to register or deregister.
const RETRY_DELAY: Duration = Duration::from_millis(500);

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
        let (key, value) = (key.into(), value.into());
        let (lease, has_succeeded) = (Cell::new(None), Cell::new(false));
        Registration { context, client, key, value, ttl_seconds, lease, has_succeeded }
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
            if let Err(error) = self.remove().await {
                self.context.note_error(&error);
            }
        }
    }

    async fn keep_registered(&self) -> CommandError {
        let key = shown(&self.key);
        let mut last_error = String::new();
        loop {
            match self.store().await {
                Ok((renewer, revision)) => {
                    self.has_succeeded.set(true);
                    last_error.clear();
                    self.context.note(format_args!("registered {key}"));
                    let cause = self.hold(renewer, revision).await;
                    self.context.note(format_args!("{key}: {cause}; registering again"));
                }
                Err(error) if !self.has_succeeded.get() && is_permanent(&error) => {
                    return CommandError::from(error).with_hint(format!("cannot register {key}"));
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

    /// Stores the key. Returns a renewer for its lease, and the revision.
    async fn store(&self) -> Result<(LeaseRenewer<'a>, i64), RpcError> {
        let limit = self.context.global.command_timeout();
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
            match self.client.call(request, limit).await {
                Ok(response) => {
                    let revision = response.header.map_or(0, |header| header.revision);
                    return Ok((LeaseRenewer::new(self.client, lease, ttl), revision));
                }
                Err(error) if error.is(ServerErrorKind::LeaseNotFound) && known.is_some() => {
                    self.lease.set(None);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Renews the lease until the key may be gone, and returns the cause. If another client
    /// overwrites the key, such as this instance's replacement, its value is left alone.
    async fn hold(&self, mut renewer: LeaseRenewer<'_>, revision: i64) -> &'static str {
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
            () = deletion::wait(self.context, &self.key, revision) => "the key was deleted",
        }
    }

    /// Deregisters the instance. Revoking the lease deletes the key only if it is still this
    /// command's.
    pub async fn remove(&self) -> Result<(), CommandError> {
        let Some((id, ttl)) = self.lease.get() else { return Ok(()) };
        let key = shown(&self.key);
        let limit = self.context.global.command_timeout().min(ttl);
        let started = tokio::time::Instant::now();
        loop {
            let remaining = limit.saturating_sub(started.elapsed());
            match self.client.call(LeaseRevokeRequest { id }, remaining).await {
                Ok(_) => break,
                Err(error) if error.is(ServerErrorKind::LeaseNotFound) => break,
                Err(error) if is_permanent(&error) || started.elapsed() + RETRY_DELAY >= limit => {
                    let hint = format!("cannot deregister {key}; it expires with its lease");
                    return Err(CommandError::from(error).with_hint(hint));
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
        self.lease.set(None);
        if self.has_succeeded.get() {
            self.context.note(format_args!("deregistered {key}"));
        }
        Ok(())
    }
}

/// Whether retrying is pointless unless the options, the user or the permissions are changed.
fn is_permanent(error: &RpcError) -> bool {
    matches!(error, RpcError::Login { .. } | RpcError::InvalidConfig(_))
        || error.is(ServerErrorKind::NoUser)
        || matches!(
            error.code(),
            Some(
                Code::InvalidArgument
                    | Code::OutOfRange
                    | Code::PermissionDenied
                    | Code::Unauthenticated
                    | Code::Unimplemented
            )
        )
}
