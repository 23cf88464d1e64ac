//! `callboard gateway [start]`: forwards TCP connections to endpoints, with etcd's flags.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue};
use clap::parser;
use clap::{ArgMatches, Command, CommandFactory as _, FromArgMatches as _};

use super::{StdStreams, endpoints::parse_endpoints, startup::with_logging, usage_error};
use crate::config::settings::{Setting, by_name};
use crate::config::{
    Config, ConfigError, ExitStatus, LoadedConfig, ValueSource, parse_bool, parse_duration,
    unquoted,
};
use crate::proxy::gateway::{self, GatewayConfig};

/// Forward TCP connections to endpoints
#[derive(clap::Parser)]
#[command(
    name = "gateway",
    disable_help_subcommand = true,
    args_override_self = true,
    subcommands = [Command::new("start").about("Run the gateway; optional, for etcd compatibility")],
    // etcd accepts flags before and after `start`.
    mut_args = |flag| flag.global(true)
)]
pub(super) struct GatewayArgs {
    /// Endpoints to use, round-robin
    #[arg(long, value_name = "HOST:PORT,...", default_value = "127.0.0.1:2379")]
    endpoints: String,
    /// Address to listen on
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:23790")]
    listen_addr: String,
    /// How long to prefer the others to an endpoint that has refused a connection
    #[arg(long, value_name = "DURATION", default_value = "1m0s")]
    retry_delay: String,
    /// Discover endpoints from this domain's SRV records
    #[arg(long, value_name = "DOMAIN", default_value = "")]
    discovery_srv: String,
    /// Suffix of the service name in those records
    #[arg(long, value_name = "NAME", default_value = "")]
    discovery_srv_name: String,
    /// Use only discovered endpoints whose certificate is signed by this CA
    #[arg(long, value_name = "FILE", default_value = "")]
    trusted_ca_file: String,
    /// Also use discovered endpoints without TLS; the default without trusted-ca-file
    #[arg(long, value_name = "BOOL", default_value = "false")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    insecure_discovery: String,
    /// Minimum log level
    #[arg(long, value_name = "LEVEL", default_value = "info")]
    log_level: String,
}

pub(super) fn help() -> String {
    GatewayArgs::command().bin_name("callboard gateway").render_help().to_string()
}

pub(super) fn run(
    args: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    streams: &mut StdStreams<'_>,
) -> u8 {
    let (gateway_config, log_level, mut notices) = match parse(args) {
        Ok(Some(parsed)) => parsed,
        Ok(None) => {
            streams.print(&help());
            return 0;
        }
        Err(error) => {
            streams.print_error(error);
            return ExitStatus::Usage.code();
        }
    };
    notices.extend(ignored_variables(environment));
    let config = Config { log_level, ..Config::default() };
    let loaded = LoadedConfig { config, notices, ..LoadedConfig::default() };
    with_logging(loaded, streams, |_, _| gateway::run(&gateway_config))
}

/// The parsed arguments: the gateway's options, the log level, and warnings to log.
type Parsed = (GatewayConfig, String, Vec<String>);

