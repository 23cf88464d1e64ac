//! Combines the reports of all endpoints into the state of the cluster, and determines which
//! endpoint belongs to which member.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;
use callboard_client::rpc::{
    RpcError,
    api::etcdserverpb::{MemberListResponse, StatusResponse},
    server_error::ServerErrorKind,
};
use callboard_common::{
    cluster::{
        Alarm, ClockOffset, ClusterState, EndpointState, MemberState, Metrics, ProbeError, Role,
        certificates,
    },
    endpoint_failure::{EndpointFailure, EndpointFailureKind},
    metric_names,
    tls::PeerAddress,
};

use super::metrics_client::request_error;

/// The responses of one endpoint.
pub(super) struct EndpointReport {
    pub endpoint: String,
    pub address: PeerAddress,
    pub ip: Option<IpAddr>,
    pub status: Result<StatusResponse, RpcError>,
    /// The latency of a quorum read.
    pub read: Option<Result<Duration, ProbeError>>,
    pub leases: Option<usize>,
    pub is_auth_enabled: Option<bool>,
    /// The product name and version, and the clock offset.
    pub version: Option<(String, Option<ClockOffset>)>,
    /// The metrics page, or the reason it is unavailable.
    pub metrics_page: Result<Bytes, ProbeError>,
    /// When the page was read.
    pub metrics_time: Option<Instant>,
    /// The metrics from that page.
    pub metrics: Result<Metrics, ProbeError>,
    /// The certificate chain that the server presented.
    pub certificates: Vec<Vec<u8>>,
    /// Whether the server has the ID of the one that supplied the member list, but is another one.
    pub is_separate_store: bool,
}

impl EndpointReport {
    pub fn new(
        endpoint: String,
        address: PeerAddress,
        status: Result<StatusResponse, RpcError>,
    ) -> EndpointReport {
        EndpointReport {
            endpoint,
            address,
            ip: None,
            status,
            read: None,
            leases: None,
            is_auth_enabled: None,
            version: None,
            metrics_page: Ok(Bytes::new()),
            metrics_time: None,
            metrics: Err(ProbeError::NoMetricsOnClientPort),
            certificates: Vec::new(),
            is_separate_store: false,
        }
    }

    /// Returns the cluster ID and member ID, if the endpoint reported them.
    pub fn ids(&self) -> (Option<u64>, Option<u64>) {
        if let Ok(status) = &self.status {
            let header = status.header.unwrap_or_default();
            return (Some(header.cluster_id), Some(header.member_id));
        }
        let metrics = self.metrics.as_ref().ok();
        let id =
            metrics.and_then(|metrics| metrics.info(metric_names::ETCD_SERVER_ID, "server_id"));
        (None, id.and_then(|id| u64::from_str_radix(id, 16).ok()))
    }

    /// Returns the reason no server responded.
    pub fn error(&self) -> Option<EndpointFailure> {
        match &self.status {
            Err(RpcError::Rejected { .. }) | Ok(_) => None,
            Err(error) if self.metrics.is_err() && self.version.is_none() => {
                Some(cause(error).into())
            }
            // Authentication is impossible without a leader.
            Err(_) => None,
        }
    }
}

/// Returns the cause of a failed request, for display in a table.
pub(super) fn cause(error: &RpcError) -> ProbeError {
    match error {
        RpcError::Timeout { .. } => ProbeError::Deadline,
        RpcError::Unreachable { attempts } if let Some((_, failure)) = attempts.last() => {
            request_error(failure.clone())
        }
        error => request_error(EndpointFailure::other(error)),
    }
}

