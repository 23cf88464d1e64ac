//! Downloads the snapshot in a full backup to a temporary file.

use std::{io::Read as _, path::Path, sync::Arc};

use super::{BackupError, BackupTarget, FileName, archive::decode_full};
use crate::storage::{
    disk::{Appender, Disk},
    snapshot::SnapshotReader,
};

const BUFFER_BYTES: usize = 1 << 20;

/// Calls `read` with the snapshot of a full backup. Its file in `scratch` is removed afterward.
pub(super) fn with_snapshot<T>(
    target: &mut dyn BackupTarget,
    name: &FileName,
    disk: &Arc<dyn Disk>,
    scratch: &Path,
    read: impl FnOnce(&mut SnapshotReader) -> Result<T, BackupError>,
) -> Result<T, BackupError> {
    let path = name.snapshot().path(scratch);
    let result = download(target, &name.to_string(), &**disk, &path)
        .and_then(|()| read(&mut SnapshotReader::open(&**disk, &path)?));
    _ = disk.remove(&path);
    result
}

fn download(
    target: &mut dyn BackupTarget,
    name: &str,
    disk: &dyn Disk,
    path: &Path,
) -> Result<(), BackupError> {
    if disk.exists(path)? {
        disk.remove(path)?;
    }
    let mut file = Appender::new(disk.create(path)?);
    let mut content = target.get(name).and_then(decode_full).map_err(BackupError::of(name))?;
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let len = content.read(&mut buffer).map_err(BackupError::of(name))?;
        if len == 0 {
            return Ok(());
        }
        file.append(&buffer[..len])?;
    }
}
