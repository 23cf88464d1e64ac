//! Records HTTP requests and failed TLS handshakes in the audit log.
//!
//! Every request passes through one of two points: the RPC table ([`crate::http::v3::methods`]) for
//! gRPC and the gateway, or [`HttpAuditGuard`] for other HTTP paths, which are recorded
//! by method and status. New handlers are therefore audited automatically.
//!
//! If the client disconnects before the response, the request is recorded as `abandoned`: it may
//! have been applied.

use std::{net::SocketAddr, sync::Arc};

use actix_web::{
    HttpRequest,
    dev::ServiceResponse,
    http::{Method, StatusCode, header::HeaderName},
};

use crate::{
    audit_log::{AuditEvent, AuditLog, AuditedOperation, KeepAlive},
    clock::wall_clock,
    http::{
        credentials, gateway,
        long_poll::REVISION,
        probes, rest,
        routing::{api_of, decoded_path, matched_len, strip_scope},
        v2::{self, headers::X_ETCD_INDEX},
    },
    service::{
        ApiContext,
        caller::{ABANDONED, RequestContext},
    },
};

/// Records an HTTP request when it completes or is dropped.
pub struct HttpAuditGuard {
    api: Arc<ApiContext>,
    operation: AuditedOperation,
    /// The request's token, certificate and address.
    caller: RequestContext,
    /// The username. `None` if the request is recorded only when denied, in which case the name is
    /// resolved at that point.
    user: Option<String>,
    is_recorded: bool,
}

impl HttpAuditGuard {
    /// Starts recording a request. Returns `None` without an audit log, and for probes and gateway RPCs.
    pub fn start(request: &HttpRequest) -> Option<Box<HttpAuditGuard>> {
        let api = api_of(request);
        api.monitoring.audit.as_ref()?;
        let path = &*decoded_path(request);
        if gateway::is_gateway(path) || probes::is_probe(request) {
            return None;
        }
        let is_key = rest::is_key(path);
        let api_name = match path {
            _ if is_key => "kv",
            _ if path.starts_with(b"/v2/") => "v2",
            _ => "http",
        };
        let operation = if is_key {
            rest::operation(path, request.query_string(), request.method())
        } else {
            operation(path, request.method())
        };
        let caller = RequestContext { api: api_name, ..credentials::caller(request) };
        let user = if api.published.state.load().auth().enabled() {
            credentials::claimed_user(request.head().headers())
        } else {
            Some(String::new())
        };
        let mut guard =
            HttpAuditGuard { api: Arc::clone(api), operation, caller, user, is_recorded: false };
        if guard.operation.is_logged {
            guard.user = Some(guard.user_name()); // the request itself may change the users
        }
        Some(Box::new(guard))
    }

    /// Returns the user named in the request, falling back to the owner of its token or
    /// certificate.
    fn user_name(&self) -> String {
        let by_credentials = || self.api.name_of(&self.caller);
        self.user.clone().unwrap_or_else(by_credentials)
    }

    /// Records the request, unless it has no route.
    pub fn record_response(mut self, response: &ServiceResponse) {
        self.is_recorded = true;
        let status = response.status();
        let has_route = matched_len(response.request()) > 0;
        let is_logged =
            self.operation.is_logged && !response.response().extensions().contains::<KeepAlive>();
        if !has_route || !(is_logged || is_rejection(status)) {
            return;
        }
        if let Some(rest::PatchedKeys(keys)) = response.response().extensions().get() {
            self.operation.success_writes.clone_from(keys);
        }
        let header_number =
            |name: &HeaderName| response.headers().get(name)?.to_str().ok()?.parse().ok();
        let revision = header_number(&REVISION).or_else(|| header_number(&X_ETCD_INDEX));
        let revision = revision.filter(|revision| *revision > 0);
        let result = if status.is_success() { "ok" } else { status.as_str() };
        self.record(result, revision);
    }

    fn record(&self, result: &str, revision: Option<u64>) {
        let Some(log) = &self.api.monitoring.audit else { return };
        let event = self.caller.audit_event(&self.operation);
        log.record(&AuditEvent { user: &self.user_name(), result, revision, ..event });
    }
}

impl Drop for HttpAuditGuard {
    fn drop(&mut self) {
        if !self.is_recorded && self.operation.is_logged {
            self.record(ABANDONED, None);
        }
    }
}

/// Whether the request was rejected by authentication, authorization or a rate limit.
fn is_rejection(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::TOO_MANY_REQUESTS
    )
}

/// Describes a request outside `/kv` by its method.
fn operation(path: &[u8], method: &Method) -> AuditedOperation {
    let key = strip_scope(path, v2::keys::SCOPE);
    let op = match *method {
        Method::PUT => "put",
        Method::POST => "create",
        Method::DELETE => "delete",
        _ => "read",
    };
    let operation =
        if op == "read" { AuditedOperation::rejections_only(op) } else { AuditedOperation::of(op) };
    match key {
        Some(b"") => operation.key(b"/"),
        Some(key) => operation.key(key),
        None => operation.details("path", String::from_utf8_lossy(path)),
    }
}

/// Records a TLS handshake that failed because of the client's certificate.
pub fn handshake_rejected(log: &AuditLog, remote: Option<SocketAddr>, error: &std::io::Error) {
    let tls_error = error.get_ref().and_then(|tls_error| tls_error.downcast_ref::<rustls::Error>());
    let result = match tls_error {
        Some(rustls::Error::NoCertificatesPresented) => "no certificate",
        Some(rustls::Error::InvalidCertificate(_)) => "bad certificate",
        _ => return, // unrelated to the client's identity
    };
    let operation = AuditedOperation::of("handshake");
    let (time, api) = (wall_clock(), "tls");
    log.record(&AuditEvent {
        time,
        api,
        remote,
        operation: &operation,
        result,
        ..AuditEvent::default()
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_derived_from_method_and_path() {
        for (path, method, expected) in [
            (&b"/v2/keys/a/b"[..], Method::PUT, AuditedOperation::of("put").key(b"/a/b")),
            (b"/v2/keys", Method::POST, AuditedOperation::of("create").key(b"/")),
            (b"/v2/keys/a\xff", Method::DELETE, AuditedOperation::of("delete").key(b"/a\xff")),
            (b"/v2/keys/a", Method::GET, AuditedOperation::rejections_only("read").key(b"/a")),
            (
                b"/v2/members/7",
                Method::DELETE,
                AuditedOperation::of("delete").details("path", "/v2/members/7"),
            ),
            (b"/v2/keysx", Method::PUT, AuditedOperation::of("put").details("path", "/v2/keysx")),
            (
                b"/config/local/log",
                Method::PUT,
                AuditedOperation::of("put").details("path", "/config/local/log"),
            ),
        ] {
            assert_eq!(operation(path, &method), expected, "{method} {path:?}");
        }
    }
}
