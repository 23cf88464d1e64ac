//! `callboard setup host`: installs a member's directory for the service, and starts the service.
//!
//! Every check precedes the first change. The command never changes the data directory or the
//! service's environment file.

use std::{
    fs::{self, Permissions},
    io,
    net::TcpListener,
    os::unix::fs::{PermissionsExt as _, chown},
    path::{Path, PathBuf},
    sync::Arc,
};

use callboard_client::error::CommandError;
use rustix::process::geteuid;

use super::{
    files::{self, PUBLIC, failed, quoted},
    member_files::{CLUSTER_ID, CONFIG, OTHERS, ROOT_HASH},
    service::{self, Progress, Service, systemctl},
};
use crate::{
    cli::data_owner::holds_store,
    config::{self, Config, LoadedConfig, PACKAGED_FILE},
    identity::cluster_id,
    node,
    startup::network::discovery::assign_member_ids,
    storage::{disk::RealDisk, snapshot::SnapshotDir},
};

/// The directory for all files but the configuration. The service's group may read them.
const INSTALLED_DIR: &str = "/etc/callboard/setup";
/// A copy of the configuration as it was last installed, which shows whether it has been edited.
const INSTALLED_COPY: &str = "/etc/callboard/setup/callboard.toml.installed";

/// Install a member's directory on its host, and start the service
///
/// Run this as root. It does not wait for the other hosts. Repeating it installs new certificates,
/// and keeps your edits. It overwrites neither an edited configuration nor any data.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  sudo callboard setup host n1")]
pub(super) struct HostArgs {
    /// A copy of the member's directory from `setup cluster` or `setup member`
    #[arg(id = "DIR")]
    dir: PathBuf,
}

/// A member's directory, as it is to be installed.
struct Source {
    config_path: PathBuf,
    /// The configuration, with the paths of the installed files.
    config: String,
    /// The other files by name, with `None` for one that this member does not need.
    others: Vec<(&'static str, Option<String>)>,
    cluster_id: String,
}

impl Source {
    fn read(dir: &Path) -> Result<Source, CommandError> {
        let hint = "name one member's directory, copied as a whole from `setup cluster`";
        let read = |name| files::read(&dir.join(name)).map_err(|error| error.with_hint(hint));
        let (mut config, mut others) = (read(CONFIG)?, Vec::new());
        for name in OTHERS {
            let is_needed = name != ROOT_HASH || config.contains(ROOT_HASH);
            others.push((name, is_needed.then(|| read(name)).transpose()?));
            config = config.replace(&format!("\"{name}\""), &format!("\"{INSTALLED_DIR}/{name}\""));
        }
        if let Some((option, path)) = uninstalled_file(&config, dir) {
            return Err(CommandError::input(format!(
                "{option} names {path}, which is not installed"
            ))
            .with_hint("put that file on the host yourself, and give its absolute path"));
        }
        let cluster_id = read(CLUSTER_ID)?.trim().to_owned();
        Ok(Source { config_path: dir.join(CONFIG), config, others, cluster_id })
    }
}

/// Returns an option with the relative path of a file, which would be missing after the installation.
fn uninstalled_file(config: &str, dir: &Path) -> Option<(String, String)> {
    let options = config.parse::<toml::Table>().ok()?; // loading it reports the error
    options.into_iter().find_map(|(option, value)| {
        let path = value.as_str().filter(|it| !it.is_empty() && Path::new(it).is_relative())?;
        (option.ends_with("-file") || dir.join(path).is_file()).then(|| (option, path.to_owned()))
    })
}

/// What happens to the host's configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConfigAction {
    Write,
    /// It is the new one already.
    Leave,
    /// It has been edited, and the directory has nothing new.
    KeepEdits,
    /// It has been edited, and the directory has another one.
    Reject,
}

