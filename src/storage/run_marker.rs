//! Records whether a member's last run was ended on purpose.
//!
//! The marker is not synced. It only feeds an alert, which a single missed start does not affect.

use std::path::PathBuf;

use super::{
    data_dir::{DataDir, ensure_dir},
    disk::{Disk, DiskError},
};

fn path(dir: &DataDir) -> PathBuf {
    dir.peers().join("running")
}

/// Creates the marker. Returns whether the previous run has left it behind.
pub fn set(disk: &dyn Disk, dir: &DataDir) -> Result<bool, DiskError> {
    if disk.exists(&path(dir))? {
        return Ok(true);
    }
    ensure_dir(disk, &dir.peers())?;
    disk.create(&path(dir)).map(|_| false)
}

/// Removes the marker, because the member has been told to stop.
pub fn clear(disk: &dyn Disk, dir: &DataDir) -> Result<(), DiskError> {
    disk.remove(&path(dir))
}
