//! Carries out the rounds of queries that [`crate::startup`] asks for.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout_at};

use super::{
    poller::Poller,
    remote::{self, Addresses, QueryError},
};
use crate::{
    startup::{Answer, Ask},
    storage::mvcc::Member,
    tls::Dialer,
    wire::{rejoin::RejoinRequest, report::PeerReport},
};

/// How long a round waits for its answers. Later ones are part of a later round.
const ROUND_TIMEOUT: Duration = Duration::from_secs(3);
/// The initial and maximum delay between rounds.
const DELAY_MIN: Duration = Duration::from_millis(20);
const DELAY_MAX: Duration = Duration::from_millis(250);

/// Queries the peers of a member without usable data, and logs their problems.
pub struct Rounds {
    poller: Poller<Vec<Answer>>,
    /// The request that the queries in flight carry.
    request: Option<RejoinRequest>,
    addresses: Addresses,
    /// The problem that was last logged for each URL.
    logged: BTreeMap<String, String>,
    delay: Duration,
}

impl Rounds {
    pub fn new(dialer: Arc<Dialer>) -> Rounds {
        let (poller, addresses) = (Poller::new(dialer), Addresses::default());
        Rounds { poller, request: None, addresses, logged: BTreeMap::new(), delay: DELAY_MIN }
    }

    /// Runs one round for a member that is configured with the `initial` members.
    pub async fn ask(&mut self, ask: &Ask, initial: &[Member]) -> Vec<(String, Answer)> {
        if ask.wait.is_some() {
            sleep(self.delay).await;
            self.delay = (self.delay * 2).min(DELAY_MAX);
        }
        if ask.wait.is_none() || self.request != ask.rejoin {
            self.poller.cancel();
            self.request.clone_from(&ask.rejoin);
        }
        let mut awaited = BTreeSet::new();
        for url in &ask.urls {
            let request = ask.rejoin.clone();
            let query = async move |client: &_, url: &str| remote::ask(client, url, request).await;
            if self.poller.send(url, Duration::ZERO, query) {
                awaited.insert(url.clone());
            }
        }
        let (mut answers, deadline) = (Vec::new(), Instant::now() + ROUND_TIMEOUT);
        while let Ok(Some(url)) = timeout_at(deadline, self.poller.receive()).await {
            match &self.poller.results[&url] {
                Ok(all) => answers.extend(all.iter().map(|answer| (url.clone(), answer.clone()))),
                Err(error) => self.warn(&url, error.to_string()),
            }
            if awaited.remove(&url) && awaited.is_empty() {
                break;
            }
        }
        for (url, answer) in &answers {
            self.inspect(url, answer, ask, initial).await;
        }
        answers
    }

    /// Returns whether two lists of URLs are equal, or have been resolved to the same addresses.
    pub fn are_same(&self, one: &[String], other: &[String]) -> bool {
        self.addresses.are_same(one, other)
    }

    /// Logs a peer that cannot help, and resolves URLs that are spelled differently in a report and
    /// in the configuration.
    async fn inspect(&mut self, url: &str, answer: &Answer, ask: &Ask, initial: &[Member]) {
        match (answer, &ask.report) {
            (Answer::Busy, _) => self.warn(url, QueryError::Busy.to_string()),
            (
                Answer::Report(PeerReport::Empty { cluster: Some(theirs) }),
                Some(PeerReport::Empty { cluster: Some(own) }),
            ) if theirs != own => {
                self.warn(
                    url,
                    "it has a different initial-cluster or initial-cluster-token".into(),
                );
            }
            (Answer::Report(PeerReport::Running(view)), _) if ask.rejoin.is_none() => {
                for (members, others) in [(initial, &view.members[..]), (&view.members, initial)] {
                    let is_unmatched =
                        |it: &&Member| !others.iter().any(|other| other.peer_urls == it.peer_urls);
                    for url in members.iter().filter(is_unmatched).flat_map(|it| &it.peer_urls) {
                        self.addresses.resolve(url).await;
                    }
                }
            }
            _ => {}
        }
    }

    fn warn(&mut self, url: &str, reason: String) {
        if self.logged.get(url) == Some(&reason) {
            return;
        }
        let message = match self.request {
            Some(_) => "automatic rejoin: a peer is unavailable",
            None => "cannot query a peer to find out whether the cluster is already running",
        };
        tracing::warn!(url, reason, "{message}");
        self.logged.insert(url.to_owned(), reason);
    }
}
