//! Keeps an instance's key in the queue of a rolling lock, and follows its position there.
//!
//! An instance has a lease only while it is in the queue. Unlike `callboard lock`, it outlasts an
//! outage, because a new leader extends all leases.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::shown,
    rpc::{
        RpcError,
        api::{
            etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, RangeRequest},
            mvccpb::KeyValue,
        },
        client::Client,
    },
};
use futures_util::future::select_all;
use tokio::time::{Instant, sleep, timeout};

use super::{
    attempts::{Attempts, REQUEST_TIMEOUT},
    engine::{Input, Position, Turn},
    link::Link,
};
use crate::keys::{
    lease_session::{LeaseRenewer, renew_with_failover},
    lock_queue::LockQueue,
};

/// How long the key of a dead instance delays the others.
const TTL: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often a waiting instance checks whether its other requests have left the member that it watches.
const ENDPOINT_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// An instance's part in the queue of one rolling lock.
pub struct QueueSession<'a> {
    context: &'a Context,
    /// The name of the lock.
    pub name: Bytes,
    /// The instance's latest key in the queue, and its value.
    pub key: RefCell<Bytes>,
    watcher: Bytes,
    holders_max: usize,
    lease: Cell<Option<i64>>,
    is_holder: Cell<bool>,
}

impl<'a> QueueSession<'a> {
    pub fn new(context: &'a Context, name: &str, watcher: &str, holders_max: usize) -> Self {
        QueueSession {
            context,
            name: name.to_owned().into(),
            key: RefCell::default(),
            watcher: watcher.to_owned().into(),
            holders_max,
            lease: Cell::new(None),
            is_holder: Cell::new(false),
        }
    }

