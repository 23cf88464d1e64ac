//! The fixture for migrations from real etcd.

use std::{
    fs::{self, File},
    process::{Command, Stdio},
};

use rustix::process::Signal;
use tempfile::NamedTempFile;
use test_support::{
    etcd,
    http::{Client, Request},
    process::Process,
    server::Server,
};

use crate::harness::{Output, command, eventually, restore_from, run_with_input};

/// An etcd cluster and the Callboard cluster that replaces it.
pub struct Clusters {
    pub etcd: Server,
    pub server: Server,
}

/// One of the clusters, for running client commands against it.
pub struct Side<'a> {
    server: &'a Server,
    endpoint: String,
}

/// A running `migrate` process.
pub struct Migration {
    process: Process,
    log: NamedTempFile,
}

impl Clusters {
    /// Starts both clusters.
    pub fn start() -> Clusters {
        let flags = ["--bcrypt-cost=4"];
        Clusters { etcd: etcd::start(&flags), server: Server::start(&flags) }
    }

    pub fn old(&self) -> Side<'_> {
        Side { server: &self.server, endpoint: self.etcd.endpoint() }
    }

    pub fn new_side(&self) -> Side<'_> {
        Side::of(&self.server)
    }

    /// Restores a snapshot of etcd in the new cluster. `options` are for `snapshot save`.
    pub fn restore_snapshot(&mut self, options: &str) {
        self.old().ok(&format!("snapshot save etcd.db {options}"));
        restore_from(&mut self.server, "etcd.db");
    }

    /// Starts `migrate` from etcd with these options.
    pub fn migrate(&self, options: &str) -> Migration {
        Migration::start(&self.server, &format!("--from={} {options}", self.etcd.endpoint()))
    }
}

impl<'a> Side<'a> {
    pub fn of(server: &'a Server) -> Side<'a> {
        Side { server, endpoint: server.endpoint() }
    }

    /// Runs a command whose arguments are separated by spaces.
    pub fn run(&self, line: &str, input: impl AsRef<[u8]>) -> Output {
        run_with_input(self.server, &self.args(line), input)
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        self.ok_with_input(line, "")
    }

    #[track_caller]
    pub fn ok_with_input(&self, line: &str, input: impl AsRef<[u8]>) -> String {
        let output = self.run(line, input);
        assert_eq!(output.status, 0, "{line}: {}", output.stderr);
        output.stdout
    }

    /// Starts a command in the background.
    pub fn spawn(&self, line: &str) -> Process {
        let mut command = command(self.server, &self.args(line));
        Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()))
    }

    /// Waits until the output of a command contains `text`.
    #[track_caller]
    pub fn wait_for(&self, line: &str, text: &str) {
        eventually(|| match self.run(line, "") {
            output if output.stdout.contains(text) => Ok(()),
            output => Err((line, text, output)),
        });
    }

    /// Returns a field of the cluster's response to a request to the JSON gateway.
    pub fn gateway(&self, path: &str, body: &str, pointer: &str) -> i64 {
        let request = Request::new("POST", &format!("/v3/{path}")).body(body);
        let text = Client::new(self.endpoint.parse().unwrap()).send(&request).unwrap().text();
        let json: serde_json::Value = serde_json::from_str(&text).expect(&text);
        json.pointer(pointer).and_then(|field| field.as_str()?.parse().ok()).expect(&text)
    }

    pub fn revision(&self) -> i64 {
        self.gateway("kv/range", r#"{"key":"eA=="}"#, "/header/revision")
    }

    pub fn raise_revision(&self, revision: i64) {
        let body = format!(r#"{{"revision":{revision}}}"#);
        assert_eq!(self.gateway("migration/raiserevision", &body, "/header/revision"), revision);
    }

    /// Whether the cluster accepts writes. The probe creates no revision.
    pub fn accepts_writes(&self, options: &str) -> bool {
        let output = self.run(&format!("del absent {options}"), "");
        assert!(output.status == 0 || output.stderr.contains("corrupt cluster"), "{output:?}");
        output.status == 0
    }

    fn args<'b>(&'b self, line: &'b str) -> Vec<&'b str> {
        ["--endpoints", &self.endpoint].into_iter().chain(line.split_whitespace()).collect()
    }
}

impl Migration {
    /// Starts `migrate` to `server` with options that are separated by spaces.
    pub fn start(server: &Server, options: &str) -> Migration {
        // The tests themselves may run under `nohup`.
        Migration::start_with_hangup("--default-signal=HUP", server, options)
    }

    /// Starts `migrate` through `env`, with an option that sets the disposition of SIGHUP.
    pub fn start_with_hangup(disposition: &str, server: &Server, options: &str) -> Migration {
        let args: Vec<&str> = ["migrate"].into_iter().chain(options.split_whitespace()).collect();
        let migrate = command(server, &args);
        let log = NamedTempFile::new_in(server.dir()).unwrap();
        let stderr: File = log.reopen().unwrap();
        let mut env = Command::new("env");
        env.arg(disposition)
            .arg(migrate.get_program())
            .args(migrate.get_args())
            .env_clear()
            .envs(migrate.get_envs().filter_map(|(name, value)| Some((name, value?))))
            .current_dir(server.dir())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(stderr);
        Migration { process: Process::spawn(&mut env), log }
    }

    /// Returns what the process has written to standard error.
    pub fn log(&self) -> String {
        fs::read_to_string(self.log.path()).unwrap()
    }

    /// Waits until the target has caught up.
    #[track_caller]
    pub fn in_sync(self) -> Migration {
        eventually(|| match self.log() {
            log if log.contains("--switch") => Ok(()), // the suggested next step
            log => Err(log),
        });
        self
    }

    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Waits until the process exits with `status` and has printed each of `texts`. Returns the log.
    #[track_caller]
    pub fn exits(mut self, status: i32, texts: &[&str]) -> String {
        let exit = eventually(|| self.process.exited().ok_or_else(|| self.log()));
        let log = self.log();
        assert_eq!(exit.code(), Some(status), "{log}");
        for text in texts {
            assert!(log.contains(text), "{text:?} is missing from:\n{log}");
        }
        log
    }
}
