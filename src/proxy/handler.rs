//! Handles a client's request: checks it, reads it, and responds with what an endpoint says.

use std::{future::pending, io, rc::Rc, sync::Arc};

use actix_http::{
    ConnectionType, HttpMessage as _, Method, Payload, Request, Response, StatusCode, Version,
    body::{BodySize, BoxBody, MessageBody as _},
    header::{self, HeaderName},
};
use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use super::{
    Proxy, Worker,
    body::{ProxyResponse, from_upstream},
    endpoint::client_number,
    forward::{ForwardError, forward},
    local,
    request::UpstreamRequest,
    share,
    waiting::Waiting,
};
use crate::{
    config::ProxyMode,
    http::{
        body::{self, BodyError},
        connection::{ConnectionState, NO_EVENT, end_with_connection, needs_clean_end},
        cors::HasCertificate,
        direct_body::direct_body,
        gateway, host_names, v2,
    },
};

/// The header of the dashboard. Members do not count its polls as watchers, so they stay apart.
const DASHBOARD: HeaderName = HeaderName::from_static("callboard-dashboard");

/// Handles a request, and adapts the response to the connection of the client.
pub async fn respond(worker: Rc<Worker>, request: Request, is_own_host: bool) -> Response<BoxBody> {
    let (method, waiting) = (request.method().clone(), Waiting::of(request.head()));
    let connection: Rc<ConnectionState> = request.conn_data().cloned().unwrap_or_default();
    let is_http10 = request.version() == Version::HTTP_10;
    // Most v2 clients take a complete response for an event, and fail over only if the connection breaks.
    let must_break = waiting != Waiting::No
        && request.path().starts_with(v2::keys::SCOPE)
        && !needs_clean_end(request.head());
    // Boxed, because it would otherwise be part of every connection.
    let handling = Box::pin(handle(&worker, request, waiting, is_own_host));
    let mut response = if waiting == Waiting::No {
        handling.await
    } else {
        // A client that half-closes the connection stops waiting for an event.
        let response = Rc::clone(&connection).until_half_closed(handling).await;
        response.unwrap_or_else(|| local::message(StatusCode::REQUEST_TIMEOUT, NO_EVENT))
    };
    if response.body().size() == BodySize::Stream {
        if waiting != Waiting::No {
            let end = watch_end(Arc::clone(&worker.proxy), Rc::clone(&connection), must_break);
            response = response.map_body(|_, body| body.ending_with(end));
        }
        if is_http10 {
            end_with_connection(response.head_mut());
        }
    }
    response.head_mut().set_camel_case_headers(true);
    connection.count_response(true);
    response.map_body(|head, body| direct_body(&connection, &method, head, body))
}

/// Completes when a watch must end without an event: on proxy shutdown, or when the client has
/// half-closed the connection.
async fn watch_end(
    proxy: Arc<Proxy>,
    connection: Rc<ConnectionState>,
    must_break: bool,
) -> io::Result<()> {
    tokio::select! {
        () = proxy.shutdown.triggered() => {
            if must_break { Err(io::Error::other(ForwardError::ShuttingDown)) } else { Ok(()) }
        }
        _ = connection.until_half_closed(pending::<()>()) => Ok(()),
    }
}

async fn handle(
    worker: &Rc<Worker>,
    mut request: Request,
    waiting: Waiting,
    is_own_host: bool,
) -> ProxyResponse {
    let proxy = &worker.proxy;
    proxy.metrics.request(request.method());
    let payload = request.take_payload();
    if let Some(response) = own_response(proxy, &request, is_own_host) {
        // Discard the body so that the connection can be reused.
        if response.head().keep_alive() {
            Box::pin(body::discard(payload, body::declared_len(request.head()))).await;
        }
        return response;
    }
    let (body, _permit) = if matches!(payload, Payload::None) {
        (Bytes::new(), None)
    } else {
        match Box::pin(read_body(proxy, &request, payload)).await {
            Ok((body, permit)) => (body, Some(permit)),
            Err((status, text, reason)) => {
                proxy.metrics.dropped(request.method(), reason);
                return local::message(status, &text);
            }
        }
    };
    if !proxy.director.started.is_triggered() {
        Box::pin(proxy.director.started.triggered()).await;
    }
    let outgoing = UpstreamRequest::new(request.head(), waiting, body);
    let client = request.peer_addr().map_or(0, |peer| client_number(&peer));
    let is_shared =
        share::is_shareable(proxy, &outgoing) && !request.headers().contains_key(DASHBOARD);
    drop(request); // its headers take several kilobytes
    let sending = async {
        if is_shared {
            share::send(worker, &outgoing).await
        } else {
            Box::pin(forward(worker, &outgoing, client)).await.map(from_upstream)
        }
    };
    let result = tokio::select! {
        biased;
        result = sending => result,
        () = proxy.shutdown.triggered(), if waiting != Waiting::No => Err(ForwardError::ShuttingDown),
    };
    match result {
        Ok(response) => {
            proxy.metrics.handled(&outgoing.method, response.status());
            response
        }
        Err(error) => failure(proxy, &outgoing, error),
    }
}

