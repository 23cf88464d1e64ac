//! Checks a client's source address against its certificate. As in etcd, the peer port requires a
//! match, which makes a stolen certificate less useful on another host.

use std::{
    collections::BTreeSet,
    future::ready,
    net::{IpAddr, SocketAddr},
};

use futures_util::{StreamExt as _, stream};
use hickory_resolver::{
    config::{ResolverConfig, ResolverOpts},
    proto::rr::RData,
};

use super::CertificateIdentity;
use crate::{
    dial::resolve,
    dns::{Resolver, lookup_ptr, system_resolver},
};

/// Returns whether a certificate lists `address` or one of its DNS names. A certificate with
/// neither IP addresses nor DNS names is valid everywhere. This may query DNS; the caller is
/// responsible for the timeout.
pub async fn is_valid_for_address(identity: &CertificateIdentity, address: IpAddr) -> bool {
    let address = address.to_canonical();
    if identity.addresses.is_empty() && identity.dns_names.is_empty() {
        return true;
    }
    if identity.addresses.iter().any(|listed| listed.parse() == Ok(address)) {
        return true;
    }
    if identity.dns_names.is_empty() {
        return false;
    }
    // The lookups run concurrently, because a dead name server delays each one.
    let names = identity.dns_names.iter().filter(|name| !name.starts_with("*."));
    let forward: stream::FuturesUnordered<_> =
        names.map(|name| resolves_to(name, address)).collect();
    let reverse = stream::once(async {
        reverse_lookup(address).await.iter().any(|name| has_dns_name(identity, name))
    });
    stream::select(forward, reverse).any(ready).await
}

async fn resolves_to(name: &str, address: IpAddr) -> bool {
    let Ok(resolution) = resolve(name).await else { return false };
    let has_address =
        |found: &[SocketAddr]| found.iter().any(|it| it.ip().to_canonical() == address);
    has_address(&resolution.addresses) || has_address(&resolution.later_addresses().await)
}

/// Returns whether the certificate covers a lowercase DNS name. A leading `*` matches one or more
/// labels.
fn has_dns_name(identity: &CertificateIdentity, name: &str) -> bool {
    identity.dns_names.iter().any(|pattern| match pattern.strip_prefix('*') {
        Some(parent) => name.len() > parent.len() && name.ends_with(&parent.to_ascii_lowercase()),
        None => pattern.eq_ignore_ascii_case(name),
    })
}

/// Returns the names in an address's PTR records.
async fn reverse_lookup(address: IpAddr) -> BTreeSet<String> {
    let Some(resolver) = resolver() else { return BTreeSet::new() };
    let Ok(lookup) = lookup_ptr(&resolver, address).await else { return BTreeSet::new() };
    let name = |data: &RData| match data {
        RData::PTR(name) => Some(name.0.to_ascii().trim_end_matches('.').to_ascii_lowercase()),
        _ => None,
    };
    lookup.answers().iter().filter_map(|record| name(&record.data)).collect()
}

/// Returns a resolver without a cache: a new pod's record often appears just after it has connected.
/// If resolv.conf is invalid, it reads only the hosts file.
fn resolver() -> Option<Resolver> {
    system_resolver().ok().or_else(|| {
        let config = ResolverConfig::from_name_servers(Vec::new());
        Resolver::new(config, &ResolverOpts::default()).ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(addresses: &[&str], dns_names: &[&str]) -> CertificateIdentity {
        let owned = |texts: &[&str]| texts.iter().map(ToString::to_string).collect();
        CertificateIdentity {
            common_name: None,
            addresses: owned(addresses),
            dns_names: owned(dns_names),
        }
    }

    #[tokio::test]
    async fn listed_and_resolved_addresses_are_accepted() {
        for (addresses, names, from, expected) in [
            (&[][..], &[][..], "127.0.0.1", true),
            (&["127.0.0.1"], &[], "127.0.0.1", true),
            (&["127.0.0.1"], &[], "::ffff:127.0.0.1", true),
            (&["127.0.0.2"], &[], "127.0.0.1", false),
            (&[], &["localhost"], "127.0.0.1", true),
            (&["127.0.0.2"], &["localhost"], "127.0.0.1", true),
            (&[], &["elsewhere.invalid"], "127.0.0.1", false),
            (&[], &["*.elsewhere.invalid"], "127.0.0.1", false),
        ] {
            let identity = identity(addresses, names);
            let is_valid = is_valid_for_address(&identity, from.parse().unwrap()).await;
            assert_eq!(is_valid, expected, "{addresses:?} {names:?} {from}");
        }
    }

    #[test]
    fn a_wildcard_matches_by_suffix() {
        let identity = identity(&[], &["*.a.example", "b.example", "*.D.example"]);
        for (name, expected) in [
            ("x.a.example", true),
            (".a.example", false),
            ("a.example", false),
            ("b.example", true),
            ("x.d.example", true),
            ("c.example", false),
        ] {
            assert_eq!(has_dns_name(&identity, name), expected, "{name}");
        }
    }
}
