//! Builds the typed [`Config`] from the merged, unparsed values of all sources.

use std::path::PathBuf;
use std::time::Duration;

use super::error::ConfigError;
use super::members::{InitialMember, parse_members};
use super::raw::{RawSetting, RawSettings};
use super::settings::{Setting, by_name, invalid_part};
use super::{
    AuditFile, AuthSettings, AutoCompaction, BootstrapSettings, ClientLimits, ClusterState, Config,
    KeyspaceSettings, LogFormat, LogOutput, LogSettings, MailboxCapacities, MemberUrls,
    MembershipSettings, MetricsDetail, ProxyConfig, ProxyMode, RaftSettings, ServingSettings,
    StorageSettings, UiListeners, discovery, effects, rules,
};
use callboard_common::go_values::{parse_duration, parse_i64, parse_u64};

/// The quota when `quota-backend-bytes` is 0, as in etcd.
pub(super) const QUOTA_DEFAULT_BYTES: u64 = 2 << 30;
/// Larger quotas cause a warning, as in etcd.
const QUOTA_WARN_BYTES: u64 = 8 << 30;
/// History does not make room under a smaller quota. etcd's tests set one to provoke NOSPACE by
/// overwriting a key.
const HISTORY_QUOTA_MIN: u64 = 1 << 20;

impl Config {
    /// Returns the quota under which the history must leave room, which only the default one does.
    pub fn history_quota(&self) -> Option<u64> {
        let is_default = self.keyspace.auto_compaction == AutoCompaction::Default;
        self.keyspace.quota_backend_bytes.filter(|&quota| is_default && quota >= HISTORY_QUOTA_MIN)
    }
}
/// The valid costs of bcrypt. Any other value is replaced by the default, as in etcd.
const BCRYPT_COSTS: std::ops::RangeInclusive<u64> = 4..=31;
const BCRYPT_COST_DEFAULT: u32 = 10;
/// The shortest interval between progress notifications of a watch, as in etcd.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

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

    let name = raw.text("name");
    let initial_advertise_peer_urls = raw.urls("initial-advertise-peer-urls")?;
    let initial_cluster = match raw.get("initial-cluster") {
        Some(value) if !value.text.is_empty() => parse_members(&value.text).map_err(|error| {
            let pairs = by_name("initial-cluster").map(Setting::expected).unwrap_or_default();
            raw.expected("initial-cluster", pairs + &invalid_part(&value.text, &error.0))
        })?,
        // As in etcd, the default is a single-member cluster at the advertised peer URLs.
        _ => vec![InitialMember {
            name: name.clone(),
            peer_urls: initial_advertise_peer_urls.clone(),
        }],
    };
    let config = Config {
        data_dir: raw.path("data-dir").unwrap_or_else(|| default_data_dir(raw, &name)),
        wal_dir: raw.path("wal-dir"),
        urls: MemberUrls {
            listen_client: raw.urls("listen-client-urls")?,
            advertise_client: raw.urls("advertise-client-urls")?,
            listen_peer: raw.urls("listen-peer-urls")?,
            initial_advertise_peer: initial_advertise_peer_urls,
            listen_metrics: raw.urls("listen-metrics-urls")?,
            listen_client_http: raw.urls("listen-client-http-urls")?,
        },
        bootstrap: BootstrapSettings {
            initial_cluster,
            initial_cluster_state: match raw.text("initial-cluster-state").as_str() {
                "existing" => ClusterState::Existing,
                _ => ClusterState::New,
            },
            initial_cluster_token: raw.text("initial-cluster-token"),
            wait_for_all_founders: raw.bool("wait-for-all-founders")?,
            unsafe_quorum_bootstrap: raw.bool("unsafe-quorum-bootstrap")?,
            adopt_etcd_data: raw.bool("adopt-etcd-data")?,
            force_new_cluster: raw.bool("force-new-cluster")?,
            discovery: discovery::read(raw)?,
        },
        membership: MembershipSettings {
            strict_reconfig_check: raw.bool("strict-reconfig-check")?,
            max_learners: raw.count("max-learners")?,
            promote_learners: raw.bool("promote-learners")?,
            auto_rejoin: raw.bool("auto-rejoin")?,
        },
        raft: RaftSettings {
            heartbeat_interval_ms: raw.count("heartbeat-interval")?,
            election_timeout_ms: raw.count("election-timeout")?,
            pre_vote: raw.bool("pre-vote")?,
        },
        storage: storage(raw)?,
        keyspace: keyspace(raw, notices)?,
        serving: serving(raw)?,
        limits: limits(raw)?,
        backup: super::backup::read(raw)?,
        services_prefix: super::services::prefix(raw),
        dns: super::services::dns(raw)?,
        client_tls: super::tls::client_port(raw, notices)?,
        peer_tls: super::tls::peer_port(raw)?,
        auth: AuthSettings {
            token: super::auth_token::read(raw, notices)?,
            token_ttl: Duration::from_secs(raw.count("auth-token-ttl")?),
            bcrypt_cost: bcrypt_cost(raw, notices)?,
            client_cert_auth: super::tls::client_cert_auth(raw)?,
            metrics_auth: raw.bool("metrics-auth")?,
        },
        log: LogSettings {
            level: log_level(raw)?,
            format: match raw.text("log-format").as_str() {
                "auto" => LogFormat::Auto,
                "json" => LogFormat::Json,
                _ => LogFormat::Console,
            },
            outputs: log_outputs(raw)?,
            warning_apply_duration: raw.duration("warning-apply-duration")?,
            warning_unary_request_duration: raw.duration("warning-unary-request-duration")?,
            audit: audit_log(raw)?,
        },
        mailbox: MailboxCapacities {
            raft_node: raw.size("mailbox-raft-node")?,
            wal_writer: raw.size("mailbox-wal-writer")?,
            store: raw.size("mailbox-store")?,
            snapshotter: raw.size("mailbox-snapshotter")?,
            peer: raw.size("mailbox-peer")?,
            peer_inbox: raw.size("mailbox-peer-inbox")?,
            watch: raw.size("mailbox-watch")?,
            dns: raw.size("mailbox-dns")?,
            large_reads: raw.size("mailbox-large-reads")?,
        },
        proxy: proxy(raw)?,
        name,
    };
    effects::report_unused(&config, raw, notices);
    rules::validate(&config, raw, advertise_required, notices)?;
    Ok(config)
}

