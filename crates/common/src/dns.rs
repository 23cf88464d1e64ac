//! DNS resolution: the system resolver, lookups and SRV records.
//!
//! Lookups return boxed futures so that the resolver's code is not instantiated again in every
//! crate that awaits one.

use std::{io, net::IpAddr};

use futures_util::future::BoxFuture;
use hickory_resolver::{
    ResolverBuilder, TokioResolver,
    lookup::Lookup,
    lookup_ip::LookupIp,
    net::NetError,
    proto::rr::{RData, Record},
};

/// Creates a DNS resolver with the system's configuration.
pub fn system_resolver() -> io::Result<TokioResolver> {
    let resolver = TokioResolver::builder_tokio().and_then(ResolverBuilder::build);
    resolver.map_err(io::Error::other)
}

/// Looks up the SRV records of a name.
pub fn lookup_srv<'a>(
    resolver: &'a TokioResolver,
    name: &'a str,
) -> BoxFuture<'a, Result<Lookup, NetError>> {
    Box::pin(resolver.srv_lookup(name))
}

/// Looks up the addresses of a host.
pub fn lookup_ip<'a>(
    resolver: &'a TokioResolver,
    host: &'a str,
) -> BoxFuture<'a, Result<LookupIp, NetError>> {
    Box::pin(resolver.lookup_ip(host))
}

/// Looks up the PTR records of an address.
pub fn lookup_ptr(
    resolver: &TokioResolver,
    address: IpAddr,
) -> BoxFuture<'_, Result<Lookup, NetError>> {
    Box::pin(resolver.reverse_lookup(address))
}

/// The target of a DNS SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SrvTarget {
    /// The host name, with a trailing dot.
    pub host: String,
    pub port: u16,
    /// The priority. Lower numbers are preferred.
    pub priority: u16,
}

pub fn srv_targets(records: &[Record]) -> impl Iterator<Item = SrvTarget> {
    records.iter().filter_map(|record| match &record.data {
        RData::SRV(srv) => {
            let host = srv.target.to_utf8();
            Some(SrvTarget { host, port: srv.port, priority: srv.priority })
        }
        _ => None,
    })
}
