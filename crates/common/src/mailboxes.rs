//! The load on a member's mailboxes, as `callboard top` and the dashboard show it.

use serde::Serialize;

use crate::cluster::MemberState;

/// The gauge of queued messages. Alerts and diagnostics take a high value for overload.
pub const MAILBOX_DEPTH: &str = "callboard_mailbox_depth";

/// Replaces that gauge for the mailboxes of watch streams. A full one is not overload: no request
/// is rejected, and the watcher catches up from history.
pub const WATCH_MAILBOX_DEPTH: &str = "callboard_mailbox_watch_depth";

/// The gauge of the capacity that the largest burst has needed. Members before 0.6.0 lack it.
pub const MAILBOX_DEMAND: &str = "callboard_mailbox_demand";

/// The counter of messages that a full mailbox rejected.
pub(crate) const MAILBOX_REJECTIONS: &str = "callboard_mailbox_rejected_total";

/// The counter of messages that a full mailbox rejected or delayed. Members before 0.5.0 lack it.
const MAILBOX_OVERFLOWS: &str = "callboard_mailbox_overflows_total";

/// Returns the name of the gauge with the depth of `mailbox`.
pub fn depth_metric(mailbox: &str) -> &'static str {
    if mailbox == "watch" { WATCH_MAILBOX_DEPTH } else { MAILBOX_DEPTH }
}

/// The load on one mailbox of one member.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct MailboxLoad<'a> {
    /// The name, as in the `[mailbox]` table of the configuration.
    pub mailbox: &'a str,
    /// The number of queued messages.
    pub depth: u64,
    /// The highest depth in the last one to two minutes. `None` for members before 0.5.0.
    pub peak: Option<u64>,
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
        let capacities = member.metrics.by_label("callboard_mailbox_capacity", "mailbox");
        let loads = capacities.filter_map(|(mailbox, capacity)| {
            let count = |name| Some(member.metrics.labelled(name, "mailbox", mailbox)? as u64);
            let rate = |name| {
                Some(changes?.metrics.labelled(name, "mailbox", mailbox)? / changes?.seconds)
            };
            Some(MailboxLoad {
                mailbox,
                depth: count(depth_metric(mailbox))?,
                peak: count("callboard_mailbox_peak"),
                capacity: capacity as u64,
                overflows: count(MAILBOX_OVERFLOWS).or_else(|| count(MAILBOX_REJECTIONS))?,
                overflows_per_second: rate(MAILBOX_OVERFLOWS).or_else(|| rate(MAILBOX_REJECTIONS)),
                rejections_per_second: rate(MAILBOX_REJECTIONS),
                waited_seconds: changes.and_then(|changes| {
                    let only = Some(("mailbox", mailbox));
                    changes.metrics.quantile("callboard_mailbox_queue_seconds", only, 0.99, 1.0)
                }),
            })
        });
        loads.collect()
    }
}
