//! Checks that a member's files fit together, and that they fit this host.

use std::{collections::BTreeSet, fs, io, net::TcpListener, path::Path};

use callboard_client::error::CommandError;

use super::{
    data_paths::DataPaths,
    installed::{CONFIG_COPY, INSTALLED_DIR, installed_path},
    service::Service,
};
use crate::{
    config::{self, Config, LoadedConfig, PACKAGED_FILE},
    identity::cluster_id,
    node::{self, holds_store},
    setup::{
        console::explained,
        files::{self, failed, quoted},
        member_files::{CONFIG, ENVIRONMENT, MemberFiles, Port},
        options::{self, OptionsFile},
        protocol::{DataIds, StoredData},
    },
    startup::network::discovery::assign_member_ids,
    tls::{
        name_revocation::is_revoked,
        summary::{CertificateSummary, parse_revocations},
    },
    unit_environment::assignments,
};

/// Loads the configuration `text` and checks its files, as if they and `files` had been installed.
pub(super) fn rehearse(
    service: &Service,
    text: &str,
    files: &MemberFiles,
) -> Result<LoadedConfig, CommandError> {
    let scratch =
        tempfile::tempdir().map_err(|it| CommandError::io("cannot create a directory", &it))?;
    let dir = scratch.path().join("setup");
    files::create_dir(&dir)?;
    let file = OptionsFile::parse(Path::new(PACKAGED_FILE), text)?;
    let mut options = file.options.clone();
    for (option, path) in options::paths(&file.options) {
        let path = Path::new(PACKAGED_FILE).with_file_name(path);
        let new = files.others.keys().find(|name| installed_path(name) == path);
        let path = new.map_or(path, |name| dir.join(name));
        options.insert(option.to_owned(), path.to_string_lossy().as_ref().into());
    }
    for (name, text) in files.others.iter().chain([(&CONFIG.to_owned(), &file.text_with(&options))])
    {
        fs::write(dir.join(name), text).map_err(failed(&dir))?;
    }
    let invalid = |message: String| {
        let message = message.replace(&*dir.join(CONFIG).to_string_lossy(), PACKAGED_FILE);
        CommandError::input(message.replace(&*dir.to_string_lossy(), INSTALLED_DIR))
    };
    let loaded = load(service, &dir.join(CONFIG)).map_err(|it| invalid(explained(it)))?;
    config::verify_bootstrap(&loaded.config).map_err(|it| invalid(it.to_string()))?;
    let defects = node::check_files(&loaded.config).map_err(|it| invalid(it.to_string()))?;
    if !defects.is_empty() {
        return Err(invalid(defects.join("\n")));
    }
    check_certificates(&loaded.config).map_err(invalid)?;
    Ok(loaded)
}

/// Fails if one of the member's certificates is revoked, or is for none of its addresses.
fn check_certificates(config: &Config) -> Result<(), String> {
    for (port, tls, urls) in [
        (Port::Client, &config.client_tls.serving, &config.advertise_client_urls),
        (Port::Peer, &config.peer_tls.port.serving, &config.initial_advertise_peer_urls),
    ] {
        let [certificate, crl] = [&tls.cert_file, &tls.crl_file]
            .map(|it| callboard_common::text::read(&it.as_ref()?.path).ok());
        let Some(certificate) = certificate.and_then(|it| CertificateSummary::parse(&it)) else {
            continue;
        };
        let (port, revoked) =
            (port.name(), crl.and_then(|it| parse_revocations(&it)).unwrap_or_default());
        if is_revoked(&certificate, &revoked) {
            return Err(format!("the certificate of the {port} port has been revoked"));
        }
        let urls: Vec<_> =
            urls.iter().filter(|it| it.scheme().is_tls() && !it.scheme().is_unix()).collect();
        if let Some(url) =
            urls.first().filter(|_| !urls.iter().any(|it| certificate.is_for(it.host())))
        {
            return Err(format!(
                "the certificate of the {port} port is not valid for {url}; correct the member's \
                 host in cluster.toml, and run `callboard setup renew`"
            ));
        }
    }
    Ok(())
}

/// Fails unless the service reads the files.
pub(super) fn check_unit(service: &Service, files: &MemberFiles) -> Result<(), CommandError> {
    let (flags, variables) = service.inputs(&[])?;
    if config::file_of(&flags, &variables).as_deref() != Some(Path::new(PACKAGED_FILE)) {
        return Err(CommandError::failure(format!("the service does not read {PACKAGED_FILE}"))
            .with_hint(format!(
                "put ETCD_CONFIG_FILE={PACKAGED_FILE} in /etc/default/callboard, and remove any \
                 other configuration file from it"
            )));
    }
    let Some(text) = files.others.get(ENVIRONMENT) else { return Ok(()) };
    let is_option =
        |name: &str| ["ETCD_", "CALLBOARD_", "DAEMON_ARGS"].iter().any(|it| name.starts_with(it));
    for (name, _) in assignments(text) {
        let hint = match &name {
            name if is_option(name) => "put options in cluster.toml",
            name if name.contains(' ') => "write NAME=VALUE on each line, without `export`",
            _ => continue,
        };
        return Err(CommandError::input(format!("the file {ENVIRONMENT} cannot set {name:?}"))
            .with_hint(hint));
    }
    if !service.environment_files().any(|path| path == installed_path(ENVIRONMENT)) {
        return Err(CommandError::failure(format!(
            "the service does not read the file {ENVIRONMENT}"
        ))
        .with_hint(format!("add EnvironmentFile=-{INSTALLED_DIR}/{ENVIRONMENT} to its unit")));
    }
    Ok(())
}

