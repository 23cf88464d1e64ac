//! Runs a `callboard` command other than `serve`, such as `proxy` or `gateway`, as a process that
//! is killed when dropped.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::clock::poll;

const WAIT: Duration = Duration::from_secs(30);

/// A running `callboard` process and its log file.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts `callboard` with these arguments in the working directory `dir`, where it also logs.
    #[allow(clippy::disallowed_methods, reason = "the log of a test's own process")]
    pub fn spawn(dir: &Path, args: &[&str]) -> Process {
        let log = dir.join(format!("log-{}", fs::read_dir(dir).unwrap().count()));
        let file = File::create(&log).unwrap();
        let child = Command::new(env!("CARGO_BIN_EXE_callboard"))
            .args(args)
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .spawn()
            .unwrap();
        Process { child, log }
    }

    /// Waits until the process accepts connections at `addr`. Panics with the log if it exits
    /// first.
    pub fn wait_listening(&mut self, addr: SocketAddr) {
        let listening = poll(WAIT, || {
            if let Some(status) = self.child.try_wait().unwrap() {
                panic!("the process exited: {status}\n{}", self.log());
            }
            TcpStream::connect(addr).ok()
        });
        assert!(listening.is_some(), "the process is not listening\n{}", self.log());
    }

    /// Sends SIGTERM and does not wait.
    pub fn send_sigterm(&self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
    }

    /// Waits until the process exits and returns its status.
    pub fn wait_exit(&mut self) -> ExitStatus {
        poll(WAIT, || self.child.try_wait().unwrap()).expect("the process exits")
    }

    /// Returns everything that the process has logged.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- log of the process ---\n{}\n---", self.log());
        }
    }
}

/// Returns a free loopback address. Each address is returned once, and its port is outside the
/// range from which the system picks ports for outgoing connections, so it is still free when a
/// process that starts later binds it.
pub fn free_addr() -> SocketAddr {
    const FIRST: u32 = 10_000;
    const COUNT: u32 = 22_000;
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let first_offset = std::process::id().wrapping_mul(101); // other test processes may run at the same time
    loop {
        let offset = first_offset.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % COUNT;
        let port = u16::try_from(FIRST + offset).unwrap();
        if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
            return listener.local_addr().unwrap();
        }
    }
}