fn storage(raw: &RawSettings) -> Result<StorageSettings, ConfigError> {
    Ok(StorageSettings {
        snapshot_count: raw.count_or_default("snapshot-count")?,
        snapshot_catchup_entries: raw.count_or_default("snapshot-catchup-entries")?,
        snapshot_wal_ratio_percent: raw.count("snapshot-wal-ratio-percent")?,
        snapshot_wal_bytes_min: raw.count("snapshot-wal-bytes-min")?,
        max_snapshots: raw.count("max-snapshots")?,
        max_wals: raw.count("max-wals")?,
        wal_segment_bytes: raw.count("wal-segment-bytes")?,
        unsafe_no_fsync: raw.bool("unsafe-no-fsync")?,
        scrub_interval: raw.duration("scrub-interval")?,
        corrupt_check_time: corrupt_check_time(raw)?,
    })
}

fn keyspace(raw: &RawSettings, notices: &mut Vec<String>) -> Result<KeyspaceSettings, ConfigError> {
    Ok(KeyspaceSettings {
        quota_backend_bytes: quota(raw, notices)?,
        quota_auto_disarm: raw.bool("quota-auto-disarm")?,
        auto_compaction: auto_compaction(raw, notices)?,
        history_bytes_max: history_bytes_max(raw)?,
        is_history_default: raw.text("auto-compaction-retention").is_empty()
            && raw.read("history-bytes-max", parse_i64)? < 0,
    })
}

fn serving(raw: &RawSettings) -> Result<ServingSettings, ConfigError> {
    Ok(ServingSettings {
        max_request_bytes: raw.count("max-request-bytes")?,
        max_txn_ops: raw.count("max-txn-ops")?,
        max_concurrent_streams: match raw.count("max-concurrent-streams")? {
            0 => u32::MAX,
            streams => u32::try_from(streams).unwrap_or(u32::MAX),
        },
        grpc_keepalive_min_time: raw.duration("grpc-keepalive-min-time")?,
        grpc_keepalive_interval: raw.duration("grpc-keepalive-interval")?,
        grpc_keepalive_timeout: raw.duration("grpc-keepalive-timeout")?,
        enable_grpc_gateway: raw.bool("enable-grpc-gateway")?,
        enable_v2: raw.bool("enable-v2")?,
        ui: match raw.text("ui-listeners").as_str() {
            _ if !raw.bool("ui")? => UiListeners::Off,
            "http" => UiListeners::Http,
            "metrics" => UiListeners::Metrics,
            _ => UiListeners::Clients,
        },
        http_workers: match raw.size("http-workers")? {
            0 => match std::thread::available_parallelism().map_or(1, std::num::NonZero::get) {
                ..4 => 1,
                cores => cores / 2,
            },
            workers => workers,
        },
        watch_progress_notify_interval: progress_interval(raw)?,
        cors: raw.words_or_all("cors"),
        host_whitelist: raw.words_or_all("host-whitelist"),
        metrics: match raw.text("metrics").as_str() {
            "extensive" => MetricsDetail::Extensive,
            _ => MetricsDetail::Basic,
        },
    })
}

/// Returns `<name>.etcd`. If the name was quoted and a directory exists for the quoted name,
/// returns that directory, because the member's data is there.
fn default_data_dir(raw: &RawSettings, name: &str) -> PathBuf {
    let quoted_name = raw.get("name").and_then(|value| value.quoted.as_ref());
    let quoted_dir = quoted_name.map(|name| PathBuf::from(format!("{name}.etcd")));
    quoted_dir.filter(|dir| dir.exists()).unwrap_or_else(|| PathBuf::from(format!("{name}.etcd")))
}

