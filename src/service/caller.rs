//! The sender of a request, as described by its connection and headers.

use std::{fmt, net::SocketAddr, sync::Arc};

use super::{
    auth::{Credential, VerifiedUser, certificate::CommonName},
    limits::Limiter,
    staleness::MaxStale,
};
use crate::{
    audit_log::{AuditEvent, AuditedOperation},
    clock::wall_clock,
    types::Revision,
};

/// The audit log result for a request whose client disconnected before the response. The request
/// may still have been executed.
pub const ABANDONED: &str = "abandoned";

/// Describes the sender of a request to `/v3`, gRPC or `/kv`.
#[derive(Clone, Default)]
pub struct RequestContext {
    /// The token from the `token` metadata or the `Authorization` header.
    pub token: Option<Arc<Credential>>,
    /// The `hasleader` metadata: the request fails, or its stream ends, if there is no leader.
    pub requires_leader: bool,
    /// Set if the caller accepts this member's own copy while there is no leader.
    pub max_stale: Option<Arc<MaxStale>>,
    /// Whether the request has the `client-api-version` metadata, which etcd's Go client sends.
    pub is_go_client: bool,
    /// Whether the `User-Agent` is that of Callboard's own commands, which know about replicas.
    pub is_callboard: bool,
    /// The client's address.
    pub remote: Option<SocketAddr>,
    /// The common name of the client's certificate. A token takes precedence.
    pub certificate: Option<CommonName>,
    /// A user whose credentials have already been verified. Overrides all other credentials.
    pub authenticated: Option<VerifiedUser>,
    /// The API's name in the audit log.
    pub api: &'static str,
    /// Limits the connection's watches, if it carries multiple streams.
    pub watches: Option<Arc<Limiter>>,
}

impl fmt::Debug for RequestContext {
    /// Omits the token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestContext")
            .field("has_token", &self.token.is_some())
            .field("requires_leader", &self.requires_leader)
            .field("max_stale", &self.max_stale)
            .field("is_go_client", &self.is_go_client)
            .field("is_callboard", &self.is_callboard)
            .field("remote", &self.remote)
            .field("api", &self.api)
            .field("certificate", &self.certificate)
            .field("authenticated", &self.authenticated)
            .field("watches", &self.watches)
            .finish()
    }
}

impl RequestContext {
    /// Returns the age in seconds, if the request was served stale data.
    pub fn stale_age(&self) -> Option<u64> {
        self.max_stale.as_ref()?.served_age()
    }

    /// Whether the state at `own` would take back what the client has seen at `known` on another member.
    pub fn is_ahead_of(&self, own: Revision, known: Revision) -> bool {
        self.max_stale.as_ref().is_some_and(|it| it.withholds(own, known))
    }

    /// Returns an audit event for this request, without the user and the result.
    pub fn audit_event<'a>(&'a self, operation: &'a AuditedOperation) -> AuditEvent<'a> {
        AuditEvent {
            time: wall_clock(),
            api: self.api,
            certificate: self.certificate.as_ref().and_then(CommonName::name),
            remote: self.remote,
            operation,
            ..AuditEvent::default()
        }
    }
}
