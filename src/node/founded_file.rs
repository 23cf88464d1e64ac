//! Records in `founded-file` that this member has been part of a cluster, so that it does not found
//! a second one with a mere quorum after it has lost its data.
//!
//! A file that the option names counts once it is not empty. The default file is shared by all
//! clusters that use the same path, so it lists the IDs of the configurations that have run. A
//! member with another token or peer URL is therefore new.

use std::{
    env,
    ffi::OsStr,
    fs::{self, File},
    io::{self, Read as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{self, Path, PathBuf},
};

use callboard_common::file_owner;
use rustix::fs::OFlags;
use tokio::task::spawn_blocking;

use crate::{
    config::{ClusterState, Config, Discovery},
    identity::member_id,
    types::ClusterId,
};

/// The unit's second state directory. The first is the data directory.
const STATE_DIRECTORY: &str = "callboard-founded";

/// Returns the file if it shows that the member has been part of a cluster. A file that cannot be
/// checked does so only if the option names it.
pub(super) fn find_record(config: &Config) -> Option<PathBuf> {
    if let Some(path) = &config.founded_file {
        let is_founded = path
            .metadata()
            .map_or_else(|error| error.kind() != io::ErrorKind::NotFound, |file| file.len() > 0);
        return is_founded.then(|| path.clone());
    }
    default_path(config).filter(|path| has_line(path, &configured_id(config)))
}

/// Writes the record, unless it exists. A failure does not prevent the startup.
pub(super) async fn record(config: &Config, cluster: ClusterId) {
    let config = config.clone();
    _ = spawn_blocking(move || write_record(&config, cluster)).await; // fails during shutdown
}

fn write_record(config: &Config, cluster: ClusterId) {
    let (path, written) = if let Some(path) = config.founded_file.clone() {
        if fs::metadata(&path).is_ok_and(|file| file.len() > 0) {
            return;
        }
        let written = append_line(&path, &format!("{cluster:x}"), OFlags::empty());
        (path, written)
    } else {
        let Some(path) = default_path(config) else { return };
        let id = configured_id(config);
        if has_line(&path, &id) {
            return;
        }
        // Other users may be able to write to the directory, as in `/tmp`.
        let written = append_line(&path, &id, OFlags::NOFOLLOW | OFlags::NONBLOCK);
        (path, written)
    };
    let is_needed = config.initial_cluster_state == ClusterState::New
        && !(config.wait_for_all_founders || config.auto_rejoin || config.adopt_etcd_data);
    if is_needed && let Err(error) = written {
        tracing::warn!(
            %error,
            path = %path.display(),
            "cannot write founded-file, so a quorum that loses its data could found an empty \
             cluster; set wait-for-all-founders, or set founded-file to a writable path"
        );
    }
}

/// Returns the default file. A member that founds its cluster alone has none.
fn default_path(config: &Config) -> Option<PathBuf> {
    if config.initial_cluster.len() < 2 && config.discovery == Discovery::Off {
        return None;
    }
    path_outside(&config.data_dir, env::var_os("STATE_DIRECTORY").as_deref())
}

/// Returns a path in the unit's directory if systemd has listed that in `state_directories`, and
/// otherwise one next to the data directory.
fn path_outside(data_dir: &Path, state_directories: Option<&OsStr>) -> Option<PathBuf> {
    let mut directories = state_directories.into_iter().flat_map(env::split_paths);
    if let Some(directory) = directories.find(|it| it.ends_with(STATE_DIRECTORY)) {
        return Some(directory.join("founded"));
    }
    let data_dir = path::absolute(data_dir).ok()?;
    let mut name = data_dir.file_name()?.to_owned();
    name.push(".founded");
    Some(data_dir.with_file_name(name))
}

/// Returns the ID that the member's peer URLs and cluster token yield. Unlike the IDs in its data,
/// that outlasts a restore, a replacement and changes to the other members.
fn configured_id(config: &Config) -> String {
    let urls = config.initial_advertise_peer_urls.iter().map(|url| url.as_str().to_owned());
    let token = match &config.discovery {
        Discovery::Url { url: token, .. } | Discovery::Token { token, .. } => token,
        Discovery::Off | Discovery::Srv { .. } => &config.initial_cluster_token,
    };
    format!("{:x}", member_id(&urls.collect::<Vec<_>>(), token))
}

/// Returns whether `path` is a regular file that can be read, and has this line.
fn has_line(path: &Path, line: &str) -> bool {
    let mut text = String::new();
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let file = File::options().read(true).custom_flags(flags).open(path);
    // A crash may have left the start of another line before it.
    file.and_then(|mut file| file.read_to_string(&mut text)).is_ok()
        && text.lines().any(|found| found.ends_with(line))
}

/// The service may write the file of `setup`, but not its directory, so the file is not replaced.
fn append_line(path: &Path, line: &str, flags: OFlags) -> io::Result<()> {
    let flags = flags.bits().cast_signed();
    let mut file = File::options().append(true).create(true).custom_flags(flags).open(path)?;
    file_owner::hand_over(path);
    file.write_all(format!("{line}\n").as_bytes())?;
    file.sync_all()?;
    File::open(Path::new(".").join(path).with_file_name("."))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_outside_the_data_directory() {
        let of_unit = "/var/lib/callboard:/var/lib/callboard-founded";
        for (data_dir, state_directories, expected) in [
            ("/data/n1.etcd", None, Some("/data/n1.etcd.founded")),
            ("/data/n1/", None, Some("/data/n1.founded")),
            ("/data/n1/.", None, Some("/data/n1.founded")),
            ("/", None, None),
            ("/data/n1", Some(of_unit), Some("/var/lib/callboard-founded/founded")),
            ("/var/lib/etcd", Some("/var/lib/etcd"), Some("/var/lib/etcd.founded")),
        ] {
            let found = path_outside(Path::new(data_dir), state_directories.map(OsStr::new));
            assert_eq!(found.as_deref(), expected.map(Path::new), "{data_dir}");
        }
    }
}
