//! Prints the keys under a prefix, and then their changes. Usage: `watch [URL[,URL...] [PREFIX]]`
//!
//! Reads the variables `CALLBOARD_USER`, `_PASSWORD`, `_CACERT`, `_CERT`, `_KEY`, `_MAX_STALE`
//! and `_WATCHER`.
//!
//! Needs `cargo add percent-encoding reqwest serde serde_json tokio -F serde/derive,tokio/full`.
#![allow(clippy::print_stdout, reason = "printing is its purpose")]

use std::{collections::BTreeMap, env, error::Error, fs, time::Duration};

use percent_encoding::percent_decode_str;
use reqwest::{Certificate, Client, Identity, StatusCode, Url};
use serde::Deserialize;
use tokio::signal::unix::{SignalKind, signal};

type Result<T> = std::result::Result<T, Box<dyn Error>>;
/// The values, by percent-encoded key.
type Values = BTreeMap<String, String>;

#[derive(Deserialize)]
struct Folder {
    keys: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    key: String,
    value: Option<String>,
    /// Replaces a value that is not UTF-8.
    value_base64: Option<String>,
}

/// Handles a new state of the folder, or fails to reject it.
fn update(old: &Values, new: &Values) -> Result<()> {
    for (key, value) in new.iter().filter(|(key, _)| key.ends_with("/port")) {
        if setting("WATCHER").is_some() && value.trim_matches('"').parse::<u64>().is_err() {
            return Err(format!("{key} is not a number").into());
        }
    }
    for key in old.keys().filter(|key| !new.contains_key(*key)) {
        println!("delete {}", percent_decode_str(key).decode_utf8_lossy());
    }
    for (key, value) in new.iter().filter(|(key, value)| old.get(*key) != Some(value)) {
        println!("put {} {value}", percent_decode_str(key).decode_utf8_lossy());
    }
    Ok(())
}

fn setting(name: &str) -> Option<String> {
    env::var(format!("CALLBOARD_{name}")).ok().filter(|value| !value.is_empty())
}

fn client() -> Result<Client> {
    let mut builder = Client::builder().timeout(Duration::from_secs(40));
    if let Some(ca) = setting("CACERT") {
        builder = builder.tls_certs_only(Certificate::from_pem_bundle(&fs::read(ca)?)?);
    }
    if let Some(certificate) = setting("CERT") {
        let key = setting("KEY").map(fs::read).transpose()?.unwrap_or_default();
        builder =
            builder.identity(Identity::from_pem(&[fs::read(certificate)?, key].join(&b'\n'))?);
    }
    Ok(builder.build()?)
}

/// Waits until the folder differs from `tag`. Returns its tag and values, or `None` at the timeout.
/// The parameters in `report` confirm or reject `tag`.
async fn poll(
    client: &Client,
    server: &str,
    prefix: &str,
    tag: &str,
    report: &[(&str, &str)],
) -> Result<Option<(String, Values)>> {
    let url = format!("{}/kv?prefix&values=text&wait&timeout=30s", server.trim_end_matches('/'));
    let mut url = Url::parse_with_params(&url, report)?;
    url.query_pairs_mut().append_pair("key", prefix).append_pair("tag", tag);
    if tag == "0" {
        // At startup, old keys are better than none.
        let bound = setting("MAX_STALE");
        url.query_pairs_mut().append_pair("max_stale", bound.as_deref().unwrap_or("24h"));
    }
    let mut request = client.get(url);
    if let Some(user) = setting("USER") {
        let (name, password) = user.split_once(':').unwrap_or((&user, ""));
        request = request.basic_auth(name, setting("PASSWORD").as_deref().or(Some(password)));
    }
    let response = request.send().await.map_err(reqwest::Error::without_url)?;
    match response.status() {
        StatusCode::OK => {}
        StatusCode::NO_CONTENT => return Ok(None),
        status => {
            let text = response.text().await?;
            return Err(format!("{status}: {}", text.trim()).into());
        }
    }
    if let Some(age) = response.headers().get("Callboard-Stale") {
        eprintln!("the keys were current {} seconds ago", age.to_str()?);
    }
    let tag = response.headers().get("ETag").ok_or("no ETag")?.to_str()?.to_owned();
    let folder: Folder = serde_json::from_slice(&response.bytes().await?)?;
    let values = folder.keys.into_iter().map(|item| match item.value_base64 {
        Some(encoded) => (item.key, format!("base64:{encoded}")),
        None => (item.key, serde_json::json!(item.value).to_string()),
    });
    Ok(Some((tag, values.collect())))
}

/// Passes each state of the folder to `update`. The first server is in use.
async fn watch(client: &Client, servers: &mut [&str], prefix: &str) {
    let (mut tag, mut values) = ("0".to_owned(), Values::new());
    let (name, mut rejected) = (setting("WATCHER"), None::<String>);
    loop {
        let mut report = Vec::new();
        if let Some(name) = &name {
            report.push(("watcher", name.as_str()));
            report.extend(rejected.as_deref().map(|reason| ("rejected", reason)));
        }
        match poll(client, servers[0], prefix, &tag, &report).await {
            Ok(Some((new_tag, new_values))) => {
                tag = new_tag;
                rejected = update(&values, &new_values)
                    .err()
                    .map(|it| format!("error: {:.200}", it.to_string()));
                match &rejected {
                    Some(reason) => eprintln!("{reason}; keeping the previous keys"),
                    None => values = new_values,
                }
            }
            Ok(None) => {}
            Err(error) => {
                eprintln!("{error:?}; retrying");
                servers.rotate_left(1);
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let servers = env::args().nth(1).unwrap_or_else(|| "http://127.0.0.1:2379".to_owned());
    let prefix = env::args().nth(2).unwrap_or_else(|| "/app/".to_owned());
    let mut servers: Vec<&str> = servers.split(',').collect();
    let (client, mut termination) = (client()?, signal(SignalKind::terminate())?);
    tokio::select! {
        () = watch(&client, &mut servers, &prefix) => {}
        _ = termination.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    // A named watcher says that it exits, so that deployments do not wait for it.
    if let Some(name) = setting("WATCHER") {
        let report = [("watcher", name.as_str()), ("stopped", "true")];
        let request = poll(&client, servers[0], &prefix, "0", &report);
        _ = tokio::time::timeout(Duration::from_secs(2), request).await;
    }
    Ok(())
}
