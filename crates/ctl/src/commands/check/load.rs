//! Writes keys over many concurrent connections and measures latency.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, RandomState},
    time::{Duration, Instant},
};

use bytes::Bytes;
use callboard_client::rpc::{api::etcdserverpb::PutRequest, client::Client};
use futures_util::future::join_all;

/// The timeout for a single write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// What to write.
pub struct WriteLoad<'a> {
    /// The prefix of all keys.
    pub prefix: &'a str,
    /// The size of a key without the prefix.
    pub key_bytes: usize,
    /// The size of a value.
    pub value_bytes: usize,
    /// The number of concurrent connections.
    pub connections: usize,
}

/// The latencies of successful requests.
#[derive(Default)]
pub struct Results {
    count: u64,
    seconds: f64,
    squares: f64,
    /// The maximum latency in seconds.
    pub slowest: f64,
    pub total: Duration,
    /// How many requests failed with each error.
    pub errors: BTreeMap<String, u64>,
}

impl WriteLoad<'_> {
    /// Writes random keys until `next`, which is called before each write, reports that the run is
    /// over.
    pub async fn run(&self, client: &Client, next: impl AsyncFn() -> bool) -> Results {
        let random = RandomState::new();
        let started = Instant::now();
        let workers = (0..self.connections).map(|worker| {
            let mut endpoints = client.endpoints().to_vec();
            let count = endpoints.len();
            endpoints.rotate_left(worker % count);
            let client = client.with_endpoints(endpoints);
            let (next, random) = (&next, &random);
            async move {
                let mut results = Results::default();
                for write in 0u64.. {
                    if !next().await {
                        break;
                    }
                    let mut key = vec![0; self.prefix.len() + self.key_bytes];
                    key[..self.prefix.len()].copy_from_slice(self.prefix.as_bytes());
                    let number = random.hash_one((worker, write)).to_le_bytes();
                    key[self.prefix.len()..][..number.len()].copy_from_slice(&number);
                    let value = Bytes::from(vec![0; self.value_bytes]);
                    let request = PutRequest { key: key.into(), value, ..Default::default() };
                    let sent = Instant::now();
                    match client.call(request, WRITE_TIMEOUT).await {
                        Ok(_) => results.add(sent.elapsed()),
                        Err(error) => *results.errors.entry(error.to_string()).or_default() += 1,
                    }
                }
                results
            }
        });
        let mut all = Results::default();
        for results in join_all(workers).await {
            all.merge(results);
        }
        all.total = started.elapsed();
        all
    }
}

impl Results {
    fn add(&mut self, time: Duration) {
        let seconds = time.as_secs_f64();
        self.count += 1;
        self.seconds += seconds;
        self.squares += seconds * seconds;
        self.slowest = self.slowest.max(seconds);
    }

    fn merge(&mut self, other: Results) {
        self.count += other.count;
        self.seconds += other.seconds;
        self.squares += other.squares;
        self.slowest = self.slowest.max(other.slowest);
        for (error, count) in other.errors {
            *self.errors.entry(error).or_default() += count;
        }
    }

    /// Returns the number of writes per second.
    pub fn rate(&self) -> f64 {
        self.count as f64 / self.total.as_secs_f64()
    }

    /// Returns the standard deviation of the latencies in seconds.
    pub fn deviation(&self) -> f64 {
        let count = self.count as f64;
        let average = self.seconds / count;
        (self.squares / count - average * average).max(0.0).sqrt()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_of_connections_are_added() {
        let mut all = Results::default();
        for millis in [[100, 200], [300, 400]] {
            let mut results = Results::default();
            for millis in millis {
                results.add(Duration::from_millis(millis));
            }
            results.errors.insert("broken".into(), 1);
            all.merge(results);
        }
        all.total = Duration::from_secs(2);
        assert_eq!(
            format!("{:.3} {:.3} {:.3}", all.rate(), all.slowest, all.deviation()),
            "2.000 0.400 0.112"
        );
        assert_eq!(all.errors["broken"], 2);
    }
}
