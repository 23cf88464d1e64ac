//! Plans and carries out the installation of a member's files on this host.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{PermissionsExt as _, chown},
    path::Path,
};

use callboard_client::error::CommandError;
use rustix::process::geteuid;

use super::{
    checks,
    installed::{
        CONFIG_COPY, ConfigChange, INSTALLED_DIR, RECORD, Record, find_missing_revocations,
        installed_path, read_installed,
    },
    paths, probe,
    service::{self, Service, systemctl},
};
use crate::{
    config::{self, Config, PACKAGED_FILE},
    setup::{
        console::date,
        files::{self, NewFile, PUBLIC, failed},
        member_files::{
            CLUSTER_ID, ENVIRONMENT, FOUNDED, MemberFiles, ROOT_HASH, checksum, is_generated,
            is_plain_name, is_tls_file,
        },
        options::{self, Options, OptionsFile, relative_files, with_current_names},
        protocol::{
            Action, AgentError, ErrorKind, Plan, Previous, ServiceState, StoredData, release_reason,
        },
    },
    tls::{
        name_revocation::is_for_name,
        summary::{CertificateSummary, parse_revocations},
    },
};

/// The mode of the files that the service may read.
const FOR_SERVICE: u32 = 0o640;
const CONFIG_DIR: &str = "/etc/callboard";

/// The check that an installation has failed.
pub(super) struct FailedCheck {
    pub kind: ErrorKind,
    pub error: CommandError,
}

impl From<CommandError> for FailedCheck {
    fn from(error: CommandError) -> FailedCheck {
        FailedCheck { kind: ErrorKind::Other, error }
    }
}

impl From<FailedCheck> for AgentError {
    fn from(failed: FailedCheck) -> AgentError {
        AgentError::new(failed.kind, failed.error)
    }
}

/// An installation that has passed all checks.
pub(super) struct Installation<'a> {
    pub plan: Plan,
    /// The configuration that will be in effect.
    pub config: Config,
    pub config_change: ConfigChange,
    pub changed_files: Vec<String>,
    removed_files: Vec<&'static str>,
    files: &'a MemberFiles,
    /// The directory's configuration, with the paths of the installed files.
    config_copy: String,
    record: Record,
    service: Service,
    _lock: Option<File>,
}

impl<'a> Installation<'a> {
    /// Compares the files with the host's, and checks both. Changes nothing.
    pub fn prepare(files: &'a MemberFiles, overwrite: bool) -> Result<Self, FailedCheck> {
        if !geteuid().is_root() {
            return Err(CommandError::failure("this command must run as root; use sudo").into());
        }
        if let Some(name) = files.others.keys().find(|name| !is_plain_name(name)) {
            return Err(CommandError::input(format!("invalid file name {name:?}")).into());
        }
        let lock = files::lock(Path::new(CONFIG_DIR)).ok();
        let service = Service::inspect().map_err(|error| {
            error.with_hint(
                "without the service, run: callboard serve --config-file NAME/callboard.toml",
            )
        })?;
        let (path, record) = (Path::new(PACKAGED_FILE), Record::read()?);
        let config_copy = with_installed_paths(files)?;
        let installed = read_installed(CONFIG_COPY)?.map(|text| with_current_names(&text));
        let current = files::read_if_exists(path)?;
        let config_change =
            ConfigChange::merge(&config_copy, current.as_deref(), installed.as_deref(), overwrite)?;
        let new = checks::rehearse(&service, &config_change.text, files)?;
        let (config, mut overridden) = (new.config, new.overridden);

        let data = checks::stored_data(&config);
        // After a restore, the data has a new cluster ID, which the directory may or may not know.
        let is_own = |id: &str| {
            id == files.cluster_id() || files.former_cluster_ids.iter().any(|it| it == id)
        };
        let is_same_cluster = read_installed(CLUSTER_ID)?.is_some_and(|id| is_own(id.trim()))
            || matches!(data, StoredData::Of(ids) if format!("{:x}", ids.cluster) == files.cluster_id());
        let changed_files = record.changed_files(files, is_same_cluster, overwrite)?;
        let name_in = |text: &str| Some(config::load_text(path, text).ok()?.config.name);
        let installed_name = installed.as_deref().and_then(name_in).filter(|_| is_same_cluster);
        let is_installed = installed_name.is_some() && installed_name == name_in(&config_copy);
        let mut local_variables = checks::local_variables(&service)?;
        // The package's own values are meant to be overridden.
        let is_packaged = |name: &str| ["ETCD_CORS", "ETCD_DATA_DIR"].contains(&name);
        overridden.retain(|name| !is_packaged(name) || local_variables.contains(name));
        local_variables.retain(|name| !overridden.contains(name));
        let old = checks::load(&service, path).ok().filter(|_| is_installed);
        if let Some(old) = &old {
            checks::check_data_location(&old.config, &config)?;
            overridden.retain(|name| !old.overridden.contains(name));
        } else if !is_installed {
            checks::check_data(&config, data, files.cluster_id(), installed_name.as_deref())?;
            if !overridden.is_empty() {
                let names = overridden.join(", ");
                return Err(CommandError::failure(format!(
                    "the service has other values for {names}"
                ))
                .with_hint("remove them from /etc/default/callboard")
                .into());
            }
        }
        if let Some(name) = overridden.iter().find(|name| name.to_lowercase().contains("crl")) {
            return Err(CommandError::failure(format!(
                "the revocation list in {name} would no longer apply"
            ))
            .with_hint(
                "append it to revoked.crl next to the CA, and remove the option from the host",
            )
            .into());
        }
        if is_same_cluster && let Some(error) = find_missing_revocations(files)? {
            return Err(FailedCheck { kind: ErrorKind::LacksRevocations, error });
        }
        checks::check_unit(&service, files)?;
        checks::check_addresses(&config, service.state() != ServiceState::Stopped)?;

        let mut removed_files = Vec::new();
        for name in
            [ROOT_HASH, ENVIRONMENT].into_iter().filter(|it| !files.others.contains_key(*it))
        {
            removed_files.extend(
                read_installed(name)?
                    .filter(|it| overwrite || record.is_unchanged(name, it))
                    .map(|_| name),
            );
        }
        let options = OptionsFile::parse(path, &config_change.text)?.options;
        // A member starts without its backup, so an outage of that must not prevent a restart.
        let is_new_backup = old.as_ref().is_none_or(|old| old.config.backup_to != config.backup_to);
        let mut previous = Previous {
            config: current.unwrap_or_default(),
            version: record.version.clone(),
            ..Previous::default()
        };
        for name in changed_files.iter().map(String::as_str).chain(removed_files.iter().copied()) {
            previous.files.insert(name.to_owned(), read_installed(name)?);
        }
        let is_unknown =
            |it: &String| is_same_cluster && !overwrite && !files.versions.contains(it);
        let plan = Plan {
            unusable_paths: paths::find_unusable(&service, &config, &options, is_new_backup)?,
            unknown_version: record.version.clone().filter(is_unknown),
            previous: is_installed.then_some(previous),
            restart_for: old
                .and_then(|old| other_release(&service, &old.config))
                .into_iter()
                .collect(),
            service: service.state(),
            data,
            set_aside: checks::set_aside(&config),
            is_installed,
            has_auto_rejoin: config.auto_rejoin,
            has_force_new_cluster: config.force_new_cluster,
            local_options: &local_variables | &config_change.kept,
            overridden,
            ..Plan::default()
        };
        let installation = Installation {
            plan,
            config,
            config_change,
            changed_files,
            removed_files,
            files,
            config_copy,
            record,
            service,
            _lock: lock,
        };
        Ok(installation.with_differences(&options)?)
    }