/// Builds the cluster state. Without a member list, it consists of the servers that responded.
pub(super) fn combine(
    list: Option<&MemberListResponse>,
    reports: &[EndpointReport],
    address_of: impl Fn(&str) -> Option<PeerAddress>,
) -> ClusterState {
    let mut state = ClusterState::default();
    let listed_id = list.and_then(|list| list.header).map(|header| header.cluster_id);
    state.id = listed_id.or(reports.iter().find_map(|report| report.ids().0)).unwrap_or_default();
    for member in list.iter().flat_map(|list| &list.members) {
        state.members.push(MemberState {
            id: member.id,
            name: member.name.clone(),
            is_learner: member.is_learner,
            peer_urls: member.peer_ur_ls.clone(),
            endpoints: member.client_ur_ls.iter().map(|url| EndpointState::new(url)).collect(),
            role: if member.name.is_empty() { Role::NotStarted } else { Role::Down },
            ..MemberState::default()
        });
    }
    for report in reports {
        let (cluster, id) = report.ids();
        let is_other_cluster =
            report.is_separate_store || cluster.is_some_and(|cluster| cluster != state.id);
        let mut member = state.members.iter().position(|member| Some(member.id) == id);
        // A member without data has no member list, and would look like a cluster of one.
        let is_empty = list.is_none()
            && report.status.as_ref().is_ok_and(|it| it.leader == 0 && it.raft_index == 0);
        if is_other_cluster || is_empty {
            member = None;
        } else if member.is_none() && list.is_none() && report.error().is_none() {
            member = Some(state.members.len());
            state
                .members
                .push(MemberState { id: id.unwrap_or_default(), ..MemberState::default() });
        }
        let error = report.error().or_else(|| {
            let (kind, message) = if report.is_separate_store {
                (
                    EndpointFailureKind::SeparateStore,
                    "it is a separate store with the same member ID",
                )
            } else if is_other_cluster {
                (EndpointFailureKind::OtherCluster, "it belongs to a different cluster")
            } else if is_empty {
                (EndpointFailureKind::NoData, "it has not received any data")
            } else if id.is_some() && member.is_none() {
                (EndpointFailureKind::NotAMember, "it is not a member of the cluster")
            } else {
                return None;
            };
            Some(kind.with_message(message))
        });
        // Several members may list the endpoint, although it reaches only one of them.
        let mut is_listed = false;
        for (index, other) in state.members.iter_mut().enumerate() {
            let mut endpoints = other.endpoints.iter_mut();
            let same = |endpoint: &&mut EndpointState| {
                address_of(&endpoint.url).as_ref() == Some(&report.address)
            };
            let Some(endpoint) = endpoints.find(same) else { continue };
            endpoint.error = match member {
                Some(member) if member != index => {
                    Some(EndpointFailure::other("a different member responds at this address"))
                }
                _ => error.clone(),
            };
            is_listed = true;
            if error.is_none() && id.is_none() {
                member = Some(index); // responds, but reveals nothing to this user
            }
        }
        let endpoint = EndpointState { url: report.endpoint.clone(), error };
        match member.map(|member| &mut state.members[member]) {
            Some(member) => {
                let is_known = |url: &str| address_of(url).as_ref() == Some(&report.address);
                if !member.endpoints.iter().any(|endpoint| is_known(&endpoint.url)) {
                    member.endpoints.push(endpoint);
                }
                if !member.is_up() {
                    add_report(member, report);
                    let shown = certificates::of_connection(member, &report.certificates);
                    state.certificates.extend(shown);
                    state.certificates.extend(certificates::of_metrics(member));
                }
            }
            None if !is_listed => state.other_endpoints.push(endpoint),
            None => {}
        }
        if report.status.as_ref().is_err_and(|error| error.is(ServerErrorKind::NoUser)) {
            state.is_auth_enabled = Some(true);
        }
        if let Ok(status) = report.status.as_ref()
            && !is_other_cluster
        {
            state.revision = state.revision.max(status.header.unwrap_or_default().revision);
            for alarm in status.errors.iter().filter_map(|error| parse_alarm(error)) {
                if !state.alarms.contains(&alarm) {
                    state.alarms.push(alarm);
                }
            }
            state.leases = state.leases.or(report.leases);
            state.is_auth_enabled = state.is_auth_enabled.or(report.is_auth_enabled);
        }
    }
    state.members.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    state
}

fn add_report(member: &mut MemberState, report: &EndpointReport) {
    member.role = Role::Unknown;
    if let Ok(status) = &report.status {
        add_status(member, status);
    }
    if let Err(RpcError::Rejected { message, .. }) = &report.status {
        member.status_error = Some(message.clone());
    }
    match &report.metrics {
        Ok(metrics) => member.add_metrics(metrics.clone()),
        Err(error) => member.metrics_error = Some(error.to_string()),
    }
    member.is_learner = match member.role {
        Role::Learner => true,
        Role::Leader | Role::Follower => false,
        _ => member.is_learner,
    };
    member.metrics_time = report.metrics_time;
    member.ip = report.ip;
    member.read.clone_from(&report.read);
    member.version = match (&report.version, &report.status) {
        (Some((version, _)), _) => Some(version.clone()),
        (None, Ok(status)) => Some(status.version.clone()),
        (None, Err(_)) => None,
    };
    member.clock = report.version.as_ref().and_then(|(_, clock)| *clock);
}

/// Records the status that the member reports about itself.
fn add_status(member: &mut MemberState, status: &StatusResponse) {
    let id = status.header.unwrap_or_default().member_id;
    member.role = match status {
        StatusResponse { leader: 0, .. } => Role::NoLeader,
        StatusResponse { leader, .. } if *leader == id => Role::Leader,
        StatusResponse { is_learner: true, .. } => Role::Learner,
        _ => Role::Follower,
    };
    member.leader = Some(status.leader).filter(|leader| *leader != 0);
    member.db_size = u64::try_from(status.db_size).ok();
    member.db_size_in_use = u64::try_from(status.db_size_in_use).ok().filter(|size| *size > 0);
    member.quota = u64::try_from(status.db_size_quota).ok().filter(|quota| *quota > 0);
    member.commit_index = Some(status.raft_index);
    member.applied_index = Some(status.raft_applied_index);
}

