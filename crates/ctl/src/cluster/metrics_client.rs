//! Fetches `/version` and `/metrics` from the members' client URLs.

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use callboard_client::{
    rpc::{
        RpcError,
        api::etcdserverpb::Member,
        client::Client,
        http_client::{basic, dialer},
        tls::is_secure_by_default,
    },
    settings::GlobalArgs,
};
use callboard_common::{
    cluster::{ClockOffset, Metrics, ProbeError, Unavailable},
    dial::{address_of, resolve},
    endpoint_failure::EndpointFailure,
    http1::HttpClient,
    replica::is_replica,
    services::SkippedKey,
    tls::{Destination, Dialer, PeerAddress},
};
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use serde::Deserialize;
use tokio::time::timeout;

/// A client for a member's non-gRPC routes. Connections are kept open.
pub struct MetricsClient {
    http: HttpClient,
    dialer: Arc<Dialer>,
    is_secure_by_default: bool,
    /// The authorization header for members whose metrics require authentication.
    authorization: Option<String>,
    agent: String,
}

/// The `/version` response. etcd members omit the `callboard` field.
#[derive(Deserialize)]
struct Version {
    etcdserver: String,
    callboard: Option<String>,
}

#[derive(Deserialize)]
struct V2Members {
    members: Vec<V2Member>,
}

#[derive(Deserialize)]
struct V2Member {
    id: String,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
}

impl MetricsClient {
    /// Creates a client from the command's options and the credentials of `client`.
    pub fn new(settings: &GlobalArgs, client: &Client) -> Result<MetricsClient, RpcError> {
        let dialer = dialer(settings)?;
        let authorization = client.credentials().map(basic);
        Ok(MetricsClient {
            http: HttpClient::new(Arc::clone(&dialer), settings.dial_timeout),
            dialer,
            is_secure_by_default: is_secure_by_default(settings),
            authorization,
            agent: settings.agent(),
        })
    }

    /// Returns an endpoint's address, or `None` if the endpoint is invalid.
    pub fn address_of(&self, endpoint: &str) -> Option<PeerAddress> {
        address_of(endpoint, self.is_secure_by_default)
    }

    /// Fetches all of a member's metrics. The error explains why they are unavailable.
    pub async fn metrics(
        &self,
        address: &PeerAddress,
        limit: Duration,
    ) -> Result<Metrics, ProbeError> {
        parse(&self.metrics_page(address, limit).await?)
    }

    /// Fetches a member's metrics page.
    pub(super) async fn metrics_page(
        &self,
        address: &PeerAddress,
        limit: Duration,
    ) -> Result<Bytes, ProbeError> {
        let mut response = self.get(address, "/metrics", None, limit).await?;
        let authorization = self.authorization.as_deref();
        if response.status() == StatusCode::UNAUTHORIZED && authorization.is_some() {
            response = self.get(address, "/metrics", authorization, limit).await?;
        }
        match response.status() {
            StatusCode::OK => Ok(response.into_body()),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(ProbeError::MetricsNeedUser),
            _ => Err(ProbeError::NoMetricsOnClientPort),
        }
    }

    /// Fetches the invalid keys under the services prefix that the user may read.
    pub async fn skipped_services(
        &self,
        endpoint: &str,
        limit: Duration,
    ) -> Option<Vec<SkippedKey>> {
        let (address, authorization) = (self.address_of(endpoint)?, self.authorization.as_deref());
        let response =
            self.get(&address, "/services?serializable", authorization, limit).await.ok()?;
        let mut body: serde_json::Value = serde_json::from_slice(response.body()).ok()?;
        serde_json::from_value(body.pointer_mut("/skipped/keys")?.take()).ok()
    }

    /// Asks a member why others do not serve. It reaches them through their peer ports, which respond
    /// while they are starting.
    pub async fn unavailable_members(
        &self,
        endpoint: &str,
        limit: Duration,
    ) -> Option<Vec<(u64, Unavailable)>> {
        let response =
            self.get_as_user(&self.address_of(endpoint)?, "/cluster", limit).await.ok()?;
        let body: serde_json::Value = serde_json::from_slice(response.body()).ok()?;
        let members = body["members"].as_array()?.iter().filter_map(|member| {
            let id = u64::from_str_radix(member["id"].as_str()?, 16).ok()?;
            Some((id, Unavailable::from_name(member["unavailable"].as_str()?)?))
        });
        Some(members.collect())
    }

