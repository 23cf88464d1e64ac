//! Runs a real `callboard serve` process on free loopback ports.
//!
//! Its data directory and log are in a temporary directory. The process is killed when dropped. If
//! a test fails, the end of the log is printed.

use std::fs::{self, OpenOptions};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::clock::poll;
use super::http::Client;
use super::process::free_addr;

/// The timeout for startup and graceful shutdown. It is generous because the machine may be busy.
const START_WAIT: Duration = Duration::from_secs(30);

/// Number of log lines printed when a test fails.
const LOG_LINES_SHOWN: usize = 60;

/// A server process whose ports and directory are preserved across restarts.
#[derive(Debug)]
pub struct Server {
    dir: tempfile::TempDir,
    binary: PathBuf,
    args: Vec<String>,
    client: SocketAddr,
    peer: SocketAddr,
    child: Option<Child>,
    /// Additional environment variables.
    variables: Vec<(&'static str, String)>,
}

impl Server {
    /// Starts a single member with an empty data directory and waits until it is ready. `flags` are
    /// added to the usual ones.
    pub fn start(flags: &[&str]) -> Self {
        let mut server = Self::prepare(flags);
        server.spawn();
        server.wait_ready();
        server
    }

    /// Chooses ports and a directory, but does not start the process yet.
    pub fn prepare(flags: &[&str]) -> Self {
        let dir = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
        let [client, peer] = free_addrs();
        let data_dir = dir.path().join("data").display().to_string();
        let args = [
            "serve".to_owned(),
            "--name=n1".to_owned(),
            format!("--data-dir={data_dir}"),
            format!("--listen-client-urls=http://{client}"),
            format!("--advertise-client-urls=http://{client}"),
            format!("--listen-peer-urls=http://{peer}"),
            format!("--initial-advertise-peer-urls=http://{peer}"),
            format!("--initial-cluster=n1=http://{peer}"),
        ];
        let args = args.into_iter().chain(flags.iter().map(ToString::to_string)).collect();
        let binary = env!("CARGO_BIN_EXE_callboard").into();
        Self { dir, binary, args, client, peer, child: None, variables: Vec::new() }
    }

    /// Prepares a process that gets only the flags that `flags` returns for its data directory.
    /// `client` and `peer` are its addresses.
    pub fn of_flags(
        client: SocketAddr,
        peer: SocketAddr,
        flags: impl FnOnce(&Path) -> Vec<String>,
    ) -> Self {
        let dir = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
        let args = flags(&dir.path().join("data"));
        let binary = env!("CARGO_BIN_EXE_callboard").into();
        Self { dir, binary, args, client, peer, child: None, variables: Vec::new() }
    }

    /// Starts a single member with HTTP and HTTPS client listeners, and returns it with the HTTPS
    /// address. `flags` must specify the certificate.
    pub fn start_with_tls(flags: Vec<String>) -> (Self, SocketAddr) {
        let [tls, plain, peer] = free_addrs();
        let mut server = Self::of_flags(plain, peer, |data_dir| {
            let member_flags = [
                "serve".to_owned(),
                format!("--data-dir={}", data_dir.display()),
                format!("--listen-client-urls=http://{plain},https://{tls}"),
                format!("--advertise-client-urls=https://{tls}"),
                format!("--listen-peer-urls=http://{peer}"),
                format!("--initial-advertise-peer-urls=http://{peer}"),
                format!("--initial-cluster=default=http://{peer}"),
            ];
            member_flags.into_iter().chain(flags).collect()
        });
        server.spawn();
        server.wait_ready();
        (server, tls)
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(self.child.as_ref().expect("it runs")), signal).unwrap();
    }

    /// Waits until the process exits on its own.
    pub fn wait_exit(&mut self) -> ExitStatus {
        let status = poll(START_WAIT, || self.exited()).expect("it ends by itself");
        self.child = None;
        status
    }

    /// Returns whether the process has been started and not killed.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Uses another binary for all later starts.
    pub fn set_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.binary);
    }

    /// Waits until the cumulative log contains `text`.
    pub fn wait_for_log(&self, text: &str) {
        let logged = poll(START_WAIT, || self.log().contains(text).then_some(()));
        assert!(logged.is_some(), "{text:?} is not logged within {START_WAIT:?}");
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
        assert!(self.child.is_none(), "it runs already");
        let log = OpenOptions::new().create(true).append(true).open(self.log_path()).unwrap();
        let mut command = Command::new(&self.binary);
        // The server would take the variables of the test run for options, or warn about them.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("CALLBOARD_") || text.starts_with("ETCD_") {
                command.env_remove(&name);
            }
        }
        let child = command
            .args(&self.args)
            .args(flags)
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        self.child = Some(child);
    }

    /// Waits until `/readyz` responds with 200.
    pub fn wait_ready(&mut self) {
        let addr = self.client;
        let ready = poll(START_WAIT, || {
            if let Some(status) = self.exited() {
                panic!("the server ended before it was ready: {status}");
            }
            let response = Client::new(addr).get("/readyz").ok()?;
            (response.status() == 200).then_some(())
        });
        assert!(ready.is_some(), "not ready within {START_WAIT:?}");
    }

    /// Waits until the process accepts connections, ready or not: a learner is never ready.
    pub fn wait_listening(&mut self) {
        let addr = self.client;
        let listening = poll(START_WAIT, || {
            if let Some(status) = self.exited() {
                panic!("the server ended before it listened: {status}");
            }
            std::net::TcpStream::connect(addr).ok()
        });
        assert!(listening.is_some(), "not listening within {START_WAIT:?}");
    }

    pub fn client_addr(&self) -> SocketAddr {
        self.client
    }

    pub fn peer_addr(&self) -> SocketAddr {
        self.peer
    }

    /// Returns the data directory, for tests that inspect or corrupt it.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("it runs").id()
    }

    /// Returns the exit status if the process has exited.
    pub fn exited(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().unwrap()
    }

    /// Kills the process with SIGKILL, so that it cannot sync or log anything further.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            _ = child.kill();
            child.wait().unwrap();
        }
    }

    /// Sends SIGTERM and waits for the graceful shutdown.
    pub fn terminate(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("it runs");
        kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
        let status = poll(START_WAIT, || child.try_wait().unwrap());
        if status.is_none() {
            self.child = Some(child); // so that it is killed when dropped
        }
        status.expect("the process ends after SIGTERM")
    }

    /// Restarts the process with the same directory and ports, killing it first if necessary.
    pub fn restart(&mut self) {
        self.kill();
        self.spawn();
        self.wait_ready();
    }

    /// Returns the log, accumulated over all restarts.
    pub fn log(&self) -> String {
        fs::read(self.log_path()).map_or_else(
            |e| format!("(no log: {e})"),
            |bytes| String::from_utf8_lossy(&bytes).into_owned(),
        )
    }

    fn log_path(&self) -> PathBuf {
        Path::join(self.dir.path(), "log")
    }

    fn log_end(&self) -> String {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        let shown = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
        format!("--- end of the server's log ---\n{}\n---", shown.join("\n"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("{}", self.log_end());
        }
    }
}

/// Returns free loopback addresses.
pub fn free_addrs<const N: usize>() -> [SocketAddr; N] {
    [(); N].map(|()| free_addr())
}
