//! Queries all members concurrently, so that an unresponsive member does not delay the others.

use std::{
    future::Future,
    mem,
    pin::Pin,
    time::{Duration, Instant},
};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    progress::Progress,
    rpc::{
        RpcError, advice,
        api::{
            Rpc,
            etcdserverpb::{
                AuthStatusRequest, LeaseLeasesRequest, MemberListRequest, MemberListResponse,
                RangeRequest, StatusRequest,
            },
        },
        client::Client,
    },
};
use callboard_common::{
    cluster::{ClusterState, MemberState, ProbeError, Role, certificates},
    endpoint_failure::EndpointFailureKind,
    metric_names::PROXY_ENDPOINTS,
    replica::is_replica,
    tls::PeerAddress,
};
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use tonic::Code;

use super::{
    MetricsClient, metrics_client,
    reports::{EndpointReport, cause, combine},
    separate_stores,
};

/// The default timeout for a member's response.
const TIMEOUT: Duration = Duration::from_secs(2);

enum Event {
    Report(Box<EndpointReport>),
    /// An endpoint and its member list.
    Members(String, Option<MemberListResponse>),
}

type Events<'a> = FuturesUnordered<Pin<Box<dyn Future<Output = Event> + 'a>>>;

/// What to query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Everything.
    All,
    /// Skips leases, users and the search for separate stores, which are too expensive to repeat.
    Members,
}

/// Returns the cluster state. Fails only if the options are invalid or the password is wrong.
pub async fn probe_cluster(
    context: &Context,
    metrics: &MetricsClient,
    scope: Scope,
) -> Result<ClusterState, CommandError> {
    let client = context.client().await?;
    let _progress = Progress::waiting(context, "waiting for unresponsive members");
    let limit = context.global.command_timeout.unwrap_or(TIMEOUT);
    let probe = ClusterProbe {
        client,
        anonymous: Client::new(&context.global, client.endpoints().to_vec(), None)?,
        metrics,
        scope,
        limit,
    };
    let mut probed: Vec<PeerAddress> = Vec::new();
    let events: Events<'_> = FuturesUnordered::new();
    for endpoint in client.endpoints() {
        let address = metrics.address_of(endpoint).ok_or_else(|| {
            RpcError::InvalidConfig(format!("endpoint {endpoint:?} is not a URL or host:port"))
        })?;
        if !probed.contains(&address) {
            probed.push(address.clone());
            events.push(Box::pin(probe.probe_endpoint(endpoint.clone(), address.clone())));
            events.push(Box::pin(probe.list_members(endpoint.clone(), address)));
        }
    }
    let mut events = events;
    let (mut reports, mut list, mut list_source) = (Vec::new(), None, None);
    while let Some(event) = events.next().await {
        match event {
            Event::Report(report) => {
                if let Err(error @ RpcError::Login { .. }) = report.status {
                    return Err(error.into());
                }
                // On a long link, the first request for the list may have timed out.
                if list.is_none() && report.status.is_ok() {
                    events.push(Box::pin(
                        probe.list_members(report.endpoint.clone(), report.address.clone()),
                    ));
                }
                reports.push(*report);
            }
            Event::Members(endpoint, Some(response)) if list.is_none() => {
                for url in response.members.iter().flat_map(|member| &member.client_ur_ls) {
                    if let Some(address) = metrics.address_of(url)
                        && !probed.contains(&address)
                    {
                        probed.push(address.clone());
                        events.push(Box::pin(probe.probe_endpoint(url.clone(), address)));
                    }
                }
                (list, list_source) = (Some(response), Some(endpoint));
            }
            Event::Members(..) => {}
        }
    }
    for report in &mut reports {
        // Parsing is deferred until now because it takes time and would skew latency measurements.
        report.metrics = mem::replace(&mut report.metrics_page, Ok(Bytes::new()))
            .and_then(|page| metrics_client::parse(&page));
    }
    reject_proxies(client.endpoints(), &reports)?;
    let separate_stores = if scope == Scope::All {
        let source = list_source.as_deref();
        Box::pin(separate_stores::find(client, metrics, &mut reports, source, limit)).await
    } else {
        Vec::new()
    };
    let mut state = combine(list.as_ref(), &reports, |url| metrics.address_of(url));
    state.separate_stores = separate_stores;
    state.add_snapshot_transfers();
    if scope == Scope::All {
        explain_hidden_members(&mut state, metrics).await;
    }
    state.time = certificates::unix_now();
    state.has_client_certificate = context.global.cert.is_some();
    let (cert, cacert) = (context.global.cert.as_deref(), context.global.cacert.as_deref());
    // A member reports its own certificates, and they are renewed differently.
    if !context.global.has_member_certificate {
        state.certificates.extend(certificates::of_client(cert, cacert));
    }
    state.certificates = certificates::sorted(state.certificates);
    Ok(state)
}