impl ConfigAction {
    /// Compares the `new` configuration with the `current` one, and the one last `installed`.
    fn choose(new: &str, current: Option<&str>, installed: Option<&str>) -> ConfigAction {
        match current {
            Some(current) if current == new => ConfigAction::Leave,
            None => ConfigAction::Write,
            Some(text) if current == installed || config::is_packaged(text) => ConfigAction::Write,
            Some(_) if installed == Some(new) => ConfigAction::KeepEdits,
            Some(_) => ConfigAction::Reject,
        }
    }
}

pub(super) fn run(args: &HostArgs) -> Result<Vec<String>, CommandError> {
    let source = Source::read(&args.dir)?;
    if !geteuid().is_root() {
        return Err(CommandError::failure("this command must run as root; use sudo"));
    }
    let service = Service::inspect().map_err(|error| {
        let path = quoted(&source.config_path);
        error.with_hint(format!("without the service, run: callboard serve --config-file {path}"))
    })?;
    let installed = files::read_if_exists(Path::new(INSTALLED_COPY))?;
    let current = files::read_if_exists(Path::new(PACKAGED_FILE))?;
    let action = ConfigAction::choose(&source.config, current.as_deref(), installed.as_deref());
    let checked = check(&source, &service, installed.as_deref(), action);
    let (config, is_same_member) = checked.map_err(|it| it.with_hint("nothing was changed"))?;

    let mut changed = Vec::new();
    for (name, text) in &source.others {
        if files::read_if_exists(&Path::new(INSTALLED_DIR).join(name))? != *text {
            changed.push(*name);
        }
    }
    let has_changes = !changed.is_empty() || action == ConfigAction::Write;
    let keeps_running =
        is_same_member && (service.is_active() || (service.is_starting() && !has_changes));
    let group = service.group_id()?;
    if !keeps_running {
        systemctl(&["stop"])?;
    }
    install(&source, &changed, action, group)?;
    systemctl(&["enable"])?;

    let mut report = vec![match action {
        ConfigAction::Write => format!("Wrote {PACKAGED_FILE}."),
        ConfigAction::KeepEdits => format!("Kept your edits in {PACKAGED_FILE}."),
        ConfigAction::Leave | ConfigAction::Reject => format!("{PACKAGED_FILE} is up to date."),
    }];
    changed.retain(|name| Path::new(INSTALLED_DIR).join(name).exists());
    report.push(match &changed[..] {
        [] => format!("{INSTALLED_DIR} is up to date."),
        names => format!("Wrote {} in {INSTALLED_DIR}.", names.join(", ")),
    });
    if !keeps_running {
        _ = systemctl(&["reset-failed"]); // fails if systemd has unloaded the stopped unit
        systemctl(&["start", "--no-block"])?;
    } else if service.is_active() {
        // Also without changes, because the reload of an earlier run may have failed.
        systemctl(&["reload"]).map_err(service::with_log)?;
        report.extend(has_changes.then(|| "Reloaded the service.".to_owned()));
        if action == ConfigAction::Write {
            let next = "Options that cannot be reloaded need `systemctl restart callboard`.";
            report.push(next.to_owned());
        }
    }
    let name = &config.name;
    report.push(match service::wait_for_start(config.listen_peer_urls.first())? {
        Progress::Serving => format!("{name} is serving clients."),
        Progress::WaitingForPeers => format!(
            "{name} has started, and is waiting for the other members. Set up their hosts next.\n\
             If they are running, `journalctl -u callboard` shows what is missing."
        ),
    });
    let dir = args.dir.display();
    report.push(format!("{dir} has private keys and is no longer needed here, so delete it."));
    Ok(report)
}

