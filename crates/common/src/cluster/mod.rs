//! The state of a cluster as its members report it. The client builds it for `status`, `doctor`
//! and `top`, the server for `/cluster`.

mod availability;
mod backup;
pub mod certificates;
mod clocks;
mod json;
mod metrics;
mod replicas;
mod snapshot_transfer;
mod version_raise;

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

pub use availability::Unavailable;
pub use backup::BackupState;
pub use certificates::{Certificate, format_time, unix_now};
pub use clocks::ClockOffset;
pub use json::ClusterJson;
pub use metrics::Metrics;
pub use replicas::format_lag;
pub use snapshot_transfer::{SnapshotPhase, SnapshotTransfer};
pub use version_raise::VersionRaise;

use crate::{
    endpoint_failure::{EndpointFailure, EndpointFailureKind},
    metric_names,
};

/// The member IDs of the `CORRUPT` alarms with which `callboard migrate` blocks writes: during a
/// cutover, after it, and after the migration. No member has them.
pub const MIGRATION_ALARM_MEMBERS: [u64; 3] =
    [0x63_616c_6c62_6f60, 0x63_616c_6c62_6f61, 0x63_616c_6c62_6f62];

const UNKNOWN_BACKUP: &str =
    "age of the backup: no responding member reports it. Use `callboard backup list`";

/// The state of a cluster at one point in time.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    /// The Unix time of the measurement, by the local clock.
    pub time: i64,
    /// The cluster ID, or 0 if no member reported it.
    pub id: u64,
    /// The members, sorted by name.
    pub members: Vec<MemberState>,
    /// User-supplied endpoints that do not map to a member of the cluster.
    pub other_endpoints: Vec<EndpointState>,
    /// The user-supplied endpoints at which different servers have the same member ID, one for each
    /// server. Empty if there are none.
    pub separate_stores: Vec<SeparateStore>,
    pub alarms: Vec<Alarm>,
    /// The highest revision that any member reported.
    pub revision: i64,
    /// The number of leases. `None` if the user may not list them or there is no leader.
    pub leases: Option<usize>,
    /// Whether authentication is enabled. `None` if no member reported it.
    pub is_auth_enabled: Option<bool>,
    /// Whether the client presented a certificate to the servers.
    pub has_client_certificate: bool,
    /// The certificates in use, earliest expiry first.
    pub certificates: Vec<Certificate>,
    /// The state of the backup at the previous measurement. Only `/cluster` has one.
    pub earlier_backup: Option<BackupState>,
    /// The invalid keys under the services prefix that the user may read. Only `doctor` asks.
    pub skipped_services: Vec<crate::services::SkippedKey>,
    /// The key ranges of the `guest` role, if the user may see them. Only `doctor` asks.
    pub guest_ranges: Vec<String>,
    /// The role of each permission with an empty key, and the command that revokes it. Only
    /// `doctor` asks.
    pub empty_key_permissions: Vec<(String, String)>,
    /// The keys that permissions expose through v2, if the user may see them. Only `doctor` asks.
    pub exposed_keys: Vec<ExposedKey>,
}

/// A key that a role can use only through a v2 path with a trailing slash.
#[derive(Clone, Debug)]
pub struct ExposedKey {
    pub key: String,
    pub role: String,
    /// The command that grants the role's permission again through v3.
    pub repair: String,
}

#[derive(Clone, Debug, Default)]
pub struct MemberState {
    /// The member ID, or 0 if there is no member list and the member did not report it.
    pub id: u64,
    /// The name. Empty until the member's first startup.
    pub name: String,
    /// Whether the member is a non-voting learner.
    pub is_learner: bool,
    pub peer_urls: Vec<String>,
    /// The member's advertised client URLs, plus the user-supplied endpoints that reach it.
    pub endpoints: Vec<EndpointState>,
    /// The IP address of the endpoint that responded.
    pub ip: Option<IpAddr>,
    pub role: Role,
    /// The ID of the leader that the member follows.
    pub leader: Option<u64>,
    /// The product and version, for example `etcd 3.5.1`.
    pub version: Option<String>,
    /// The database size in bytes.
    pub db_size: Option<u64>,
    /// The part of `db_size` that is in use. The rest is free space in etcd's file.
    pub db_size_in_use: Option<u64>,
    /// The limit on `db_size`. `None` if it is unknown or there is no quota.
    pub quota: Option<u64>,
    /// The highest log index that the member knows to be committed.
    pub commit_index: Option<u64>,
    /// The highest log index that the member has applied.
    pub applied_index: Option<u64>,
    /// Why the member does not report its status to this user.
    pub status_error: Option<String>,
    /// The latency of a linearizable read, or why it failed.
    pub read: Option<Result<Duration, ProbeError>>,
    /// The metrics. Empty if there are none.
    pub metrics: Metrics,
    /// Why the metrics are unavailable.
    pub metrics_error: Option<String>,
    /// When the metrics were read.
    pub metrics_time: Option<Instant>,
    /// How the metrics have changed since an earlier measurement.
    pub changes: Option<MetricsDelta>,
    pub clock: Option<ClockOffset>,
    /// The snapshot that the leader is sending to the member.
    pub snapshot: Option<SnapshotTransfer>,
    /// Why the member cannot serve, in its own words. etcd does not say.
    pub unavailable: Option<Unavailable>,
}

