//! Reads a restore point for `setup restore`, on one of the cluster's hosts.

use super::{
    error::CommandError,
    point::{self, Warning},
    replay::restore_leniently,
    scratch::Scratch,
    selection::Selection,
    source::Source,
};
use crate::{
    backup_target::AwsEnvironment,
    setup::{BackupSettings, LoadedSource, LocalBackup},
    storage::{backup::Restored, etcd_db::ImportedDatabase},
};

/// Returns the state at the selected point. Fails if that is not the one that the user has asked for.
pub(in crate::cli) fn read(backup: &LocalBackup<'_>) -> Result<LoadedSource, CommandError> {
    let LocalBackup { location, key_files, cluster, selection, scratch_dir } = backup;
    let directory = BackupSettings {
        dir: "the directory".into(),
        cluster: Some(*cluster),
        ..BackupSettings::default()
    };
    let selected = Selection {
        location: (*location).to_owned(),
        key_files: Some(key_files.clone()),
        allows_unencrypted: selection.allows_unencrypted,
        cluster: None,
        aws: AwsEnvironment::default(),
        directory: Some(directory),
        is_of_directory: true,
    };
    let mut source = Source::open(&selected, Some(selection.point))?;
    if !selection.is_cluster_certain {
        source.check_not_superseded()?;
    }
    let check = |warning: Option<&Warning>| match warning {
        Some(Warning { text, has_keys: false, .. }) if !selection.accepts_earlier => {
            Err(CommandError::Earlier(text.clone()))
        }
        _ => Ok(()),
    };
    let resolved = point::resolve(&source.catalog()?, selection.point).map(|(_, warning)| warning);
    check(resolved.map_err(|error| source.name_other_clusters(error))?.as_ref())?;

    let (scratch, mut notices) = (Scratch::create(Some(&scratch_dir.to_path_buf()))?, Vec::new());
    let warn = |error: &CommandError| notices.push(error.to_string());
    let (restored, warning) =
        restore_leniently(&mut source, selection.point, &scratch, selection.accepts_earlier, warn)?;
    check(warning.as_ref())?;
    notices.extend(warning.map(|warning| warning.text));
    let Restored { state, position, meta, last_change } = restored;
    let data = ImportedDatabase { state, meta, is_from_etcd: false, notices };
    Ok(LoadedSource { data, position: Some(position), time: last_change })
}
