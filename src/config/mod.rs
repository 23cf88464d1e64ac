//! A member's configuration: the typed [`Config`], read from flags, environment variables or a
//! configuration file.
//!
//! Each option is one row of [`settings::SETTINGS`], which defines its field and drives [`flags`],
//! [`mod@env`], [`mod@file`], `--help` and `config/callboard.toml`. `raw` holds the merged, unparsed
//! values, `build` computes the fields that depend on several, and `rules` validates combinations.
//! Option names follow etcd. This module opens no sockets.

mod auth_token;
mod backup;
mod build;
mod discovery;
mod effects;
pub mod env;
mod error;
mod feature_gates;
pub mod file;
pub mod flags;
mod members;
mod port_tls;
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
mod unused_file;
mod url;

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;

pub use self::error::{ConfigError, ExitStatus, ValueSource};
pub use self::members::{InitialMember, InvalidMember, have_same_addresses, parse_members};
pub use self::port_tls::{PeerTls, PortTls};
pub use self::reload::{Change, ConfigFile, LastValidText, Reloaded};
pub use self::rules::verify_bootstrap;
pub use self::settings::Config;
use self::settings::value::Choice;
pub use self::source::{ConfigSources, IgnoredDirectory};
pub use self::unused_file::{PACKAGED_FILE, UnusedFile, is_packaged};
pub use self::url::{Scheme, Url, UrlError};
pub use callboard_common::go_values::{parse_bool, parse_duration, unquoted};
pub use file::decode_text;

/// The etcd version that Callboard reports. Clients use it for feature detection.
pub const ETCD_VERSION: &str = "3.6.0";

/// The listeners that serve the dashboard: `ui-listeners`, unless `ui` is false.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Dashboard {
    /// The dashboard is disabled.
    Off,
    /// All client listeners that serve HTTP.
    Clients,
    /// Only `listen-client-http-urls`.
    Http,
    /// Only `listen-metrics-urls`, which then also serve the APIs that the dashboard needs.
    Metrics,
}

impl Choice for Dashboard {}

/// The values of `proxy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ProxyMode {
    /// The process is a member.
    Off,
    /// The process is a proxy that forwards only GET requests.
    #[value(name = "readonly")]
    ReadOnly,
    /// The process is a proxy.
    On,
}

impl Choice for ProxyMode {}

/// The values of `initial-cluster-state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ClusterState {
    /// The members of `initial-cluster` start a new cluster.
    New,
    /// The member joins a running cluster.
    Existing,
}

impl Choice for ClusterState {}

/// How the initial members of a cluster find each other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Discovery {
    /// No discovery: `initial-cluster` lists the members.
    #[default]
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Keep recent revisions, as far as they leave room under the quota.
    #[default]
    Default,
    /// History grows until a client compacts it or it reaches `history_bytes_max`.
    Off,
    /// Keep this many revisions.
    Revisions(u64),
    /// Keep revisions for this long.
    Period(Duration),
}

/// The kind of authentication tokens that a member issues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AuthToken {
    /// Random tokens, replicated to all members.
    #[default]
    Simple,
    /// JSON Web Tokens, which any member can verify by their signature.
    Jwt {
        /// The signature algorithm, such as `RS256`.
        sign_method: String,
        /// File with the key that verifies signatures. HMAC does not use it.
        pub_key: Option<PathBuf>,
        /// File with the key that signs tokens.
        priv_key: Option<PathBuf>,
        /// Time from issue to expiry.
        ttl: Duration,
    },
}

/// The values of `metrics`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum MetricsDetail {
    /// Counters and gauges, and the histograms that etcd always has.
    Basic,
    /// Additionally, request latency histograms.
    Extensive,
}

impl Choice for MetricsDetail {}

/// The values of `log-format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Short lines for people if the only output is a terminal on stderr, otherwise JSON.
    Auto,
    /// One JSON object per line.
    Json,
    /// Columns separated by tabs.
    #[value(alias = "pretty")]
    Console,
}

impl Choice for LogFormat {}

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
    /// The flags and variables whose values the configuration file replaces.
    pub overridden: Vec<String>,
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
    let text = file_of(flags, variables).map(|path| file::read_text(&path)).transpose()?;
    read_with_text(flags, variables, text.unwrap_or_default(), notices)
}

/// Like [`read`], with `text` as the contents of the configuration file.
pub fn read_with_text(
    flags: &flags::Flags,
    variables: &env::Variables,
    text: String,
    notices: &mut Vec<String>,
) -> Result<LoadedConfig, ConfigError> {
    let inputs = source::Inputs { flags: flags.clone(), variables: variables.clone() };
    let source::Combined { values, is_advertise_required, overridden } =
        inputs.combine(&text, notices)?;
    Ok(LoadedConfig {
        config: build::build(&values, is_advertise_required, notices)?,
        notices: std::mem::take(notices),
        sources: inputs.sources(&values),
        ignored_directories: inputs.ignored_directories(&values),
        overridden,
        file: inputs.config_file().map(|_| ConfigFile::new(inputs, values, text)),
    })
}

/// Returns the configuration file that the flags or variables name, if any.
pub fn file_of(flags: &flags::Flags, variables: &env::Variables) -> Option<PathBuf> {
    source::Inputs { flags: flags.clone(), variables: variables.clone() }.config_file()
}

/// Builds the configuration from `text`, the contents of the file `path`. For tests and fuzzing.
#[doc(hidden)]
pub fn load_text(path: &std::path::Path, text: &str) -> Result<LoadedConfig, ConfigError> {
    let mut notices = Vec::new();
    let (raw, is_toml) = file::parse(path, text, &mut notices)?;
    let config = build::build(&raw, is_toml, &mut notices)?;
    Ok(LoadedConfig { config, notices, ..LoadedConfig::default() })
}
