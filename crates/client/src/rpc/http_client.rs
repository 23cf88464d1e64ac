//! HTTP requests with the connection settings of a command, for routes such as `/metrics`.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use callboard_common::{
    dial::address_of,
    http1::{HttpClient, HttpError},
    tls::Dialer,
};
use futures_util::future::LocalBoxFuture;
use http::Response;

use super::{
    ClientConfigError,
    client::Credentials,
    tls::{is_secure_by_default, tls_config},
};
use crate::settings::GlobalArgs;

/// Creates a dialer for HTTP/1.1. Fails if certificate files are invalid.
pub fn dialer(settings: &GlobalArgs) -> Result<Arc<Dialer>, ClientConfigError> {
    Ok(Dialer::new(tls_config(settings)?, None)?)
}

/// Creates an HTTP client. Fails if certificate files are invalid.
pub fn from_settings(settings: &GlobalArgs) -> Result<HttpClient, ClientConfigError> {
    Ok(HttpClient::new(dialer(settings)?, settings.dial_timeout))
}

/// Returns the value of the `Authorization` header for a user's name and password.
pub fn basic(Credentials { name, password }: &Credentials) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(format!("{name}:{password}")))
}

/// Sends a `GET` request to an endpoint as the user wrote it. The caller sets the timeout.
pub fn get<'a>(
    client: &'a HttpClient,
    settings: &'a GlobalArgs,
    endpoint: &'a str,
    path: &'a str,
) -> LocalBoxFuture<'a, Result<Response<Bytes>, HttpError>> {
    Box::pin(async move {
        let address = address_of(endpoint, is_secure_by_default(settings));
        client.get(&address.ok_or_else(|| HttpError::Url(endpoint.to_owned()))?, path).await
    })
}
