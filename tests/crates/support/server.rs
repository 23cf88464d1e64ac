//! Runs one member, Callboard or etcd, as a real process on free loopback ports.
//!
//! Its data directory and log are in a temporary directory.

use std::env;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use rustls::ClientConfig;
use tempfile::TempDir;

use crate::clock::poll;
use crate::http::Client;
use crate::process::{Process, WAIT, free_addr};
use crate::{matrix, programs};

/// Flags that allow a TTL of one second, and let etcd start quickly. They are only for a single
/// member: in a cluster, a busy machine would cause elections that the test does not expect.
pub const SHORT_TIMEOUTS: [&str; 2] = ["--heartbeat-interval=20", "--election-timeout=200"];

/// A member whose ports and directory are preserved across restarts. It is killed when dropped.
#[derive(Debug)]
pub struct Server {
    /// The process of the last start, which is dropped before its directory.
    process: Option<Process>,
    is_running: bool,
    dir: TempDir,
    binary: PathBuf,
    /// The arguments that precede the flags.
    leading_args: Vec<String>,
    flags: Vec<String>,
    /// Additional environment variables.
    variables: Vec<(&'static str, String)>,
    client: SocketAddr,
    peer: SocketAddr,
    https: Option<(SocketAddr, Arc<ClientConfig>)>,
}

impl Server {
    /// Starts a single member with an empty data directory and waits until it is ready. `flags` are
    /// added to the usual ones.
    pub fn start(flags: &[&str]) -> Self {
        Self::prepare(flags).started()
    }

    /// Like [`Server::start`], but does not start the process yet.
    pub fn prepare(flags: &[&str]) -> Self {
        Self::named("n1").alone().with(flags)
    }

    /// Starts a single member with HTTP and HTTPS client listeners, and returns it with the HTTPS
    /// address. `flags` must specify the certificate.
    pub fn start_with_tls(flags: Vec<String>) -> (Self, SocketAddr) {
        let [tls, plain, peer] = free_addrs();
        let server = Self::at([plain, peer]).alone().with([
            format!("--listen-client-urls=http://{plain},https://{tls}"),
            format!("--advertise-client-urls=https://{tls}"),
        ]);
        (server.with(flags).started(), tls)
    }

    /// Prepares a member that has a name, a data directory, and URLs with free ports.
    pub fn named(name: &str) -> Self {
        Self::at(free_addrs()).with([format!("--name={name}")])
    }

    /// Prepares a member that has a data directory, and URLs with these client and peer addresses.
    /// Outside the long runs, its WAL segments are small, because each start reads a whole one.
    pub fn at(addrs: [SocketAddr; 2]) -> Self {
        let mut server = Self::in_dir(&env::temp_dir(), addrs);
        if !matrix::is_complete() {
            server.leading_args.push("--wal-segment-bytes=8388608".to_owned());
        }
        server
    }

    /// Like [`Server::at`], with WAL segments of the default size in a directory below `parent`.
    pub fn in_dir(parent: &Path, [client, peer]: [SocketAddr; 2]) -> Self {
        let dir = tempfile::Builder::new().prefix("callboard-test-").tempdir_in(parent).unwrap();
        let flags = vec![
            format!("--data-dir={}", dir.path().join("data").display()),
            format!("--listen-client-urls=http://{client}"),
            format!("--advertise-client-urls=http://{client}"),
            format!("--listen-peer-urls=http://{peer}"),
            format!("--initial-advertise-peer-urls=http://{peer}"),
        ];
        Self {
            process: None,
            is_running: false,
            dir,
            binary: programs::callboard(),
            leading_args: vec!["serve".to_owned()],
            flags,
            variables: Vec::new(),
            client,
            peer,
            https: None,
        }
    }

    /// Prepares `callboard serve` with only the flags that `flags` returns for its data directory.
    /// `client` and `peer` are its addresses.
    pub fn of_flags(
        client: SocketAddr,
        peer: SocketAddr,
        flags: impl FnOnce(&Path) -> Vec<String>,
    ) -> Self {
        let server = Self::in_dir(&env::temp_dir(), [client, peer]);
        Self { flags: flags(&server.data_dir()), ..server }
    }

    /// Adds flags for all starts. A flag overrides an earlier one of the same name.
    #[must_use]
    pub fn with(mut self, flags: impl IntoIterator<Item: AsRef<str>>) -> Self {
        self.flags.extend(flags.into_iter().map(|flag| flag.as_ref().to_owned()));
        self
    }

