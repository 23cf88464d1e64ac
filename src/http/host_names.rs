//! The host names by which clients may address a listener (`--host-whitelist`). Other requests get
//! status 421, as in etcd. This protects against DNS rebinding (CVE-2018-5702), in which a web page
//! reaches the server through a name that its author controls.
//!
//! Such a page can set forwarding headers, so only the request's own host counts.

use std::net::{IpAddr, SocketAddr};

use actix_http::{RequestHead, header};

use crate::config::{Config, Url};

/// The reason for status 421.
pub const NOT_ALLOWED: &str = "the host name of this request is not one that this server goes by: \
    add it to the option host-whitelist";

/// The domains in which no public web page can have its name.
const PRIVATE_DOMAINS: [&str; 4] = ["localhost", "internal", "svc", "cluster.local"];

/// The host names that a listener accepts.
#[derive(Clone, Debug)]
pub enum HostPolicy {
    Any,
    /// The names in `host-whitelist`.
    Listed(Vec<String>),
    /// IP addresses, private names and the server's own names, for a listener that relies on being
    /// reachable only from its own host.
    Local(Vec<String>),
}

impl HostPolicy {
    /// Returns the policy of a member's listener. `plain_address` is its address if it accepts TCP
    /// connections without TLS.
    ///
    /// In a container, a member listens on all addresses even if its port is published only on the
    /// host's loopback address. Only the advertised URLs then show that the member is local.
    pub fn for_member(config: &Config, plain_address: Option<SocketAddr>) -> HostPolicy {
        let is_local = plain_address
            .is_some_and(|address| is_loopback(address.ip()) || advertises_only_loopback(config));
        HostPolicy::new(config, is_local)
    }

    /// Like [`HostPolicy::for_member`], for the proxy, which advertises no URLs.
    pub fn for_proxy(config: &Config, plain_address: Option<SocketAddr>) -> HostPolicy {
        HostPolicy::new(config, plain_address.is_some_and(|address| is_loopback(address.ip())))
    }

    fn new(config: &Config, is_local: bool) -> HostPolicy {
        let listed = &config.host_whitelist;
        if listed.iter().any(|name| name == "*") {
            HostPolicy::Any
        } else if !listed.is_empty() {
            HostPolicy::Listed(listed.clone())
        } else if is_local {
            HostPolicy::Local(own_names(config))
        } else {
            HostPolicy::Any
        }
    }

    /// Whether a request may proceed. `needs_credentials` is whether anonymous clients are denied
    /// anyway.
    pub fn allows(&self, head: &RequestHead, needs_credentials: impl FnOnce() -> bool) -> bool {
        match self {
            HostPolicy::Any => true,
            HostPolicy::Listed(names) => is_among(host_of(head), names),
            HostPolicy::Local(names) => {
                let host = host_of(head);
                host.is_empty() // browsers always name a host
                    || host.parse::<IpAddr>().is_ok()
                    || is_private_name(host)
                    || is_among(host, names)
                    || is_health_route(head.uri.path())
                    || needs_credentials()
            }
        }
    }
}

fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

fn advertised_urls(config: &Config) -> impl Iterator<Item = &Url> {
    config.advertise_client_urls.iter().chain(&config.initial_advertise_peer_urls)
}

/// Whether no advertised URL, for clients or for peers, can be reached from another host.
fn advertises_only_loopback(config: &Config) -> bool {
    advertised_urls(config).all(|url| {
        url.scheme().is_unix()
            || url.host().parse().is_ok_and(is_loopback)
            || is_in_domain(url.host(), "localhost")
    })
}

/// Returns the member's name, and the names of its host.
fn own_names(config: &Config) -> Vec<String> {
    let urls = advertised_urls(config);
    let node_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    urls.map(Url::host).chain([&config.name[..], &node_name]).map(str::to_owned).collect()
}

/// Returns the host of a request without port and brackets. It is empty if the request has none.
fn host_of(head: &RequestHead) -> &str {
    let header = || Some(without_port(head.headers.get(header::HOST)?.to_str().unwrap_or("?")));
    head.uri.host().or_else(header).unwrap_or("").trim_matches(['[', ']'])
}

fn without_port(host: &str) -> &str {
    match host.rfind(':') {
        Some(colon) if !host[colon..].contains(']') => &host[..colon],
        _ => host,
    }
}

fn is_among(host: &str, names: &[String]) -> bool {
    let host = host.trim_end_matches('.');
    names.iter().any(|name| name.trim_end_matches('.').eq_ignore_ascii_case(host))
}

/// Whether no public web page can have a name. That holds for a single label, such as the name of
/// a container or of an upstream in nginx, and for [`PRIVATE_DOMAINS`].
fn is_private_name(host: &str) -> bool {
    host.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
        || PRIVATE_DOMAINS.iter().any(|domain| is_in_domain(host, domain))
}

