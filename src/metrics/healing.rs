//! The metrics of automatic rejoin and scrubbing.

use callboard_common::metric_names;
use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts};

use super::adder::{Adder, define_metrics};

/// A step of an automatic rejoin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejoinEvent {
    /// A member has begun to request its replacement.
    Requested,
    /// The replacement cannot proceed, for a different reason than before.
    Rejected,
    /// The leader has agreed.
    Agreed,
    /// The leader has removed the old ID.
    Removed,
    /// The leader has added the successor.
    Added,
    /// The member has moved its old files aside.
    MovedAside,
    /// The member is starting under its new ID.
    Joined,
    /// The member is a voter again.
    Promoted,
}

impl RejoinEvent {
    const ALL: [RejoinEvent; 8] = [
        RejoinEvent::Requested,
        RejoinEvent::Rejected,
        RejoinEvent::Agreed,
        RejoinEvent::Removed,
        RejoinEvent::Added,
        RejoinEvent::MovedAside,
        RejoinEvent::Joined,
        RejoinEvent::Promoted,
    ];

    /// Returns the step's name in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            RejoinEvent::Requested => "requested",
            RejoinEvent::Rejected => "rejected",
            RejoinEvent::Agreed => "agreed",
            RejoinEvent::Removed => "removed",
            RejoinEvent::Added => "added",
            RejoinEvent::MovedAside => "moved_aside",
            RejoinEvent::Joined => "joined",
            RejoinEvent::Promoted => "promoted",
        }
    }
}

/// Counts the steps of automatic rejoins.
#[derive(Debug)]
pub struct RejoinMetrics(IntCounterVec);

impl RejoinMetrics {
    pub(super) fn register(add: &Adder) -> RejoinMetrics {
        let help = "Steps of automatic rejoins that this member took, for itself or as the leader.";
        let steps = add.counters(metric_names::REJOIN_STEPS_TOTAL, help, &["step"]);
        // A series that first appears with the value 1 would show no increase.
        for event in RejoinEvent::ALL {
            steps.with_label_values(&[event.name()]).inc_by(0);
        }
        RejoinMetrics(steps)
    }

    /// Counts a step.
    pub fn count(&self, event: RejoinEvent) {
        self.0.with_label_values(&[event.name()]).inc();
    }
}

define_metrics! {
    |add|

    /// The progress and the findings of scrubbing.
    #[derive(Clone)]
    pub struct ScrubMetrics {
        pub bytes: IntCounter = add.counter("callboard_scrub_bytes_total",
            "Bytes verified by scrubbing."),
        pub clean_passes: IntCounter = add.counter("callboard_scrub_clean_passes_total",
            "Scrubbing passes that found the snapshot and the WAL intact."),
        pub corrupt_snapshots: IntCounter = corrupt_files(add, "snapshot"),
        pub corrupt_segments: IntCounter = corrupt_files(add, "wal"),
        pub repair_pending: IntGauge = add.gauge(metric_names::SCRUB_REPAIR_PENDING,
            "1 while a corrupt file has not been rewritten, so that a restart may fail."),
    }
}

fn corrupt_files(add: &Adder, file: &str) -> IntCounter {
    let opts =
        Opts::new(metric_names::SCRUB_CORRUPT_FILES_TOTAL, "Corrupt files found by scrubbing.");
    add.metric(IntCounter::with_opts(opts.const_label("file", file)))
}
