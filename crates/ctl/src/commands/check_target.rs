//! The kinds of health checks: TCP, HTTP, gRPC and shell commands.

use std::{
    fmt,
    future::pending,
    io,
    path::PathBuf,
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use callboard_client::{
    error::CommandError,
    output::without_control_characters,
    system::{subprocess, supervisor::Probe},
};
use callboard_common::{
    http1::Connection,
    tls::{Dialer, FileSetting, MaybeTlsStream, PeerAddress, TlsConfig},
};
use http::{Request, StatusCode, Uri, header};
use http_body_util::Empty;
use percent_encoding::percent_decode_str;
use prost::Message as _;
use tokio::{io::AsyncReadExt as _, net::unix::pipe, time::timeout};

/// How much of a command's output is shown when it fails.
const OUTPUT_BYTES_MAX: u64 = 200;

/// The subject of a health check.
pub enum CheckTarget {
    /// A server. Each check uses a new connection, to prove that it still accepts connections.
    Server(Arc<Dialer>, PeerAddress, Box<Protocol>),
    /// A shell command that must succeed.
    Command(String),
}

/// The request that a health check sends on its connection.
pub enum Protocol {
    /// Sends no request; the check passes once the connection is established.
    Tcp,
    /// Sends this request. The response body is not read.
    Http(Request<Empty<Bytes>>),
    /// Sends this request of the gRPC health checking protocol, for the named service.
    Grpc(Request<()>, String),
}

/// Why a health check failed.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// The connection failed, or the command could not be started.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The HTTP/2 connection failed.
    #[error("{0}")]
    Http2(#[from] h2::Error),
    /// The check took too long.
    #[error("no response within {0:.1?}")]
    Timeout(Duration),
    /// The HTTP status is neither 2xx nor 3xx.
    #[error("HTTP status {0}")]
    Status(StatusCode),
    /// The service or the command reported this problem.
    #[error("{0}")]
    Unhealthy(String),
}

#[derive(prost::Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(prost::Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

impl CheckTarget {
    /// Parses the options `--OPTION` and `--OPTION-command`. Returns `None` if neither is given.
    pub fn from_options(
        option: &str,
        url: Option<&str>,
        command: Option<&str>,
        ca_file: Option<PathBuf>,
    ) -> Result<Option<CheckTarget>, CommandError> {
        match (url, command) {
            (Some(url), _) => CheckTarget::from_url(option, url, ca_file).map(Some),
            (_, Some(command)) if command.trim().is_empty() => {
                Err(CommandError::input(format!("--{option}-command must not be empty")))
            }
            (_, command) => Ok(command.map(|command| CheckTarget::Command(command.to_owned()))),
        }
    }

    /// Parses an `http`, `https`, `grpc`, `grpcs` or `tcp` URL.
    fn from_url(
        option: &str,
        url: &str,
        ca_file: Option<PathBuf>,
    ) -> Result<CheckTarget, CommandError> {
        let Some((address, protocol)) = parse_url(url.trim()) else {
            return Err(CommandError::input(format!("invalid --{option} URL")).with_hint(
                "expected http[s]://HOST:PORT/PATH, grpc[s]://HOST:PORT/SERVICE or tcp://HOST:PORT",
            ));
        };
        let name = if option == "check" { "check-cacert" } else { "ready-cacert" };
        let ca_file = ca_file.map(|path| FileSetting { name, path });
        let tls = TlsConfig { ca_file, ..TlsConfig::default() };
        let dialer = match protocol {
            Protocol::Grpc(..) => Dialer::for_http2(tls),
            _ => Dialer::new(tls, None),
        };
        let dialer = dialer.map_err(|error| CommandError::input(error.to_string()))?;
        Ok(CheckTarget::Server(dialer, address, Box::new(protocol)))
    }

    /// Runs the check once, for at most `limit`. Dropping the future ends it.
    pub async fn check_within(&self, limit: Duration) -> Result<(), CheckError> {
        timeout(limit, self.check()).await.unwrap_or(Err(CheckError::Timeout(limit)))
    }

    async fn check(&self) -> Result<(), CheckError> {
        let (stream, protocol) = match self {
            CheckTarget::Server(dialer, address, protocol) => {
                // The check as a whole has a limit.
                (dialer.dial(address, Duration::MAX).await?, protocol)
            }
            CheckTarget::Command(command) => return check_command(command).await,
        };
        match &**protocol {
            Protocol::Tcp => Ok(()),
            Protocol::Http(request) => check_http(stream, request.clone()).await,
            Protocol::Grpc(request, service) => check_grpc(stream, request.clone(), service).await,
        }
    }
}

impl fmt::Display for CheckTarget {
    /// Omits the URL's path and the command, which may contain secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CheckTarget::Server(_, address, _) => {
                write!(f, "health check of {}", address.host_header())
            }
            CheckTarget::Command(_) => f.write_str("health check command"),
        }
    }
}

async fn check_http(
    stream: MaybeTlsStream,
    request: Request<Empty<Bytes>>,
) -> Result<(), CheckError> {
    let mut connection = Connection::open(stream).await.map_err(io::Error::other)?;
    let status = connection.send(request).await.map_err(io::Error::other)?.status();
    if status.is_success() || status.is_redirection() {
        Ok(())
    } else {
        Err(CheckError::Status(status))
    }
}