    /// Adds the differences and their consequences to the plan.
    fn with_differences(mut self, options: &Options) -> Result<Self, CommandError> {
        let Installation {
            plan,
            config_change,
            changed_files,
            removed_files,
            files,
            record,
            service,
            ..
        } = &mut self;
        if plan.is_installed {
            plan.changes.clone_from(&config_change.changes);
            plan.changes.extend(
                changed_files.iter().map(|it| format!("{it}: {}", summary(it, &files.others[it]))),
            );
            let hosts = |text: &str| CertificateSummary::parse(text).map_or_default(|it| it.hosts);
            for (line, name) in plan.changes.iter_mut().rev().zip(changed_files.iter().rev()) {
                let mut lost = hosts(&read_installed(name)?.unwrap_or_default());
                lost.retain(|host| !hosts(&files.others[name]).contains(host));
                line.extend(
                    (!lost.is_empty()).then(|| format!("; no longer for {}", lost.join(", "))),
                );
            }
            plan.changes.extend(removed_files.iter().map(|name| format!("{name}: removed")));
        } else {
            plan.changes.push("new configuration and certificates".to_owned());
        }
        plan.changed_tls_files =
            changed_files.iter().filter(|it| is_tls_file(it)).cloned().collect();
        let is_used =
            |name| options::paths(options).any(|(_, path)| Path::new(path) == installed_path(name));
        plan.unused_tls_files =
            files.others.keys().filter(|it| is_tls_file(it) && !is_used(it)).cloned().collect();
        plan.restart_for.extend(config_change.restart_for.iter().cloned());
        if plan.service.is_running() {
            let names =
                changed_files.iter().map(String::as_str).chain(removed_files.iter().copied());
            plan.restart_for.extend(names.filter(|name| !is_generated(name)).map(str::to_owned));
            if record.invocation == service.invocation() {
                plan.restart_for.extend(record.restart_for.iter().cloned());
            }
        }
        Ok(self)
    }

