//! Requests to a running cluster, with a certificate from its directory. Connection variables do
//! not apply, so a change never goes to another cluster.

use std::time::Duration;

use callboard_client::{
    error::CommandError,
    rpc::{RpcError, api::Rpc, client::Client, server_error::ServerErrorKind},
    settings::GlobalArgs,
};
use callboard_common::http1::HttpClient;
use clap::Parser;
use futures_util::future::join_all;
use tokio::{
    runtime::{Builder, Runtime},
    time::{Instant, sleep},
};

use super::directory::ClusterDir;
use crate::{
    storage::mvcc::auth::ROOT,
    tls::{Dialer, FileSetting, TlsConfig},
};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request is repeated. Members that have just started need an election, and accept a
/// new member only after five seconds, and once the previous one has been promoted.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(250);

#[derive(Parser)]
struct DefaultOptions {
    #[command(flatten)]
    global: GlobalArgs,
}

pub(super) fn runtime() -> Result<Runtime, CommandError> {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| CommandError::io("cannot start", &error))
}

/// Requests a path from each endpoint as `root`, and returns the bodies of the successful
/// responses.
pub(super) fn fetch_from_each(
    dir: &ClusterDir,
    endpoints: &[String],
    path: &str,
) -> Vec<Result<String, CommandError>> {
    let fetch = async |endpoint: &String| {
        let context = dir.context(ROOT, Vec::new())?;
        let file = |name, path: Option<_>| path.map(|path| FileSetting { name, path });
        let tls = TlsConfig {
            cert_file: file("cert", context.cert),
            key_file: file("key", context.key),
            ca_file: file("cacert", context.cacert),
            ..TlsConfig::default()
        };
        let dialer = Dialer::new(tls, None).map_err(|it| CommandError::failure(it.to_string()))?;
        let url =
            if endpoint.contains("://") { endpoint.clone() } else { format!("https://{endpoint}") };
        let response =
            HttpClient::new(dialer, CALL_TIMEOUT).fetch(&url, path, None, CALL_TIMEOUT).await;
        let response = response.map_err(|error| CommandError::failure(error.to_string()))?;
        if !response.status().is_success() {
            return Err(CommandError::failure(format!("status {}", response.status())));
        }
        Ok(String::from_utf8_lossy(response.body()).into_owned())
    };
    match runtime() {
        Ok(runtime) => runtime.block_on(join_all(endpoints.iter().map(fetch))),
        Err(error) => {
            endpoints.iter().map(|_| Err(CommandError::failure(&error.message))).collect()
        }
    }
}

/// A blocking gRPC client that acts as one of the users in the directory.
pub(super) struct Connection {
    client: Client,
    runtime: Runtime,
}

impl Connection {
    /// Creates a client that presents the certificate of `user`.
    pub fn new(dir: &ClusterDir, user: &str, endpoints: &[String]) -> Result<Self, CommandError> {
        let mut options = DefaultOptions::parse_from(["callboard"]).global;
        dir.context(user, endpoints.to_vec())?.complete(&mut options)?;
        let runtime = runtime()?;
        let client = runtime.block_on(async { Client::new(&options, endpoints.to_vec(), None) })?;
        Ok(Connection { client, runtime })
    }

    /// Sends a request, and repeats it while the cluster is unavailable.
    pub fn call<R: Rpc>(&self, request: R) -> Result<R::Response, RpcError> {
        self.runtime.block_on(async {
            let deadline = Instant::now() + RETRY_TIMEOUT;
            loop {
                match self.client.call(request.clone(), CALL_TIMEOUT).await {
                    Err(error) if may_pass(&error) && Instant::now() < deadline => {}
                    response => return response,
                }
                sleep(RETRY_DELAY).await;
            }
        })
    }

    /// Sends a request without repeating it.
    pub fn call_once<R: Rpc>(&self, request: R) -> Result<R::Response, RpcError> {
        self.runtime.block_on(self.client.call(request, CALL_TIMEOUT))
    }

    /// Sends a command's first request. An error says what the command needs.
    pub fn first_call<R: Rpc>(&self, request: R) -> Result<R::Response, CommandError> {
        self.call(request).map_err(|error| {
            let hint = "nothing was changed; this command needs a quorum of running members";
            CommandError::from(error).with_hint(hint)
        })
    }

    /// Returns the endpoint that has responded last.
    pub fn endpoint(&self) -> &str {
        self.client.current_endpoint()
    }
}

fn may_pass(error: &RpcError) -> bool {
    error.is_temporary() || error.is(ServerErrorKind::TooManyLearners)
}
