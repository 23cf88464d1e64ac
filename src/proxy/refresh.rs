//! Refreshes the endpoint list, which consists of the client URLs of all members.
//!
//! A proxy configured with endpoints fetches the list from them (`/v2/members`). A proxy configured
//! with peer URLs fetches it from those (`/members`) and, like etcd's proxy, saves the returned
//! peer URLs to a file ([`super::cluster_file`]).

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::{Method, StatusCode, Uri, header::HeaderMap};
use serde::Deserialize;
use tracing::{debug, info, warn};

use super::{
    Proxy,
    cluster_file::ClusterFile,
    director::Endpoint,
    upstream::{self, UpstreamRequest},
};
use crate::{config::Url, tls::Dialer};

/// Retry interval until the first list has been received.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum size of a member list.
const LIST_BYTES_MAX: usize = 1 << 20;
/// How long a member may take to send its list.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Where to fetch the member list from.
#[derive(Debug)]
pub enum MemberSource {
    /// From these endpoints, and later also from those in the list.
    Endpoints(Vec<Url>),
    /// From the peer ports of members.
    Peers {
        /// The members' peer URLs, replaced on each refresh.
        urls: Vec<Url>,
        /// The file that stores them.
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

/// Updates the list at the configured interval. Returns after the first update if the interval is
/// zero.
pub async fn run(proxy: Arc<Proxy>, mut source: MemberSource) {
    let interval = proxy.settings.proxy_refresh_interval;
    let mut has_endpoints = matches!(source, MemberSource::Endpoints(_));
    loop {
        if has_endpoints {
            if interval.is_zero() {
                return;
            }
            tokio::time::sleep(interval).await;
        }
        let endpoints = match &mut source {
            MemberSource::Endpoints(urls) => from_endpoints(&proxy, urls).await,
            MemberSource::Peers { urls, file } => from_peers(&proxy, urls, file).await,
        };
        match endpoints {
            Some(urls) if proxy.director.replace(&urls) => {
                let endpoints: Vec<&str> = urls.iter().map(Url::as_str).collect();
                info!(endpoints = endpoints.join(","), "updated the list of endpoints");
            }
            Some(_) => {}
            None if has_endpoints => {
                debug!(
                    "cannot fetch the member list from any endpoint; keeping the current endpoints"
                );
            }
            None => {
                warn!("cannot fetch the member list from any member; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        }
        has_endpoints = true;
    }
}

/// Fetches all members' client URLs from the current endpoints, falling back to the configured
/// ones.
async fn from_endpoints(proxy: &Proxy, configured: &[Url]) -> Option<Vec<Url>> {
    let mut endpoints = proxy.director.all();
    for url in configured {
        if !endpoints.iter().any(|endpoint| endpoint.url == *url) {
            endpoints.push(Endpoint::new(url.clone()));
        }
    }
    for endpoint in endpoints {
        let members =
            list(proxy, &proxy.endpoints_tls, &endpoint, "/v2/members").await.unwrap_or_default();
        let urls = supported_urls(members.iter().flat_map(|member| &member.client_urls));
        if !urls.is_empty() {
            return Some(urls);
        }
    }
    None
}

/// Fetches all members' client URLs from one member's peer port. Updates `peers` and the file.
async fn from_peers(proxy: &Proxy, peers: &mut Vec<Url>, file: &ClusterFile) -> Option<Vec<Url>> {
    for peer in peers.clone() {
        let endpoint = Endpoint::new(peer);
        let members =
            list(proxy, &proxy.peers_tls, &endpoint, "/members").await.unwrap_or_default();
        let urls = supported_urls(members.iter().flat_map(|member| &member.client_urls));
        let peer_urls = supported_urls(members.iter().flat_map(|member| &member.peer_urls));
        if urls.is_empty() || peer_urls.is_empty() {
            continue;
        }
        let texts: Vec<String> = peer_urls.iter().map(|url| url.as_str().to_owned()).collect();
        if peer_urls != *peers || !matches!(file.read(), Ok(Some(stored)) if stored == texts) {
            match file.write(&texts) {
                Ok(()) => info!(peer_urls = texts.join(","), "stored the peer URLs"),
                Err(error) => warn!(%error, "cannot store the peer URLs"),
            }
        }
        *peers = peer_urls;
        return Some(urls);
    }
    None
}

/// Fetches a member list. Returns `None` if no valid response arrives in time.
async fn list(
    proxy: &Proxy,
    dialer: &Dialer,
    endpoint: &Arc<Endpoint>,
    path: &'static str,
) -> Option<Vec<ListedMember>> {
    let request = UpstreamRequest {
        method: Method::GET,
        target: Uri::from_static(path),
        headers: HeaderMap::new(),
        body: Bytes::new(),
    };
    let response = async {
        let response = upstream::send(endpoint, &request, proxy, dialer).await.ok()?;
        if response.head.status != StatusCode::OK {
            return None;
        }
        members(&response.body.read_all(LIST_BYTES_MAX).await.ok()?)
    };
    let members = tokio::time::timeout(RESPONSE_TIMEOUT, response).await.ok().flatten();
    if members.is_none() {
        debug!(member = %endpoint.url, path, "cannot fetch the member list from a member");
    }
    members
}

/// Parses a member list in either format.
fn members(bytes: &[u8]) -> Option<Vec<ListedMember>> {
    match serde_json::from_slice(bytes).ok()? {
        MembersResponse::Bare(members) | MembersResponse::Named { members } => Some(members),
    }
}

/// Parses URLs, sorts them and removes duplicates. Omits invalid URLs and Unix sockets, which the
/// proxy cannot use.
fn supported_urls<'a>(texts: impl Iterator<Item = &'a String>) -> Vec<Url> {
    let parse = |text: &String| match Url::parse(text.trim_end_matches('/')) {
        Ok(url) if !url.scheme().is_unix() => Some(url),
        _ => {
            debug!(url = text, "ignoring a URL that the proxy does not support");
            None
        }
    };
    let mut urls: Vec<Url> = texts.filter_map(parse).collect();
    urls.sort();
    urls.dedup();
    urls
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
            let clients = supported_urls(members.iter().flat_map(|m| &m.client_urls));
            let clients: Vec<&str> = clients.iter().map(Url::as_str).collect();
            assert_eq!(clients, ["http://a:2379", "https://a:4001"]);
            assert_eq!(supported_urls(members.iter().flat_map(|m| &m.peer_urls)).len(), 2);
        }
        for text in [&b""[..], b"{}", b"[1]", b"404 page not found\n"] {
            assert!(members(text).is_none());
        }
    }
}
