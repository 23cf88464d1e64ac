//! Requests `/clients`, `/usage` and `/watchers`. Any member can serve them, and collects the other
//! members' parts itself.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use callboard_client::{context::Context, error::CommandError, output::without_control_characters};
use callboard_common::{
    activity::{Unavailable, WatchersReport, encode_key},
    named_watchers::{NamedWatchers, QueuePlace},
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use http::StatusCode;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::metrics_client::MetricsClient;

/// How long an endpoint may take before the next one is tried as well.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// How long a report with defects is held back for a better one. It includes the time that a member
/// waits for the others.
const COMPARISON_TIME: Duration = Duration::from_secs(4);
/// The default timeout. It includes the time that a member waits for the others.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the parameter of `/watchers` that selects one key.
pub fn key_parameter(key: &[u8]) -> String {
    format!("key={}", encode_key(key))
}

/// Returns the parameter of `/watchers` that selects a prefix.
pub fn prefix_parameter(prefix: &[u8]) -> String {
    format!("prefix={}", encode_key(prefix))
}

/// Returns a line for each key that holds up a rolling lock, and is not a running watcher's place in it.
pub fn lock_obstacles(named: &NamedWatchers) -> Vec<String> {
    let places = || named.watchers.iter().filter_map(|watcher| watcher.queue.as_deref());
    let own_keys: BTreeSet<_> = places().map(|place| &place.key).collect();
    let blocked = places().filter(|it| !it.ahead.is_empty() && !own_keys.contains(&it.ahead));
    let describe = |QueuePlace { lock, ahead, is_held_back, .. }: &QueuePlace| {
        one_line(&if *is_held_back {
            format!("the rollout under {lock} has stopped at the instance that {ahead} records")
        } else {
            format!("the key {ahead} holds up the lock {lock}")
        })
    };
    blocked.map(describe).collect::<BTreeSet<_>>().into_iter().collect()
}

/// A client for the reports of a cluster.
pub struct ActivityClient {
    http: MetricsClient,
    endpoints: Vec<String>,
    /// The index of the endpoint to try first.
    preferred: Cell<usize>,
    timeout: Duration,
}

impl ActivityClient {
    /// Creates a client with the command's endpoints and credentials.
    pub async fn new(context: &Context) -> Result<ActivityClient, CommandError> {
        let client = context.client().await?;
        Ok(ActivityClient {
            http: MetricsClient::new(&context.global, client)?,
            endpoints: client.endpoints().to_vec(),
            preferred: Cell::new(0),
            timeout: context.global.command_timeout.unwrap_or(TIMEOUT),
        })
    }

    /// Returns the first report that an endpoint serves. The error is an
    /// [outage](CommandError::is_outage) if trying again may help.
    pub async fn get<T: DeserializeOwned>(&self, target: &str) -> Result<T, CommandError> {
        self.get_best(target, |_| ()).await
    }

    /// Requests `/watchers` from an endpoint that reaches as many members as any.
    pub async fn watchers(&self, target: &str) -> Result<WatchersReport, CommandError> {
        let missing = |report: &WatchersReport| {
            report.unavailable.iter().filter(|member| !member.has_restarted()).count()
        };
        self.get_best(target, missing).await
    }

    /// Like [`get`](Self::get), but after a report with other than the default `defects`, compares
    /// those of most endpoints and returns the one with the least. Its member may be cut off.
    pub async fn get_best<T: DeserializeOwned, D: Default + Ord>(
        &self,
        target: &str,
        defects: impl Fn(&T) -> D,
    ) -> Result<T, CommandError> {
        let (count, first) = (self.endpoints.len(), self.preferred.get());
        let mut untried = (0..count).map(|offset| (first + offset) % count);
        let fetch = |index: usize| async move {
            (index, self.get_from(&self.endpoints[index], target).await)
        };
        let (mut attempts, mut causes) = (FuturesUnordered::new(), Vec::new());
        let mut reports = Vec::<(D, usize, T)>::new();
        loop {
            attempts.extend(untried.next().map(fetch));
            let finished = match (untried.len(), reports.len()) {
                (0, 0) => attempts.next().await,
                (0, _) => timeout(COMPARISON_TIME, attempts.next()).await.unwrap_or(None),
                _ => match timeout(HEDGE_DELAY, attempts.next()).await {
                    Ok(finished) => finished,
                    Err(_) => continue,
                },
            };
            match finished {
                None => break,
                Some((index, Ok(report))) => {
                    let found = defects(&report);
                    let is_flawless = found == D::default();
                    reports.push((found, index, report));
                    if is_flawless || reports.len() > count / 2 {
                        break;
                    }
                }
                Some((index, Err(error))) => {
                    if !error.is_outage() && reports.is_empty() {
                        self.preferred.set((index + 1) % count);
                        return Err(error);
                    }
                    causes.push(format!("{}: {error}", self.endpoints[index]));
                }
            }
        }
        if let Some((_, index, report)) = reports.into_iter().min_by(|a, b| a.0.cmp(&b.0)) {
            self.preferred.set(index);
            return Ok(report);
        }
        let message = format!("no endpoint serves the report\n{}", causes.join("\n"));
        Err(CommandError::unreachable(message))
    }

    async fn get_from<T: DeserializeOwned>(
        &self,
        endpoint: &str,
        target: &str,
    ) -> Result<T, CommandError> {
        let unserved = |cause: String| CommandError::unreachable(cause);
        let address = self.http.address_of(endpoint).ok_or_else(|| {
            CommandError::arguments(format!("endpoint {endpoint:?} is not a URL or host:port"))
        })?;
        let response = self.http.get_as_user(&address, target, self.timeout).await;
        let response = response.map_err(|error| unserved(error.to_string()))?;
        let text = || {
            let body = String::from_utf8_lossy(response.body());
            one_line(&body.trim().chars().take(200).collect::<String>())
        };
        // The second line of a denial names the user and the missing permission.
        let denial = || {
            let body = String::from_utf8_lossy(response.body());
            let mut lines =
                body.lines().map(|it| one_line(&it.chars().take(1000).collect::<String>()));
            let error = CommandError::failure(lines.next().unwrap_or_default());
            lines.take(1).fold(error, CommandError::with_hint)
        };
        match response.status() {
            StatusCode::OK => serde_json::from_slice(response.body())
                .map_err(|error| unserved(format!("invalid response: {error}"))),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                let hint = if target.starts_with("/watchers") {
                    "this needs root, or the permission to write all of these keys"
                } else {
                    "this needs root; use --user root"
                };
                Err(denial().with_hint(hint))
            }
            StatusCode::BAD_REQUEST => Err(CommandError::failure(text())),
            StatusCode::NOT_FOUND => {
                Err(unserved("it runs etcd, which does not have this report".into()))
            }
            _ => Err(unserved(text())),
        }
    }
}

/// Escapes a client's or a member's text for one line of a terminal.
pub fn one_line(text: &str) -> String {
    escaped(text.as_bytes())
}

/// Decodes a key of a report, and escapes it for one line of a terminal.
pub fn shown_key(encoded: &str) -> String {
    escaped(&percent_decode_str(encoded).collect::<Vec<u8>>())
}

fn escaped(bytes: &[u8]) -> String {
    without_control_characters(bytes).replace('\n', "\\n").replace('\t', "\\t")
}

/// Returns a line for each member whose part of a report is missing.
pub fn missing_parts(unavailable: &[Unavailable]) -> Vec<String> {
    let line = |it: &Unavailable| {
        one_line(&format!("no complete report from {}: {}", it.member, it.error))
    };
    unavailable.iter().map(line).collect()
}

/// Fails if a report that has been printed lacks the part of a member.
pub fn require_complete(unavailable: &[Unavailable]) -> Result<(), CommandError> {
    match missing_parts(unavailable).join("\n") {
        lines if lines.is_empty() => Ok(()),
        lines => Err(CommandError::failure(lines)),
    }
}