    /// Returns the queue, once there is a client.
    pub async fn queue(&self) -> Result<LockQueue<'a>, CommandError> {
        let client = self.context.client().await?;
        let mut queue = LockQueue::new(self.context, client, &self.name, REQUEST_TIMEOUT);
        queue.is_quiet = true;
        Ok(queue)
    }

    /// Stays in the queue whenever the engine wants that.
    pub async fn serve<C: Clone + PartialEq>(&self, link: &Link<C>, attempts: &Attempts<'_>) -> ! {
        let mut is_wanted = false;
        loop {
            tokio::select! {
                biased;
                next = link.queue.take() => is_wanted = next,
                never = self.stay(link, attempts), if is_wanted => return never,
            }
            // After a departure, the old key must not determine the position.
            self.is_holder.set(false);
            self.revoke(TTL).await;
        }
    }

    /// Deletes the instance's key. If that takes longer than `limit`, the lease is left to expire.
    pub async fn revoke(&self, limit: Duration) {
        let Some(id) = self.lease.get() else { return };
        if let Ok(client) = self.context.client().await {
            let (request, each) = (LeaseRevokeRequest { id }, REQUEST_TIMEOUT.min(limit / 2));
            _ = timeout(limit, self.context.call_until_served(client, request, each)).await;
        }
        self.lease.set(None);
    }

    async fn stay<C: Clone + PartialEq>(&self, link: &Link<C>, attempts: &Attempts<'_>) -> ! {
        let mut last_problem = None;
        loop {
            let Err(error) = self.stay_until_interrupted(link, attempts).await else { continue };
            link.handle(Input::LockProblem(Some(error.message.clone())));
            if last_problem.replace(error.message.clone()).as_ref() != Some(&error.message) {
                let hint = format!("retrying to take the lock {}", shown(&self.name));
                self.context.note_error(&error.with_hint(hint));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns once the instance's key is gone, or its lease may have expired.
    async fn stay_until_interrupted<C: Clone + PartialEq>(
        &self,
        link: &Link<C>,
        attempts: &Attempts<'_>,
    ) -> Result<(), CommandError> {
        let (client, queue) = (self.context.client().await?, self.queue().await?);
        let started = Instant::now();
        let lease = self.renew_or_grant(client, link).await?;
        self.key.replace(queue.key(lease));
        link.handle(Input::LockProblem(None));
        link.handle(Input::LeaseRenewed(link.time_of(started + TTL)));
        let keep_alive = async {
            let mut renewer = LeaseRenewer::new(client, lease, TTL);
            while let Ok(Some(_)) = renewer.next().await {
                link.handle(Input::LeaseRenewed(link.time_of(renewer.deadline())));
            }
        };
        tokio::select! {
            result = self.follow(client, &queue, lease, link, attempts) => Ok(result?),
            () = keep_alive => Ok(()),
        }
    }

    /// Returns the earlier lease if it still exists, and otherwise a new one.
    async fn renew_or_grant<C: Clone + PartialEq>(
        &self,
        client: &Client,
        link: &Link<C>,
    ) -> Result<i64, RpcError> {
        if let Some(lease) = self.lease.get() {
            if renew_with_failover(client, lease, 2 * REQUEST_TIMEOUT).await?.ttl > 0 {
                return Ok(lease);
            }
            self.lease.set(None);
            self.move_to(Position::Waiting(String::new()), link);
        }
        let request = LeaseGrantRequest { ttl: TTL.as_secs() as i64, id: 0 };
        let lease = client.call(request, REQUEST_TIMEOUT).await?.id;
        self.lease.set(Some(lease));
        Ok(lease)
    }

    /// Joins the queue, and updates the position until the instance's key is gone.
    async fn follow<C: Clone + PartialEq>(
        &self,
        client: &Client,
        queue: &LockQueue<'_>,
        lease: i64,
        link: &Link<C>,
        attempts: &Attempts<'_>,
    ) -> Result<(), RpcError> {
        let (ticket, _) = queue.join(lease, self.watcher.clone()).await?;
        let (count, mut has_waited) = (self.holders_max as i64 + 1, false);
        loop {
            let nearest = queue.last_until_request(ticket, count);
            let response =
                queue.call(RangeRequest { range_end: attempts.prefix.clone(), ..nearest }).await?;
            let (keys, revision) = (response.kvs, response.header.unwrap_or_default().revision);
            let Some((own, ahead)) =
                keys.split_first().filter(|(own, _)| own.key == queue.key(lease))
            else {
                self.move_to(Position::Waiting(String::new()), link);
                return Ok(());
            };
            let only =
                |key: &KeyValue| RangeRequest { key: key.key.clone(), ..RangeRequest::default() };
            // A waiting instance cannot become a holder while its nearest predecessors remain. If holders
            // finish in order, each release therefore wakes only the next holder.
            let mut watched: Vec<_> = ahead.iter().map(only).collect();
            if ahead.len() < self.holders_max {
                let response = queue.call(attempts.range()).await?;
                let turn = Turn {
                    ticket,
                    tickets_ahead: ahead.iter().map(|key| key.create_revision).collect(),
                    revision: response.header.unwrap_or_default().revision,
                    attempts: Attempts::parse(response),
                };
                self.move_to(Position::Holding(turn), link);
                watched = vec![only(own), attempts.range()];
            } else {
                self.move_to(Position::Waiting(shown(&ahead[0].key)), link);
                if !std::mem::replace(&mut has_waited, true) {
                    self.context.note(format_args!("waiting for the lock {}", shown(&self.name)));
                }
            }
            let changes =
                watched.into_iter().map(|keys| Box::pin(queue.wait_changed(keys, revision + 1)));
            tokio::select! {
                (result, ..) = select_all(changes) => result?,
                () = endpoint_changed(client) => {}
            }
        }
    }

    fn move_to<C: Clone + PartialEq>(&self, position: Position, link: &Link<C>) {
        let is_holder = matches!(position, Position::Holding(_));
        if self.is_holder.replace(is_holder) && !is_holder {
            self.context.note(format_args!("lost the lock {}", shown(&self.name)));
        }
        let key = shown(&self.key.borrow());
        link.handle(Input::Moved { position, key });
    }
}

/// Waits until the client has left its member. A watch takes longer to notice that the member is frozen.
async fn endpoint_changed(client: &Client) {
    let endpoint = client.current_endpoint();
    while client.current_endpoint() == endpoint {
        sleep(ENDPOINT_CHECK_INTERVAL).await;
    }
}
