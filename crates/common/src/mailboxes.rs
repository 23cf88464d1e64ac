//! The load on a member's mailboxes, as `callboard top` and the dashboard show it.

use serde::Serialize;

use crate::{cluster::MemberState, metric_names};

/// Returns the name of the gauge with the depth of `mailbox`. Alerts and diagnostics take a high
/// value for overload, so watch streams have a separate gauge: when their mailbox is full, no request
/// is rejected, and the watcher catches up from history.
pub fn depth_metric(mailbox: &str) -> &'static str {
    if mailbox == "watch" { metric_names::MAILBOX_WATCH_DEPTH } else { metric_names::MAILBOX_DEPTH }
}

/// The load on one mailbox of one member.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct MailboxLoad<'a> {
    /// The name, as in the `[mailbox]` table of the configuration.
    pub mailbox: &'a str,
    /// The number of queued messages.
    pub depth: u64,
    /// The highest depth in the last one to two minutes.
    pub peak: u64,
    /// The limit on the depth.
    pub capacity: u64,
    /// The number of messages that found the mailbox full since the member started.
    pub overflows: u64,
    /// The rate of overflows since the previous measurement, if there is one.
    pub overflows_per_second: Option<f64>,
    /// The part of that rate that was rejected rather than delayed.
    pub rejections_per_second: Option<f64>,
    /// The p99 queue time of the messages since the previous measurement, if there are any.
    pub waited_seconds: Option<f64>,
}

impl MailboxLoad<'_> {
    /// Returns the load on each mailbox that a member reports.
    pub fn of(member: &MemberState) -> Vec<MailboxLoad<'_>> {
        let changes = member.changes.as_ref();
        let capacities = member.metrics.by_label(metric_names::MAILBOX_CAPACITY, "mailbox");
        let loads = capacities.filter_map(|(mailbox, capacity)| {
            let count = |name| Some(member.metrics.labelled(name, "mailbox", mailbox)? as u64);
            let rate = |name| {
                Some(changes?.metrics.labelled(name, "mailbox", mailbox)? / changes?.seconds)
            };
            Some(MailboxLoad {
                mailbox,
                depth: count(depth_metric(mailbox))?,
                peak: count(metric_names::MAILBOX_PEAK)?,
                capacity: capacity as u64,
                overflows: count(metric_names::MAILBOX_OVERFLOWS_TOTAL)?,
                overflows_per_second: rate(metric_names::MAILBOX_OVERFLOWS_TOTAL),
                rejections_per_second: rate(metric_names::MAILBOX_REJECTED_TOTAL),
                waited_seconds: changes.and_then(|changes| {
                    let only = Some(("mailbox", mailbox));
                    changes.metrics.quantile(metric_names::MAILBOX_QUEUE_SECONDS, only, 0.99, 1.0)
                }),
            })
        });
        loads.collect()
    }
}
