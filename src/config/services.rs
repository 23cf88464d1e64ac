//! Reads the options for service discovery: `services-prefix`, `listen-dns` and `dns-*`.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use callboard_common::services::{DEFAULT_PREFIX, is_dns_label, normalize_prefix};

use super::{error::ConfigError, raw::RawSettings};

/// Leaves room below the domain for the longest service name and tag.
const DOMAIN_BYTES_MAX: usize = 100;
const TTL_SECONDS_MAX: u64 = 86_400;

/// `listen-dns` and the `dns-*` options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsSettings {
    /// The addresses to listen on, for both UDP and TCP. Never empty.
    pub addresses: Vec<SocketAddr>,
    /// The zone: a valid DNS name in lowercase, without a trailing dot.
    pub domain: String,
    /// The datacenter: a DNS label in lowercase.
    pub datacenter: String,
    /// The maximum number of address records in a response.
    pub address_limit: Option<usize>,
    /// How long a member without a leader keeps answering.
    pub max_stale: Option<Duration>,
    /// The name servers for the host names of instances. If empty, the system's are used.
    pub resolvers: Vec<SocketAddr>,
    /// How long resolvers may cache a response.
    pub ttl_seconds: u32,
    /// The user whose permissions apply while authentication is enabled.
    pub user: Option<String>,
}

/// Returns the services prefix, with a trailing slash.
pub(super) fn prefix(raw: &RawSettings) -> String {
    let prefix = raw.text("services-prefix");
    normalize_prefix(if prefix.is_empty() { DEFAULT_PREFIX } else { &prefix })
}

/// Reads the DNS options. Returns `None` if `listen-dns` is not set.
pub(super) fn dns(raw: &RawSettings) -> Result<Option<DnsSettings>, ConfigError> {
    let mut addresses = Vec::new();
    for word in raw.words("listen-dns") {
        let expected =
            "comma-separated IP addresses with ports, such as 127.0.0.1:8600 or [::1]:8600";
        let address = parse_address(&word).ok_or_else(|| raw.expected("listen-dns", expected))?;
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    if addresses.is_empty() {
        return Ok(None);
    }
    let domain = raw.text("dns-domain").trim_matches('.').to_ascii_lowercase();
    if domain.len() > DOMAIN_BYTES_MAX || !domain.split('.').all(is_dns_label) {
        let expected = format!(
            "a domain name of at most {DOMAIN_BYTES_MAX} ASCII characters, such as callboard or sd.example.com"
        );
        return Err(raw.expected("dns-domain", expected));
    }
    let ttl = raw.duration("dns-ttl")?;
    if ttl.subsec_nanos() != 0 || ttl.as_secs() > TTL_SECONDS_MAX {
        return Err(raw.expected("dns-ttl", "a whole number of seconds from 0s to 24h"));
    }
    let datacenter = raw.text("dns-datacenter").trim().to_ascii_lowercase();
    let is_reserved = datacenter.starts_with('_') || ["service", "addr"].contains(&&*datacenter);
    if is_reserved || !is_dns_label(&datacenter) {
        let expected = "a DNS label other than service and addr, such as dc1";
        return Err(raw.expected("dns-datacenter", expected));
    }
    let resolvers = raw.words("dns-resolvers").into_iter().map(|word| {
        let address = word.parse().map(|ip: IpAddr| (ip, 53).into()).ok();
        address.or_else(|| parse_address(&word)).ok_or_else(|| {
            raw.expected("dns-resolvers", "comma-separated IP addresses with optional ports")
        })
    });
    Ok(Some(DnsSettings {
        addresses,
        domain,
        datacenter,
        address_limit: Some(raw.size("dns-address-limit")?).filter(|&limit| limit > 0),
        max_stale: Some(raw.duration("dns-max-stale")?).filter(|limit| !limit.is_zero()),
        resolvers: resolvers.collect::<Result<_, _>>()?,
        ttl_seconds: ttl.as_secs() as u32,
        user: Some(raw.text("dns-user")).filter(|user| !user.is_empty()),
    }))
}

/// Parses `IP:PORT`, `localhost:PORT`, or `:PORT` for all addresses.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let ip = match text.to_ascii_lowercase().rsplit_once(':')?.0 {
        "" => Ipv4Addr::UNSPECIFIED,
        "localhost" => Ipv4Addr::LOCALHOST,
        _ => return text.parse().ok(),
    };
    Some((ip, text.rsplit_once(':')?.1.parse().ok()?).into())
}
