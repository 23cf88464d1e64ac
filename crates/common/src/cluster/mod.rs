//! The state of a cluster as its members report it. The client builds it for `status`, `doctor`
//! and `top`, the server for `/cluster`.

pub mod certificates;
mod clocks;
mod json;
mod metrics;
mod snapshot_transfer;

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

pub use certificates::{Certificate, format_time, unix_now};
pub use clocks::ClockOffset;
pub use json::ClusterJson;
pub use metrics::Metrics;
pub use snapshot_transfer::{SnapshotPhase, SnapshotTransfer};

/// The state of a cluster at one moment.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    /// The Unix time of the measurement, by the clock of this machine.
    pub time: i64,
    /// The id of the cluster; 0 if no member told it.
    pub id: u64,
    /// The members, sorted by name.
    pub members: Vec<MemberState>,
    /// Endpoints of the user that lead to no member of the cluster.
    pub other_endpoints: Vec<EndpointState>,
    /// The alarms.
    pub alarms: Vec<Alarm>,
    /// The newest revision that a member told.
    pub revision: i64,
    /// The number of leases. `None`: the user may not see them, or there is no leader.
    pub leases: Option<usize>,
    /// Whether clients need a user. `None`: no member told it.
    pub is_auth_enabled: Option<bool>,
    /// Whether the client showed a certificate to the servers.
    pub has_client_certificate: bool,
    /// The certificates in use. The first to expire is the first.
    pub certificates: Vec<Certificate>,
}

/// The state of a member.
#[derive(Clone, Debug, Default)]
pub struct MemberState {
    /// The id; 0 if there is no list of members and the member did not tell it.
    pub id: u64,
    /// The name. It is empty until the member has been started for the first time.
    pub name: String,
    /// Whether the member has no vote.
    pub is_learner: bool,
    /// The addresses for other members.
    pub peer_urls: Vec<String>,
    /// The addresses for clients, as the member advertises them, and those of the user that lead to it.
    pub endpoints: Vec<EndpointState>,
    /// The network address behind the endpoint that answers.
    pub ip: Option<IpAddr>,
    /// What the member does.
    pub role: Role,
    /// The id of the leader that the member follows.
    pub leader: Option<u64>,
    /// The program and its version, like `callboard 0.1.0`.
    pub version: Option<String>,
    /// The bytes of the data.
    pub db_size: Option<u64>,
    /// The part of `db_size` that is in use. The rest is free space in etcd's file.
    pub db_size_in_use: Option<u64>,
    /// The most that `db_size` may be. `None`: not known, or there is no quota.
    pub quota: Option<u64>,
    /// The index of the newest log entry that the member knows to be committed.
    pub commit_index: Option<u64>,
    /// The index of the newest log entry that the member has applied.
    pub applied_index: Option<u64>,
    /// Why the member does not tell its state to this user.
    pub status_error: Option<String>,
    /// How long a read took that a majority of the members confirmed, or why it failed.
    pub read: Option<Result<Duration, ProbeError>>,
    /// The metrics. Empty if there are none.
    pub metrics: Metrics,
    /// Why there are no metrics.
    pub metrics_error: Option<String>,
    /// When the metrics were read.
    pub metrics_time: Option<Instant>,
    /// How the metrics have changed since an earlier measurement.
    pub changes: Option<MetricsDelta>,
    /// The member's clock.
    pub clock: Option<ClockOffset>,
    /// The snapshot that the leader is sending to the member.
    pub snapshot: Option<SnapshotTransfer>,
}

/// Why a request for a member's state or metrics failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    /// The deadline of the whole probe passed.
    #[error("no response in time")]
    Deadline,
    /// The member did not respond within this time.
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The member advertises no valid client URL.
    #[error("it has no address for clients")]
    NoClientUrl,
    /// The member has no valid peer URL.
    #[error("it has no peer URL")]
    NoPeerUrl,
    /// The metrics require credentials.
    #[error("they need a user: --user root")]
    MetricsNeedUser,
    /// The client port does not serve metrics.
    #[error("they are not at the address for clients")]
    NoMetricsOnClientPort,
    /// The peer port does not serve metrics.
    #[error("it does not show its metrics to other members")]
    NoMetricsOnPeerPort,
    /// The request failed with this message from the transport or the member.
    #[error("{0}")]
    Request(String),
}

/// How a member's metrics have changed.
#[derive(Clone, Debug)]
pub struct MetricsDelta {
    /// The difference of each value.
    pub metrics: Metrics,
    /// The time between the measurements, in seconds.
    pub seconds: f64,
}

/// What a member does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// It decides the order of changes.
    Leader,
    /// It follows a leader.
    Follower,
    /// It follows a leader, without a vote.
    Learner,
    /// It runs, but knows no leader.
    NoLeader,
    /// It answers, but does not tell its role to this user.
    Unknown,
    /// It does not answer.
    #[default]
    Down,
    /// It is in the list of members, but has never been started.
    NotStarted,
    /// It does not serve clients yet, but the leader is sending it a snapshot.
    ReceivingSnapshot,
}