/// Parses the arguments. Returns `None` for `--help`.
fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Option<Parsed>, String> {
    let args = args.into_iter().map(with_two_dashes);
    let matches = GatewayArgs::command().no_binary_name(true).try_get_matches_from(args);
    let (args, matches) = match matches.and_then(|it| Ok((GatewayArgs::from_arg_matches(&it)?, it)))
    {
        Ok(parsed) => parsed,
        Err(error) if error.use_stderr() => {
            return Err(format!("gateway: {}", describe(&error)));
        }
        Err(_) => return Ok(None),
    };
    let expected = "a positive duration, such as 5s";
    let retry_delay = parse_flag("retry-delay", &args.retry_delay, expected, |text| {
        parse_duration(text).filter(|delay| *delay > Duration::ZERO)
    })?;
    let endpoints = parse_endpoints(&args.endpoints).map_err(|error| error.to_string())?;
    let listen_addr = parse_flag("listen-addr", &args.listen_addr, "host:port", listen_address)?;
    let is_insecure =
        parse_flag("insecure-discovery", &args.insecure_discovery, "true or false", parse_bool)?;
    let domain = Some(unquoted(&args.discovery_srv)).filter(|domain| !domain.is_empty());
    let expected = "no value unless --discovery-srv is set and --insecure-discovery is not";
    let trusted_ca_file =
        parse_flag("trusted-ca-file", &args.trusted_ca_file, expected, |text| match text {
            "" => Some(None),
            path => (domain.is_some() && !is_insecure).then(|| Some(PathBuf::from(path))),
        })?;
    let config = GatewayConfig {
        listen_addr,
        endpoints,
        discovery_srv: domain.map(str::to_owned),
        discovery_srv_name: unquoted(&args.discovery_srv_name).to_owned(),
        trusted_ca_file,
        retry_delay,
    };
    Ok(Some((config, log_level(&args.log_level)?, unused_flags(&matches, domain.is_some()))))
}

/// Returns a notice for each flag that has no effect together with the others.
fn unused_flags(matches: &ArgMatches, has_discovery: bool) -> Vec<String> {
    let rules = [
        ("endpoints", has_discovery, "discovery-srv is set"),
        ("discovery-srv-name", !has_discovery, "discovery-srv is not set"),
        ("insecure-discovery", !has_discovery, "discovery-srv is not set"),
    ];
    let is_set = |name: &str| {
        matches.value_source(&name.replace('-', "_")) == Some(parser::ValueSource::CommandLine)
    };
    let unused = rules.into_iter().filter(|(name, is_unused, _)| *is_unused && is_set(name));
    unused.map(|(name, _, why)| format!("option --{name} has no effect: {why}")).collect()
}

/// Returns a notice for each environment variable named after a flag. As in etcd, a gateway only
/// reads flags.
fn ignored_variables(
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> impl Iterator<Item = String> {
    let names = environment.into_iter().filter_map(|(name, _)| name.into_string().ok());
    names.filter_map(|name| {
        let suffix = name.strip_prefix("CALLBOARD_").or_else(|| name.strip_prefix("ETCD_"))?;
        let flag = suffix.to_ascii_lowercase().replace('_', "-");
        let is_flag =
            GatewayArgs::command().get_arguments().any(|arg| arg.get_long() == Some(&flag));
        is_flag.then(|| format!("variable {name} has no effect: a gateway only reads --{flag}"))
    })
}

/// Converts a single-dash flag to its double-dash form, since Go accepts both.
fn with_two_dashes(arg: OsString) -> OsString {
    match arg.to_str().and_then(|text| text.strip_prefix('-')) {
        Some(name) if name.len() > 1 && !name.starts_with('-') => format!("--{name}").into(),
        _ => arg,
    }
}

/// Parses the log level the same way a member does.
fn log_level(text: &str) -> Result<String, String> {
    let setting = by_name("log-level");
    let expected = setting.map_or_default(Setting::expected);
    parse_flag("log-level", text, &expected, |text| {
        let level = setting?.normalize(text);
        setting?.check(&level).ok().map(|()| level)
    })
}

/// Describes a clap error. To clap, any argument that is not a flag is a subcommand.
fn describe(error: &clap::Error) -> String {
    match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(word)) => {
            format!("unknown gateway command {word:?}; expected start or flags")
        }
        _ => {
            format!("{}; `callboard gateway --help` lists the flags", usage_error("gateway", error))
        }
    }
}