    /// Installs the files. Does not wait for a member that it starts.
    pub fn run(&self, action: Action, skips_reload: bool) -> Result<(), CommandError> {
        self.plan.check(action)?;
        self.write_files(action)?;
        if action == Action::Start || (action == Action::Reload && self.plan.service.is_running()) {
            systemctl(&["enable"])?;
        }
        if action == Action::Start {
            _ = systemctl(&["reset-failed"]); // fails if systemd has unloaded the stopped unit
            // As one job, the restart is completed even if this process is interrupted.
            systemctl(&["restart", "--no-block"])?;
            self.service.wait_for_stop()?;
        } else if self.plan.service == ServiceState::Active
            && !skips_reload
            && (action == Action::Reload || !self.plan.changed_tls_files.is_empty())
        {
            // Also without changes, because the reload of an earlier run may have failed.
            systemctl(&["reload"]).map_err(service::with_log)?;
        }
        Ok(())
    }

    /// Writes the files that have changed, and corrects the modes of the others.
    fn write_files(&self, action: Action) -> Result<(), CommandError> {
        let (is_complete, group) = (action != Action::Certificates, self.service.account()?.group);
        let set_access = |path: &Path, mode| {
            chown(path, Some(0), Some(group)).map_err(failed(path))?;
            fs::set_permissions(path, Permissions::from_mode(mode)).map_err(failed(path))
        };
        if !Path::new(CONFIG_DIR).exists() {
            files::create_dir(Path::new(CONFIG_DIR))?;
            set_access(Path::new(CONFIG_DIR), 0o755)?;
        }
        files::create_dir(Path::new(INSTALLED_DIR))?;
        set_access(Path::new(INSTALLED_DIR), 0o750)?;

        let mut record = self.record.clone();
        let record_text = |record: &Record| toml::to_string(record).expect("it is plain data");
        if is_complete {
            // This comes first, so that no interruption makes the restart seem unnecessary.
            self.service.invocation().clone_into(&mut record.invocation);
            record.restart_for.clone_from(&self.plan.restart_for);
            files::write_all(&[public_file(&installed_path(RECORD), &record_text(&record))])?;
        }
        let mut new_files = Vec::new();
        for (name, text) in
            self.files.others.iter().filter(|(it, _)| is_complete || is_tls_file(it))
        {
            let (path, owner) = (installed_path(name), (0, group));
            record.checksums.insert(name.clone(), checksum(text));
            if name == FOUNDED {
                // The member writes this file too, and its record must stay.
                let is_outdated =
                    read_installed(name)?.is_none_or(|old| old.is_empty() && !text.is_empty());
                if is_outdated || !self.plan.is_installed {
                    new_files.push(NewFile { path, text, mode: 0o660, owner });
                }
            } else if self.changed_files.contains(name) {
                new_files.push(NewFile { path, text, mode: FOR_SERVICE, owner });
            } else {
                set_access(&path, FOR_SERVICE)?;
            }
        }
        if is_complete {
            let ConfigChange { text, is_new, .. } = &self.config_change;
            new_files.extend(is_new.then(|| public_file(Path::new(PACKAGED_FILE), text)));
            new_files.push(public_file(&installed_path(CONFIG_COPY), &self.config_copy));
        }
        // A copy that has changed nothing does not displace the latest one.
        record.version = self.plan.unknown_version.as_ref().or(self.files.versions.last()).cloned();
        let record = record_text(&record);
        new_files.push(public_file(&installed_path(RECORD), &record));
        files::write_all(&new_files)?;
        let mut removed = self.removed_files.iter().filter(|_| is_complete);
        removed.try_for_each(|name| files::remove(&installed_path(name)))
    }
}

/// Returns the reason for a restart if the member runs another release than its next start would.
fn other_release(service: &Service, config: &Config) -> Option<String> {
    let running =
        (service.state() == ServiceState::Active).then(|| probe::running_release(config))??;
    service.installed_release().filter(|it| *it != running).map(|it| release_reason(&it))
}

fn public_file<'a>(path: &Path, text: &'a str) -> NewFile<'a> {
    NewFile { path: path.to_owned(), text, mode: PUBLIC, owner: (0, 0) }
}

/// Returns the member's configuration with the paths that its files have on the host.
fn with_installed_paths(files: &MemberFiles) -> Result<String, CommandError> {
    let file = OptionsFile::parse(Path::new(PACKAGED_FILE), &files.config)?;
    let mut options = file.options.clone();
    for (option, name) in relative_files(&file.options) {
        options.insert(option.to_owned(), format!("{INSTALLED_DIR}/{name}").into());
    }
    Ok(file.text_with(&options))
}

/// Describes a file's new contents, without secrets.
fn summary(name: &str, text: &str) -> String {
    match (CertificateSummary::parse_all(text).as_deref(), parse_revocations(text)) {
        (Some([_]), _) if name.ends_with("-ca.crt") => "1 CA".to_owned(),
        (Some(all), _) if name.ends_with("-ca.crt") => format!("{} CAs", all.len()),
        (Some([leaf, ..]), _) => {
            format!("valid until {} for {}", date(leaf.not_after), leaf.hosts.join(", "))
        }
        (_, Some(revocations)) => {
            format!("{} revoked", revocations.keys().filter(|it| !is_for_name(it)).count())
        }
        _ => "new contents".to_owned(),
    }
}
