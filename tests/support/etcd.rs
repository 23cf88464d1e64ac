//! Finds and runs real etcd and its tools.
//!
//! etcd is `$ETCD`, or else `etcd` in `PATH`. If it is missing, a test fails when `CI` is set;
//! otherwise the test is skipped with a message that plain `cargo test` shows.

use std::{
    env,
    fs::{self, File},
    io::{self, Write as _},
    net::SocketAddr,
    path::PathBuf,
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use tempfile::TempDir;

use super::{clock::poll, http::Client, process::free_addr};

const START_TIMEOUT: Duration = Duration::from_secs(30);

/// A single-member etcd cluster on loopback addresses. It is killed when dropped.
pub struct Etcd {
    child: Child,
    client_addr: SocketAddr,
    directory: TempDir,
}

impl Etcd {
    /// Starts etcd with additional flags and waits until it is healthy. `None` means that etcd is
    /// not installed and the test is to be skipped.
    #[allow(clippy::disallowed_methods, reason = "the log of a test's own process")]
    pub fn start(flags: &[&str]) -> Option<Etcd> {
        let binary = etcd_path();
        if !runs(Command::new(&binary).arg("--version")) {
            return skip_or_fail("etcd");
        }
        let directory = tempfile::Builder::new().prefix("callboard-etcd-").tempdir().unwrap();
        let (client_addr, peer_addr) = (free_addr(), free_addr());
        let log = File::create(directory.path().join("log")).unwrap();
        let child = Command::new(binary)
            .args(["--name=n1", "--data-dir=data"])
            .arg(format!("--listen-client-urls=http://{client_addr}"))
            .arg(format!("--advertise-client-urls=http://{client_addr}"))
            .arg(format!("--listen-peer-urls=http://{peer_addr}"))
            .arg(format!("--initial-advertise-peer-urls=http://{peer_addr}"))
            .arg(format!("--initial-cluster=n1=http://{peer_addr}"))
            .args(flags)
            .current_dir(directory.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let mut etcd = Etcd { child, client_addr, directory };
        let healthy = poll(START_TIMEOUT, || {
            assert_eq!(etcd.child.try_wait().unwrap(), None, "etcd exited");
            let response = Client::new(client_addr).get("/health").ok()?;
            response.text().contains("true").then_some(())
        });
        assert!(healthy.is_some(), "etcd did not become healthy");
        Some(etcd)
    }

    /// Returns the client address as `host:port`.
    pub fn endpoint(&self) -> String {
        self.client_addr.to_string()
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.directory.path().join("data")
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
        if thread::panicking() {
            let log = fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
            eprintln!("--- log of etcd ---\n{log}\n---");
        }
    }
}

/// Returns etcd's tool for `snapshot status` and `snapshot restore`: `etcdutl`, or `etcdctl` before
/// etcd 3.5. It must be in the same directory as `$ETCD`, or else in `PATH`. `None` means that it
/// is not installed and the test is to be skipped.
pub fn snapshot_tool() -> Option<PathBuf> {
    let mut tools = ["etcdutl", "etcdctl"].into_iter().map(|name| etcd_path().with_file_name(name));
    let tool = tools.find(|tool| runs(Command::new(tool).arg("version")));
    tool.or_else(|| skip_or_fail("etcdutl or etcdctl"))
}

/// Returns `etcdctl`, from the same place as [`snapshot_tool`].
pub fn etcdctl() -> Option<PathBuf> {
    let tool = etcd_path().with_file_name("etcdctl");
    if runs(Command::new(&tool).arg("version")) { Some(tool) } else { skip_or_fail("etcdctl") }
}

/// Returns an absolute path, or a bare name to look up in `PATH`.
fn etcd_path() -> PathBuf {
    let path = env::var_os("ETCD").filter(|path| !path.is_empty());
    let path = PathBuf::from(path.unwrap_or_else(|| "etcd".into()));
    if path.components().count() > 1 { std::path::absolute(path).unwrap() } else { path }
}

fn runs(command: &mut Command) -> bool {
    command.output().is_ok_and(|output| output.status.success())
}

/// Fails the current test in CI. Elsewhere, reports that it is skipped and returns `None`.
fn skip_or_fail<T>(binary: &str) -> Option<T> {
    let reason = format!("cannot run {binary}; install etcd or set ETCD to its path");
    assert!(env::var_os("CI").is_none_or(|ci| ci.is_empty()), "{reason}");
    // The test harness captures `eprintln!`, but not direct writes to standard error.
    let line = format!("SKIPPED {}: {reason}\n", thread::current().name().unwrap_or("a test"));
    _ = io::stderr().write_all(line.as_bytes());
    None
}
