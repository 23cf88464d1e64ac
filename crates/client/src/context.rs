//! State shared by all commands: options, client and output.

use std::{
    cell::{Cell, OnceCell},
    ffi::OsStr,
    fmt::{self, Write as _},
    io::{self, IsTerminal as _, Write as _},
    mem,
    path::PathBuf,
    time::Duration,
};

use callboard_common::{dial::split_endpoints, quoting::shell_quoted};
use tokio::time::sleep;

use crate::{
    error::CommandError,
    input::password,
    local_data::LocalData,
    output::{Output, Report},
    rpc::{
        ClientConfigError, RpcError,
        api::Rpc,
        client::{Client, Credentials},
        discovery,
        server_error::ServerErrorKind,
    },
    settings::{self, DEFAULT_ENDPOINT, Environment, GlobalArgs, Program},
};

/// The delay before a request is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// State shared by all commands.
pub struct Context {
    /// The global options.
    pub global: GlobalArgs,
    /// The name the binary was invoked as.
    pub program: Program,
    pub output: Output,
    pub environment: Environment,
    /// Access to the files of a stopped member.
    pub local_data: &'static dyn LocalData,
    /// Suppresses notes and progress while the command runs full-screen.
    pub is_quiet: Cell<bool>,
    /// The number of operations in the smallest transaction that has exceeded `--max-txn-ops`.
    pub rejected_operations: Cell<Option<usize>>,
    client: OnceCell<Client>,
}

impl Context {
    pub fn new(
        global: GlobalArgs,
        program: Program,
        environment: Environment,
        local_data: &'static dyn LocalData,
    ) -> Context {
        let no_color =
            environment.get(OsStr::new("NO_COLOR")).is_some_and(|value| !value.is_empty());
        let is_etcdctl = program != Program::Callboard;
        let output = Output::new(global.write_out, global.hex, is_etcdctl, no_color);
        Context {
            global,
            program,
            output,
            environment,
            local_data,
            is_quiet: Cell::new(false),
            rejected_operations: Cell::new(None),
            client: OnceCell::new(),
        }
    }