/// Why a request for a member's state or metrics failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    /// The deadline of the whole probe passed.
    #[error("timed out")]
    Deadline,
    /// The member did not respond within this time.
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The member advertises no valid client URL.
    #[error("it advertises no client URL")]
    NoClientUrl,
    /// The member has no valid peer URL.
    #[error("it has no peer URL")]
    NoPeerUrl,
    /// The metrics require credentials.
    #[error("authentication required; use --user root")]
    MetricsNeedUser,
    /// The client port does not serve metrics.
    #[error("not served at its client URL")]
    NoMetricsOnClientPort,
    /// The peer port does not serve metrics.
    #[error("not served to other members")]
    NoMetricsOnPeerPort,
    /// The request failed in the transport or on the member.
    #[error("{0}")]
    Request(EndpointFailure),
}

impl From<ProbeError> for EndpointFailure {
    fn from(error: ProbeError) -> EndpointFailure {
        match error {
            ProbeError::Request(failure) => failure,
            ProbeError::Deadline | ProbeError::Timeout(_) => {
                EndpointFailureKind::NoResponse.with_message(error)
            }
            error => EndpointFailure::other(error),
        }
    }
}

/// How a member's metrics have changed.
#[derive(Clone, Debug)]
pub struct MetricsDelta {
    /// The difference of each value.
    pub metrics: Metrics,
    /// The time between the measurements, in seconds.
    pub seconds: f64,
}

/// A member's role in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// The Raft leader, which orders all writes.
    Leader,
    /// A voting member that follows a leader.
    Follower,
    /// A non-voting member that follows a leader.
    Learner,
    /// The member is running but knows of no leader.
    NoLeader,
    /// The member responds but does not report its role to this user.
    Unknown,
    /// The member does not respond.
    #[default]
    Down,
    /// The member is in the member list but has never started.
    NotStarted,
    /// The member does not serve clients yet, but the leader is sending it a snapshot.
    ReceivingSnapshot,
}

impl Role {
    /// Derives a member's role from its metrics.
    fn from_metrics(metrics: &Metrics) -> Role {
        let is = |name| metrics.value(name).is_some_and(|value| value > 0.0);
        match () {
            () if metrics.value(metric_names::ETCD_SERVER_HAS_LEADER).is_none() => Role::Unknown,
            () if !is(metric_names::ETCD_SERVER_HAS_LEADER) => Role::NoLeader,
            () if is(metric_names::ETCD_SERVER_IS_LEADER) => Role::Leader,
            () if is(metric_names::ETCD_SERVER_IS_LEARNER) => Role::Learner,
            () => Role::Follower,
        }
    }

    /// Returns the name used in human-readable and script output.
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

/// A client endpoint and whether it reaches a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndpointState {
    /// The address, as given by the member or the user.
    pub url: String,
    /// Why there was no response.
    pub error: Option<EndpointFailure>,
}

/// A server that has the same member ID as another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeparateStore {
    /// The address, as given by the user.
    pub endpoint: String,
    /// The revision, if the server reports it to this user.
    pub revision: Option<i64>,
    /// The number of keys, if the server reports it to this user.
    pub keys: Option<usize>,
}

/// An alarm, which makes all members reject certain requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alarm {
    /// The ID of the member that raised it.
    pub member: u64,
    /// `NOSPACE` or `CORRUPT`.
    pub kind: String,
}

impl EndpointState {
    /// Whether no server responded at the endpoint.
    fn is_unreachable(&self) -> bool {
        use EndpointFailureKind::{NoData, NotAMember, OtherCluster, SeparateStore};
        let responses = [OtherCluster, SeparateStore, NotAMember, NoData];
        self.error.as_ref().is_some_and(|error| !responses.contains(&error.kind))
    }

