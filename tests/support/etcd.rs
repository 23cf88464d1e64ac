//! Finds and runs real etcd and its tools. etcd is `$ETCD`, or else `etcd` in `PATH`.

use std::{
    fs::{self, File},
    net::SocketAddr,
    path::PathBuf,
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use tempfile::TempDir;

use super::{
    clock::poll,
    http::Client,
    process::free_addr,
    programs::{path_in, require_any},
};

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
        let binary = binary()?;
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

/// Returns the server's binary.
pub fn binary() -> Option<PathBuf> {
    require_any(&[etcd_path()])
}

/// Returns etcd's tool for `snapshot status` and `snapshot restore`: `etcdutl`, or `etcdctl` before
/// etcd 3.5. It must be in the same directory as `$ETCD`, or else in `PATH`. `None` means that it
/// is not installed and the test is to be skipped.
pub fn snapshot_tool() -> Option<PathBuf> {
    require_any(&["etcdutl", "etcdctl"].map(|name| etcd_path().with_file_name(name)))
}

/// Returns `etcdctl`, from the same place as [`snapshot_tool`].
pub fn etcdctl() -> Option<PathBuf> {
    require_any(&[etcd_path().with_file_name("etcdctl")])
}

fn etcd_path() -> PathBuf {
    path_in("ETCD").unwrap_or_else(|| "etcd".into())
}
