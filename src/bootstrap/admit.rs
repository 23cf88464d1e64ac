//! Queries the peers of a member without data until [`Admission`] reaches a decision.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::client::Client;
use super::remote::{self, Addresses};
use crate::admission::{Admission, AdmissionError, Decision};
use crate::storage::mvcc::Member;
use crate::tls::Dialer;
use crate::types::{ClusterId, MemberId};
use crate::wire::report::PeerReport;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// The initial and maximum delay between rounds of queries.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(500);
/// The delay before the first log line about pending members, and between later lines.
const FIRST_LOG_DELAY: Duration = Duration::from_secs(2);
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The identity with which a member without data starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMembership {
    /// The ID of the cluster.
    pub cluster: ClusterId,
    /// The ID of this member.
    pub own: MemberId,
    /// The initial members of a new cluster. Empty for a member joining a running cluster, which
    /// gets the membership from the leader's snapshot.
    pub founders: Vec<Member>,
}

/// Waits until the peers' reports show that this member may start, or that it must not.
pub async fn admit(
    admission: &mut Admission,
    dialer: Arc<Dialer>,
) -> Result<InitialMembership, AdmissionError> {
    let client = Client { dialer, ..Client::new(CONNECT_TIMEOUT, QUERY_TIMEOUT) };
    let mut peers = Peers { client, addresses: Addresses::default(), problems: BTreeMap::new() };
    let (mut delay, mut log_at) = (RETRY_DELAY_MIN, Instant::now() + FIRST_LOG_DELAY);
    loop {
        peers.query(admission).await;
        let applicant = admission.applicant();
        match admission.decide(&|one, other| peers.addresses.are_same(one, other))? {
            Decision::Found => {
                let (cluster, founders) = (admission.new_cluster_id(), applicant.initial.clone());
                return Ok(InitialMembership { cluster, own: applicant.own.id, founders });
            }
            Decision::Join { own, cluster } => {
                return Ok(InitialMembership { cluster, own, founders: Vec::new() });
            }
            Decision::Wait(awaited) if Instant::now() >= log_at => {
                log_at = Instant::now() + LOG_INTERVAL;
                let urls = awaited.iter().flat_map(|member| &member.peer_urls);
                tracing::warn!(
                    peers = urls.map(String::as_str).collect::<Vec<_>>().join(","),
                    "this member has no data and is waiting for these peers to confirm that its ID \
                     has never started; start them, or remove them from the cluster"
                );
            }
            Decision::Wait(_) => {}
        }
        sleep(delay).await;
        delay = (delay * 2).min(RETRY_DELAY_MAX);
    }
}

struct Peers {
    client: Client,
    addresses: Addresses,
    /// The problem that was last logged for each URL.
    problems: BTreeMap<String, String>,
}

impl Peers {
    /// Queries all peers concurrently, and records their reports.
    async fn query(&mut self, admission: &mut Admission) {
        let urls = admission.peer_urls();
        let results = join_all(urls.iter().map(|url| remote::query(&self.client, url))).await;
        for (url, result) in urls.into_iter().zip(results) {
            match result {
                Ok(report) => {
                    self.inspect(&url, &report, admission).await;
                    admission.record(&url, report);
                }
                Err(error) => {
                    if error.is_tls_failure() {
                        admission.record_tls_failure(&url);
                    }
                    self.warn(url, error.to_string());
                }
            }
        }
    }

    /// Logs a peer with a conflicting configuration, and resolves URLs that are spelled differently
    /// in a report and in the configuration.
    async fn inspect(&mut self, url: &str, report: &PeerReport, admission: &Admission) {
        let applicant = admission.applicant();
        match report {
            PeerReport::Empty { cluster } => {
                if applicant.is_new && cluster.is_some_and(|id| id != admission.new_cluster_id()) {
                    let reason = "it has a different initial-cluster or initial-cluster-token";
                    self.warn(url.to_owned(), reason.to_owned());
                }
            }
            PeerReport::Running(view) => {
                let lists =
                    [(&applicant.initial, &view.members), (&view.members, &applicant.initial)];
                for (members, others) in lists {
                    let is_unmatched = |member: &&Member| {
                        !others.iter().any(|other| other.peer_urls == member.peer_urls)
                    };
                    for url in members.iter().filter(is_unmatched).flat_map(|it| &it.peer_urls) {
                        self.addresses.resolve(url).await;
                    }
                }
            }
        }
    }

    fn warn(&mut self, url: String, reason: String) {
        if self.problems.get(&url) != Some(&reason) {
            tracing::warn!(
                url,
                reason,
                "cannot query a peer to find out whether the cluster is already running"
            );
            self.problems.insert(url, reason);
        }
    }
}