    /// Creates the state of an endpoint that has no known error.
    pub fn new(url: &str) -> EndpointState {
        EndpointState { url: url.to_owned(), error: None }
    }
}

impl ClusterState {
    /// Returns the cluster version of the most up-to-date member that reports one. etcd does not.
    pub fn cluster_version(&self) -> Option<&str> {
        let reported = self.members.iter().filter_map(|member| {
            Some((
                member.applied_index,
                member.metrics.info(metric_names::CLUSTER_VERSION_INFO, "version")?,
            ))
        });
        reported.max().map(|(_, version)| version)
    }

    /// Returns the raise to the version that every member supports, unless the cluster is at it.
    pub fn available_raise(&self) -> Option<VersionRaise> {
        let members = self.members.iter().filter(|it| it.is_up() || !it.is_replica());
        let mut supported =
            members.map(|it| it.metrics.info(metric_names::CLUSTER_VERSION_INFO, "latest"));
        let latest = supported.next()??;
        let current = self.cluster_version()?;
        (supported.all(|it| it == Some(latest)) && current != latest)
            .then(|| VersionRaise { from: current.to_owned(), to: latest.to_owned() })
    }

    /// Returns the voting members.
    pub fn voters(&self) -> impl Iterator<Item = &MemberState> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// Returns the number of responding voters and the total number of voters.
    pub fn votes(&self) -> (usize, usize) {
        (self.voters().filter(|member| member.is_up()).count(), self.voters().count())
    }

    /// Returns the leader, if it responds or another member follows it.
    pub fn leader(&self) -> Option<&MemberState> {
        let known = self.members.iter().find(|member| member.role == Role::Leader);
        known.or_else(|| {
            let followed = self.members.iter().find_map(|member| member.leader)?;
            self.members.iter().find(|member| member.id == followed)
        })
    }

    /// Returns the number of log entries that a member has yet to apply. Members respond at
    /// slightly different times, so a busy cluster shows a small lag.
    pub fn lag(&self, member: &MemberState) -> Option<u64> {
        let newest = self.members.iter().filter_map(|member| member.commit_index).max()?;
        Some(newest.saturating_sub(member.applied_index?))
    }

    /// Computes the metric deltas since an earlier measurement.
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

    /// Sets the certificates to those that the members have loaded, according to their metrics.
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

