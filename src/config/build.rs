//! Builds the typed [`Config`] from the merged, unparsed values of all sources.

use std::path::PathBuf;
use std::time::Duration;

use super::error::ConfigError;
use super::members::{InitialMember, parse_members};
use super::raw::{RawSetting, RawSettings};
use super::settings::{Setting, by_name, invalid_part};
use super::{
    AutoCompaction, Config, Dashboard, LogOutput, auth_token, backup, discovery, effects, rules,
    services, tls,
};
use callboard_common::go_values::{parse_duration, parse_u64};
use callboard_common::services::normalize_prefix;

/// The quota when `quota-backend-bytes` is 0, as in etcd.
pub(super) const QUOTA_DEFAULT_BYTES: u64 = 2 << 30;
/// Larger quotas cause a warning, as in etcd.
const QUOTA_WARN_BYTES: u64 = 8 << 30;
/// History does not make room under a smaller quota. etcd's tests set one to provoke NOSPACE by
/// overwriting a key.
const HISTORY_QUOTA_MIN: u64 = 1 << 20;
/// The valid costs of bcrypt. Any other value is replaced by the default, as in etcd.
const BCRYPT_COSTS: std::ops::RangeInclusive<u64> = 4..=31;
/// The shortest interval between progress notifications of a watch, as in etcd.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

impl Config {
    /// Returns the quota under which the history must leave room, which only the default one does.
    pub fn history_quota(&self) -> Option<u64> {
        let is_default = self.auto_compaction == AutoCompaction::Default;
        self.quota_backend_bytes.filter(|&quota| is_default && quota >= HISTORY_QUOTA_MIN)
    }
}

/// Builds and validates the configuration. Appends warnings to `notices`.
///
/// If `advertise_required`, `listen-client-urls` without `advertise-client-urls` is an error. etcd
/// requires both, except in a configuration file.
pub(super) fn build(
    raw: &RawSettings,
    advertise_required: bool,
    notices: &mut Vec<String>,
) -> Result<Config, ConfigError> {
    raw.check_syntax()?;
    let quoted: Vec<String> = raw
        .by_name()
        .filter(|(_, value)| value.quoted.is_some())
        .map(|(_, value)| value.source.to_string())
        .collect();
    if !quoted.is_empty() {
        notices.push(format!("removed the quotes around these values: {}", quoted.join(", ")));
    }
    effects::check_supported(raw, notices)?;

    let mut config = Config::parse(|name| raw.text(name));
    config.initial_cluster = initial_cluster(&config, raw)?;
    config.discovery = discovery::read(raw)?;
    config.quota_backend_bytes = quota(raw, notices);
    config.auto_compaction = auto_compaction(raw, notices)?;
    limit_history(&mut config, raw);
    if config.max_response_bytes.is_some_and(|bytes| bytes < 1 << 20) {
        return Err(raw.expected("max-response-bytes", "0, or at least 1048576"));
    }
    if config.memory_limit.is_some_and(|bytes| bytes < 32 << 20) {
        return Err(raw.expected("memory-limit", "0, or at least 33554432"));
    }
    // A longer time would keep two cores busy even between occasional writes.
    if config.busy_poll_time > Duration::from_millis(1) {
        return Err(raw.expected("busy-poll-time", "at most 1ms"));
    }
    backup::read(&mut config, raw)?;
    services::read_dns(&mut config, raw)?;
    config.client_tls = tls::client_port(raw, notices)?;
    config.peer_tls = tls::peer_port(raw, notices)?;
    config.auth_token = auth_token::read(raw, notices)?;
    config.bcrypt_cost = bcrypt_cost(raw, notices);
    config.log_outputs = log_outputs(raw)?;
    adjust(&mut config, raw);

    effects::report_unused(&config, raw, notices);
    rules::validate(&config, raw, advertise_required, notices)?;
    Ok(config)
}