    /// Returns an environment variable if it is valid UTF-8.
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.environment.get(OsStr::new(name))?.to_str()
    }

    /// Returns the client for the cluster. The first call creates it.
    pub async fn client(&self) -> Result<&Client, CommandError> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        let endpoints = self.endpoints().await?;
        let client = Client::new(&self.global, endpoints, self.credentials()?)?;
        Ok(self.client.get_or_init(|| client))
    }

    /// Whether the command has a user, but has not reached any server to log in.
    pub fn is_login_pending(&self) -> bool {
        self.client.get().is_some_and(Client::is_login_pending)
    }

    /// As `etcdctl` with a user, fails unless a server can be reached. The original logs in before
    /// it runs a command, even one that would otherwise tolerate unreachable endpoints.
    pub async fn connect_for_login(&self) -> Result<(), CommandError> {
        let client = self.client().await?;
        if self.global.is_etcdctl && client.is_login_pending() {
            client.wait_for_endpoint(self.global.command_timeout()).await?;
        }
        Ok(())
    }

    /// Sends a request to the cluster. A long-running command repeats it while the cluster is
    /// overloaded, which is safe because a rejected request has had no effect.
    pub async fn call<R: Rpc>(&self, request: R) -> Result<R::Response, CommandError> {
        let (client, limit) = (self.client().await?, self.global.command_timeout());
        if !self.global.is_long_running {
            return Ok(client.call(request, limit).await?);
        }
        let is_overload = |error: &RpcError| error.is(ServerErrorKind::TooManyRequests);
        Ok(Box::pin(self.retry(client, request, limit, is_overload)).await?)
    }

    /// Sends an idempotent request until it succeeds or fails with an error that is not temporary.
    /// `limit` applies to each attempt.
    pub async fn call_until_served<R: Rpc>(
        &self,
        client: &Client,
        request: R,
        limit: Duration,
    ) -> Result<R::Response, RpcError> {
        self.retry(client, request, limit, RpcError::is_temporary).await
    }

    async fn retry<R: Rpc>(
        &self,
        client: &Client,
        request: R,
        limit: Duration,
        is_retried: fn(&RpcError) -> bool,
    ) -> Result<R::Response, RpcError> {
        let mut has_failed = false;
        loop {
            let response = client.call(request.clone(), limit).await;
            let endpoint = client.current_endpoint();
            match &response {
                Err(error) if is_retried(error) => {
                    if !mem::replace(&mut has_failed, true) {
                        let cause = error.cause();
                        self.note(format_args!("request to {endpoint} failed: {cause}; retrying"));
                    }
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                Ok(_) if has_failed => self.note(format_args!("{endpoint} is responding again")),
                _ => {}
            }
            return response;
        }
    }

    pub fn print(&self, report: &dyn Report) -> Result<(), CommandError> {
        self.output.print(report)
    }

    /// Prints a message about the progress of a command to standard error. etcdctl has no such
    /// messages.
    pub fn note(&self, message: impl fmt::Display) {
        if self.program == Program::Callboard && !self.is_quiet.get() {
            _ = writeln!(io::stderr(), "callboard: {message}");
        }
    }

    /// Prints a non-fatal error.
    pub fn note_error(&self, error: &CommandError) {
        let message = error.explanation.as_ref().unwrap_or(&error.message);
        self.note(message.replace('\n', "\n  "));
    }

    /// Returns `command` with the connection options needed to reach the same cluster, unless it
    /// already has them. Options from environment variables or a saved context are omitted because
    /// they still apply.
    pub fn command_line(&self, command: &str) -> String {
        let global = &self.global;
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let endpoints = Some(global.endpoints.join(","));
        let options = [
            (
                "endpoints",
                endpoints.filter(|it| it != DEFAULT_ENDPOINT || global.context.is_some()),
            ),
            ("discovery-srv", global.discovery_srv.clone()),
            ("cacert", path(&global.cacert)),
            ("cert", path(&global.cert)),
            ("key", path(&global.key)),
            // The command prompts for the password.
            (
                "user",
                global
                    .user
                    .as_deref()
                    .map(|user| user.split(':').next().unwrap_or(user).to_owned()),
            ),
        ];
        let mut line = "callboard".to_owned();
        if global.given.is_flag("context") {
            let name = global.context.as_deref().unwrap_or_default();
            _ = write!(line, " --context {}", shell_quoted(name));
        }
        // A context's user applies only to its endpoints.
        let is_from_context = |name| {
            global.context.is_some()
                && !global.given.contains(name)
                && !(name == "user" && command.contains("--endpoints "))
        };
        for (name, value) in options {
            let is_variable = |value: &String| {
                settings::variables(name)
                    .iter()
                    .any(|variable| self.variable(variable) == Some(value))
            };
            let is_supplied = command.contains(&format!("--{name} ")) || is_from_context(name);
            let value = value.filter(|it| !it.is_empty() && !is_supplied && !is_variable(it));
            if let Some(value) = value {
                _ = write!(line, " --{name} {}", shell_quoted(&value));
            }
        }
        format!("{line} {command}")
    }

    /// Whether the user can answer prompts.
    pub fn is_interactive(&self) -> bool {
        io::stdin().is_terminal() && io::stderr().is_terminal() && self.output.is_human_readable
    }

    /// Prompts for confirmation. Assumes yes when not interactive, so that scripts proceed.
    pub fn confirm(&self, question: &str) -> Result<bool, CommandError> {
        if self.is_interactive() { self.ask(question) } else { Ok(true) }
    }

    /// Asks a yes/no question.
    pub fn ask(&self, question: &str) -> Result<bool, CommandError> {
        crate::input::ask_yes_or_no(question)
    }

    /// Returns the configured endpoints, or those discovered through a domain's DNS records.
    pub async fn endpoints(&self) -> Result<Vec<String>, CommandError> {
        let Some(domain) = self.global.discovery_srv.as_ref().filter(|it| !it.is_empty()) else {
            let endpoints = split_endpoints(&self.global.endpoints);
            if endpoints.is_empty() {
                return Err(ClientConfigError::NoEndpoints.into());
            }
            return Ok(endpoints);
        };
        let name = self.global.discovery_srv_name.as_deref();
        discovery::client_endpoints(domain, name, self.global.insecure_discovery).await.map_err(
            |cause| {
                CommandError::unreachable(format!(
                    "cannot discover endpoints for {domain}: {cause}"
                ))
            },
        )
    }

    /// Returns the user's name and password.
    fn credentials(&self) -> Result<Option<Credentials>, CommandError> {
        let GlobalArgs { user, password, .. } = &self.global;
        password::credentials(self.program, user.as_deref(), password.as_deref(), "Password: ")
    }
}
