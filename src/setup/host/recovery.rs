//! Carries out the steps of `setup restore` on this host.
//!
//! The member's files are written, and its backup is read, with the service's IDs. Root may have no
//! access to a shared file system, and the member must own its data.

use std::{
    env, fs,
    os::unix::fs::chown,
    path::{Path, PathBuf},
    sync::Arc,
};

use callboard_client::error::CommandError;
use callboard_common::platform;

use super::{
    data_paths::DataPaths,
    installation::Installation,
    service::{Service, systemctl},
};
use crate::{
    clock::wall_clock,
    command::AlarmKind,
    config::{Config, Url},
    setup::{
        files::{self, failed},
        member_files::MemberFiles,
        protocol::{AgentError, encode_response},
        recovery_protocol::{
            BackupSelection, LogEnd, OldData, RecoveryStep, RestoredData, Source, SourceSummary,
            Survey, Withdrawal,
        },
    },
    storage::{
        backup::{LogPosition, lineage},
        disk::{Disk, RealDisk},
        etcd_db::ImportedDatabase,
        member_init::{self, IdSeed, NewCluster},
        mvcc::auth::AuthState,
        revision_floor,
    },
    types::{ClusterId, UnixNanos},
};

/// A source of a restore, as this host can read it.
#[derive(Clone, Copy)]
pub enum LocalSource<'a> {
    Backup(&'a LocalBackup<'a>),
    Snapshot(&'a Path),
    /// The data of a member, which may be running.
    Member(&'a DataPaths),
}

/// A continuous backup, with the files that this host has for reading it.
pub struct LocalBackup<'a> {
    pub location: &'a str,
    pub key_files: Vec<PathBuf>,
    pub cluster: ClusterId,
    pub selection: &'a BackupSelection,
    pub scratch_dir: &'a Path,
}

/// The contents of a source.
pub struct LoadedSource {
    pub data: ImportedDatabase,
    /// The position in the backup, if the source is one.
    pub position: Option<LogPosition>,
    /// The time of the last change, if that is known apart from the data's history.
    pub time: Option<UnixNanos>,
}

/// Reads a source as the commands for a single host do.
pub type ReadSource = fn(LocalSource<'_>) -> Result<LoadedSource, CommandError>;

/// This host, with the configuration that its member has once the `files` are installed.
struct RecoveringHost<'a> {
    config: &'a Config,
    files: &'a MemberFiles,
    service: Service,
    paths: DataPaths,
    read_source: ReadSource,
}

/// Carries out a step, and returns the encoded response.
pub(super) fn respond(
    files: &MemberFiles,
    overwrite: bool,
    step: &RecoveryStep,
    read_source: ReadSource,
) -> String {
    let run = || -> Result<_, AgentError> {
        // The installation has the lock, so a step outlasting its connection delays a repetition.
        let installation = Installation::prepare(files, overwrite)?;
        let (config, service) = (&installation.config, Service::inspect()?);
        let paths = DataPaths::of(config);
        let host = RecoveringHost { config, files, service, paths, read_source };
        Ok(match step {
            RecoveryStep::Survey(old) => serde_json::json!(host.survey(*old)?),
            RecoveryStep::Check(source) => serde_json::json!(host.check(source)?),
            RecoveryStep::SetAside => serde_json::json!(host.set_aside()?),
            RecoveryStep::Restore(source, withdrawals) => {
                serde_json::json!(host.restore(source, withdrawals)?)
            }
        })
    };
    encode_response(&run())
}

