//! The table of clients. Requests add to a client's counters, and rates come from periodic samples.
//!
//! Clients choose their agents and forwarded addresses, so the table is bounded for each address
//! and as a whole. Clients that do not fit are counted together.

use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use callboard_common::activity::{ClientLoad, ClientName, ClientOrder};
use tokio::time::Instant;

use super::{RATE_WINDOW, SAMPLE_INTERVAL, lock};

/// The maximum number of clients.
const CLIENTS_MAX: usize = 4096;
/// The maximum number of clients with the same address.
const PER_ADDRESS_MAX: usize = 256;
/// How long a client without connections is remembered, if there is room.
const RETENTION: Duration = Duration::from_mins(5);
/// Stands for the addresses or agents of the clients that do not fit.
const OTHERS: &str = "(others)";

/// Identifies a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientKey {
    /// The source address. `None` for a Unix socket.
    pub address: Option<IpAddr>,
    /// The authenticated user, or empty.
    pub user: String,
    /// The start of the `User-Agent` header.
    pub agent: Vec<u8>,
    /// The start of the `X-Forwarded-For` header.
    pub forwarded_for: Vec<u8>,
}

impl ClientKey {
    /// Returns the key as text.
    pub fn name(&self) -> ClientName {
        ClientName {
            user: self.user.clone(),
            address: self.address.map_or_else(|| "unix".to_owned(), |ip| ip.to_string()),
            agent: String::from_utf8_lossy(&self.agent).into_owned(),
            forwarded_for: String::from_utf8_lossy(&self.forwarded_for).into_owned(),
        }
    }
}

/// A cumulative figure of a client.
#[derive(Clone, Copy, Debug)]
pub enum Counter {
    /// Requests, and messages on gRPC streams.
    Requests,
    ReceivedBytes,
    SentBytes,
    /// Rejected requests and connections.
    Rejections,
    /// Reads that were queued because they are large.
    QueuedReads,
}

/// A value for each [`Counter`].
pub type Counts = [u64; 5];

#[derive(Debug, Default)]
pub struct ClientCounters {
    counts: [AtomicU64; 5],
    /// Open connections.
    pub connections: AtomicU64,
    /// Open watches and long polls.
    pub watches: AtomicU64,
}

impl ClientCounters {
    /// Adds to the cumulative figures.
    pub fn add(&self, counts: Counts) {
        for (cell, count) in self.counts.iter().zip(counts).filter(|(_, count)| *count > 0) {
            cell.fetch_add(count, Relaxed);
        }
    }

    fn counts(&self) -> Counts {
        self.counts.each_ref().map(|cell| cell.load(Relaxed))
    }
}

/// A client's entry in the table.
#[derive(Debug)]
struct Row {
    counters: Arc<ClientCounters>,
    /// The counts during the last [`RATE_WINDOW`], oldest first. Never empty.
    samples: VecDeque<(Instant, Counts)>,
    last_active: Instant,
}

impl Row {
    fn new(now: Instant) -> Row {
        let samples = VecDeque::from([(now, Counts::default())]);
        Row { counters: Arc::default(), samples, last_active: now }
    }

    fn sample(&mut self, now: Instant) {
        let counts = self.counters.counts();
        let is_in_use = Arc::strong_count(&self.counters) > 1;
        if is_in_use || self.samples.back().is_some_and(|(_, last)| *last != counts) {
            self.last_active = now;
        }
        self.samples.push_back((now, counts));
        while self.samples.front().is_some_and(|(time, _)| now - *time >= RATE_WINDOW) {
            self.samples.pop_front();
        }
    }

    /// Returns the last sample that is at least `window` old, or else the oldest.
    fn sample_before(&self, now: Instant, window: Duration) -> (Instant, Counts) {
        let old_enough = self.samples.iter().rev().find(|(time, _)| now - *time >= window);
        *old_enough.unwrap_or(&self.samples[0])
    }
}

/// The clients of a member.
#[derive(Debug, Default)]
pub struct ClientTable(Mutex<Rows>);