/// Returns the names of the variables that were added to the host's own environment files.
pub(super) fn local_variables(service: &Service) -> Result<BTreeSet<String>, CommandError> {
    let is_added = |(name, value): &(String, String)| {
        !matches!(
            (name.as_str(), value.as_str()),
            (_, "") | ("ETCD_CONFIG_FILE", _) | ("ETCD_CORS", "none")
        )
    };
    let mut names = BTreeSet::new();
    for path in service.environment_files().filter(|path| *path != installed_path(ENVIRONMENT)) {
        let variables = assignments(&files::read_if_exists(path)?.unwrap_or_default());
        names.extend(variables.into_iter().filter(is_added).map(|it| it.0));
    }
    Ok(names)
}

/// Identifies the data in a member's directories, which may be in use.
pub(super) fn stored_data(config: &Config) -> StoredData {
    let paths = DataPaths::of(config);
    if !(holds_store(&paths.root) || holds_store(&paths.wal) || paths.root.join("proxy").exists()) {
        return StoredData::Empty;
    }
    paths.open_log().map_or(StoredData::Unreadable, |wal| {
        StoredData::Of(DataIds { cluster: wal.meta().cluster_id.0, member: wal.meta().member_id.0 })
    })
}

/// Returns the commands that stop the service and move its data aside.
pub(super) fn set_aside(config: &Config) -> String {
    let wal_dir = config.wal_dir.iter().filter(|dir| !dir.starts_with(&config.data_dir));
    let moves = [&config.data_dir].into_iter().chain(wal_dir).map(|dir| {
        format!(
            "mv -T --backup=numbered {} {}",
            quoted(dir),
            quoted(&dir.with_added_extension("old"))
        )
    });
    format!("systemctl stop callboard && {}", moves.collect::<Vec<_>>().join(" && "))
}

/// Fails if a host that is new to this member has data, unless that is of the cluster `id`.
/// `other_member` is another member of the cluster that has been installed here.
pub(super) fn check_data(
    config: &Config,
    data: StoredData,
    id: &str,
    other_member: Option<&str>,
) -> Result<(), CommandError> {
    // The founders' addresses may have been edited since the ID was written.
    let founders =
        assign_member_ids(config, &config.initial_cluster, &config.initial_cluster_token);
    let configured = cluster_id(&founders.iter().map(|member| member.id).collect::<Vec<_>>());
    let owner = match (data, other_member) {
        (StoredData::Of(DataIds { cluster, .. }), _)
            if cluster != configured.0 && format!("{cluster:x}") != id =>
        {
            format!("another cluster, {cluster:x}")
        }
        (StoredData::Of(_), Some(name)) => format!("the member {name}"),
        (StoredData::Of(_), None) | (StoredData::Empty, _) => return Ok(()),
        (StoredData::Unreadable, _) => "an unknown cluster".to_owned(),
    };
    let keeping = match other_member {
        Some(_) => "to keep that member, give this one another host in cluster.toml",
        None if installed_path(CONFIG_COPY).exists() => {
            "if the directory of that cluster is lost, `callboard setup take-over` keeps its data \
             and users"
        }
        None => "to keep that data, add members to its cluster, as cluster-by-hand.md describes",
    };
    Err(CommandError::failure(format!("{} has the data of {owner}", config.data_dir.display()))
        .with_hint(keeping)
        .with_hint(format!(
            "otherwise, to move it aside, run as root on the host: {}",
            set_aside(config)
        ))
        .with_hint("if you have restored it for this member, move it back after this command"))
}

/// Fails if the `new` configuration would leave the member's data behind.
pub(super) fn check_data_location(old: &Config, new: &Config) -> Result<(), CommandError> {
    let is_moved = (&old.data_dir, &old.wal_dir) != (&new.data_dir, &new.wal_dir);
    if is_moved
        && stored_data(old) != StoredData::Empty
        && !(holds_store(&new.data_dir) && matches!(stored_data(new), StoredData::Of(_)))
    {
        return Err(CommandError::failure(
            "the new data-dir or wal-dir does not have the member's data",
        )
        .with_hint("stop the service, move the data there, and repeat the command"));
    }
    Ok(())
}

/// Loads a configuration file together with the service's flags and variables.
pub(super) fn load(service: &Service, path: &Path) -> Result<LoadedConfig, CommandError> {
    let (flags, variables) = service.inputs(&["--config-file".into(), path.into()])?;
    let loaded = config::load(&flags, &variables);
    let mut loaded = loaded.map_err(|error| CommandError::input(error.to_string()))?;
    let Config { data_dir, wal_dir, .. } = &mut loaded.config;
    for dir in wal_dir.iter_mut().chain([data_dir]) {
        *dir = service.working_directory().join(&*dir);
    }
    Ok(loaded)
}

/// Fails unless the member can listen at its addresses. `is_running` is whether the service itself
/// may be using the ports.
pub(super) fn check_addresses(config: &Config, is_running: bool) -> Result<(), CommandError> {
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
