//! Resolves and caches the addresses of instances that are registered by host name.
//!
//! An alias would leave that to the client, but dnsmasq and the C library do not follow one, and a
//! name with an alias cannot have SRV records too (RFC 2181, section 10.1).

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fs,
    net::{IpAddr, SocketAddr},
    rc::Rc,
    time::{Duration, SystemTime},
};

use callboard_common::{
    dns::{Resolver, config_with_servers, lookup_ip},
    platform,
};
use hickory_resolver::{
    config::{LookupIpStrategy, ResolverOpts},
    net::NetError,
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

/// The size and modification time of each file that configures the resolver.
type FileStamps = [Option<(u64, SystemTime)>; 2];

/// A cache of addresses that refreshes them in the background.
pub struct HostResolver {
    /// `dns-resolvers`.
    servers: Vec<SocketAddr>,
    /// The versions of the files that `resolver` has read.
    stamps: Cell<FileStamps>,
    resolver: RefCell<Rc<Resolver>>,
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
        Ok(Rc::new(HostResolver {
            servers: servers.to_vec(),
            stamps: Cell::new(file_stamps()),
            resolver: RefCell::new(build_resolver(servers)?),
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

    /// Returns the resolver, after replacing it if its files have changed.
    fn current_resolver(&self) -> Rc<Resolver> {
        let stamps = file_stamps();
        if self.stamps.replace(stamps) != stamps
            && let Ok(resolver) = build_resolver(&self.servers)
        {
            self.resolver.replace(resolver);
        }
        Rc::clone(&self.resolver.borrow())
    }

    async fn refresh(self: Rc<Self>, host: String) {
        let _permit = self.lookups.acquire().await;
        let result = lookup_ip(&self.current_resolver(), &host).await;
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

fn file_stamps() -> FileStamps {
    ["/etc/hosts", "/etc/resolv.conf"].map(|path| {
        let metadata = fs::metadata(path).ok()?;
        Some((metadata.len(), metadata.modified().ok()?))
    })
}

fn build_resolver(servers: &[SocketAddr]) -> Result<Rc<Resolver>, NetError> {
    let with_servers = || (config_with_servers(servers), ResolverOpts::default());
    let (config, mut options) = match servers {
        [] => platform::resolver_config().unwrap_or_else(|error| {
            tracing::warn!(%error, "DNS cannot resolve host names of instances; set dns-resolvers");
            with_servers()
        }),
        _ => with_servers(),
    };
    options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    options.timeout = REQUEST_TIMEOUT;
    options.positive_max_ttl = Some(TTL_MAX);
    options.negative_max_ttl = Some(RETRY_DELAY);
    Resolver::new(config, &options).map(Rc::new)
}
