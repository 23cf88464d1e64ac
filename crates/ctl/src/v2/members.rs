//! The `member` and `cluster-health` commands.

use std::time::{Duration, Instant};

use callboard_client::v2::{
    client::{Action, Client, ClientError, Endpoint, EndpointError},
    node::to_go_json,
    url::canonical_path,
};
use callboard_common::{
    error_messages::DEADLINE_EXCEEDED, percent::encode_path, quoting::go_quoted,
};
use http::{Method, Request, StatusCode};
use http_body_util::Full;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{
    context::{NOT_HEALTHY, SERVER_ERROR, V2CommandError, V2Context},
    flags::Parsed,
    member_list::{PATH, V2Member, list},
    response::{check_status, read_json},
};

/// The interval between checks in `cluster-health --forever`.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Serialize)]
struct PeerUrls {
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
}

fn failed(error: ClientError) -> V2CommandError {
    V2CommandError::new(error.to_string())
}

pub async fn member_list(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    if !args.arguments.is_empty() {
        return Err(V2CommandError::new("No arguments accepted"));
    }
    let client = context.client().await?;
    let deadline = Some(context.deadline());
    let members = list(&client, deadline).await.map_err(failed)?;
    let action = Action::new(Method::GET, format!("{PATH}/leader"));
    let response = client.send(&action, deadline).await;
    let leader: V2Member = response
        .and_then(|response| read_json(&response, StatusCode::OK))
        .map_err(|error| V2CommandError::new(format!("Failed to get leader:  {error}")))?;
    context.print(|text| {
        for V2Member { id, name, peer_urls, client_urls } in &members {
            let peer_urls = peer_urls.join(",");
            let line = if name.is_empty() {
                format!("{id}[unstarted]: peerURLs={peer_urls}")
            } else {
                let (client_urls, is_leader) = (client_urls.join(","), *id == leader.id);
                format!(
                    "{id}: name={name} peerURLs={peer_urls} clientURLs={client_urls} isLeader={is_leader}"
                )
            };
            text.data_line(line.as_bytes());
        }
    })
}

