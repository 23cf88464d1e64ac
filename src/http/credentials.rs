//! Extracts credentials from HTTP requests: tokens, usernames and passwords, and client
//! certificates. Also builds the challenge that asks for them.

use std::{
    convert::Infallible,
    future::{Ready, ready},
};

use actix_web::{
    FromRequest, HttpMessage as _, HttpRequest,
    dev::Payload,
    http::{
        StatusCode, Version,
        header::{self, HeaderMap, HeaderName, HeaderValue},
    },
};
use base64::Engine as _;

use super::response::ApiResponse;
use crate::service::{
    auth::{bare_token, certificate::CommonName},
    caller::RequestContext,
    v2_access::{Authorization, Credentials},
};

/// Identifies the sender of a request. A `Grpc-Metadata-NAME` header maps to the gRPC metadata key
/// NAME.
pub fn caller(request: &HttpRequest) -> RequestContext {
    let headers = request.headers();
    let metadata = |name: &str| headers.get(name).map(HeaderValue::as_bytes);
    let token = metadata("grpc-metadata-token").or_else(|| metadata("authorization"));
    RequestContext {
        token: token.map(bare_token),
        requires_leader: metadata("grpc-metadata-hasleader") == Some(b"true"),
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

/// Extracts the credentials of a `/v2` request.
impl FromRequest for Credentials {
    type Error = Infallible;
    type Future = Ready<Result<Credentials, Infallible>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let authorization = match request.headers().get(header::AUTHORIZATION) {
            None => Authorization::Missing,
            Some(value) => match basic(value.as_bytes()) {
                Some((user, password)) => Authorization::Password { user, password },
                None => Authorization::Token(bare_token(value.as_bytes())),
            },
        };
        let remote = request.peer_addr().map(|peer| peer.ip());
        ready(Ok(Credentials { authorization, remote, certificate: common_name(request) }))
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
    name.map(|name| name.of_request_with(|header| headers.contains_key(header)))
}

/// Returns the username from `Authorization: Basic` without verifying the password.
pub fn claimed_user(headers: &HeaderMap) -> Option<String> {
    let value = headers.get(header::AUTHORIZATION)?;
    basic(value.as_bytes()).map(|(user, _)| user)
}

/// Parses the username and password from `Basic …`.
pub fn basic(value: &[u8]) -> Option<(String, String)> {
    const SCHEME: &[u8] = b"basic ";
    let (scheme, rest) = value.split_at_checked(SCHEME.len())?;
    if !scheme.eq_ignore_ascii_case(SCHEME) {
        return None;
    }
    let decoded = base64::engine::general_purpose::STANDARD.decode(rest).ok()?;
    let text = String::from_utf8(decoded).ok()?;
    text.split_once(':').map(|(user, password)| (user.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use crate::http::credentials::*;

    #[test]
    fn basic_credentials_are_read() {
        for (value, expected) in [
            ("Basic YTpi", Some(("a", "b"))),
            ("basic YTpiOmM=", Some(("a", "b:c"))),
            ("Basic Og==", Some(("", ""))),
            ("Basic YQ==", None),
            ("Basic !", None),
            ("Basic", None),
            ("Bearer YTpi", None),
            ("", None),
        ] {
            let found = basic(value.as_bytes());
            let expected = expected.map(|(user, word)| (user.to_owned(), word.to_owned()));
            assert_eq!(found, expected, "{value}");
        }
    }
}
