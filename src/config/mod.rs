//! A member's configuration: the typed [`Config`], read from flags, environment variables or a
//! configuration file.
//!
//! Each option is one row of [`settings::SETTINGS`], which drives [`flags`], [`mod@env`],
//! [`mod@file`], `--help` and `config/callboard.toml`. `raw` holds the merged, unparsed values,
//! `build` converts them to a [`Config`], and `rules` validates combinations of options. Option
//! names follow etcd. This module opens no sockets and reads only the configuration file.

mod auth_token;
mod backup;
mod build;
mod decode;
mod discovery;
mod effects;
pub mod env;
mod error;
pub mod file;
pub mod flags;
mod members;
mod memory;
mod raw;
mod reload;
mod rules;
mod services;
pub mod settings;
mod source;
#[cfg(test)]
mod tests;
mod tls;
mod tree;
mod url;

use std::path::PathBuf;
use std::time::Duration;

pub use self::auth_token::AuthToken;
pub use self::error::{ConfigError, ExitStatus, ValueSource};
pub use self::members::{InitialMember, InvalidMember, have_same_addresses, parse_members};
pub use self::memory::MemoryTable;
pub use self::reload::{Change, ConfigFile, Reloaded};
pub use self::rules::verify_bootstrap;
pub use self::services::DnsSettings;
pub use self::source::{ConfigSources, IgnoredDirectory};
pub use self::tls::{PeerTls, PortTls};
pub use self::url::{Scheme, Url, UrlError};
pub use callboard_common::go_values::{parse_bool, parse_duration, unquoted};

/// The etcd version that Callboard reports. Clients use it for feature detection.
pub const ETCD_VERSION: &str = "3.6.0";

/// The complete configuration of a process. Field names follow etcd's options.
///
/// A `Config` is valid, except for the options that only a member without data uses.
/// [`verify_bootstrap`] checks those.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// The name of this member.
    pub name: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// A separate directory for the WAL. `None` means inside the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The URLs that the member listens on and advertises.
    pub urls: MemberUrls,
    /// How the member founds or joins a cluster.
    pub bootstrap: BootstrapSettings,
    /// The rules for membership changes.
    pub membership: MembershipSettings,
    /// Raft's timing and elections.
    pub raft: RaftSettings,
    /// Snapshots, the WAL, and the checks of their integrity.
    pub storage: StorageSettings,
    /// The quota and the retention of history.
    pub keyspace: KeyspaceSettings,
    /// Which APIs are served, and how.
    pub serving: ServingSettings,
    /// Limits on connections and concurrent requests.
    pub limits: ClientLimits,
    /// Continuous backup, if enabled.
    pub backup: Option<BackupSettings>,
    /// The prefix of the keys that are service instances. Ends with a slash.
    pub services_prefix: String,
    /// The DNS server, if enabled.
    pub dns: Option<DnsSettings>,
    /// TLS for the client port.
    pub client_tls: PortTls,
    /// TLS between members.
    pub peer_tls: PeerTls,
    pub auth: AuthSettings,
    pub log: LogSettings,
    /// The capacity of each actor's mailbox.
    pub mailbox: MailboxCapacities,
    /// Whether the process is a proxy, and its timeouts.
    pub proxy: ProxyConfig,
}

/// The URLs that the member listens on and advertises.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberUrls {
    /// The URLs to listen on for client traffic.
    pub listen_client: Vec<Url>,
    /// The client URLs that this member advertises to the cluster.
    pub advertise_client: Vec<Url>,
    /// The URLs to listen on for peer traffic.
    pub listen_peer: Vec<Url>,
    /// The peer URLs that this member advertises at bootstrap.
    pub initial_advertise_peer: Vec<Url>,
    /// Additional listeners that serve only `/metrics` and the health checks.
    pub listen_metrics: Vec<Url>,
    /// Separate listeners for the HTTP APIs. If empty, the client port serves them.
    pub listen_client_http: Vec<Url>,
}

/// How the member founds or joins a cluster.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent option")]
pub struct BootstrapSettings {
    /// The initial members, in the configured order. Used only at bootstrap.
    pub initial_cluster: Vec<InitialMember>,
    /// Whether the member starts a new cluster or joins one. Used only at bootstrap.
    pub initial_cluster_state: ClusterState,
    /// An input to the cluster ID and the member IDs. Used only at bootstrap.
    pub initial_cluster_token: String,
    /// Found a new cluster only when all initial members are running.
    pub wait_for_all_founders: bool,
    /// Start without data after reports from a quorum, whatever else is configured.
    pub unsafe_quorum_bootstrap: bool,
    /// Start a new single-member cluster from this member's data.
    pub force_new_cluster: bool,
    /// Take over the data directory if it belongs to etcd.
    pub adopt_etcd_data: bool,
    /// How the initial members find each other. Used only at bootstrap.
    pub discovery: Discovery,
}

