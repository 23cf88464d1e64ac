//! Compares a member's new limits with what it holds now.

use callboard_client::error::CommandError;
use callboard_common::{capacity::capacity, cluster::Metrics, metric_names, sizes::format_size};

use crate::config::Config;

/// An option that limits something.
struct Limit {
    option: &'static str,
    of: fn(&Config) -> Option<u64>,
    /// What the member holds, if that is known.
    held: Option<f64>,
    describe: fn(u64) -> String,
}

/// Fails if a changed option lowers a limit to what is already in use. `own` has the member's
/// metrics, and `any` those of a member with the same data.
pub(super) fn check(
    (old, new): (&Config, &Config),
    is_changed: impl Fn(&str) -> bool,
    own: Option<&Metrics>,
    any: Option<&Metrics>,
) -> Result<(), CommandError> {
    // The default history gives way to the keys.
    let history = any.and_then(|it| it.value(metric_names::MVCC_HISTORY_BYTES));
    let history = history.filter(|_| new.is_history_default).unwrap_or_default();
    let data = |name| Some(any?.value(name)? - history);
    let limits = [
        Limit {
            option: "max-connections",
            of: |config| Some(config.max_connections as u64),
            held: own.and_then(|it| it.value(metric_names::CONNECTIONS)),
            describe: |count| format!("open connections ({count})"),
        },
        Limit {
            option: "max-requests-held",
            of: |config| Some(config.max_requests_held as u64),
            held: own.and_then(|it| it.labelled(metric_names::REQUESTS_UNDER_WAY, "class", "held")),
            describe: |count| format!("open long polls and streams ({count})"),
        },
        Limit {
            option: "quota-backend-bytes",
            of: |config| config.quota_backend_bytes,
            held: data(metric_names::ETCD_MVCC_DB_TOTAL_SIZE_IN_BYTES),
            describe: |bytes| format!("data ({})", format_size(bytes)),
        },
        Limit {
            option: "memory-limit",
            of: |config| config.memory_limit.map(|bytes| capacity(bytes as u64)),
            held: data(metric_names::MEMORY_DATA_BYTES),
            describe: |bytes| format!("data ({} in memory)", format_size(bytes)),
        },
    ];
    for Limit { option, of, held, describe } in
        limits.into_iter().filter(|it| is_changed(it.option))
    {
        let [old, new] = [old, new].map(|config| of(config).unwrap_or(u64::MAX));
        if let Some(held) = held.map(|held| held as u64).filter(|held| new < old && new <= *held) {
            let message = format!("{option} is too low for the member's {}", describe(held));
            return Err(CommandError::failure(message)
                .with_hint("raise the limit, or first reduce what the member holds"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::load_text;

    #[test]
    fn a_limit_may_not_be_lowered_to_what_is_held() {
        let metrics = Metrics::parse(
            "callboard_connections 30\ncallboard_requests_under_way{class=\"held\"} 25\n\
             etcd_mvcc_db_total_size_in_bytes 3000000\ncallboard_mvcc_history_bytes 1000000\n\
             callboard_memory_data_bytes 60000000",
        );
        let load = |text: &str| load_text(Path::new("a.toml"), text).unwrap().config;
        for (old, new, is_accepted) in [
            ("", "max-connections = 30", false),
            ("", "max-connections = 31", true),
            ("max-connections = 10", "max-connections = 20", true),
            ("", "max-requests-held = 20", false),
            ("", "quota-backend-bytes = 2000000", false),
            ("", "quota-backend-bytes = 2500000", true),
            ("", "quota-backend-bytes = 2500000\nauto-compaction-retention = '1h'", false),
            ("quota-backend-bytes = 1000000", "quota-backend-bytes = -1", true),
            ("", "memory-limit = 67108864", false),
            ("", "memory-limit = 268435456", true),
        ] {
            let configs = (&load(old), &load(new));
            let result = check(configs, |_| true, Some(&metrics), Some(&metrics));
            assert_eq!(result.is_ok(), is_accepted, "{old} -> {new}");
            assert!(check(configs, |_| false, Some(&metrics), Some(&metrics)).is_ok());
        }
    }
}
