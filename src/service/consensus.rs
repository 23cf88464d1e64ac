//! Sends proposals and linearizable reads to `RaftNode`, subject to their class limit and the
//! request timeout.

use std::{cell::RefCell, sync::atomic::Ordering, time::Duration};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared, WeakShared},
};
use tokio::time::{Instant, timeout_at};

use super::{
    ApiContext,
    error::{RequestError, TimeoutCause},
    limits::{RequestClass, ScopedPermit},
    load::trace::Stage,
};
use crate::{
    actors::{
        mailbox::{
            ActorRequest, MailboxError, ReplyReceiver, busy_poll,
            send_batch::{self, BatchNumber},
        },
        proposal::ProposeError,
        raft_node::{Propose, ReadIndex},
    },
    clock::wall_clock,
    command::{AuthChange, AuthInfo, Command, V3Command, V3Op},
    freshness::RequestKind,
    published::PublishedState,
    storage::apply::Applied,
    types::{MemberId, UnixNanos},
};

type ProposeOutcome = <Propose as ActorRequest>::Response;
/// Completes with `None` at the request timeout.
type ReadIndexFuture =
    BoxFuture<'static, Option<Result<<ReadIndex as ActorRequest>::Response, MailboxError>>>;

thread_local! {
    /// This thread's latest request for a read index, and the number of its batch.
    static UNSENT_READ_INDEX: RefCell<Option<(BatchNumber, WeakShared<ReadIndexFuture>)>> =
        const { RefCell::new(None) };
}

/// The most reads that share a request. They are woken together, which the pacing of a herd counts
/// as one task.
const SHARING_READS_MAX: usize = 16;

impl ApiContext {
    /// Proposes a command and waits until it is applied.
    pub fn propose(&self, command: Command) -> impl Future<Output = Result<Applied, RequestError>> {
        let class = RequestClass::of(&command);
        let started = Instant::now();
        // Send before creating the future, so that it needs no space for the command.
        let sent = self.send_proposal(class, command);
        async move {
            let (response, _permit) = sent?;
            let in_flight = || class.map_or(1, |class| self.limits.class(class).used());
            busy_poll::record_step(in_flight());
            let outcome = timeout_at(started + self.settings.request_timeout, response).await;
            busy_poll::record_step(in_flight());
            let took = started.elapsed();
            Stage::Consensus.add(took);
            let durations = &self.monitoring.metrics.request_seconds;
            match class {
                Some(RequestClass::Writes) => Some(&durations.writes),
                Some(RequestClass::Leases) => Some(&durations.leases),
                _ => None,
            }
            .inspect(|seconds| seconds.observe(took.as_secs_f64()));
            if matches!(outcome, Ok(Ok(Err(ProposeError::TooManyRequests)))) {
                self.limits.large_writes_rejected.fetch_add(1, Ordering::Relaxed);
            }
            match outcome {
                Ok(Ok(result)) => result.map_err(|error| self.with_cause(started, error.into())),
                // The entry may be in a log already, and the other members can commit it.
                Ok(Err(_)) => Err(RequestError::Interrupted),
                Err(_) => Err(self.timed_out(started)),
            }
        }
    }

    /// Proposes a change to users or roles on this member's own initiative. Returns whether it had
    /// an effect.
    pub(crate) async fn propose_auth_change(
        &self,
        caller: Option<AuthInfo>,
        change: AuthChange,
    ) -> Result<bool, RequestError> {
        let command = Command::V3(V3Command { caller, op: V3Op::Auth(change) });
        let applied = self.propose(command).await?;
        Ok(matches!(applied, Applied::V3(applied) if applied.result.is_ok()))
    }

    fn send_proposal(
        &self,
        class: Option<RequestClass>,
        command: Command,
    ) -> Result<(ReplyReceiver<ProposeOutcome>, Option<ScopedPermit<'_>>), RequestError> {
        self.admit(RequestKind::Consensus)?;
        let permit = class.map(|class| self.limits.acquire_scoped(class)).transpose()?;
        // A full mailbox sheds only writes.
        let response = if class == Some(RequestClass::Writes) {
            self.raft_node.propose.send(Propose(command))?
        } else {
            self.raft_node.propose.send_exempt(Propose(command))?
        };
        Ok((response, permit))
    }

    /// Waits until the published state includes every previously acknowledged write.
    pub async fn read_index(&self) -> Result<(), RequestError> {
        self.admit(RequestKind::Consensus)?;
        let _permit = self.limits.acquire_scoped(RequestClass::Reads)?;
        let started = Instant::now();
        let outcome = self.shared_read_index(started)?.await;
        let took = started.elapsed();
        Stage::ReadIndex.add(took);
        self.monitoring.metrics.observe_read_index(took);
        match outcome {
            Some(outcome) => match outcome? {
                Ok(_) => Ok(()),
                Err(error) => Err(self.with_cause(started, error.into())),
            },
            None => Err(self.timed_out(started)),
        }
    }