    /// Replaces files in `/etc`, for this member only, with files of the same names in
    /// [`Server::dir`].
    #[must_use]
    pub fn with_etc_files(mut self, files: &[(&str, &str)]) -> Self {
        let mut steps = Vec::new();
        for (name, text) in files {
            std::fs::write(self.dir().join(name), text).unwrap();
            steps.push(format!(r#"mount --bind "$0/{name}" /etc/{name} && "#));
        }
        let script = steps.concat() + r#"exec "$@""#;
        let (dir, binary) = (self.dir().to_owned(), self.binary.clone());
        let args = ["-Urm", "sh", "-c", &script, dir.to_str().unwrap()];
        programs::require_namespaces(&args);
        self.set_command("unshare", &[&args[..], &[binary.to_str().unwrap(), "serve"]].concat());
        self
    }

    /// Makes the member the only founder of its cluster.
    #[must_use]
    pub fn alone(self) -> Self {
        let flag = format!("--initial-cluster={}", initial_cluster([&self]));
        self.with([flag])
    }

    /// Changes all URLs to https, and makes [`Server::client`] use `config`. The client address
    /// remains for probes and metrics. Other flags must specify the certificates.
    #[must_use]
    pub fn with_https(mut self, config: Arc<ClientConfig>) -> Self {
        let (https, metrics, peer) = (free_addr(), self.client, self.peer);
        self.https = Some((https, config));
        self.with([
            format!("--listen-client-urls=https://{https}"),
            format!("--advertise-client-urls=https://{https}"),
            format!("--listen-metrics-urls=http://{metrics}"),
            format!("--listen-peer-urls=https://{peer}"),
            format!("--initial-advertise-peer-urls=https://{peer}"),
        ])
    }

    /// Starts the process and waits until it is ready.
    #[must_use]
    pub fn started(mut self) -> Self {
        self.spawn();
        self.wait_ready();
        self
    }

    /// Uses another Callboard binary for all later starts.
    pub fn set_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.binary);
    }

    /// Replaces `callboard serve`, and its small WAL segments, for all later starts.
    pub fn set_command(&mut self, program: impl Into<PathBuf>, args: &[&str]) {
        self.binary = program.into();
        self.leading_args = args.iter().map(ToString::to_string).collect();
    }

    /// Uses Callboard under the name `etcd` for all later starts, as in the container image.
    pub fn set_callboard_as_etcd(&mut self) {
        let link = self.dir().join("etcd");
        if !link.exists() {
            symlink(programs::callboard(), &link).unwrap();
        }
        self.set_command(link, &[]);
    }

    /// Starts the process without waiting for it.
    pub fn spawn(&mut self) {
        self.spawn_with(&[]);
    }

    /// Starts the process with additional environment variables, for this and all later starts.
    pub fn spawn_with_variables(&mut self, variables: &[(&'static str, String)]) {
        self.variables = variables.to_vec();
        self.spawn();
    }

    /// Starts the process with additional flags, for this start only.
    pub fn spawn_with(&mut self, flags: &[&str]) {
        assert!(!self.is_running, "it runs already");
        raise_open_file_limit();
        let mut command = Command::new(&self.binary);
        // The server would take the variables of the test run for options, or warn about them.
        for (name, _) in env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("CALLBOARD_") || text.starts_with("ETCD_") {
                command.env_remove(&name);
            }
        }
        command.args(&self.leading_args).args(&self.flags).args(flags).envs(self.variables.clone());
        self.process = Some(Process::spawn_logged(&mut command, self.dir().join("log")));
        self.is_running = true;
    }

    /// Restarts the process with the same directory and ports, killing it first if necessary.
    pub fn restart(&mut self) {
        self.kill();
        self.spawn();
        self.wait_ready();
    }

    /// Waits until `/readyz` responds with 200.
    pub fn wait_ready(&mut self) {
        self.wait_for_ok("/readyz", WAIT);
    }

    /// Waits until a request for `path` at the client address gets status 200.
    pub fn wait_for_ok(&mut self, path: &str, timeout: Duration) {
        let addr = self.client;
        let is_ok = || Client::new(addr).get(path).is_ok_and(|response| response.status() == 200);
        self.process_mut().wait_until(&format!("passing {path}"), timeout, is_ok);
    }

    /// Waits until the process accepts connections, ready or not: a learner is never ready.
    pub fn wait_listening(&mut self) {
        let addr = self.client;
        self.process_mut().wait_listening(addr);
    }

    /// Waits until the cumulative log contains `text`, and therefore all earlier lines.
    #[track_caller]
    pub fn wait_for_log(&self, text: &str) {
        self.wait_for_log_count(text, 1);
    }

    /// Waits until the cumulative log contains `text` at least `count` times.
    #[track_caller]
    pub fn wait_for_log_count(&self, text: &str, count: usize) {
        let logged = poll(WAIT, || (self.log().matches(text).count() >= count).then_some(()));
        assert!(logged.is_some(), "{text:?} is not logged {count} time(s) within {WAIT:?}");
    }

    /// Waits until the process exits on its own.
    pub fn wait_exit(&mut self) -> ExitStatus {
        let status = self.process_mut().wait_exit();
        self.is_running = false;
        status
    }

    /// Sends SIGTERM and waits for the graceful shutdown.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait_exit()
    }

