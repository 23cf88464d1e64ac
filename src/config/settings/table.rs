//! The table of all options, with their names, types, defaults and help texts.
//!
//! It includes every flag of etcd 2.3 to 3.7 except 2.3's `--addr` family, which 3.x dropped. A
//! unit file written for etcd must either start this server or fail with a one-line explanation.

use super::{Kind, Section, Setting, SettingSupport};

const fn setting(
    section: Section,
    name: &'static str,
    kind: Kind,
    default: &'static str,
    help: &'static str,
) -> Setting {
    Setting {
        name,
        aliases: &[],
        section,
        kind,
        default,
        help,
        support: SettingSupport::Used,
        is_in_etcd: true,
        is_cluster_wide: false,
    }
}

/// Overrides for the defaults of [`setting`].
impl Setting {
    const fn aliases(mut self, aliases: &'static [&'static str]) -> Setting {
        self.aliases = aliases;
        self
    }
    const fn cluster_wide(mut self) -> Setting {
        self.is_cluster_wide = true;
        self
    }
    const fn not_in_etcd(mut self) -> Setting {
        self.is_in_etcd = false;
        self
    }
    const fn ignored(mut self, why: &'static str) -> Setting {
        self.support = SettingSupport::Ignored(why);
        self
    }
    const fn not_yet(mut self, part: &'static str) -> Setting {
        self.support = SettingSupport::NotYet(part);
        self
    }
}

/// Alternative spellings of values, as (option, alias, value).
pub(super) const VALUE_ALIASES: [(&str, &str, &str); 1] = [("log-level", "warning", "warn")];

/// Options for which an empty value selects the default, in addition to the URL options.
pub(super) const DEFAULT_WHEN_EMPTY: [&str; 5] = [
    "auto-compaction-mode",
    "auto-compaction-retention",
    "backend-bbolt-freelist-type",
    "log-level",
    "metrics",
];

/// Options that take effect on a reload, in addition to the mailbox sizes.
pub(super) const RELOADABLE: [&str; 11] = [
    "debug",
    "log-level",
    "max-connections",
    "max-connections-per-address",
    "max-requests-held",
    "max-requests-large",
    "max-requests-leases",
    "max-requests-reads",
    "max-requests-writes",
    "max-response-bytes",
    "max-watches-per-connection",
];

const NUMBER: Kind = Kind::Count(0, u64::MAX);
const CAPACITY: Kind = Kind::Count(1, 16_777_216);

const AUTH: &str = "authentication to discovery servers";
const NO_KEEPALIVE: &str = "each request to a discovery server uses a new connection";
const NO_PEER_TIMEOUTS: &str = "peer connections use built-in timeouts";
const NO_BBOLT: &str = "Callboard does not use bbolt";
const NO_SOCKET_OPTIONS: &str = "listener socket options are not configurable";
const OBSOLETE: &str = "etcd has ignored it since 2.0";
const NO_OTHER_CHECKS: &str =
    "members are compared only by corrupt-check-time, and every record on disk has a checksum";
const NO_LOOPBACK: &str = "the gateway does not connect to the member's own client port";
const NO_TRACING: &str = "this version does not support distributed tracing";

