//! Reads the options of the DNS server: `listen-dns` and `dns-*`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use callboard_common::services::is_dns_label;

use super::{Config, error::ConfigError, raw::RawSettings};

/// Leaves room below the domain for the longest service name and tag.
const DOMAIN_BYTES_MAX: usize = 100;
const TTL_SECONDS_MAX: u64 = 86_400;

/// Reads `listen-dns`. If it is set, also checks the other options, and converts the domain and the
/// datacenter to lowercase.
pub(super) fn read_dns(config: &mut Config, raw: &RawSettings) -> Result<(), ConfigError> {
    for word in raw.words("listen-dns") {
        let expected =
            "comma-separated IP addresses with ports, such as 127.0.0.1:8600 or [::1]:8600";
        let address = parse_address(&word).ok_or_else(|| raw.expected("listen-dns", expected))?;
        if !config.listen_dns.contains(&address) {
            config.listen_dns.push(address);
        }
    }
    if config.listen_dns.is_empty() {
        return Ok(());
    }
    let domain = config.dns_domain.trim_matches('.').to_ascii_lowercase();
    if domain.len() > DOMAIN_BYTES_MAX || !domain.split('.').all(is_dns_label) {
        let expected = format!(
            "a domain name of at most {DOMAIN_BYTES_MAX} ASCII characters, such as callboard or sd.example.com"
        );
        return Err(raw.expected("dns-domain", expected));
    }
    if config.dns_ttl.subsec_nanos() != 0 || config.dns_ttl.as_secs() > TTL_SECONDS_MAX {
        return Err(raw.expected("dns-ttl", "a whole number of seconds from 0s to 24h"));
    }
    let datacenter = config.dns_datacenter.trim().to_ascii_lowercase();
    let is_reserved = datacenter.starts_with('_') || ["service", "addr"].contains(&&*datacenter);
    if is_reserved || !is_dns_label(&datacenter) {
        let expected = "a DNS label other than service and addr, such as dc1";
        return Err(raw.expected("dns-datacenter", expected));
    }
    (config.dns_domain, config.dns_datacenter) = (domain, datacenter);
    for word in raw.words("dns-resolvers") {
        let expected = "comma-separated IP addresses with optional ports";
        let address = word.parse().map(|ip: IpAddr| (ip, 53).into()).ok();
        let address = address.or_else(|| parse_address(&word));
        config.dns_resolvers.push(address.ok_or_else(|| raw.expected("dns-resolvers", expected))?);
    }
    Ok(())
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
