//! The checks that respond to a request instead of its handler. They run in the same order
//! as in etcd: the origin, the target, the host name, OPTIONS, and a path that is not canonical.

use actix_router::Quoter;
use actix_web::{
    HttpMessage as _, HttpRequest, HttpResponse,
    dev::ServiceRequest,
    http::{ConnectionType, Method, StatusCode, Uri},
};

use crate::{
    http::{
        caching,
        cors::{self, AllowedOrigin, Cors, HasCertificate},
        host_names::{self, HostPolicy},
        path, probes,
        response::{self, ApiResponse},
        rest,
        routing::{api_of, redirect},
    },
    published::Unavailable,
    service::auth::guest,
};

fn cors_of(request: &HttpRequest) -> &Cors {
    request.app_data().expect("the application has the policy")
}

/// Returns the origin that may read the response.
pub fn allowed_origin(request: &HttpRequest) -> Option<AllowedOrigin> {
    cors_of(request).allowed(request.head())
}

/// Adds the cross-origin and caching headers to a response.
pub fn add_headers(
    request: &HttpRequest,
    response: &mut HttpResponse,
    allowed_origin: Option<AllowedOrigin>,
) {
    cors::allow(response.headers_mut(), allowed_origin);
    caching::set_cache_control(response.headers_mut(), request.query_string());
}

/// Returns the response to a request that must not reach a handler. Prepares any other for the router.
pub fn early_response(request: &mut ServiceRequest) -> Option<ApiResponse> {
    if request.path().contains('%') {
        // As in etcd, an escaped slash separates segments too. Some clients escape a whole key.
        let uri = request.uri().clone();
        request.match_info_mut().get_mut().update_with_quoter(&uri, &Quoter::new(b"", b""));
    }
    let request = request.request();
    let api = api_of(request);
    let has_certificate = || {
        request.conn_data::<HasCertificate>().is_some()
            || request.extensions().contains::<HasCertificate>()
    };
    if let Err(error) = cors_of(request).check_http(request.head(), has_certificate) {
        return Some(response::error_text(StatusCode::FORBIDDEN, format!("{error}\n")));
    }
    if let Err(error) = api.require_certificate_or_auth(has_certificate)
        && !probes::is_probe(request)
        && request.path() != "/metrics"
    {
        return Some(response::error_text(StatusCode::FORBIDDEN, format!("{error}\n")));
    }
    let decoded = path::decode(request.path().as_bytes()).ok();
    let Some(path) = decoded.filter(|_| has_port(request.uri())) else { return Some(bad_target()) };
    let hosts = request.app_data::<HostPolicy>().expect("the application has the policy");
    let needs_credentials =
        || api.published.state.load().auth().enabled() && !guest::is_in_use(api);
    Some(if !hosts.allows(request.head(), needs_credentials) {
        let text = format!("{}\n", host_names::NOT_ALLOWED);
        response::error_text(StatusCode::MISDIRECTED_REQUEST, text)
    } else if request.method() == Method::OPTIONS {
        response::empty(StatusCode::OK)
    } else if path.is_empty() {
        response::not_found() // `CONNECT host:port` has no path
    } else if !path.starts_with(b"/") {
        response::empty(StatusCode::BAD_REQUEST)
    } else if !path::is_clean(&path) && !rest::is_key(&path) {
        redirect(&path, request.uri().query(), request.method())
    } else if api.published.availability().is(Unavailable::Stopping) && !probes::is_probe(request) {
        shutting_down()
    } else {
        return None;
    })
}

/// Whether the port is numeric, for a target of the form `http://host:port/path`.
fn has_port(uri: &Uri) -> bool {
    let Some(authority) = uri.authority() else { return true };
    let host_end = authority.as_str().rfind(']').map_or(0, |end| end + 1);
    let port = authority.as_str()[host_end..].rsplit_once(':').map_or("", |(_, port)| port);
    port.bytes().all(|b| b.is_ascii_digit())
}

fn bad_target() -> ApiResponse {
    let mut response = response::text(StatusCode::BAD_REQUEST, &b"400 Bad Request"[..]);
    response.head_mut().set_connection_type(ConnectionType::Close);
    response
}

fn shutting_down() -> ApiResponse {
    let mut response =
        response::error_text(StatusCode::SERVICE_UNAVAILABLE, &b"server is shutting down\n"[..]);
    response.head_mut().set_connection_type(ConnectionType::Close);
    response
}
