//! Sends requests to the member on this host.

use std::time::Duration;

use callboard_client::error::CommandError;
use callboard_common::http1::HttpClient;

use crate::{
    config::Config,
    setup::connection::runtime,
    tls::{Dialer, TlsConfig},
};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Requests `/readyz`, which succeeds if the member has caught up with a quorum.
pub(super) fn check_readiness(config: &Config) -> Result<(), CommandError> {
    fetch(config, "/readyz").map(drop)
}

/// Returns the release of the running process, if that responds.
pub(super) fn running_release(config: &Config) -> Option<String> {
    let version: serde_json::Value = serde_json::from_str(&fetch(config, "/version").ok()?).ok()?;
    Some(version["callboard"].as_str()?.to_owned())
}

/// Returns the body of a successful response.
fn fetch(config: &Config, path: &str) -> Result<String, CommandError> {
    // The listener's address need not be in the certificate, and the request has no secret.
    let mut tls = TlsConfig { insecure_skip_verify: true, ..TlsConfig::default() };
    if !config.client_cert_optional {
        tls.cert_file.clone_from(&config.client_tls.serving.cert_file);
        tls.key_file.clone_from(&config.client_tls.serving.key_file);
    }
    let urls =
        [&config.listen_metrics_urls, &config.listen_client_http_urls, &config.listen_client_urls];
    let url = urls.into_iter().flatten().next();
    let url = url.ok_or_else(|| CommandError::failure("it has no client URL"))?;
    let response = runtime()?.block_on(async {
        let dialer = Dialer::new(tls, None).map_err(|it| CommandError::failure(it.to_string()))?;
        let response =
            HttpClient::new(dialer, TIMEOUT).fetch(url.as_str(), path, None, TIMEOUT).await;
        response.map_err(|error| CommandError::failure(format!("{url}: {error}")))
    })?;
    let body = String::from_utf8_lossy(response.body());
    if response.status().is_success() {
        return Ok(body.into_owned());
    }
    let failures: Vec<_> = body.lines().filter(|line| !line.starts_with("[+]")).collect();
    Err(CommandError::failure(failures.join(" ")))
}
