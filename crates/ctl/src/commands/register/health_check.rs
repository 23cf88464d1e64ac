//! HTTP and TCP health checks for `callboard register`.

use std::{convert::Infallible, io, path::PathBuf, sync::Arc, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use callboard_common::{
    http1::Connection,
    tls::{Dialer, FileSetting, PeerAddress, TlsConfig},
};
use http::{Request, StatusCode, Uri, header};
use http_body_util::Empty;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::{context::Context, error::CommandError};

/// The longest interval between checks until the first one passes, so that a service with a long
/// TTL is still registered soon after it has started.
const STARTUP_INTERVAL: Duration = Duration::from_millis(500);

/// A check that connects to a service, and optionally sends an HTTP request.
pub struct HealthCheck {
    dialer: Arc<Dialer>,
    address: PeerAddress,
    /// `None` for a TCP check.
    request: Option<Request<Empty<Bytes>>>,
    interval: Duration,
}

/// Why a health check failed.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("no response within {0:.1?}")]
    Timeout(Duration),
    #[error("HTTP status {0}")]
    Status(StatusCode),
}

impl HealthCheck {
    /// Creates a check for an `http`, `https` or `tcp` URL.
    pub fn new(
        url: &str,
        interval: Duration,
        ca_file: Option<PathBuf>,
    ) -> Result<HealthCheck, CommandError> {
        let Some((address, request)) = parse_url(url.trim()) else {
            let error = CommandError::input("invalid --check URL");
            return Err(
                error.with_hint("expected http://HOST:PORT/PATH, https://… or tcp://HOST:PORT")
            );
        };
        if interval.is_zero() {
            return Err(CommandError::input("--check-interval must be greater than zero"));
        }
        let ca_file = ca_file.map(|path| FileSetting { name: "check-cacert", path });
        let dialer = Dialer::new(TlsConfig { ca_file, ..TlsConfig::default() }, None)
            .map_err(|error| CommandError::input(error.to_string()))?;
        Ok(HealthCheck { dialer, address, request, interval })
    }

    /// Runs the check repeatedly, and publishes whether it passes.
    pub async fn repeat(&self, context: &Context, health: &watch::Sender<bool>) -> Infallible {
        let mut last_failure = None;
        let mut interval = self.interval.min(STARTUP_INTERVAL);
        loop {
            let result = timeout(self.interval, self.run_once()).await;
            let result = result.unwrap_or(Err(CheckError::Timeout(self.interval)));
            let failure = result.err().map(|error| error.to_string());
            match &failure {
                None => interval = self.interval,
                Some(cause) if failure != last_failure => {
                    let target = self.address.host_header();
                    context.note(format_args!("health check of {target} failed: {cause}"));
                }
                Some(_) => {}
            }
            health.send_replace(failure.is_none());
            last_failure = failure;
            sleep(interval).await;
        }
    }

    /// Uses a new connection each time, to prove that the service still accepts connections. The
    /// response body is not read.
    async fn run_once(&self) -> Result<(), CheckError> {
        let stream = self.dialer.dial_peer(&self.address).await?;
        let Some(request) = self.request.clone() else { return Ok(()) };
        let mut connection = Connection::open(stream).await.map_err(io::Error::other)?;
        let status = connection.send(request).await.map_err(io::Error::other)?.status();
        if status.is_success() || status.is_redirection() {
            Ok(())
        } else {
            Err(CheckError::Status(status))
        }
    }
}

/// Returns the address in a URL, and the request if the URL is for HTTP.
fn parse_url(url: &str) -> Option<(PeerAddress, Option<Request<Empty<Bytes>>>)> {
    let uri: Uri = url.parse().ok()?;
    let authority = uri.authority()?;
    match uri.scheme_str()?.to_ascii_lowercase().as_str() {
        "tcp" if uri.port().is_some() => {
            Some((PeerAddress::parse(&format!("http://{authority}"))?, None))
        }
        "http" | "https" => {
            let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
            let mut request = Request::get(format!("{}{query}", uri.path()))
                .header(header::HOST, authority.as_str().rsplit('@').next()?)
                .header(header::USER_AGENT, "callboard-health-check")
                .header(header::ACCEPT, "*/*")
                .header(header::CONNECTION, "close");
            if let Some((credentials, _)) = authority.as_str().rsplit_once('@') {
                let credentials: Vec<u8> =
                    percent_encoding::percent_decode_str(credentials).collect();
                let credentials = format!("Basic {}", BASE64_STANDARD.encode(credentials));
                request = request.header(header::AUTHORIZATION, credentials);
            }
            Some((PeerAddress::parse(url)?, Some(request.body(Empty::new()).ok()?)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_become_requests() {
        let (address, request) = parse_url("HTTP://ann:a%40b@[::1]:81?deep=1").unwrap();
        let request = request.unwrap();
        assert_eq!(address.host_header(), "[::1]:81");
        assert_eq!(request.uri(), "/?deep=1");
        assert_eq!(request.headers()[header::HOST], "[::1]:81");
        assert_eq!(request.headers()[header::AUTHORIZATION], "Basic YW5uOmFAYg==");
        assert!(parse_url("tcp://db:5432").unwrap().1.is_none());
        for url in ["tcp://db", "db:5432", "/health", "ftp://db:21", "http://db:x/"] {
            assert!(parse_url(url).is_none(), "{url}");
        }
    }
}
