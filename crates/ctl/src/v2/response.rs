//! Checks and decodes responses of the v2 APIs for members, users and roles.

use bytes::Bytes;
use callboard_client::v2::client::ClientError;
use http::{Response, StatusCode};
use serde::Deserialize;

/// The body of a rejected request.
#[derive(Debug, Deserialize)]
struct ErrorBody {
    message: String,
}

/// Reads the body of a successful response, or the server's error message.
pub fn read_json<'a, T: Deserialize<'a>>(
    response: &'a Response<Bytes>,
    expected: StatusCode,
) -> Result<T, ClientError> {
    check_status(response, &[expected])?;
    serde_json::from_slice(response.body())
        .map_err(|error| ClientError::Response(format!("the response is invalid: {error}")))
}

/// Fails with the server's message if the status is not one of `expected`.
pub fn check_status(
    response: &Response<Bytes>,
    expected: &[StatusCode],
) -> Result<(), ClientError> {
    if expected.contains(&response.status()) {
        return Ok(());
    }
    let error_body =
        serde_json::from_slice(response.body()).map(|error_body: ErrorBody| error_body.message);
    let unexpected = |_| format!("unexpected status code {}", response.status().as_u16());
    Err(ClientError::Response(error_body.unwrap_or_else(unexpected)))
}
