//! Runs third-party programs from `PATH`.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    path::Path,
    process::Command,
    time::Duration,
};

use rustix::process::Signal;
use tempfile::TempDir;
use test_support::{clock::poll, process::Process, programs::require};

/// The limit for a program to start and to notice a change.
pub const WAIT: Duration = Duration::from_secs(90);

/// A program that runs in a temporary directory. It is stopped when dropped.
pub struct Program {
    process: Process,
    directory: TempDir,
}

impl Program {
    /// Writes a configuration file and starts the program. In `arguments`, `DIR` stands for its
    /// directory.
    pub fn start(name: &str, (file, contents): (&str, &str), arguments: &[&str]) -> Program {
        let binary = require(name);
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(file), contents).unwrap();
        let path = directory.path();
        let arguments = arguments.iter().map(|text| text.replace("DIR", path.to_str().unwrap()));
        let mut command = Command::new(binary);
        command.args(arguments).current_dir(path).env_clear();
        Program { process: Process::spawn_logged(&mut command, path.join("log")), directory }
    }

    /// Waits until the program accepts connections.
    pub fn wait_listening(&mut self, address: SocketAddr) {
        self.process.wait_until("listening", WAIT, || TcpStream::connect(address).is_ok());
    }

    /// Returns the directory in which the program runs.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Sends SIGTERM, unless the program has exited. Returns whether it has.
    pub fn terminate(&mut self) -> bool {
        let has_exited = self.has_exited();
        if !has_exited {
            self.process.signal(Signal::TERM);
        }
        has_exited
    }

    /// Whether the program has exited.
    pub fn has_exited(&mut self) -> bool {
        self.process.exited().is_some()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // SIGKILL alone would leave the program's children running.
        poll(Duration::from_secs(15), || self.terminate().then_some(()));
    }
}

/// The arguments with which nginx runs in the directory of a [`Program`].
pub const NGINX_ARGUMENTS: [&str; 6] = ["-p", "DIR", "-c", "nginx.conf", "-e", "stderr"];
