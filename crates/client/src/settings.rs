//! Global options, taken from flags, environment variables and the saved context.

use std::{collections::HashMap, ffi::OsString, path::PathBuf, time::Duration};

use callboard_common::go_values;
use clap::{
    Arg, ArgAction, ArgMatches, Args, Command, ValueEnum, builder::ValueParser, parser::ValueSource,
};

pub const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";

/// The environment variables of the process.
pub type Environment = HashMap<OsString, OsString>;

/// The name the binary was invoked as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// `callboard`: human-friendly help, prompts and messages.
    Callboard,
    /// `etcdctl`: prints exactly what etcd's tool prints.
    Etcdctl,
    /// `etcdutl`: likewise, for etcd's offline tool.
    Etcdutl,
}

/// How results are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Plain text
    #[default]
    Simple,
    /// One JSON document per result
    Json,
    /// An ASCII table
    Table,
    /// One field per line
    Fields,
    /// The raw Protobuf response
    Protobuf,
}

/// The options that every command accepts, with etcdctl's names. An ID begins with `global` if a
/// command has an argument with the same name.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Connection and output")]
pub struct GlobalArgs {
    /// The saved context to use. `callboard context` lists them
    #[arg(id = "global-context", long = "context", global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// The endpoints to connect to. The first one that responds is used
    #[arg(
        id = "global-endpoints",
        long = "endpoints",
        global = true,
        value_name = "URLS",
        value_delimiter = ','
    )]
    #[arg(default_value = DEFAULT_ENDPOINT)]
    pub endpoints: Vec<String>,
    /// The output format
    #[arg(long, short, global = true, value_name = "FORMAT", default_value = "simple")]
    pub write_out: Format,
    /// Print keys and values in hexadecimal
    #[arg(id = "global-hex", long = "hex", global = true)]
    pub hex: bool,
    /// The user name, or NAME:PASSWORD. Prompts for the password if omitted
    #[arg(id = "global-user", long = "user", global = true, value_name = "NAME")]
    pub user: Option<String>,
    /// The user's password
    #[arg(id = "global-password", long = "password", global = true, value_name = "PASSWORD")]
    pub password: Option<String>,
    /// The CA certificates that sign the server's certificate (PEM)
    #[arg(id = "global-cacert", long = "cacert", global = true, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// The client's certificate (PEM)
    #[arg(id = "global-cert", long = "cert", global = true, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// The private key for --cert (PEM)
    #[arg(id = "global-key", long = "key", global = true, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Do not use TLS for endpoints without a scheme, unless certificates are given
    #[arg(long, global = true, default_value = "true", hide = true)]
    pub insecure_transport: bool,
    /// Skip server certificate verification
    #[arg(long, global = true)]
    pub insecure_skip_tls_verify: bool,
    /// Discover endpoints from this domain's DNS SRV records
    #[arg(long, short = 'd', global = true, value_name = "DOMAIN")]
    pub discovery_srv: Option<String>,
    /// The service name suffix for DNS discovery
    #[arg(long, global = true, value_name = "NAME")]
    pub discovery_srv_name: Option<String>,
    /// Accept insecure endpoints from DNS records
    #[arg(long, global = true, default_value = "true", hide = true)]
    pub insecure_discovery: bool,
    /// How long to wait for a response [default: 5s]
    #[arg(long, global = true, value_name = "DURATION", value_parser = parse_duration)]
    pub command_timeout: Option<Duration>,
    /// How long to wait for a connection, after the name lookup
    #[arg(long, global = true, value_name = "DURATION", value_parser = parse_duration, default_value = "2s")]
    pub dial_timeout: Duration,
    /// Send a keepalive ping after this much idle time
    #[arg(long, global = true, value_name = "DURATION", value_parser = parse_duration, default_value = "2s")]
    #[arg(hide_short_help = true)]
    pub keepalive_time: Duration,
    /// How long to wait for a keepalive response
    #[arg(long, global = true, value_name = "DURATION", value_parser = parse_duration, default_value = "6s")]
    #[arg(hide_short_help = true)]
    pub keepalive_timeout: Duration,
    /// Do not send requests larger than this [default: unlimited]
    #[arg(long, global = true, value_name = "BYTES", hide_short_help = true)]
    #[arg(default_value_t = 0, hide_default_value = true)]
    pub max_request_bytes: usize,
    /// Reject responses larger than this [default: unlimited]
    #[arg(long, global = true, value_name = "BYTES", hide_short_help = true)]
    #[arg(default_value_t = 0, hide_default_value = true)]
    pub max_recv_bytes: usize,
    /// Print each request, and how long it took, to standard error
    #[arg(id = "global-debug", long = "debug", global = true)]
    pub debug: bool,
    /// Which of these options the user has set.
    #[arg(skip)]
    pub given: GivenOptions,
    /// Whether the binary was invoked as `etcdctl` or `etcdutl`.
    #[arg(skip)]
    pub is_etcdctl: bool,
    /// Whether `cert` was taken from the configuration of this host's member.
    #[arg(skip)]
    pub has_member_certificate: bool,
    /// The agent of a command whose watches are not listed as watchers.
    #[arg(skip)]
    pub observer_agent: Option<&'static str>,
    /// Whether the command runs until it is stopped, and therefore outlasts an overload.
    #[arg(skip)]
    pub is_long_running: bool,
    /// The command's `--max-stale`.
    #[arg(skip)]
    pub max_stale: Option<Duration>,
}

