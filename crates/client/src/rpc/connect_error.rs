//! Why a connection cannot be established, and what the user can do about it.

use std::{io, time::Duration};

use callboard_common::tls::{is_plain_text, is_tls_error};

use super::endpoints::lacks_port;

/// Why a connection to an endpoint was not established. No request has been sent.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    #[error("{0}")]
    Network(io::Error),
    #[error("TLS handshake failed: {0}")]
    Tls(io::Error),
    #[error("TLS handshake failed: the server does not use TLS")]
    ServerIsPlaintext,
    #[error("the server expects TLS")]
    ServerExpectsTls,
    #[error("the server does not speak HTTP/2")]
    NotHttp2,
    #[error("the server closed the connection without responding")]
    Closed,
    #[error("connection timed out after {0:?}")]
    DialTimeout(Duration),
    #[error("the connection was accepted, but the server did not respond")]
    Unresponsive,
}

impl ConnectError {
    /// Whether the client and the server are configured differently, so that retrying is futile.
    pub fn is_misconfiguration(&self) -> bool {
        matches!(
            self,
            ConnectError::Tls(_)
                | ConnectError::ServerIsPlaintext
                | ConnectError::ServerExpectsTls
                | ConnectError::NotHttp2
        )
    }

    /// Whether the server may merely be slow.
    pub fn is_timeout(&self) -> bool {
        matches!(self, ConnectError::DialTimeout(_) | ConnectError::Unresponsive)
    }
}

impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> ConnectError {
        match error.kind() {
            _ if is_plain_text(&error) => ConnectError::ServerIsPlaintext,
            _ if is_tls_error(&error) => ConnectError::Tls(error),
            io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof => ConnectError::Closed,
            _ => ConnectError::Network(error),
        }
    }
}

/// Substrings of causes, each with advice. The first match wins. Certificate errors and TLS alerts
/// differ only in their text.
const ADVICE: &[(&str, &str)] = &[
    ("does not use TLS", "use an http:// endpoint"),
    ("expects TLS", "use an https:// endpoint, and pass the server's CA with --cacert"),
    ("tls: certificate required", "pass a client certificate with --cert and --key"),
    ("tls: no application protocol", "a proxy in front of the server must support HTTP/2"),
    ("remote error: tls:", "the server rejected the handshake; check --cert and --key"),
    ("not valid for", "connect to a name or address that the certificate lists"),
    ("chain expired", "renew the certificate, or check this machine's clock"),
    ("not valid before", "check this machine's clock"),
    ("was rejected", "pass the CA that signed the server's certificate with --cacert"),
    ("TLS handshake failed", "check --cacert, --cert and --key"),
    ("not speak HTTP/2", "use the client port; a proxy in front of it must support HTTP/2"),
    (
        "without responding",
        "check that the endpoint's scheme (http or https) matches the server; if so, look for \
         rejected connections with `callboard doctor`",
    ),
    ("failed to lookup address", "check the host name in --endpoints"),
    ("HTTP status", "check the proxy, and the members behind it"),
    ("may have been applied", "check whether it was before you repeat the command"),
    ("no leader", "`callboard status` shows which members are down"),
    ("respon", "the server is overloaded, paused or without a quorum; try `callboard status`"),
];

/// Returns what to do about a failure to reach `endpoint`.
pub fn advice(endpoint: &str, cause: &str) -> &'static str {
    match ADVICE.iter().find(|(text, _)| cause.contains(text)) {
        Some((_, advice)) => advice,
        None if lacks_port(endpoint) => "the endpoint has no port; members usually listen on 2379",
        None => "check that the server is running, and that --endpoints is correct",
    }
}

/// Whether the cause of a failed attempt is that the server has revoked the client's certificate, or
/// does not allow its name. Expiry, a wrong clock and an unknown CA cause other alerts, except on
/// servers that send `bad certificate` for everything.
pub(super) fn is_certificate_rejection(cause: &str) -> bool {
    let alert = cause.split_once("remote error: tls: ").map_or("", |(_, alert)| alert);
    ["bad certificate", "revoked certificate", "access denied"].iter().any(|it| alert.contains(it))
}
