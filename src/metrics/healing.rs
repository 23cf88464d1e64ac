//! The metrics of automatic rejoin and scrubbing.

use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts, Registry, core::Collector};

/// The name of the counter of rejoin steps.
pub const REJOIN_STEPS: &str = "callboard_rejoin_steps_total";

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
    pub(super) fn new(registry: &Registry) -> RejoinMetrics {
        let help = "Steps of automatic rejoins that this member took, for itself or as the leader.";
        let steps =
            register(registry, IntCounterVec::new(Opts::new(REJOIN_STEPS, help), &["step"]));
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

/// The progress and the findings of scrubbing.
#[derive(Clone, Debug)]
pub struct ScrubMetrics {
    /// Bytes verified.
    pub bytes: IntCounter,
    /// Passes that found all files intact.
    pub clean_passes: IntCounter,
    /// Corrupt snapshots found.
    pub corrupt_snapshots: IntCounter,
    /// Corrupt WAL segments found.
    pub corrupt_segments: IntCounter,
    /// 1 while a corrupt file has not been rewritten.
    pub repair_pending: IntGauge,
}

impl ScrubMetrics {
    pub(super) fn new(registry: &Registry) -> ScrubMetrics {
        let counter = |opts| register(registry, IntCounter::with_opts(opts));
        let corrupt = |file: &str| {
            let help = "Corrupt files found by scrubbing.";
            counter(
                Opts::new("callboard_scrub_corrupt_files_total", help).const_label("file", file),
            )
        };
        let pending = "1 while a corrupt file has not been rewritten, so that a restart may fail.";
        ScrubMetrics {
            bytes: counter(Opts::new(
                "callboard_scrub_bytes_total",
                "Bytes verified by scrubbing.",
            )),
            clean_passes: counter(Opts::new(
                "callboard_scrub_clean_passes_total",
                "Scrubbing passes that found the snapshot and the WAL intact.",
            )),
            corrupt_snapshots: corrupt("snapshot"),
            corrupt_segments: corrupt("wal"),
            repair_pending: register(
                registry,
                IntGauge::new("callboard_scrub_repair_pending", pending),
            ),
        }
    }
}

fn register<T: Collector + Clone + 'static>(
    registry: &Registry,
    metric: prometheus::Result<T>,
) -> T {
    let metric = metric.expect("a valid name");
    registry.register(Box::new(metric.clone())).expect("each name and label is used once");
    metric
}
