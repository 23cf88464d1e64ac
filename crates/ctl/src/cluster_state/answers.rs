//! Combines the answers of endpoints to the state of the cluster: finds out which endpoint leads to which member.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;
use callboard_common::tls::PeerAddress;

use super::{
    ClockOffset, ClusterState, EndpointState, MemberState, Role, certificates,
    metrics_client::without_number, parse_alarm,
};
use crate::{
    api::etcdserverpb::{MemberListResponse, StatusResponse},
    error::RpcError,
    metrics::Metrics,
    refusal::Refusal,
};

/// What one endpoint answered.
pub(super) struct Answer {
    pub endpoint: String,
    pub address: PeerAddress,
    pub ip: Option<IpAddr>,
    pub status: Result<StatusResponse, RpcError>,
    /// How long a read took that a majority of the members confirmed.
    pub read: Option<Result<Duration, String>>,
    pub leases: Option<usize>,
    pub is_auth_enabled: Option<bool>,
    /// The program with its version, and its clock.
    pub version: Option<(String, Option<ClockOffset>)>,
    /// The page with the metrics, or why there is none.
    pub metrics_page: Result<Bytes, String>,
    /// When the page was read.
    pub metrics_time: Option<Instant>,
    /// The metrics from that page.
    pub metrics: Result<Metrics, String>,
    /// The certificate that the server showed, with its chain.
    pub certificates: Vec<Vec<u8>>,
}

impl Answer {
    pub fn new(
        endpoint: String,
        address: PeerAddress,
        status: Result<StatusResponse, RpcError>,
    ) -> Answer {
        Answer {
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
            metrics: Err(String::new()),
            certificates: Vec::new(),
        }
    }

    /// Returns the ids of the cluster and the member, as far as the endpoint told them.
    fn ids(&self) -> (Option<u64>, Option<u64>) {
        if let Ok(status) = &self.status {
            let header = status.header.unwrap_or_default();
            return (Some(header.cluster_id), Some(header.member_id));
        }
        let metrics = self.metrics.as_ref().ok();
        let id = metrics.and_then(|metrics| metrics.info("etcd_server_id", "server_id"));
        (None, id.and_then(|id| u64::from_str_radix(id, 16).ok()))
    }

    /// Returns why no server answered.
    fn error(&self) -> Option<String> {
        match &self.status {
            Err(RpcError::Refused { .. }) | Ok(_) => None,
            Err(error) if self.metrics.is_err() && self.version.is_none() => Some(cause(error)),
            // Without a leader nobody can log in.
            Err(_) => None,
        }
    }
}

/// Returns why there is no response, for a table.
pub(super) fn cause(error: &RpcError) -> String {
    match error {
        RpcError::Timeout { .. } => "no response in time".to_owned(),
        error => without_number(&error.to_string()).to_owned(),
    }
}

/// Returns the state of the cluster. Without a list of the members, these are the servers that answered.
pub(super) fn combine(
    list: Option<&MemberListResponse>,
    answers: &[Answer],
    address_of: impl Fn(&str) -> Option<PeerAddress>,
) -> ClusterState {
    let mut state = ClusterState::default();
    let listed_id = list.and_then(|list| list.header).map(|header| header.cluster_id);
    state.id = listed_id.or(answers.iter().find_map(|answer| answer.ids().0)).unwrap_or_default();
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
    for answer in answers {
        let (cluster, id) = answer.ids();
        let is_other_cluster = cluster.is_some_and(|cluster| cluster != state.id);
        let mut member = state.members.iter().position(|member| Some(member.id) == id);
        if is_other_cluster {
            member = None;
        } else if member.is_none() && list.is_none() && answer.error().is_none() {
            member = Some(state.members.len());
            state
                .members
                .push(MemberState { id: id.unwrap_or_default(), ..MemberState::default() });
        }
        let error = match (answer.error(), id) {
            (Some(error), _) => Some(error),
            (None, _) if is_other_cluster => Some("this is another cluster".to_owned()),
            (None, Some(_)) if member.is_none() => {
                Some("this is no member of the cluster".to_owned())
            }
            (None, _) => None,
        };
        // The endpoint can be in the lists of several members, though it leads only to one.
        let mut is_listed = false;
        for (index, other) in state.members.iter_mut().enumerate() {
            let mut endpoints = other.endpoints.iter_mut();
            let same = |endpoint: &&mut EndpointState| {
                address_of(&endpoint.url).as_ref() == Some(&answer.address)
            };
            let Some(endpoint) = endpoints.find(same) else { continue };
            endpoint.error = match member {
                Some(member) if member != index => Some("another member answers here".to_owned()),
                _ => error.clone(),
            };
            is_listed = true;
            if error.is_none() && id.is_none() {
                member = Some(index); // it tells this user nothing, but it answers
            }
        }
        let endpoint = EndpointState { url: answer.endpoint.clone(), error };
        match member.map(|member| &mut state.members[member]) {
            Some(member) => {
                let is_known = |url: &str| address_of(url).as_ref() == Some(&answer.address);
                if !member.endpoints.iter().any(|endpoint| is_known(&endpoint.url)) {
                    member.endpoints.push(endpoint);
                }
                if !member.is_up() {
                    add_answer(member, answer);
                    let shown = certificates::of_connection(member, &answer.certificates);
                    state.certificates.extend(shown);
                    state.certificates.extend(certificates::of_metrics(member));
                }
            }
            None if !is_listed => state.other_endpoints.push(endpoint),
            None => {}
        }
        if answer.status.as_ref().is_err_and(|error| error.is(Refusal::NoUser)) {
            state.is_auth_enabled = Some(true);
        }
        if let Ok(status) = answer.status.as_ref()
            && !is_other_cluster
        {
            state.revision = state.revision.max(status.header.unwrap_or_default().revision);
            for alarm in status.errors.iter().filter_map(|error| parse_alarm(error)) {
                if !state.alarms.contains(&alarm) {
                    state.alarms.push(alarm);
                }
            }
            state.leases = state.leases.or(answer.leases);
            state.is_auth_enabled = state.is_auth_enabled.or(answer.is_auth_enabled);
        }
    }
    state.members.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    state
}