/// Fills in and corrects the values that depend on the machine, on a bound or on another option.
fn adjust(config: &mut Config, raw: &RawSettings) {
    if config.data_dir.as_os_str().is_empty() {
        config.data_dir = default_data_dir(raw, &config.name);
    }
    // This includes the CPU quota of a container.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if cores < 2 {
        config.busy_poll_time = Duration::ZERO;
    }
    if config.http_workers == 0 {
        // On two cores, a second worker serves more reads, but slows writes down, and lets a herd of
        // pollers take both cores.
        config.http_workers = (cores / 2).max(1);
    }
    // Corruption checks run on heartbeats.
    if !config.corrupt_check_time.is_zero() {
        config.corrupt_check_time = config.corrupt_check_time.max(config.heartbeat_interval);
    }
    if !raw.value::<bool>("ui") {
        config.dashboard = Dashboard::Off;
    }
    if raw.get("log-level").is_none() && raw.value("debug") {
        "debug".clone_into(&mut config.log_level);
    }
    // A mirror repeats each revision of its source as one transaction.
    config.plain_txn_ops_max = match raw.get("max-txn-ops") {
        Some(_) => config.max_txn_ops,
        None => config.max_txn_ops.max(config.max_batch_keys),
    };
    // As in etcd: 5 seconds for a slow disk plus two elections.
    config.request_timeout = Duration::from_secs(5) + 2 * config.election_timeout;
    config.watch_progress_interval = config.watch_progress_interval.max(PROGRESS_INTERVAL_MIN);
    config.services_prefix = normalize_prefix(&config.services_prefix);
    // With `ca-file` too, the common name of a client certificate identifies a user.
    config.client_cert_auth |= !raw.text("ca-file").is_empty();
}

fn initial_cluster(config: &Config, raw: &RawSettings) -> Result<Vec<InitialMember>, ConfigError> {
    const NAME: &str = "initial-cluster";
    let text = raw.text(NAME);
    if text.is_empty() {
        // As in etcd, the default is a single-member cluster at the advertised peer URLs.
        let peer_urls = config.initial_advertise_peer_urls.clone();
        return Ok(vec![InitialMember { name: config.name.clone(), peer_urls }]);
    }
    parse_members(&text).map_err(|error| {
        let pairs = by_name(NAME).map_or_default(Setting::expected);
        raw.expected(NAME, pairs + &invalid_part(&text, &error.0))
    })
}

/// Returns `<name>.etcd`. If the name was quoted and a directory exists for the quoted name,
/// returns that directory, because the member's data is there.
fn default_data_dir(raw: &RawSettings, name: &str) -> PathBuf {
    let quoted_name = raw.get("name").and_then(|value| value.quoted.as_ref());
    let quoted_dir = quoted_name.map(|name| PathBuf::from(format!("{name}.etcd")));
    quoted_dir.filter(|dir| dir.exists()).unwrap_or_else(|| PathBuf::from(format!("{name}.etcd")))
}

fn bcrypt_cost(raw: &RawSettings, notices: &mut Vec<String>) -> u32 {
    const NAME: &str = "bcrypt-cost";
    let cost: u64 = raw.value(NAME);
    if BCRYPT_COSTS.contains(&cost) {
        return cost as u32;
    }
    let (source, default) = (raw.effective(NAME).source, RawSettings::default().value(NAME));
    notices.push(format!("option {source}: {cost} is outside the range 4 to 31; using {default}"));
    default
}

fn quota(raw: &RawSettings, notices: &mut Vec<String>) -> Option<u64> {
    let bytes = match raw.value::<i64>("quota-backend-bytes") {
        0 => Some(QUOTA_DEFAULT_BYTES),
        bytes => u64::try_from(bytes).ok(),
    };
    if bytes.is_some_and(|bytes| bytes > QUOTA_WARN_BYTES) {
        notices.push(format!(
            "option {}: restarts and snapshots are slow above 8 GiB",
            raw.effective("quota-backend-bytes").source
        ));
    }
    bytes
}

/// Reads `history-bytes-max`. Unless it is set, only the default retention has a limit.
fn limit_history(config: &mut Config, raw: &RawSettings) {
    let bytes = u64::try_from(raw.value::<i64>("history-bytes-max")).ok();
    config.is_history_default = bytes.is_none() && raw.text("auto-compaction-retention").is_empty();
    config.history_bytes_max = if config.is_history_default {
        let quota = config.quota_backend_bytes.filter(|&quota| quota >= HISTORY_QUOTA_MIN);
        quota.unwrap_or(QUOTA_DEFAULT_BYTES) / 2
    } else {
        bytes.unwrap_or(0)
    };
}