/// Finds out why members that are connected to their peers do not respond to clients.
async fn explain_hidden_members(state: &mut ClusterState, metrics: &MetricsClient) {
    let has_hidden = state.members.iter().any(|member| state.is_hidden(member));
    let mut others = state.members.iter().filter(|member| member.is_up() && member.is_callboard());
    let Some(other) = others.next().filter(|_| has_hidden) else { return };
    // The member itself waits up to `TIMEOUT` for each of its peers.
    let reasons = metrics.unavailable_members(other.endpoint(), TIMEOUT + TIMEOUT / 2).await;
    for (id, reason) in reasons.unwrap_or_default() {
        let hidden = state.members.iter_mut().find(|it| it.id == id && it.role == Role::Down);
        if let Some(member) = hidden {
            member.unavailable = Some(reason);
        }
    }
}

/// Reads the members' metrics again after a second, so that checks can tell which counters are
/// growing.
pub async fn measure_changes(state: &mut ClusterState, metrics: &MetricsClient) {
    const INTERVAL: Duration = Duration::from_secs(1);
    tokio::time::sleep(INTERVAL).await;
    let mut later = read_metrics(state, metrics, INTERVAL).await;
    later.compare(state);
    for (member, later) in state.members.iter_mut().zip(later.members) {
        if later.changes.is_some() {
            (member.metrics, member.changes) = (later.metrics, later.changes);
        }
    }
}

/// Fetches the metrics of the members in `state` and derives their roles from them. Waits at most
/// `limit`.
pub async fn read_metrics(
    state: &ClusterState,
    metrics: &MetricsClient,
    limit: Duration,
) -> ClusterState {
    let readings = state.members.iter().map(|member| async move {
        match metrics.address_of(member.endpoint()) {
            Some(address) => metrics.metrics(&address, limit).await,
            None => Err(ProbeError::NoClientUrl),
        }
        .map(|metrics| (metrics, Instant::now()))
    });
    let readings = join_all(readings).await;
    let members = state.members.iter().zip(readings).map(|(member, reading)| {
        let MemberState { id, name, is_learner, endpoints, version, role, .. } = member;
        let (id, is_learner, name) = (*id, *is_learner, name.clone());
        let (endpoints, version) = (endpoints.clone(), version.clone());
        let mut new =
            MemberState { id, name, is_learner, endpoints, version, ..MemberState::default() };
        match reading {
            Ok((metrics, time)) => {
                new.metrics_time = Some(time);
                new.add_metrics(metrics);
            }
            Err(error) => {
                // A member that has never served metrics to this user may still be running.
                new.role = if member.metrics.is_empty() { *role } else { Role::Down };
                new.metrics_error = Some(error.to_string());
            }
        }
        new
    });
    ClusterState { members: members.collect(), ..ClusterState::default() }
}

/// Fails if one of the user's endpoints is a `callboard proxy`. It would pass for a member, because it
/// also serves metrics.
fn reject_proxies(endpoints: &[String], reports: &[EndpointReport]) -> Result<(), CommandError> {
    let is_proxy = |report: &&EndpointReport| {
        endpoints.contains(&report.endpoint)
            && report.metrics.as_ref().is_ok_and(|it| it.value(PROXY_ENDPOINTS).is_some())
    };
    let Some(EndpointReport { endpoint, .. }) = reports.iter().find(is_proxy) else {
        return Ok(());
    };
    Err(CommandError::failure(format!("{endpoint} is a `callboard proxy`, not a member"))
        .with_hint(advice(endpoint, EndpointFailureKind::NotHttp2)))
}