    /// Kills the process with SIGKILL, so that it cannot sync or log anything further.
    pub fn kill(&mut self) {
        if self.is_running {
            self.process_mut().kill();
            self.is_running = false;
        }
    }

    pub fn signal(&self, signal: Signal) {
        self.process().signal(signal);
    }

    /// Returns the exit status if the process has exited on its own and has not been waited for.
    pub fn exited(&mut self) -> Option<ExitStatus> {
        self.process.as_mut().filter(|_| self.is_running)?.exited()
    }

    /// Returns whether the process has been started, and neither stopped nor waited for.
    pub fn is_running(&self) -> bool {
        self.is_running
    }

    pub fn pid(&self) -> u32 {
        self.process().pid()
    }

    /// Returns the log, accumulated over all restarts. A member writes it in the background, so the
    /// latest lines may be missing until it exits, and [`Server::kill`] may lose them. Use
    /// [`Server::wait_for_log`] to expect a line.
    pub fn log(&self) -> String {
        self.process.as_ref().map_or_default(Process::log)
    }

    /// Returns a new client.
    pub fn client(&self) -> Client {
        match &self.https {
            Some((addr, config)) => Client::new(*addr).tls(Arc::clone(config)),
            None => Client::new(self.client),
        }
    }

    pub fn client_addr(&self) -> SocketAddr {
        self.client
    }

    /// Returns the client address as `host:port`.
    pub fn endpoint(&self) -> String {
        self.client.to_string()
    }

    pub fn peer_addr(&self) -> SocketAddr {
        self.peer
    }

    /// Returns the peer URL that the flags advertise.
    pub fn peer_url(&self) -> &str {
        self.flag("--initial-advertise-peer-urls=").expect("it has a peer URL")
    }

    /// Returns the directory that contains the data directory. Tests may put files there.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the data directory, for tests that inspect or corrupt it.
    pub fn data_dir(&self) -> PathBuf {
        self.dir().join("data")
    }

    fn flag(&self, prefix: &str) -> Option<&str> {
        self.flags.iter().rev().find_map(|flag| flag.strip_prefix(prefix))
    }

    fn process(&self) -> &Process {
        self.process.as_ref().filter(|_| self.is_running).expect("it runs")
    }

    fn process_mut(&mut self) -> &mut Process {
        self.process.as_mut().filter(|_| self.is_running).expect("it runs")
    }
}

/// Raises the soft limit of this process. Concurrent tests share it, and together open more
/// connections than the usual 1024.
fn raise_open_file_limit() {
    const OPEN_FILES: u64 = 65_536;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(u64::MAX).min(OPEN_FILES);
    if current.is_some_and(|current| current < wanted) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }).unwrap();
    }
}

/// Returns the `initial-cluster` value that lists these members.
pub fn initial_cluster<'a>(members: impl IntoIterator<Item = &'a Server>) -> String {
    let entry =
        |it: &Server| format!("{}={}", it.flag("--name=").unwrap_or("default"), it.peer_url());
    members.into_iter().map(entry).collect::<Vec<_>>().join(",")
}

/// Returns free loopback addresses.
pub fn free_addrs<const N: usize>() -> [SocketAddr; N] {
    [(); N].map(|()| free_addr())
}
