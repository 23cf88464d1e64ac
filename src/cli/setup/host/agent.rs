//! `callboard setup agent`: carries out one request of `setup apply` on a host.

use std::{io, path::Path, time::Duration};

use callboard_client::error::CommandError;
use callboard_common::http1::HttpClient;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::{
    checks,
    installation::Installation,
    service::{POLL_INTERVAL, Service, with_log},
};
use crate::{
    cli::setup::{
        connection::runtime,
        console::{Console, explained},
        protocol::{DataIds, Request, ServiceState, StoredData},
    },
    config::{Config, PACKAGED_FILE},
    tls::{Dialer, TlsConfig},
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads a request from the last line of the standard input, and prints the response.
pub fn run(console: &mut Console<'_>) -> Result<(), CommandError> {
    // `sudo` leaves a password that it has not needed in the input.
    let line = io::stdin().lines().map_while(Result::ok).last().unwrap_or_default();
    let request = serde_json::from_str(&line).map_err(|_| {
        CommandError::input("unknown request; install the workstation's release on this host")
    })?;
    console.print(match request {
        Request::Plan { files, overwrite } => {
            response(Installation::prepare(&files, overwrite).map(|it| it.plan))
        }
        Request::Install { files, overwrite, changes, action } => {
            response(Installation::prepare(&files, overwrite).and_then(|installation| {
                if installation.plan.changes != changes {
                    return Err(CommandError::failure("the host's files have changed meanwhile"));
                }
                installation.run(action)
            }))
        }
        Request::AwaitReady { seconds } => {
            response(runtime()?.block_on(await_ready(Duration::from_secs(seconds))))
        }
    });
    Ok(())
}

/// Encodes a response. It begins a line, whatever the login scripts have printed.
fn response(result: Result<impl Serialize, CommandError>) -> String {
    format!("\n{}", serde_json::to_string(&result.map_err(explained)).expect("it is plain data"))
}

async fn await_ready(timeout: Duration) -> Result<DataIds, CommandError> {
    let started = Instant::now();
    let config = checks::load(&Service::inspect()?, Path::new(PACKAGED_FILE))?.config;
    loop {
        let reason = match Service::inspect()?.state() {
            ServiceState::Stopped => return Err(CommandError::failure("the service is stopped")),
            ServiceState::Failed => {
                return Err(with_log(CommandError::failure("the member has exited")));
            }
            ServiceState::Starting => "it is still starting".to_owned(),
            ServiceState::Active => match (probe(&config).await, checks::stored_data(&config)) {
                (Ok(()), StoredData::Of(ids)) => return Ok(ids),
                (Ok(()), _) => format!("{} does not have its data", config.data_dir.display()),
                (Err(reason), _) => reason,
            },
        };
        if started.elapsed() >= timeout {
            return Err(with_log(CommandError::failure(format!(
                "the member is not ready: {reason}"
            ))));
        }
        sleep(2 * POLL_INTERVAL).await;
    }
}

/// Requests `/readyz` from the local member, which succeeds if it has caught up with a quorum.
async fn probe(config: &Config) -> Result<(), String> {
    // The listener's address need not be in the certificate, and the request has no secret.
    let mut tls = TlsConfig { insecure_skip_verify: true, ..TlsConfig::default() };
    if !config.client_cert_optional {
        tls.cert_file.clone_from(&config.client_tls.serving.cert_file);
        tls.key_file.clone_from(&config.client_tls.serving.key_file);
    }
    let urls =
        [&config.listen_metrics_urls, &config.listen_client_http_urls, &config.listen_client_urls];
    let url = urls.into_iter().flatten().next().ok_or("it has no client URL")?;
    let client =
        HttpClient::new(Dialer::new(tls, None).map_err(|it| it.to_string())?, PROBE_TIMEOUT);
    let response = client.fetch(url.as_str(), "/readyz", None, PROBE_TIMEOUT).await;
    let response = response.map_err(|error| format!("{url}: {error}"))?;
    let body = String::from_utf8_lossy(response.body());
    let failures: Vec<_> = body.lines().filter(|line| !line.starts_with("[+]")).collect();
    if response.status().is_success() { Ok(()) } else { Err(failures.join(" ")) }
}
