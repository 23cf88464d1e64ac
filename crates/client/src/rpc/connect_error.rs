//! Why a connection cannot be established, and what the user can do about it.

use std::{io, time::Duration};

use callboard_common::{
    dial::{PeerAddress, address_of, is_being_resolved, lacks_port},
    endpoint_failure::{EndpointFailure, EndpointFailureKind},
    tls::{RejectionReason, TlsFailure, is_plain_text, is_tls_error},
};

use super::error::no_response;

const NEEDS_HTTP2: &str = "commands need a member's client port or `callboard gateway`; \
    `callboard proxy` and other HTTP/1.1 proxies cannot forward them";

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

impl From<&ConnectError> for EndpointFailure {
    fn from(error: &ConnectError) -> EndpointFailure {
        let kind = match error {
            ConnectError::Network(cause) | ConnectError::Tls(cause) => {
                EndpointFailureKind::of_io(cause)
            }
            ConnectError::ServerIsPlaintext => EndpointFailureKind::ServerIsPlaintext,
            ConnectError::ServerExpectsTls => EndpointFailureKind::ServerExpectsTls,
            ConnectError::NotHttp2 => EndpointFailureKind::NotHttp2,
            ConnectError::Closed => EndpointFailureKind::Closed,
            ConnectError::DialTimeout(_) => EndpointFailureKind::Unreachable,
            ConnectError::Unresponsive => EndpointFailureKind::NoResponse,
        };
        kind.with_message(error)
    }
}

/// Describes an attempt to connect that has not ended within a command's timeout.
pub(super) fn unfinished_attempt(endpoint: &str) -> EndpointFailure {
    let destination = address_of(endpoint, false).and_then(PeerAddress::into_tcp);
    if destination.is_some_and(|destination| is_being_resolved(&destination.host)) {
        return EndpointFailureKind::SlowLookup.with_message("the name lookup has not finished");
    }
    no_response()
}

/// Returns what to do about a failure to reach `endpoint`.
pub fn advice(endpoint: &str, kind: EndpointFailureKind) -> &'static str {
    use EndpointFailureKind as Kind;
    match kind {
        Kind::UnknownHost => "check the host name in --endpoints",
        Kind::SlowLookup => "a name server is slow or down; raise --command-timeout",
        Kind::Tls(failure) => tls_advice(failure),
        Kind::ServerIsPlaintext => "use an http:// endpoint",
        Kind::ServerExpectsTls => {
            "use an https:// endpoint, and pass the server's CA with --cacert"
        }
        Kind::NotHttp2 => NEEDS_HTTP2,
        Kind::Closed => {
            "check that the endpoint's scheme (http or https) matches the server; if so, look for \
             rejected connections with `callboard doctor`"
        }
        Kind::Proxy => "check the proxy, and the members behind it",
        Kind::NoResponse => {
            "the server is overloaded, paused or without a quorum; try `callboard status`"
        }
        Kind::UnknownOutcome => "check whether it was before you repeat the command",
        Kind::NoLeader => "`callboard status` shows which members are down",
        _ if lacks_port(endpoint) => "the endpoint has no port; members usually listen on 2379",
        _ => "check that the server is running, and that --endpoints is correct",
    }
}

fn tls_advice(failure: TlsFailure) -> &'static str {
    match failure {
        TlsFailure::Rejected { reason, .. } => match reason {
            RejectionReason::WrongHost => "connect to a name or address that the certificate lists",
            RejectionReason::Expired => "renew the certificate, or check this machine's clock",
            RejectionReason::NotYetValid => "check this machine's clock",
            RejectionReason::UnknownIssuer | RejectionReason::Other => {
                "pass the CA that signed the server's certificate with --cacert"
            }
        },
        TlsFailure::CertificateRequired => "pass a client certificate with --cert and --key",
        TlsFailure::NoApplicationProtocol => NEEDS_HTTP2,
        TlsFailure::AccessDenied | TlsFailure::OtherAlert => {
            "the server rejected the handshake; check --cert and --key"
        }
        TlsFailure::Other => "check --cacert, --cert and --key",
    }
}
