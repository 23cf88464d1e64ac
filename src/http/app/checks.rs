//! The middleware that responds to a request instead of its handler. The checks run in the same order
//! as in etcd: the origin, the target, the host name, OPTIONS, and a path that is not canonical.

use actix_router::Quoter;
use actix_web::{
    Error, HttpMessage as _, HttpRequest,
    body::MessageBody,
    dev::{ServiceRequest, ServiceResponse},
    http::{ConnectionType, Method, StatusCode, Uri},
    middleware::Next,
};

use crate::{
    http::{
        caching,
        cors::{self, Cors, HasCertificate},
        host_names::{self, HostPolicy},
        path, probes,
        response::{self, ApiResponse},
        rest,
        routing::{api_of, redirect},
    },
    published::Unavailable,
    service::auth::guest,
};

/// Checks a request, and adds the cross-origin and caching headers to whatever response it gets.
pub async fn check(
    mut request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse, Error> {
    if request.path().contains('%') {
        // As in etcd, an escaped slash separates segments too. Some clients escape a whole key.
        let uri = request.uri().clone();
        request.match_info_mut().get_mut().update_with_quoter(&uri, &Quoter::new(b"", b""));
    }
    let cors = request.app_data::<Cors>().expect("the application has the policy");
    let allowed_origin = cors.allowed(request.head());
    let response = match early_response(request.request(), cors) {
        Some(response) => request.into_response(response.map_into_boxed_body()),
        None => next.call(request).await?.map_into_boxed_body(),
    };
    let (request, mut response) = response.into_parts();
    cors::allow(response.headers_mut(), allowed_origin);
    caching::set_cache_control(response.headers_mut(), request.query_string());
    Ok(ServiceResponse::new(request, response))
}

fn early_response(request: &HttpRequest, cors: &Cors) -> Option<ApiResponse> {
    let api = api_of(request);
    let has_certificate = || {
        request.conn_data::<HasCertificate>().is_some()
            || request.extensions().contains::<HasCertificate>()
    };
    if let Err(error) = cors.check_http(request.head(), has_certificate) {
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
