//! Finds and runs real etcd and its tools. etcd is `$ETCD`, or else `etcd` in `PATH`.

use std::path::{Path, PathBuf};

use crate::{
    process::WAIT,
    programs::{path_in, require_any},
    server::Server,
};

/// Starts a single-member etcd cluster with additional flags and waits until it is healthy.
pub fn start(flags: &[&str]) -> Server {
    start_binary(&binary(), flags)
}

/// Like [`start`], with this binary.
pub fn start_binary(binary: &Path, flags: &[&str]) -> Server {
    let mut etcd = Server::prepare(flags);
    etcd.set_command(binary, &[]);
    etcd.spawn();
    etcd.wait_for_ok("/health", WAIT);
    etcd
}

/// Returns the server's binary.
pub fn binary() -> PathBuf {
    require_any(&[etcd_path()])
}

/// Returns etcd's tool for `snapshot status` and `snapshot restore`: `etcdutl`, or `etcdctl` before
/// etcd 3.5. It must be in the same directory as `$ETCD`, or else in `PATH`.
pub fn snapshot_tool() -> PathBuf {
    require_any(&["etcdutl", "etcdctl"].map(|name| etcd_path().with_file_name(name)))
}

/// Returns `etcdctl`, from the same place as [`snapshot_tool`].
pub fn etcdctl() -> PathBuf {
    require_any(&[etcd_path().with_file_name("etcdctl")])
}

fn etcd_path() -> PathBuf {
    path_in("ETCD").unwrap_or_else(|| "etcd".into())
}