/// All options, in the order of `--help` and `config/callboard.toml`.
#[rustfmt::skip] // keeps the rows compact
pub const SETTINGS: &[Setting] = &[
    // Member
    setting(Section::Member, "merge-with-flags", Kind::Bool, "false",
        "Keep the flags and environment variables for the options that the configuration file does not set. Otherwise, as in etcd, a file replaces all of them.").not_in_etcd(),
    setting(Section::Member, "name", Kind::Text, "default",
        "Name of this member. Must be unique in the cluster."),
    setting(Section::Member, "data-dir", Kind::Path, "",
        "Data directory, created with mode 0700. Defaults to <name>.etcd in the working directory."),
    setting(Section::Member, "wal-dir", Kind::Path, "",
        "Dedicated directory for the write-ahead log, such as one on a separate disk. By default the log is inside data-dir."),
    setting(Section::Member, "listen-client-urls", Kind::Urls, "http://localhost:2379",
        "Comma-separated URLs to listen on for client traffic. The scheme is http, https, unix or unixs, and the host an IP address or localhost. Requires advertise-client-urls, except in an etcd-style configuration file."),
    setting(Section::Member, "listen-peer-urls", Kind::Urls, "http://localhost:2380",
        "Comma-separated URLs to listen on for peer traffic. The scheme is http, https, unix or unixs, and the host an IP address or localhost."),
    setting(Section::Member, "heartbeat-interval", NUMBER, "100",
        "Interval between leader heartbeats, and the length of a Raft tick, in milliseconds. Set it to roughly the round-trip time between members.").cluster_wide(),
    setting(Section::Member, "election-timeout", NUMBER, "1000",
        "Time without a leader before a member starts an election, in milliseconds. At least 5 times heartbeat-interval, and at most 50000.").cluster_wide(),
    setting(Section::Member, "initial-election-tick-advance", Kind::Bool, "true",
        "Skip most of the first election timeout at startup.")
        .ignored("a sole member becomes the leader immediately, and a cluster elects one as soon as all voters are running"),
    setting(Section::Member, "pre-vote", Kind::Bool, "true",
        "Enable Raft's pre-vote phase, which keeps a member that was partitioned from disrupting the cluster when it rejoins.").cluster_wide(),

    // Storage
    setting(Section::Storage, "scrub-interval", Kind::Duration, "24h",
        "Interval at which the newest snapshot and the WAL are reread from the disk. Corrupt files are rewritten from memory. 0 disables scrubbing.").not_in_etcd(),
    setting(Section::Storage, "snapshot-count", NUMBER, "10000",
        "Number of log entries after which a snapshot is taken, provided that the log is also large enough (see snapshot-wal-*). 0 selects the default."),
    setting(Section::Storage, "snapshot-catchup-entries", NUMBER, "5000",
        "Number of log entries retained after a snapshot, so that a slightly lagging follower can catch up without one. 0 selects the default.")
        .aliases(&["experimental-snapshot-catchup-entries", "experimental-snapshot-catch-up-entries"]),
    setting(Section::Storage, "snapshot-wal-ratio-percent", NUMBER, "100",
        "Take a snapshot when the log written since the last one exceeds both this percentage of that snapshot's size and snapshot-wal-bytes-min.").not_in_etcd(),
    setting(Section::Storage, "snapshot-wal-bytes-min", NUMBER, "67108864",
        "Minimum log size, in bytes, that triggers a snapshot by size.").not_in_etcd(),
    setting(Section::Storage, "max-snapshots", NUMBER, "2",
        "Number of snapshots retained on disk; 0 retains all. If the newest one is corrupt, the previous one is used. etcd's default is 5."),
    setting(Section::Storage, "wal-segment-bytes", Kind::Count(1_048_576, 4_294_967_296), "67108864",
        "Size of a preallocated log segment, in bytes.").not_in_etcd(),
    setting(Section::Storage, "quota-backend-bytes", Kind::Signed, "0",
        "Approximate size of keys and history, in bytes, above which writes are rejected. 0 selects 2147483648 (2 GiB); a negative value disables the quota.").cluster_wide(),
    setting(Section::Storage, "quota-auto-disarm", Kind::Bool, "true",
        "Clear the NOSPACE alarm once usage falls below 90% of the quota. If false, the alarm stays until `etcdctl alarm disarm`.").not_in_etcd(),
    setting(Section::Storage, "auto-compaction-mode", Kind::Text, "revision",
        "How to interpret auto-compaction-retention: revision (a number of revisions) or periodic (a duration). If only the retention is set, the mode is periodic, as in etcd.").cluster_wide(),
    setting(Section::Storage, "auto-compaction-retention", Kind::Text, "",
        "How much history to retain: a number of revisions, or a duration (5m, 1h30m; a bare number means hours). 0 disables automatic compaction. By default, both 100000 revisions and 10 minutes are retained. If only the periodic mode is set, the retention is 0, as in etcd.")
        .aliases(&["experimental-auto-compaction-retention"]).cluster_wide(),
    setting(Section::Storage, "history-bytes-max", Kind::Signed, "-1",
        "Maximum size of old values, in bytes. Beyond it, history is compacted regardless of the retention. 0 sets no limit. -1 selects half the quota, or less if a member has little memory, or no limit if auto-compaction-retention is set.").not_in_etcd().cluster_wide(),

    setting(Section::Storage, "backup-to", Kind::Text, "",
        "Destination to which the leader backs up continuously: a directory, or s3://BUCKET/PREFIX with the standard AWS_* environment variables. Empty disables continuous backup.").not_in_etcd().cluster_wide(),
    setting(Section::Storage, "backup-key-file", Kind::Path, "",
        "File containing the backup encryption key: 64 hexadecimal digits, as printed by `openssl rand -hex 32`. Keep a copy elsewhere.").not_in_etcd().cluster_wide(),
    setting(Section::Storage, "backup-keep", Kind::Text, "24h, 24h for 720h",
        "Backup retention: a point-in-time recovery window, followed by any number of tiers. The default can restore any point in the last 24h, and keeps one full backup per 24h for 720h.").not_in_etcd().cluster_wide(),
    setting(Section::Storage, "backup-interval", Kind::Duration, "10s",
        "Interval between incremental backups. This is the recovery point objective if all members are lost.").not_in_etcd().cluster_wide(),
    setting(Section::Storage, "backup-full-interval", Kind::Duration, "24h",
        "Interval between full backups. A restore replays the changes made since the last full backup.")
        .aliases(&["backup-copy-interval"]).not_in_etcd().cluster_wide(),

    // Clustering
    setting(Section::Clustering, "initial-advertise-peer-urls", Kind::Urls, "http://localhost:2380",
        "Peer URLs to advertise to the other members. Must match this member's entry in initial-cluster."),
    setting(Section::Clustering, "advertise-client-urls", Kind::Urls, "http://localhost:2379",
        "Client URLs to advertise. Clients receive them in the member list."),
    setting(Section::Clustering, "initial-cluster", Kind::Members, "",
        "Members of a new cluster, such as n1=http://a:2380,n2=http://b:2380. Repeat a name to give it several URLs. Defaults to this member alone. Ignored once the member has data.").cluster_wide(),
    setting(Section::Clustering, "initial-cluster-state", Kind::Choice(&["new", "existing"]), "new",
        "Whether to bootstrap a new cluster or join an existing one. Ignored once the member has data."),
    setting(Section::Clustering, "initial-cluster-token", Kind::Text, "etcd-cluster",
        "Token that distinguishes this cluster's IDs from those of other clusters with the same URLs. Ignored once the member has data.").cluster_wide(),
    setting(Section::Clustering, "strict-reconfig-check", Kind::Bool, "true",
        "Reject membership changes that could cause a loss of quorum.").cluster_wide(),
    setting(Section::Clustering, "max-learners", NUMBER, "1",
        "Maximum number of learners in the cluster.").aliases(&["experimental-max-learners"]).cluster_wide(),
    setting(Section::Clustering, "promote-learners", Kind::Bool, "false",
        "Promote learners to voting members as soon as they have caught up.").not_in_etcd().cluster_wide(),
    setting(Section::Clustering, "wait-for-all-founders", Kind::Bool, "false",
        "Found a new cluster only when every initial member is running, rather than a quorum. auto-rejoin implies this.").not_in_etcd(),
    setting(Section::Clustering, "adopt-etcd-data", Kind::Bool, "false",
        "Take over etcd's data directory in place, once a quorum of the members has switched from etcd. A member with this option never founds an empty cluster. Ignored once the member has Callboard's data.").not_in_etcd(),
    setting(Section::Clustering, "auto-rejoin", Kind::Bool, "false",
        "If this member's data is lost or corrupt at startup, ask the leader to replace it under a new ID. Needs at least three voting members.").not_in_etcd(),

    // Clients
    setting(Section::Clients, "enable-v2", Kind::Bool, "true",
        "Serve the v2 API under /v2. etcd's default is false."),
    setting(Section::Clients, "max-request-bytes", NUMBER, "1572864",
        "Maximum request size, in bytes.").cluster_wide(),
    setting(Section::Clients, "http-workers", Kind::Count(0, 1024), "0",
        "Number of threads that serve clients. With 1, clients are served on the thread that applies writes, which uses the least CPU. 0 selects 1 on up to three cores, and half the cores otherwise.").not_in_etcd(),
    setting(Section::Clients, "max-connections", Kind::Count(1, 1_000_000), "50000",
        "Maximum connections per client listener; additional ones are closed. Lowered automatically to fit the open file limit. Listeners in listen-metrics-urls are limited to 64.").not_in_etcd(),
    setting(Section::Clients, "max-connections-per-address", NUMBER, "10000",
        "Maximum connections per client listener from a single address. 0 means unlimited.").not_in_etcd(),
    setting(Section::Clients, "http-idle-timeout", Kind::Duration, "5m",
        "How long an idle HTTP/1.1 connection stays open.").not_in_etcd(),
    setting(Section::Clients, "stalled-client-timeout", Kind::Duration, "1m",
        "Disconnect a client that has stopped reading its response for this long. 0 disables the timeout.").not_in_etcd(),
    setting(Section::Clients, "max-requests-leases", CAPACITY, "16384",
        "Maximum lease requests in flight; additional ones are rejected.").not_in_etcd(),
    setting(Section::Clients, "max-requests-writes", CAPACITY, "16384",
        "Maximum writes in flight; additional ones are rejected.").not_in_etcd(),
    setting(Section::Clients, "max-requests-reads", CAPACITY, "16384",
        "Maximum linearizable reads in flight; additional ones are rejected.").not_in_etcd(),
    setting(Section::Clients, "max-requests-large", CAPACITY, "64",
        "Maximum large reads (of many keys) that run at once; additional ones wait. No more than one per core is used.").not_in_etcd(),
    setting(Section::Clients, "max-requests-held", CAPACITY, "100000",
        "Maximum open long polls and streams; additional ones are rejected. Keep-alive streams have a separate limit of the same size.").not_in_etcd(),
    setting(Section::Clients, "max-response-bytes", Kind::Count(0, u64::MAX), "0",
        "Maximum memory, in bytes, for responses that clients have not read yet. Beyond it, reads wait. 0 selects 128 MiB, or less with a lower quota or little memory.").not_in_etcd(),
    setting(Section::Clients, "max-watches-per-connection", CAPACITY, "100000",
        "Maximum v3 watches per client connection.").not_in_etcd(),
    setting(Section::Clients, "cors", Kind::Origins, "*",
        "Comma-separated origins whose web pages may use this server; requests from other origins are rejected. * or an empty value allows all origins, and none allows only the server's own pages."),
    setting(Section::Clients, "host-whitelist", Kind::List, "*",
        "Comma-separated host names accepted in the Host header of requests other than gRPC. * or an empty value accepts all."),
    setting(Section::Clients, "max-txn-ops", NUMBER, "128",
        "Maximum number of operations in a transaction.").cluster_wide(),
    setting(Section::Clients, "max-concurrent-streams", Kind::Count(0, 4_294_967_295), "4294967295",
        "Maximum concurrent streams per HTTP/2 connection, capped at 32768. 0 selects the cap."),
    setting(Section::Clients, "enable-grpc-gateway", Kind::Bool, "true",
        "Serve the v3 API as JSON under /v3."),
    setting(Section::Clients, "ui", Kind::Bool, "true",
        "Serve the dashboard at /ui/.").not_in_etcd(),
    setting(Section::Clients, "ui-listeners", Kind::Choice(&["clients", "http", "metrics"]), "clients",
        "Where to serve the dashboard: on all client listeners (clients), only on listen-client-http-urls (http), or only on listen-metrics-urls (metrics), which then also serve /kv, /services, /v3 and /cluster.").not_in_etcd(),
    setting(Section::Clients, "grpc-keepalive-min-time", Kind::Duration, "5s",
        "Minimum interval between client pings. A client that pings more often is disconnected."),
    setting(Section::Clients, "grpc-keepalive-interval", Kind::Duration, "2h",
        "Interval between pings to an idle client. 0 disables pings."),
    setting(Section::Clients, "grpc-keepalive-timeout", Kind::Duration, "20s",
        "Disconnect a client that does not respond to a ping within this time. 0 disables the timeout."),
    setting(Section::Clients, "watch-progress-notify-interval", Kind::Duration, "10m",
        "Interval between progress notifications to idle watches that request them; at least 100ms. 0 selects the default.")
        .aliases(&["experimental-watch-progress-notify-interval"]),
    setting(Section::Clients, "listen-client-http-urls", Kind::Urls, "",
        "URLs to listen on for HTTP client traffic. If set, listen-client-urls serve only gRPC; otherwise they serve both."),

    // Service discovery
    setting(Section::Services, "services-prefix", Kind::Text, callboard_common::services::DEFAULT_PREFIX,
        "Prefix of the keys that /services and DNS serve. Each instance is a key PREFIX/NAME/ID.").not_in_etcd().cluster_wide(),
    setting(Section::Services, "listen-dns", Kind::List, "",
        "Comma-separated addresses on which to answer DNS queries for services over UDP and TCP, such as 127.0.0.1:8600. Empty disables DNS.").not_in_etcd(),
    setting(Section::Services, "dns-domain", Kind::Text, "callboard",
        "DNS zone of the services. A service is named NAME.service.DOMAIN.").not_in_etcd(),
    setting(Section::Services, "dns-datacenter", Kind::Text, "dc1",
        "Datacenter that names may contain, as in NAME.service.DATACENTER.DOMAIN.").not_in_etcd(),
    setting(Section::Services, "dns-address-limit", Kind::Count(0, 4096), "0",
        "Maximum number of A or AAAA records in a DNS response, chosen at random. 0 returns all, which some resolvers reject for large services.").not_in_etcd(),
    setting(Section::Services, "dns-max-stale", Kind::Duration, "0s",
        "How long a member without a leader keeps answering DNS queries. 0s means no limit.").not_in_etcd(),
    setting(Section::Services, "dns-resolvers", Kind::List, "",
        "Comma-separated name servers, as IP or IP:PORT, that resolve the host names of instances. Empty uses the system's.").not_in_etcd(),
    setting(Section::Services, "dns-ttl", Kind::Duration, "0s",
        "How long resolvers may cache DNS responses, including negative ones.").not_in_etcd(),
    setting(Section::Services, "dns-user", Kind::Text, "",
        "User whose read permissions apply to DNS queries. While authentication is enabled, DNS refuses all queries without one.").not_in_etcd(),

    // Mailboxes
    setting(Section::Mailbox, "mailbox-raft-node", CAPACITY, "4096",
        "Queue capacity for writes and linearizable reads waiting for Raft. When it is full, requests are rejected.").not_in_etcd(),
    setting(Section::Mailbox, "mailbox-wal-writer", CAPACITY, "64",
        "Queue capacity for batches waiting to be written to the log.").not_in_etcd(),
    setting(Section::Mailbox, "mailbox-store", CAPACITY, "4096",
        "Queue capacity for watch subscriptions and lease requests waiting for the store. When it is full, requests are rejected.").not_in_etcd(),
    setting(Section::Mailbox, "mailbox-snapshotter", CAPACITY, "8",
        "Queue capacity for requests waiting for the snapshotter.").not_in_etcd(),
    setting(Section::Mailbox, "mailbox-peer", CAPACITY, "4096",
        "Queue capacity for batches waiting to be sent to peers. When it is full, batches are dropped and Raft resends them.").not_in_etcd(),
    setting(Section::Mailbox, "mailbox-peer-inbox", CAPACITY, "256",
        "Queue capacity for batches received from peers. When it is full, batches are dropped and the peer resends them.").not_in_etcd(),
    setting(Section::Mailbox, "mailbox-watch", CAPACITY, "128",
        "Queue capacity for the events of one watch. A watch that overflows it catches up from history.").not_in_etcd(),
    setting(Section::Mailbox, "mailbox-large-reads", CAPACITY, "16384",
        "Queue capacity for large reads waiting for their turn. When it is full, reads of the client with the most are rejected.").not_in_etcd(),
    setting(Section::Mailbox, "mailbox-dns", CAPACITY, "1024",
        "Queue capacity for DNS queries. When it is full, queries are answered with SERVFAIL.").not_in_etcd(),

    // Monitoring
    setting(Section::Monitoring, "metrics", Kind::Choice(&["basic", "extensive"]), "basic",
        "Level of detail of the metrics. extensive adds a latency histogram for each RPC."),
    setting(Section::Monitoring, "listen-metrics-urls", Kind::Urls, "",
        "Additional URLs on which to serve /metrics and the health checks."),
    setting(Section::Monitoring, "metrics-auth", Kind::Bool, "false",
        "While authentication is enabled, restrict /metrics to root, authenticated by password, token or certificate.").not_in_etcd(),
    setting(Section::Monitoring, "warning-apply-duration", Kind::Duration, "100ms",
        "Log a warning if applying a batch of entries takes longer than this.").aliases(&["experimental-warning-apply-duration"]),
    setting(Section::Monitoring, "warning-unary-request-duration", Kind::Duration, "300ms",
        "Log a warning if a request takes longer than this.").aliases(&["experimental-warning-unary-request-duration"]),
    setting(Section::Monitoring, "enable-pprof", Kind::Bool, "false",
        "Serve Go profiles under /debug/pprof.").ignored("Callboard has no built-in profiler; use perf"),
    setting(Section::Monitoring, "corrupt-check-time", Kind::Duration, "10m",
        "Interval between corruption checks, which compare the members' data. A member that differs from the majority stops serving. 0, etcd's default, disables the check.")
        .aliases(&["experimental-corrupt-check-time"]),
    setting(Section::Monitoring, "experimental-initial-corrupt-check", Kind::Bool, "false",
        "Check the data against the other members before serving.").ignored(NO_OTHER_CHECKS),
    setting(Section::Monitoring, "experimental-compact-hash-check-enabled", Kind::Bool, "false",
        "Compare hashes after compactions.").ignored(NO_OTHER_CHECKS),
    setting(Section::Monitoring, "compact-hash-check-time", Kind::Duration, "1m",
        "Interval between hash comparisons after compactions.")
        .aliases(&["experimental-compact-hash-check-time"]).ignored(NO_OTHER_CHECKS),
    setting(Section::Monitoring, "enable-distributed-tracing", Kind::Bool, "false",
        "Send traces to a collector.").aliases(&["experimental-enable-distributed-tracing"]).ignored(NO_TRACING),
    setting(Section::Monitoring, "distributed-tracing-address", Kind::Text, "localhost:4317",
        "Address of the trace collector.").aliases(&["experimental-distributed-tracing-address"]).ignored(NO_TRACING),
    setting(Section::Monitoring, "distributed-tracing-service-name", Kind::Text, "etcd",
        "Service name in traces.").aliases(&["experimental-distributed-tracing-service-name"]).ignored(NO_TRACING),
    setting(Section::Monitoring, "distributed-tracing-instance-id", Kind::Text, "",
        "Instance ID of this member in traces.").aliases(&["experimental-distributed-tracing-instance-id"]).ignored(NO_TRACING),
    setting(Section::Monitoring, "distributed-tracing-sampling-rate", NUMBER, "0",
        "Number of requests traced per million.").aliases(&["experimental-distributed-tracing-sampling-rate"]).ignored(NO_TRACING),

    // Logging
    setting(Section::Logging, "log-level",
        Kind::Choice(&["trace", "debug", "info", "warn", "error", "dpanic", "panic", "fatal"]), "info",
        "Minimum log level. dpanic, panic and fatal are treated as error."),
    setting(Section::Logging, "log-format", Kind::Choice(&["auto", "json", "console", "pretty"]), "auto",
        "Log format: json, or console for tab-separated columns (pretty is a synonym). auto prints short, readable lines if the log goes only to a terminal on stderr, and json otherwise."),
    setting(Section::Logging, "log-outputs", Kind::List, "default",
        "Comma-separated log destinations: stderr, stdout or file paths. default and systemd/journal are synonyms for stderr.").aliases(&["log-output"]),
    setting(Section::Logging, "debug", Kind::Bool, "false",
        "Legacy equivalent of log-level=debug. log-level takes precedence."),
    setting(Section::Logging, "logger", Kind::Choice(&["zap", "capnslog"]), "zap",
        "etcd's logging library.").ignored("use log-format instead"),
    setting(Section::Logging, "log-package-levels", Kind::Text, "",
        "Log level for each etcd package.").ignored("log-level applies to the whole process"),
    setting(Section::Logging, "enable-log-rotation", Kind::Bool, "false",
        "Rotate the log file.").ignored("Callboard does not rotate its log; use logrotate with copytruncate"),
    setting(Section::Logging, "log-rotation-config-json", Kind::Text, "",
        "Log rotation configuration.").ignored("Callboard does not rotate its log; use logrotate with copytruncate"),

    setting(Section::Logging, "audit-log", Kind::Path, "",
        "File to which a JSON line is appended for each change and each rejected request. Empty disables the audit log.").not_in_etcd(),
    setting(Section::Logging, "audit-log-max-bytes", Kind::Count(4096, u64::MAX), "104857600",
        "Size, in bytes, at which the audit log is rotated by appending .1 to its name.").not_in_etcd(),
    setting(Section::Logging, "audit-log-max-files", Kind::Count(0, 10_000), "10",
        "Number of rotated audit log files to retain.").not_in_etcd(),

    // Authentication
    setting(Section::Auth, "auth-token", Kind::Text, "simple",
        "Authentication token type: simple, or jwt,pub-key=FILE,priv-key=FILE,sign-method=RS256,ttl=5m.").cluster_wide(),
    setting(Section::Auth, "auth-token-ttl", NUMBER, "300",
        "Lifetime of a token after its last use, in seconds.").cluster_wide(),
    setting(Section::Auth, "bcrypt-cost", NUMBER, "10",
        "bcrypt cost for password hashes, from 4 to 31. Any other value selects 10."),

    // TLS
    setting(Section::Tls, "cert-file", Kind::Path, "", "Server certificate (PEM) for client connections."),
    setting(Section::Tls, "key-file", Kind::Path, "", "Private key for cert-file."),
    setting(Section::Tls, "ca-file", Kind::Path, "", "etcd 2.3's equivalent of trusted-ca-file with client-cert-auth."),
    setting(Section::Tls, "trusted-ca-file", Kind::Path, "", "CA certificates for verifying client certificates. If set, clients must present a certificate."),
    setting(Section::Tls, "client-cert-auth", Kind::Bool, "false", "Require client certificates."),
    setting(Section::Tls, "client-cert-file", Kind::Path, "", "Client certificate that this member presents to its own client port.").ignored(NO_LOOPBACK),
    setting(Section::Tls, "client-key-file", Kind::Path, "", "Private key for client-cert-file.").ignored(NO_LOOPBACK),
    setting(Section::Tls, "client-crl-file", Kind::Path, "", "Certificate revocation lists for client certificates."),
    setting(Section::Tls, "client-cert-allowed-cn", Kind::List, "", "Common names allowed in client certificates. Empty allows all."),
    setting(Section::Tls, "client-cert-allowed-hostname", Kind::List, "", "Host names allowed in client certificates. Empty allows all."),
    setting(Section::Tls, "client-skip-client-san-verification", Kind::Bool, "false", "Do not verify a client's address against its certificate.").ignored("client addresses are never verified, as in etcd"),
    setting(Section::Tls, "auto-tls", Kind::Bool, "false", "Generate a self-signed certificate for client connections."),
    setting(Section::Tls, "peer-cert-file", Kind::Path, "", "Certificate (PEM) for peer connections."),
    setting(Section::Tls, "peer-key-file", Kind::Path, "", "Private key for peer-cert-file."),
    setting(Section::Tls, "peer-ca-file", Kind::Path, "", "etcd 2.3's equivalent of peer-trusted-ca-file with peer-client-cert-auth."),
    setting(Section::Tls, "peer-trusted-ca-file", Kind::Path, "", "CA certificates for verifying peer certificates. If set, peers must present a certificate."),
    setting(Section::Tls, "peer-client-cert-auth", Kind::Bool, "false", "Require peers to present a client certificate."),
    setting(Section::Tls, "peer-client-cert-file", Kind::Path, "", "Client certificate for outgoing peer connections. Defaults to peer-cert-file."),
    setting(Section::Tls, "peer-client-key-file", Kind::Path, "", "Private key for peer-client-cert-file."),
    setting(Section::Tls, "peer-crl-file", Kind::Path, "", "Certificate revocation lists for peer certificates."),
    setting(Section::Tls, "peer-cert-allowed-cn", Kind::List, "", "Common names allowed in peer certificates, on both incoming and outgoing connections. Empty allows all."),
    setting(Section::Tls, "peer-cert-allowed-hostname", Kind::List, "", "Host names allowed in peer certificates, on both incoming and outgoing connections. Empty allows all."),
    setting(Section::Tls, "peer-skip-client-san-verification", Kind::Bool, "false", "Accept peers that connect from an address that is not in their certificate.")
        .aliases(&["experimental-peer-skip-client-san-verification"]),
    setting(Section::Tls, "peer-auto-tls", Kind::Bool, "false", "Generate a self-signed certificate for peer connections. Traffic is encrypted, but peers are not authenticated."),
    setting(Section::Tls, "self-signed-cert-validity", NUMBER, "1", "Validity of the certificates generated by auto-tls and peer-auto-tls, in years."),
    setting(Section::Tls, "cipher-suites", Kind::List, "", "Comma-separated TLS cipher suites to allow. Empty allows all."),
    setting(Section::Tls, "tls-min-version", Kind::Choice(&["", "TLS1.2", "TLS1.3"]), "TLS1.2", "Minimum TLS version."),
    setting(Section::Tls, "tls-max-version", Kind::Choice(&["", "TLS1.2", "TLS1.3"]), "", "Maximum TLS version. Defaults to the newest."),

    // Discovery and proxy
    setting(Section::Discovery, "discovery", Kind::Text, "",
        "v2 discovery URL through which the members of a new cluster find each other, such as http://host:port/v2/keys/_etcd/registry/TOKEN. Ignored once the member has data.").cluster_wide(),
    setting(Section::Discovery, "discovery-fallback", Kind::Choice(&["exit", "proxy"]), "proxy",
        "What to do if the discovered cluster is already full: exit, or run as a v2 proxy."),
    setting(Section::Discovery, "discovery-proxy", Kind::Text, "",
        "HTTP proxy for requests to the discovery server, such as http://host:port."),
    setting(Section::Discovery, "discovery-srv", Kind::Text, "",
        "DNS domain whose SRV records (_etcd-server._tcp) list the members. Ignored once the member has data.").cluster_wide(),
    setting(Section::Discovery, "discovery-srv-name", Kind::Text, "",
        "Suffix of the SRV service name: x selects _etcd-server-x._tcp.").cluster_wide(),
    setting(Section::Discovery, "discovery-token", Kind::Text, "",
        "v3 discovery token. Requires discovery-endpoints. Ignored once the member has data.").cluster_wide(),
    setting(Section::Discovery, "discovery-endpoints", Kind::List, "",
        "Comma-separated client URLs of the v3 discovery server. Requests use its JSON gateway."),
    setting(Section::Discovery, "discovery-dial-timeout", Kind::Duration, "2s", "Timeout for connecting to a discovery server."),
    setting(Section::Discovery, "discovery-request-timeout", Kind::Duration, "5s", "Timeout for a request to a discovery server."),
    setting(Section::Discovery, "discovery-keepalive-time", Kind::Duration, "2s", "Interval between pings to v3 discovery servers.").ignored(NO_KEEPALIVE),
    setting(Section::Discovery, "discovery-keepalive-timeout", Kind::Duration, "6s", "Timeout for pings to v3 discovery servers.").ignored(NO_KEEPALIVE),
    setting(Section::Discovery, "discovery-insecure-transport", Kind::Bool, "true", "Connect without TLS to v3 discovery servers that are given as host:port."),
    setting(Section::Discovery, "discovery-insecure-skip-tls-verify", Kind::Bool, "false", "Do not verify the certificates of v3 discovery servers."),
    setting(Section::Discovery, "discovery-cert", Kind::Path, "", "Client certificate for connections to v3 discovery servers."),
    setting(Section::Discovery, "discovery-key", Kind::Path, "", "Private key for discovery-cert."),
    setting(Section::Discovery, "discovery-cacert", Kind::Path, "", "CA certificates for verifying v3 discovery servers."),
    setting(Section::Discovery, "discovery-user", Kind::Text, "", "User name for v3 discovery servers.").not_yet(AUTH),
    setting(Section::Discovery, "discovery-password", Kind::Text, "", "Password for discovery-user.").not_yet(AUTH),
    setting(Section::Discovery, "proxy", Kind::Choice(&["off", "readonly", "on"]), "off", "Run as a proxy for the members in initial-cluster instead of as a member. readonly forwards only GET requests."),
    setting(Section::Discovery, "proxy-failure-wait", NUMBER, "5000", "How long a proxy skips a failed endpoint, in milliseconds."),
    setting(Section::Discovery, "proxy-refresh-interval", NUMBER, "30000", "Interval at which a proxy refreshes the member list, in milliseconds. With 0, the list is read only at startup."),
    setting(Section::Discovery, "proxy-dial-timeout", NUMBER, "1000", "Timeout for a proxy to connect to an endpoint, in milliseconds. 0 disables it."),
    setting(Section::Discovery, "proxy-write-timeout", NUMBER, "5000", "Timeout for an endpoint to acknowledge data sent by a proxy, in milliseconds. 0 disables it."),
    setting(Section::Discovery, "proxy-read-timeout", NUMBER, "0", "Timeout for an endpoint to send the next part of a response, in milliseconds. 0 disables it; any other value also applies to long polls."),

    // Unsafe
    setting(Section::Unsafe, "unsafe-no-fsync", Kind::Bool, "false",
        "Disable fsync. Acknowledged writes can be lost, so use this only for disposable data."),
    setting(Section::Unsafe, "unsafe-quorum-bootstrap", Kind::Bool, "false",
        "Start without data once a quorum has confirmed that this member's ID has never started, even with wait-for-all-founders or auto-rejoin, or when joining an existing cluster. If this member has lost its data, acknowledged writes can be lost.").not_in_etcd(),
    setting(Section::Unsafe, "force-new-cluster", Kind::Bool, "false",
        "Start a new single-member cluster from this member's data, after the other members are permanently lost. Remove this option once the member has started."),

    // Accepted for etcd compatibility
    setting(Section::WithoutEffect, "max-wals", NUMBER, "5", "Number of log segments to retain.")
        .ignored("a log segment is deleted once no retained snapshot needs it"),
    setting(Section::WithoutEffect, "feature-gates", Kind::Text, "", "etcd features to enable or disable: Name=true,Name=false.")
        .ignored("the gates control etcd internals"),
    setting(Section::WithoutEffect, "backend-batch-interval", Kind::Duration, "0s", "Interval between database commits.").ignored(NO_BBOLT),
    setting(Section::WithoutEffect, "backend-batch-limit", Kind::Signed, "0", "Number of operations between database commits.").ignored(NO_BBOLT),
    setting(Section::WithoutEffect, "backend-bbolt-freelist-type", Kind::Choice(&["map", "array"]), "map", "Data structure of the database's free page list.")
        .aliases(&["experimental-backend-bbolt-freelist-type"]).ignored(NO_BBOLT),
    setting(Section::WithoutEffect, "bootstrap-defrag-threshold-megabytes", NUMBER, "0", "Defragment the database at startup if that frees this many megabytes.")
        .aliases(&["experimental-bootstrap-defrag-threshold-megabytes"]).ignored(NO_BBOLT),
    setting(Section::WithoutEffect, "experimental-stop-grpc-service-on-defrag", Kind::Bool, "false", "Do not serve while defragmenting.").ignored(NO_BBOLT),
    setting(Section::WithoutEffect, "experimental-txn-mode-write-with-shared-buffer", Kind::Bool, "true", "Use a shared buffer for reads in write transactions.").ignored(NO_BBOLT),
    setting(Section::WithoutEffect, "memory-mlock", Kind::Bool, "false", "Lock the database in RAM.")
        .aliases(&["experimental-memory-mlock"]).ignored(NO_BBOLT),
    setting(Section::WithoutEffect, "compaction-batch-limit", NUMBER, "1000", "Number of revisions deleted per compaction batch.")
        .aliases(&["experimental-compaction-batch-limit"]).ignored(NO_BBOLT),
    setting(Section::WithoutEffect, "compaction-sleep-interval", Kind::Duration, "10ms", "Pause between compaction batches.")
        .aliases(&["experimental-compaction-sleep-interval"]).ignored(NO_BBOLT),
    setting(Section::WithoutEffect, "socket-reuse-port", Kind::Bool, "false", "Set SO_REUSEPORT on listeners.").ignored(NO_SOCKET_OPTIONS),
    setting(Section::WithoutEffect, "socket-reuse-address", Kind::Bool, "false", "Set SO_REUSEADDR on listeners.").ignored(NO_SOCKET_OPTIONS),
    setting(Section::WithoutEffect, "raft-read-timeout", Kind::Duration, "5s", "Read timeout for peer connections.").ignored(NO_PEER_TIMEOUTS),
    setting(Section::WithoutEffect, "raft-write-timeout", Kind::Duration, "5s", "Write timeout for peer connections.").ignored(NO_PEER_TIMEOUTS),
    setting(Section::WithoutEffect, "downgrade-check-time", Kind::Duration, "5s", "Interval between checks for a requested downgrade.")
        .aliases(&["experimental-downgrade-check-time"]).ignored("Callboard does not use etcd's data format, so etcd downgrades do not apply"),
    setting(Section::WithoutEffect, "v2-deprecation",
        Kind::Choice(&["not-yet", "write-only", "write-only-drop-data", "gone"]), "not-yet", "Stage of etcd's v2 deprecation.")
        .ignored("Callboard continues to support v2"),
    setting(Section::WithoutEffect, "experimental-enable-v2v3", Kind::Text, "", "Serve v2 from the v3 keyspace under a prefix.")
        .not_yet("a prefix for v2 keys, because v2 and v3 share one keyspace"),
    setting(Section::WithoutEffect, "experimental-v3demo", Kind::Bool, "false", "Enable the v3 API in etcd 2.3.").ignored("the v3 API is always enabled"),
    setting(Section::WithoutEffect, "experimental-enable-lease-checkpoint", Kind::Bool, "false", "Replicate the remaining TTL of long leases.")
        .ignored("the remaining TTL of long leases is always replicated and persisted"),
    setting(Section::WithoutEffect, "experimental-enable-lease-checkpoint-persist", Kind::Bool, "false", "Persist the remaining TTL of long leases.")
        .ignored("the remaining TTL of long leases is always replicated and persisted"),
    setting(Section::WithoutEffect, "next-cluster-version-compatible", Kind::Bool, "false", "Allow a late etcd 3.4 release to join a 3.5 cluster.").ignored("Callboard does not form clusters with etcd members"),
    setting(Section::WithoutEffect, "cluster-active-size", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE),
    setting(Section::WithoutEffect, "cluster-remove-delay", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE),
    setting(Section::WithoutEffect, "cluster-sync-interval", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE),
    setting(Section::WithoutEffect, "config", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE),
    setting(Section::WithoutEffect, "force", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE),
    setting(Section::WithoutEffect, "max-result-buffer", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE),
    setting(Section::WithoutEffect, "max-retry-attempts", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE),
    setting(Section::WithoutEffect, "peer-heartbeat-interval", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE),
    setting(Section::WithoutEffect, "peer-election-timeout", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE),
    setting(Section::WithoutEffect, "retry-interval", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE),
    setting(Section::WithoutEffect, "snapshot", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE),
    setting(Section::WithoutEffect, "v", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE),
    setting(Section::WithoutEffect, "vv", Kind::Obsolete, "", "Obsolete.").ignored(OBSOLETE),
];