#[derive(Debug, Default)]
struct Rows {
    /// The key `None` holds the clients that did not fit.
    by_key: BTreeMap<Option<Arc<ClientKey>>, Row>,
    per_address: BTreeMap<Option<IpAddr>, usize>,
}

impl ClientTable {
    /// Returns the counters of a client, and adds it if it is new.
    pub fn counters(&self, key: &Arc<ClientKey>) -> Arc<ClientCounters> {
        let Rows { by_key, per_address } = &mut *lock(&self.0);
        let mut found = Some(Arc::clone(key));
        if let Some(row) = by_key.get(&found) {
            return Arc::clone(&row.counters);
        }
        if per_address.get(&key.address).is_some_and(|count| *count >= PER_ADDRESS_MAX) {
            let (address, agent) = (key.address, OTHERS.into());
            let others = Arc::new(ClientKey { address, agent, ..ClientKey::default() });
            if by_key.contains_key(&Some(Arc::clone(&others))) && merge_idlest(by_key, &others) {
                *per_address.entry(address).or_default() -= 1;
            } else {
                found = Some(others);
            }
        }
        if !by_key.contains_key(&found) {
            if by_key.len() < CLIENTS_MAX {
                *per_address.entry(key.address).or_default() += 1;
            } else {
                found = None;
            }
        }
        Arc::clone(&by_key.entry(found).or_insert_with(|| Row::new(Instant::now())).counters)
    }

    /// Counts a connection that was closed because of a limit.
    pub fn reject_connection(&self, address: IpAddr) {
        let key = ClientKey { address: Some(address), ..ClientKey::default() };
        self.counters(&Arc::new(key)).counts[Counter::Rejections as usize].fetch_add(1, Relaxed);
    }

    /// Samples all counters, and forgets clients that have left. It forgets them sooner if new
    /// ones would not fit otherwise.
    pub fn sample(&self, now: Instant) {
        let Rows { by_key, per_address } = &mut *lock(&self.0);
        let is_full = by_key.len() >= CLIENTS_MAX;
        by_key.retain(|key, row| {
            row.sample(now);
            let count = key.as_ref().and_then(|key| per_address.get_mut(&key.address));
            let is_crowded = is_full || count.as_deref().is_some_and(|n| *n >= PER_ADDRESS_MAX);
            let retention = if is_crowded { SAMPLE_INTERVAL } else { RETENTION };
            let is_kept = now - row.last_active < retention;
            if let Some(count) = count.filter(|_| !is_kept) {
                *count -= 1;
            }
            is_kept
        });
        per_address.retain(|_, count| *count > 0);
    }

    /// Returns the load of each client during the last minute.
    pub fn loads(&self, now: Instant) -> Vec<ClientLoad> {
        self.loads_during(now, RATE_WINDOW)
    }

    /// Returns the client that has come first in `order` during the last seconds.
    pub fn busiest(&self, order: ClientOrder) -> Option<ClientLoad> {
        let mut loads = self.loads_during(Instant::now(), Duration::from_secs(1));
        order.sort(&mut loads);
        loads.into_iter().next()
    }

    fn loads_during(&self, now: Instant, window: Duration) -> Vec<ClientLoad> {
        let copy = |(key, row): (&Option<Arc<ClientKey>>, &Row)| {
            (key.clone(), Arc::clone(&row.counters), row.sample_before(now, window))
        };
        let rows: Vec<_> = lock(&self.0).by_key.iter().map(copy).collect();
        let loads = rows.into_iter().filter_map(|(key, counters, (since, earlier))| {
            let (counts, seconds) = (counters.counts(), (now - since).as_secs_f64().max(1.0));
            let rate = |counter: Counter| {
                (counts[counter as usize] - earlier[counter as usize]) as f64 / seconds
            };
            let others = || ClientName { address: OTHERS.to_owned(), ..ClientName::default() };
            let connections = counters.connections.load(Relaxed);
            // A connection starts as an anonymous client, whose entry may remain unused.
            (connections > 0 || counts != Counts::default()).then(|| ClientLoad {
                client: key.map_or_else(others, |key| key.name()),
                members: Vec::new(),
                connections,
                watches: counters.watches.load(Relaxed),
                requests: counts[Counter::Requests as usize],
                requests_per_second: rate(Counter::Requests),
                received_bytes_per_second: rate(Counter::ReceivedBytes),
                sent_bytes_per_second: rate(Counter::SentBytes),
                rejections_per_second: rate(Counter::Rejections),
                queued_reads_per_second: rate(Counter::QueuedReads),
            })
        });
        loads.collect()
    }
}

