//! Reads the discovery options. Only one discovery method may be configured.

use super::error::ConfigError;
use super::raw::RawSettings;
use super::rules::check_not_unix;
use super::tls::{file, pair, suites};
use super::url::Url;
use super::{Discovery, DiscoveryFallback};
use crate::tls::TlsConfig;

/// The TLS options for connections to the servers of `discovery-token`.
const TLS_SETTINGS: [&str; 4] =
    ["discovery-cert", "discovery-key", "discovery-cacert", "discovery-insecure-skip-tls-verify"];
const INSECURE_TRANSPORT: &str = "discovery-insecure-transport";

/// The mutually exclusive options that list the members or select a discovery method.
const METHODS: [&str; 4] = ["initial-cluster", "discovery", "discovery-srv", "discovery-token"];

/// Reads the discovery method and its options. Fails if two methods are configured, or if an option
/// belongs to a method that is not.
pub(super) fn read(raw: &RawSettings) -> Result<Discovery, ConfigError> {
    let has_text = |name: &str| raw.get(name).is_some_and(|value| !value.text.is_empty());
    let mut methods = METHODS.into_iter().filter(|name| has_text(name));
    let method = methods.next();
    if let Some(second) = methods.next() {
        let first = method.unwrap_or_default();
        let expected = format!("only one of {}; {first} is set too", METHODS.join(", "));
        return Err(raw.expected(second, expected));
    }
    if method != Some("discovery-token") {
        let reason = "requires --discovery-token";
        if has_text("discovery-endpoints") {
            return Err(raw.invalid("discovery-endpoints", reason));
        }
        for name in TLS_SETTINGS {
            if is_set(raw, name) {
                return Err(raw.invalid(name, reason));
            }
        }
    }
    Ok(match method {
        Some("discovery") => Discovery::Url {
            url: token_url(raw)?,
            proxy: proxy(raw)?,
            fallback: match raw.text("discovery-fallback").as_str() {
                "exit" => DiscoveryFallback::Exit,
                _ => DiscoveryFallback::Proxy,
            },
        },
        Some("discovery-token") => {
            let endpoints = endpoints(raw)?;
            Discovery::Token {
                token: token(raw)?,
                tls: Box::new(token_tls(raw, &endpoints)?),
                endpoints,
                dial_timeout: raw.value("discovery-dial-timeout"),
                request_timeout: raw.value("discovery-request-timeout"),
            }
        }
        Some("discovery-srv") => Discovery::Srv {
            domain: raw.text("discovery-srv"),
            service_name: raw.text("discovery-srv-name"),
        },
        _ => Discovery::Off,
    })
}

/// Validates the `discovery` URL and returns it unchanged, because cluster and member IDs depend on
/// its exact text.
fn token_url(raw: &RawSettings) -> Result<String, ConfigError> {
    let text = raw.text("discovery");
    let expected =
        "a URL with the path of a token, such as http://host:port/v2/keys/_etcd/registry/TOKEN";
    let url = ::url::Url::parse(&text).map_err(|_| raw.expected("discovery", expected))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(raw.expected("discovery", expected));
    }
    let has_other_parts =
        url.query().is_some() || url.fragment().is_some() || !url.username().is_empty();
    if url.host_str().is_none() || url.path().trim_matches('/').is_empty() || has_other_parts {
        return Err(raw.expected("discovery", expected));
    }
    Ok(text)
}

/// Returns `host:port` of `discovery-proxy`, `None` if it is not set.
fn proxy(raw: &RawSettings) -> Result<Option<String>, ConfigError> {
    const NAME: &str = "discovery-proxy";
    let text = raw.text(NAME);
    if text.is_empty() {
        return Ok(None);
    }
    let expected = "the URL of an HTTP proxy, such as http://host:port";
    let url = ::url::Url::parse(&text).map_err(|_| raw.expected(NAME, expected))?;
    match (url.scheme(), url.host_str()) {
        ("http", Some(host)) => {
            Ok(Some(format!("{host}:{}", url.port_or_known_default().unwrap_or(80))))
        }
        _ => Err(raw.expected(NAME, expected)),
    }
}

/// Returns `discovery-token`. It becomes part of a key, so it may not contain slashes or
/// whitespace.
fn token(raw: &RawSettings) -> Result<String, ConfigError> {
    let token = raw.text("discovery-token");
    if token.contains('/') || token.contains(char::is_whitespace) {
        return Err(raw.expected("discovery-token", "a token without slashes or whitespace"));
    }
    Ok(token)
}

/// Returns the URLs of `discovery-endpoints`, at least one. As in etcd, `host:port` is accepted
/// too, and implies https if a TLS option is set.
fn endpoints(raw: &RawSettings) -> Result<Vec<Url>, ConfigError> {
    const NAME: &str = "discovery-endpoints";
    let expected = "comma-separated discovery server URLs, such as http://10.0.0.1:2379; --discovery-token requires them";
    let mut is_secure = !raw.value::<bool>(INSECURE_TRANSPORT);
    for name in &TLS_SETTINGS[..3] {
        is_secure |= is_set(raw, name);
    }
    let scheme = if is_secure { "https" } else { "http" };
    let mut endpoints = Vec::new();
    for word in raw.words(NAME) {
        let text = if word.contains("://") { word } else { format!("{scheme}://{word}") };
        let url = Url::parse(&text).map_err(|_| raw.expected(NAME, expected))?;
        check_not_unix(raw, NAME, &url)?;
        if url.host().is_empty() || url.port() == 0 {
            return Err(raw.expected(NAME, expected));
        }
        endpoints.push(url);
    }
    if endpoints.is_empty() {
        return Err(raw.expected(NAME, expected));
    }
    Ok(endpoints)
}

