//! State shared by all v2 commands: options from flags and environment variables, client and
//! output.

use std::{
    collections::HashMap,
    ffi::{OsStr, OsString},
    io::{self, Write as _},
    path::PathBuf,
    time::{Duration, Instant},
};

use callboard_client::{
    error::CommandError,
    output::{Output, Text},
    rpc::discovery,
    settings::{self, Format},
    v2::client::{Client, ClientError, Endpoint, go_text},
};
use callboard_common::{
    go_values::parse_bool,
    http1::HttpClient,
    tls::{Dialer, FileSetting, TlsConfig, TlsError},
};

use super::{flags::Parsed, member_list};

/// Exit status: the arguments are invalid.
pub const BAD_ARGUMENTS: u8 = 128;
/// Exit status: no endpoint can be reached.
pub const BAD_CONNECTION: u8 = 2;
/// Exit status: the request failed.
pub const SERVER_ERROR: u8 = 4;
/// Exit status: a member is not healthy.
pub const NOT_HEALTHY: u8 = 5;

const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);
const DEFAULT_TOTAL_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(30);

/// Why a command failed.
#[derive(Debug, PartialEq, Eq)]
pub struct V2CommandError {
    /// The exit status.
    pub status: u8,
    /// The text for standard error.
    pub message: String,
}

impl V2CommandError {
    /// Creates an error with exit status 1.
    pub fn new(message: impl Into<String>) -> V2CommandError {
        V2CommandError { status: 1, message: message.into() }
    }

    /// Creates an error for missing arguments.
    pub fn arguments(message: &str) -> V2CommandError {
        V2CommandError { status: BAD_ARGUMENTS, message: format!("Error:  {message}") }
    }

    /// Creates an error that includes the errors of all endpoints.
    pub fn with_detail(status: u8, error: &ClientError) -> V2CommandError {
        let detail = error.detail().map_or_default(|detail| format!("\n{detail}"));
        V2CommandError { status, message: format!("Error:  {error}{detail}") }
    }
}

impl From<CommandError> for V2CommandError {
    fn from(error: CommandError) -> V2CommandError {
        V2CommandError { status: error.status as u8, message: error.message }
    }
}

/// State shared by all v2 commands.
pub struct V2Context {
    /// The global flags.
    global: Parsed,
    environment: HashMap<OsString, OsString>,
    output: Output,
}

impl V2Context {
    pub fn new(global: Parsed, environment: HashMap<OsString, OsString>) -> V2Context {
        V2Context { global, environment, output: Output::new(Format::Simple, false, true, true) }
    }

    /// Returns the output format: `simple`, `extended`, `json`, or an unknown one.
    pub fn format(&self) -> String {
        let format = self.global.text("output").to_string_lossy().into_owned();
        if format.is_empty() { "simple".to_owned() } else { format }
    }

    pub fn print(&self, write: impl FnOnce(&mut Text)) -> Result<(), V2CommandError> {
        let mut text = self.output.text();
        write(&mut text);
        Ok(self.output.write(&text.into_bytes())?)
    }

