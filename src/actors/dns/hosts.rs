//! Resolves and caches the addresses of instances that are registered by host name.
//!
//! An alias would leave that to the client, but dnsmasq and the C library do not follow one, and a
//! name with an alias cannot have SRV records too (RFC 2181, section 10.1).

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    rc::Rc,
    time::Duration,
};

use callboard_common::dns::lookup_ip;
use hickory_resolver::{
    TokioResolver,
    config::{LookupIpStrategy, NameServerConfig, ResolverConfig},
    net::{NetError, runtime::TokioRuntimeProvider},
};
use tokio::{
    sync::{Notify, Semaphore},
    time::Instant,
};

/// The maximum number of concurrent lookups.
const LOOKUPS_MAX: usize = 32;
/// The time limit of one request to a name server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The bounds of the time for which addresses are cached.
const TTL_MIN: Duration = Duration::from_secs(1);
const TTL_MAX: Duration = Duration::from_mins(5);
/// The delay before a failed lookup is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// For this long after addresses have expired, queries use them without waiting for the lookup.
const STALE_MAX: Duration = Duration::from_secs(30);

/// A cache of addresses that refreshes them in the background.
pub struct HostResolver {
    resolver: TokioResolver,
    entries: RefCell<BTreeMap<String, Entry>>,
    /// The number of entries at which unused ones are removed.
    purge_at: Cell<usize>,
    lookups: Semaphore,
    /// Notified whenever a lookup ends.
    looked_up: Notify,
}

#[derive(Default)]
struct Entry {
    addresses: Vec<IpAddr>,
    /// `None` until the first lookup ends.
    expires: Option<Instant>,
    is_refreshing: bool,
}

impl Entry {
    fn is_usable(&self, now: Instant) -> bool {
        self.expires.is_some_and(|expires| now < expires + STALE_MAX)
    }
}

impl HostResolver {
    /// Creates a resolver that uses the hosts file, and `servers` or else the system's.
    pub fn new(servers: &[SocketAddr]) -> Result<Rc<HostResolver>, NetError> {
        let with_servers = || {
            let servers = servers.iter().map(|server| {
                let mut config = NameServerConfig::udp_and_tcp(server.ip());
                config.connections.iter_mut().for_each(|it| it.port = server.port());
                config
            });
            let config = ResolverConfig::from_name_servers(servers.collect());
            TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
        };
        let mut builder = match servers {
            [] => TokioResolver::builder_tokio().unwrap_or_else(|error| {
                tracing::warn!(%error, "DNS cannot resolve host names of instances; set dns-resolvers");
                with_servers()
            }),
            _ => with_servers(),
        };
        let options = builder.options_mut();
        options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
        options.timeout = REQUEST_TIMEOUT;
        options.positive_max_ttl = Some(TTL_MAX);
        options.negative_max_ttl = Some(RETRY_DELAY);
        Ok(Rc::new(HostResolver {
            resolver: builder.build()?,
            entries: RefCell::default(),
            purge_at: Cell::new(0),
            lookups: Semaphore::new(LOOKUPS_MAX),
            looked_up: Notify::new(),
        }))
    }

    /// Returns the cached addresses of a host, and starts a lookup if they have expired. Adds the
    /// host to `pending` if the caller should wait for that lookup.
    pub(super) fn addresses(self: &Rc<Self>, host: &str, pending: &mut Vec<String>) -> Vec<IpAddr> {
        let (mut entries, now) = (self.entries.borrow_mut(), Instant::now());
        if entries.len() >= self.purge_at.get() {
            entries.retain(|_, entry| entry.is_refreshing || entry.is_usable(now));
            self.purge_at.set(2 * entries.len() + 1);
        }
        let entry = entries.entry(host.to_owned()).or_default();
        if !entry.is_refreshing && entry.expires.is_none_or(|expires| expires <= now) {
            entry.is_refreshing = true;
            actix::spawn(Rc::clone(self).refresh(host.to_owned()));
        }
        if !entry.is_usable(now) {
            pending.push(host.to_owned());
        }
        entry.addresses.clone()
    }

    /// Waits until the lookups of these hosts have ended.
    pub(super) async fn wait_for(self: Rc<Self>, hosts: Vec<String>) {
        for host in hosts {
            while self.entries.borrow().get(&host).is_some_and(|entry| entry.is_refreshing) {
                self.looked_up.notified().await;
            }
        }
    }

    async fn refresh(self: Rc<Self>, host: String) {
        let _permit = self.lookups.acquire().await;
        let result = lookup_ip(&self.resolver, &host).await;
        let (mut entries, now) = (self.entries.borrow_mut(), Instant::now());
        let Some(entry) = entries.get_mut(&host) else { return };
        entry.is_refreshing = false;
        entry.expires = Some(now + RETRY_DELAY);
        match result {
            Ok(found) => {
                entry.addresses = found.iter().filter(|ip| !ip.is_unspecified()).collect();
                let expires = Instant::from_std(found.valid_until());
                entry.expires = Some(expires.clamp(now + TTL_MIN, now + TTL_MAX));
            }
            Err(error) if error.is_no_records_found() => entry.addresses.clear(),
            // The previous addresses are more useful than none while the name servers are down.
            Err(error) => tracing::debug!(%error, host, "cannot resolve the host of an instance"),
        }
        self.looked_up.notify_waiters();
    }
}
