//! Keeps a member's files accessible to their user after a run as root.
//!
//! The process cannot become that user instead, because its certificates may be readable only by
//! root. It therefore gives away each file that it creates in one of that user's directories.

use std::{
    fs, io,
    os::{fd::BorrowedFd, unix::fs::MetadataExt as _},
    path::Path,
    sync::OnceLock,
};

use rustix::{
    fs::{CWD, FileType, Gid, Mode, OFlags, Uid, fchown, fstat, openat},
    process::geteuid,
};

use crate::platform;

/// The user who gets the new files. Like the process's own user, it applies to all threads.
static OWNER: OnceLock<u32> = OnceLock::new();

/// Makes [`hand_over`] give files to the owner of `data_dir`, if this process is root and the
/// directory exists and belongs to another user.
pub fn follow(data_dir: &Path) {
    if geteuid().is_root()
        && platform::can_give_files_away()
        && let Ok(metadata) = fs::metadata(data_dir)
        && metadata.uid() != 0
    {
        _ = OWNER.set(metadata.uid());
    }
}

/// Returns the user who gets the new files, if that is not the user of this process.
pub fn owner() -> Option<u32> {
    OWNER.get().copied()
}

/// Gives a new file or directory to the [`owner`], if its parent belongs to that user.
pub fn hand_over(path: &Path) {
    hand_over_at(CWD, path);
}

/// Like [`hand_over`], for a path that is relative to the directory `base`.
pub fn hand_over_at(base: BorrowedFd<'_>, path: &Path) {
    // Some file systems have no owners, and the member works there nevertheless.
    _ = owner().map(|owner| change_owner(base, path, owner));
}

fn change_owner(base: BorrowedFd<'_>, path: &Path, owner: u32) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    let parent = Path::new(".").join(parent);
    let parent = openat(base, parent, flags | OFlags::DIRECTORY, Mode::empty())?;
    let directory = fstat(&parent)?;
    if directory.st_uid != owner {
        return Ok(());
    }
    // The user must not gain a file elsewhere by putting a link in this place.
    let file = openat(&parent, name, flags | OFlags::NOFOLLOW, Mode::empty())?;
    let found = fstat(&file)?;
    let kind = FileType::from_raw_mode(found.st_mode);
    if found.st_uid == 0 && (kind.is_dir() || (kind.is_file() && found.st_nlink == 1)) {
        fchown(&file, Some(Uid::from_raw(owner)), Some(Gid::from_raw(directory.st_gid)))?;
    }
    Ok(())
}