/// Combines `auto-compaction-mode` and `auto-compaction-retention`.
///
/// If neither is set, the default retention applies. Otherwise etcd's rules
/// apply: the mode is `periodic` if only the retention is set (`1` is an hour, not a revision), and
/// `periodic` without a retention disables compaction.
fn auto_compaction(
    raw: &RawSettings,
    notices: &mut Vec<String>,
) -> Result<AutoCompaction, ConfigError> {
    let RawSetting { text: mode, source: mode_source, .. } = raw.effective("auto-compaction-mode");
    let retention = raw.get("auto-compaction-retention").filter(|value| !value.text.is_empty());
    let mode = match (raw.get("auto-compaction-mode"), retention) {
        (None, Some(_)) => "periodic",
        _ => mode.as_str(),
    };
    let (retention, retention_source) = match retention {
        Some(value) => (value.text.clone(), value.source.clone()),
        None if mode.eq_ignore_ascii_case("periodic") => {
            notices.push(
                "option auto-compaction-mode: periodic has no effect without auto-compaction-retention; \
                 history grows until it is compacted or reaches history-bytes-max"
                    .to_owned(),
            );
            return Ok(AutoCompaction::Off);
        }
        None if mode.eq_ignore_ascii_case("revision") => return Ok(AutoCompaction::Default),
        None => (String::new(), mode_source.clone()), // the mode is rejected below
    };
    let retention_error = |expected: &str| ConfigError::Rule {
        setting: retention_source.clone(),
        value: retention.clone(),
        reason: format!("expected {expected}"),
    };
    match mode.to_ascii_lowercase().as_str() {
        "revision" => match parse_u64(&retention) {
            Some(0) => Ok(AutoCompaction::Off),
            Some(revisions) => Ok(AutoCompaction::Revisions(revisions)),
            // etcd retains one revision for each nanosecond, so in effect it never compacts.
            None if parse_duration(&retention).is_some() => {
                notices.push(format!(
                    "option {retention_source}: a duration disables compaction in revision mode; \
                     set auto-compaction-mode to periodic"
                ));
                Ok(AutoCompaction::Off)
            }
            None => Err(retention_error(
                "the number of revisions to retain, because the mode is revision; 0 disables compaction",
            )),
        },
        "periodic" => {
            let period = match parse_u64(&retention) {
                Some(hours) => hours.checked_mul(3600).map(Duration::from_secs),
                None => parse_duration(&retention),
            };
            match period {
                Some(Duration::ZERO) => Ok(AutoCompaction::Off),
                Some(period) => Ok(AutoCompaction::Period(period)),
                None => Err(retention_error(
                    "a duration such as 5m or 1h30m, or a number of hours, because the mode is periodic; 0 disables compaction",
                )),
            }
        }
        _ => Err(ConfigError::Rule {
            setting: mode_source,
            value: mode.to_owned(),
            reason: "expected revision or periodic".to_owned(),
        }),
    }
}

fn log_outputs(raw: &RawSettings) -> Result<Vec<LogOutput>, ConfigError> {
    let mut words = raw.words("log-outputs");
    words.dedup();
    if words.is_empty() {
        words.push("default".to_owned());
    }
    if words.len() > 1 && words.iter().any(|w| w == "default") {
        let RawSetting { text, source, .. } = raw.effective("log-outputs");
        return Err(ConfigError::Rule {
            setting: source,
            value: text,
            reason: "expected default alone, or a comma-separated list of stderr, stdout, systemd/journal and file paths"
                .to_owned(),
        });
    }
    let mut outputs = Vec::new();
    for word in words {
        let output = match word.as_str() {
            "default" | "stderr" | "systemd/journal" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            path => LogOutput::File(PathBuf::from(path)),
        };
        if !outputs.contains(&output) {
            outputs.push(output);
        }
    }
    Ok(outputs)
}

impl Default for Config {
    /// Returns the configuration in which every option has its default.
    fn default() -> Config {
        match build(&RawSettings::default(), true, &mut Vec::new()) {
            Ok(config) => config,
            // A test checks that the defaults in the option table are valid.
            Err(error) => unreachable!("the defaults are valid: {error}"),
        }
    }
}