    /// Lists the information that is unavailable, with a reason for each item.
    pub fn missing(&self) -> Vec<String> {
        let status_errors =
            self.members.iter().map(|member| (member, member.status_error.as_ref()));
        let status_errors = status_errors.map(|(member, cause)| {
            let cause = cause.map(|cause| format!("{cause}. Authenticate with --user"));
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
        let backup = self.backup().filter(|it| it.is_uncertain && it.last_success.is_none());
        let lines = missing.into_iter();
        lines
            .map(|(what, cause, names)| format!("{what} of {}: {cause}", names.join(", ")))
            .chain(backup.map(|_| UNKNOWN_BACKUP.to_owned()))
            .collect()
    }

    /// Whether a member does not respond to this client, although another is connected to it.
    pub fn is_hidden(&self, member: &MemberState) -> bool {
        let is_connected = |other: &MemberState| other.is_connected_to(member) == Some(true);
        member.role == Role::Down && self.members.iter().filter(|it| it.is_up()).any(is_connected)
    }

    /// Returns the name of a member, for messages.
    pub fn name_of(&self, id: u64) -> String {
        let member = self.members.iter().find(|member| member.id == id);
        member.map_or_else(|| format!("{id:x}"), MemberState::label)
    }
}

impl MemberState {
    /// Returns the name, or the ID if there is no name.
    pub fn label(&self) -> String {
        match (self.name.as_str(), self.id) {
            ("", 0) => self.endpoint().to_owned(),
            ("", id) => format!("{id:x}"),
            (name, _) => name.to_owned(),
        }
    }

    /// Whether the member responds.
    pub fn is_up(&self) -> bool {
        !matches!(self.role, Role::Down | Role::NotStarted | Role::ReceivingSnapshot)
    }

    /// Whether `peer` responds to this member, if its metrics say so.
    pub fn is_connected_to(&self, peer: &MemberState) -> Option<bool> {
        let id = format!("{:x}", peer.id);
        self.metrics
            .labelled(metric_names::ETCD_NETWORK_ACTIVE_PEERS, "Remote", &id)
            .map(|value| value > 0.0)
    }

    /// Whether this member sends to `peer` only on a stream that the peer has opened.
    pub fn is_reversed_to(&self, peer: &MemberState) -> bool {
        let id = format!("{:x}", peer.id);
        self.metrics.labelled(metric_names::PEER_STREAM_REVERSED, "Remote", &id) == Some(1.0)
    }

    /// Whether the member runs Callboard rather than etcd.
    pub fn is_callboard(&self) -> bool {
        self.version.as_ref().is_none_or(|version| version.starts_with("callboard"))
    }

    /// Returns the first endpoint that responds, falling back to the first endpoint.
    pub fn endpoint(&self) -> &str {
        let mut endpoints = self.endpoints.iter();
        let working = endpoints.clone().find(|endpoint| endpoint.error.is_none());
        working.or(endpoints.next()).map_or("", |endpoint| &endpoint.url)
    }

    /// Returns why the member does not respond.
    pub fn error(&self) -> Option<&EndpointFailure> {
        let endpoint = self.endpoints.first().filter(|_| !self.is_up())?;
        endpoint.error.as_ref()
    }

    /// Returns the fraction of the quota in use, from 0 to 1.
    pub fn quota_used(&self) -> Option<f64> {
        Some(self.db_size? as f64 / self.quota? as f64)
    }

    /// Returns the memory limit, if the member reports one.
    pub fn memory(&self) -> Option<u64> {
        Some(self.metrics.value(metric_names::MEMORY_LIMIT_BYTES)? as u64)
            .filter(|&bytes| bytes > 0)
    }

    /// Returns the fraction of the capacity in use.
    pub fn capacity_used(&self) -> Option<f64> {
        let capacity =
            self.metrics.value(metric_names::MEMORY_CAPACITY_BYTES).filter(|&it| it > 0.0);
        let reported = self.metrics.value(metric_names::MEMORY_DATA_BYTES).zip(capacity);
        reported.map(|(data, capacity)| data / capacity).or_else(|| self.memory_used())
    }

    /// Returns the fraction in use of what fits without swapping or throttling.
    pub fn memory_used(&self) -> Option<f64> {
        let data = self.metrics.value(metric_names::MEMORY_DATA_BYTES)?;
        Some(data / crate::capacity::capacity(self.memory()?) as f64)
    }

    /// Returns the fraction in use of the quota or the capacity, whichever is fuller.
    pub fn space_used(&self) -> Option<f64> {
        self.quota_used().into_iter().chain(self.capacity_used()).reduce(f64::max)
    }

    /// Stores the metrics and uses them to fill in fields that the member has not reported.
    pub fn add_metrics(&mut self, metrics: Metrics) {
        let value = |name| metrics.value(name).filter(|value| *value > 0.0);
        if matches!(self.role, Role::Unknown | Role::Down) {
            self.role = Role::from_metrics(&metrics);
        }
        let whole = |name| value(name).map(|value| value as u64);
        self.db_size = self.db_size.or(whole(metric_names::ETCD_MVCC_DB_TOTAL_SIZE_IN_BYTES));
        self.db_size_in_use =
            self.db_size_in_use.or(whole(metric_names::ETCD_MVCC_DB_TOTAL_SIZE_IN_USE_IN_BYTES));
        self.quota = self.quota.or(whole(metric_names::ETCD_SERVER_QUOTA_BACKEND_BYTES));
        self.commit_index =
            self.commit_index.or(whole(metric_names::ETCD_SERVER_PROPOSALS_COMMITTED_TOTAL));
        self.applied_index =
            self.applied_index.or(whole(metric_names::ETCD_SERVER_PROPOSALS_APPLIED_TOTAL));
        let reason = metrics.info(metric_names::UNAVAILABLE, "reason");
        self.unavailable = reason.and_then(Unavailable::from_name);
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
    fn metrics_replace_a_status_that_was_rejected() {
        let mut member = MemberState { role: Role::Unknown, ..MemberState::default() };
        member.add_metrics(Metrics::parse(
            "etcd_server_has_leader 1\netcd_server_is_leader 1\netcd_mvcc_db_total_size_in_bytes 20480\n\
             etcd_server_quota_backend_bytes 40960\netcd_server_proposals_applied_total 7\n",
        ));
        assert_eq!((member.role, member.quota_used()), (Role::Leader, Some(0.5)));
        assert_eq!((member.applied_index, member.commit_index), (Some(7), None));
    }
}
