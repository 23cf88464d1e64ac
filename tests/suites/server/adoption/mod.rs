//! Adopts the data directories of real etcd in place.

mod agreement;
mod cluster;
mod connections;
mod conversion;
mod oracle;
mod permissions;
mod refusals;
mod workload;

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use test_support::{
    etcd,
    server::{SHORT_TIMEOUTS, Server},
};

const WAIT: Duration = Duration::from_secs(60);
const CALLBOARD: &str = env!("CARGO_BIN_EXE_callboard");

/// A member's directory, ports and flags, with which either etcd or Callboard runs.
struct Member {
    server: Server,
    etcd: PathBuf,
}

impl Member {
    /// Prepares a member that is not running.
    fn new(server: Server, flags: &[&str]) -> Member {
        let data_dir = server.data_dir().display().to_string();
        let flags = flags.iter().map(|flag| flag.replace("$DATA", &data_dir));
        Member { server: server.with(["--bcrypt-cost=4"]).with(flags), etcd: etcd::binary() }
    }

    /// Starts etcd as the only member of a cluster, and waits until it serves.
    fn single(flags: &[&str]) -> Member {
        let mut member = Member::new(Server::prepare(&SHORT_TIMEOUTS), flags);
        member.start_etcd(&[]);
        member.wait_serving();
        member
    }

    fn addr(&self) -> SocketAddr {
        self.server.client_addr()
    }

    fn start_etcd(&mut self, flags: &[&str]) {
        self.server.set_command(&self.etcd, &[]);
        self.server.spawn_with(flags);
    }

    /// Both programs serve clients once the member has published itself through the log.
    fn wait_serving(&mut self) {
        self.server.wait_for_ok("/version", WAIT);
    }

    /// Starts Callboard under the name `etcd`, as in the container image.
    fn start_callboard(&mut self, flags: &[&str]) {
        self.server.set_callboard_as_etcd();
        self.server.spawn_with(flags);
    }

    fn adopt(&mut self) {
        self.start_callboard(&["--adopt-etcd-data"]);
    }

    /// Runs `callboard check-data-dir`. Returns whether it has succeeded, and its output.
    fn check(&self, flags: &[&str]) -> (bool, String) {
        let dir = self.server.data_dir().display().to_string();
        run(CALLBOARD, &[&["check-data-dir", &dir], flags].concat())
    }

    /// Returns the checksum of every file in the data directory.
    fn files(&self) -> BTreeMap<PathBuf, u32> {
        let (mut files, mut dirs) = (BTreeMap::new(), vec![self.server.data_dir()]);
        while let Some(dir) = dirs.pop() {
            for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
                dirs.extend(path.is_dir().then(|| path.clone()));
                files.insert(path.clone(), crc32c::crc32c(&fs::read(path).unwrap_or_default()));
            }
        }
        files
    }
}

/// Runs a command. Returns whether it has succeeded, and its output.
fn run(program: impl AsRef<Path>, args: &[&str]) -> (bool, String) {
    let output = Command::new(program.as_ref()).args(args).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&text).into_owned())
}