impl RecoveringHost<'_> {
    fn survey(&self, old: OldData) -> Result<Survey, CommandError> {
        self.paths.check_movable()?;
        Ok(Survey {
            last_request: self.paths.find(old).and_then(|found| found.last_request()),
            free_bytes: self.paths.free_bytes().map_err(failed(&self.paths.root))?,
        })
    }

    fn set_aside(&self) -> Result<Vec<String>, CommandError> {
        self.paths.check_movable()?;
        // A reboot must start neither the old member, nor a new one that the workstation has not
        // recorded.
        systemctl(&["disable"])?;
        systemctl(&["stop"])?;
        _ = systemctl(&["reset-failed"]); // fails if systemd has unloaded the stopped unit
        self.service.prepare_state_directories()?;
        let moved = self.as_service(|| self.paths.set_aside(&RealDisk))?;
        let moved = moved.map_err(|error| CommandError::failure(error.to_string()))?;
        Ok(moved.iter().map(|dir| dir.display().to_string()).collect())
    }

    fn restore(
        &self,
        source: &Source,
        withdrawals: &[Withdrawal],
    ) -> Result<RestoredData, CommandError> {
        let mut state = self.load(source)?.data.state;
        for withdrawal in withdrawals {
            withdraw(Arc::make_mut(&mut state.auth), withdrawal)?;
        }
        let (config, now, source_revision) = (self.config, wall_clock(), state.revision);
        let bump = revision_floor::default_bump(state.revision, now);
        let peer_urls = config.initial_advertise_peer_urls.iter().map(Url::to_string).collect();
        let cluster = NewCluster {
            members: vec![(config.name.clone(), peer_urls)],
            own: 0,
            token: &config.initial_cluster_token,
            seed: IdSeed::Time(now),
            bump_revision: Some(bump.by),
        };
        let (disk, wal_dir): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), config.wal_dir.as_deref());
        let write = || member_init::restore(&disk, state, cluster, &config.data_dir, wal_dir);
        let restored = self.as_service(write)?;
        let restored = restored.map_err(|error| CommandError::failure(error.to_string()))?;
        let notices = restored.notices.lines().map(str::to_owned).chain(bump.notice()).collect();
        let (cluster, revision) = (restored.cluster, restored.state.revision);
        Ok(RestoredData { source_revision, cluster, revision, notices })
    }

    fn check(&self, source: &Source) -> Result<SourceSummary, CommandError> {
        let LoadedSource { data, position, time } = self.load(source)?;
        let ImportedDatabase { state, meta, notices, .. } = data;
        let bump = revision_floor::default_bump(state.revision, wall_clock());
        revision_floor::check(state.revision, bump.by).map_err(|error| {
            CommandError::failure(error.to_string())
                .with_hint("only the commands in restore.md#restoring-by-hand have that option")
        })?;
        let users = state.auth().users().iter();
        let hashes = users.filter_map(|(name, it)| Some((name.clone(), it.password_hash.clone()?)));
        Ok(SourceSummary {
            cluster: meta.cluster_id,
            end: LogEnd { term: state.applied_term, index: state.applied_index },
            position,
            revision: state.revision,
            time: lineage::time_of(&state, state.revision).or(time),
            keys: state.key_count() as u64,
            live_bytes: state.live_bytes(),
            is_auth_enabled: state.auth().enabled(),
            password_hashes: hashes.collect(),
            notices,
        })
    }

    fn load(&self, source: &Source) -> Result<LoadedSource, CommandError> {
        match source {
            Source::Backup(cluster, selection) => self.read_backup(*cluster, selection),
            Source::Snapshot(path) => (self.read_source)(LocalSource::Snapshot(Path::new(path))),
            Source::Member(old) => self.read_member(*old),
        }
    }

    fn read_backup(
        &self,
        cluster: ClusterId,
        selection: &BackupSelection,
    ) -> Result<LoadedSource, CommandError> {
        let location = selection.location.as_ref().or(self.config.backup_to.as_ref());
        let location = location.ok_or_else(|| {
            CommandError::failure(
                "the cluster has no continuous backup, because backup-to is not set",
            )
            .with_hint("choose another source with --snapshot, --from-member or --from")
        })?;
        // `/tmp` is often in memory, which the restored data needs.
        let parent = selection.scratch_dir.clone().or_else(|| env::var("TMPDIR").ok());
        let parent = PathBuf::from(parent.unwrap_or_else(|| "/var/tmp".to_owned()));
        let scratch = files::create_temporary_dir(&parent)?;
        let (account, mut key_files) = (self.service.account()?, Vec::new());
        for (number, key) in self.configured_key()?.iter().chain(&selection.keys).enumerate() {
            let path = scratch.path().join(format!("{number}.key"));
            fs::write(&path, key).map_err(failed(&path))?;
            key_files.push(path);
        }
        for path in key_files.iter().map(PathBuf::as_path).chain([scratch.path()]) {
            chown(path, Some(account.user), None).map_err(failed(path))?;
        }
        let (read_source, scratch_dir) = (self.read_source, scratch.path());
        let backup = LocalBackup { location, key_files, cluster, selection, scratch_dir };
        self.as_service(|| read_source(LocalSource::Backup(&backup)))?
    }

    /// Returns the contents of the member's `backup-key-file`, which need not be installed yet.
    fn configured_key(&self) -> Result<Option<String>, CommandError> {
        let Some(path) = &self.config.backup_key_file else { return Ok(None) };
        // The configuration names a file from the directory by a temporary path, which is gone.
        let sent = path.file_name().and_then(|name| self.files.others.get(name.to_str()?));
        let key = files::read_if_exists(path)?.or_else(|| sent.cloned());
        let missing = || CommandError::failure(format!("{} does not exist", path.display()));
        key.map(Some).ok_or_else(missing)
    }

    fn read_member(&self, old: OldData) -> Result<LoadedSource, CommandError> {
        let found = self.paths.find(old).ok_or_else(|| {
            CommandError::failure(format!(
                "{} has no readable data of the cluster {:x}",
                self.paths.root.display(),
                old.cluster
            ))
            .with_hint("choose another member, the backup or a snapshot")
        })?;
        let read = || (self.read_source)(LocalSource::Member(&found));
        // A running member may just be replacing its files.
        let mut loaded = read().or_else(|_| read())?;
        let ImportedDatabase { state, meta, notices, .. } = &mut loaded.data;
        if state.alarms().contains(&(meta.member_id, AlarmKind::Corrupt)) {
            return Err(CommandError::failure("the member has the CORRUPT alarm").with_hint(
                "choose another source; if there is none, follow restore.md#restoring-by-hand on this host",
            ));
        }
        if found != self.paths {
            notices.push(format!("the data is that in {}", found.root.display()));
        }
        Ok(loaded)
    }

    fn as_service<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T, CommandError> {
        platform::as_user(&self.service.account()?, work)
            .map_err(|error| CommandError::io("cannot act as the service's user", &error))
    }
}

fn withdraw(auth: &mut AuthState, withdrawal: &Withdrawal) -> Result<(), CommandError> {
    let Withdrawal { user, stored, replacement } = withdrawal;
    let result = match replacement {
        _ if auth.password_hash(user) != Some(stored) => Ok(()),
        Some(hash) => auth.change_password(user, hash),
        None => auth.delete_user(user),
    };
    result.map_err(|error| {
        CommandError::failure(format!("cannot withdraw the password of {user}: {error}"))
    })
}
