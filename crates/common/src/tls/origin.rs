//! Checks whether a client connects from an address that its certificate is valid for. Like etcd, the peer port
//! requires this, so that a stolen certificate is less useful elsewhere.

use std::{cell::OnceCell, collections::BTreeSet, net::IpAddr};

use hickory_resolver::{TokioResolver, proto::rr::RData};

use super::CertificateIdentity;
use crate::dns::{lookup_ptr, system_resolver};

/// Whether a certificate is valid for `address`: it has the address, or a DNS name of it. Also true if the certificate
/// has neither addresses nor DNS names. May query DNS; the caller sets the timeout.
pub async fn is_valid_for_address(identity: &CertificateIdentity, address: IpAddr) -> bool {
    let address = address.to_canonical();
    if identity.addresses.is_empty() && identity.dns_names.is_empty() {
        return true;
    }
    if identity.addresses.iter().any(|own| own.parse() == Ok(address)) {
        return true;
    }
    for name in identity.dns_names.iter().filter(|name| !name.starts_with("*.")) {
        if let Ok(mut resolved) = tokio::net::lookup_host((name.as_str(), 0)).await
            && resolved.any(|resolved| resolved.ip().to_canonical() == address)
        {
            return true;
        }
    }
    if identity.dns_names.is_empty() {
        return false;
    }
    reverse_lookup(address).await.iter().any(|name| has_dns_name(identity, name))
}

/// Whether the certificate is valid for a DNS name. `*` at the start of its names stands for one or more labels.
fn has_dns_name(identity: &CertificateIdentity, name: &str) -> bool {
    identity.dns_names.iter().any(|own| match own.strip_prefix('*') {
        Some(parent) => name.len() > parent.len() && name.ends_with(parent),
        None => own.eq_ignore_ascii_case(name),
    })
}

/// Returns the DNS names of an address.
async fn reverse_lookup(address: IpAddr) -> BTreeSet<String> {
    let Some(resolver) = resolver() else { return BTreeSet::new() };
    let Ok(lookup) = lookup_ptr(&resolver, address).await else { return BTreeSet::new() };
    let name = |data: &RData| match data {
        RData::PTR(name) => Some(name.0.to_utf8().trim_end_matches('.').to_ascii_lowercase()),
        _ => None,
    };
    lookup.answers().iter().filter_map(|record| name(&record.data)).collect()
}

/// Returns the resolver of this thread, which caches responses. Each thread needs its own, because a resolver belongs
/// to the runtime of its thread.
fn resolver() -> Option<TokioResolver> {
    thread_local! {
        static RESOLVER: OnceCell<TokioResolver> = const { OnceCell::new() };
    }
    RESOLVER.with(|resolver| {
        if resolver.get().is_none() {
            _ = resolver.set(system_resolver().ok()?);
        }
        resolver.get().cloned()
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
    async fn a_certificate_is_valid_for_its_addresses_and_those_of_its_names() {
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
    fn a_wildcard_matches_names_with_the_same_ending() {
        let identity = identity(&[], &["*.a.example", "b.example"]);
        for (name, expected) in [
            ("x.a.example", true),
            (".a.example", false),
            ("a.example", false),
            ("b.example", true),
            ("c.example", false),
        ] {
            assert_eq!(has_dns_name(&identity, name), expected, "{name}");
        }
    }
}