/// Parses the value of a flag. `expected` describes the valid values in the error.
fn parse_flag<T>(
    name: &str,
    value: &str,
    expected: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<T, String> {
    let value = unquoted(value);
    let error = || {
        let setting = ValueSource::Flag(name.to_owned());
        let (value, expected) = (value.to_owned(), expected.to_owned());
        ConfigError::Syntax { setting, value, expected }.to_string()
    };
    parse(value).ok_or_else(error)
}

/// Parses `host:port`. As in etcd, a leading scheme is ignored.
fn listen_address(text: &str) -> Option<String> {
    let text = text.trim();
    let address = text.split_once("://").map_or(text, |(_, address)| address);
    let (host, port) = address.rsplit_once(':')?;
    let is_port = port.parse::<u16>().is_ok_and(|port| port > 0);
    let is_host = !host.is_empty() && !host.contains(['/', ' ', '@']);
    (is_host && is_port).then(|| address.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_args(args: &[&str]) -> Result<Option<Parsed>, String> {
        parse(args.iter().map(OsString::from))
    }

    #[test]
    fn flags_are_accepted_before_and_after_start() {
        let endpoints = ["--endpoints", "\"a:1, http://b:2,\""];
        let delay = ["-retry-delay=10s"];
        let start = ["start"];
        for args in [
            [&endpoints[..], &delay, &[]].concat(),
            [&start[..], &endpoints, &delay].concat(),
            [&endpoints[..], &delay, &start].concat(),
            [&endpoints[..], &start, &delay].concat(),
            [&["--endpoints=x:9"][..], &start, &endpoints, &delay].concat(), // the last one is used
        ] {
            let (config, level, notices) = parse_args(&args).unwrap().unwrap();
            assert_eq!(notices, [""; 0]);
            let hosts: Vec<_> =
                config.endpoints.iter().map(crate::tls::Destination::authority).collect();
            assert_eq!(hosts, ["a:1", "b:2"]);
            assert_eq!(config.listen_addr, "127.0.0.1:23790");
            assert_eq!(config.retry_delay, Duration::from_secs(10));
            assert_eq!((config.discovery_srv, level.as_str()), (None, "info"));
        }
        let (config, ..) =
            parse_args(&["--discovery-srv=d", "--trusted-ca-file=ca.crt"]).unwrap().unwrap();
        assert_eq!(config.trusted_ca_file, Some(PathBuf::from("ca.crt")));
        assert_eq!(parse_args(&["start", "--help"]).unwrap(), None);
    }

    #[test]
    fn flags_and_variables_without_effect_are_reported() {
        for (args, name) in [
            (&["--endpoints=a:1", "start", "--discovery-srv=d"][..], "--endpoints"),
            (&["--discovery-srv-name=x"], "--discovery-srv-name"),
            (&["start", "--insecure-discovery"], "--insecure-discovery"),
        ] {
            let (_, _, notices) = parse_args(args).unwrap().unwrap();
            assert_eq!(notices.len(), 1, "{args:?}");
            assert!(notices[0].starts_with(&format!("option {name} has no effect")), "{notices:?}");
        }
        let names = ["ETCD_ENDPOINTS", "CALLBOARD_LISTEN_ADDR", "ETCD_NAME", "HOME"];
        let environment = names.map(|name| (name.into(), "x".into()));
        let notices: Vec<String> = ignored_variables(environment).collect();
        assert_eq!(
            notices,
            [
                "variable ETCD_ENDPOINTS has no effect: a gateway only reads --endpoints",
                "variable CALLBOARD_LISTEN_ADDR has no effect: a gateway only reads --listen-addr",
            ]
        );
    }

    #[test]
    fn errors_are_reported_on_one_line() {
        for args in [
            &["--endpoints=a"][..],
            &["--endpoints=a:x"],
            &["--endpoints="],
            &["--listen-addr=:"],
            &["start", "--retry-delay=soon"],
            &["--retry-delay=0"],
            &["--trusted-ca-file=ca.crt"],
            &["--trusted-ca-file=ca.crt", "--discovery-srv=d", "--insecure-discovery"],
            &["--insecure-discovery=maybe"],
            &["--log-level=loud"],
            &["--what"],
            &["--endpoints"],
            &["stop"],
        ] {
            let error = parse_args(args).unwrap_err();
            assert_eq!(error.lines().count(), 1, "{error}");
        }
    }
}
