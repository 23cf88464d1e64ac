//! Reports overload: logs the requests that a full mailbox or a limit has rejected, with the option
//! to raise, and keeps the mailboxes' peaks current.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use callboard_common::{
    activity::ClientOrder,
    diagnostics::overload::{CONNECTION_MEMORY, DiskLoad, LARGE_WRITES, OPEN_FILES, remedy},
};
use tokio::time::{MissedTickBehavior, interval};

use super::{ApiContext, limits::RequestClass};
use crate::metrics::PeakDepth;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum number of checks between two lines about the same option.
const CHECKS_PER_LINE: u64 = 10;

/// Turns rejection counters into rate-limited reports.
#[derive(Debug, Default)]
struct RejectionLog {
    checks: u64,
    /// For each option, the total and the check at its last report.
    reported: BTreeMap<String, (u64, u64)>,
}

impl RejectionLog {
    /// Returns the options to report now, each with its rejections since the last report.
    fn check(&mut self, totals: BTreeMap<String, u64>) -> Vec<(String, u64)> {
        self.checks += 1;
        let mut reports = Vec::new();
        for (option, total) in totals {
            let last = self.reported.get(&option);
            let rejected = total.saturating_sub(last.map_or(0, |(total, _)| *total));
            if rejected > 0 && last.is_none_or(|(_, at)| self.checks >= at + CHECKS_PER_LINE) {
                self.reported.insert(option.clone(), (total, self.checks));
                reports.push((option, rejected));
            }
        }
        reports
    }
}

/// Logs rejections until the member stops.
pub async fn log_rejections(api: Arc<ApiContext>) {
    let fsyncs = &api.monitoring.metrics.wal_fsync_seconds;
    let (mut log, mut earlier) = (RejectionLog::default(), (0.0, 0));
    let mut checks = interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        checks.tick().await;
        let now = (fsyncs.get_sample_sum(), fsyncs.get_sample_count());
        let mailboxes = api.monitoring.metrics.mailboxes();
        let wal = mailboxes.iter().find(|mailbox| mailbox.name() == "wal-writer");
        let disk = DiskLoad {
            is_queue_full: wal.is_some_and(|wal| wal.depth() >= wal.capacity()),
            fsync_seconds: now.0 - earlier.0,
            fsyncs: (now.1 - earlier.1) as f64,
        };
        earlier = now;
        for (option, rejected) in log.check(totals(&api)) {
            let busiest = api.monitoring.clients.busiest(ClientOrder::of_option(&option));
            let busiest_client =
                busiest.map(|load| load.client.to_string().escape_debug().to_string());
            tracing::warn!(
                option,
                rejected,
                busiest_client,
                "rejecting load; {}",
                remedy(&option, disk)
            );
        }
    }
}

/// Makes the mailboxes forget their old peaks, until the member stops.
pub async fn expire_peaks(api: Arc<ApiContext>) {
    loop {
        tokio::time::sleep(PeakDepth::WINDOW).await;
        for mailbox in api.monitoring.metrics.mailboxes() {
            mailbox.peak().start_window(mailbox.depth());
        }
    }
}

/// Records that the rejections so far were caused by an earlier value of `option`, so that `doctor`
/// does not advise raising it again.
pub fn record_change(api: &ApiContext, option: &str) {
    if let Some(&total) = totals(api).get(option) {
        let gauges = &api.monitoring.metrics.rejections_before_change;
        gauges.with_label_values(&[option]).set(total as i64);
    }
}

/// Returns the rejections since startup, by the option that caused them.
fn totals(api: &ApiContext) -> BTreeMap<String, u64> {
    let (limits, connections) = (&api.limits, &api.limits.connections);
    let classes = RequestClass::ALL.map(|class| (class.option(), limits.class(class).rejected()));
    let by_listener = connections.rejected_by_listener.load(Ordering::Relaxed);
    let for_files = connections.rejected_for_files.load(Ordering::Relaxed);
    let for_memory = connections.rejected_for_memory.load(Ordering::Relaxed);
    let others = [
        ("max-connections", by_listener.saturating_sub(for_files + for_memory)),
        (OPEN_FILES, for_files),
        (CONNECTION_MEMORY, for_memory),
        ("max-connections-per-address", connections.rejected_by_address.load(Ordering::Relaxed)),
        (LARGE_WRITES, limits.large_writes_rejected.load(Ordering::Relaxed)),
    ];
    let mut totals = BTreeMap::new();
    for (option, rejected) in classes.into_iter().chain(others) {
        *totals.entry(option.to_owned()).or_default() += rejected;
    }
    for mailbox in api.monitoring.metrics.mailboxes() {
        totals.insert(format!("mailbox-{}", mailbox.name()), mailbox.rejected());
    }
    totals
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_are_reported_immediately_and_then_summed() {
        let mut log = RejectionLog::default();
        let mut check = |a, b| log.check([("a".to_owned(), a), ("b".to_owned(), b)].into());
        assert_eq!(check(0, 0), []);
        assert_eq!(check(5, 0), [("a".to_owned(), 5)]);
        assert_eq!(check(9, 1), [("b".to_owned(), 1)]);
        for _ in 2..CHECKS_PER_LINE {
            assert_eq!(check(12, 1), []);
        }
        assert_eq!(check(12, 1), [("a".to_owned(), 7)]);
        for _ in 0..2 * CHECKS_PER_LINE {
            assert_eq!(check(12, 1), []);
        }
    }
}