/// Returns the response to a request that is not forwarded.
fn own_response(proxy: &Proxy, request: &Request, is_own_host: bool) -> Option<ProxyResponse> {
    let (head, method) = (request.head(), request.method());
    let has_certificate = || request.conn_data::<HasCertificate>().is_some();
    let mut via = head.headers.get_all(header::VIA);
    let (response, reason) = if gateway::websocket::is_wanted(head) {
        let text = "WebSocket is not supported; connect to a member or use `callboard gateway`";
        let mut response = local::message(StatusCode::NOT_IMPLEMENTED, text);
        // The payload never ends, so it can be neither read nor discarded.
        response.head_mut().set_connection_type(ConnectionType::Close);
        (response, "bad_request")
    } else if via.any(|value| proxy.director.is_in_via(value.as_bytes())) {
        // This is the proxy's own check of an advertised address, not a client that it has failed.
        return Some(local::message(StatusCode::LOOP_DETECTED, "this proxy has sent the request"));
    } else if let Err(error) = proxy.cors.check_http(head, has_certificate) {
        (local::message(StatusCode::FORBIDDEN, &error.to_string()), "cross_origin")
    } else if !is_own_host {
        // The members cannot check this, because they get their own names.
        (local::message(StatusCode::MISDIRECTED_REQUEST, host_names::NOT_ALLOWED), "host_name")
    } else if proxy.settings.proxy == ProxyMode::ReadOnly && method != Method::GET {
        (local::empty(StatusCode::NOT_IMPLEMENTED), "readonly")
    } else if method == Method::CONNECT || !request.path().starts_with('/') {
        let mut response = local::message(StatusCode::BAD_REQUEST, "malformed request");
        response.head_mut().set_connection_type(ConnectionType::Close);
        (response, "bad_request")
    } else {
        return local::handle(proxy, method, request.path());
    };
    proxy.metrics.dropped(method, reason);
    Some(response)
}

/// Reads the body of a request. The permit accounts for its memory. An error has the status and the
/// message for the client, and the reason for the metrics.
async fn read_body(
    proxy: &Proxy,
    request: &Request,
    payload: Payload,
) -> Result<(Bytes, OwnedSemaphorePermit), (StatusCode, String, &'static str)> {
    let (declared, mut limit) =
        (body::declared_len(request.head()), proxy.settings.max_request_bytes);
    if gateway::is_gateway(request.path().as_bytes()) {
        limit = gateway::body_bytes_max(limit);
    }
    let len_max = declared.map_or(limit, |len| len as usize);
    let kib = u32::try_from(len_max.min(limit).div_ceil(1024)).unwrap_or(u32::MAX);
    let permit = Arc::clone(&proxy.body_permits).try_acquire_many_owned(kib).map_err(|_| {
        let text = "the proxy has too many request bodies in memory; try again";
        (StatusCode::SERVICE_UNAVAILABLE, text.to_owned(), "busy")
    })?;
    let bytes = body::read(payload, declared, limit, None).await.map_err(|error| {
        let status = match error {
            BodyError::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            BodyError::Broken => StatusCode::BAD_REQUEST,
            BodyError::Slow => StatusCode::REQUEST_TIMEOUT,
            BodyError::NoPermit(_) => StatusCode::TOO_MANY_REQUESTS,
        };
        (status, error.to_string(), "body")
    })?;
    Ok((bytes, permit))
}

/// Returns the response to a request that no endpoint has responded to.
fn failure(proxy: &Proxy, request: &UpstreamRequest, error: ForwardError) -> ProxyResponse {
    let (status, reason) = match error {
        ForwardError::NoEndpoint => (StatusCode::SERVICE_UNAVAILABLE, "zero_endpoints"),
        ForwardError::ShuttingDown => (StatusCode::SERVICE_UNAVAILABLE, "shutdown"),
        ForwardError::PollOverdue => (StatusCode::SERVICE_UNAVAILABLE, "failed_getting_response"),
        ForwardError::AllFailed(_) | ForwardError::PollInterrupted => {
            (StatusCode::BAD_GATEWAY, "failed_getting_response")
        }
        ForwardError::OutcomeUnknown => (StatusCode::BAD_GATEWAY, "unknown_outcome"),
    };
    proxy.metrics.dropped(&request.method, reason);
    if request.path() == b"/health" {
        let body = r#"{"health":"false","reason":"NO ENDPOINT"}"#;
        return local::with_body(StatusCode::SERVICE_UNAVAILABLE, "application/json", body);
    }
    local::message(status, &error.to_string())
}
