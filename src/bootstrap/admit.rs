//! Queries the peers of a member without data on behalf of [`Admission`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_common::http1::HttpClient;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::remote::{self, Addresses, QueryError};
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
    pub cluster: ClusterId,
    pub own: MemberId,
    /// The initial members of a new cluster. Empty for a member joining a running cluster, which
    /// gets the membership from the leader's snapshot.
    pub founders: Vec<Member>,
}

/// Queries peers in rounds, and logs what a member is waiting for.
pub struct PeerProbe {
    client: HttpClient,
    addresses: Addresses,
    /// The problem that was last logged for each URL.
    problems: BTreeMap<String, String>,
    started: Instant,
    delay: Duration,
    /// The reason for waiting that was last logged, and when.
    logged: Option<(String, Instant)>,
    /// Whether the member has files that it cannot use, so that it can only be replaced.
    has_files: bool,
}

impl PeerProbe {
    /// Creates a probe that connects with the peer certificates of `dialer`.
    pub fn new(dialer: Arc<Dialer>) -> PeerProbe {
        PeerProbe {
            client: HttpClient::new(dialer, CONNECT_TIMEOUT),
            addresses: Addresses::default(),
            problems: BTreeMap::new(),
            started: Instant::now(),
            delay: RETRY_DELAY_MIN,
            logged: None,
            has_files: false,
        }
    }

    /// Creates a probe for a member whose files are unusable.
    pub fn for_replacement(dialer: Arc<Dialer>) -> PeerProbe {
        PeerProbe { has_files: true, ..PeerProbe::new(dialer) }
    }

    /// Queries the peers once. Returns the member's identity if it may start, and otherwise waits
    /// until the next round is due.
    pub async fn admit(
        &mut self,
        admission: &mut Admission,
    ) -> Result<Option<InitialMembership>, AdmissionError> {
        self.query(admission).await;
        let is_same = |one: &[String], other: &[String]| self.addresses.are_same(one, other);
        Ok(match admission.decide(self.started.elapsed(), &is_same)? {
            Decision::Found => {
                let (cluster, applicant) = (admission.new_cluster_id(), admission.applicant());
                let founders = applicant.initial.clone();
                Some(InitialMembership { cluster, own: applicant.own.id, founders })
            }
            Decision::Join { own, cluster } => {
                Some(InitialMembership { cluster, own, founders: Vec::new() })
            }
            Decision::Wait(awaited, peers) => {
                let reason = if self.has_files {
                    "this member cannot use its data and is waiting for these peers to replace it; start them".to_owned()
                } else {
                    format!("this member has no data and is waiting for these peers {awaited}")
                };
                let urls = peers.into_iter().flat_map(|member| member.peer_urls);
                self.wait(reason, urls).await;
                None
            }
        })
    }

    /// Waits until the next round is due. Logs the reason if it is new or was logged long ago.
    pub async fn wait(&mut self, reason: String, peers: impl IntoIterator<Item = String>) {
        let is_logged =
            |(last, at): &(String, Instant)| *last == reason && at.elapsed() < LOG_INTERVAL;
        if self.started.elapsed() >= FIRST_LOG_DELAY && !self.logged.as_ref().is_some_and(is_logged)
        {
            tracing::warn!(peers = Vec::from_iter(peers).join(","), "{reason}");
            self.logged = Some((reason, Instant::now()));
        }
        sleep(self.delay).await;
        self.delay = (self.delay * 2).min(RETRY_DELAY_MAX);
    }

    /// Queries all peers concurrently, and records their reports.
    pub async fn query(&mut self, admission: &mut Admission) {
        let urls = admission.peer_urls();
        let results =
            join_all(urls.iter().map(|url| remote::query(&self.client, url, QUERY_TIMEOUT))).await;
        for (url, result) in urls.into_iter().zip(results) {
            match result {
                Ok(report) => {
                    self.inspect(&url, &report, admission).await;
                    admission.record(&url, report);
                }
                Err(error) => {
                    if matches!(error, QueryError::Busy) {
                        admission.record_busy(&url);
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
