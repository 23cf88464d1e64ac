//! Resolves host names with the system's resolver, and remembers the last addresses of each.
//!
//! The resolver waits five seconds for each dead name server, which is longer than most callers wait
//! for a connection. A lookup therefore continues when its caller gives up, and later callers use its
//! result. It runs on a dedicated thread, because a runtime does not exit while its blocking pool
//! is busy.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType};
use tokio::{
    sync::SetOnce,
    time::{Instant, timeout_at},
};

/// How long a caller waits for the resolver, if it has no other addresses.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a lookup may take before its callers try the last addresses.
const SLOW_LOOKUP: Duration = Duration::from_millis(250);
/// The maximum number of names that are remembered.
const NAMES_MAX: usize = 4096;

static SYSTEM: Names = Names::new(ask_system);

/// Why a name has no addresses.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct LookupError {
    message: String,
    /// Whether a name server has said so. Otherwise, none has answered.
    is_final: bool,
}

impl LookupError {
    fn temporary(message: impl Into<String>) -> LookupError {
        LookupError { message: message.into(), is_final: false }
    }
}

/// Addresses whose port is 0. `IpAddr` has no place for a zone.
type Addresses = Arc<[SocketAddr]>;
type Answer = Result<Addresses, LookupError>;

/// The addresses of a host. Their port is 0.
#[derive(Debug)]
pub struct Resolution {
    /// At least one address, in the resolver's order.
    pub addresses: Addresses,
    /// The slow lookup in whose place `addresses` has the result of an earlier one.
    pending: Option<Arc<Lookup>>,
}

impl Resolution {
    /// If the addresses are those of an earlier lookup, waits for the current one, and returns the
    /// addresses that it adds. Call this if none of the others has served.
    pub async fn later_addresses(&self) -> Vec<SocketAddr> {
        let Some(lookup) = &self.pending else { return Vec::new() };
        let Some(Ok(found)) = lookup.answer_within(LOOKUP_TIMEOUT).await else { return Vec::new() };
        found.iter().filter(|address| !self.addresses.contains(address)).copied().collect()
    }
}

/// Returns the addresses of a name or an IP address. While the name servers are slow or down, these
/// are the last ones that this process has found. An error contains a [`LookupError`].
pub async fn resolve(host: &str) -> io::Result<Resolution> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(Resolution { addresses: [SocketAddr::new(ip, 0)].into(), pending: None });
    }
    SYSTEM.resolve(host).await.map_err(io::Error::other)
}

/// Returns whether connections to `host` are waiting for a lookup.
pub fn is_being_resolved(host: &str) -> bool {
    SYSTEM.lock().get(host).is_some_and(|name| name.running.is_some() && name.last.is_none())
}

fn ask_system(host: &str) -> Answer {
    let hints = AddrInfoHints { socktype: SockType::Stream.into(), ..AddrInfoHints::default() };
    let found = dns_lookup::getaddrinfo(Some(host), None, Some(hints)).map_err(|error| {
        let is_final = matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData);
        LookupError { message: error.to_string(), is_final }
    })?;
    let addresses: Addresses = found.flatten().map(|info| info.sockaddr).collect();
    if addresses.is_empty() {
        return Err(LookupError { message: format!("{host} has no addresses"), is_final: true });
    }
    Ok(addresses)
}

/// One call of the resolver, which all callers share until it returns.
#[derive(Debug)]
struct Lookup {
    started: Instant,
    answer: SetOnce<Answer>,
}

impl Lookup {
    /// Waits for the answer until the lookup has taken `limit`.
    async fn answer_within(&self, limit: Duration) -> Option<Answer> {
        timeout_at(self.started + limit, self.answer.wait()).await.ok().cloned()
    }
}

#[derive(Default)]
struct Name {
    last: Option<Addresses>,
    running: Option<Arc<Lookup>>,
}

/// The names that a process has looked up.
struct Names {
    ask: fn(&str) -> Answer,
    names: Mutex<BTreeMap<String, Name>>,
}

