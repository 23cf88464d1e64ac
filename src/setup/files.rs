//! Reads and writes the files of `setup`. Errors name the file.

use std::{
    collections::BTreeSet,
    fs::{self, File, Permissions, TryLockError},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown},
    path::{self, Path, PathBuf},
};

use callboard_client::error::CommandError;
use callboard_common::quoting::shell_quoted;

use crate::config::decode_text;

/// The mode of a file that only its owner may read.
pub(super) const PRIVATE: u32 = 0o600;
/// The mode of a file that has no secret.
pub(super) const PUBLIC: u32 = 0o644;

pub(super) fn failed(path: &Path) -> impl Fn(io::Error) -> CommandError {
    move |error| CommandError::io(path.display(), &error)
}

/// Reads a text file. Returns `None` if it does not exist.
pub(super) fn read_if_exists(path: &Path) -> Result<Option<String>, CommandError> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes.map_err(failed(path))?,
    };
    let not_text = |error| CommandError::input(format!("{}: {error}", path.display()));
    decode_text(&bytes).map(Some).map_err(not_text)
}

/// Creates a directory and its parents, for their owner alone.
pub(super) fn create_dir(path: &Path) -> Result<(), CommandError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed(path))
}

/// Creates a directory in `parent` for its owner alone, which lasts until the result is dropped.
pub(super) fn create_temporary_dir(parent: &Path) -> Result<tempfile::TempDir, CommandError> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("callboard-").permissions(Permissions::from_mode(0o700));
    builder.tempdir_in(parent).map_err(failed(parent))
}

/// Locks a directory against other `setup` commands until the result is dropped.
pub(super) fn lock(dir: &Path) -> Result<File, CommandError> {
    let file = open(dir)?;
    if let Err(TryLockError::WouldBlock) = file.try_lock() {
        eprintln!("Waiting for another `callboard setup` command in {}.", dir.display());
        file.lock().map_err(failed(dir))?;
    }
    Ok(file) // some network file systems cannot lock a directory
}

fn open(path: &Path) -> Result<File, CommandError> {
    fs::OpenOptions::new().read(true).open(path).map_err(failed(path))
}

/// A file to create or replace. The umask does not apply.
pub(super) struct NewFile<'a> {
    pub path: PathBuf,
    pub text: &'a str,
    pub mode: u32,
    /// The user and the group, which apply as far as this process may set them.
    pub owner: (u32, u32),
}

/// Writes all files under temporary names, and then renames them in order. An error such as a full
/// disk thus replaces none.
pub(super) fn write_all(files: &[NewFile<'_>]) -> Result<(), CommandError> {
    let temporary = |file: &NewFile<'_>| file.path.with_added_extension("new");
    let write = |new: &NewFile<'_>| {
        _ = fs::remove_file(temporary(new)); // left by an interrupted run
        let mut file = fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(PRIVATE)
            .open(temporary(new))?;
        _ = fchown(&file, Some(new.owner.0), Some(new.owner.1));
        file.set_permissions(Permissions::from_mode(new.mode))?;
        file.write_all(new.text.as_bytes())?;
        file.sync_all()
    };
    if let Err(error) = files.iter().try_for_each(|it| write(it).map_err(failed(&it.path))) {
        for file in files {
            _ = fs::remove_file(temporary(file));
        }
        return Err(error);
    }
    for file in files {
        fs::rename(temporary(file), &file.path).map_err(failed(&file.path))?;
    }
    let dirs: BTreeSet<_> = files.iter().filter_map(|file| file.path.parent()).collect();
    dirs.into_iter().try_for_each(|dir| open(dir)?.sync_all().map_err(failed(dir)))
}

/// Removes a file or a directory, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), CommandError> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(path)(error)),
        _ => Ok(()),
    }
}

/// Returns an absolute path without symbolic links, even if its last component does not exist.
pub(super) fn resolved(path: &Path) -> Result<PathBuf, CommandError> {
    let absolute = path::absolute(path).map_err(failed(path))?;
    let in_parent = || Some(absolute.parent()?.canonicalize().ok()?.join(absolute.file_name()?));
    Ok(absolute.canonicalize().ok().or_else(in_parent).unwrap_or_else(|| absolute.clone()))
}

/// Returns a path as one word of a shell command, which is not taken for a flag or a remote host.
pub(super) fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    let is_ambiguous = path.is_relative() && (text.starts_with('-') || text.contains(':'));
    shell_quoted(&format!("{}{text}", if is_ambiguous { "./" } else { "" }))
}
