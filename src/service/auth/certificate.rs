//! Authenticates clients by TLS certificate, using the common name as the user name. The
//! certificate is parsed once per connection if `--client-cert-auth` is set or the audit log is
//! enabled. Only the former grants the user's permissions.
//!
//! The certificate identifies the connection's peer, which may be a proxy, so it does not
//! authenticate a request that has proxy headers. Adding such headers can only reduce a client's
//! permissions.

use std::{net::SocketAddr, sync::Arc};

use crate::{
    service::limits::Limiter,
    tls::{MaybeTlsStream, identity_of},
};

/// The common name in a connection's client certificate, which may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommonName {
    name: Arc<str>,
    is_user: bool,
}

/// Information about a connection's client.
#[derive(Clone, Debug, Default)]
pub struct ClientInfo {
    /// The client's address, or `None` for a Unix socket.
    pub address: Option<SocketAddr>,
    /// Whether the client presented a certificate.
    pub has_certificate: bool,
    /// The certificate's common name, if it is needed.
    pub certificate: Option<CommonName>,
    /// Limits the connection's watches, if it can carry multiple streams.
    pub watches: Option<Arc<Limiter>>,
}

/// Headers indicating that a request was forwarded by a proxy or a gRPC gateway.
const PROXY_HEADERS: [&str; 8] = [
    "x-forwarded-for",
    "x-forwarded-proto",
    "x-forwarded-host",
    "x-real-ip",
    "forwarded",
    "via",
    "grpcgateway-accept",
    "grpcgateway-user-agent",
];

/// Whether a request has a header that a proxy or a gRPC gateway adds.
pub fn is_forwarded(has_header: impl Fn(&str) -> bool) -> bool {
    PROXY_HEADERS.iter().any(|header| has_header(header))
}

impl CommonName {
    /// Reads the common name from a connection's certificate. If `is_user` is set, the name
    /// authenticates a user. Returns `None` if there is no certificate.
    pub fn of_connection(stream: &MaybeTlsStream, is_user: bool) -> Option<CommonName> {
        let name =
            identity_of(stream.peer_certificates()?.first()?)?.common_name.unwrap_or_default();
        Some(CommonName { name: name.into(), is_user })
    }

    /// Returns the name for a request with these lowercase header names. It does not authenticate a
    /// user if one is a proxy's.
    #[must_use]
    pub fn of_request_with<'a>(self, mut headers: impl Iterator<Item = &'a str>) -> CommonName {
        let is_user = self.is_user && !headers.any(|name| PROXY_HEADERS.contains(&name));
        CommonName { is_user, ..self }
    }

    /// Returns the name, whether or not it authenticates a user.
    pub fn name(&self) -> Option<&str> {
        Some(&*self.name).filter(|name| !name.is_empty())
    }

    /// Returns the user that the name authenticates.
    pub fn user(&self) -> Option<&Arc<str>> {
        Some(&self.name).filter(|name| self.is_user && !name.is_empty())
    }

    /// Whether the certificate authenticates the request, even if it names no user.
    pub fn is_credential(&self) -> bool {
        self.is_user
    }
}
