//! DNS resolution: the system resolver, lookups and SRV records.
//!
//! Lookups return boxed futures so that the resolver's code is not instantiated again in every
//! crate that awaits one.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::future::{BoxFuture, select_ok};
use hickory_resolver::{
    Hosts, TokioResolver,
    config::{NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts},
    lookup::Lookup,
    lookup_ip::LookupIp,
    net::{NetError, runtime::TokioRuntimeProvider},
    proto::{
        op::Query,
        rr::{Name, RData, Record, RecordType},
    },
};
use tokio::time::sleep;

/// How long a name server has to answer before the next one is asked as well.
const FALLBACK_DELAY: Duration = Duration::from_millis(200);
/// How long a response without records waits for each name server that could overrule it.
const NEGATIVE_DELAY: Duration = Duration::from_secs(1);
/// The addresses that distributions list for the machine's own name in the hosts file.
const OWN_ADDRESSES: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::LOCALHOST),
    IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1)),
    IpAddr::V6(Ipv6Addr::LOCALHOST),
];

/// A resolver that prefers name servers in their configured order, since a fallback may not know
/// private zones. hickory alone either races them, or never gets past a dead one.
#[derive(Debug)]
pub struct Resolver {
    /// One resolver for each name server. Never empty.
    servers: Vec<TokioResolver>,
    hosts: Arc<Hosts>,
    search: Vec<Name>,
    ndots: usize,
}

impl Resolver {
    /// Creates a resolver. Without name servers, it uses only the hosts file.
    pub fn new(config: ResolverConfig, options: &ResolverOpts) -> Result<Resolver, NetError> {
        let hosts = Arc::new(Hosts::from_system().unwrap_or_default());
        let mut options = options.clone();
        options.use_hosts_file = ResolveHosts::Never; // all servers share `hosts`
        let build = |servers| -> Result<_, NetError> {
            let config = ResolverConfig::from_name_servers(servers);
            let builder =
                TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
            let mut resolver = builder.with_options(options.clone()).build()?;
            resolver.set_hosts(Arc::clone(&hosts));
            Ok(resolver)
        };
        let servers = config.name_servers.into_iter().map(|server| build(vec![server]));
        let mut servers = servers.collect::<Result<Vec<_>, _>>()?;
        if servers.is_empty() {
            servers.push(build(Vec::new())?);
        }
        let mut search = config.search;
        if search.is_empty() {
            search.extend(config.domain);
        }
        Ok(Resolver { servers, hosts, search, ndots: options.ndots })
    }

    /// Returns the addresses of a name in the hosts file, unless one is in `OWN_ADDRESSES`: other
    /// machines cannot use those, and a search domain may have the real address.
    fn lookup_in_hosts(&self, name: &Name) -> Option<LookupIp> {
        let query = |kind| Query::query(name.clone(), kind);
        let found = [RecordType::A, RecordType::AAAA]
            .map(|kind| self.hosts.lookup_static_host(&query(kind)));
        let records = found.iter().flatten().flat_map(Lookup::answers).cloned();
        let lookup = LookupIp::from(Lookup::new_with_max_ttl(query(RecordType::A), records));
        let is_own = lookup.iter().any(|address| OWN_ADDRESSES.contains(&address));
        (found.iter().any(Option::is_some) && !is_own).then_some(lookup)
    }

    /// Returns the absolute names that `name` may stand for, in the order of resolv.conf(5).
    fn candidates(&self, mut name: Name) -> Vec<Name> {
        let domains = self.search.iter().filter(|_| !name.is_fqdn());
        let mut names: Vec<_> =
            domains.filter_map(|it| name.clone().append_domain(it).ok()).collect();
        let is_first = usize::from(name.num_labels()) > self.ndots || name.is_localhost();
        name.set_fqdn(true);
        names.insert(if is_first { 0 } else { names.len() }, name);
        names
    }

    async fn lookup<'a, T, F: Future<Output = Result<T, NetError>>>(
        &'a self,
        name: Name,
        query: impl Fn(&'a TokioResolver, Name) -> F,
    ) -> Result<T, NetError> {
        let (names, query) = (&self.candidates(name.clone()), &query);
        let is_complete = names[0].num_labels() == name.num_labels();
        let mut attempts = Vec::new();
        for (rank, server) in (0..).zip(&self.servers) {
            attempts.push(Box::pin(async move {
                sleep(FALLBACK_DELAY * rank).await;
                let result = search(names, is_complete, |name| query(server, name)).await;
                match &result {
                    Ok(_) => {}
                    Err(error) if error.is_no_records_found() => sleep(NEGATIVE_DELAY * rank).await,
                    // A server that fails leaves the result to the others.
                    Err(error) => return Err(error.clone()),
                }
                Ok(result)
            }));
        }
        select_ok(attempts).await?.0
    }
}

