//! Declares every option: its name, type, default and help text, and its field in [`Config`].
//!
//! The table includes every flag of etcd 2.3 to 3.7 except 2.3's `--addr` family, which 3.x
//! dropped. A unit file written for etcd must either start this server or fail with a one-line
//! explanation.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use super::{
    Kind, Section, Setting,
    Unit::{Bytes, Milliseconds, Seconds},
    value,
};
use crate::config::{
    AuthToken, AutoCompaction, ClusterState, Dashboard, Discovery, InitialMember, LogFormat,
    LogOutput, MetricsDetail, PeerTls, PortTls, ProxyMode, Url,
};

/// Defines [`SETTINGS`] and [`Config`] from one list.
///
/// A row is `setting(name, kind, default, help)`, followed by any of the modifiers of [`Setting`].
/// `pub field: Type =` in front of it adds a field with the option's value. An option without a
/// field has no effect, or is an input to one of the `derived` fields, which `build` computes.
macro_rules! options {
    (
        derived { $($(#[$doc:meta])* pub $derived:ident: $derived_type:ty,)* }
        $($section:ident {$(
            $(pub $field:ident: $type:ty =)?
            setting($name:literal, $kind:expr, $default:expr, $help:literal)
            $(.$modifier:ident($($argument:expr)?))*;
        )*})*
    ) => {
        /// All options, in the order of `--help` and `config/callboard.toml`.
        pub const SETTINGS: &[Setting] = &[$($(
            Setting::new(Section::$section, $name, $kind, $default, $help)
                $(.$modifier($($argument)?))*,
        )*)*];

        /// The complete configuration of a process. An `Option` is `None` if the value is empty or 0.
        ///
        /// A `Config` is valid, except for the options that only a member without data uses.
        /// [`crate::config::verify_bootstrap`] checks those.
        #[derive(Clone, Debug, PartialEq)]
        pub struct Config {
            $($(#[$doc])* pub $derived: $derived_type,)*
            $($($(#[doc = concat!("The option `", $name, "`.")] pub $field: $type,)?)*)*
        }

        impl Config {
            /// Parses the valid `text` of each option. The derived fields remain empty.
            pub(in crate::config) fn parse(text: impl Fn(&'static str) -> String) -> Config {
                Config {
                    $($derived: Default::default(),)*
                    $($($($field: value::parse($name, &text($name)),)?)*)*
                }
            }
        }
    };
}

const NUMBER: Kind = Kind::Count(0, u64::MAX);
const CAPACITY: Kind = Kind::Count(1, 16_777_216);

const AUTH: &str = "authentication to discovery servers";
const NO_KEEPALIVE: &str = "each request to a discovery server uses a new connection";
const NO_PEER_TIMEOUTS: &str = "peer connections use built-in timeouts, and election-timeout decides when a leader counts as lost";
const NO_BBOLT: &str = "Callboard does not use bbolt";
const OBSOLETE: &str = "etcd has ignored it since 2.0";
pub const COMPARES_AT_STARTUP: &str = "etcd then compares its data with its peers before it serves; \
    Callboard verifies checksums at startup, and compares the members every corrupt-check-time";
pub const COMPARES_AFTER_COMPACTION: &str = "etcd then compares the members after each compaction; \
    Callboard compares them every corrupt-check-time";
pub const CHECKPOINTS_LEASES: &str =
    "the remaining TTL of long leases is always replicated and persisted";
pub const STOPS_FOR_DEFRAGMENTATION: &str = "etcd then reports NOT_SERVING while it defragments; \
    Callboard continues to serve, and to report SERVING";
const NO_LOOPBACK: &str = "the gateway does not connect to the member's own client port";
const NO_TRACING: &str = "etcd then sends traces; Callboard only logs the stages of requests that exceed warning-unary-request-duration";

options! {
    derived {
        /// The initial members, in the configured order. Used only at bootstrap.
        pub initial_cluster: Vec<InitialMember>,
        /// How the initial members find each other. Used only at bootstrap.
        pub discovery: Discovery,
        /// How long a write or a linearizable read may take.
        pub request_timeout: Duration,
        /// The keyspace size above which writes are rejected. `None` means unlimited.
        pub quota_backend_bytes: Option<u64>,
        pub auto_compaction: AutoCompaction,
        /// The size of old values at which history is compacted regardless of `auto_compaction`, or 0.
        pub history_bytes_max: u64,
        /// Whether no option asks for a certain amount of history, so that it may yield to memory.
        pub is_history_default: bool,
        /// The number of plain puts and deletions of single keys that a transaction may have.
        pub plain_txn_ops_max: usize,
        /// The window for point-in-time recovery.
        pub backup_recovery_window: Duration,
        /// Retention tiers beyond that window, as (interval between full backups, maximum age).
        pub backup_tiers: Vec<(Duration, Duration)>,
        /// The addresses of the DNS server, for both UDP and TCP. Empty if it is disabled.
        pub listen_dns: Vec<SocketAddr>,
        /// The name servers for the host names of instances. If empty, the system's are used.
        pub dns_resolvers: Vec<SocketAddr>,
        /// TLS for the client port.
        pub client_tls: PortTls,
        /// TLS between members.
        pub peer_tls: PeerTls,
        pub auth_token: AuthToken,
        /// Where the log is written. Never empty.
        pub log_outputs: Vec<LogOutput>,
    }

    Member {
        setting("merge-with-flags", Kind::Bool, "false",
            "Keep the flags and environment variables for the options that the configuration file does not set. Otherwise, as in etcd, a file replaces all of them.").not_in_etcd();
        setting("config-relative-paths", Kind::Bool, "false",
            "Resolve the configuration file's relative paths, such as cert-file and data-dir, from the directory of that file. Otherwise, as in etcd, they start at the working directory.").not_in_etcd().for_proxy();
        pub watch_config_file: bool = setting("watch-config-file", Kind::Bool, "false",
            "Reload the configuration file within a few seconds of each change, as on SIGHUP. For a file that is mounted into a container, such as a Kubernetes ConfigMap.").not_in_etcd();
        pub name: String = setting("name", Kind::Text, "default",
            "Name of this member. Must be unique in the cluster.").for_proxy();
        pub data_dir: PathBuf = setting("data-dir", Kind::Path, "",
            "Data directory, created with mode 0700. Defaults to <name>.etcd in the working directory.").for_proxy();
        pub wal_dir: Option<PathBuf> = setting("wal-dir", Kind::Path, "",
            "Dedicated directory for the write-ahead log, such as one on a separate disk. By default the log is inside data-dir.");
        pub listen_client_urls: Vec<Url> = setting("listen-client-urls", Kind::Urls, "http://localhost:2379",
            "Comma-separated URLs to listen on for client traffic. The scheme is http, https, unix or unixs, and the host an IP address or localhost. Requires advertise-client-urls, except in an etcd-style configuration file.").for_proxy();
        pub listen_peer_urls: Vec<Url> = setting("listen-peer-urls", Kind::Urls, "http://localhost:2380",
            "Comma-separated URLs to listen on for peer traffic. The scheme is http, https, unix or unixs, and the host an IP address or localhost.");
        pub heartbeat_interval: Duration = setting("heartbeat-interval", NUMBER, "100",
            "Interval between leader heartbeats, and the length of a Raft tick, in milliseconds. Set it to roughly the round-trip time between members.").unit(Milliseconds).cluster_wide();
        pub election_timeout: Duration = setting("election-timeout", NUMBER, "1000",
            "Time without a leader before a member starts an election, in milliseconds. At least 5 times heartbeat-interval, and at most 50000.").unit(Milliseconds).cluster_wide();
        setting("initial-election-tick-advance", Kind::Bool, "true",
            "Skip most of the first election timeout at startup.")
            .ignored("a sole member becomes the leader immediately, and a cluster elects one as soon as all voters are running");
        pub pre_vote: bool = setting("pre-vote", Kind::Bool, "true",
            "Enable Raft's pre-vote phase, which keeps a member that was partitioned from disrupting the cluster when it rejoins.").cluster_wide();
    }

    Storage {
        pub scrub_interval: Duration = setting("scrub-interval", Kind::Duration, "24h",
            "Interval at which the newest snapshot and the WAL are reread from the disk. Corrupt files are rewritten from memory. 0 disables scrubbing.").not_in_etcd();
        pub snapshot_count: u64 = setting("snapshot-count", NUMBER, "10000",
            "Number of log entries after which a snapshot is taken, provided that the log is also large enough (see snapshot-wal-*). 0 selects the default.").zero_is_default();
        pub snapshot_catchup_entries: u64 = setting("snapshot-catchup-entries", NUMBER, "5000",
            "Number of log entries retained after a snapshot, so that a slightly lagging follower can catch up without one. 0 selects the default.")
            .aliases(&["experimental-snapshot-catchup-entries", "experimental-snapshot-catch-up-entries"]).zero_is_default();
        pub snapshot_wal_ratio_percent: u64 = setting("snapshot-wal-ratio-percent", NUMBER, "100",
            "Take a snapshot when the log written since the last one exceeds both this percentage of the store's size, including history, and snapshot-wal-bytes-min.").not_in_etcd();
        pub snapshot_wal_bytes_min: u64 = setting("snapshot-wal-bytes-min", NUMBER, "67108864",
            "Minimum log size, in bytes, that triggers a snapshot by size.").unit(Bytes).not_in_etcd();
        pub max_snapshots: usize = setting("max-snapshots", NUMBER, "2",
            "Number of snapshots retained on disk; 0 retains all. If the newest one is corrupt, the previous one is used. etcd's default is 5.");
        pub wal_segment_bytes: u64 = setting("wal-segment-bytes", Kind::Count(1_048_576, 4_294_967_296), "67108864",
            "Size of a preallocated log segment, in bytes.").unit(Bytes).not_in_etcd();
        setting("quota-backend-bytes", Kind::Signed, "0",
            "Approximate size of keys and history, in bytes, above which writes are rejected. 0 selects 2147483648 (2 GiB); a negative value disables the quota.").unit(Bytes).cluster_wide();
        pub memory_limit: Option<usize> = setting("memory-limit", Kind::Count(0, u64::MAX), "0",
            "Memory, in bytes, within which the process stays: at least 33554432 (32 MiB). The limit of the container or the memory of the machine applies if it is lower, or if this is 0.").unit(Bytes).not_in_etcd().for_proxy();
        pub quota_auto_disarm: bool = setting("quota-auto-disarm", Kind::Bool, "true",
            "Clear the NOSPACE alarm once usage falls below 90% of the quota. If false, the alarm stays until `etcdctl alarm disarm`.").not_in_etcd();
        setting("auto-compaction-mode", Kind::Text, "revision",
            "How to interpret auto-compaction-retention: revision (a number of revisions) or periodic (a duration). If only the retention is set, the mode is periodic, as in etcd.").cluster_wide().empty_is_unset();
        setting("auto-compaction-retention", Kind::Text, "",
            "How much history to retain: a number of revisions, or a duration (5m, 1h30m; a bare number means hours). 0 disables automatic compaction. By default, both 100000 revisions and 10 minutes are retained. If only the periodic mode is set, the retention is 0, as in etcd.")
            .aliases(&["experimental-auto-compaction-retention"]).cluster_wide().empty_is_unset();
        setting("history-bytes-max", Kind::Signed, "-1",
            "Maximum size of old values, in bytes. Beyond it, history is compacted regardless of the retention. 0 sets no limit. -1 selects half the quota, or less if a member has little memory, or no limit if auto-compaction-retention is set.").unit(Bytes).not_in_etcd().cluster_wide();
        pub backup_to: Option<String> = setting("backup-to", Kind::Text, "",
            "Destination to which the leader backs up continuously: a directory, or s3://BUCKET/PREFIX with the standard AWS_* environment variables. Empty disables continuous backup.").not_in_etcd().cluster_wide();
        pub backup_key_file: Option<PathBuf> = setting("backup-key-file", Kind::Path, "",
            "File containing the backup encryption key: 64 hexadecimal digits, as printed by `openssl rand -hex 32`. Keep a copy elsewhere.").not_in_etcd().cluster_wide();
        setting("backup-keep", Kind::Text, "24h, 24h for 720h",
            "Backup retention: a point-in-time recovery window, followed by any number of tiers. The default can restore any point in the last 24h, and keeps one full backup per 24h for 720h.").not_in_etcd().cluster_wide();
        pub backup_interval: Duration = setting("backup-interval", Kind::Duration, "10s",
            "Interval between incremental backups. This is the recovery point objective if all members are lost.").not_in_etcd().cluster_wide();
        pub backup_full_interval: Duration = setting("backup-full-interval", Kind::Duration, "24h",
            "Interval between full backups. A restore replays the changes made since the last full backup.")
            .not_in_etcd().cluster_wide();
    }

    Clustering {
        pub initial_advertise_peer_urls: Vec<Url> = setting("initial-advertise-peer-urls", Kind::Urls, "http://localhost:2380",
            "Peer URLs to advertise to the other members. Must match this member's entry in initial-cluster.");
        pub advertise_client_urls: Vec<Url> = setting("advertise-client-urls", Kind::Urls, "http://localhost:2379",
            "Client URLs to advertise. Clients receive them in the member list.");
        setting("initial-cluster", Kind::Members, "",
            "Members of a new cluster, such as n1=http://a:2380,n2=http://b:2380. Repeat a name to give it several URLs. Defaults to this member alone. Ignored once the member has data.").cluster_wide().for_bootstrap();
        pub initial_cluster_state: ClusterState = setting("initial-cluster-state", Kind::Choice(&["new", "existing"]), "new",
            "Whether to bootstrap a new cluster or join an existing one. Ignored once the member has data.").for_bootstrap();
        pub initial_cluster_token: String = setting("initial-cluster-token", Kind::Text, "etcd-cluster",
            "Token that distinguishes this cluster's IDs from those of other clusters with the same URLs. Ignored once the member has data.").cluster_wide().for_bootstrap();
        pub strict_reconfig_check: bool = setting("strict-reconfig-check", Kind::Bool, "true",
            "Reject membership changes that could cause a loss of quorum.").cluster_wide();
        pub max_learners: usize = setting("max-learners", NUMBER, "1",
            "Maximum number of learners in the cluster.").aliases(&["experimental-max-learners"]).cluster_wide();
        pub promote_learners: bool = setting("promote-learners", Kind::Bool, "false",
            "Promote learners to voting members as soon as they have caught up.").not_in_etcd().cluster_wide();
        pub replica_max_stale: Option<Duration> = setting("replica-max-stale", Kind::Duration, "0s",
            "On a replica without a leader, serve the default reads of etcd's v3 clients from its own data, up to this age. Those reads are then not linearizable. 0s disables this.").not_in_etcd();
        pub wait_for_all_founders: bool = setting("wait-for-all-founders", Kind::Bool, "false",
            "Found a new cluster only when every initial member is running, rather than a quorum. auto-rejoin implies this.").not_in_etcd();
        pub founded_file: Option<PathBuf> = setting("founded-file", Kind::Path, "",
            "File outside the data directory in which the member records that its cluster has run. From then on, wait-for-all-founders applies. In a cluster of several members, the default is the data directory's path followed by .founded, or a file in /var/lib/callboard-founded under the service.").not_in_etcd().for_bootstrap();
        pub adopt_etcd_data: bool = setting("adopt-etcd-data", Kind::Bool, "false",
            "Take over etcd's data directory in place, once a quorum of the members has switched from etcd. A member with this option never founds an empty cluster. Ignored once the member has Callboard's data.").not_in_etcd();
        pub auto_rejoin: bool = setting("auto-rejoin", Kind::Bool, "false",
            "If this member's data is lost or corrupt at startup, ask the leader to replace it under a new ID. Needs at least three voting members.").not_in_etcd();
    }

    Clients {
        pub enable_v2: bool = setting("enable-v2", Kind::Bool, "true",
            "Serve the v2 API under /v2. etcd's default is false.");
        pub v2_poll_first_event_only: bool = setting("v2-poll-first-event-only", Kind::Bool, "false",
            "If several keys of a recursive v2 long poll change in one revision, send the first event and skip the others. Otherwise the client gets error 401, and must read the keys again.").not_in_etcd().reloadable();
        pub max_request_bytes: usize = setting("max-request-bytes", NUMBER, "1572864",
            "Maximum request size, in bytes.").unit(Bytes).cluster_wide().for_proxy();
        pub http_workers: usize = setting("http-workers", Kind::Count(0, 1024), "0",
            "Number of threads that serve clients. Raft never runs on one of them. 0 selects half the cores, and at least 1.").not_in_etcd().for_proxy();
        pub busy_poll_time: Duration = setting("busy-poll-time", Kind::Duration, "300us",
            "How long a thread polls for the next step of a write before it sleeps, at most 1ms. It polls only during a rapid sequence of single writes, and never if the member has started with fewer than two cores. 0 disables polling.").not_in_etcd();
        pub max_connections: usize = setting("max-connections", Kind::Count(1, 1_000_000), "50000",
            "Maximum connections per client listener; additional ones are closed. Lowered automatically to fit the open file limit. Listeners in listen-metrics-urls are limited to 64.").not_in_etcd().reloadable();
        pub max_connections_per_address: Option<usize> = setting("max-connections-per-address", NUMBER, "10000",
            "Maximum connections per client listener from a single address. 0 means unlimited.").not_in_etcd().reloadable();
        pub http_idle_timeout: Duration = setting("http-idle-timeout", Kind::Duration, "5m",
            "How long an idle HTTP/1.1 connection stays open.").not_in_etcd();
        pub stalled_timeout: Duration = setting("stalled-client-timeout", Kind::Duration, "1m",
            "Disconnect a client that has stopped reading its response for this long. 0 disables the timeout.").not_in_etcd();
        pub max_requests_leases: usize = setting("max-requests-leases", CAPACITY, "16384",
            "Maximum lease requests in flight; additional ones are rejected.").not_in_etcd().reloadable();
        pub max_requests_writes: usize = setting("max-requests-writes", CAPACITY, "16384",
            "Maximum writes in flight; additional ones are rejected.").not_in_etcd().reloadable();
        pub max_requests_reads: usize = setting("max-requests-reads", CAPACITY, "16384",
            "Maximum linearizable reads in flight; additional ones are rejected.").not_in_etcd().reloadable();
        pub max_requests_large: usize = setting("max-requests-large", CAPACITY, "64",
            "Maximum large reads (of many keys) that run at once; additional ones wait. No more than one per core is used.").not_in_etcd().reloadable();
        pub max_requests_held: usize = setting("max-requests-held", CAPACITY, "100000",
            "Maximum open long polls and streams; additional ones are rejected. Keep-alive streams have a separate limit of the same size.").not_in_etcd().reloadable();
        pub max_response_bytes: Option<usize> = setting("max-response-bytes", Kind::Count(0, u64::MAX), "0",
            "Maximum memory, in bytes, for responses that clients have not read yet. Beyond it, reads wait. 0 selects up to 128 MiB, plus the unused quota if memory is ample.").unit(Bytes).not_in_etcd().reloadable();
        pub max_watches_per_connection: usize = setting("max-watches-per-connection", CAPACITY, "100000",
            "Maximum v3 watches per client connection.").not_in_etcd().reloadable();
        pub cors: Vec<String> = setting("cors", Kind::Origins, "none",
            "Comma-separated origins whose web pages may use this server; requests from other origins are rejected. The value none allows only the server's own pages, and * allows all origins.").zero_is_default().for_proxy();
        pub host_whitelist: Vec<String> = setting("host-whitelist", Kind::List, "",
            "Comma-separated host names accepted in the Host header of requests other than gRPC, or * for all. Without it, a listener that has neither TLS nor authentication rejects public names other than the member's own, if it is on a loopback address or the member advertises only such addresses.").for_proxy();
        pub max_txn_ops: usize = setting("max-txn-ops", NUMBER, "128",
            "Maximum number of operations in a transaction. If this option is not set, a list of plain puts and deletions of single keys may be as long as max-batch-keys.").cluster_wide();
        pub max_batch_keys: usize = setting("max-batch-keys", NUMBER, "10000",
            "Maximum number of keys that PATCH or a folder command changes in one revision. The commands split a larger change. If max-txn-ops is higher, it applies instead.").not_in_etcd().cluster_wide();
        pub max_concurrent_streams: u32 = setting("max-concurrent-streams", Kind::Count(0, 4_294_967_295), "4294967295",
            "Maximum concurrent streams per HTTP/2 connection, capped at 32768. 0 selects the cap.").zero_is_default();
        pub enable_gateway: bool = setting("enable-grpc-gateway", Kind::Bool, "true",
            "Serve the v3 API as JSON under /v3.");
        setting("ui", Kind::Bool, "true",
            "Serve the dashboard at /ui/.").not_in_etcd();
        pub dashboard: Dashboard = setting("ui-listeners", Kind::Choice(&["clients", "http", "metrics"]), "clients",
            "Where to serve the dashboard: on all client listeners (clients), only on listen-client-http-urls (http), or only on listen-metrics-urls (metrics), which then also serve /kv, /services, /v3 and /cluster.").not_in_etcd();
        pub grpc_keepalive_min_time: Duration = setting("grpc-keepalive-min-time", Kind::Duration, "5s",
            "Minimum interval between client pings. A client that pings more often is disconnected.");
        pub grpc_keepalive_interval: Duration = setting("grpc-keepalive-interval", Kind::Duration, "2h",
            "Interval between pings to an idle client. 0 disables pings.");
        pub grpc_keepalive_timeout: Duration = setting("grpc-keepalive-timeout", Kind::Duration, "20s",
            "Disconnect a client that does not respond to a ping within this time. 0 disables the timeout.");
        pub watch_progress_interval: Duration = setting("watch-progress-notify-interval", Kind::Duration, "10m",
            "Interval between progress notifications to idle watches that request them; at least 100ms. 0 selects the default.")
            .aliases(&["experimental-watch-progress-notify-interval"]).zero_is_default();
        pub listen_client_http_urls: Vec<Url> = setting("listen-client-http-urls", Kind::Urls, "",
            "URLs to listen on for HTTP client traffic. If set, listen-client-urls serve only gRPC; otherwise they serve both.");
    }

    Services {
        pub services_prefix: String = setting("services-prefix", Kind::Text, callboard_common::services::DEFAULT_PREFIX,
            "Prefix of the keys that /services and DNS serve. Each instance is a key PREFIX/NAME/ID.").not_in_etcd().cluster_wide().zero_is_default();
        setting("listen-dns", Kind::List, "",
            "Comma-separated addresses on which to answer DNS queries for services over UDP and TCP, such as 127.0.0.1:8600. Empty disables DNS.").not_in_etcd();
        pub dns_domain: String = setting("dns-domain", Kind::Text, "callboard",
            "DNS zone of the services. A service is named NAME.service.DOMAIN.").not_in_etcd().needs("listen-dns");
        pub dns_datacenter: String = setting("dns-datacenter", Kind::Text, "dc1",
            "Datacenter that names may contain, as in NAME.service.DATACENTER.DOMAIN.").not_in_etcd().needs("listen-dns");
        pub dns_address_limit: Option<usize> = setting("dns-address-limit", Kind::Count(0, 4096), "0",
            "Maximum number of A or AAAA records in a DNS response, chosen at random. 0 returns all, which some resolvers reject for large services.").not_in_etcd().needs("listen-dns");
        pub dns_max_stale: Option<Duration> = setting("dns-max-stale", Kind::Duration, "0s",
            "How long a member that is cut off or behind keeps answering DNS queries. 0s means no limit.").not_in_etcd().needs("listen-dns");
        setting("dns-resolvers", Kind::List, "",
            "Comma-separated name servers, as IP or IP:PORT, that resolve the host names of instances. Empty uses the system's.").not_in_etcd().needs("listen-dns");
        pub dns_ttl: Duration = setting("dns-ttl", Kind::Duration, "0s",
            "How long resolvers may cache DNS responses, including negative ones.").not_in_etcd().needs("listen-dns");
        pub dns_user: Option<String> = setting("dns-user", Kind::Text, "",
            "User whose read permissions apply to DNS queries. While authentication is enabled, DNS refuses all queries without one.").not_in_etcd().needs("listen-dns");
    }

    Mailbox {
        pub mailbox_raft_node: usize = setting("mailbox-raft-node", CAPACITY, "4096",
            "Queue capacity for writes waiting for Raft. When it is full, writes are rejected. Reads and lease requests do not count.").not_in_etcd();
        pub mailbox_wal_writer: usize = setting("mailbox-wal-writer", CAPACITY, "64",
            "Queue capacity for batches waiting to be written to the log.").not_in_etcd();
        pub mailbox_apply: usize = setting("mailbox-apply", CAPACITY, "65536",
            "Queue capacity for committed entries waiting for the store. When it is full, new entries wait, and heartbeats continue.").not_in_etcd();
        pub mailbox_store: usize = setting("mailbox-store", CAPACITY, "4096",
            "Queue capacity for new watches waiting for the store. When it is full, further ones wait.").not_in_etcd();
        pub mailbox_snapshotter: usize = setting("mailbox-snapshotter", CAPACITY, "8",
            "Queue capacity for requests waiting for the snapshotter.").not_in_etcd();
        pub mailbox_peer: usize = setting("mailbox-peer", CAPACITY, "4096",
            "Queue capacity for batches waiting to be sent to peers. When it is full, batches are dropped and Raft resends them.").not_in_etcd();
        pub mailbox_peer_inbox: usize = setting("mailbox-peer-inbox", CAPACITY, "256",
            "Queue capacity for batches received from peers. When it is full, batches are dropped and the peer resends them.").not_in_etcd();
        pub mailbox_watch: usize = setting("mailbox-watch", CAPACITY, "128",
            "Queue capacity for the revisions of one watch stream. A stream that overflows it catches up from history. A long poll needs only one place.").not_in_etcd();
        pub mailbox_large_reads: usize = setting("mailbox-large-reads", CAPACITY, "16384",
            "Queue capacity for large reads that wait for a permit. When it is full, reads of the client with the most are rejected.").not_in_etcd();
        pub mailbox_dns: usize = setting("mailbox-dns", CAPACITY, "1024",
            "Queue capacity for DNS queries. When it is full, queries are answered with SERVFAIL.").not_in_etcd().needs("listen-dns");
    }

    Monitoring {
        pub metrics: MetricsDetail = setting("metrics", Kind::Choice(&["basic", "extensive"]), "basic",
            "Level of detail of the metrics. extensive adds a latency histogram for each RPC.").empty_is_unset();
        pub listen_metrics_urls: Vec<Url> = setting("listen-metrics-urls", Kind::Urls, "",
            "Additional URLs on which to serve /metrics and the health checks.");
        pub metrics_auth: bool = setting("metrics-auth", Kind::Bool, "false",
            "While authentication is enabled, restrict /metrics to root, authenticated by password, token or certificate.").not_in_etcd();
        pub warning_apply_duration: Duration = setting("warning-apply-duration", Kind::Duration, "100ms",
            "Log a warning if applying a batch of entries takes longer than this.").aliases(&["experimental-warning-apply-duration"]);
        pub slow_request: Duration = setting("warning-unary-request-duration", Kind::Duration, "300ms",
            "Log a warning if a request takes longer than this.").aliases(&["experimental-warning-unary-request-duration"]);
        setting("enable-pprof", Kind::Bool, "false",
            "Serve Go profiles under /debug/pprof.").ignored("Callboard has no built-in profiler; use perf");
        pub corrupt_check_time: Duration = setting("corrupt-check-time", Kind::Duration, "10m",
            "Interval between corruption checks, which compare the members' data. A member that differs from the majority stops serving. 0, etcd's default, disables the check.")
            .aliases(&["experimental-corrupt-check-time"]);
        setting("experimental-initial-corrupt-check", Kind::Bool, "false",
            "Check the data against the other members before serving.").ignored(COMPARES_AT_STARTUP);
        setting("experimental-compact-hash-check-enabled", Kind::Bool, "false",
            "Compare hashes after compactions.").ignored(COMPARES_AFTER_COMPACTION);
        setting("compact-hash-check-time", Kind::Duration, "1m",
            "Interval between hash comparisons after compactions.")
            .aliases(&["experimental-compact-hash-check-time"]).ignored(COMPARES_AFTER_COMPACTION);
        setting("enable-distributed-tracing", Kind::Bool, "false",
            "Send traces to a collector.").aliases(&["experimental-enable-distributed-tracing"]).ignored(NO_TRACING);
        setting("distributed-tracing-address", Kind::Text, "localhost:4317",
            "Address of the trace collector.").aliases(&["experimental-distributed-tracing-address"]).ignored(NO_TRACING);
        setting("distributed-tracing-service-name", Kind::Text, "etcd",
            "Service name in traces.").aliases(&["experimental-distributed-tracing-service-name"]).ignored(NO_TRACING);
        setting("distributed-tracing-instance-id", Kind::Text, "",
            "Instance ID of this member in traces.").aliases(&["experimental-distributed-tracing-instance-id"]).ignored(NO_TRACING);
        setting("distributed-tracing-sampling-rate", NUMBER, "0",
            "Number of requests traced per million.").aliases(&["experimental-distributed-tracing-sampling-rate"]).ignored(NO_TRACING);
    }

    Logging {
        pub log_level: String = setting("log-level",
            Kind::Choice(&["trace", "debug", "info", "warn", "error", "dpanic", "panic", "fatal"]), "info",
            "Minimum log level. dpanic, panic and fatal are treated as error.").empty_is_unset().reloadable();
        pub log_format: LogFormat = setting("log-format", Kind::Choice(&["auto", "json", "console", "pretty"]), "auto",
            "Log format: json, or console for tab-separated columns (pretty is a synonym). auto prints short, readable lines if the log goes only to a terminal on stderr, and json otherwise.");
        setting("log-outputs", Kind::List, "default",
            "Comma-separated log destinations: stderr, stdout or file paths. default and systemd/journal are synonyms for stderr.").aliases(&["log-output"]);
        setting("debug", Kind::Bool, "false",
            "Legacy equivalent of log-level=debug. log-level takes precedence.").reloadable();
        setting("logger", Kind::Text, "zap",
            "etcd's logging library.").ignored("use log-format instead");
        setting("log-package-levels", Kind::Text, "",
            "Log level for each etcd package.").ignored("log-level applies to the whole process");
        setting("enable-log-rotation", Kind::Bool, "false",
            "Rotate the log file.").ignored("Callboard does not rotate its log; use logrotate with copytruncate");
        setting("log-rotation-config-json", Kind::Text, "",
            "Log rotation configuration.").ignored("Callboard does not rotate its log; use logrotate with copytruncate");
        pub audit_log: Option<PathBuf> = setting("audit-log", Kind::Path, "",
            "File to which a JSON line is appended for each change and each rejected request. Empty disables the audit log.").not_in_etcd();
        pub audit_log_max_bytes: u64 = setting("audit-log-max-bytes", Kind::Count(4096, u64::MAX), "104857600",
            "Size, in bytes, at which the audit log is rotated by appending .1 to its name.").unit(Bytes).not_in_etcd().needs("audit-log");
        pub audit_log_max_files: u32 = setting("audit-log-max-files", Kind::Count(0, 10_000), "10",
            "Number of rotated audit log files to retain.").not_in_etcd().needs("audit-log");
    }

    Auth {
        setting("auth-token", Kind::Text, "simple",
            "Authentication token type: simple, or jwt,pub-key=FILE,priv-key=FILE,sign-method=RS256,ttl=5m.").cluster_wide();
        pub auth_token_ttl_seconds: u64 = setting("auth-token-ttl", NUMBER, "300",
            "Lifetime of a token after its last use, in seconds.").unit(Seconds).cluster_wide().zero_is_default();
        pub bcrypt_cost: u32 = setting("bcrypt-cost", NUMBER, "10",
            "bcrypt cost for password hashes, from 4 to 31. Any other value selects 10.");
        pub initial_root_password_file: Option<PathBuf> = setting("initial-root-password-file", Kind::Path, "",
            "File with the password of the user root, or its bcrypt hash. A new cluster then requires authentication from its first request. Set it on all founders. It never changes an existing cluster.").not_in_etcd().for_bootstrap();
    }

    Tls {
        setting("cert-file", Kind::Path, "", "Server certificate (PEM) for client connections.");
        setting("key-file", Kind::Path, "", "Private key for cert-file.");
        setting("ca-file", Kind::Path, "", "etcd 2.3's equivalent of trusted-ca-file with client-cert-auth.");
        setting("trusted-ca-file", Kind::Path, "", "CA certificates for verifying client certificates. If set, clients must present a certificate.");
        pub client_cert_auth: bool = setting("client-cert-auth", Kind::Bool, "false",
            "Require client certificates.");
        pub client_cert_optional: bool = setting("client-cert-optional", Kind::Bool, "false",
            "Also accept clients without a certificate, so that they can log in with a password. Certificates are still verified. While authentication is disabled, a certificate is still required.").not_in_etcd();
        setting("client-cert-file", Kind::Path, "", "Client certificate that this member presents to its own client port.").ignored(NO_LOOPBACK);
        setting("client-key-file", Kind::Path, "", "Private key for client-cert-file.").ignored(NO_LOOPBACK);
        setting("client-crl-file", Kind::Path, "", "Certificate revocation lists for client certificates.");
        setting("client-cert-allowed-cn", Kind::List, "", "Common names allowed in client certificates. Empty allows all.");
        setting("client-cert-allowed-hostname", Kind::List, "", "Host names allowed in client certificates. Empty allows all.");
        setting("client-skip-client-san-verification", Kind::Bool, "false", "Do not verify a client's address against its certificate.").ignored("client addresses are never verified, as in etcd");
        setting("auto-tls", Kind::Bool, "false", "Generate a self-signed certificate for client connections.");
        setting("peer-cert-file", Kind::Path, "", "Certificate (PEM) for peer connections.");
        setting("peer-key-file", Kind::Path, "", "Private key for peer-cert-file.");
        setting("peer-ca-file", Kind::Path, "", "etcd 2.3's equivalent of peer-trusted-ca-file with peer-client-cert-auth.");
        setting("peer-trusted-ca-file", Kind::Path, "", "CA certificates for verifying peer certificates. If set, peers must present a certificate.");
        setting("peer-client-cert-auth", Kind::Bool, "false", "Require peers to present a client certificate.");
        setting("peer-client-cert-file", Kind::Path, "", "Client certificate for outgoing peer connections. Defaults to peer-cert-file.");
        setting("peer-client-key-file", Kind::Path, "", "Private key for peer-client-cert-file.");
        setting("peer-crl-file", Kind::Path, "", "Certificate revocation lists for peer certificates.");
        setting("peer-cert-allowed-cn", Kind::List, "", "Common names allowed in peer certificates, on both incoming and outgoing connections. Empty allows all.");
        setting("peer-cert-allowed-hostname", Kind::List, "", "Host names allowed in peer certificates, on both incoming and outgoing connections. Empty allows all.");
        setting("peer-skip-client-san-verification", Kind::Bool, "false", "Accept peers that connect from an address that is not in their certificate.")
            .aliases(&["experimental-peer-skip-client-san-verification"]);
        setting("peer-auto-tls", Kind::Bool, "false", "Generate a self-signed certificate for peer connections. Traffic is encrypted, but peers are not authenticated.");
        setting("self-signed-cert-validity", NUMBER, "1", "Validity of the certificates generated by auto-tls and peer-auto-tls, in years.");
        setting("cipher-suites", Kind::List, "", "Comma-separated TLS cipher suites to allow. Empty allows all.");
        setting("tls-min-version", Kind::Choice(&["", "TLS1.2", "TLS1.3"]), "TLS1.2", "Minimum TLS version.");
        setting("tls-max-version", Kind::Choice(&["", "TLS1.2", "TLS1.3"]), "", "Maximum TLS version. Defaults to the newest.");
    }

    Discovery {
        setting("discovery", Kind::Text, "",
            "v2 discovery URL through which the members of a new cluster find each other, such as http://host:port/v2/keys/_etcd/registry/TOKEN. Ignored once the member has data.").cluster_wide();
        setting("discovery-fallback", Kind::Choice(&["exit", "proxy"]), "proxy",
            "What to do if the discovered cluster is already full: exit, or run as a v2 proxy.");
        setting("discovery-proxy", Kind::Text, "",
            "HTTP proxy for requests to the discovery server, such as http://host:port.");
        setting("discovery-srv", Kind::Text, "",
            "DNS domain whose SRV records (_etcd-server._tcp) list the members. Ignored once the member has data.").cluster_wide();
        setting("discovery-srv-name", Kind::Text, "",
            "Suffix of the SRV service name: x selects _etcd-server-x._tcp.").cluster_wide();
        setting("discovery-token", Kind::Text, "",
            "v3 discovery token. Requires discovery-endpoints. Ignored once the member has data.").cluster_wide();
        setting("discovery-endpoints", Kind::List, "",
            "Comma-separated client URLs of the v3 discovery server. Requests use its JSON gateway.");
        setting("discovery-dial-timeout", Kind::Duration, "2s", "Timeout for connecting to a discovery server.");
        setting("discovery-request-timeout", Kind::Duration, "5s", "Timeout for a request to a discovery server.");
        setting("discovery-keepalive-time", Kind::Duration, "2s", "Interval between pings to v3 discovery servers.").ignored(NO_KEEPALIVE);
        setting("discovery-keepalive-timeout", Kind::Duration, "6s", "Timeout for pings to v3 discovery servers.").ignored(NO_KEEPALIVE);
        setting("discovery-insecure-transport", Kind::Bool, "true", "Connect without TLS to v3 discovery servers that are given as host:port.");
        setting("discovery-insecure-skip-tls-verify", Kind::Bool, "false", "Do not verify the certificates of v3 discovery servers.");
        setting("discovery-cert", Kind::Path, "", "Client certificate for connections to v3 discovery servers.");
        setting("discovery-key", Kind::Path, "", "Private key for discovery-cert.");
        setting("discovery-cacert", Kind::Path, "", "CA certificates for verifying v3 discovery servers.");
        setting("discovery-user", Kind::Text, "", "User name for v3 discovery servers.").not_yet(AUTH);
        setting("discovery-password", Kind::Text, "", "Password for discovery-user.").not_yet(AUTH);
        pub proxy: ProxyMode = setting("proxy", Kind::Choice(&["off", "readonly", "on"]), "off",
            "Run as a proxy instead of as a member. It finds the members through initial-cluster or discovery. readonly forwards only GET requests.").for_proxy();
        pub proxy_failure_wait: Duration = setting("proxy-failure-wait", NUMBER, "5000",
            "How long a proxy prefers the other endpoints to one that has failed a request, in milliseconds.").unit(Milliseconds);
        pub proxy_refresh_interval: Duration = setting("proxy-refresh-interval", NUMBER, "30000",
            "Interval at which a proxy refreshes the member list, in milliseconds. With 0, it keeps the endpoints with which it has started.").unit(Milliseconds);
        pub proxy_dial_timeout: Duration = setting("proxy-dial-timeout", NUMBER, "1000",
            "Timeout for a proxy to connect to an endpoint, in milliseconds. 0 disables it.").unit(Milliseconds);
        pub proxy_write_timeout: Duration = setting("proxy-write-timeout", NUMBER, "5000",
            "Timeout for an endpoint to acknowledge data sent by a proxy, in milliseconds. 0 disables it.").unit(Milliseconds);
        pub proxy_read_timeout: Duration = setting("proxy-read-timeout", NUMBER, "0",
            "Timeout for an endpoint to send the next part of a response, in milliseconds. 0 disables it; any other value also applies to long polls.").unit(Milliseconds);
    }

    Unsafe {
        pub unsafe_no_fsync: bool = setting("unsafe-no-fsync", Kind::Bool, "false",
            "Disable fsync. Acknowledged writes can be lost, so use this only for disposable data.");
        pub unsafe_quorum_bootstrap: bool = setting("unsafe-quorum-bootstrap", Kind::Bool, "false",
            "Start without data once a quorum has confirmed that this member's ID has never started, even with wait-for-all-founders or auto-rejoin, or when joining an existing cluster. If this member has lost its data, acknowledged writes can be lost.").not_in_etcd();
        pub force_new_cluster: bool = setting("force-new-cluster", Kind::Bool, "false",
            "Start a new single-member cluster from this member's data, after the other members are permanently lost. It keeps the member's whole log, raises the revision, and compacts the history. Remove this option once the member has started, because every startup with it does that again.");
    }

    WithoutEffect {
        setting("max-wals", NUMBER, "5", "Number of log segments to retain.")
            .ignored("a log segment is deleted once no retained snapshot needs it, so max-snapshots decides how many remain");
        setting("feature-gates", Kind::Text, "", "etcd features to enable or disable: Name=true,Name=false.")
            .ignored("Callboard has no feature gates");
        setting("backend-batch-interval", Kind::Duration, "0s", "Interval between database commits.").ignored(NO_BBOLT);
        setting("backend-batch-limit", Kind::Signed, "0", "Number of operations between database commits.").ignored(NO_BBOLT);
        setting("backend-bbolt-freelist-type", Kind::Text, "map", "Data structure of the database's free page list.")
            .aliases(&["experimental-backend-bbolt-freelist-type"]).ignored(NO_BBOLT).empty_is_unset();
        setting("bootstrap-defrag-threshold-megabytes", NUMBER, "0", "Defragment the database at startup if that frees this many megabytes.")
            .aliases(&["experimental-bootstrap-defrag-threshold-megabytes"]).ignored(NO_BBOLT);
        setting("experimental-stop-grpc-service-on-defrag", Kind::Bool, "false", "Do not serve while defragmenting.").ignored(STOPS_FOR_DEFRAGMENTATION);
        setting("experimental-txn-mode-write-with-shared-buffer", Kind::Bool, "true", "Use a shared buffer for reads in write transactions.").ignored(NO_BBOLT);
        setting("memory-mlock", Kind::Bool, "false", "Lock the database in RAM.")
            .aliases(&["experimental-memory-mlock"])
            .ignored("etcd then locks its database in RAM; Callboard holds all data in memory that can be swapped, unless the unit has MemorySwapMax=0");
        setting("compaction-batch-limit", NUMBER, "1000", "Number of revisions deleted per compaction batch.")
            .aliases(&["experimental-compaction-batch-limit"]).ignored(NO_BBOLT);
        setting("compaction-sleep-interval", Kind::Duration, "10ms", "Pause between compaction batches.")
            .aliases(&["experimental-compaction-sleep-interval"]).ignored(NO_BBOLT);
        setting("socket-reuse-port", Kind::Bool, "false", "Set SO_REUSEPORT on listeners.")
            .ignored("etcd then shares its ports with other processes; Callboard needs the ports of listen-client-urls and listen-peer-urls to itself");
        setting("socket-reuse-address", Kind::Bool, "false", "Set SO_REUSEADDR on listeners.").ignored("the listeners always have SO_REUSEADDR");
        setting("raft-read-timeout", Kind::Duration, "5s", "Read timeout for peer connections.").ignored(NO_PEER_TIMEOUTS);
        setting("raft-write-timeout", Kind::Duration, "5s", "Write timeout for peer connections.").ignored(NO_PEER_TIMEOUTS);
        setting("downgrade-check-time", Kind::Duration, "5s", "Interval between checks for a requested downgrade.")
            .aliases(&["experimental-downgrade-check-time"]).ignored("Callboard does not use etcd's data format, so etcd downgrades do not apply");
        setting("v2-deprecation", Kind::Text, "not-yet", "Stage of etcd's v2 deprecation.")
            .ignored("from write-only on, etcd does not serve v2; Callboard does unless enable-v2 is false, and never drops v2 data");
        setting("experimental-enable-v2v3", Kind::Text, "", "Serve v2 from the v3 keyspace under a prefix.")
            .not_yet("a prefix for v2 keys, because v2 and v3 share one keyspace");
        setting("experimental-v3demo", Kind::Bool, "false", "Enable the v3 API in etcd 2.3.").ignored("the v3 API is always enabled");
        setting("experimental-enable-lease-checkpoint", Kind::Bool, "false", "Replicate the remaining TTL of long leases.")
            .ignored(CHECKPOINTS_LEASES);
        setting("experimental-enable-lease-checkpoint-persist", Kind::Bool, "false", "Persist the remaining TTL of long leases.")
            .ignored(CHECKPOINTS_LEASES);
        setting("next-cluster-version-compatible", Kind::Bool, "false", "Allow a late etcd 3.4 release to join a 3.5 cluster.").ignored("Callboard does not form clusters with etcd members");
        setting("cluster-active-size", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE);
        setting("cluster-remove-delay", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE);
        setting("cluster-sync-interval", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE);
        setting("config", Kind::Obsolete, "", "Obsolete.").ignored("the option for a configuration file is config-file");
        setting("force", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE);
        setting("max-result-buffer", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE);
        setting("max-retry-attempts", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE);
        setting("peer-heartbeat-interval", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE);
        setting("peer-election-timeout", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE);
        setting("retry-interval", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE);
        setting("snapshot", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE);
        setting("v", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE);
        setting("vv", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE);
    }
}