    /// Fetches the member's product name, version and clock.
    pub(super) async fn version(
        &self,
        address: &PeerAddress,
        limit: Duration,
    ) -> Option<(String, Option<ClockOffset>)> {
        let sent = unix_time();
        let response = self.get(address, "/version", None, limit).await.ok()?;
        let clock = ClockOffset::from_response(response.headers(), sent, unix_time());
        let version: Version = serde_json::from_slice(response.body()).ok()?;
        let text = match version.callboard {
            Some(version) => format!("callboard {version}"),
            None => format!("etcd {}", version.etcdserver),
        };
        Some((text, clock))
    }

    /// Fetches the member list through the v2 API, which needs no authentication but does not
    /// identify learners. A member with a replica's ID is taken for one.
    pub(super) async fn members(
        &self,
        address: &PeerAddress,
        limit: Duration,
    ) -> Option<Vec<Member>> {
        let response = self.get(address, "/v2/members", None, limit).await.ok()?;
        let list: V2Members = serde_json::from_slice(response.body()).ok()?;
        let members = list.members.into_iter().map(|member| {
            let id = u64::from_str_radix(&member.id, 16).ok()?;
            let V2Member { name, peer_urls, client_urls, .. } = member;
            let (peer_ur_ls, client_ur_ls) = (peer_urls, client_urls);
            Some(Member { id, name, peer_ur_ls, client_ur_ls, is_learner: is_replica(id, true) })
        });
        members.collect()
    }

    /// Returns the first network address of a server. `None` for a Unix socket.
    pub(super) async fn ip(address: &PeerAddress, limit: Duration) -> Option<IpAddr> {
        let PeerAddress::Tcp(destination) = address else { return None };
        let resolution = timeout(limit, resolve(&destination.host)).await.ok()?.ok()?;
        Some(resolution.addresses[0].ip())
    }

    /// Returns the certificate chain that a server presents, leaf first, or `None` without TLS.
    pub(super) async fn certificates(
        &self,
        address: &PeerAddress,
        limit: Duration,
    ) -> Option<Vec<Vec<u8>>> {
        let (PeerAddress::Tcp(Destination { is_secure: true, .. })
        | PeerAddress::Unix { is_secure: true, .. }) = address
        else {
            return None;
        };
        let stream = timeout(limit, self.dialer.dial(address, limit)).await.ok()?.ok()?;
        Some(stream.peer_certificates()?.iter().map(|certificate| certificate.to_vec()).collect())
    }

    /// Requests a route with the user's credentials.
    pub(super) async fn get_as_user(
        &self,
        address: &PeerAddress,
        target: &str,
        limit: Duration,
    ) -> Result<Response<Bytes>, ProbeError> {
        self.get(address, target, self.authorization.as_deref(), limit).await
    }

    async fn get(
        &self,
        address: &PeerAddress,
        path: &str,
        authorization: Option<&str>,
        limit: Duration,
    ) -> Result<Response<Bytes>, ProbeError> {
        let mut request = Request::get(path).header(header::USER_AGENT, &self.agent);
        if let Some(authorization) = authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let request = request
            .body(Full::default())
            .map_err(|error| request_error(EndpointFailure::other(error)))?;
        let response = timeout(limit, self.http.send(address, request, None)).await;
        response.map_err(|_| ProbeError::Timeout(limit))?.map_err(request_error)
    }
}

/// Parses a member's metrics page.
pub(super) fn parse(page: &[u8]) -> Result<Metrics, ProbeError> {
    let metrics = Metrics::parse(&String::from_utf8_lossy(page));
    if metrics.is_empty() { Err(ProbeError::NoMetricsOnClientPort) } else { Ok(metrics) }
}

/// Converts the error of a request, dropping a suffix such as ` (os error 111)`.
pub(super) fn request_error(error: impl Into<EndpointFailure>) -> ProbeError {
    let EndpointFailure { kind, message } = error.into();
    ProbeError::Request(kind.with_message(message.split(" (os error").next().unwrap_or_default()))
}

fn unix_time() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}
