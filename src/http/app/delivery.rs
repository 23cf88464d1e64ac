//! Keeps an HTTP/1 connection usable: discards the request bodies that no
//! handler has read, and tells the connection's stream about each response. On a member without a
//! leader, a failure releases the connection instead.

use std::mem;

use actix_web::{
    HttpMessage as _, HttpRequest, HttpResponse,
    body::{BodySize, MessageBody as _},
    dev::{Payload, ServiceRequest},
    http::{ConnectionType, Version},
};

use crate::{
    freshness::FreshnessState,
    http::{
        body,
        connection::{ConnectionState, end_with_connection},
        gateway::websocket,
        rest,
        routing::api_of,
        services, v2,
    },
};

/// The capacity up to which the table of headers is too small to be worth a copy.
const SMALL_HEADERS_CAPACITY: usize = 7;

/// Keeps the body for [`body::RequestBody`]. Returns whether there is one.
pub fn prepare(request: &mut ServiceRequest) -> bool {
    // The request lives as long as its poll, and actix-web reserves 6 kB for the headers. It reuses the
    // smaller table for later requests. A v2 poll waits in its response body, without the request.
    let (capacity, len) = (request.headers().capacity(), request.headers().len_keys());
    if capacity > SMALL_HEADERS_CAPACITY.max(2 * len)
        && request.query_string().contains("wait")
        && !request.path().starts_with(v2::keys::SCOPE)
    {
        let headers = &mut request.head_mut().headers;
        *headers = mem::take(headers).into_iter().collect();
    }
    let payload = request.take_payload();
    let has_body = !matches!(payload, Payload::None);
    if has_body {
        request.extensions_mut().insert(payload);
    }
    has_body
}

/// Returns a future that discards the request's body, if no handler has taken it.
pub fn discard_unread_body(request: &HttpRequest) -> Option<impl Future<Output = ()> + use<>> {
    // With HTTP/2, the bridge discards an unread body after the response.
    ConnectionState::of(request)?;
    let unread = request.extensions_mut().remove::<Payload>()?;
    // A WebSocket request is unbounded, so its connection is closed after the response.
    let is_bounded = !websocket::is_wanted(request.head());
    is_bounded.then(|| body::discard(unread, body::declared_len(request.head())))
}

/// Announces a response to its connection, and makes it the last one where that is necessary.
pub fn adapt_to_connection(request: &HttpRequest, response: &mut HttpResponse) {
    if response.status().is_server_error()
        && api_of(request).published.freshness.state() != FreshnessState::Current
        && is_for_data(request.path())
    {
        // Behind a balancer of connections, the client would otherwise stay on this member.
        response.head_mut().set_connection_type(ConnectionType::Close);
    }
    if let Some(connection) = ConnectionState::of(request) {
        let is_whole = response.body().size() != BodySize::Stream;
        connection.count_response(is_whole);
        if is_whole && connection.is_in_body() {
            // The body exceeded its handler's size limit or timed out.
            response.head_mut().set_connection_type(ConnectionType::Close);
        } else if !is_whole && request.version() == Version::HTTP_10 {
            end_with_connection(response.head_mut());
        }
    }
}

/// Whether another member can serve this path just as well. Probes and statistics ask about this one.
fn is_for_data(path: &str) -> bool {
    [rest::SCOPE, services::SCOPE, v2::keys::SCOPE, "/v3"]
        .iter()
        .any(|scope| path.starts_with(scope))
}
