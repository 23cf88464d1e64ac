//! Why an endpoint has not served a request: a message for the user, and a kind from which the
//! client commands and the diagnostics choose their advice.

use std::{fmt::Display, io};

use crate::{
    dial::LookupError,
    tls::{self, TlsFailure},
};

/// The failure of a request to one endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct EndpointFailure {
    pub kind: EndpointFailureKind,
    pub message: String,
}

/// The failures that need different advice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EndpointFailureKind {
    /// The host name cannot be resolved.
    UnknownHost,
    /// The name lookup has outlasted the request.
    SlowLookup,
    /// The host is up, and nothing listens on the port.
    Refused,
    /// There is no route to the host, or connecting has timed out.
    Unreachable,
    Tls(TlsFailure),
    /// The client uses TLS, and the server does not.
    ServerIsPlaintext,
    /// The server uses TLS, and the client does not.
    ServerExpectsTls,
    NotHttp2,
    /// The server has closed a new connection without responding.
    Closed,
    /// A proxy has responded instead of a member, or has cut off the response.
    Proxy,
    /// The server has not responded in time.
    NoResponse,
    /// The server has not responded in time to a write, which may have been applied.
    UnknownOutcome,
    NoLeader,
    /// The server responds, but has joined its cluster and not yet heard from a leader.
    NoData,
    /// The server responds, but belongs to a different cluster.
    OtherCluster,
    /// The server responds, but is a second server with the ID of a member.
    SeparateStore,
    /// The server responds, but is not in the member list.
    NotAMember,
    #[default]
    Other,
}

impl EndpointFailureKind {
    /// Classifies an error of a connection or its TLS handshake.
    pub fn of_io(error: &io::Error) -> EndpointFailureKind {
        use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
        let is_lookup_error = <dyn std::error::Error + Send + Sync>::is::<LookupError>;
        if tls::is_plain_text(error) {
            return Self::ServerIsPlaintext;
        }
        if let Some(failure) = TlsFailure::of(error) {
            return Self::Tls(failure);
        }
        match error.kind() {
            ConnectionRefused => Self::Refused,
            HostUnreachable | NetworkUnreachable | TimedOut => Self::Unreachable,
            _ if error.get_ref().is_some_and(is_lookup_error) => Self::UnknownHost,
            _ => Self::Other,
        }
    }

    /// Creates a failure of this kind.
    pub fn with_message(self, message: impl Display) -> EndpointFailure {
        EndpointFailure { kind: self, message: message.to_string() }
    }

    /// Whether the server has revoked the client's certificate, or does not allow its name.
    pub fn is_access_denied(self) -> bool {
        self == Self::Tls(TlsFailure::AccessDenied)
    }
}

impl EndpointFailure {
    /// Creates a failure for which there is no specific advice.
    pub fn other(message: impl Display) -> EndpointFailure {
        EndpointFailureKind::Other.with_message(message)
    }
}
