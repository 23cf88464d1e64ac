//! Reads the member list through the v2 API.

use std::time::Instant;

use callboard_client::v2::client::{Action, Client, ClientError, Endpoint};
use http::{Method, StatusCode};
use serde::Deserialize;

use super::response::read_json;

/// The path of the members API.
pub const PATH: &str = "/v2/members";

/// A member of the cluster.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct V2Member {
    pub id: String,
    /// Empty if the member never started.
    pub name: String,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Members {
    members: Option<Vec<V2Member>>,
}

/// Replaces a client's endpoints with those of all members.
pub async fn sync(client: &Client, deadline: Instant) -> Result<(), ClientError> {
    let members = list(client, Some(deadline)).await?;
    let urls = members.iter().flat_map(|member| &member.client_urls);
    let endpoints: Vec<Endpoint> = urls.filter_map(|url| Endpoint::parse(url)).collect();
    if endpoints.is_empty() {
        return Err(ClientError::NoEndpoints);
    }
    client.set_endpoints(endpoints);
    Ok(())
}

pub async fn list(
    client: &Client,
    deadline: Option<Instant>,
) -> Result<Vec<V2Member>, ClientError> {
    let response = client.send(&Action::new(Method::GET, PATH), deadline).await?;
    let members: Members = read_json(&response, StatusCode::OK)?;
    Ok(members.members.unwrap_or_default())
}