/// The rules for membership changes.
#[derive(Clone, Debug, PartialEq)]
pub struct MembershipSettings {
    /// Reject membership changes that would cause a loss of quorum.
    pub strict_reconfig_check: bool,
    /// The maximum number of learners in the cluster.
    pub max_learners: u64,
    /// Promote learners automatically once they have caught up.
    pub promote_learners: bool,
    /// Ask the leader for a replacement if this member's data is lost or corrupt.
    pub auto_rejoin: bool,
}

/// Raft's timing and elections.
#[derive(Clone, Debug, PartialEq)]
pub struct RaftSettings {
    /// The length of a Raft tick, and the time between the leader's heartbeats.
    pub heartbeat_interval_ms: u64,
    /// How long a follower waits for its leader. Rounded up to whole heartbeats.
    pub election_timeout_ms: u64,
    /// Enable Raft's pre-vote phase.
    pub pre_vote: bool,
}

/// Snapshots, the WAL, and the checks of their integrity.
#[derive(Clone, Debug, PartialEq)]
pub struct StorageSettings {
    /// Entries after which a snapshot may be taken, if the WAL is large enough as well.
    pub snapshot_count: u64,
    /// Entries kept in memory after a snapshot, for followers that are slightly behind.
    pub snapshot_catchup_entries: u64,
    /// A snapshot is due when the WAL written since the last one exceeds both this percentage of
    /// the snapshot's size and `snapshot_wal_bytes_min`.
    pub snapshot_wal_ratio_percent: u64,
    /// The minimum WAL size that triggers a snapshot.
    pub snapshot_wal_bytes_min: u64,
    /// Snapshots kept on disk; 0 keeps all.
    pub max_snapshots: u64,
    /// Unused: a WAL segment is deleted once no retained snapshot needs it.
    pub max_wals: u64,
    /// The size to which a WAL segment is preallocated.
    pub wal_segment_bytes: u64,
    /// Do not sync to disk. A crash can then lose acknowledged writes.
    pub unsafe_no_fsync: bool,
    /// The interval between scrubbing passes. Zero disables them.
    pub scrub_interval: Duration,
    /// The interval between corruption checks. Zero disables them.
    pub corrupt_check_time: Duration,
}

/// The quota and the retention of history.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyspaceSettings {
    /// The keyspace size above which writes are rejected. `None` means unlimited.
    pub quota_backend_bytes: Option<u64>,
    /// Clear this member's NOSPACE alarm when there is space again.
    pub quota_auto_disarm: bool,
    /// The compaction policy (`auto-compaction-mode` and `auto-compaction-retention`).
    pub auto_compaction: AutoCompaction,
    /// The size of old values at which history is compacted regardless of `auto_compaction`, or 0.
    pub history_bytes_max: u64,
    /// Whether no option asks for a certain amount of history, so that it may yield to memory.
    pub is_history_default: bool,
}

/// Which APIs are served, and how.
#[derive(Clone, Debug, PartialEq)]
pub struct ServingSettings {
    /// The maximum request size.
    pub max_request_bytes: u64,
    /// The maximum number of operations in a transaction.
    pub max_txn_ops: u64,
    /// The maximum number of concurrent streams per HTTP/2 connection.
    pub max_concurrent_streams: u32,
    /// The minimum interval between client pings. Clients that ping more often are disconnected.
    pub grpc_keepalive_min_time: Duration,
    /// The idle time after which a client is pinged. Zero disables pings.
    pub grpc_keepalive_interval: Duration,
    /// How long to wait for a ping response before disconnecting. Zero means no timeout.
    pub grpc_keepalive_timeout: Duration,
    /// Serve the v3 API as JSON under `/v3/`.
    pub enable_grpc_gateway: bool,
    /// Serve the v2 API under `/v2/`.
    pub enable_v2: bool,
    /// Where the dashboard is served.
    pub ui: UiListeners,
    /// The number of HTTP threads, at least 1. With 1, HTTP shares the RaftNode and Store thread.
    pub http_workers: usize,
    /// How often an idle watch with `progress_notify` gets the current revision.
    pub watch_progress_notify_interval: Duration,
    /// The allowed browser origins. `*` allows all, `none` no foreign origin. Never empty.
    pub cors: Vec<String>,
    /// The accepted values of the `Host` header. `*` accepts all. Never empty.
    pub host_whitelist: Vec<String>,
    /// The level of detail of the metrics.
    pub metrics: MetricsDetail,
}

/// Settings for client authentication: tokens, passwords and certificates.
#[derive(Clone, Debug, PartialEq)]
pub struct AuthSettings {
    /// The kind of authentication tokens.
    pub token: AuthToken,
    /// How long a simple token stays valid after its last use.
    pub token_ttl: Duration,
    /// The cost of hashing a password.
    pub bcrypt_cost: u32,
    /// Whether the common name of a client certificate identifies a user (`client-cert-auth`).
    pub client_cert_auth: bool,
    /// Restrict `/metrics` to root while authentication is enabled.
    pub metrics_auth: bool,
}

