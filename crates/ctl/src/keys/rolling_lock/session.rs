//! Keeps an instance's key in the queue of a rolling lock, and follows its position there.
//!
//! An instance has a lease only while it is in the queue. Unlike `callboard lock`, it outlasts an
//! outage: a new leader extends all leases, so an instance that has stopped a rollout keeps its place.

use std::{
    cell::{Cell, RefCell},
    convert::Infallible,
    time::Duration,
};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::shown,
    rpc::{
        RpcError,
        api::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest},
        client::Client,
    },
};
use futures_util::future::select_all;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

use super::policy::{self, Position};
use crate::keys::{
    lease_session::{LeaseRenewer, renew_with_failover},
    lock_queue::LockQueue,
};

/// How long the lock of a dead instance delays the others.
const TTL: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// An instance's part in one rolling lock.
pub struct QueueSession<'a> {
    context: &'a Context,
    /// The name of the lock.
    pub name: Bytes,
    /// The value of the instance's key.
    watcher: Bytes,
    holders_max: usize,
    is_wanted: watch::Sender<bool>,
    position: Cell<Position>,
    /// Whether the instance has been a holder since it began to want the lock.
    has_held: Cell<bool>,
    lease: Cell<Option<i64>>,
    /// The earliest time at which the lease may expire.
    deadline: Cell<Instant>,
    /// The error that keeps the instance out of the queue.
    problem: RefCell<Option<String>>,
    /// Notified when the position or the problem has changed.
    pub changes: Notify,
}

impl<'a> QueueSession<'a> {
    pub fn new(
        context: &'a Context,
        name: Bytes,
        watcher: &str,
        holders_max: usize,
    ) -> QueueSession<'a> {
        QueueSession {
            context,
            name,
            watcher: watcher.to_owned().into(),
            holders_max,
            is_wanted: watch::Sender::new(false),
            position: Cell::new(Position::Outside),
            has_held: Cell::new(false),
            lease: Cell::new(None),
            deadline: Cell::new(Instant::now()),
            problem: RefCell::default(),
            changes: Notify::new(),
        }
    }

    pub fn position(&self) -> Position {
        match self.position.get() {
            Position::Holding { .. } if Instant::now() >= self.deadline.get() => Position::InDoubt,
            position => position,
        }
    }

    pub fn problem(&self) -> Option<String> {
        self.problem.borrow().clone()
    }

    /// Makes [`serve`](Self::serve) join or leave the queue.
    pub fn set_wanted(&self, is_wanted: bool) {
        self.position.set(if is_wanted { Position::Waiting } else { Position::Outside });
        self.has_held.set(false);
        self.problem.take();
        self.is_wanted.send_replace(is_wanted);
    }

    pub async fn queue(&self) -> Result<LockQueue<'a>, CommandError> {
        let (client, limit) = (self.context.client().await?, self.context.global.command_timeout());
        let mut queue = LockQueue::new(self.context, client, &self.name, limit);
        queue.is_quiet = true;
        Ok(queue)
    }

    /// Stays in the queue whenever that is wanted.
    pub async fn serve(&self) -> Infallible {
        let mut is_wanted = self.is_wanted.subscribe();
        loop {
            _ = is_wanted.wait_for(|&is_wanted| is_wanted).await;
            tokio::select! {
                // After a departure, the old key must not determine the position.
                biased;
                _ = is_wanted.changed() => self.revoke(TTL).await,
                never = self.stay() => return never,
            }
        }
    }

    /// Deletes the instance's key. If that takes longer than `limit`, the lease is left to expire.
    pub async fn revoke(&self, limit: Duration) {
        let (Some(id), Ok(client)) = (self.lease.get(), self.context.client().await) else {
            return;
        };
        let request = LeaseRevokeRequest { id };
        _ = timeout(limit, self.context.call_until_served(client, request, limit / 2)).await;
        self.lease.set(None);
    }

    async fn stay(&self) -> Infallible {
        loop {
            let result = self.stay_until_interrupted().await;
            if matches!(self.position.get(), Position::Holding { .. }) {
                self.position.set(Position::InDoubt);
            }
            let Err(error) = result else { continue };
            let problem = Some(error.message.clone());
            if self.problem.replace(problem.clone()) != problem {
                let hint = format!("retrying to take the lock {}", shown(&self.name));
                self.context.note_error(&error.with_hint(hint));
                self.changes.notify_one();
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns once the instance's key is gone, or its lease may have expired.
    async fn stay_until_interrupted(&self) -> Result<(), CommandError> {
        let (client, queue) = (self.context.client().await?, self.queue().await?);
        let lease = self.renew_or_grant(client).await?;
        tokio::select! {
            result = self.follow(&queue, lease) => Ok(result?),
            () = self.keep_alive(client, lease) => Ok(()),
        }
    }

    /// Returns the earlier lease if it still exists, and otherwise a new one.
    async fn renew_or_grant(&self, client: &Client) -> Result<i64, RpcError> {
        let (started, limit) = (Instant::now(), self.context.global.command_timeout());
        if let Some(lease) = self.lease.get() {
            if renew_with_failover(client, lease, limit).await?.ttl > 0 {
                self.deadline.set(started + TTL);
                return Ok(lease);
            }
            self.lease.set(None);
            self.move_to(Position::Waiting);
            if !self.has_held.get() {
                // If all instances were cut off, one that has stopped a rollout must return first.
                sleep(TTL).await;
            }
        }
        let started = Instant::now();
        let request = LeaseGrantRequest { ttl: TTL.as_secs() as i64, id: 0 };
        let lease = client.call(request, limit).await?.id;
        self.lease.set(Some(lease));
        self.deadline.set(started + TTL);
        Ok(lease)
    }

    /// Renews the lease until a renewal fails or comes too late.
    async fn keep_alive(&self, client: &Client, lease: i64) {
        let mut renewer = LeaseRenewer::new(client, lease, TTL);
        while matches!(renewer.next().await, Ok(Some(_))) && Instant::now() < self.deadline.get() {
            self.deadline.set(renewer.deadline());
        }
    }

    /// Joins the queue, and updates the position until the instance's key is gone.
    async fn follow(&self, queue: &LockQueue<'_>, lease: i64) -> Result<(), RpcError> {
        let (created, _) = queue.join(lease, self.watcher.clone()).await?;
        let mut has_waited = false;
        loop {
            let response = queue.last_until(created, self.holders_max as i64 + 1).await?;
            let (keys, revision) = (response.kvs, response.header.unwrap_or_default().revision);
            if keys.first().is_none_or(|own| own.key != queue.key(lease)) {
                self.move_to(Position::Waiting);
                return Ok(());
            }
            let position = policy::position(keys.len() - 1, self.holders_max, revision);
            self.move_to(position);
            if position == Position::Waiting && !has_waited {
                self.context.note(format_args!("waiting for the lock {}", shown(&self.name)));
                has_waited = true;
            }
            let watched = &keys[policy::keys_to_watch(position, self.holders_max)];
            let deletions = watched
                .iter()
                .map(|key| Box::pin(queue.wait_deleted(key.key.clone(), revision + 1)));
            select_all(deletions).await.0?;
        }
    }

    fn move_to(&self, position: Position) {
        let before = self.position.replace(position);
        if matches!(position, Position::Holding { .. }) {
            self.has_held.set(true);
        }
        if before != Position::Waiting && position == Position::Waiting {
            self.context.note(format_args!("lost the lock {}", shown(&self.name)));
        }
        if self.problem.take().is_some() || before != position {
            self.changes.notify_one();
        }
    }
}
