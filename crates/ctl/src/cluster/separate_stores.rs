//! Finds out whether endpoints with the same member ID reach the same server.
//!
//! IDs are derived from the configuration, so all stores that were started with the defaults have
//! the same ones. The endpoints are therefore compared by properties such as the start time. One
//! difference proves nothing, because a member can restart or apply a write between two responses.
//! But if both endpoints repeat their values in a second round, the two values held at the same
//! time, which takes two servers. Nothing is written, and etcd can be compared too.

use std::{collections::BTreeMap, time::Duration};

use callboard_client::rpc::{
    api::etcdserverpb::{MemberListRequest, StatusRequest},
    client::Client,
};
use callboard_common::{cluster::SeparateStore, metric_names};
use futures_util::future::join_all;

use super::{MetricsClient, reports::EndpointReport};

/// The values that an endpoint reports, by the name of the property and the member ID. Each ID comes
/// from the same response as its value, because a load balancer may choose a member per request.
#[derive(Debug)]
struct ServerProperties(BTreeMap<(&'static str, u64), String>);

impl ServerProperties {
    /// Reads several properties, because each can be unavailable or equal by chance.
    async fn read(
        client: &Client,
        metrics: &MetricsClient,
        EndpointReport { endpoint, address, .. }: &EndpointReport,
        limit: Duration,
    ) -> ServerProperties {
        let parse_id = |id: &str| u64::from_str_radix(id, 16).ok();
        let v2_start = async {
            let response = metrics.get_as_user(address, "/v2/stats/self", limit).await.ok()?;
            let stats: serde_json::Value = serde_json::from_slice(response.body()).ok()?;
            let id = parse_id(stats["id"].as_str()?)?;
            Some((("v2 start time", id), stats["startTime"].as_str()?.to_owned()))
        };
        let process_start = async {
            let page = metrics.metrics(address, limit).await.ok()?;
            let id = parse_id(page.info(metric_names::ETCD_SERVER_ID, "server_id")?)?;
            Some((
                ("start time", id),
                page.value(metric_names::PROCESS_START_TIME_SECONDS)?.to_string(),
            ))
        };
        let revision = async {
            let status = client.call_endpoint(endpoint, StatusRequest {}, limit).await.ok()?;
            status.header.map(|it| (("revision", it.member_id), it.revision.to_string()))
        };
        let listing = async {
            let request = MemberListRequest { linearizable: false };
            let list = client.call_endpoint(endpoint, request, limit).await.ok()?;
            let id = list.header?.member_id;
            let member = list.members.iter().find(|member| member.id == id)?;
            Some((("name and URLs", id), format!("{} {:?}", member.name, member.client_ur_ls)))
        };
        let properties: [_; 4] = tokio::join!(v2_start, process_start, revision, listing).into();
        ServerProperties(properties.into_iter().flatten().collect())
    }

    /// Keeps only the values that a later round has repeated.
    fn confirm(&mut self, later: &ServerProperties) {
        self.0.retain(|key, value| later.0.get(key) == Some(value));
    }

    /// Whether the two have different values for a property of the same member.
    fn contradicts(&self, other: &ServerProperties) -> bool {
        self.0.iter().any(|(key, value)| other.0.get(key).is_some_and(|theirs| theirs != value))
    }

    /// Whether the two describe the same member, and agree.
    fn agrees_with(&self, other: &ServerProperties) -> bool {
        self.0.keys().any(|key| other.0.contains_key(key)) && !self.contradicts(other)
    }
}

/// Returns the separate stores among the user's endpoints, and marks the reports that contradict
/// `list_source`, the endpoint that has supplied the member list. `limit` applies to each round.
///
/// Advertised URLs are not compared: `localhost` may lead to an unrelated store on this host.
pub(super) async fn find(
    client: &Client,
    metrics: &MetricsClient,
    reports: &mut [EndpointReport],
    list_source: Option<&str>,
    limit: Duration,
) -> Vec<SeparateStore> {
    let mut ambiguous = ambiguous_reports(reports, client.endpoints());
    let round =
        || join_all(ambiguous.iter().map(|it| ServerProperties::read(client, metrics, it, limit)));
    let mut all = round().await;
    if !all.iter().any(|one| all.iter().any(|other| one.contradicts(other))) {
        return Vec::new();
    }
    for (first, second) in all.iter_mut().zip(round().await) {
        first.confirm(&second);
    }
    let source = ambiguous.iter().position(|it| Some(it.endpoint.as_str()) == list_source);
    let (mut stores, mut listed) = (Vec::new(), Vec::new());
    for (report, own) in ambiguous.iter_mut().zip(&all) {
        report.is_separate_store = source.is_some_and(|source| own.contradicts(&all[source]));
        let is_listed = listed.iter().any(|&other| own.agrees_with(other));
        if !is_listed && all.iter().any(|other| own.contradicts(other)) {
            listed.push(own);
            stores.push(summarize(report));
        }
    }
    stores
}

/// Returns the reports of the `endpoints` that respond and may share their member ID with another.
fn ambiguous_reports<'a>(
    reports: &'a mut [EndpointReport],
    endpoints: &[String],
) -> Vec<&'a mut EndpointReport> {
    let mut reports: Vec<_> = reports.iter_mut().collect();
    reports.retain(|it| endpoints.contains(&it.endpoint) && it.error().is_none());
    let ids: Vec<Option<u64>> = reports.iter().map(|report| report.ids().1).collect();
    reports.retain(|report| {
        let own = report.ids().1;
        ids.iter().filter(|id| id.zip(own).is_none_or(|(id, own)| id == own)).count() > 1
    });
    reports.sort_by(|a, b| a.endpoint.cmp(&b.endpoint));
    reports
}

fn summarize(report: &EndpointReport) -> SeparateStore {
    let header = report.status.as_ref().ok().and_then(|status| status.header);
    let metrics = report.metrics.as_ref().ok();
    let keys =
        metrics.and_then(|metrics| metrics.value(metric_names::ETCD_DEBUGGING_MVCC_KEYS_TOTAL));
    SeparateStore {
        endpoint: report.endpoint.clone(),
        revision: header.map(|header| header.revision),
        keys: keys.map(|keys| keys as usize),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repeated_difference_of_one_member_is_evidence() {
        let confirmed = |rounds: [(u64, &str); 2]| {
            let [mut first, second] = rounds
                .map(|(id, time)| ServerProperties([(("start", id), time.to_owned())].into()));
            first.confirm(&second);
            first
        };
        for (case, rounds, is_separate) in [
            ("two servers", [(1, "early"), (1, "early")], true),
            ("one server", [(1, "late"), (1, "late")], false),
            ("a restart", [(1, "early"), (1, "late")], false),
            ("a load balancer", [(2, "early"), (2, "early")], false),
        ] {
            let other = confirmed([(1, "late"); 2]);
            assert_eq!(confirmed(rounds).contradicts(&other), is_separate, "{case}");
        }
    }
}
