//! DNS discovery: finds the members from a domain's SRV records.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use callboard_common::dns::{self, Resolver};
use hickory_resolver::proto::rr::Record;

use super::error::BootstrapError;
use crate::config::{InitialMember, Url};

/// Creates a resolver with the system's configuration.
pub fn system_resolver() -> Result<Resolver, BootstrapError> {
    dns::system_resolver().map_err(|error| BootstrapError::Dns {
        domain: "resolver".to_owned(),
        reason: format!("the system's DNS configuration is invalid: {error}"),
    })
}

/// Returns the members listed in the SRV records of `domain`. The one whose address matches
/// `own_urls` is named `own_name`. The others are numbered from 0, because their real names are
/// unknown until they start.
pub async fn from_dns(
    resolver: &Resolver,
    domain: &str,
    service_name: &str,
    own_name: &str,
    own_urls: &[Url],
) -> Result<Vec<InitialMember>, BootstrapError> {
    let failed = |reason: String| BootstrapError::Dns { domain: domain.to_owned(), reason };
    let suffix = if service_name.is_empty() { String::new() } else { format!("-{service_name}") };
    let (mut targets, mut reasons) = (Vec::new(), Vec::new());
    for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        // Without a trailing dot, the resolver may also try its search domains, as in etcd.
        let name = format!("_{service}{suffix}._tcp.{domain}");
        match lookup(resolver, &name).await {
            Ok(found) if found.is_empty() => reasons.push(format!("{name}: no records")),
            Ok(found) => {
                targets.extend(found.into_iter().map(|(host, port)| (scheme, host, port)));
            }
            Err(reason) => reasons.push(format!("{name}: {reason}")),
        }
    }
    if targets.is_empty() {
        return Err(failed(reasons.join("; ")));
    }
    let mut own = Vec::new();
    for url in own_urls {
        let scheme = if url.scheme().is_tls() { "https" } else { "http" };
        let addresses = addresses(resolver, url.host(), url.port()).await?;
        own.extend(addresses.into_iter().map(|address| (scheme, address)));
    }
    let mut members: BTreeMap<String, Vec<Url>> = BTreeMap::new();
    // A host and port with both https and http records counts as one member.
    let mut names: BTreeMap<(String, u16), String> = BTreeMap::new();
    for (scheme, host, port) in targets {
        let url = member_url(scheme, &host, port)
            .ok_or_else(|| failed(format!("{scheme}://{host}:{port} has no valid host")))?;
        // A host that does not resolve is still a member; it may start later.
        let addresses = addresses(resolver, &host, port).await.unwrap_or_default();
        let is_own = |(_, address): &&(&str, SocketAddr)| addresses.contains(address);
        let name = match own.iter().find(is_own) {
            Some((own_scheme, _)) if *own_scheme != scheme => continue, // not an advertised URL
            Some(_) => own_name.to_owned(),
            None => {
                let next = names.len().to_string();
                names.entry((host, port)).or_insert(next).clone()
            }
        };
        members.entry(name).or_default().push(url);
    }
    let member = |(name, mut peer_urls): (String, Vec<Url>)| {
        peer_urls.sort();
        InitialMember { name, peer_urls }
    };
    Ok(members.into_iter().map(member).collect())
}

/// Returns the host and port of each SRV record, sorted so that all members number them
/// identically.
async fn lookup(resolver: &Resolver, name: &str) -> Result<Vec<(String, u16)>, String> {
    let found = dns::lookup_srv(resolver, name).await;
    let found = found.map_err(|error| error.to_string().replace('\n', " "))?;
    Ok(targets(found.answers()))
}

/// Returns the host and port of each SRV record, sorted and deduplicated.
pub(super) fn targets(records: &[Record]) -> Vec<(String, u16)> {
    let mut targets: Vec<_> =
        dns::srv_targets(records).map(|target| (target.host, target.port)).collect();
    targets.sort();
    targets.dedup();
    targets
}

/// Builds the peer URL of a member, or returns `None` if the host is invalid.
pub(super) fn member_url(scheme: &str, host: &str, port: u16) -> Option<Url> {
    let url = format!("{scheme}://{}:{port}", host.trim_end_matches('.'));
    Url::parse(&url).ok()
}

async fn addresses(
    resolver: &Resolver,
    host: &str,
    port: u16,
) -> Result<Vec<SocketAddr>, BootstrapError> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let lookup = dns::lookup_ip(resolver, host).await.map_err(|error| BootstrapError::Dns {
        domain: host.to_owned(),
        reason: error.to_string().replace('\n', " "),
    })?;
    Ok(lookup.iter().map(|ip| SocketAddr::new(ip, port)).collect())
}