/// Selects which messages a member logs, and how it writes them.
#[derive(Clone, Debug, PartialEq)]
pub struct LogSettings {
    /// The log level, as a name that [`crate::telemetry`] accepts.
    pub level: String,
    pub format: LogFormat,
    /// Where the log is written. Never empty.
    pub outputs: Vec<LogOutput>,
    /// The threshold for logging a slow apply.
    pub warning_apply_duration: Duration,
    /// The threshold for logging a slow request.
    pub warning_unary_request_duration: Duration,
    /// The audit log of changes and rejected requests, if enabled.
    pub audit: Option<AuditFile>,
}

/// The `backup-*` options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    /// The backup destination: a directory or `s3://BUCKET/PREFIX`.
    pub to: String,
    /// The file that contains the encryption key.
    pub key_file: Option<PathBuf>,
    /// The point-in-time recovery window.
    pub recovery_window: Duration,
    /// Retention tiers beyond that window, as (interval, maximum age). Each tier keeps one full
    /// backup per interval.
    pub tiers: Vec<(Duration, Duration)>,
    /// The interval between incremental backups.
    pub interval: Duration,
    /// The interval between full backups.
    pub full_interval: Duration,
}

/// The listeners that serve the dashboard: `ui` and `ui-listeners`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UiListeners {
    /// The dashboard is disabled.
    Off,
    /// All client listeners that serve HTTP.
    Clients,
    /// Only `listen-client-http-urls`.
    Http,
    /// Only `listen-metrics-urls`.
    Metrics,
}

/// `proxy` and the `proxy-*` options. A zero timeout means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxyConfig {
    /// Whether the process is a proxy.
    pub mode: ProxyMode,
    /// How long a failed endpoint is skipped.
    pub failure_wait: Duration,
    /// The interval between endpoint list updates. If zero, the list is read only at startup.
    pub refresh_interval: Duration,
    /// The timeout for connecting to an endpoint.
    pub dial_timeout: Duration,
    /// How long data sent to an endpoint may stay unacknowledged.
    pub write_timeout: Duration,
    /// How long an endpoint may take to send the next part of a response.
    pub read_timeout: Duration,
}

/// The values of `proxy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyMode {
    /// The process is a member.
    Off,
    /// The process is a proxy that forwards only GET requests.
    ReadOnly,
    /// The process is a proxy.
    On,
}

/// The values of `initial-cluster-state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// The members of `initial-cluster` start a new cluster.
    New,
    /// The member joins a running cluster.
    Existing,
}

/// How the initial members of a cluster find each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// No discovery: `initial-cluster` lists the members.
    Off,
    /// Through a token on a v2 discovery server.
    Url {
        /// The URL of the token's directory on the server. Replaces `initial-cluster-token`.
        url: String,
        /// `host:port` of the HTTP proxy for requests to the server.
        proxy: Option<String>,
        /// What to do if the cluster is already full.
        fallback: DiscoveryFallback,
    },
    /// Through a token on a v3 discovery server, using its JSON gateway.
    Token {
        /// The token. Replaces `initial-cluster-token`.
        token: String,
        /// The server's client URLs.
        endpoints: Vec<Url>,
        /// TLS for the `https` URLs among them.
        tls: Box<crate::tls::TlsConfig>,
        /// The connection timeout.
        dial_timeout: Duration,
        /// The request timeout.
        request_timeout: Duration,
    },
    /// Through DNS SRV records.
    Srv {
        /// The domain of the records.
        domain: String,
        /// The suffix of the service name; often empty.
        service_name: String,
    },
}

/// The values of `discovery-fallback`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscoveryFallback {
    /// The process exits.
    Exit,
    /// The process becomes a v2 proxy.
    Proxy,
}

/// The automatic compaction policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Keep recent revisions, as far as they leave room under the quota.
    Default,
    /// History grows until a client compacts it or it reaches `history_bytes_max`.
    Off,
    /// Keep this many revisions.
    Revisions(u64),
    /// Keep revisions for this long.
    Period(Duration),
}

/// The values of `metrics`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricsDetail {
    /// Counters and gauges, and the histograms that etcd always has.
    Basic,
    /// Additionally, request latency histograms.
    Extensive,
}

/// The values of `log-format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Short lines for people if the only output is a terminal on stderr, otherwise JSON.
    Auto,
    /// One JSON object per line.
    Json,
    /// Columns separated by tabs (`console` and `pretty`).
    Console,
}

