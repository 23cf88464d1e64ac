//! `callboard proxy --endpoints URL,URL [--readonly]`: runs an HTTP proxy for these endpoints.
//!
//! It accepts all flags of `serve` and ignores those that apply only to members.
//! `callboard serve --proxy on` also runs a proxy, which gets its endpoints from the members in
//! `--initial-cluster`, or from discovery.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;

use clap::CommandFactory as _;

use super::StdStreams;
use super::endpoints::parse_endpoints;
use super::startup::{load_config, with_logging};
use crate::config::{
    Config, ConfigError, ExitStatus, LoadedConfig, ProxyMode, ValueSource, parse_bool, unquoted,
};
use crate::proxy::{cluster_file::ClusterFile, refresh::MemberSource, server};
use crate::startup::network::{BootstrapError, discovery};
use crate::telemetry::Telemetry;

const ENDPOINTS: &str = "endpoints";
const READONLY: &str = "readonly";
const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379";

/// Why a proxy stopped.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProxyError {
    #[error("cannot use the proxy directory {}: {source}", .dir.display())]
    ClusterFile { dir: PathBuf, source: io::Error },
    #[error("cannot find the members (discovery, discovery-srv or discovery-token): {0}")]
    Discovery(Box<BootstrapError>),
    #[error(transparent)]
    Run(Box<server::RunError>),
}

/// Forward HTTP requests to a cluster, and send identical polls as one
#[derive(Debug, PartialEq, Eq, clap::Parser)]
#[command(
    name = "proxy",
    after_help = "The flags of `callboard serve` also apply: --listen-client-urls, \
        --proxy-failure-wait, --proxy-refresh-interval, --proxy-dial-timeout, \
        --proxy-write-timeout, --proxy-read-timeout, --max-request-bytes, --http-workers, \
        --log-level and more."
)]
pub(super) struct ProxyArgs {
    /// Endpoints to forward to; the other members of their cluster are used too
    #[arg(long, value_name = "URLS", default_value = DEFAULT_ENDPOINTS)]
    endpoints: String,
    /// Forward only GET requests
    #[arg(long)]
    readonly: bool,
    #[arg(skip)]
    serve_args: Vec<OsString>,
}

pub(super) fn help() -> String {
    ProxyArgs::command().bin_name("callboard proxy").render_help().to_string()
}

pub(super) fn run(
    args: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    streams: &mut StdStreams<'_>,
) -> u8 {
    let parsed = split_args(args).and_then(|args| Ok((parse_endpoints(&args.endpoints)?, args)));
    let (endpoints, ProxyArgs { readonly, serve_args, .. }) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => {
            streams.print_error(&error);
            return error.exit_status().code();
        }
    };
    match load_config(serve_args, environment, &|_| help(), Some(readonly), streams) {
        Ok(loaded) => with_logging(loaded, streams, |config, _| {
            server::run(config, MemberSource::Endpoints(endpoints))
        }),
        Err(code) => code,
    }
}

/// Runs a proxy for the members in the cluster file, or else for those of `initial-cluster` or
/// discovery.
pub(super) fn run_for_members(config: &Config, _telemetry: Telemetry) -> Result<(), ProxyError> {
    run_for_peers(config, || {
        let found = actix::System::new().block_on(discovery::peer_urls(config));
        let urls = found.map_err(|error| ProxyError::Discovery(Box::new(error)))?;
        Ok(urls.iter().map(ToString::to_string).collect())
    })
}

/// Runs a proxy for a cluster that filled up before this process could join it.
pub(super) fn run_for_full_cluster(
    config: &Config,
    peer_urls: &[String],
) -> Result<(), ProxyError> {
    tracing::warn!(
        peer_urls = peer_urls.join(","),
        "the cluster is already full; running as a proxy"
    );
    let mut config = config.clone();
    config.proxy = ProxyMode::On;
    run_for_peers(&config, || Ok(peer_urls.to_vec()))
}

