//! Replaces files atomically: readers see either the old or the new content, never a partial file.
//!
//! A file that cannot be replaced is overwritten in place instead. This applies to a mount point,
//! such as a single file mounted into a container, to a file in a read-only directory, and to a
//! file whose owner or group this process cannot assign.

use std::{
    ffi::OsString,
    fs::{self, File, Metadata, Permissions},
    io::{self, Read, Write},
    iter,
    os::{
        fd::AsFd as _,
        unix::fs::{MetadataExt as _, PermissionsExt as _, fchown},
    },
    path::{Path, PathBuf},
};

use callboard_common::platform;
use rustix::{
    fs::{Access, XattrFlags, access, fsetxattr, getxattr},
    io::Errno,
};
use tempfile::{NamedTempFile, TempPath};

const ACL_ATTRIBUTE: &str = "system.posix_acl_access";

/// The permissions of a file that is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A new file gets these, subject to the umask. An existing file keeps its own.
    IfNew(u32),
    /// The file gets exactly these before it has the new content.
    Exact(u32),
}

impl Mode {
    /// Returns the permissions with which a file is created.
    pub fn bits(self) -> u32 {
        let (Mode::IfNew(bits) | Mode::Exact(bits)) = self;
        bits
    }

    /// Returns the permissions that replace those of an existing file, if any.
    pub fn exact(self) -> Option<u32> {
        match self {
            Mode::IfNew(_) => None,
            Mode::Exact(mode) => Some(mode),
        }
    }
}

/// A file that replaces another when committed. Until then it has a temporary name in the same
/// directory; dropping it leaves the original unchanged.
#[derive(Debug)]
pub struct AtomicFile {
    target: PathBuf,
    file: NamedTempFile,
    /// The target is to be overwritten, and the temporary file stays private.
    is_in_place: bool,
    mode: Mode,
}

/// An [`AtomicFile`] that is complete. Linux executes a file only if it is not open for writing.
#[derive(Debug)]
pub struct ClosedFile {
    target: PathBuf,
    path: TempPath,
    is_in_place: bool,
    mode: Mode,
}

impl AtomicFile {
    /// Creates the temporary file for `path` with `mode`, subject to the umask. If `path` exists,
    /// its permissions are kept instead. If it is a symlink, its target is replaced.
    pub fn create(path: &Path, mode: u32) -> io::Result<AtomicFile> {
        AtomicFile::with_mode(path, Mode::IfNew(mode))
    }

