//! Checks backup files by streaming them, for a member that has no memory for a second copy of its
//! data.

use std::{io, path::Path, sync::Arc};

use super::{
    BackupCatalog, BackupError, BackupTarget, FileName, archive::stream_log,
    download::with_snapshot,
};
use crate::{
    command::Proposal,
    storage::{
        disk::Disk,
        mvcc::codec::{ScannedState, Scanner},
    },
    types::Index,
};

/// Verifies the checksums of a full backup and of the log that leads to it, and that neither lacks a
/// record. Does not show that replaying the log yields the same state.
pub fn verify_by_streaming(
    target: &mut dyn BackupTarget,
    catalog: &BackupCatalog,
    backup: &FileName,
    disk: &Arc<dyn Disk>,
    scratch: &Path,
) -> Result<(), BackupError> {
    let scanned = scan_full(target, backup, disk, scratch)?;
    if (scanned.applied_index, scanned.revision) != (backup.last, backup.revision) {
        return Err(BackupError::Differs(backup.revision));
    }
    let Some(chain) = catalog.chains.iter().rfind(|chain| chain.leads_to(backup)) else {
        return Ok(());
    };
    let mut read = chain.full.last;
    for log in &chain.logs {
        if read < backup.last {
            read = scan_log(target, log, read).map_err(BackupError::of(&log.to_string()))?;
        }
    }
    if read < backup.last { Err(BackupError::Differs(backup.revision)) } else { Ok(()) }
}

/// Reads a full backup without building its state.
pub(super) fn scan_full(
    target: &mut dyn BackupTarget,
    name: &FileName,
    disk: &Arc<dyn Disk>,
    scratch: &Path,
) -> Result<ScannedState, BackupError> {
    with_snapshot(target, name, disk, scratch, |reader| {
        let (mut scanner, mut buffer) = (Scanner::default(), Vec::new());
        while let Some(chunk) = reader.chunk(buffer)? {
            chunk.parts().try_for_each(|(part, remaining)| scanner.push_part(part, remaining))?;
            buffer = chunk.into_buffer();
        }
        Ok(scanner.finish()?)
    })
}

/// Checks that a log file continues the entries up to `read`, which it may repeat. Returns the last
/// index of both.
fn scan_log(target: &mut dyn BackupTarget, log: &FileName, mut read: Index) -> io::Result<Index> {
    let corrupt = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
    stream_log(target.get(&log.to_string())?, |entry| {
        if entry.index > read.next() {
            return Err(corrupt(format!("entry {} is missing", read.next())));
        }
        read = read.max(entry.index);
        let decoded = Proposal::decode_entry(entry.index, entry.proposal());
        decoded.map(drop).map_err(|error| corrupt(error.to_string()))
    })?;
    Ok(read)
}
