//! Maintains the proxy's endpoints: those in its options, and the client URLs of all members.
//!
//! A proxy configured with endpoints fetches the member list from them (`/v2/members`). A proxy
//! configured with peer URLs fetches it from those (`/members`) and, like etcd's proxy, saves the peer
//! URLs in a file ([`super::cluster_file`]).

use std::{sync::Arc, time::Duration};

use actix_http::StatusCode;
use callboard_common::http1::HttpClient;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use hyper::header::HeaderValue;
use serde::Deserialize;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use tracing::{debug, info, warn};

use super::{
    Proxy,
    check::RESPONSE_BYTES_MAX,
    cluster_choice::{Cluster, Sighting, most_configured},
    cluster_file::ClusterFile,
    director::MEMBERS_PATH,
    endpoint::Endpoint,
    health::{CHECK_INTERVAL, Health},
};
use crate::tls::{Destination, PeerAddress};

/// How often the results of the first checks are looked at, while requests wait for them.
const STARTUP_INTERVAL: Duration = Duration::from_millis(5);
/// How long a member may take to send its list.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Where to fetch the member list from.
#[derive(Debug)]
pub enum MemberSource {
    /// From these endpoints, and later also from those in the list.
    Endpoints(Vec<Destination>),
    /// From the peer ports of members.
    Peers {
        /// The configured peer URLs.
        urls: Vec<String>,
        /// The file that stores those for the next startup.
        file: ClusterFile,
    },
}

/// A member's URLs. Both list formats have these fields.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListedMember {
    #[serde(default, rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(default, rename = "clientURLs")]
    client_urls: Vec<String>,
}

/// The two member list formats: an array on the peer port, and an object on the client port.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum MembersResponse {
    Bare(Vec<ListedMember>),
    Named { members: Vec<ListedMember> },
}

/// Checks the endpoints, and keeps their list and the choice of the cluster up to date. Never returns.
pub async fn run(proxy: Arc<Proxy>, source: MemberSource) {
    let mut refresher = Refresher { proxy, monitors: Vec::new(), refreshed: None };
    match source {
        MemberSource::Endpoints(_) => refresher.follow_endpoints().await,
        MemberSource::Peers { urls, file } => refresher.follow_peers(&urls, &file).await,
    }
}

struct Refresher {
    proxy: Arc<Proxy>,
    /// Each endpoint, and the task that checks it.
    monitors: Vec<(Arc<Endpoint>, JoinHandle<()>)>,
    /// When the list of the current cluster was last requested.
    refreshed: Option<Instant>,
}

impl Refresher {
    fn is_due(&self) -> bool {
        let interval = self.proxy.settings.proxy_refresh_interval;
        !interval.is_zero() && self.refreshed.is_none_or(|at| at.elapsed() >= interval)
    }

    /// Returns the endpoints that respond with the ID of the current cluster.
    fn own_sightings(&self) -> impl Iterator<Item = Sighting> {
        let director = &self.proxy.director;
        director.sightings().into_iter().filter(|it| Some(it.cluster) == director.cluster())
    }

    async fn pause(&self) {
        let interval = self.proxy.settings.proxy_refresh_interval;
        sleep(if interval.is_zero() { CHECK_INTERVAL } else { interval.min(CHECK_INTERVAL) }).await;
    }

    /// Makes the configured and the `advertised` addresses the endpoints. Those that stay keep their
    /// connections and their state.
    fn set_endpoints(&mut self, advertised: Vec<Destination>) {
        let director = &self.proxy.director;
        let (mut previous, mut has_changed) = (std::mem::take(&mut self.monitors), false);
        // A configured address may be the near one, or the only one meant for these clients.
        let configured = director.configured.iter().map(|it| (it.clone(), 0, Health::Ready));
        for (destination, priority, assumed) in
            configured.chain(advertised.into_iter().map(|it| (it, 1, Health::Silent)))
        {
            let is_same = |(endpoint, _): &(Arc<Endpoint>, _)| endpoint.destination == destination;
            if let Some(index) = previous.iter().position(is_same) {
                self.monitors.push(previous.remove(index));
            } else if !self.monitors.iter().any(is_same) {
                let endpoint =
                    Arc::new(Endpoint::new(destination.url(), destination, priority, assumed));
                let (proxy, checked) = (Arc::clone(&self.proxy), Arc::clone(&endpoint));
                let task = actix::spawn(async move { proxy.director.monitor(&checked).await });
                self.monitors.push((endpoint, task));
                has_changed = true;
            }
        }
        let endpoints = || self.monitors.iter().map(|(endpoint, _)| endpoint);
        director.endpoints.replace(endpoints().cloned().collect());
        for (endpoint, task) in &previous {
            task.abort();
            director.retire(endpoint);
        }
        if has_changed || !previous.is_empty() {
            let names: Vec<&str> = endpoints().map(|endpoint| &*endpoint.name).collect();
            info!(endpoints = names.join(","), "updated the list of endpoints");
        }
    }