async fn check_grpc(
    stream: MaybeTlsStream,
    request: Request<()>,
    service: &str,
) -> Result<(), CheckError> {
    let (sender, connection) = h2::client::handshake(stream).await?;
    let call = async {
        let (response, mut body) = sender.ready().await?.send_request(request, false)?;
        let message = HealthCheckRequest { service: service.to_owned() }.encode_to_vec();
        let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        body.send_data(frame.into(), true)?;
        let (head, mut body) = response.await?.into_parts();
        if head.status != StatusCode::OK {
            return Err(CheckError::Status(head.status));
        }
        let mut frame = Vec::new();
        // Flow control bounds the size, because no capacity is released.
        while let Some(chunk) = body.data().await {
            frame.extend(chunk?);
        }
        let trailers = body.trailers().await?.unwrap_or(head.headers);
        let code = trailers.get("grpc-status").map_or(&[][..], header::HeaderValue::as_bytes);
        let response = frame.get(5..).and_then(|message| HealthCheckResponse::decode(message).ok());
        let problem = match (tonic::Code::from_bytes(code), response.map(|it| it.status)) {
            (tonic::Code::Ok, Some(1)) => return Ok(()),
            (tonic::Code::Ok, Some(2)) => "the service is NOT_SERVING".to_owned(),
            (tonic::Code::Ok, _) => "the status of the service is unknown".to_owned(),
            (code, _) => format!("gRPC status {code:?}"),
        };
        Err(CheckError::Unhealthy(problem))
    };
    let drive = async {
        _ = connection.await; // the call reports the error
        pending().await
    };
    tokio::select! {
        result = call => result,
        result = drive => result,
    }
}

async fn check_command(command: &str) -> Result<(), CheckError> {
    let (writer, mut reader) = pipe::pipe()?;
    let writer = writer.into_blocking_fd()?;
    let mut process = Command::new("sh");
    process.args(["-c", command]).stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
    let (probe, mut output) = (Probe::start(process)?, Vec::new());
    let read = async {
        let mut start = (&mut reader).take(OUTPUT_BYTES_MAX);
        while start.read_buf(&mut output).await.is_ok_and(|length| length > 0) {}
        _ = tokio::io::copy(&mut reader, &mut tokio::io::sink()).await;
        pending().await
    };
    let status = tokio::select! {
        biased;
        status = read => status,
        status = probe.wait() => status,
    };
    subprocess::to_result(status).map_err(|error| {
        let line = output.split(|&byte| byte == b'\n').next().unwrap_or_default().trim_ascii();
        CheckError::Unhealthy(match line {
            [] => error.to_string(),
            line => format!("{error}: {}", without_control_characters(line)),
        })
    })
}

fn parse_url(url: &str) -> Option<(PeerAddress, Protocol)> {
    const USER_AGENT: &str = "callboard-health-check";
    let uri: Uri = url.parse().ok()?;
    let authority = uri.authority()?;
    let host = authority.as_str().rsplit('@').next()?;
    let mut request = Request::builder().header(header::USER_AGENT, USER_AGENT);
    if let Some((credentials, _)) = authority.as_str().rsplit_once('@') {
        let credentials: Vec<u8> = percent_decode_str(credentials).collect();
        let credentials = format!("Basic {}", BASE64_STANDARD.encode(credentials));
        request = request.header(header::AUTHORIZATION, credentials);
    }
    match uri.scheme_str()?.to_ascii_lowercase().as_str() {
        "tcp" if uri.port().is_some() => {
            Some((PeerAddress::parse(&format!("http://{authority}"))?, Protocol::Tcp))
        }
        "http" | "https" => {
            let query = uri.query().map_or_default(|query| format!("?{query}"));
            let request = request
                .uri(format!("{}{query}", uri.path()))
                .header(header::HOST, host)
                .header(header::ACCEPT, "*/*")
                .header(header::CONNECTION, "close");
            Some((PeerAddress::parse(url)?, Protocol::Http(request.body(Empty::new()).ok()?)))
        }
        scheme @ ("grpc" | "grpcs") if uri.port().is_some() => {
            let origin = format!("{}://{host}", if scheme == "grpc" { "http" } else { "https" });
            let request = request
                .method("POST")
                .uri(format!("{origin}/grpc.health.v1.Health/Check"))
                .header(header::CONTENT_TYPE, "application/grpc")
                .header(header::TE, "trailers");
            let service = percent_decode_str(uri.path().trim_matches('/')).decode_utf8().ok()?;
            let protocol = Protocol::Grpc(request.body(()).ok()?, service.into_owned());
            Some((PeerAddress::parse(&origin)?, protocol))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_become_requests() {
        let url = "HTTP://ann:a%40b@[::1]:81?deep=1";
        let Some((address, Protocol::Http(request))) = parse_url(url) else { panic!("{url}") };
        assert_eq!(address.host_header(), "[::1]:81");
        assert_eq!(request.uri(), "/?deep=1");
        assert_eq!(request.headers()[header::HOST], "[::1]:81");
        assert_eq!(request.headers()[header::AUTHORIZATION], "Basic YW5uOmFAYg==");
        assert!(matches!(parse_url("tcp://db:5432"), Some((_, Protocol::Tcp))));
        let url = "grpcs://api:443/shop.Cart";
        let Some((_, Protocol::Grpc(request, service))) = parse_url(url) else { panic!("{url}") };
        assert_eq!(request.uri(), "https://api:443/grpc.health.v1.Health/Check");
        assert_eq!(service, "shop.Cart");
        for url in ["tcp://db", "grpc://db", "db:5432", "/health", "ftp://db:21", "http://db:x/"] {
            assert!(parse_url(url).is_none(), "{url}");
        }
    }
}
