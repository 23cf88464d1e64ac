//! The metrics of the continuous backup.

use prometheus::{IntCounter, IntGauge, IntGaugeVec, Opts};

use super::adder::Adder;

/// The state of the backup configured with `--backup-to`.
#[derive(Debug)]
pub struct BackupMetrics {
    /// 1 if a backup is configured.
    pub enabled: IntGauge,
    /// 1 for the ID of the encryption key.
    pub key: IntGaugeVec,
    /// 1 for each current problem.
    pub problems: IntGaugeVec,
    /// The age of the oldest change that is not yet in the backup.
    pub lag_seconds: IntGauge,
    /// The Unix time up to which all changes are in the backup.
    pub last_success: IntGauge,
    /// Failed steps.
    pub failures: IntCounter,
    /// Bytes uploaded.
    pub bytes: IntCounter,
}

impl BackupMetrics {
    pub(super) fn new(add: &Adder<'_>) -> BackupMetrics {
        let gauges = |name: &str, help: &str, label| add.gauges(name, help, &[label]);
        BackupMetrics {
            enabled: add.gauge("callboard_backup_enabled", "1 if backup-to is set."),
            key: gauges("callboard_backup_key_info", "The ID of the backup key.", "key_id"),
            problems: gauges(
                "callboard_backup_problem",
                "1 while the backup has this problem.",
                "reason",
            ),
            lag_seconds: add.gauge(
                "callboard_backup_lag_seconds",
                "Age of the oldest change that is not in the backup.",
            ),
            last_success: add.gauge(
                "callboard_backup_last_success_seconds",
                "Unix time at which this member last brought the backup up to date.",
            ),
            failures: add.counter(Opts::new(
                "callboard_backup_failures_total",
                "Failed attempts to write or verify the backup.",
            )),
            bytes: add.counter(Opts::new(
                "callboard_backup_bytes_total",
                "Bytes uploaded to the backup destination.",
            )),
        }
    }
}
