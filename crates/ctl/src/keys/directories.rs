//! Reads and creates directories through the v2 API.

use std::collections::BTreeSet;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::shown,
    progress::Progress,
    rpc::{client::Client, endpoints::address_of, http_client, tls::is_secure_by_default},
};
use callboard_common::{
    http1::{HttpClient, HttpError},
    percent::encode_path,
};
use futures_util::{StreamExt as _, stream};
use http::{Method, Request, StatusCode, header};
use http_body_util::Full;

/// The v2 API's error codes for a missing node, and for one that is in the way.
const KEY_NOT_FOUND: i64 = 100;
const NOT_A_DIRECTORY: i64 = 104;
const NODE_EXISTS: i64 = 105;
/// The statuses of a member that is overloaded or has no leader.
const TEMPORARY_FAILURES: [StatusCode; 3] = [
    StatusCode::TOO_MANY_REQUESTS,
    StatusCode::INTERNAL_SERVER_ERROR,
    StatusCode::SERVICE_UNAVAILABLE,
];
/// The number of directories that are read at a time.
const PARALLEL_READS: usize = 32;

/// The v2 API of the endpoint that serves a command's keys.
pub struct Directories<'a> {
    context: &'a Context,
    client: &'a Client,
    http: HttpClient,
}

/// The body of a v2 response. It has either an error or a node.
#[derive(Default, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct V2Response {
    error_code: i64,
    message: String,
    node: V2Node,
}

/// A node without its children.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct V2Node {
    dir: bool,
    expiration: Option<String>,
}

impl Directories<'_> {
    /// Uses the endpoint and the user of the command.
    pub async fn new(context: &Context) -> Result<Directories<'_>, CommandError> {
        let (client, http) =
            (context.client().await?, http_client::from_settings(&context.global)?);
        Ok(Directories { context, client, http })
    }

    /// Returns those of `paths` that are directories with a TTL. Warns if the endpoint gives no
    /// access to the v2 API.
    pub async fn with_ttl(&self, paths: BTreeSet<Bytes>) -> Result<BTreeSet<Bytes>, CommandError> {
        let progress = Progress::counting(self.context, paths.len() as u64, "Reading directories");
        let mut responses = stream::iter(paths)
            .map(async |path| (self.send(Method::GET, &path, "quorum=true").await, path))
            .buffer_unordered(PARALLEL_READS);
        let (mut expiring, mut failure) = (BTreeSet::new(), None);
        while let Some((response, path)) = responses.next().await {
            progress.add(1);
            let cause = match response {
                Ok((status, V2Response { node, .. })) if status.is_success() => {
                    expiring.extend((node.dir && node.expiration.is_some()).then_some(path));
                    continue;
                }
                // The v2 API is disabled.
                Ok((StatusCode::NOT_FOUND, V2Response { error_code: 0, .. })) => break,
                Ok((_, V2Response { error_code: KEY_NOT_FOUND | NOT_A_DIRECTORY, .. })) => continue,
                Ok((status, _)) if TEMPORARY_FAILURES.contains(&status) => {
                    return Err(unread(&path, status));
                }
                Err(cause @ HttpError::Timeout(_)) => return Err(unread(&path, cause)),
                // A user may lack the permission for the parents of a folder.
                Ok((status @ StatusCode::UNAUTHORIZED, _)) => {
                    failure = Some((path, status.to_string()));
                    continue;
                }
                // The endpoint may serve only gRPC.
                Ok((status, _)) => status.to_string(),
                Err(cause) => cause.to_string(),
            };
            failure = Some((path, cause));
            break;
        }
        drop(progress);
        if let Some((path, cause)) = failure {
            self.context.note(format_args!(
                "warning: cannot read the directory {} ({cause}), so the deletions may include \
                 keys in v2 directories with a TTL",
                shown(&path)
            ));
        }
        Ok(expiring)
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

fn unread(path: &[u8], cause: impl std::fmt::Display) -> CommandError {
    CommandError::failure(format!("cannot read the directory {}: {cause}", shown(path)))
        .with_hint("nothing was written; run the command again, or raise --command-timeout")
}

fn failed(path: &[u8], cause: impl std::fmt::Display) -> CommandError {
    CommandError::failure(format!("cannot restore the directory {}: {cause}", shown(path)))
}