    async fn follow_endpoints(&mut self) {
        let proxy = Arc::clone(&self.proxy);
        let director = &proxy.director;
        self.set_endpoints(Vec::new());
        let configured = director.configured.len();
        // If the options name several clusters, the one that responds first must not win by that.
        while !has_majority(&director.sightings(), configured)
            && self.monitors.iter().any(|(it, _)| it.history().checked.is_none())
        {
            sleep(STARTUP_INTERVAL).await;
        }
        loop {
            if director.review(&director.sightings(), configured) {
                self.set_endpoints(Vec::new());
                self.refreshed = None;
            }
            director.started.trigger();
            if self.is_due() && self.own_sightings().next().is_some() {
                self.refreshed = Some(Instant::now());
                if let Some(mut advertised) = self.list_from_endpoints().await {
                    // Passwords must not take a plaintext route that nobody has configured.
                    if director.configured.iter().all(|it| it.is_secure) {
                        advertised.retain(|it| it.is_secure);
                    }
                    self.set_endpoints(advertised);
                }
            }
            self.pause().await;
        }
    }

    /// Fetches all members' client URLs from the best endpoint that has them.
    async fn list_from_endpoints(&self) -> Option<Vec<Destination>> {
        let director = &self.proxy.director;
        let mut endpoints = director.endpoints.in_turn(0);
        endpoints.retain(|endpoint| endpoint.rank().health <= Health::Unready);
        for endpoint in endpoints {
            let list = async {
                let mut connection = director.open(&endpoint, None).await.ok()?;
                let response =
                    connection.get(&endpoint.host, MEMBERS_PATH, &director.via, RESPONSE_BYTES_MAX);
                let (head, body) = response.await.ok()?;
                members(&body).filter(|_| head.status == StatusCode::OK)
            };
            if let Ok(Some(members)) = timeout(RESPONSE_TIMEOUT, list).await {
                return Some(client_addresses(&members));
            }
            debug!(endpoint = endpoint.name, "cannot fetch the member list");
        }
        None
    }

    async fn follow_peers(&mut self, configured: &[String], file: &ClusterFile) {
        self.proxy.director.started.trigger();
        let (mut peers, mut has_warned) = (Peers { configured, ..Peers::default() }, false);
        loop {
            if self.is_due() || !self.own_sightings().any(|it| it.is_ready) {
                self.refreshed = Some(Instant::now());
                self.ask_peers(&mut peers).await;
                let responded: Vec<String> =
                    peers.lists_of(&self.proxy).map(|it| it.url.clone()).collect();
                if !responded.is_empty() {
                    store_peers(file, responded, &peers.advertised);
                    has_warned = false;
                } else if !std::mem::replace(&mut has_warned, true) {
                    let peer_urls = configured.join(",");
                    warn!(peer_urls, "cannot fetch the member list from any member; retrying");
                }
            } else {
                peers.review(&self.proxy);
            }
            self.pause().await;
        }
    }

    /// Fetches the member list from all peers, and updates the cluster and the endpoints.
    async fn ask_peers(&mut self, peers: &mut Peers<'_>) {
        let (proxy, configured) = (Arc::clone(&self.proxy), peers.configured);
        let client = &HttpClient::new(Arc::clone(&proxy.peers_tls), RESPONSE_TIMEOUT);
        let others = peers.advertised.iter().filter(|url| !configured.contains(url));
        let fetch = async move |url: String| {
            let response = client.fetch(&url, "/members", None, RESPONSE_TIMEOUT).await.ok()?;
            let header = response.headers().get(Cluster::HEADER).map(HeaderValue::as_bytes);
            let members = members(response.body()).filter(|_| response.status().is_success())?;
            Some(PeerList { url, cluster: Cluster::from_header(header), members })
        };
        let mut pending: FuturesUnordered<_> =
            configured.iter().chain(others).cloned().map(&fetch).collect();
        peers.lists.clear();
        let mut is_updated = false;
        while let Some(list) = pending.next().await {
            peers.lists.extend(list);
            // A frozen peer delays only a decision that depends on it.
            let is_first = proxy.director.cluster().is_none();
            if pending.is_empty()
                || is_first && has_majority(&peers.sightings(&proxy), configured.len())
            {
                is_updated &= !peers.review(&proxy);
            }
            // The members have the same list, unless one lags.
            let list = peers.lists_of(&proxy).next().filter(|_| !is_updated);
            if let Some(PeerList { members, .. }) = list {
                self.set_endpoints(client_addresses(members));
                peers.advertised = members.iter().flat_map(|it| it.peer_urls.clone()).collect();
                is_updated = true;
            }
        }
    }
}