/// Parses an alarm in etcd's text format, as it appears in a member's status.
fn parse_alarm(error: &str) -> Option<Alarm> {
    let rest = error.trim().strip_prefix("memberID:")?;
    let (member, kind) = rest.split_once(" alarm:")?;
    Some(Alarm { member: member.parse().ok()?, kind: kind.trim().to_owned() })
}

#[cfg(test)]
mod tests {
    use callboard_client::rpc::api::etcdserverpb::{Member, ResponseHeader};

    use super::*;

    fn address(url: &str) -> Option<PeerAddress> {
        PeerAddress::parse(&format!("http://{}", url.trim_start_matches("http://")))
    }

    fn member(id: u64, name: &str, urls: &[&str]) -> Member {
        let client_ur_ls = urls.iter().map(ToString::to_string).collect();
        Member { id, name: name.to_owned(), client_ur_ls, ..Member::default() }
    }

    fn report(endpoint: &str, cluster_id: u64, member_id: u64) -> EndpointReport {
        let header = ResponseHeader { cluster_id, member_id, ..ResponseHeader::default() };
        let status =
            StatusResponse { header: Some(header), leader: 1, ..StatusResponse::default() };
        EndpointReport::new(endpoint.to_owned(), address(endpoint).unwrap(), Ok(status))
    }

    fn unreachable_report(endpoint: &str) -> EndpointReport {
        let refused =
            EndpointFailureKind::Refused.with_message("Connection refused (os error 111)");
        let error = RpcError::unreachable(endpoint, refused);
        EndpointReport::new(endpoint.to_owned(), address(endpoint).unwrap(), Err(error))
    }

    /// Returns a line for each member, and one for the other endpoints.
    fn described(state: &ClusterState) -> Vec<String> {
        let endpoints = |endpoints: &[EndpointState]| -> String {
            let texts = endpoints.iter().map(|EndpointState { url, error }| match error {
                Some(error) => format!(" {url}: {error}"),
                None => format!(" {url}"),
            });
            texts.collect()
        };
        let members = state.members.iter().map(|member| {
            format!("{} {}{}", member.label(), member.role.name(), endpoints(&member.endpoints))
        });
        members.chain([format!("others{}", endpoints(&state.other_endpoints))]).collect()
    }

    #[test]
    fn alarms_are_read_from_the_status() {
        let alarm = Alarm { member: 12_280_890_972_713_573_414, kind: "NOSPACE".to_owned() };
        assert_eq!(parse_alarm("memberID:12280890972713573414 alarm:NOSPACE "), Some(alarm));
        assert_eq!(parse_alarm("etcdserver: no leader"), None);
    }

    #[test]
    fn endpoints_are_assigned_to_members() {
        let list = MemberListResponse {
            header: Some(ResponseHeader { cluster_id: 7, ..ResponseHeader::default() }),
            members: vec![
                member(2, "n2", &["http://localhost:1"]),
                member(1, "n1", &["http://localhost:1"]),
                member(3, "n3", &["http://c:1"]),
                member(4, "", &[]),
            ],
        };
        let reports = [
            report("a:1", 7, 1),
            report("http://localhost:1", 7, 2),
            unreachable_report("http://c:1"),
            report("d:1", 8, 1),
            report("e:1", 7, 9),
            unreachable_report("f:1"),
        ];
        assert_eq!(
            described(&combine(Some(&list), &reports, address)),
            [
                "4 not started",
                "n1 leader http://localhost:1: a different member responds at this address a:1",
                "n2 follower http://localhost:1",
                "n3 down http://c:1: Connection refused",
                "others d:1: it belongs to a different cluster e:1: it is not a member of the cluster \
                 f:1: Connection refused",
            ]
        );
    }

    #[test]
    fn without_a_list_the_members_are_those_that_answer() {
        let reports = [unreachable_report("b:1"), report("a:1", 7, 1), report("a:2", 7, 1)];
        assert_eq!(
            described(&combine(None, &reports, address)),
            ["1 leader a:1 a:2", "others b:1: Connection refused"]
        );
    }

    #[test]
    fn a_member_answers_though_it_rejects_the_user() {
        let list = MemberListResponse { header: None, members: vec![member(1, "n1", &["a:1"])] };
        let rejected = |metrics: Result<Metrics, ProbeError>| {
            let error = RpcError::Rejected {
                endpoint: "a:1".to_owned(),
                code: tonic::Code::InvalidArgument,
                message: "etcdserver: user name is empty".to_owned(),
                denial: None,
            };
            EndpointReport {
                metrics,
                ..EndpointReport::new("a:1".to_owned(), address("a:1").unwrap(), Err(error))
            }
        };
        let metrics = "etcd_server_id{server_id=\"1\"} 1\netcd_server_has_leader 1\n";
        for (metrics, role) in [
            (Err(ProbeError::NoMetricsOnClientPort), "unknown"),
            (Ok(Metrics::parse(metrics)), "follower"),
        ] {
            let state = combine(Some(&list), &[rejected(metrics)], address);
            assert_eq!(described(&state), [format!("n1 {role} a:1"), "others".to_owned()]);
        }
    }
}