impl Names {
    const fn new(ask: fn(&str) -> Answer) -> Names {
        Names { ask, names: Mutex::new(BTreeMap::new()) }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Name>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn resolve(&'static self, host: &str) -> Result<Resolution, LookupError> {
        let (lookup, last) = self.start(host)?;
        let limit = if last.is_some() { SLOW_LOOKUP } else { LOOKUP_TIMEOUT };
        match (lookup.answer_within(limit).await, last) {
            (Some(Ok(addresses)), _) => Ok(Resolution { addresses, pending: None }),
            (Some(Err(error)), Some(addresses)) if !error.is_final => {
                Ok(Resolution { addresses, pending: None })
            }
            (Some(Err(error)), _) => Err(error),
            (None, Some(addresses)) => Ok(Resolution { addresses, pending: Some(lookup) }),
            (None, None) => Err(LookupError::temporary("the name lookup timed out")),
        }
    }

    /// Starts a lookup unless one is running. Also returns the last addresses.
    fn start(&'static self, host: &str) -> Result<(Arc<Lookup>, Option<Addresses>), LookupError> {
        let mut names = self.lock();
        if names.len() >= NAMES_MAX && !names.contains_key(host) {
            names.pop_first();
        }
        let name = names.entry(host.to_owned()).or_default();
        if let Some(running) = &name.running {
            return Ok((Arc::clone(running), name.last.clone()));
        }
        let lookup = Arc::new(Lookup { started: Instant::now(), answer: SetOnce::new() });
        let (host, running) = (host.to_owned(), Arc::clone(&lookup));
        thread::Builder::new()
            .name("name-lookup".to_owned())
            .spawn(move || self.run(&host, &running))
            .map_err(|error| LookupError::temporary(format!("cannot look up a name: {error}")))?;
        name.running = Some(Arc::clone(&lookup));
        Ok((lookup, name.last.clone()))
    }

    fn run(&self, host: &str, lookup: &Lookup) {
        let answer = (self.ask)(host);
        if let Some(name) = self.lock().get_mut(host) {
            name.running = None;
            match &answer {
                Ok(addresses) => name.last = Some(Arc::clone(addresses)),
                // The addresses may be given to another host.
                Err(error) if error.is_final => name.last = None,
                Err(_) => {}
            }
        }
        _ = lookup.answer.set(answer); // only this thread sets it
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{LazyLock, mpsc};

    use futures_util::FutureExt as _;

    use super::*;

    /// The answers of a resolver that blocks until the test gives it one.
    static ANSWERS: LazyLock<(mpsc::Sender<Answer>, Mutex<mpsc::Receiver<Answer>>)> =
        LazyLock::new(|| {
            let (sender, receiver) = mpsc::channel();
            (sender, Mutex::new(receiver))
        });
    static NAMES: Names = Names::new(|_| ANSWERS.1.lock().unwrap().recv().unwrap());

    fn address(last_byte: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, last_byte], 0))
    }

    /// Completes one lookup, for which no caller waits.
    async fn answer(answer: Answer) {
        let (lookup, _) = NAMES.start("db").unwrap();
        ANSWERS.0.send(answer).unwrap();
        lookup.answer.wait().await;
    }

    #[tokio::test]
    async fn the_last_addresses_serve_until_a_name_server_answers() {
        // The first caller gives up, and its lookup is not lost.
        assert!(NAMES.resolve("db").now_or_never().is_none());
        answer(Ok([address(1)].into())).await;

        let slow = NAMES.resolve("db").await.unwrap();
        assert_eq!(*slow.addresses, [address(1)]);
        answer(Ok([address(1), address(2)].into())).await;
        assert_eq!(slow.later_addresses().await, [address(2)]);

        answer(Err(LookupError::temporary("down"))).await;
        assert_eq!(*NAMES.resolve("db").await.unwrap().addresses, [address(1), address(2)]);

        let gone = || Err(LookupError { message: "no such name".to_owned(), is_final: true });
        answer(gone()).await;
        ANSWERS.0.send(Err(LookupError::temporary("down"))).unwrap();
        assert_eq!(NAMES.resolve("db").await.unwrap_err().to_string(), "down");
    }

    #[tokio::test]
    async fn a_zone_selects_an_interface() {
        let resolution = resolve("fe80::1%7").await.unwrap();
        assert_eq!(*resolution.addresses, ["[fe80::1%7]:0".parse().unwrap()]);
    }
}
