//! The JSON form of the cluster state, as printed by `callboard status` and served at `/cluster`.

use std::time::Duration;

use serde::Serialize;

use super::{ClusterState, EndpointState, MemberState, SnapshotPhase};

/// The cluster state and its problems, which are strings or objects.
#[derive(Serialize)]
pub struct ClusterJson<'a, P> {
    healthy: bool,
    /// IDs are strings, because some programs round large numbers.
    cluster_id: String,
    revision: i64,
    leases: Option<usize>,
    authentication: Option<bool>,
    cluster_version: Option<&'a str>,
    members: Vec<MemberJson<'a>>,
    other_endpoints: Vec<EndpointJson<'a>>,
    alarms: Vec<AlarmJson<'a>>,
    certificates: Vec<CertificateJson<'a>>,
    /// Only if a member has a backup destination.
    #[serde(skip_serializing_if = "Option::is_none")]
    backup: Option<BackupJson>,
    not_known: Vec<String>,
    problems: Vec<P>,
}

#[derive(Serialize)]
struct MemberJson<'a> {
    id: String,
    name: &'a str,
    version: Option<&'a str>,
    role: &'static str,
    read_seconds: Option<f64>,
    behind: Option<u64>,
    size: Option<u64>,
    quota: Option<u64>,
    endpoints: Vec<EndpointJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    snapshot: Option<SnapshotJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unavailable: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replica: Option<ReplicaJson>,
}

#[derive(Serialize)]
struct ReplicaJson {
    lag_seconds: Option<f64>,
}

#[derive(Serialize)]
struct BackupJson {
    /// The age of the latest time up to which a member has had everything in the backup.
    age_seconds: Option<i64>,
    /// Whether there may be a later backup. The age is then an upper bound, or unknown.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    uncertain: bool,
}

#[derive(Serialize)]
struct SnapshotJson {
    phase: SnapshotPhase,
    size: u64,
    sent: u64,
}

#[derive(Serialize)]
struct EndpointJson<'a> {
    url: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

#[derive(Serialize)]
struct AlarmJson<'a> {
    member: String,
    alarm: &'a str,
}

#[derive(Serialize)]
struct CertificateJson<'a> {
    place: &'a str,
    expires: i64,
    warn_after: i64,
}

impl<'a, P: Serialize> ClusterJson<'a, P> {
    /// Describes a cluster. `is_healthy` means that no problem affects its health.
    pub fn new(state: &'a ClusterState, is_healthy: bool, problems: Vec<P>) -> ClusterJson<'a, P> {
        let alarms = state.alarms.iter();
        let certificates = state.certificates.iter();
        ClusterJson {
            healthy: is_healthy,
            cluster_id: format!("{:x}", state.id),
            revision: state.revision,
            leases: state.leases,
            authentication: state.is_auth_enabled,
            cluster_version: state.cluster_version(),
            members: state.members.iter().map(|member| describe(state, member)).collect(),
            other_endpoints: state.other_endpoints.iter().map(EndpointJson::new).collect(),
            alarms: alarms
                .map(|alarm| AlarmJson { member: state.name_of(alarm.member), alarm: &alarm.kind })
                .collect(),
            certificates: certificates
                .map(|certificate| CertificateJson {
                    place: &certificate.place,
                    expires: certificate.not_after,
                    warn_after: certificate.warn_after,
                })
                .collect(),
            backup: backup(state),
            not_known: state.missing(),
            problems,
        }
    }
}

fn backup(state: &ClusterState) -> Option<BackupJson> {
    let backup = state.backup()?;
    Some(BackupJson {
        age_seconds: backup.last_success.map(|time| (state.time - time).max(0)),
        uncertain: backup.is_uncertain,
    })
}

fn describe<'a>(state: &ClusterState, member: &'a MemberState) -> MemberJson<'a> {
    let read = member.read.as_ref().and_then(|read| read.as_ref().ok());
    MemberJson {
        id: format!("{:x}", member.id),
        name: &member.name,
        version: member.version.as_deref(),
        role: member.role.name(),
        read_seconds: read.map(Duration::as_secs_f64),
        behind: state.lag(member),
        size: member.db_size,
        quota: member.quota,
        endpoints: member.endpoints.iter().map(EndpointJson::new).collect(),
        unavailable: member.unavailable.map(super::Unavailable::name),
        replica: member
            .is_replica()
            .then(|| ReplicaJson { lag_seconds: state.replica_lag(member) }),
        snapshot: member.snapshot.map(|transfer| SnapshotJson {
            phase: transfer.phase(),
            size: transfer.size_bytes,
            sent: transfer.sent_bytes,
        }),
    }
}

impl EndpointJson<'_> {
    fn new(endpoint: &EndpointState) -> EndpointJson<'_> {
        let error = endpoint.error.as_ref().map(|error| error.message.as_str());
        EndpointJson { url: &endpoint.url, error }
    }
}
