//! Opens the backup that the command line selects.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    error::CommandError,
    point::{self, format_time},
    progress::ProgressTarget,
    selection::Selection,
};
use crate::{
    backup_target::{BackupKey, Destination, Encryption, Keyring},
    storage::{
        backup::{
            BackupCatalog, BackupError, BackupTarget, FileName, Listing, RestorePoint, Restored,
            check_key,
            restore::{restore, verify_full_backup},
        },
        disk::{Disk, RealDisk},
    },
    types::ClusterId,
};

type Catalogs = BTreeMap<ClusterId, BackupCatalog>;

/// A backup destination, and the backups in it that the command may use.
pub(super) struct Source {
    /// Decrypts the files.
    target: Box<dyn BackupTarget>,
    /// Reads the files as they are stored.
    stored: Box<dyn BackupTarget>,
    has_key: bool,
    catalogs: Catalogs,
    recorded: Option<RecordedCluster>,
    disk: Arc<dyn Disk>,
}

/// A cluster that was selected because a directory records it. The record is outdated if the cluster
/// has been restored without `setup`.
pub(super) struct RecordedCluster {
    pub id: ClusterId,
    /// The directory, for messages.
    pub dir: String,
    /// The other clusters in the location.
    pub others: Vec<ClusterId>,
    /// One of those whose backup began after this cluster's last file, as after a restore.
    pub successor: Option<ClusterId>,
}

impl Source {
    /// Opens the backup in order to restore `point`, or else to list its restore points.
    pub(super) fn open(
        selection: &Selection,
        point: Option<RestorePoint>,
    ) -> Result<Source, CommandError> {
        let Selection { location, aws, .. } = selection;
        let given_keys = selection.key_files.as_ref().map(read_keys).transpose()?;
        let destination = Destination::parse(location)?;
        let failed = |error| CommandError::Io(location.clone(), error);
        let mut stored = destination.open_reader(aws).map_err(failed)?;
        let (catalogs, recorded) = list(&mut *stored, selection, point.is_some())?;

        let keys = match (given_keys, &selection.directory) {
            (Some(keys), _) => keys,
            (None, None) => Vec::new(),
            // The restore points can be listed without a key.
            (None, Some(directory)) if selection.is_of_directory && point.is_none() => {
                read_keys(directory.key_files.iter().filter(|file| file.exists()))?
            }
            (None, Some(directory)) => {
                let is_needed = selection.is_of_directory
                    || point.is_some_and(|point| is_encrypted(&mut *stored, &catalogs, point));
                if is_needed { read_keys(&directory.key_files)? } else { Vec::new() }
            }
        };
        let has_key = !keys.is_empty();
        let keyring = Keyring { keys, allows_unencrypted: selection.allows_unencrypted };
        let target = keyring.wrap(destination.open_reader(aws).map_err(failed)?);
        Ok(Source { target, stored, has_key, catalogs, recorded, disk: Arc::new(RealDisk) })
    }

    /// Returns the selected cluster, if its ID comes from a directory.
    pub(super) fn recorded(&self) -> Option<&RecordedCluster> {
        self.recorded.as_ref()
    }

    /// Fails if the cluster's ID comes from a directory that seems to have missed a restore.
    pub(super) fn check_not_superseded(&self) -> Result<(), CommandError> {
        match &self.recorded {
            Some(RecordedCluster { id, dir, successor: Some(later), .. }) => {
                Err(CommandError::Superseded { dir: dir.clone(), recorded: *id, later: *later })
            }
            _ => Ok(()),
        }
    }

    /// Adds the other backups in the location to an error, because a restore begins a new one.
    pub(super) fn name_other_clusters(&self, error: CommandError) -> CommandError {
        match self.recorded.as_ref().filter(|recorded| !recorded.others.is_empty()) {
            Some(RecordedCluster { others, .. }) => CommandError::Shortfall(format!(
                "{error}; for a point before a restore, select its cluster with --cluster: {}",
                listed(others)
            )),
            None => error,
        }
    }