pub async fn member_add(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    let [name, url] = args.arguments.as_slice() else {
        return Err(V2CommandError::new("Provide a name and a single member peerURL"));
    };
    let (name, url) = (name.to_string_lossy(), url.to_string_lossy());
    let body = peer_urls(&[&url])?;
    let client = context.client().await?;
    let deadline = Some(context.deadline());
    let action = Action::with_json(Method::POST, PATH, body);
    let response = client.send(&action, deadline).await;
    let added: V2Member =
        response.and_then(|response| read_json(&response, StatusCode::CREATED)).map_err(failed)?;
    let id = &added.id;
    context.print(|text| {
        text.data_line(format!("Added member named {name} with ID {id} to cluster").as_bytes());
    })?;
    let members = list(&client, deadline).await.map_err(failed)?;
    let cluster = members.iter().flat_map(|member| {
        let name = if member.id == *id { name.as_ref() } else { &member.name };
        member.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    let cluster = cluster.collect::<Vec<_>>().join(",");
    let (name, cluster) = (go_quoted(name.as_bytes()), go_quoted(cluster.as_bytes()));
    context.print(|text| {
        text.data_line(
            format!(
                "\nETCD_NAME={name}\nETCD_INITIAL_CLUSTER={cluster}\nETCD_INITIAL_CLUSTER_STATE=\"existing\""
            )
            .as_bytes(),
        );
    })
}

pub async fn member_remove(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    let [id] = args.arguments.as_slice() else {
        return Err(V2CommandError::new("Provide a single member ID"));
    };
    let id = id.to_string_lossy();
    let client = context.client().await?;
    let deadline = Some(context.deadline());
    let members = list(&client, deadline).await.map_err(|error| {
        V2CommandError::new(format!("Error while verifying ID against known members: {error}"))
    })?;
    if !members.iter().any(|member| member.id == id) {
        let same_name = members.iter().filter(|member| member.name == id);
        let hints = same_name.map(|member| {
            format!(
                "Found a member named {id}; if this is correct, please use its ID, eg:\n\
                 \tetcdctl member remove {}",
                member.id
            )
        });
        let message = format!("Couldn't find a member in the cluster with an ID of {id}.");
        let message = hints.chain([message]).collect::<Vec<_>>().join("\n");
        return Err(V2CommandError::new(message));
    }
    let response = client.send(&Action::new(Method::DELETE, member_path(&id)), deadline).await;
    response
        .and_then(|response| check_status(&response, &[StatusCode::NO_CONTENT, StatusCode::GONE]))
        .map_err(|error| {
            let message = format!("Received an error trying to remove member {id}: {error}");
            V2CommandError::new(message.trim_end())
        })?;
    context.print(|text| {
        text.data_line(format!("Removed member {id} from cluster").as_bytes());
    })
}

pub async fn member_update(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    let [id, urls] = args.arguments.as_slice() else {
        return Err(V2CommandError::new(
            "Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)",
        ));
    };
    let (id, urls) = (id.to_string_lossy(), urls.to_string_lossy());
    let body = peer_urls(&urls.split(',').collect::<Vec<_>>())?;
    let client = context.client().await?;
    let action = Action::with_json(Method::PUT, member_path(&id), body);
    let response = client.send(&action, Some(context.deadline())).await;
    response
        .and_then(|response| check_status(&response, &[StatusCode::NO_CONTENT]))
        .map_err(failed)?;
    context.print(|text| {
        text.data_line(format!("Updated member with ID {id} in cluster").as_bytes());
    })
}

fn member_path(id: &str) -> String {
    format!("{PATH}{}", encode_path(&canonical_path(id.as_bytes())))
}

/// Returns the body of a request with these peer URLs. Fails if one is invalid.
fn peer_urls(urls: &[&str]) -> Result<String, V2CommandError> {
    let mut peer_urls: Vec<String> = urls.iter().map(|url| url.trim().to_owned()).collect();
    for url in &peer_urls {
        let problem = match url.split_once("://") {
            Some(("unix" | "unixs", _)) => continue,
            Some(("http" | "https", rest)) => {
                let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                let port = host.rsplit_once(':').map_or("", |(_, port)| port);
                if port.is_empty() || port.ends_with(']') {
                    "URL address does not have the form \"host:port\""
                } else if path.is_empty() {
                    continue;
                } else {
                    "URL must not contain a path"
                }
            }
            _ => "URL scheme must be http, https, unix, or unixs",
        };
        return Err(V2CommandError::new(format!("{problem}: {url}")));
    }
    peer_urls.sort();
    Ok(to_go_json(&PeerUrls { peer_urls }))
}

pub async fn cluster_health(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    let client = context.client_without_sync().await?;
    let members = match list(&client, None).await {
        Ok(members) => members,
        Err(error) => {
            context.print(|text| {
                text.data_line(b"cluster may be unhealthy: failed to list members");
            })?;
            return Err(V2CommandError::with_detail(SERVER_ERROR, &error));
        }
    };
    loop {
        let mut healthy = 0;
        for member in &members {
            healthy += usize::from(check_member(context, &client, member).await?);
        }
        let state = match healthy {
            _ if healthy == members.len() => "healthy",
            0 => "unavailable",
            _ => "degraded",
        };
        let line = |line: String| context.print(|text| text.data_line(line.as_bytes()));
        line(format!("cluster is {state}"))?;
        if !args.is_on("forever") {
            let failure = V2CommandError { status: NOT_HEALTHY, message: String::new() };
            return if healthy == members.len() { Ok(()) } else { Err(failure) };
        }
        line(format!("\nnext check after {} second...\n", CHECK_INTERVAL.as_secs()))?;
        sleep(CHECK_INTERVAL).await;
    }
}

/// Prints whether a member is healthy, and returns it.
async fn check_member(
    context: &V2Context,
    client: &Client,
    member: &V2Member,
) -> Result<bool, V2CommandError> {
    let line = |line: String| context.print(|text| text.data_line(line.as_bytes()));
    let V2Member { id, client_urls, .. } = member;
    if client_urls.is_empty() {
        line(format!("member {id} is unreachable: no available published client urls"))?;
        return Ok(false);
    }
    for url in client_urls {
        let limit = context.deadline().saturating_duration_since(Instant::now());
        let checked = timeout(limit, health(client, url)).await;
        let checked = checked.unwrap_or_else(|_| Err(DEADLINE_EXCEEDED.to_owned()));
        match checked {
            Ok(true) => line(format!("member {id} is healthy: got healthy result from {url}"))?,
            Ok(false) => {
                line(format!("member {id} is unhealthy: got unhealthy result from {url}"))?;
            }
            Err(cause) => {
                line(format!("failed to check the health of member {id} on {url}: {cause}"))?;
                continue;
            }
        }
        return Ok(checked == Ok(true));
    }
    line(format!("member {id} is unreachable: [{}] are all unreachable", client_urls.join(" ")))?;
    Ok(false)
}

/// Returns the result of `/health`, or the cause of the failure.
async fn health(client: &Client, url: &str) -> Result<bool, String> {
    #[derive(Deserialize)]
    struct Health {
        health: serde_json::Value,
    }
    let endpoint = Endpoint::parse(url).ok_or("invalid URL")?;
    let request = Request::get(format!("{}/health", endpoint.path)).body(Full::default());
    let request = request.map_err(|error| error.to_string())?;
    let response = client.http.send(&endpoint.address, request, None).await.map_err(|error| {
        let cause = EndpointError::from_http(&error, &endpoint);
        format!("Get {}: {cause}", go_quoted(format!("{url}/health").as_bytes()))
    })?;
    let health: Health =
        serde_json::from_slice(response.body()).map_err(|error| error.to_string())?;
    Ok(health.health == "true" || health.health == true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_are_checked_as_in_etcdctl() {
        for (urls, expected) in [
            ("http://b:2, http://a:1", Ok(r#"{"peerURLs":["http://a:1","http://b:2"]}"#)),
            ("https://[::1]:1", Ok(r#"{"peerURLs":["https://[::1]:1"]}"#)),
            (
                "http://[::1]",
                Err(r#"URL address does not have the form "host:port": http://[::1]"#),
            ),
            ("http://a", Err(r#"URL address does not have the form "host:port": http://a"#)),
            ("http://a:1/", Err("URL must not contain a path: http://a:1/")),
            ("a:1", Err("URL scheme must be http, https, unix, or unixs: a:1")),
        ] {
            let body = peer_urls(&urls.split(',').collect::<Vec<_>>());
            assert_eq!(body, expected.map(str::to_owned).map_err(V2CommandError::new), "{urls}");
        }
    }
}