/// Checks the directory and the host. Returns the configuration that will be in effect, and whether
/// this member has been installed before.
fn check(
    source: &Source,
    service: &Service,
    installed: Option<&str>,
    action: ConfigAction,
) -> Result<(Config, bool), CommandError> {
    let new = load(service, &source.config_path)?;
    let is_kept = action == ConfigAction::KeepEdits;
    let config =
        if is_kept { load(service, Path::new(PACKAGED_FILE))?.config } else { new.config.clone() };

    let installed = installed.and_then(|it| config::load_text(Path::new(PACKAGED_FILE), it).ok());
    let installed_name = installed.map(|loaded| loaded.config.name);
    let installed_id = files::read_if_exists(&Path::new(INSTALLED_DIR).join(CLUSTER_ID))?;
    let is_same_cluster = installed_id.is_some_and(|id| id.trim() == source.cluster_id);
    let is_same_member = is_same_cluster && installed_name.as_ref() == Some(&new.config.name);
    // The member's own data may have been restored under another cluster ID.
    if !is_same_member {
        let other_member = installed_name.filter(|_| is_same_cluster);
        check_data(&config, source, other_member)?;
    }

    if action == ConfigAction::Reject {
        return Err(CommandError::failure(format!("{PACKAGED_FILE} has been edited")).with_hint(
            format!(
                "move it away, add its options to {}, and repeat",
                source.config_path.display()
            ),
        ));
    }
    let (flags, variables) = service.inputs(&[])?;
    if config::file_of(&flags, &variables).as_deref() != Some(Path::new(PACKAGED_FILE)) {
        return Err(CommandError::failure(format!("the service does not read {PACKAGED_FILE}"))
            .with_hint(format!(
                "put ETCD_CONFIG_FILE={PACKAGED_FILE} in /etc/default/callboard, and remove any \
                 other configuration file from it"
            )));
    }
    if !is_same_member && !new.overridden.is_empty() {
        let names = new.overridden.join(", ");
        return Err(CommandError::failure(format!("the service has other values for {names}"))
            .with_hint("remove them from /etc/default/callboard"));
    }

    config::verify_bootstrap(&new.config).map_err(|it| CommandError::input(it.to_string()))?;
    let defects =
        node::check_files(&new.config).map_err(|it| CommandError::input(it.to_string()))?;
    if !defects.is_empty() {
        return Err(CommandError::input(defects.join("\n")));
    }
    check_addresses(&config, service.is_active() || service.is_starting())?;
    Ok((config, is_same_member))
}

/// Loads a configuration file together with the service's flags and variables.
fn load(service: &Service, path: &Path) -> Result<LoadedConfig, CommandError> {
    let (flags, variables) = service.inputs(&["--config-file".into(), path.into()])?;
    let loaded = config::load(&flags, &variables);
    let mut loaded = loaded.map_err(|error| CommandError::input(error.to_string()))?;
    let Config { data_dir, wal_dir, .. } = &mut loaded.config;
    for dir in wal_dir.iter_mut().chain([data_dir]) {
        *dir = service.working_directory().join(&*dir);
    }
    Ok(loaded)
}

/// Fails if the host has data, unless that is shown to be of this cluster. `other_member` is another
/// member of the cluster that has been installed here.
fn check_data(
    config: &Config,
    source: &Source,
    other_member: Option<String>,
) -> Result<(), CommandError> {
    let data_dir = &config.data_dir;
    let has_wal = config.wal_dir.as_deref().is_some_and(holds_store);
    if !(holds_store(data_dir) || has_wal || data_dir.join("proxy").exists()) {
        return Ok(());
    }
    let snapshots = SnapshotDir::new(Arc::new(RealDisk), &data_dir.join("member/snap"));
    let names = snapshots.list().unwrap_or_default();
    let found =
        names.into_iter().find_map(|name| Some(snapshots.open(name).ok()?.meta().cluster_id));
    // The founders' addresses may have been edited since the ID was written.
    let founders =
        assign_member_ids(config, &config.initial_cluster, &config.initial_cluster_token);
    let configured = cluster_id(&founders.iter().map(|member| member.id).collect::<Vec<_>>());
    let owner = match (found, other_member) {
        (Some(id), _) if id != configured && format!("{id:x}") != source.cluster_id => {
            format!("another cluster, {id:x}")
        }
        (Some(_), Some(name)) => format!("the member {name}"),
        (Some(_), None) => return Ok(()),
        (None, _) => "an unknown cluster".to_owned(),
    };
    Err(CommandError::failure(format!("{} has the data of {owner}", data_dir.display()))
        .with_hint("stop the service, and move the directory away")
        .with_hint("if you have restored it for this member, move it back after this command"))
}