/// Returns the TLS configuration for requests to the discovery servers. Fails if a TLS option would
/// have no effect, because the user expects encryption.
fn token_tls(raw: &RawSettings, endpoints: &[Url]) -> Result<TlsConfig, ConfigError> {
    let secure = endpoints.iter().filter(|url| url.scheme().is_tls()).count();
    for name in TLS_SETTINGS {
        if secure == 0 && is_set(raw, name) {
            return Err(raw.invalid(name, "requires https URLs in --discovery-endpoints"));
        }
    }
    if !raw.value::<bool>(INSECURE_TRANSPORT) && secure < endpoints.len() {
        let expected = "https URLs, since discovery-insecure-transport is false";
        return Err(raw.expected("discovery-endpoints", expected));
    }
    pair(raw, "discovery-cert", "discovery-key")?;
    Ok(TlsConfig {
        cert_file: file(raw, "discovery-cert"),
        key_file: file(raw, "discovery-key"),
        ca_file: file(raw, "discovery-cacert"),
        insecure_skip_verify: raw.value("discovery-insecure-skip-tls-verify"),
        suites: suites(raw)?,
        ..TlsConfig::default()
    })
}

/// Whether a TLS option has a value other than its default.
fn is_set(raw: &RawSettings, name: &'static str) -> bool {
    match name {
        "discovery-insecure-skip-tls-verify" => raw.value(name),
        _ => !raw.text(name).is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Config, env::Variables, flags, load};
    use super::*;

    fn read(args: &[&str]) -> Result<Config, String> {
        let flags::ParsedArgs::Run(flags) = flags::parse(args.iter().map(Into::into)).unwrap()
        else {
            panic!("the arguments are flags of `serve`");
        };
        let none = Variables::new([]).unwrap();
        load(&flags, &none).map(|loaded| loaded.config).map_err(|error| error.to_string())
    }

    #[test]
    fn every_discovery_method_is_read() {
        let of = |args: &[&str]| read(args).unwrap().discovery;
        assert_eq!(of(&[]), Discovery::Off);
        assert_eq!(of(&["--initial-cluster=default=http://localhost:2380"]), Discovery::Off);
        let url = "http://a/v2/keys/_etcd/registry/T";
        let expected = |proxy: Option<&str>, fallback| Discovery::Url {
            url: url.to_owned(),
            proxy: proxy.map(str::to_owned),
            fallback,
        };
        let flag = format!("--discovery={url}");
        assert_eq!(of(&[&flag]), expected(None, DiscoveryFallback::Proxy));
        assert_eq!(
            of(&[&flag, "--discovery-proxy=http://p", "--discovery-fallback=exit"]),
            expected(Some("p:80"), DiscoveryFallback::Exit)
        );
        for (more, expected) in [
            (&[][..], ["http://a:1", "http://b:2"]),
            (&["--discovery-cacert=c"], ["http://b:2", "https://a:1"]),
        ] {
            let args = ["--discovery-token=T", "--discovery-endpoints=a:1,http://b:2"];
            let args: Vec<&str> = args.iter().chain(more).copied().collect();
            let Discovery::Token { endpoints, .. } = of(&args) else { panic!("not a token") };
            let mut endpoints: Vec<_> = endpoints.iter().map(Url::as_str).collect();
            endpoints.sort_unstable();
            assert_eq!(endpoints, expected, "{more:?}");
        }
        assert_eq!(
            of(&["--discovery-srv=d.example", "--discovery-srv-name=x"]),
            Discovery::Srv { domain: "d.example".to_owned(), service_name: "x".to_owned() }
        );
    }

    #[test]
    fn errors_are_reported_on_one_line() {
        for (args, line) in [
            (
                &["--discovery=http://a/t", "--initial-cluster=default=http://localhost:2380"][..],
                "invalid value \"http://a/t\" for --discovery: expected only one of initial-cluster, discovery, discovery-srv, discovery-token; initial-cluster is set too",
            ),
            (
                &["--discovery-endpoints=a:1"],
                "invalid value \"a:1\" for --discovery-endpoints: requires --discovery-token",
            ),
            (
                &["--discovery-token=t"],
                "invalid value \"\" for --discovery-endpoints (default): expected comma-separated discovery server URLs, such as http://10.0.0.1:2379; --discovery-token requires them",
            ),
            (
                &["--discovery=http://a:1/"],
                "invalid value \"http://a:1/\" for --discovery: expected a URL with the path of a token, such as http://host:port/v2/keys/_etcd/registry/TOKEN",
            ),
            (
                &["--discovery-cacert=ca.crt"],
                "invalid value \"ca.crt\" for --discovery-cacert: requires --discovery-token",
            ),
            (
                &[
                    "--discovery-token=t",
                    "--discovery-endpoints=http://a:1",
                    "--discovery-cacert=c",
                ],
                "invalid value \"c\" for --discovery-cacert: requires https URLs in --discovery-endpoints",
            ),
            (
                &[
                    "--discovery-token=t",
                    "--discovery-endpoints=http://a:1",
                    "--discovery-insecure-transport=false",
                ],
                "invalid value \"http://a:1\" for --discovery-endpoints: expected https URLs, since discovery-insecure-transport is false",
            ),
            (
                &["--discovery-token=t", "--discovery-endpoints=a:1", "--discovery-cert=c"],
                "invalid value \"c\" for --discovery-cert: requires --discovery-key",
            ),
            (
                &["--discovery-token=a/b", "--discovery-endpoints=a:1"],
                "invalid value \"a/b\" for --discovery-token: expected a token without slashes or whitespace",
            ),
        ] {
            assert_eq!(read(args), Err(line.to_owned()), "{args:?}");
        }
    }
}
