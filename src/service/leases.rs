//! Grants, renews and revokes v3 leases.
//!
//! Grants and revocations are log entries. Only the leader knows a lease's remaining TTL, so this
//! member forwards renewals and queries to it through [`crate::actors::lease_keeper`].

use std::{
    future::poll_fn,
    sync::{
        LazyLock,
        atomic::{AtomicI64, Ordering},
    },
    task::Poll,
    time::Duration,
};

use futures_util::FutureExt as _;
use smallvec::SmallVec;
use tokio::time::{Instant, timeout_at};

use super::{
    ApiContext, caller::RequestContext, error::RequestError, keys::KeyError, limits::RequestClass,
};
use crate::{
    actors::{
        lease_keeper::{LeaderLeaseRequest, LeaseRequestError},
        mailbox::{MailboxError, ReplyReceiver},
    },
    command::V3Op,
    storage::v3::V3Error,
    types::{ConnectionId, LeaseId, Revision},
    wire::{LeaseRequest, LeaseState},
};

/// Maximum TTL in seconds, as in etcd.
const TTL_MAX: i64 = 9_000_000_000;
/// Maximum number of retries with another random ID after a collision, which is very rare.
const ID_RETRIES_MAX: usize = 8;
/// The delay before another attempt to reach the leader, as in etcd.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A new lease.
#[derive(Debug)]
pub(crate) struct GrantedLease {
    /// The revision of the store, which a grant does not change.
    pub revision: Revision,
    pub id: LeaseId,
    /// In seconds, and at least [`ApiContext::ttl_min`].
    pub ttl: i64,
}

impl ApiContext {
    /// Grants a lease of `ttl` seconds. Without an ID, an unused one is chosen.
    pub(crate) async fn grant_lease(
        &self,
        caller: &RequestContext,
        connection: ConnectionId,
        wanted_id: Option<LeaseId>,
        ttl: i64,
    ) -> Result<GrantedLease, KeyError> {
        if ttl > TTL_MAX {
            return Err(KeyError::TtlTooLarge);
        }
        let ttl = ttl.max(self.ttl_min());
        let mut retries = 0;
        loop {
            let id = wanted_id.unwrap_or_else(|| LeaseId(next_id()));
            match self.write(caller, connection, V3Op::LeaseGrant { id, ttl: ttl as u64 }).await {
                Ok((revision, _)) => return Ok(GrantedLease { revision, id, ttl }),
                Err(KeyError::Store(V3Error::LeaseExists))
                    if wanted_id.is_none() && retries < ID_RETRIES_MAX =>
                {
                    retries += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Revokes a lease and deletes its keys. Returns the revision afterwards.
    pub(crate) async fn revoke_lease(
        &self,
        caller: &RequestContext,
        connection: ConnectionId,
        id: LeaseId,
    ) -> Result<Revision, KeyError> {
        Ok(self.write(caller, connection, V3Op::LeaseRevoke { id }).await?.0)
    }

    /// Renews or queries leases on the leader. The caller must have authorized the requests.
    pub(crate) async fn lease_states(
        &self,
        requests: Vec<LeaseRequest>,
    ) -> Result<Vec<LeaseState>, RequestError> {
        let _permit = self.limits.acquire_scoped(RequestClass::Leases)?;
        self.request_from_leader(requests, false).await
    }

    /// Sends lease requests to the leader, retrying until it responds or the request times out.
    /// With `retry_when_full`, also retries after "too many requests".
    ///
    /// A message to or from the leader may be lost silently, which looks the same as a busy Store.
    /// Earlier attempts therefore stay open, and the first response to any of them counts.
    pub(crate) async fn request_from_leader(
        &self,
        lease_requests: Vec<LeaseRequest>,
        retry_when_full: bool,
    ) -> Result<Vec<LeaseState>, RequestError> {
        let started = Instant::now();
        let deadline = started + self.settings.request_timeout;
        let mut attempts = Attempts::new();
        // The term in which this member was the leader at the last attempt.
        let mut own_term = None;
        let mut now = started;
        while now < deadline {
            // The leader loses none of its own requests.
            let term = self.published.leader_term();
            if attempts.is_empty() || term.is_none() || term != own_term {
                attempts.push(self.leases.send_exempt(LeaderLeaseRequest(lease_requests.clone()))?);
                own_term = term;
            }
            // Keep-alives are frequent, so a single timer covers the attempt and the whole request.
            let mut next = deadline.min(now + self.settings.election_timeout);
            while let Ok(reply) = timeout_at(next, first_reply(&mut attempts)).await {
                match reply.map_err(|_| RequestError::Stopped)? {
                    Ok(states) => return Ok(states),
                    Err(LeaseRequestError::TooMany) if !retry_when_full && attempts.is_empty() => {
                        return Err(RequestError::LimitExceeded);
                    }
                    Err(LeaseRequestError::TooMany | LeaseRequestError::NoLeader) => {
                        own_term = None;
                        next = next.min(Instant::now() + RETRY_DELAY);
                    }
                }
            }
            now = Instant::now();
        }
        if self.published.raft.leader().is_none() {
            return Err(RequestError::NoLeader);
        }
        Err(self.timed_out(started))
    }

    /// Returns the minimum TTL in seconds, which is long enough to outlast an election.
    pub(crate) fn ttl_min(&self) -> i64 {
        let election = self.settings.election_timeout;
        (election * 3 / 2).as_millis().div_ceil(1000) as i64
    }
}

type LeaderReply = Result<Vec<LeaseState>, LeaseRequestError>;
/// The unanswered attempts of one request to the leader.
type Attempts = SmallVec<ReplyReceiver<LeaderReply>, 1>;

/// Waits for the reply to any attempt, and removes that attempt. Never completes if there is none.
async fn first_reply(attempts: &mut Attempts) -> Result<LeaderReply, MailboxError> {
    poll_fn(|context| {
        for at in 0..attempts.len() {
            if let Poll::Ready(reply) = attempts[at].poll_unpin(context) {
                attempts.remove(at);
                return Poll::Ready(reply);
            }
        }
        Poll::Pending
    })
    .await
}

/// Generates an ID for a lease that has none. As in etcd, IDs increase, so leases that expire at
/// the same time are listed in grant order. v2 lease IDs are above this range.
fn next_id() -> i64 {
    /// Starts at a random value, because a member does not know which IDs other members choose.
    static NEXT: LazyLock<AtomicI64> =
        LazyLock::new(|| AtomicI64::new(rand::random_range(1..1 << 61)));
    NEXT.fetch_add(1, Ordering::Relaxed)
}
