//! Opens the backup that the command line selects.

use std::{collections::BTreeMap, ffi::OsString, fmt::Write as _, path::Path, sync::Arc};

use super::{
    arguments::SourceArgs,
    error::CommandError,
    point::{self, format_time},
    progress::ProgressTarget,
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

/// A backup destination, and the backups in it that the command may use.
pub(super) struct Source {
    /// Decrypts the files.
    target: Box<dyn BackupTarget>,
    /// Reads the files as they are stored.
    stored: Box<dyn BackupTarget>,
    has_key: bool,
    catalogs: BTreeMap<ClusterId, BackupCatalog>,
    disk: Arc<dyn Disk>,
}

impl Source {
    /// Opens the backup. `cluster` takes precedence over `--cluster`.
    pub(super) fn open(
        args: &SourceArgs,
        cluster: Option<ClusterId>,
        environment: &[(OsString, OsString)],
    ) -> Result<Source, CommandError> {
        let variable = |option: &str| {
            ["CALLBOARD", "ETCD"].into_iter().find_map(|prefix| {
                let name = OsString::from(format!("{prefix}_{option}"));
                let found =
                    environment.iter().find(|(other, value)| *other == name && !value.is_empty());
                found.map(|(_, value)| value.clone())
            })
        };
        let location = args.from.clone();
        let location =
            location.or_else(|| Some(variable("BACKUP_TO")?.to_string_lossy().into_owned()));
        let location = location.filter(|location| !location.is_empty());
        let location = location.ok_or(CommandError::NoLocation)?;
        let key_files: Vec<OsString> = match &args.key_files[..] {
            [] => variable("BACKUP_KEY_FILE").into_iter().collect(),
            files => files.iter().filter(|file| !file.is_empty()).cloned().collect(),
        };
        let keys = key_files.iter().map(Path::new);
        let keys = keys.map(|path| BackupKey::read(path).map_err(CommandError::of(path)));
        let keyring = Keyring {
            keys: keys.collect::<Result<_, _>>()?,
            allows_unencrypted: args.allow_unencrypted,
        };

        let destination = Destination::parse(&location)?;
        let failed = |error| CommandError::Io(location.clone(), error);
        let mut stored = destination.open_reader().map_err(failed)?;
        let cluster = cluster.or(args.cluster);
        let prefix = cluster.map_or_default(|cluster| format!("{:016x}/", cluster.0));
        let catalogs = Listing::by_cluster(stored.list(&prefix, "").map_err(failed)?);
        if catalogs.is_empty() {
            return Err(match cluster {
                Some(cluster) => CommandError::NoBackupOfCluster(location, cluster),
                None => CommandError::NoBackup(location),
            });
        }
        let target = keyring.wrap(destination.open_reader().map_err(failed)?);
        let has_key = !key_files.is_empty();
        Ok(Source { target, stored, has_key, catalogs, disk: Arc::new(RealDisk) })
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
        let ids: Vec<_> = self.catalogs.keys().map(|id| format!("{id:x}")).collect();
        Err(BackupError::Ambiguous(ids.join(", ")).into())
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