fn add_answer(member: &mut MemberState, answer: &Answer) {
    member.role = Role::Unknown;
    if let Ok(status) = &answer.status {
        member.add_status(status);
    }
    if let Err(RpcError::Refused { message, .. }) = &answer.status {
        member.refusal = Some(message.clone());
    }
    match &answer.metrics {
        Ok(metrics) => member.add_metrics(metrics.clone()),
        Err(error) => member.metrics_error = Some(error.clone()),
    }
    member.is_learner |= member.role == Role::Learner;
    member.metrics_time = answer.metrics_time;
    member.ip = answer.ip;
    member.read.clone_from(&answer.read);
    member.version = match (&answer.version, &answer.status) {
        (Some((version, _)), _) => Some(version.clone()),
        (None, Ok(status)) => Some(status.version.clone()),
        (None, Err(_)) => None,
    };
    member.clock = answer.version.as_ref().and_then(|(_, clock)| *clock);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::etcdserverpb::{Member, ResponseHeader};

    fn address(url: &str) -> Option<PeerAddress> {
        PeerAddress::parse(&format!("http://{}", url.trim_start_matches("http://")))
    }

    fn member(id: u64, name: &str, urls: &[&str]) -> Member {
        let client_ur_ls = urls.iter().map(ToString::to_string).collect();
        Member { id, name: name.to_owned(), client_ur_ls, ..Member::default() }
    }

    fn answer(endpoint: &str, cluster_id: u64, member_id: u64) -> Answer {
        let header = ResponseHeader { cluster_id, member_id, ..ResponseHeader::default() };
        let status =
            StatusResponse { header: Some(header), leader: 1, ..StatusResponse::default() };
        Answer::new(endpoint.to_owned(), address(endpoint).unwrap(), Ok(status))
    }

    fn no_answer(endpoint: &str) -> Answer {
        let attempts = vec![(endpoint.to_owned(), "Connection refused (os error 111)".to_owned())];
        let error = RpcError::Unreachable { attempts };
        Answer::new(endpoint.to_owned(), address(endpoint).unwrap(), Err(error))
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
        let answers = [
            answer("a:1", 7, 1),
            answer("http://localhost:1", 7, 2),
            no_answer("http://c:1"),
            answer("d:1", 8, 1),
            answer("e:1", 7, 9),
            no_answer("f:1"),
        ];
        assert_eq!(
            described(&combine(Some(&list), &answers, address)),
            [
                "4 not started",
                "n1 leader http://localhost:1: another member answers here a:1",
                "n2 follower http://localhost:1",
                "n3 down http://c:1: Connection refused",
                "others d:1: this is another cluster e:1: this is no member of the cluster \
                 f:1: Connection refused",
            ]
        );
    }

    #[test]
    fn without_a_list_the_members_are_those_that_answer() {
        let answers = [no_answer("b:1"), answer("a:1", 7, 1), answer("a:2", 7, 1)];
        assert_eq!(
            described(&combine(None, &answers, address)),
            ["1 leader a:1 a:2", "others b:1: Connection refused"]
        );
    }

    #[test]
    fn a_member_answers_though_it_refuses_the_user() {
        let list = MemberListResponse { header: None, members: vec![member(1, "n1", &["a:1"])] };
        let refused = |metrics: Result<Metrics, String>| {
            let error = RpcError::Refused {
                endpoint: "a:1".to_owned(),
                code: tonic::Code::InvalidArgument,
                message: "etcdserver: user name is empty".to_owned(),
            };
            Answer { metrics, ..Answer::new("a:1".to_owned(), address("a:1").unwrap(), Err(error)) }
        };
        let metrics = "etcd_server_id{server_id=\"1\"} 1\netcd_server_has_leader 1\n";
        for (metrics, role) in
            [(Err(String::new()), "unknown"), (Ok(Metrics::parse(metrics)), "follower")]
        {
            let state = combine(Some(&list), &[refused(metrics)], address);
            assert_eq!(described(&state), [format!("n1 {role} a:1"), "others".to_owned()]);
        }
    }
}
