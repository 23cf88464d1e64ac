//! Publishes the name and client URLs of this member to the cluster, and reports whether it serves.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use actix::Addr;

use super::RunError;
use crate::{
    actors::{
        mailbox::{Mailbox, MailboxLimiter},
        proposal::ProposeError,
        raft_node::{Propose, actor::RaftNode},
    },
    command::Command,
    config::Config,
    published::{MemberIdentity, PublishedState, Unavailable},
    systemd,
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Proposes this member's name and client URLs, retrying until the proposal is applied. The member
/// can then serve. Runs at every startup because the configuration may have changed.
pub(super) fn publish(
    config: &Config,
    published: &Arc<PublishedState>,
    raft_node: Addr<RaftNode>,
    limiter: &Arc<MailboxLimiter>,
) -> impl Future<Output = Result<(), RunError>> + use<> {
    const RETRY_DELAY: Duration = Duration::from_millis(100);
    let MemberIdentity { member_id: id, ref name, .. } = published.identity;
    let client_urls: Vec<String> =
        config.advertise_client_urls.iter().map(|url| url.as_str().to_owned()).collect();
    let command = Command::PublishMember { id, name: name.clone(), client_urls };
    let mailbox = Mailbox::<Propose>::new(raft_node.recipient(), Arc::clone(limiter));
    let published = Arc::clone(published);
    published.obstacles.is_starting.store(true, Ordering::Release);
    async move {
        loop {
            let outcome = match mailbox.send(Propose(command.clone())) {
                Ok(receiver) => receiver.await.unwrap_or(Err(ProposeError::Stopping)),
                Err(_) => Err(ProposeError::TooManyRequests),
            };
            match outcome {
                Ok(_) => {
                    published.obstacles.is_starting.store(false, Ordering::Release);
                    return Ok(());
                }
                Err(ProposeError::Stopping) => {
                    return Err(RunError::Publish(ProposeError::Stopping));
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot publish this member's name and URLs yet; retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

/// Waits until a member that has not caught up should serve clients nevertheless.
///
/// Connections wait briefly, so that the peers can report a removal, a rolled-back disk or another
/// history first, and so that the clients of an ordinary restart see no older data than before it. A
/// member without data, or with such a fault, serves only once it cannot catch up.
pub(super) async fn wait_before_serving(election_timeout: Duration, published: &PublishedState) {
    use Unavailable::{
        ContradictsLeader, DifferentHistory, DiskUnwritable, LacksCommitted, NoData, NoLeader,
    };
    let (brief, long) = if published.is_replica() { (1, 3) } else { (3, 10) };
    let availability = published.availability();
    let has_data = !availability.is(NoData);
    let (mut elapsed, mut stuck) = (Duration::ZERO, Duration::ZERO);
    while stuck < long * election_timeout {
        tokio::time::sleep(POLL_INTERVAL).await;
        elapsed += POLL_INTERVAL;
        let fault = availability.first_of(&[DifferentHistory, ContradictsLeader, LacksCommitted]);
        if has_data && fault.is_none() && elapsed >= brief * election_timeout {
            return;
        }
        let can_catch_up = availability.first_of(&[NoLeader, DiskUnwritable]).is_none();
        stuck = if can_catch_up { Duration::ZERO } else { stuck + POLL_INTERVAL };
    }
}

/// Keeps systemd from ending the startup while this member catches up with another. A restart would
/// begin the transfer again.
pub(super) async fn extend_start_timeout(published: Arc<PublishedState>) {
    const INTERVAL: Duration = Duration::from_secs(2);
    let availability = published.availability();
    loop {
        tokio::time::sleep(INTERVAL).await;
        match availability.reason() {
            None => return,
            Some(Unavailable::NoData | Unavailable::CatchingUp | Unavailable::ReplacingVoter)
                if !published.is_leader() =>
            {
                systemd::notify(systemd::EXTEND_TIMEOUT);
            }
            Some(_) => {}
        }
    }
}

/// Waits until a member that rejoins in place of a voter has its vote. A supervisor that takes down
/// the next member on the readiness signal would otherwise lose the quorum.
pub(super) async fn vote_regained(published: &PublishedState) {
    while published.availability().is(Unavailable::ReplacingVoter) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Logs each reason for not serving that outlasts an ordinary election, and its end. Never returns.
pub(super) async fn log_availability(published: Arc<PublishedState>, election_timeout: Duration) {
    let interval = (3 * election_timeout).max(Duration::from_secs(3));
    let (mut seen, mut logged) = (None, None);
    loop {
        tokio::time::sleep(interval).await;
        let current = published.availability().reason();
        if std::mem::replace(&mut seen, current) != current || logged == current {
            continue;
        }
        logged = current;
        if let Some(reason) = current {
            let next_step = if published.is_replica() {
                reason.next_step_for_replica()
            } else {
                reason.next_step()
            };
            tracing::warn!(
                reason = reason.name(),
                "this member cannot serve: {reason}. {next_step}"
            );
        } else {
            tracing::info!("this member serves again");
        }
    }
}