    /// Makes the downloads report their progress on standard error.
    pub(super) fn with_progress(self) -> Source {
        Source { target: Box::new(ProgressTarget::new(self.target)), ..self }
    }

    /// Returns the catalog of the selected cluster.
    pub(super) fn catalog(&self) -> Result<BackupCatalog, CommandError> {
        let mut catalogs = self.catalogs.values();
        if let (Some(catalog), None) = (catalogs.next(), catalogs.next()) {
            return Ok(catalog.clone());
        }
        Err(BackupError::Ambiguous(listed(self.catalogs.keys())).into())
    }

    /// Treats a file as missing. Returns false if it is not in the catalog.
    pub(super) fn omit(&mut self, file: &FileName) -> bool {
        let Some(catalog) = self.catalogs.get_mut(&file.cluster) else { return false };
        let Ok(at) = catalog.files.binary_search(file) else { return false };
        catalog.files.remove(at);
        let (files, last_written) = (std::mem::take(&mut catalog.files), catalog.last_written);
        *catalog = BackupCatalog { last_written, ..BackupCatalog::new(files) };
        true
    }

    /// Verifies a full backup against the files that precede it.
    pub(super) fn verify(&mut self, full: &FileName, scratch: &Path) -> Result<(), CommandError> {
        let catalog = self.catalog()?;
        Ok(verify_full_backup(&mut *self.target, &catalog, full, &self.disk, scratch)?)
    }

    pub(super) fn restore(
        &mut self,
        point: RestorePoint,
        scratch: &Path,
    ) -> Result<Restored, CommandError> {
        let catalog = self.catalog()?;
        Ok(restore(&mut *self.target, &catalog, point, &self.disk, scratch)?)
    }

    /// Lists the restore points under the keys that they need, and the gaps between them. Fails if
    /// none of them can be read.
    pub(super) fn describe(&mut self) -> Result<String, CommandError> {
        let (mut text, mut last_error, mut is_any_readable) = (String::new(), None, false);
        for (cluster, catalog) in &self.catalogs {
            _ = writeln!(text, "cluster {cluster:x}");
            let mut heading = (Encryption::None, "");
            let ranges = catalog.ranges();
            for chain in &catalog.chains {
                if let Some([(_, end), (next, _)]) =
                    ranges.windows(2).find(|pair| pair[1].0 == chain.full)
                    && end.revision.next() < next.revision
                {
                    let (first, last) = (end.revision.next(), next.revision.0 - 1);
                    let cause = if end.generation == next.generation {
                        "are missing or expired"
                    } else {
                        "were skipped by a recovery, or are missing or expired"
                    };
                    _ = writeln!(text, "  gap: revisions {first} to {last} {cause}");
                }
                let (full, end, name) = (&chain.full, chain.end(), chain.full.to_string());
                let inspected = Encryption::of(&mut *self.stored, &name);
                let inspected = inspected.map_err(BackupError::of(&name)).and_then(|encryption| {
                    match self.has_key.then(|| check_key(&mut *self.target, full)) {
                        None | Some(Ok(())) => Ok((encryption, None)),
                        Some(Err(error @ BackupError::Corrupt(..))) => {
                            Ok((encryption, Some(error)))
                        }
                        Some(Err(error)) => Err(error),
                    }
                });
                let (encryption, note) = match inspected {
                    Ok((encryption, None)) => {
                        is_any_readable = true;
                        (encryption, "")
                    }
                    Ok((encryption, mismatch)) => {
                        last_error = mismatch;
                        (encryption, " (cannot be read with the given keys)")
                    }
                    Err(error) => {
                        _ = writeln!(text, "  unreadable: {error}");
                        last_error = Some(error);
                        continue;
                    }
                };
                if std::mem::replace(&mut heading, (encryption, note)) != heading {
                    _ = writeln!(text, " {encryption}{note}:");
                }
                let (from, to) = (format_time(full.time), format_time(end.time));
                let (first, last) = (full.revision, end.revision);
                _ = if full == end {
                    writeln!(text, "  {from}  revision {first}")
                } else {
                    writeln!(text, "  {from} to {to}  revisions {first} to {last}")
                };
            }
            match point::resolve(catalog, RestorePoint::Latest) {
                Ok((_, None)) => {}
                Ok((_, Some(warning))) => _ = writeln!(text, "  gap: {}", warning.text),
                Err(_) => text += "  gap: there are log files, but no full backup\n",
            }
        }
        match last_error {
            Some(error) if !is_any_readable => Err(error.into()),
            _ => Ok(text),
        }
    }
}

