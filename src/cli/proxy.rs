//! `callboard proxy --endpoints URL,URL [--readonly]`: runs an HTTP proxy for these endpoints.
//!
//! It accepts all flags of `serve` and ignores those that apply only to members.
//! `callboard serve --proxy on` also runs a proxy, which gets its endpoints from the members in
//! `--initial-cluster`.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;

use clap::CommandFactory as _;

use super::StdStreams;
use super::startup::{load_config, with_logging};
use crate::config::{
    Config, ConfigError, ExitStatus, LoadedConfig, ProxyMode, Url, ValueSource, parse_bool,
    unquoted,
};
use crate::proxy::{cluster_file::ClusterFile, refresh::MemberSource, server};
use crate::telemetry::Telemetry;

const ENDPOINTS: &str = "endpoints";
const READONLY: &str = "readonly";
const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379";

/// Why a proxy stopped.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProxyError {
    #[error("cannot use the proxy directory {}: {source}", .dir.display())]
    ClusterFile { dir: PathBuf, source: io::Error },
    #[error(transparent)]
    Run(Box<server::RunError>),
}

/// Forward HTTP requests to endpoints, coalescing identical watches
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

/// Runs a proxy for the members of `initial-cluster`, or for those in the cluster file.
pub(super) fn run_for_members(config: &Config, _telemetry: Telemetry) -> Result<(), ProxyError> {
    let peer_urls =
        config.initial_cluster.iter().flat_map(|member| member.peer_urls.clone()).collect();
    run_for_peers(config, peer_urls)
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
    run_for_peers(&config, peer_urls.iter().filter_map(|url| Url::parse(url).ok()).collect())
}

fn run_for_peers(config: &Config, peer_urls: Vec<Url>) -> Result<(), ProxyError> {
    let source = member_source(config, peer_urls)
        .map_err(|source| ProxyError::ClusterFile { dir: config.data_dir.join("proxy"), source })?;
    server::run(config, source).map_err(|error| ProxyError::Run(Box::new(error)))
}

/// Reads the members' peer URLs from the cluster file. If it has none, uses `peer_urls`.
fn member_source(config: &Config, peer_urls: Vec<Url>) -> io::Result<MemberSource> {
    let file = ClusterFile::in_data_dir(&config.data_dir)?;
    let stored = file.read()?.unwrap_or_default();
    let mut urls: Vec<Url> = stored.iter().filter_map(|url| Url::parse(url).ok()).collect();
    if urls.is_empty() {
        urls = peer_urls;
    } else {
        tracing::info!(peer_urls = stored.join(","), "using the peer URLs in the cluster file");
    }
    Ok(MemberSource::Peers { urls, file })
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

/// Parses endpoint URLs, whose scheme is optional, then sorts and deduplicates them.
fn parse_endpoints(text: &str) -> Result<Vec<Url>, ConfigError> {
    let setting = || ValueSource::Flag(ENDPOINTS.to_owned());
    let syntax_error = |value: &str, expected: &str| ConfigError::Syntax {
        setting: setting(),
        value: value.to_owned(),
        expected: expected.to_owned(),
    };
    let mut urls = Vec::new();
    let parts = || unquoted(text).split(',').map(str::trim).filter(|part| !part.is_empty());
    if parts().next().is_none() {
        return Err(syntax_error(text, "comma-separated URLs, such as http://10.0.0.1:2379"));
    }
    for part in parts() {
        let with_scheme =
            if part.contains("://") { part.to_owned() } else { format!("http://{part}") };
        let url = Url::parse(with_scheme.trim_end_matches('/'))
            .map_err(|error| syntax_error(part, &error.to_string()))?;
        if url.scheme().is_unix() {
            return Err(ConfigError::NotInThisVersion {
                setting: setting(),
                value: part.to_owned(),
                feature: "Unix sockets here; use http://host:port".to_owned(),
            });
        }
        if url.host().is_empty() || url.port() == 0 {
            let expected = "URLs with a host and a port, such as http://10.0.0.1:2379";
            return Err(syntax_error(part, expected));
        }
        urls.push(url);
    }
    urls.sort();
    urls.dedup();
    Ok(urls)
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

    #[test]
    fn endpoints_are_http_or_https() {
        let parse = |text: &str| {
            parse_endpoints(text)
                .map(|urls| urls.iter().map(|url| url.as_str().to_owned()).collect::<Vec<_>>())
                .map_err(|error| error.to_string())
        };
        assert_eq!(parse("http://b:2/,a:1").unwrap(), ["http://a:1", "http://b:2"]);
        assert_eq!(parse("\"a:1,, b:2,\"\r").unwrap(), ["http://a:1", "http://b:2"]);
        assert_eq!(parse("https://a:1").unwrap(), ["https://a:1"]);
        assert_eq!(
            parse("unix://a:1").unwrap_err(),
            "unsupported value \"unix://a:1\" for --endpoints: this version does not support Unix sockets here; use http://host:port"
        );
        for text in ["", ",", "a", "http://:1", "http://a:0", "http://a:1/v2"] {
            let error = parse(text).unwrap_err();
            assert!(error.contains("for --endpoints: expected"), "{error}");
        }
    }
}