    /// Like [`create`](Self::create), but can also change the permissions of an existing file.
    pub fn with_mode(path: &Path, mode: Mode) -> io::Result<AtomicFile> {
        let (target, replaced) = match fs::canonicalize(path) {
            Ok(target) => {
                let metadata = fs::metadata(&target)?;
                (target, Some(metadata))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let folder = path.parent().unwrap_or(Path::new(""));
                // A dangling symlink.
                let target = fs::read_link(path).map(|target| folder.join(target));
                (target.unwrap_or_else(|_| path.to_owned()), None)
            }
            Err(error) => return Err(error),
        };
        if replaced.as_ref().is_some_and(Metadata::is_dir) {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let folder = match target.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        // Programs that validate the file may depend on its extension.
        let mut prefix = OsString::from(".");
        prefix.push(target.file_stem().unwrap_or_default());
        prefix.push("-");
        let mut ending = OsString::new();
        if let Some(extension) = target.extension() {
            ending.push(".");
            ending.push(extension);
        }
        let mut builder = tempfile::Builder::new();
        builder.prefix(&prefix).suffix(&ending);
        let mut is_in_place = false;
        let file = if let Some(metadata) = &replaced {
            // Keep the file private until it has the old file's permissions.
            builder.permissions(Permissions::from_mode(0o600));
            let file = builder.tempfile_in(folder).or_else(|error| {
                is_in_place = is_read_only(&error);
                if is_in_place { builder.tempfile().map_err(|_| error) } else { Err(error) }
            })?;
            // Other users may be able to reach the temporary directory, but not the target's.
            is_in_place =
                is_in_place || !copy_access(file.as_file(), &target, metadata, mode.exact())?;
            if is_in_place && mode.exact().unwrap_or(metadata.mode()) & 0o111 != 0 {
                file.as_file().set_permissions(Permissions::from_mode(0o700))?;
            }
            file
        } else {
            let file =
                builder.permissions(Permissions::from_mode(mode.bits())).tempfile_in(folder)?;
            apply_mode(file.path(), mode)?;
            file
        };
        Ok(AtomicFile { target, file, is_in_place, mode })
    }

    /// Returns the temporary path.
    pub fn path(&self) -> &Path {
        self.file.path()
    }

    /// Ends the writing, and leaves the file under its temporary name.
    pub fn close(self) -> io::Result<ClosedFile> {
        let AtomicFile { target, file, is_in_place, mode } = self;
        if !is_in_place {
            file.as_file().sync_all()?;
        }
        Ok(ClosedFile { target, path: file.into_temp_path(), is_in_place, mode })
    }

    /// Moves the file into place.
    pub fn commit(self) -> io::Result<()> {
        self.close()?.commit()
    }
}

impl ClosedFile {
    /// Returns the temporary path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Moves the file into place.
    pub fn commit(self) -> io::Result<()> {
        let mut path = self.path;
        if !self.is_in_place {
            match path.persist(&self.target) {
                Ok(()) => return Ok(()),
                // The target is a mount point.
                Err(failure) if failure.error.kind() == io::ErrorKind::ResourceBusy => {
                    path = failure.path;
                }
                Err(failure) => return Err(failure.error),
            }
        }
        apply_mode(&self.target, self.mode)?;
        overwrite(&self.target, File::open(&path)?)
    }
}

/// Gives a file an exact mode. Only its owner can, so nothing is done if it already has that mode.
pub fn apply_mode(path: &Path, mode: Mode) -> io::Result<()> {
    match mode {
        Mode::Exact(mode) if fs::metadata(path)?.mode() & 0o777 != mode => {
            fs::set_permissions(path, Permissions::from_mode(mode)).map_err(|error| {
                io::Error::new(error.kind(), format!("cannot set the mode {mode:04o}: {error}"))
            })
        }
        _ => Ok(()),
    }
}

/// Overwrites a file in place. It is truncated last, so readers never find it empty.
pub fn overwrite(path: &Path, mut content: impl Read) -> io::Result<()> {
    let mut file = File::options().write(true).open(path)?;
    let mut bytes = Vec::new();
    let length = content.read_to_end(&mut bytes)? as u64;
    // A full disk must not leave a mix of both versions. Not every file system can reserve space.
    if let Err(error @ (Errno::NOSPC | Errno::DQUOT)) =
        platform::reserve_space(file.as_fd(), length)
    {
        return Err(error.into());
    }
    file.write_all(&bytes)?;
    file.set_len(length)?;
    file.sync_all()
}

fn is_read_only(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem)
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Gives `new` the owner, group and permissions of the file at `path`. Returns `false` if only
/// overwriting that file preserves them. If that is not possible either, the owner and group may
/// change, unless the right to read the file depends on them. `mode` replaces the permissions.
pub fn copy_access(new: &File, path: &Path, old: &Metadata, mode: Option<u32>) -> io::Result<bool> {
    if fchown(new, Some(old.uid()), Some(old.gid())).is_err() {
        _ = fchown(new, None, Some(old.gid()));
    }
    let actual = new.metadata()?;
    let (has_owner, has_group) = (actual.uid() == old.uid(), actual.gid() == old.gid());
    let mut mode = mode.unwrap_or(old.mode() & 0o7777);
    // As after `chown USER`, the group may have the same access as all other users.
    let has_acl = getxattr(path, ACL_ATTRIBUTE, &mut [0_u8; 0][..]).is_ok();
    let needs_group = has_acl || mode & 0o2070 != (mode & 0o007) << 3;
    if !has_owner || (needs_group && !has_group) {
        // In a directory such as `/tmp`, another user may have created the file in order to read it.
        let is_sticky = fs::metadata(path.parent().unwrap_or(path))?.mode() & 0o1000 != 0;
        if (has_owner || !is_sticky) && access(path, Access::WRITE_OK).is_ok() {
            return Ok(false);
        }
        let keeps_readers = match mode & 0o044 {
            0o044 => true,
            0 => has_owner || old.uid() == 0,
            _ => has_group,
        };
        if !keeps_readers {
            return Err(io::Error::other("cannot overwrite the file, or keep its owner and group"));
        }
        // Another group gets no more than it had as part of the other users.
        mode &= if has_group { 0o777 } else { 0o707 | ((mode & 0o007) << 3) };
    }
    keep_acl(new, path)?;
    new.set_permissions(Permissions::from_mode(mode))?;
    Ok(true)
}

/// Copies the old file's access control list, if it has one. Its mode then shows the list's mask, which
/// would otherwise apply to the group.
fn keep_acl(file: &File, old: &Path) -> io::Result<()> {
    let mut acl = vec![0; 64 << 10];
    let Ok(len) = getxattr(old, ACL_ATTRIBUTE, &mut acl[..]) else { return Ok(()) };
    Ok(fsetxattr(file, ACL_ATTRIBUTE, &acl[..len], XattrFlags::empty())?)
}

/// Replaces a file, or creates it with `mode`. Streams are written to directly.
pub fn write(path: &Path, mode: u32, content: &[u8]) -> io::Result<()> {
    write_with_mode(path, Mode::IfNew(mode), content)
}

/// Like [`write()`], but can also change the permissions of an existing file.
pub fn write_with_mode(path: &Path, mode: Mode, content: &[u8]) -> io::Result<()> {
    if is_stream(path) {
        return open_stream(path)?.write_all(content);
    }
    let mut file = match AtomicFile::with_mode(path, mode) {
        // A container with a read-only root may have no writable directory at all.
        Err(error) if is_read_only(&error) && path.is_file() => {
            apply_mode(path, mode)?;
            return overwrite(path, content);
        }
        file => file?,
    };
    file.write_all(content)?;
    file.commit()
}

/// Whether `path` is something like `/dev/stdout`, which can be written to but not replaced.
pub fn is_stream(path: &Path) -> bool {
    is_device(path) || is_redirected(path)
}

/// Opens a [stream](is_stream) for writing. A file behind it keeps its content.
pub fn open_stream(path: &Path) -> io::Result<File> {
    let target = fs::metadata(path)?;
    if target.is_file() {
        // A duplicate shares its position with the other writers, such as the calling script.
        for descriptor in [io::stdout().as_fd(), io::stderr().as_fd()] {
            let file = File::from(descriptor.try_clone_to_owned()?);
            let metadata = file.metadata()?;
            if (metadata.dev(), metadata.ino()) == (target.dev(), target.ino()) {
                return Ok(file);
            }
        }
    }
    File::options().write(true).append(target.is_file()).open(path)
}

/// Whether `path` leads to a regular file through a descriptor in `/proc/PID/fd`.
fn is_redirected(path: &Path) -> bool {
    let follow = |link: &PathBuf| Some(link.parent()?.join(fs::read_link(link).ok()?));
    // `is_file` rules out a loop of symlinks.
    path.is_file()
        && iter::successors(Some(path.to_owned()), follow)
            .filter_map(|link| fs::canonicalize(link.parent()?).ok())
            .any(|folder| platform::is_descriptor_directory(&folder))
}

/// Whether `path` is a device, a pipe or a socket.
pub fn is_device(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}