/// Lists the backups of the selected cluster, or else of all. `needs_one` is true for a command that
/// cannot use several.
fn list(
    stored: &mut dyn BackupTarget,
    selection: &Selection,
    needs_one: bool,
) -> Result<(Catalogs, Option<RecordedCluster>), CommandError> {
    let Selection { location, cluster, is_of_directory, .. } = selection;
    let mut list_files = |cluster: Option<ClusterId>| {
        let prefix = cluster.map_or_default(|cluster| format!("{:016x}/", cluster.0));
        let files = stored.list(&prefix, "");
        files.map(Listing::by_cluster).map_err(|error| CommandError::Io(location.clone(), error))
    };
    let directory = selection.directory.as_ref().filter(|_| cluster.is_none());
    let record = directory.and_then(|it| Some((it.cluster?, it.dir.display().to_string())));
    let mut catalogs = match (list_files(*cluster), &record) {
        // The credentials may give access only to the cluster's own files.
        (Err(_), Some((id, _))) if *is_of_directory => list_files(Some(*id))?,
        (catalogs, _) => catalogs?,
    };
    if catalogs.is_empty() {
        return Err(match cluster {
            Some(cluster) => CommandError::NoBackupOfCluster(location.clone(), *cluster),
            None => CommandError::NoBackup(location.clone()),
        });
    }
    let is_needed = |id| needs_one && catalogs.len() > 1 && catalogs.contains_key(&id);
    let Some((id, dir)) = record.filter(|(id, _)| *is_of_directory || is_needed(*id)) else {
        return Ok((catalogs, None));
    };
    let Some(own) = catalogs.remove(&id) else {
        let others = listed(catalogs.keys());
        return Err(CommandError::OnlyOtherClusters { location: location.clone(), id, others });
    };
    let end = own.files.iter().map(|file| file.time).max();
    let is_later = |other: &BackupCatalog| other.files.iter().all(|file| Some(file.time) > end);
    let successor = catalogs.iter().find(|(_, other)| is_later(other)).map(|(id, _)| *id);
    let recorded = RecordedCluster { id, dir, others: catalogs.into_keys().collect(), successor };
    Ok((Catalogs::from([(id, own)]), Some(recorded)))
}

/// Formats cluster IDs as `--cluster` takes them.
pub(super) fn listed<'a>(ids: impl IntoIterator<Item = &'a ClusterId>) -> String {
    ids.into_iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(", ")
}

fn read_keys<'a>(
    files: impl IntoIterator<Item = &'a PathBuf>,
) -> Result<Vec<BackupKey>, CommandError> {
    files.into_iter().map(|path| BackupKey::read(path).map_err(CommandError::of(path))).collect()
}

/// Returns whether the full backup for `point` is known to be encrypted. The restore reports errors.
fn is_encrypted(stored: &mut dyn BackupTarget, catalogs: &Catalogs, point: RestorePoint) -> bool {
    catalogs.values().filter_map(|catalog| catalog.resolve(point).ok()).any(|(chain, _)| {
        Encryption::of(stored, &chain.full.to_string()).is_ok_and(|it| it != Encryption::None)
    })
}