/// Returns the records of the first name that has any. The error says that there are none only if
/// that is known for every name or, as in glibc, for a first name that `is_complete` without a domain.
async fn search<T, F: Future<Output = Result<T, NetError>>>(
    names: &[Name],
    is_complete: bool,
    query: impl Fn(Name) -> F,
) -> Result<T, NetError> {
    let mut failure: Option<NetError> = None;
    for name in names {
        match query(name.clone()).await {
            Ok(found) => return Ok(found),
            Err(error) => {
                failure =
                    failure.filter(|it| is_complete || !it.is_no_records_found()).or(Some(error));
            }
        }
    }
    Err(failure.unwrap_or(NetError::Message("no name to look up")))
}

/// Returns a configuration with these name servers and no search domains.
pub fn config_with_servers(servers: &[SocketAddr]) -> ResolverConfig {
    let servers = servers.iter().map(|server| {
        let mut config = NameServerConfig::udp_and_tcp(server.ip());
        config.connections.iter_mut().for_each(|it| it.port = server.port());
        config
    });
    ResolverConfig::from_name_servers(servers.collect())
}

/// Creates a DNS resolver with the system's configuration.
pub fn system_resolver() -> io::Result<Resolver> {
    let config = crate::platform::resolver_config();
    config.and_then(|(config, options)| Resolver::new(config, &options)).map_err(io::Error::other)
}

/// Looks up the SRV records of a name.
pub fn lookup_srv<'a>(
    resolver: &'a Resolver,
    name: &'a str,
) -> BoxFuture<'a, Result<Lookup, NetError>> {
    Box::pin(async move {
        resolver.lookup(Name::from_str_relaxed(name)?, TokioResolver::srv_lookup).await
    })
}

/// Looks up the addresses of a host name.
pub fn lookup_ip<'a>(
    resolver: &'a Resolver,
    host: &'a str,
) -> BoxFuture<'a, Result<LookupIp, NetError>> {
    Box::pin(async move {
        let name = Name::from_str_relaxed(host)?;
        match resolver.lookup_in_hosts(&name) {
            Some(found) => Ok(found),
            None => resolver.lookup(name, TokioResolver::lookup_ip).await,
        }
    })
}

/// Looks up the PTR records of an address.
pub fn lookup_ptr(resolver: &Resolver, address: IpAddr) -> BoxFuture<'_, Result<Lookup, NetError>> {
    Box::pin(resolver.lookup(address.into(), TokioResolver::reverse_lookup))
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
            let host = srv.target.to_ascii();
            Some(SrvTarget { host, port: srv.port, priority: srv.priority })
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use hickory_resolver::proto::op::{
        Message,
        ResponseCode::{self, NXDomain, NoError, ServFail},
    };
    use hickory_resolver::proto::rr::rdata::SRV;
    use tokio::net::UdpSocket;

    use super::*;

    /// Starts a name server that responds with `code` for `db.corp`, and knows no other name.
    /// Without a code, it is silent.
    async fn start_server(code: Option<ResponseCode>, latency: Duration) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((len, client)) = socket.recv_from(&mut buffer).await {
                let Some(code) = code else { continue };
                let mut message = Message::from_vec(&buffer[..len]).unwrap().into_response();
                let name = message.queries[0].name().clone();
                message.metadata.response_code =
                    if name.to_ascii() == "db.corp." { code } else { NXDomain };
                if message.response_code == NoError {
                    message.add_answer(Record::from_rdata(name, 1, address.ip().into()));
                }
                sleep(latency).await;
                _ = socket.send_to(&message.to_vec().unwrap(), client).await;
            }
        });
        address
    }

    #[test]
    fn srv_targets_keep_their_spelling() {
        let host = "A_1.xn--bcher-kva.example.";
        let srv = RData::SRV(SRV::new(0, 0, 1, Name::from_ascii(host).unwrap()));
        let records = [Record::from_rdata(Name::root(), 1, srv)];
        assert_eq!(srv_targets(&records).next().unwrap().host, host);
    }

    #[tokio::test]
    async fn the_first_working_name_server_decides() {
        for (first, second, expected) in [
            (Some(NoError), Some(NXDomain), NoError),
            (Some(NXDomain), None, NXDomain),
            (None, Some(NoError), NoError),
            (None, Some(NXDomain), NXDomain),
            (Some(ServFail), Some(NoError), NoError),
            (Some(ServFail), Some(NXDomain), NXDomain),
            // NXDOMAIN in the search domain does not hide the failure.
            (Some(ServFail), Some(ServFail), ServFail),
        ] {
            let mut config = config_with_servers(&[
                start_server(first, Duration::from_millis(10)).await,
                start_server(second, Duration::ZERO).await,
            ]);
            config.search.push(Name::from_ascii("site").unwrap());
            let resolver = Resolver::new(config, &ResolverOpts::default()).unwrap();
            let found = match lookup_ip(&resolver, "db.corp").await {
                Ok(_) => NoError,
                Err(error) if error.is_no_records_found() => NXDomain,
                Err(_) => ServFail,
            };
            assert_eq!(found, expected, "{first:?} {second:?}");
        }
    }
}