fn progress_interval(raw: &RawSettings) -> Result<Duration, ConfigError> {
    const NAME: &str = "watch-progress-notify-interval";
    let interval = raw.duration(NAME)?;
    if interval.is_zero() {
        let default = by_name(NAME).and_then(|setting| parse_duration(setting.default));
        return Ok(default.unwrap_or(PROGRESS_INTERVAL_MIN));
    }
    Ok(interval.max(PROGRESS_INTERVAL_MIN))
}

fn bcrypt_cost(raw: &RawSettings, notices: &mut Vec<String>) -> Result<u32, ConfigError> {
    const NAME: &str = "bcrypt-cost";
    let cost = raw.count(NAME)?;
    if BCRYPT_COSTS.contains(&cost) {
        return Ok(cost as u32);
    }
    let source = raw.effective(NAME).source;
    notices.push(format!(
        "option {source}: {cost} is outside the range 4 to 31; using {BCRYPT_COST_DEFAULT}"
    ));
    Ok(BCRYPT_COST_DEFAULT)
}

/// Corruption checks run on heartbeats, so the interval is at least one heartbeat, or zero for off.
fn corrupt_check_time(raw: &RawSettings) -> Result<Duration, ConfigError> {
    let time = raw.duration("corrupt-check-time")?;
    let heartbeat = Duration::from_millis(raw.count("heartbeat-interval")?);
    Ok(if time.is_zero() { time } else { time.max(heartbeat) })
}

fn limits(raw: &RawSettings) -> Result<ClientLimits, ConfigError> {
    Ok(ClientLimits {
        connections: raw.size("max-connections")?,
        connections_per_address: Some(raw.size("max-connections-per-address")?)
            .filter(|max| *max > 0),
        idle_timeout: raw.duration("http-idle-timeout")?,
        stalled_timeout: raw.duration("stalled-client-timeout")?,
        leases: raw.size("max-requests-leases")?,
        writes: raw.size("max-requests-writes")?,
        reads: raw.size("max-requests-reads")?,
        large: raw.size("max-requests-large")?,
        held: raw.size("max-requests-held")?,
        response_bytes: match raw.count("max-response-bytes")? {
            0 => None,
            1..1_048_576 => {
                return Err(raw.expected("max-response-bytes", "0, or at least 1048576"));
            }
            bytes => Some(bytes),
        },
        watches: raw.size("max-watches-per-connection")?,
    })
}

fn audit_log(raw: &RawSettings) -> Result<Option<AuditFile>, ConfigError> {
    let path = raw.text("audit-log");
    if path.is_empty() {
        return Ok(None);
    }
    Ok(Some(AuditFile {
        path: path.into(),
        max_bytes: raw.count("audit-log-max-bytes")?,
        max_files: raw.count("audit-log-max-files")? as u32,
    }))
}

fn proxy(raw: &RawSettings) -> Result<ProxyConfig, ConfigError> {
    let millis = |name| Ok(Duration::from_millis(raw.count(name)?));
    Ok(ProxyConfig {
        mode: match raw.text("proxy").as_str() {
            "on" => ProxyMode::On,
            "readonly" => ProxyMode::ReadOnly,
            _ => ProxyMode::Off,
        },
        failure_wait: millis("proxy-failure-wait")?,
        refresh_interval: millis("proxy-refresh-interval")?,
        dial_timeout: millis("proxy-dial-timeout")?,
        write_timeout: millis("proxy-write-timeout")?,
        read_timeout: millis("proxy-read-timeout")?,
    })
}

fn quota(raw: &RawSettings, notices: &mut Vec<String>) -> Result<Option<u64>, ConfigError> {
    let bytes = match raw.read("quota-backend-bytes", parse_i64)? {
        0 => Some(QUOTA_DEFAULT_BYTES),
        bytes => u64::try_from(bytes).ok(),
    };
    if bytes.is_some_and(|bytes| bytes > QUOTA_WARN_BYTES) {
        notices.push(format!(
            "option {}: restarts and snapshots are slow above 8 GiB",
            raw.effective("quota-backend-bytes").source
        ));
    }
    Ok(bytes)
}

/// Returns `history-bytes-max`. Unless it is set, only the default retention has a limit.
fn history_bytes_max(raw: &RawSettings) -> Result<u64, ConfigError> {
    if let Ok(bytes) = u64::try_from(raw.read("history-bytes-max", parse_i64)?) {
        return Ok(bytes);
    }
    let has_retention = !raw.text("auto-compaction-retention").is_empty();
    let quota = quota(raw, &mut Vec::new())?.filter(|&quota| quota >= HISTORY_QUOTA_MIN);
    Ok(if has_retention { 0 } else { quota.unwrap_or(QUOTA_DEFAULT_BYTES) / 2 })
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

fn log_level(raw: &RawSettings) -> Result<String, ConfigError> {
    if raw.get("log-level").is_none() && raw.bool("debug")? {
        return Ok("debug".to_owned());
    }
    Ok(raw.text("log-level"))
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