impl GlobalArgs {
    /// Returns the `User-Agent` of requests, by which `callboard clients` lists the command.
    pub fn agent(&self) -> String {
        let name = self.observer_agent.unwrap_or("callboard");
        format!("{name}/{}", env!("CARGO_PKG_VERSION"))
    }

    /// Returns how long a command may wait for a response.
    pub fn command_timeout(&self) -> Duration {
        self.command_timeout.unwrap_or(Duration::from_secs(5))
    }
}

/// Why an option value is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidValue {
    /// Not a duration.
    #[error("expected a duration with a unit, such as 500ms, 5s or 1m30s")]
    Duration,
    /// Not a boolean.
    #[error("expected true or false")]
    Boolean,
}

/// Parses a duration in Go's notation, like `5s` or `1m30s`.
pub fn parse_duration(text: &str) -> Result<Duration, InvalidValue> {
    let duration = go_values::parse_duration(text.trim());
    duration.ok_or(InvalidValue::Duration)
}

/// Parses a boolean in Go's notation.
pub fn parse_bool(text: &str) -> Result<bool, InvalidValue> {
    go_values::parse_bool(text).ok_or(InvalidValue::Boolean)
}

/// Makes the options of `command` accept the same values as etcdctl's: booleans accept forms like
/// `--prefix=true`, and other options accept values that start with `-`.
pub fn accept_values_of_etcdctl(command: Command) -> Command {
    let subcommands: Vec<String> =
        command.get_subcommands().map(|command| command.get_name().to_owned()).collect();
    let command = command.mut_args(|arg| {
        if !matches!(arg.get_action(), ArgAction::SetTrue) {
            let takes_value = matches!(arg.get_action(), ArgAction::Set | ArgAction::Append);
            return if takes_value && !arg.is_positional() {
                arg.allow_hyphen_values(true)
            } else {
                arg
            };
        }
        let default = arg.get_default_values().first().cloned();
        let default = default.map_or(OsString::from("false"), |default| default.to_os_string());
        arg.action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .default_value(default)
            .value_parser(ValueParser::new(parse_bool))
            .hide_default_value(true)
            .hide_possible_values(true)
            .value_name("BOOL")
    });
    subcommands
        .into_iter()
        .fold(command, |command, name| command.mut_subcommand(name, accept_values_of_etcdctl))
}

/// Sets the defaults of the global options by calling `value_of` with each option name.
pub fn with_defaults(
    command: Command,
    mut value_of: impl FnMut(&str) -> Option<OsString>,
) -> Command {
    command.mut_args(|arg: Arg| {
        let value = arg.get_long().filter(|_| arg.is_global_set()).and_then(&mut value_of);
        match value {
            Some(value) => arg.default_value(value).hide_default_value(true),
            None => arg,
        }
    })
}

/// The names of the global options set through flags or environment variables.
#[derive(Clone, Debug, Default)]
pub struct GivenOptions {
    flags: Vec<String>,
    variables: Vec<String>,
}

impl GivenOptions {
    /// Collects the options set in a command's `matches`.
    pub fn new(
        command: &Command,
        matches: &ArgMatches,
        has_variable: impl Fn(&str) -> bool,
    ) -> GivenOptions {
        let options = command.get_arguments().filter_map(|arg| Some((arg.get_long()?, arg)));
        let mut given = GivenOptions::default();
        for (name, arg) in options {
            if matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine) {
                given.flags.push(name.to_owned());
            } else if has_variable(name) {
                given.variables.push(name.to_owned());
            }
        }
        given
    }

    /// Whether the user has set `option`.
    pub fn contains(&self, option: &str) -> bool {
        self.is_flag(option) || self.variables.iter().any(|given| given == option)
    }

    /// Disregards the variable for `option`. Returns whether its value was in effect.
    pub fn forget_variable(&mut self, option: &str) -> bool {
        self.variables.extract_if(.., |given| given == option).count() > 0
    }

    /// Whether `option` is on the command line.
    pub fn is_flag(&self, option: &str) -> bool {
        self.flags.iter().any(|given| given == option)
    }
}

/// Returns the environment variables for an option in order of precedence, such as
/// `CALLBOARD_DIAL_TIMEOUT`, `ETCDCTL_DIAL_TIMEOUT`.
pub fn variables(option: &str) -> Vec<String> {
    let name = option.to_uppercase().replace('-', "_");
    match option {
        // The server reads `CALLBOARD_*` variables too, and would misinterpret these.
        "cluster" | "max-request-bytes" => vec![format!("ETCDCTL_{name}")],
        _ => vec![format!("CALLBOARD_{name}"), format!("ETCDCTL_{name}")],
    }
}