impl Role {
    /// Returns the role that a member has by its metrics.
    fn from_metrics(metrics: &Metrics) -> Role {
        let is = |name| metrics.value(name).is_some_and(|value| value > 0.0);
        match () {
            () if metrics.value("etcd_server_has_leader").is_none() => Role::Unknown,
            () if !is("etcd_server_has_leader") => Role::NoLeader,
            () if is("etcd_server_is_leader") => Role::Leader,
            () if is("etcd_server_is_learner") => Role::Learner,
            () => Role::Follower,
        }
    }

    /// Returns the name for people and scripts.
    pub fn name(self) -> &'static str {
        match self {
            Role::Leader => "leader",
            Role::Follower => "follower",
            Role::Learner => "learner",
            Role::NoLeader => "no leader",
            // Scripts rely on this set of names; a transfer is reported in a separate field.
            Role::Unknown | Role::ReceivingSnapshot => "unknown",
            Role::Down => "down",
            Role::NotStarted => "not started",
        }
    }
}

/// An address for clients, and whether it leads to a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndpointState {
    /// The address, as the member or the user wrote it.
    pub url: String,
    /// Why no answer came.
    pub error: Option<String>,
}

/// A reason for which all members refuse some requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alarm {
    /// The id of the member that raised it.
    pub member: u64,
    /// `NOSPACE` or `CORRUPT`.
    pub kind: String,
}

impl EndpointState {
    /// The error of an endpoint at which a member of another cluster responds.
    pub const OTHER_CLUSTER: &str = "this is another cluster";
    /// The error of an endpoint at which a server responds that is not in the member list.
    pub const NOT_A_MEMBER: &str = "this is no member of the cluster";

    /// Whether no server responded at the endpoint.
    fn is_unreachable(&self) -> bool {
        let responses = [EndpointState::OTHER_CLUSTER, EndpointState::NOT_A_MEMBER];
        self.error.as_deref().is_some_and(|error| !responses.contains(&error))
    }

    /// Creates the state of an endpoint that has no known error.
    pub fn new(url: &str) -> EndpointState {
        EndpointState { url: url.to_owned(), error: None }
    }
}

impl ClusterState {
    /// Returns the members that have a vote.
    pub fn voters(&self) -> impl Iterator<Item = &MemberState> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// Returns how many members with a vote answer, and how many there are.
    pub fn votes(&self) -> (usize, usize) {
        (self.voters().filter(|member| member.is_up()).count(), self.voters().count())
    }

    /// Returns the leader, if it answers or another member follows it.
    pub fn leader(&self) -> Option<&MemberState> {
        let known = self.members.iter().find(|member| member.role == Role::Leader);
        known.or_else(|| {
            let followed = self.members.iter().find_map(|member| member.leader)?;
            self.members.iter().find(|member| member.id == followed)
        })
    }

    /// Returns how many log entries a member has still to apply. Members answer at slightly different times, so a busy
    /// cluster shows small numbers.
    pub fn lag(&self, member: &MemberState) -> Option<u64> {
        let newest = self.members.iter().filter_map(|member| member.commit_index).max()?;
        Some(newest.saturating_sub(member.applied_index?))
    }

    /// Sets how the metrics have changed since an earlier measurement.
    pub fn compare(&mut self, earlier: &ClusterState) {
        for member in &mut self.members {
            let before = earlier.members.iter().find(|before| before.id == member.id);
            member.changes = before.and_then(|before| {
                let seconds =
                    member.metrics_time?.duration_since(before.metrics_time?).as_secs_f64();
                let metrics = member.metrics.since(&before.metrics);
                (seconds > 0.0).then_some(MetricsDelta { metrics, seconds })
            });
        }
    }

    /// Sets the certificates to those that the members have loaded, by their metrics.
    pub fn add_loaded_certificates(&mut self) {
        let loaded = self.members.iter().flat_map(certificates::of_metrics);
        self.certificates = certificates::sorted(loaded.collect());
    }

    /// Marks the members to which the leader is sending a snapshot. Call it once all members have
    /// their metrics.
    pub fn add_snapshot_transfers(&mut self) {
        for index in 0..self.members.len() {
            let id = self.members[index].id;
            let mut leaders = self.members.iter().filter(|member| member.role == Role::Leader);
            let transfer =
                leaders.find_map(|leader| SnapshotTransfer::from_metrics(&leader.metrics, id));
            let member = &mut self.members[index];
            member.snapshot = transfer;
            if transfer.is_none() || member.is_up() {
                continue;
            }
            member.role = Role::ReceivingSnapshot;
            // A new member advertises no client URL yet, but the user may already list one.
            if member.endpoints.is_empty() {
                let is_on_its_host = |endpoint: &EndpointState| {
                    let host = host_of(&endpoint.url);
                    host.is_some() && member.peer_urls.iter().any(|url| host_of(url) == host)
                };
                let mut others = self.other_endpoints.iter();
                let own = others.position(|other| other.is_unreachable() && is_on_its_host(other));
                member.endpoints.extend(own.map(|own| self.other_endpoints.remove(own)));
            }
        }
    }