/// The peer URLs of a proxy, and their latest responses.
#[derive(Default)]
struct Peers<'a> {
    configured: &'a [String],
    advertised: Vec<String>,
    lists: Vec<PeerList>,
}

struct PeerList {
    url: String,
    cluster: Cluster,
    members: Vec<ListedMember>,
}

impl Peers<'_> {
    /// Returns the responses from the proxy's cluster.
    fn lists_of(&self, proxy: &Proxy) -> impl Iterator<Item = &PeerList> {
        let current = proxy.director.cluster();
        self.lists.iter().filter(move |it| Some(it.cluster) == current)
    }

    fn sightings(&self, proxy: &Proxy) -> Vec<Sighting> {
        let mut sightings = proxy.director.sightings();
        sightings.extend(self.lists.iter().map(|list| Sighting {
            cluster: list.cluster,
            // A peer port does not say that. For the proxy's own cluster, its endpoints do.
            is_ready: Some(list.cluster) != proxy.director.cluster(),
            is_configured: self.configured.contains(&list.url),
        }));
        sightings
    }

    fn review(&self, proxy: &Proxy) -> bool {
        proxy.director.review(&self.sightings(proxy), self.configured.len())
    }
}

/// Whether most of the `configured` addresses respond with one cluster ID.
fn has_majority(sightings: &[Sighting], configured: usize) -> bool {
    most_configured(sightings.iter()).is_some_and(|(_, count)| 2 * count > configured)
}

/// Stores the peer URLs that have `responded`, and keeps those that are still `advertised`. Any other
/// could lead the next startup to another cluster.
fn store_peers(file: &ClusterFile, responded: Vec<String>, advertised: &[String]) {
    let stored = file.read().ok().flatten().unwrap_or_default();
    let mut urls = responded;
    urls.extend(stored.iter().filter(|url| advertised.contains(url)).cloned());
    urls.sort();
    urls.dedup();
    if urls != stored {
        match file.write(&urls) {
            Ok(()) => info!(peer_urls = urls.join(","), "stored the peer URLs"),
            Err(error) => warn!(%error, "cannot store the peer URLs"),
        }
    }
}

/// Parses a member list in either format.
fn members(bytes: &[u8]) -> Option<Vec<ListedMember>> {
    match serde_json::from_slice(bytes).ok()? {
        MembersResponse::Bare(members) | MembersResponse::Named { members } => Some(members),
    }
}

/// Returns the members' client URLs, except invalid ones and Unix sockets.
fn client_addresses(members: &[ListedMember]) -> Vec<Destination> {
    let urls = members.iter().flat_map(|member| &member.client_urls);
    urls.filter_map(|url| PeerAddress::parse(url)?.into_tcp()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_the_list_are_parsed() {
        let bare = br#"[{"id":12345678901234567890,"name":"a","peerURLs":["http://a:2380"],
            "clientURLs":["http://a:2379","https://a:4001"]},{"id":2,"peerURLs":["http://b:2380"],
            "name":"","clientURLs":[]}]"#;
        let named = br#"{"members":[{"id":"ab","name":"a","peerURLs":["http://a:2380"],
            "clientURLs":["http://a:2379/","unix://a","https://a:4001"]},{"id":"2","peerURLs":["http://b:2380"]}]}"#;
        for text in [&bare[..], &named[..]] {
            let members = members(text).unwrap();
            let clients: Vec<String> =
                client_addresses(&members).iter().map(Destination::url).collect();
            assert_eq!(clients, ["http://a:2379", "https://a:4001"]);
            assert_eq!(members.iter().flat_map(|member| &member.peer_urls).count(), 2);
        }
        for text in [&b""[..], b"{}", b"[1]", b"404 page not found\n"] {
            assert!(members(text).is_none());
        }
    }
}