/// Runs a proxy for the peer URLs in the cluster file. If it has none, calls `find_peers`.
fn run_for_peers(
    config: &Config,
    find_peers: impl FnOnce() -> Result<Vec<String>, ProxyError>,
) -> Result<(), ProxyError> {
    let unusable = |source| ProxyError::ClusterFile { dir: config.data_dir.join("proxy"), source };
    let file = ClusterFile::in_data_dir(&config.data_dir).map_err(unusable)?;
    let mut urls = file.read().map_err(unusable)?.unwrap_or_default();
    if urls.is_empty() {
        urls = find_peers()?;
    } else {
        tracing::info!(peer_urls = urls.join(","), "using the peer URLs in the cluster file");
    }
    server::run(config, MemberSource::Peers { urls, file })
        .map_err(|error| ProxyError::Run(Box::new(error)))
}

/// Separates the command's own flags from those of `serve`.
fn split_args(args: impl IntoIterator<Item = OsString>) -> Result<ProxyArgs, ConfigError> {
    let mut proxy_args = ProxyArgs {
        endpoints: DEFAULT_ENDPOINTS.to_owned(),
        readonly: false,
        serve_args: Vec::new(),
    };
    let mut args = args.into_iter();
    while let Some(arg) = args.next() {
        let text = arg.to_str().unwrap_or_default();
        let body = text.strip_prefix("--").or_else(|| text.strip_prefix('-')).unwrap_or_default();
        let (name, value) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (body, None),
        };
        match (name, value) {
            (ENDPOINTS, Some(value)) => proxy_args.endpoints = value,
            (ENDPOINTS, None) => {
                let next = args.next().map(|next| next.to_string_lossy().into_owned());
                proxy_args.endpoints =
                    next.ok_or(ConfigError::FlagWithoutValue { name: ENDPOINTS.to_owned() })?;
            }
            (READONLY, None) => proxy_args.readonly = true,
            (READONLY, Some(value)) => {
                let readonly = parse_bool(unquoted(&value));
                proxy_args.readonly = readonly.ok_or_else(|| ConfigError::Syntax {
                    setting: ValueSource::Flag(READONLY.to_owned()),
                    value,
                    expected: "true or false".to_owned(),
                })?;
            }
            _ => proxy_args.serve_args.push(arg),
        }
    }
    Ok(proxy_args)
}

/// Prints the error for a data directory that holds both member and proxy data. Returns the exit
/// status.
pub(super) fn report_ambiguous_data_dir(loaded: &LoadedConfig, streams: &mut StdStreams<'_>) -> u8 {
    let data_dir = loaded.config.data_dir.display();
    streams.print_error_with_notices(
        &loaded.notices,
        format_args!(
            "{data_dir} contains both a member and a proxy directory; remove the one that you do not need"
        ),
    );
    ExitStatus::Failure.code()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_flags_are_separated_from_serve_flags() {
        for (args, endpoints, readonly, serve_args) in [
            (&[][..], DEFAULT_ENDPOINTS, false, &[][..]),
            (&["--endpoints", "a", "-readonly", "--name", "x"], "a", true, &["--name", "x"]),
            (&["-endpoints=a,b", "--readonly=false"], "a,b", false, &[]),
            (&["--readonly=0"], DEFAULT_ENDPOINTS, false, &[]),
            (&["--readonly=T"], DEFAULT_ENDPOINTS, true, &[]),
        ] {
            let parsed = split_args(args.iter().map(OsString::from)).unwrap();
            let serve_args = serve_args.iter().map(OsString::from).collect();
            let expected = ProxyArgs { endpoints: endpoints.to_owned(), readonly, serve_args };
            assert_eq!(parsed, expected);
        }
        for (arg, line) in [
            ("--endpoints", "flag needs an argument: --endpoints=VALUE"),
            ("--readonly=no", "invalid value \"no\" for --readonly: expected true or false"),
        ] {
            let error = split_args([OsString::from(arg)]).unwrap_err();
            assert_eq!(error.to_string(), line);
        }
    }
}
