//! Extracts credentials from HTTP requests: tokens, usernames and passwords, and client
//! certificates. Also builds the challenge that asks for them.

use std::{
    future::{Ready, ready},
    sync::Arc,
};

use actix_web::{
    FromRequest, HttpMessage as _, HttpRequest,
    dev::Payload,
    http::{
        StatusCode, Version,
        header::{self, HeaderMap, HeaderName, HeaderValue},
    },
};

use super::{context::tracked_connection, response::ApiResponse};
use crate::service::{
    auth::{Credential, certificate::CommonName},
    caller::RequestContext,
    v2_access::Credentials,
};

const TOKEN: HeaderName = HeaderName::from_static("grpc-metadata-token");
const HAS_LEADER: HeaderName = HeaderName::from_static("grpc-metadata-hasleader");

/// Identifies the sender of a request. A `Grpc-Metadata-NAME` header maps to the gRPC metadata key
/// NAME.
pub fn caller(request: &HttpRequest) -> RequestContext {
    let headers = request.headers();
    let token = headers.get(TOKEN).or_else(|| headers.get(header::AUTHORIZATION));
    RequestContext {
        token: token.map(|value| credential(request, value)),
        requires_leader: headers.get(HAS_LEADER).is_some_and(|value| value == "true"),
        max_stale: None,
        is_go_client: false,
        is_callboard: false,
        remote: request.peer_addr(),
        certificate: common_name(request),
        authenticated: None,
        api: "gateway",
        watches: None,
    }
}

/// The `WWW-Authenticate` header for a request to `/kv` or `/services`.
#[derive(Clone, Copy)]
pub struct Challenge(&'static str);

impl Challenge {
    /// Returns `Basic`, except for a request from a page's script: the browser would open its own
    /// password dialog instead of letting the page handle the response.
    pub fn for_request(headers: &HeaderMap) -> Challenge {
        const REQUESTED_WITH: HeaderName = HeaderName::from_static("x-requested-with");
        const FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
        let is_from_script = headers.contains_key(REQUESTED_WITH)
            || headers.get(FETCH_MODE).is_some_and(|mode| mode != "navigate");
        Challenge(if is_from_script {
            r#"Bearer realm="callboard""#
        } else {
            r#"Basic realm="callboard", charset="UTF-8""#
        })
    }

    /// Adds the header if the status is 401.
    pub fn add_to(self, mut response: ApiResponse) -> ApiResponse {
        if response.status() == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static(self.0);
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        response
    }
}

/// Returns the credentials of a `/v2` request.
pub fn v2_credentials(request: &HttpRequest) -> Credentials {
    let remote = request.peer_addr().map(|peer| peer.ip());
    Credentials { authorization: authorization(request), remote, certificate: common_name(request) }
}

impl FromRequest for Credentials {
    type Error = !;
    type Future = Ready<Result<Credentials, !>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(Ok(v2_credentials(request)))
    }
}

/// Returns the common name of the client certificate on the request's connection.
fn common_name(request: &HttpRequest) -> Option<CommonName> {
    // actix does not manage HTTP/2 connections, so each request carries the name itself.
    let name = if request.version() == Version::HTTP_2 {
        request.extensions().get::<CommonName>().cloned()
    } else {
        request.conn_data::<CommonName>().cloned()
    };
    let headers = request.headers();
    name.map(|name| name.of_request_with(headers.keys().map(HeaderName::as_str)))
}

/// Returns the username from `Authorization: Basic` without verifying the password.
pub fn claimed_user(headers: &HeaderMap) -> Option<String> {
    let value = headers.get(header::AUTHORIZATION)?;
    Credential::new(value.as_bytes()).login().map(|(user, _)| user.to_owned())
}

/// Returns the request's `Authorization` header.
pub fn authorization(request: &HttpRequest) -> Option<Arc<Credential>> {
    request.headers().get(header::AUTHORIZATION).map(|value| credential(request, value))
}

fn credential(request: &HttpRequest, value: &HeaderValue) -> Arc<Credential> {
    match tracked_connection(request) {
        Some(connection) => connection.credential.parse(value.as_bytes()),
        None => Arc::new(Credential::new(value.as_bytes())),
    }
}
