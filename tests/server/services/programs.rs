//! Runs third-party programs from `PATH`.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::support::{clock::poll, programs::require};

/// The limit for a program to start and to notice a change.
pub const WAIT: Duration = Duration::from_secs(90);

/// A program that runs in a temporary directory. It is stopped when dropped.
pub struct Program {
    child: Child,
    directory: TempDir,
}

impl Program {
    /// Writes a configuration file and starts the program. In `arguments`, `DIR` stands for its
    /// directory. Returns `None` if the test is to be skipped.
    pub fn start(
        name: &str,
        (file, contents): (&str, &str),
        arguments: &[&str],
    ) -> Option<Program> {
        let binary = require(name)?;
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(file), contents).unwrap();
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(directory.path().join("log"))
            .unwrap();
        let child = Command::new(binary)
            .args(
                arguments
                    .iter()
                    .map(|text| text.replace("DIR", directory.path().to_str().unwrap())),
            )
            .current_dir(directory.path())
            .env_clear()
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        Some(Program { child, directory })
    }

    /// Waits until the program accepts connections.
    pub fn wait_listening(&mut self, address: SocketAddr) {
        let connected = poll(WAIT, || {
            assert_eq!(self.child.try_wait().unwrap(), None, "the program exited");
            std::net::TcpStream::connect(address).ok()
        });
        assert!(connected.is_some(), "the program does not listen on {address}");
    }

    /// Returns the directory in which the program runs.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Sends SIGTERM, unless the program has exited. Returns whether it has.
    pub fn terminate(&mut self) -> bool {
        let has_exited = self.has_exited();
        if !has_exited {
            _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
        }
        has_exited
    }

    /// Whether the program has exited.
    pub fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // SIGKILL alone would leave the program's children running.
        poll(Duration::from_secs(15), || self.terminate().then_some(()));
        _ = self.child.kill();
        _ = self.child.wait();
        if thread::panicking() {
            let log = fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
            eprintln!("--- log of the program ---\n{log}\n---");
        }
    }
}

/// The arguments with which nginx runs in the directory of a [`Program`].
pub const NGINX_ARGUMENTS: [&str; 6] = ["-p", "DIR", "-c", "nginx.conf", "-e", "stderr"];
