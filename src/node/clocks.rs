//! Sends ticks to the actors at regular intervals.
//!
//! Ticks are external messages because a full mailbox starves an actor's own timers. A tick is sent
//! only after the previous one has been handled, so ticks do not pile up behind a slow actor.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use actix::{Addr, Handler, Message, dev::ToEnvelope};
use tokio::{task::JoinHandle, time::MissedTickBehavior};

use crate::{
    actors::{
        raft_node::{self, actor::RaftNode},
        snapshotter::{SnapshotterCommand, SnapshotterHandle},
        store::{self, TICKS_PER_SECOND, actor::Store},
    },
    published::PublishedState,
};

/// The tasks that send ticks.
pub struct Clocks(Vec<JoinHandle<()>>);

impl Clocks {
    /// Starts the tasks on the current runtime.
    pub fn start(
        heartbeat: Duration,
        published: Arc<PublishedState>,
        raft_node: Addr<RaftNode>,
        store: Addr<Store>,
        snapshotter: SnapshotterHandle,
    ) -> Clocks {
        let store_interval = Duration::from_millis(1000 / TICKS_PER_SECOND);
        let check_snapshots = async move {
            let mut interval = tick_interval(store_interval);
            loop {
                interval.tick().await;
                // If the snapshotter is busy, try again on a later tick.
                if snapshotter.is_idle() {
                    snapshotter.try_send(SnapshotterCommand::CheckDue);
                }
            }
        };
        Clocks(vec![
            tokio::spawn(ticks(
                heartbeat,
                raft_node,
                || raft_node::Tick,
                count_late_heartbeats(published, heartbeat),
            )),
            tokio::spawn(ticks(store_interval, store, store_tick, || {})),
            tokio::spawn(check_snapshots),
        ])
    }

    /// Stops the ticks.
    pub fn stop(&self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

#[allow(clippy::disallowed_methods, reason = "this is the Store's clock")]
fn store_tick() -> store::Tick {
    store::Tick { sent: Instant::now() }
}

fn tick_interval(period: Duration) -> tokio::time::Interval {
    let mut interval = tokio::time::interval(period);
    // The interval between ticks may be longer but never shorter, because leases must not expire
    // early.
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

/// Returns a function to call after each RaftNode tick. On the leader, which sends heartbeats on
/// ticks, it counts late heartbeats.
#[allow(clippy::disallowed_methods, reason = "measures the ticks that are sent here")]
fn count_late_heartbeats(published: Arc<PublishedState>, interval: Duration) -> impl FnMut() {
    let mut last = None;
    move || {
        let now = published.is_leader().then(Instant::now);
        if is_late(last, now, interval) {
            let peers = published.peers.load().len() as u64;
            published.raft.late_heartbeats.fetch_add(peers, Ordering::Relaxed);
        }
        last = now;
    }
}

/// Returns whether a heartbeat is late, which, as in etcd, means more than two intervals after the
/// previous one. A time is `None` if this member was not the leader then.
fn is_late(last: Option<Instant>, now: Option<Instant>, interval: Duration) -> bool {
    last.zip(now).is_some_and(|(last, now)| now.duration_since(last) > 2 * interval)
}

/// Sends ticks to an actor until it stops. Calls `handled` after each.
async fn ticks<A, M>(
    period: Duration,
    actor: Addr<A>,
    tick: impl Fn() -> M,
    mut handled: impl FnMut(),
) where
    A: actix::Actor<Context = actix::Context<A>> + Handler<M>,
    A::Context: ToEnvelope<A, M>,
    M: Message<Result = ()> + Send + 'static,
{
    let mut interval = tick_interval(period);
    loop {
        interval.tick().await;
        if actor.send(tick()).await.is_err() {
            return; // it has stopped
        }
        handled();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "the test needs any instant to start from")]
    fn only_heartbeats_of_a_leader_can_be_late() {
        let interval = Duration::from_millis(100);
        let first = Instant::now();
        let after = |millis| Some(first + Duration::from_millis(millis));
        for (last, now, expected) in [
            (after(0), after(100), false),
            (after(0), after(200), false),
            (after(0), after(201), true),
            (None, after(5000), false),
            (after(0), None, false),
        ] {
            assert_eq!(is_late(last, now, interval), expected, "{last:?} {now:?}");
        }
    }
}
