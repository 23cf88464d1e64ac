//! A private directory for the decrypted data of a restore.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use callboard_client::system::signals::before_termination;

use super::error::CommandError;
use crate::clock;

/// Remains writable in containers that have a read-only root file system.
const FALLBACK_PARENT: &str = "/dev/shm";

/// A temporary directory that is removed on drop, or when a signal ends the process.
pub(super) struct Scratch(PathBuf);

impl Scratch {
    /// Creates the directory in `parent`, or by default in the system's temporary directory.
    pub(super) fn create(parent: Option<&PathBuf>) -> Result<Scratch, CommandError> {
        match parent {
            Some(parent) => Scratch::create_in(parent),
            None => Scratch::create_in(&std::env::temp_dir())
                .or_else(|error| Scratch::create_in(Path::new(FALLBACK_PARENT)).or(Err(error))),
        }
    }

    fn create_in(parent: &Path) -> Result<Scratch, CommandError> {
        let name = format!("callboard-backup-{}-{}", std::process::id(), clock::wall_clock().0);
        let path = parent.join(name);
        let failed = |error| CommandError::Scratch(parent.display().to_string(), error);
        fs::DirBuilder::new().mode(0o700).create(&path).map_err(failed)?;
        let scratch = Scratch(path.clone());
        before_termination(move || remove(&path)).map_err(failed)?;
        Ok(scratch)
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        remove(&self.0);
    }
}

fn remove(path: &Path) {
    // After a signal, the restore may still create a file.
    if fs::remove_dir_all(path).is_err_and(|it| it.kind() == io::ErrorKind::DirectoryNotEmpty) {
        _ = fs::remove_dir_all(path);
    }
}
