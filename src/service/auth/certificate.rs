//! Authenticates clients by their TLS certificates: the common name is the user's name. The certificate is parsed
//! once per connection, if `--client-cert-auth` is set or the audit log is enabled. Only the former gives the user's
//! rights.
//!
//! The certificate identifies the peer of the connection, which may be a proxy. So a request with the headers of a
//! proxy has no user by certificate. Adding such headers can only reduce a client's rights.

use std::{net::SocketAddr, sync::Arc};

use crate::{
    service::limits::Limiter,
    tls::{MaybeTlsStream, identity_of},
};

/// The common name in the client certificate of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommonName {
    name: Arc<str>,
    is_user: bool,
}

/// The client of a connection.
#[derive(Clone, Debug, Default)]
pub struct ClientInfo {
    /// Its address. `None` for a Unix socket.
    pub address: Option<SocketAddr>,
    /// Whether it presented a client certificate.
    pub has_certificate: bool,
    /// The name in its certificate, if it is needed.
    pub certificate: Option<CommonName>,
    /// Limits the watches of the connection, if it can have several streams.
    pub watches: Option<Arc<Limiter>>,
}

/// Headers that show that a request was forwarded by a proxy or a gRPC gateway.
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
    /// Reads the name from a connection's certificate. `is_user`: the name authenticates a user. Returns `None`
    /// without a certificate or a name.
    pub fn of_connection(stream: &MaybeTlsStream, is_user: bool) -> Option<CommonName> {
        let name = identity_of(stream.peer_certificates()?.first()?)?
            .common_name
            .filter(|name| !name.is_empty())?;
        Some(CommonName { name: name.into(), is_user })
    }

    /// Returns the name for one request. It authenticates no user if the request has a proxy's headers.
    #[must_use]
    pub fn of_request_with(self, has_header: impl Fn(&str) -> bool) -> CommonName {
        CommonName { is_user: self.is_user && !is_forwarded(has_header), ..self }
    }

    /// Returns the name, whether or not it authenticates a user.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the user that the name authenticates.
    pub fn user(&self) -> Option<&str> {
        self.is_user.then_some(&*self.name)
    }
}
