//! [`LeaderAbsence`] tells requests and DNS how long this member has been without a leader.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// Tracks the current period without a leader.
#[derive(Debug)]
pub struct LeaderAbsence {
    started: Instant,
    /// When the period began. `None` while there is a leader.
    since: watch::Sender<Option<Instant>>,
}

impl Default for LeaderAbsence {
    fn default() -> LeaderAbsence {
        let started = Instant::now();
        LeaderAbsence { started, since: watch::Sender::new(Some(started)) }
    }
}

impl LeaderAbsence {
    /// Records a change of the leader. Only RaftNode may call this.
    pub fn set_has_leader(&self, has_leader: bool) {
        self.since.send_replace((!has_leader).then(Instant::now));
    }

    /// Returns how long there has been no leader since startup. Zero while there is one.
    pub fn duration(&self) -> Duration {
        self.since.borrow().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Whether this member has not had a leader since startup, so its data may be of any age.
    pub fn is_since_startup(&self) -> bool {
        *self.since.borrow() == Some(self.started)
    }

    /// Completes once there has been no leader for `limit`, immediately if that is already so.
    pub async fn exceeds(&self, limit: Duration) {
        let mut changes = self.since.subscribe();
        loop {
            let since = *changes.borrow_and_update();
            match since {
                None => _ = changes.changed().await,
                Some(since) if timeout_at(since + limit, changes.changed()).await.is_ok() => {}
                Some(_) => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[actix::test]
    async fn only_a_period_without_a_leader_counts() {
        let absence = LeaderAbsence::default();
        assert!(absence.is_since_startup());
        absence.set_has_leader(true);
        let mut exceeded = Box::pin(absence.exceeds(Duration::from_millis(1)));
        assert!((&mut exceeded).now_or_never().is_none());
        assert_eq!(absence.duration(), Duration::ZERO);
        absence.set_has_leader(false);
        exceeded.await;
        assert!(absence.duration() >= Duration::from_millis(1) && !absence.is_since_startup());
        assert!(absence.exceeds(Duration::from_hours(1)).now_or_never().is_none());
    }
}
