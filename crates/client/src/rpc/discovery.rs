//! Discovers cluster endpoints through DNS SRV records.

use std::{error::Error, io};

use callboard_common::dns::{lookup_srv, srv_targets, system_resolver};
use futures_util::future::LocalBoxFuture;

/// Why DNS discovery found no endpoints.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The system's resolver configuration cannot be read.
    #[error(transparent)]
    Resolver(io::Error),
    /// The last SRV query failed.
    #[error(transparent)]
    Lookup(Box<dyn Error + Send + Sync>),
    /// The queries succeeded but returned no SRV records.
    #[error("no records")]
    NoRecords,
}

/// Returns the URLs in the DNS records of `domain`, TLS URLs first. `name` is a service name
/// suffix.
pub fn client_endpoints<'a>(
    domain: &'a str,
    name: Option<&'a str>,
    with_insecure: bool,
) -> LocalBoxFuture<'a, Result<Vec<String>, DiscoveryError>> {
    Box::pin(async move {
        let suffix = name.filter(|name| !name.is_empty()).map(|name| format!("-{name}"));
        let suffix = suffix.unwrap_or_default();
        let resolver = system_resolver().map_err(DiscoveryError::Resolver)?;
        let (mut endpoints, mut cause) = (Vec::new(), DiscoveryError::NoRecords);
        for (scheme, service) in [("https", "etcd-client-ssl"), ("http", "etcd-client")] {
            if scheme == "http" && !with_insecure {
                continue;
            }
            match lookup_srv(&resolver, &format!("_{service}{suffix}._tcp.{domain}")).await {
                Ok(lookup) => endpoints.extend(srv_targets(lookup.answers()).map(|target| {
                    format!("{scheme}://{}:{}", target.host.trim_end_matches('.'), target.port)
                })),
                Err(error) => cause = DiscoveryError::Lookup(error.into()),
            }
        }
        if endpoints.is_empty() { Err(cause) } else { Ok(endpoints) }
    })
}
