//! The middleware that keeps an HTTP/1 connection usable: it discards the request bodies that no
//! handler has read, and tells the connection's stream about each response. On a member without a
//! leader, a failure releases the connection instead.

use std::mem;

use actix_web::{
    Error, HttpMessage as _,
    body::{BodySize, BoxBody, MessageBody as _},
    dev::{Payload, ServiceRequest, ServiceResponse},
    http::{ConnectionType, Version},
    middleware::Next,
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

/// Keeps the body for [`body::RequestBody`], and adapts the response to the connection.
pub async fn deliver(
    mut request: ServiceRequest,
    next: Next<BoxBody>,
) -> Result<ServiceResponse, Error> {
    if request.query_string().contains("wait") && !request.path().starts_with(v2::keys::SCOPE) {
        // The request lives as long as its poll, and actix-web reserves 6 kB for the headers.
        // A v2 poll waits in its response body, without the request.
        let headers = &mut request.head_mut().headers;
        *headers = mem::take(headers).into_iter().collect();
    }
    let payload = request.take_payload();
    let has_body = !matches!(payload, Payload::None);
    if has_body {
        request.extensions_mut().insert(payload);
    }
    let (request, mut response) = next.call(request).await?.into_parts();
    if response.status().is_server_error()
        && api_of(&request).published.freshness.state() != FreshnessState::Current
        && is_for_data(request.path())
    {
        // Behind a balancer of connections, the client would otherwise stay on this member.
        response.head_mut().set_connection_type(ConnectionType::Close);
    }
    // With HTTP/2, the bridge discards an unread body after the response.
    if let Some(connection) = ConnectionState::of(&request) {
        // A WebSocket request is unbounded, so its connection is closed after the response.
        let unread = has_body.then(|| request.extensions_mut().remove::<Payload>()).flatten();
        if let Some(unread) = unread.filter(|_| !websocket::is_wanted(request.head())) {
            Box::pin(body::discard(unread, body::declared_len(request.head()))).await;
        }
        let is_whole = response.body().size() != BodySize::Stream;
        connection.count_response(is_whole);
        if is_whole && connection.is_in_body() {
            // The body exceeded its handler's size limit or timed out.
            response.head_mut().set_connection_type(ConnectionType::Close);
        } else if !is_whole && request.version() == Version::HTTP_10 {
            end_with_connection(response.head_mut());
        }
    }
    Ok(ServiceResponse::new(request, response))
}

/// Whether another member can serve this path just as well. Probes and statistics ask about this one.
fn is_for_data(path: &str) -> bool {
    [rest::SCOPE, services::SCOPE, v2::keys::SCOPE, "/v3"]
        .iter()
        .any(|scope| path.starts_with(scope))
}