/// One of the `log-outputs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error. `default` is a synonym, as is `systemd/journal`, since systemd captures it.
    Stderr,
    /// Standard output.
    Stdout,
    /// Lines are appended to this file.
    File(PathBuf),
}

/// Limits on clients: connections, and concurrent requests of each class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientLimits {
    /// Connections to each listener.
    pub connections: usize,
    /// Connections per client address. `None` means unlimited.
    pub connections_per_address: Option<usize>,
    /// How long an HTTP/1.1 connection may be idle.
    pub idle_timeout: Duration,
    /// How long a client may stop reading its response. Zero means no limit.
    pub stalled_timeout: Duration,
    /// Concurrent lease requests.
    pub leases: usize,
    /// Concurrent writes.
    pub writes: usize,
    /// Concurrent linearizable reads.
    pub reads: usize,
    /// Concurrent reads of many keys.
    pub large: usize,
    /// Concurrent long polls and streams.
    pub held: usize,
    /// Total bytes of large responses that wait to be read by clients. `None` for the
    /// [`MemoryTable`]'s.
    pub response_bytes: Option<u64>,
    /// v3 watches on one connection.
    pub watches: usize,
}

/// `audit-log` and the `audit-log-*` options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditFile {
    /// The file.
    pub path: PathBuf,
    /// Size at which the file is rotated.
    pub max_bytes: u64,
    /// Number of rotated files that are kept.
    pub max_files: u32,
}

/// The capacity of each mailbox, in messages, at least 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MailboxCapacities {
    /// Proposals and read requests queued for RaftNode.
    pub raft_node: usize,
    /// Batches queued for WalWriter.
    pub wal_writer: usize,
    /// Batches and requests queued for Store.
    pub store: usize,
    /// Commands queued for Snapshotter.
    pub snapshotter: usize,
    /// Outbound message batches queued for the peers' tasks.
    pub peer: usize,
    /// Inbound message batches from peers queued for RaftNode.
    pub peer_inbox: usize,
    /// Events queued for one watch. On overflow, the watch catches up from history.
    pub watch: usize,
    /// Queries queued for the DNS server.
    pub dns: usize,
    /// Large reads waiting for their turn.
    pub large_reads: usize,
}

impl MailboxCapacities {
    /// Returns the capacity of the mailbox with this key in the `[mailbox]` table.
    pub fn by_name(&self, name: &str) -> Option<usize> {
        Some(match name {
            "raft-node" => self.raft_node,
            "wal-writer" => self.wal_writer,
            "store" => self.store,
            "snapshotter" => self.snapshotter,
            "peer" => self.peer,
            "peer-inbox" => self.peer_inbox,
            "watch" => self.watch,
            "dns" => self.dns,
            "large-reads" => self.large_reads,
            _ => return None,
        })
    }
}

/// A valid configuration and the warnings that loading it produced.
#[derive(Clone, Debug, Default)]
pub struct LoadedConfig {
    /// The configuration.
    pub config: Config,
    /// Warnings to log once logging is set up, such as ignored options and unknown variables.
    pub notices: Vec<String>,
    /// The file that the configuration came from, if any.
    pub file: Option<ConfigFile>,
    /// The places that set the options.
    pub sources: ConfigSources,
    /// Where the member's data may be if a flag or variable is ignored by mistake.
    pub ignored_directories: Vec<IgnoredDirectory>,
}

/// Builds the configuration from flags, variables and the configuration file that one of them
/// names. Checks all rules except those of [`verify_bootstrap`].
pub fn load(flags: &flags::Flags, variables: &env::Variables) -> Result<LoadedConfig, ConfigError> {
    read(flags, variables, &mut Vec::new())
}

/// Like [`load`]. After an error, `notices` has the warnings so far, one of which may explain it.
pub fn read(
    flags: &flags::Flags,
    variables: &env::Variables,
    notices: &mut Vec<String>,
) -> Result<LoadedConfig, ConfigError> {
    let inputs = source::Inputs { flags: flags.clone(), variables: variables.clone() };
    let source::Combined { values, is_advertise_required } = inputs.combine(notices)?;
    Ok(LoadedConfig {
        config: build::build(&values, is_advertise_required, notices)?,
        notices: std::mem::take(notices),
        sources: inputs.sources(&values),
        ignored_directories: inputs.ignored_directories(&values),
        file: inputs.config_file().map(|_| ConfigFile::new(inputs, values)),
    })
}

/// Builds the configuration from `text`, the contents of the file `path`. For tests and fuzzing.
#[doc(hidden)]
pub fn load_text(path: &std::path::Path, text: &str) -> Result<LoadedConfig, ConfigError> {
    let mut notices = Vec::new();
    let (raw, is_toml) = file::parse(path, text, &mut notices)?;
    let config = build::build(&raw, is_toml, &mut notices)?;
    Ok(LoadedConfig { config, notices, ..LoadedConfig::default() })
}
