//! Reads and creates directories through the v2 API.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::shown,
    rpc::{client::Client, http_client, tls::is_secure_by_default},
};
use callboard_common::{
    dial::address_of,
    http1::{HttpClient, HttpError},
    percent::encode_path,
};
use http::{Method, Request, StatusCode, header};
use http_body_util::Full;

/// The v2 API's error codes for a missing node, and for one that is in the way.
const KEY_NOT_FOUND: i64 = 100;
const NOT_A_DIRECTORY: i64 = 104;
const NODE_EXISTS: i64 = 105;

/// The v2 API of the endpoint that serves a command's keys.
pub struct Directories<'a> {
    context: &'a Context,
    client: &'a Client,
    http: HttpClient,
}

/// The error in the body of a v2 response, if there is one.
#[derive(Default, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct V2Response {
    error_code: i64,
    message: String,
}

impl Directories<'_> {
    /// Uses the endpoint and the user of the command.
    pub async fn new(context: &Context) -> Result<Directories<'_>, CommandError> {
        let (client, http) =
            (context.client().await?, http_client::from_settings(&context.global)?);
        Ok(Directories { context, client, http })
    }

    /// Returns the paths that do not exist, or `None` if the v2 API is disabled.
    pub async fn missing<'a>(
        &self,
        paths: &'a [Bytes],
    ) -> Result<Option<Vec<&'a Bytes>>, CommandError> {
        let mut missing = Vec::new();
        for path in paths {
            let response = self.send(Method::GET, path, "quorum=true").await;
            let (status, body) = response.map_err(|cause| failed(path, cause))?;
            match body.error_code {
                _ if status.is_success() => {}
                KEY_NOT_FOUND | NOT_A_DIRECTORY => missing.push(path),
                0 if status == StatusCode::NOT_FOUND => return Ok(None),
                _ => return Err(failed(path, format_args!("{status}: {}", body.message))),
            }
        }
        Ok(Some(missing))
    }

    /// Creates a directory unless it exists.
    pub async fn create(&self, path: &[u8]) -> Result<(), CommandError> {
        let response = self.send(Method::PUT, path, "dir=true&prevExist=false").await;
        let (status, body) = response.map_err(|cause| failed(path, cause))?;
        if status.is_success() || body.error_code == NODE_EXISTS {
            return Ok(());
        }
        Err(failed(path, format_args!("{status}: {}", body.message)))
    }

    /// Sends a request to the endpoint that served the keys.
    async fn send(
        &self,
        method: Method,
        path: &[u8],
        query: &str,
    ) -> Result<(StatusCode, V2Response), HttpError> {
        let (client, global) = (self.client, &self.context.global);
        let address = address_of(client.current_endpoint(), is_secure_by_default(global));
        let address =
            address.ok_or_else(|| HttpError::Url(client.current_endpoint().to_owned()))?;
        let uri = format!("/v2/keys{}?{query}", encode_path(path));
        let mut request = Request::builder().method(method).uri(&uri);
        if let Some(user) = client.credentials() {
            let encoded = BASE64_STANDARD.encode(format!("{}:{}", user.name, user.password));
            request = request.header(header::AUTHORIZATION, format!("Basic {encoded}"));
        }
        let request = request.body(Full::default()).map_err(|_| HttpError::Url(uri))?;
        let response = self.http.send(&address, request, Some(global.command_timeout())).await?;
        Ok((response.status(), serde_json::from_slice(response.body()).unwrap_or_default()))
    }
}

fn failed(path: &[u8], cause: impl std::fmt::Display) -> CommandError {
    CommandError::failure(format!("cannot restore the directory {}: {cause}", shown(path)))
}