/// Merges the disconnected client that has sent the fewest requests into `others`, the row for the
/// rest of its address. Returns whether there is one.
fn merge_idlest(
    by_key: &mut BTreeMap<Option<Arc<ClientKey>>, Row>,
    others: &Arc<ClientKey>,
) -> bool {
    let (address, others) = (others.address, &Some(Arc::clone(others)));
    let rows = by_key.range(Some(Arc::new(ClientKey { address, ..ClientKey::default() }))..);
    let idlest = rows
        .take_while(|(key, _)| key.as_ref().is_some_and(|key| key.address == address))
        .filter(|(key, row)| *key != others && Arc::strong_count(&row.counters) == 1)
        .min_by_key(|(_, row)| (row.counters.counts()[Counter::Requests as usize], row.last_active))
        .map(|(key, _)| key.clone());
    let Some(row) = idlest.and_then(|key| by_key.remove(&key)) else { return false };
    if let Some(sum) = by_key.get_mut(others) {
        sum.counters.add(row.counters.counts());
        for (time, counts) in &mut sum.samples {
            let then = row.samples.iter().rev().find(|(sampled, _)| *sampled <= *time);
            let (_, merged) = then.unwrap_or(&row.samples[0]);
            counts.iter_mut().zip(merged).for_each(|(count, merged)| *count += merged);
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(table: &ClientTable, address: u32, agent: usize, requests: u64) {
        let (address, agent) = (Some(IpAddr::from(address.to_be_bytes())), agent.to_string());
        let key = ClientKey { address, agent: agent.into(), ..ClientKey::default() };
        table.counters(&Arc::new(key)).add([requests, 0, 0, 0, 0]);
    }

    #[test]
    fn a_client_that_has_left_fades_and_is_forgotten() {
        let table = ClientTable::default();
        request(&table, 1, 0, 100);
        let start = Instant::now();
        let mut rates = Vec::new();
        for seconds in (5..=310).step_by(5) {
            let now = start + Duration::from_secs(seconds);
            table.sample(now);
            if [10, 50, 70, 300, 310].contains(&seconds) {
                rates.push(table.loads(now).first().map(|load| load.requests_per_second.round()));
            }
        }
        assert_eq!(rates, [Some(10.0), Some(2.0), Some(0.0), Some(0.0), None]);
        assert!(lock(&table.0).per_address.is_empty());
    }

    #[test]
    fn the_table_is_bounded_and_loses_no_request() {
        let table = ClientTable::default();
        (0..10_000).for_each(|agent| request(&table, 1, agent, 1));
        let loads = table.loads(Instant::now());
        assert_eq!(loads.len(), PER_ADDRESS_MAX + 1);
        let busiest = table.busiest(ClientOrder::Requests).unwrap();
        assert_eq!(busiest.client.to_string(), "0.0.0.1 ((others))");

        (2..10_002).for_each(|address| request(&table, address, 0, 1));
        let loads = table.loads(Instant::now());
        assert_eq!(loads.len(), CLIENTS_MAX + 1);
        assert_eq!(loads.iter().map(|load| load.requests).sum::<u64>(), 20_000);

        for samples in 1..=2 {
            table.sample(Instant::now() + SAMPLE_INTERVAL * samples);
        }
        request(&table, 20_000, 0, 1);
        assert_eq!(table.loads(Instant::now())[0].client.address, "0.0.78.32");
    }
}