    /// Returns what is not known, each with the reason.
    pub fn missing(&self) -> Vec<String> {
        let status_errors =
            self.members.iter().map(|member| (member, member.status_error.as_ref()));
        let status_errors = status_errors.map(|(member, cause)| {
            let cause = cause.map(|cause| format!("{cause}. Name a user with --user"));
            (member, "alarms and leases", cause)
        });
        let metrics = self.members.iter().filter(|member| member.is_up());
        let metrics = metrics.map(|member| (member, "metrics", member.metrics_error.clone()));
        let mut missing: Vec<(&str, String, Vec<String>)> = Vec::new();
        for (member, what, cause) in status_errors.chain(metrics) {
            let Some(cause) = cause else { continue };
            match missing.iter_mut().find(|(other, same, _)| (*other, same) == (what, &cause)) {
                Some((_, _, names)) => names.push(member.label()),
                None => missing.push((what, cause, vec![member.label()])),
            }
        }
        let lines = missing.into_iter();
        lines
            .map(|(what, cause, names)| format!("{what} of {}: {cause}", names.join(", ")))
            .collect()
    }

    /// Returns the name of a member, for messages.
    pub fn name_of(&self, id: u64) -> String {
        let member = self.members.iter().find(|member| member.id == id);
        member.map_or_else(|| format!("{id:x}"), MemberState::label)
    }
}

impl MemberState {
    /// Returns the name, or the id if there is none.
    pub fn label(&self) -> String {
        match (self.name.as_str(), self.id) {
            ("", 0) => self.endpoint().to_owned(),
            ("", id) => format!("{id:x}"),
            (name, _) => name.to_owned(),
        }
    }

    /// Whether the member answers.
    pub fn is_up(&self) -> bool {
        !matches!(self.role, Role::Down | Role::NotStarted | Role::ReceivingSnapshot)
    }

    /// Whether the member runs Callboard, and not etcd.
    pub fn is_callboard(&self) -> bool {
        self.version.as_ref().is_none_or(|version| version.starts_with("callboard"))
    }

    /// Returns the first address that answers, or else the first one.
    pub fn endpoint(&self) -> &str {
        let mut endpoints = self.endpoints.iter();
        let working = endpoints.clone().find(|endpoint| endpoint.error.is_none());
        working.or(endpoints.next()).map_or("", |endpoint| &endpoint.url)
    }

    /// Returns why the member does not answer.
    pub fn error(&self) -> Option<&str> {
        let endpoint = self.endpoints.first().filter(|_| !self.is_up())?;
        endpoint.error.as_deref()
    }

    /// Returns the part of the quota that is used, from 0 to 1.
    pub fn quota_used(&self) -> Option<f64> {
        Some(self.db_size? as f64 / self.quota? as f64)
    }

    /// Takes over the metrics, and from them what the member has not said otherwise.
    pub fn add_metrics(&mut self, metrics: Metrics) {
        let value = |name| metrics.value(name).filter(|value| *value > 0.0);
        if matches!(self.role, Role::Unknown | Role::Down) {
            self.role = Role::from_metrics(&metrics);
        }
        let whole = |name| value(name).map(|value| value as u64);
        self.db_size = self.db_size.or(whole("etcd_mvcc_db_total_size_in_bytes"));
        self.db_size_in_use =
            self.db_size_in_use.or(whole("etcd_mvcc_db_total_size_in_use_in_bytes"));
        self.quota = self.quota.or(whole("etcd_server_quota_backend_bytes"));
        self.commit_index = self.commit_index.or(whole("etcd_server_proposals_committed_total"));
        self.applied_index = self.applied_index.or(whole("etcd_server_proposals_applied_total"));
        self.metrics = metrics;
    }
}

/// Returns the host of an endpoint, without brackets.
pub(crate) fn host_of(endpoint: &str) -> Option<&str> {
    let address = endpoint.split_once("://").map_or(endpoint, |(_, address)| address);
    let address = address.split('/').next()?;
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    Some(host.trim_start_matches('[').trim_end_matches(']')).filter(|host| !host.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_replace_a_status_that_was_refused() {
        let mut member = MemberState { role: Role::Unknown, ..MemberState::default() };
        member.add_metrics(Metrics::parse(
            "etcd_server_has_leader 1\netcd_server_is_leader 1\netcd_mvcc_db_total_size_in_bytes 20480\n\
             etcd_server_quota_backend_bytes 40960\netcd_server_proposals_applied_total 7\n",
        ));
        assert_eq!((member.role, member.quota_used()), (Role::Leader, Some(0.5)));
        assert_eq!((member.applied_index, member.commit_index), (Some(7), None));
    }
}