/// Fails unless the member can listen at its addresses. `is_running` is whether the service itself
/// may be using the ports.
fn check_addresses(config: &Config, is_running: bool) -> Result<(), CommandError> {
    let urls = config.listen_peer_urls.iter().chain(&config.listen_client_urls);
    for url in urls.filter(|url| !url.scheme().is_unix()) {
        let port = if is_running { 0 } else { url.port() };
        let Err(error) = TcpListener::bind((url.host(), port)) else { continue };
        let message = format!("{} cannot listen at {url}: {error}", config.name);
        return Err(CommandError::failure(message).with_hint(match error.kind() {
            io::ErrorKind::AddrInUse => "stop the program that uses the port",
            _ => {
                "check that this is the member's host; behind NAT, put the host's own address in \
                 listen-client-urls and listen-peer-urls"
            }
        }));
    }
    Ok(())
}

/// Writes the `changed` files and the configuration, and corrects the modes of the others.
fn install(
    source: &Source,
    changed: &[&str],
    action: ConfigAction,
    group: u32,
) -> Result<(), CommandError> {
    let set_access = |path: &Path, mode| {
        chown(path, Some(0), Some(group)).map_err(failed(path))?;
        fs::set_permissions(path, Permissions::from_mode(mode)).map_err(failed(path))
    };
    let dir = Path::new(INSTALLED_DIR);
    if let Some(parent) = dir.parent().filter(|parent| !parent.exists()) {
        files::create_dir(parent)?;
        set_access(parent, 0o755)?;
    }
    files::create_dir(dir)?;
    set_access(dir, 0o750)?;
    for (name, text) in &source.others {
        let path = dir.join(name);
        match (text, changed.contains(name)) {
            (Some(text), true) => files::write_for_group(&path, text, 0o640, Some(group))?,
            (Some(_), false) => set_access(&path, 0o640)?,
            (None, true) => fs::remove_file(&path).map_err(failed(&path))?,
            (None, false) => {}
        }
    }
    if action == ConfigAction::Write {
        files::write(Path::new(PACKAGED_FILE), &source.config, PUBLIC)?;
    }
    files::write(Path::new(INSTALLED_COPY), &source.config, PUBLIC)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_would_be_missing_on_the_host_is_found() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("key"), "").unwrap();
        for (config, is_found) in [
            ("name = 'n1'\ncert-file = '/etc/a.crt'\nkey-file = ''", false),
            ("client-crl-file = 'crl.pem'", true),
            ("other = 'key'", true),
        ] {
            assert_eq!(uninstalled_file(config, dir.path()).is_some(), is_found, "{config}");
        }
    }

    #[test]
    fn an_edited_configuration_is_never_overwritten() {
        let packaged = include_str!("../../../config/service.toml");
        let (old, new, edited) = ("name = 'old'", "name = 'new'", "name = 'edited'");
        for (current, installed, expected) in [
            (None, None, ConfigAction::Write),
            (Some(packaged), None, ConfigAction::Write),
            (Some(packaged), Some(new), ConfigAction::Write),
            (Some(old), Some(old), ConfigAction::Write),
            (Some(new), None, ConfigAction::Leave),
            (Some(edited), Some(new), ConfigAction::KeepEdits),
            (Some(edited), Some(old), ConfigAction::Reject),
            (Some(edited), None, ConfigAction::Reject),
            (Some("not toml"), None, ConfigAction::Reject),
        ] {
            let action = ConfigAction::choose(new, current, installed);
            assert_eq!(action, expected, "{current:?} {installed:?}");
        }
    }
}