/// Whether a name is `domain`, which must be lowercase, or below it.
fn is_in_domain(host: &str, domain: &str) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Whether a path is one that load balancers and monitoring check, under any name. None has keys.
fn is_health_route(path: &str) -> bool {
    let check = path.strip_prefix("/livez/").or(path.strip_prefix("/readyz/"));
    matches!(path, "/health" | "/metrics" | "/livez" | "/readyz" | "/version")
        || check.is_some_and(|name| name.bytes().all(|it| it.is_ascii_lowercase() || it == b'_'))
}

#[cfg(test)]
mod tests {
    use actix_http::header::HeaderValue;

    use super::*;

    fn request(host: &str, path: &str) -> RequestHead {
        let mut head = RequestHead::default();
        head.uri = path.parse().unwrap();
        head.headers.insert(header::HOST, HeaderValue::from_str(host).unwrap());
        head
    }

    fn policy(whitelist: &[&str], plain_address: Option<&str>) -> HostPolicy {
        let config = Config {
            host_whitelist: whitelist.iter().map(|&name| name.to_owned()).collect(),
            advertise_client_urls: Url::parse_list("http://db.example:2379").unwrap(),
            ..Config::default()
        };
        HostPolicy::for_member(&config, plain_address.map(|address| address.parse().unwrap()))
    }

    #[test]
    fn listed_names_are_compared_without_port_and_case() {
        let listed = policy(&["localhost", "::1"], None);
        for (host, expected) in [
            ("localhost", true),
            ("LocalHost:2379", true),
            ("[::1]:2379", true),
            ("[::1]", true),
            ("127.0.0.1", false),
            ("etcd", false),
            ("db.internal", false),
            ("evil.example:2379", false),
            ("localhost.evil.example", false),
            ("", false),
        ] {
            let head = request(host, "/version");
            assert_eq!(listed.allows(&head, || true), expected, "{host}");
            assert!(policy(&["*"], Some("127.0.0.1:1")).allows(&head, || false), "{host}");
        }
        assert!(!listed.allows(&RequestHead::default(), || true), "no name at all");
    }

    #[test]
    fn a_loopback_listener_accepts_no_name_that_a_web_page_can_have() {
        let local = policy(&[], Some("[::1]:1"));
        for (host, path, expected) in [
            ("10.0.0.1:2379", "/kv/a", true),
            ("[::1]:2379", "/kv/a", true),
            ("LOCALHOST.:2379", "/kv/a", true),
            ("app.localhost", "/kv/a", true),
            ("etcd", "/kv/a", true),
            ("etcd_pool-1:2379", "/kv/a", true),
            ("host.docker.INTERNAL:2379", "/kv/a", true),
            ("etcd.default.svc", "/kv/a", true),
            ("etcd.default.svc.cluster.local.", "/kv/a", true),
            ("DB.example.", "/kv/a", true),
            ("", "/kv/a", true),
            ("evil.example", "/readyz/non_learner", true),
            ("evil.example", "/readyz/..%2Fkv/a", false),
            ("evil.example", "/metrics", true),
            ("evil.example", "/kv/health", false),
            ("127.0.0.1.evil.example", "/kv/a", false),
            ("localhost.evil.example", "/kv/a", false),
            ("www.evillocalhost", "/kv/a", false),
            ("db.internal.evil.example", "/kv/a", false),
            ("evilcluster.local", "/kv/a", false),
            ("example.", "/kv/a", false),
            ("evil\u{3002}example", "/kv/a", false),
        ] {
            let head = request(host, path);
            assert_eq!(local.allows(&head, || false), expected, "{host} {path}");
            assert!(local.allows(&head, || true), "{host} {path}");
            for address in [None, Some("0.0.0.0:1"), Some("10.0.0.1:1")] {
                assert!(policy(&[], address).allows(&head, || false), "{host} {address:?}");
            }
        }
    }

    #[test]
    fn a_member_that_advertises_only_loopback_addresses_checks_every_plain_listener() {
        let foreign = request("evil.example", "/kv/a");
        let address = Some("0.0.0.0:1".parse().unwrap());
        for (clients, peers, is_checked) in [
            ("http://localhost:1", "http://localhost:2", true),
            ("http://127.0.0.2:1,http://[::1]:1,unix:///run/c.sock", "http://a.localhost:2", true),
            ("http://localhost:1,http://10.0.0.1:1", "http://localhost:2", false),
            ("http://0.0.0.0:1", "http://localhost:2", false),
            ("http://etcd:1", "http://localhost:2", false),
            ("http://localhost:1", "http://10.0.0.1:2", false),
        ] {
            let config = Config {
                advertise_client_urls: Url::parse_list(clients).unwrap(),
                initial_advertise_peer_urls: Url::parse_list(peers).unwrap(),
                ..Config::default()
            };
            let member = HostPolicy::for_member(&config, address);
            assert_eq!(member.allows(&foreign, || false), !is_checked, "{clients} {peers}");
            assert!(member.allows(&foreign, || true), "with authentication");
            assert!(HostPolicy::for_member(&config, None).allows(&foreign, || false), "with TLS");
            assert!(HostPolicy::for_proxy(&config, address).allows(&foreign, || false), "a proxy");
        }
    }
}