    /// Returns the deadline for a request sent now.
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.total_timeout()
    }

    fn total_timeout(&self) -> Duration {
        self.global.duration("total-timeout").unwrap_or(DEFAULT_TOTAL_TIMEOUT)
    }

    /// Creates a client and syncs its endpoints with the member list, unless syncing is disabled.
    pub async fn client(&self) -> Result<Client, V2CommandError> {
        let client = self.client_without_sync().await?;
        let is_debug = self.global.is_on("debug");
        if !self.global.is_on("no-sync") {
            let log = |text: String| {
                if is_debug {
                    _ = writeln!(io::stderr(), "{text}");
                }
            };
            let given = client.endpoint_urls().join(",");
            log(format!("start to sync cluster using endpoints({given})"));
            match member_list::sync(&client, self.deadline()).await {
                Err(error @ ClientError::NoEndpoints) => {
                    let message = format!(
                        "etcd cluster has no published client endpoints.\nTry '--no-sync' if you want to access \
                         non-published client endpoints({given}).\nError:  {error}"
                    );
                    return Err(V2CommandError { status: SERVER_ERROR, message });
                }
                Err(error) if error.is_unreachable() => {
                    return Err(V2CommandError::with_detail(BAD_CONNECTION, &error));
                }
                // After any other error, the command may still succeed with the configured
                // endpoints.
                _ => {}
            }
            log(format!("got endpoints({}) after sync", client.endpoint_urls().join(",")));
        }
        if is_debug {
            _ = writeln!(io::stderr(), "Cluster-Endpoints: {}", client.endpoint_urls().join(", "));
        }
        Ok(client)
    }

    /// Creates a client for the configured endpoints.
    pub async fn client_without_sync(&self) -> Result<Client, V2CommandError> {
        let (domain, is_insecure) = self.discovery_domain();
        let endpoints = self.endpoints(domain.as_deref(), is_insecure).await?;
        let http = self.http_client(domain.filter(|_| !is_insecure))?;
        let user = self.setting("username").map(|user| user_and_password(&user, "Password: "));
        let timeout = self.global.duration("timeout").unwrap_or(DEFAULT_TIMEOUT);
        let timeout = Some(timeout).filter(|timeout| !timeout.is_zero());
        let is_debug = self.global.is_on("debug");
        Ok(Client::new(http, endpoints, user.transpose()?, timeout, is_debug))
    }

    async fn endpoints(
        &self,
        domain: Option<&str>,
        is_insecure: bool,
    ) -> Result<Vec<Endpoint>, V2CommandError> {
        let mut urls = Vec::new();
        if let Some(domain) = domain {
            let name = self.setting("discovery-srv-name");
            urls = discovery::client_endpoints(domain, name.as_deref(), true)
                .await
                .map_err(|error| V2CommandError::new(format!("dns lookup errors: {error}")))?;
            urls.retain(|url| {
                let is_accepted = is_insecure || !url.starts_with("http://");
                if !is_accepted {
                    _ = writeln!(io::stderr(), "ignoring discovered insecure endpoint {url:?}");
                }
                is_accepted
            });
        }
        if urls.is_empty() {
            let mut names = ["endpoints", "endpoint", "peers"].into_iter();
            let given = names.find_map(|name| self.setting(name));
            let given = given.unwrap_or_else(|| DEFAULT_ENDPOINTS.to_owned());
            urls = given.split(',').map(|url| url.trim().to_owned()).collect();
            urls.retain(|url| !url.is_empty());
        }
        let parsed = urls.iter().map(|url| {
            let invalid =
                || V2CommandError::new(format!("endpoint {url:?} is not a URL or host:port"));
            Endpoint::parse(url).ok_or_else(invalid)
        });
        parsed.collect()
    }

    fn http_client(&self, server_name: Option<String>) -> Result<HttpClient, V2CommandError> {
        let file = |name| {
            let path = PathBuf::from(self.setting(name)?);
            Some(FileSetting { name, path })
        };
        let tls = TlsConfig {
            cert_file: file("cert-file"),
            key_file: file("key-file"),
            ca_file: file("ca-file"),
            ..TlsConfig::default()
        };
        if tls.cert_file.is_some() != tls.key_file.is_some() {
            let path = |file: &Option<FileSetting>| {
                file.as_ref().map_or_default(|file| file.path.display().to_string())
            };
            return Err(V2CommandError::new(format!(
                "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                path(&tls.key_file),
                path(&tls.cert_file)
            )));
        }
        let dialer = Dialer::new(tls, server_name).map_err(|error| {
            V2CommandError::new(match &error {
                TlsError::File { path, error, .. } => {
                    format!("open {}: {}", path.display(), go_text(error))
                }
                error => error.to_string(),
            })
        })?;
        Ok(HttpClient::new(dialer, self.total_timeout().min(CONNECT_TIMEOUT_MAX)))
    }

    /// Returns the domain for DNS discovery, and whether endpoints without TLS are accepted from
    /// it.
    fn discovery_domain(&self) -> (Option<String>, bool) {
        let is_insecure = self.global.is_on("insecure-discovery")
            || self
                .variable("insecure-discovery")
                .is_some_and(|value| parse_bool(&value) != Some(false));
        (self.setting("discovery-srv"), is_insecure)
    }

    /// Returns an option from its flag, falling back to its environment variable. Empty values are
    /// ignored.
    fn setting(&self, name: &str) -> Option<String> {
        let flag = self.global.text(name).to_string_lossy().into_owned();
        if flag.is_empty() { self.variable(name) } else { Some(flag) }
    }

    fn variable(&self, name: &str) -> Option<String> {
        let names = settings::variables(name);
        // CALLBOARD_CERT_FILE and CALLBOARD_KEY_FILE are server options.
        let names = names.iter().skip(usize::from(name.ends_with("-file")));
        let mut values = names.filter_map(|name| self.environment.get(OsStr::new(name)));
        Some(values.find(|value| !value.is_empty())?.to_string_lossy().into_owned())
    }
}

/// Splits `NAME:PASSWORD`, prompting for the password if it is missing.
pub fn user_and_password(text: &str, prompt: &str) -> Result<(String, String), V2CommandError> {
    match text.split_once(':') {
        Some((name, password)) => Ok((name.to_owned(), password.to_owned())),
        None => Ok((
            text.to_owned(),
            callboard_client::input::password::ask(
                callboard_client::settings::Program::Etcdctl,
                prompt,
            )?,
        )),
    }
}