struct ClusterProbe<'a> {
    client: &'a Client,
    anonymous: Client,
    metrics: &'a MetricsClient,
    scope: Scope,
    /// The timeout of each request. A distant member needs longer than that for all of them.
    limit: Duration,
}

impl ClusterProbe<'_> {
    /// Requests the member list, avoiding the need for a leader or authentication where possible.
    async fn list_members(&self, endpoint: String, address: PeerAddress) -> Event {
        let request = MemberListRequest { linearizable: false };
        let response = self.anonymous.call_endpoint(&endpoint, request, self.limit).await;
        if !matches!(response, Err(RpcError::Rejected { .. })) {
            return Event::Members(endpoint, response.ok());
        }
        let members = self.metrics.members(&address, self.limit).await;
        let of_v2 = members.map(|members| MemberListResponse { header: None, members });
        // Only v3 shows the URLs of replicas, and whether one has become a voter.
        if of_v2.as_ref().is_some_and(|list| !list.members.iter().any(|member| member.is_learner)) {
            return Event::Members(endpoint, of_v2);
        }
        let response = self.call(&endpoint, request).await;
        Event::Members(endpoint, response.ok().or(of_v2))
    }

    async fn probe_endpoint(&self, endpoint: String, address: PeerAddress) -> Event {
        let (limit, started) = (self.limit, Instant::now());
        let http = async {
            // The second request reuses the connection of the first.
            let version = self.metrics.version(&address, limit).await;
            let latency = started.elapsed();
            let limit =
                if version.is_some() { limit + latency } else { limit.saturating_sub(latency) };
            let page = self.metrics.metrics_page(&address, limit).await;
            (version, latency, page.map(|page| (page, Instant::now())))
        };
        let (mut report, (version, latency, metrics_page), certificates, ip) = tokio::join!(
            self.probe_status(endpoint, address.clone()),
            http,
            self.metrics.certificates(&address, limit),
            MetricsClient::ip(&address, limit)
        );
        // On a long link, the handshakes and the login can use up the time of the first request.
        let is_distant = version.is_some() && latency > limit / 4;
        if is_distant && matches!(report.status, Err(RpcError::Timeout { .. })) {
            report = Box::pin(self.probe_status(report.endpoint, address)).await;
        }
        let certificates = certificates.unwrap_or_default();
        let metrics_time = metrics_page.as_ref().ok().map(|(_, time)| *time);
        let metrics_page = metrics_page.map(|(page, _)| page);
        Event::Report(Box::new(EndpointReport {
            ip,
            version,
            metrics_page,
            metrics_time,
            certificates,
            ..report
        }))
    }

    /// Requests a member's status, then the information that requires a leader.
    async fn probe_status(&self, endpoint: String, address: PeerAddress) -> EndpointReport {
        let status = self.call(&endpoint, StatusRequest {}).await;
        let can_read = status.as_ref().is_ok_and(|status| {
            let id = status.header.unwrap_or_default().member_id;
            status.leader != 0 && (!status.is_learner || is_replica(id, true))
        });
        let mut report = EndpointReport::new(endpoint, address, status);
        if !can_read {
            return report;
        }
        let endpoint = &report.endpoint;
        let read = async {
            let started = Instant::now();
            let key = Bytes::from_static(b"health");
            let request = RangeRequest { key, count_only: true, ..RangeRequest::default() };
            match self.call(endpoint, request).await {
                // A rejection still counts as a response.
                Err(RpcError::Rejected { code, .. }) if code != Code::Unavailable => {
                    Ok(started.elapsed())
                }
                Err(error) => Err(cause(&error)),
                Ok(_) => Ok(started.elapsed()),
            }
        };
        report.read = Some(read.await);
        if self.scope == Scope::Members || report.read == Some(Err(ProbeError::Deadline)) {
            return report;
        }
        let (leases, auth) = tokio::join!(
            self.call(endpoint, LeaseLeasesRequest {}),
            self.call(endpoint, AuthStatusRequest {})
        );
        report.leases = leases.ok().map(|response| response.leases.len());
        report.is_auth_enabled = auth.ok().map(|response| response.enabled);
        report
    }

    async fn call<R: Rpc>(&self, endpoint: &str, request: R) -> Result<R::Response, RpcError> {
        self.client.call_endpoint(endpoint, request, self.limit).await
    }
}