    /// Requests a read index, or joins the request that this thread has yet to send. A request that
    /// has left cannot be shared, because its index may precede writes acknowledged since.
    fn shared_read_index(&self, started: Instant) -> Result<Shared<ReadIndexFuture>, MailboxError> {
        UNSENT_READ_INDEX.with_borrow_mut(|unsent| {
            let batch = send_batch::current();
            if let Some((_, response)) = unsent.as_ref().filter(|it| Some(it.0) == batch)
                && let Some(response) = response.upgrade()
                && response.strong_count().is_some_and(|reads| reads <= SHARING_READS_MAX)
            {
                return Ok(response);
            }
            let response = self.raft_node.read_index.send_exempt(ReadIndex)?;
            let response = timeout_at(started + self.settings.request_timeout, response);
            let response = response.map(Result::ok).boxed().shared();
            *unsent = batch.zip(response.downgrade());
            Ok(response)
        })
    }

    /// Returns the timeout error, with its probable cause, for a request that began at `started`.
    pub fn timed_out(&self, started: Instant) -> RequestError {
        let nanos_ago = started.elapsed().as_nanos() as u64;
        let started = UnixNanos(wall_clock().0.saturating_sub(nanos_ago));
        let election_timeout = self.settings.election_timeout;
        RequestError::TimedOut(timeout_cause(&self.published, started, election_timeout))
    }

    fn with_cause(&self, started: Instant, error: RequestError) -> RequestError {
        if matches!(error, RequestError::TimedOut(_)) { self.timed_out(started) } else { error }
    }

    /// Completes when watches must end because this member will apply no further changes for now.
    /// Returns the error for their clients.
    pub async fn watches_interrupted(&self) -> RequestError {
        tokio::select! {
            biased;
            () = self.shutdown.triggered() => RequestError::Stopped,
            () = self.published.disk.unwritable() => RequestError::Unwritable,
        }
    }
}

/// Returns the probable cause of a timeout: an election, or a connection lost since the request
/// began.
fn timeout_cause(
    published: &PublishedState,
    started: UnixNanos,
    election_timeout: Duration,
) -> TimeoutCause {
    let led_since = published.raft.leader_since.load(Ordering::Acquire);
    let lost_at = led_since.saturating_sub(2 * election_timeout.as_nanos() as u64);
    if started.0 > lost_at && started.0 < led_since {
        return TimeoutCause::LeaderLost;
    }
    let peers = published.peers.load();
    let own = published.identity.member_id;
    let was_connected = |id: MemberId| {
        let since = peers.get(&id).and_then(|peer| peer.active_since());
        since.is_some_and(|since| since < started.0)
    };
    let is_cut_off = match published.raft.leader() {
        None => false, // etcd also reports no cause without a leader
        Some(leader) if leader == own => {
            let state = published.state.load();
            let members = state.members().iter().filter(|member| !member.is_replica());
            let reached = members.clone().filter(|m| m.id == own || was_connected(m.id)).count();
            reached < members.count() / 2 + 1
        }
        Some(leader) => !was_connected(leader),
    };
    if is_cut_off { TimeoutCause::ConnectionLost } else { TimeoutCause::Unknown }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc};

    use super::*;
    use crate::{
        published::{MemberIdentity, PeerStatus},
        storage::mvcc::{Member, State},
        types::ClusterId,
    };

    /// Returns the cause that member 1 of 3 reports for a request that began at 100 s.
    fn cause(leader: u64, led_since: u64, active: [u64; 2]) -> TimeoutCause {
        const SECOND: u64 = 1_000_000_000;
        let members = (1..=3).map(|id| Member {
            id: MemberId(id),
            name: format!("m{id}"),
            peer_urls: vec![format!("http://m{id}:1")],
            ..Member::default()
        });
        let identity = MemberIdentity {
            cluster_id: ClusterId(9),
            member_id: MemberId(1),
            name: "m1".to_owned(),
        };
        let published = PublishedState::new(identity, State::new(members.collect()));
        let leader = Some(MemberId(leader)).filter(|id| id.0 != 0);
        published.raft.set_leadership(crate::types::Leadership { leader, ..<_>::default() });
        published.raft.leader_since.store(led_since * SECOND, Ordering::Release);
        let peers = active.iter().zip(2..).map(|(since, id)| {
            let status = PeerStatus::default();
            status.active_since.store(since * SECOND, Ordering::Release);
            (MemberId(id), Arc::new(status))
        });
        published.peers.store(Arc::new(peers.collect::<BTreeMap<_, _>>()));
        timeout_cause(&published, UnixNanos(100 * SECOND), Duration::from_secs(1))
    }

    #[test]
    fn a_timeout_names_its_probable_cause() {
        for (leader, led_since, active, expected) in [
            (1, 50, [50, 50], TimeoutCause::Unknown),
            (1, 50, [50, 0], TimeoutCause::Unknown), // two of three are a quorum
            (1, 50, [0, 0], TimeoutCause::ConnectionLost),
            (1, 50, [101, 0], TimeoutCause::ConnectionLost), // reconnected after the request
            (2, 50, [50, 0], TimeoutCause::Unknown),
            (2, 50, [0, 50], TimeoutCause::ConnectionLost),
            (0, 50, [0, 0], TimeoutCause::Unknown),
            (2, 101, [50, 50], TimeoutCause::LeaderLost),
            (2, 103, [50, 50], TimeoutCause::Unknown), // elected too late to be the cause
        ] {
            assert_eq!(
                cause(leader, led_since, active),
                expected,
                "{leader} {led_since} {active:?}"
            );
        }
    }
}
