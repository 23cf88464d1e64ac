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
    sync::Arc,
    time::Duration,
};

use callboard_common::file_owner;
use rustix::fs::OFlags;
use tokio::{task::spawn_blocking, time::sleep};

use crate::{
    config::{ClusterState, Config, Discovery},
    identity::member_id,
    service::ApiContext,
    types::ClusterId,
};

/// The unit's second state directory. The first is the data directory.
const STATE_DIRECTORY: &str = "callboard-founded";
/// How often a member that has founded its cluster alone checks whether that has grown.
const GROWTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);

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

/// Returns the default file if a member that lists only itself has been part of a larger cluster. It
/// knows no peer to wait for.
pub(super) fn find_record_of_lone_founder(config: &Config) -> Option<PathBuf> {
    let is_decided =
        config.auto_rejoin || config.force_new_cluster || config.unsafe_quorum_bootstrap;
    let is_new = config.initial_cluster_state == ClusterState::New;
    let applies = lists_only_itself(config) && is_new && !is_decided;
    find_record(config).filter(|_| applies && config.founded_file.is_none())
}

/// Writes the record, unless it exists. The default file is written once the cluster has several
/// voters. A failure does not prevent the startup.
pub(super) async fn record(api: &Arc<ApiContext>) {
    let is_due = api.settings.founded_file.is_some() || !lists_only_itself(&api.settings);
    let api = Arc::clone(api);
    let write = async move {
        while !is_due && api.published.state.load().membership().voters().count() < 2 {
            sleep(GROWTH_CHECK_INTERVAL).await;
        }
        let cluster = api.published.identity.cluster_id;
        _ = spawn_blocking(move || write_record(&api.settings, cluster)).await; // fails during shutdown
    };
    if is_due { write.await } else { drop(actix::spawn(write)) }
}

fn lists_only_itself(config: &Config) -> bool {
    config.initial_cluster.len() < 2 && config.discovery == Discovery::Off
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

fn default_path(config: &Config) -> Option<PathBuf> {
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
    let directory = Path::new(".").join(path).with_file_name(".");
    File::options().read(true).open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_format_is_kept() {
        let golden =
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/formats/founded-v1/founded");
        let mut config = Config::default();
        assert!(has_line(Path::new(golden), &configured_id(&config)));
        config.initial_cluster_token.push('2');
        assert!(!has_line(Path::new(golden), &configured_id(&config)));
    }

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
