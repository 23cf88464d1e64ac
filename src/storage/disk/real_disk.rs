//! [`RealDisk`]: file access through the operating system.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use callboard_common::{file_owner::hand_over_at, platform};
use rustix::fs::{
    AtFlags, CWD, Dir, FileType, FlockOperation, Mode, OFlags, RawMode, Stat, flock, fstat, linkat,
    mkdirat, openat, renameat, statat, unlinkat,
};
use rustix::io::{Errno, retry_on_intr};

use super::{DIR_MODE, Disk, DiskError, DiskFile, DiskLock, FILE_MODE, LockError, Operation};

/// The alignment of the offset, length and memory of a direct read.
const DIRECT_ALIGNMENT: usize = 4096;
/// The maximum size of a direct read. A WAL sync may have to wait for one.
const DIRECT_READ_BYTES_MAX: usize = 128 << 10;

/// The operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

/// Maps paths to files of the operating system. Every such type is a [`Disk`].
pub(super) trait Resolve: Send + Sync + 'static {
    fn resolve(&self, path: &Path) -> Location;
}

impl Resolve for RealDisk {
    fn resolve(&self, path: &Path) -> Location {
        Location { base: None, path: path.to_owned() }
    }
}

/// A path that is relative to an open directory, or else to the working directory.
pub(super) struct Location {
    pub base: Option<Arc<OwnedFd>>,
    pub path: PathBuf,
}

impl Location {
    fn base(&self) -> BorrowedFd<'_> {
        self.base.as_ref().map_or(CWD, |base| base.as_fd())
    }

    fn open(&self, flags: OFlags) -> io::Result<File> {
        let (flags, mode) = (flags | OFlags::CLOEXEC, Mode::from_raw_mode(FILE_MODE as RawMode));
        let file = retry_on_intr(|| openat(self.base(), &self.path, flags, mode))?;
        if flags.contains(OFlags::CREATE) {
            hand_over_at(self.base(), &self.path);
        }
        Ok(file.into())
    }

    /// Opens the file for I/O that bypasses the page cache, if that is supported.
    fn open_direct(&self, flags: OFlags) -> Option<File> {
        self.open(flags | platform::direct_io_flag()?).ok()
    }

    fn stat(&self) -> io::Result<Stat> {
        Ok(statat(self.base(), &self.path, AtFlags::empty())?)
    }

    /// Creates the directory and its missing parents.
    fn create_dir(&self) -> io::Result<()> {
        let create = || mkdirat(self.base(), &self.path, Mode::from_raw_mode(DIR_MODE as RawMode));
        let created = match (create(), self.path.parent()) {
            (Err(Errno::NOENT), Some(parent)) => {
                Location { base: self.base.clone(), path: parent.to_owned() }.create_dir()?;
                create()
            }
            (created, _) => created,
        };
        if created.is_ok() {
            hand_over_at(self.base(), &self.path);
        }
        let is_dir = || self.stat().is_ok_and(|it| FileType::from_raw_mode(it.st_mode).is_dir());
        created.or_else(|errno| if is_dir() { Ok(()) } else { Err(errno.into()) })
    }
}

struct RealFile {
    file: File,
    /// A handle that bypasses the page cache. `None` if the file system does not support direct
    /// I/O.
    direct: Option<File>,
    /// Whether reads bypass the page cache too.
    is_uncached: bool,
    location: Location,
    path: PathBuf,
}

struct RealLock {
    file: File,
    location: Location,
}

impl DiskLock for RealLock {
    fn is_at_its_path(&self) -> bool {
        let both = self.location.stat().ok().zip(fstat(&self.file).ok());
        both.is_some_and(|(named, locked)| is_same_file(&named, &locked))
    }
}

pub(super) fn is_same_file(one: &Stat, other: &Stat) -> bool {
    (one.st_dev, one.st_ino) == (other.st_dev, other.st_ino)
}

fn failure<E: Into<io::Error>>(operation: Operation, path: &Path) -> impl Fn(E) -> DiskError {
    move |error| DiskError::new(operation, path, error.into())
}

fn open_file(disk: &impl Resolve, path: &Path, flags: OFlags) -> Result<RealFile, DiskError> {
    let operation =
        if flags.contains(OFlags::CREATE) { Operation::Create } else { Operation::Open };
    let location = disk.resolve(path);
    let file = location.open(flags).map_err(failure(operation, path))?;
    Ok(RealFile { file, direct: None, is_uncached: false, location, path: path.to_owned() })
}

impl<D: Resolve> Disk for D {
    fn create_dir(&self, path: &Path) -> Result<(), DiskError> {
        self.resolve(path).create_dir().map_err(failure(Operation::CreateDir, path))
    }

    fn list(&self, path: &Path) -> Result<Vec<String>, DiskError> {
        let list = || {
            let mut names = Vec::new();
            for entry in Dir::new(self.resolve(path).open(OFlags::RDONLY | OFlags::DIRECTORY)?)? {
                names.push(entry?.file_name().to_string_lossy().into_owned());
            }
            names.retain(|name| name != "." && name != "..");
            names.sort();
            Ok::<_, io::Error>(names)
        };
        list().map_err(failure(Operation::List, path))
    }

    fn exists(&self, path: &Path) -> Result<bool, DiskError> {
        match self.resolve(path).stat() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            found => found.map(|_| true).map_err(failure(Operation::Inspect, path)),
        }
    }

    fn is_same(&self, one: &Path, other: &Path) -> Result<bool, DiskError> {
        let stat = |path| self.resolve(path).stat().map_err(failure(Operation::Inspect, path));
        Ok(self.exists(one)? && self.exists(other)? && is_same_file(&stat(one)?, &stat(other)?))
    }

    fn size(&self, path: &Path) -> Result<u64, DiskError> {
        Ok(self.resolve(path).stat().map_err(failure(Operation::Inspect, path))?.st_size as u64)
    }

    fn mode(&self, path: &Path) -> Result<u32, DiskError> {
        let stat = self.resolve(path).stat().map_err(failure(Operation::Inspect, path))?;
        Ok(u64::from(stat.st_mode & 0o7777) as u32) // the width of a mode depends on the system
    }

    fn create(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        Ok(Box::new(open_file(self, path, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?))
    }

    fn open(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        Ok(Box::new(open_file(self, path, OFlags::RDWR)?))
    }

    fn open_read_only(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        Ok(Box::new(open_file(self, path, OFlags::RDONLY)?))
    }

    fn open_uncached(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        let file = open_file(self, path, OFlags::RDONLY)?;
        let direct = file.location.open_direct(OFlags::RDONLY);
        file.forget_reads(); // for file systems without direct I/O
        Ok(Box::new(RealFile { direct, is_uncached: true, ..file }))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        let (old, new) = (self.resolve(from), self.resolve(to));
        renameat(old.base(), &old.path, new.base(), &new.path)
            .map_err(failure(Operation::Rename, from))
    }

    fn link(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        let (old, new) = (self.resolve(from), self.resolve(to));
        linkat(old.base(), &old.path, new.base(), &new.path, AtFlags::SYMLINK_FOLLOW)
            .map_err(failure(Operation::Link, from))
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        let file = self.resolve(path);
        unlinkat(file.base(), &file.path, AtFlags::empty())
            .map_err(failure(Operation::Remove, path))
    }

    fn sync_dir(&self, path: &Path) -> Result<(), DiskError> {
        let directory = self.resolve(path).open(OFlags::RDONLY);
        directory.and_then(|it| it.sync_all()).map_err(failure(Operation::SyncDir, path))
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        let (failed, location) = (failure::<io::Error>(Operation::Lock, path), self.resolve(path));
        // Not truncated, which keeps the holder's PID until the lock is acquired.
        let file = location.open(OFlags::RDWR | OFlags::CREATE).map_err(&failed)?;
        try_lock(&file, path, FlockOperation::NonBlockingLockExclusive)?;
        file.set_len(0).map_err(&failed)?;
        file.write_all_at(format!("{}\n", std::process::id()).as_bytes(), 0).map_err(failed)?;
        Ok(Box::new(RealLock { file, location }))
    }

    fn lock_shared(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        let location = self.resolve(path);
        let file = location.open(OFlags::RDONLY).map_err(failure(Operation::Lock, path))?;
        try_lock(&file, path, FlockOperation::NonBlockingLockShared)?;
        Ok(Box::new(RealLock { file, location }))
    }
}

/// Locks `file`, which the caller must close after a failure.
fn try_lock(file: &File, path: &Path, operation: FlockOperation) -> Result<(), LockError> {
    match flock(file, operation) {
        Ok(()) => Ok(()),
        Err(Errno::WOULDBLOCK) => {
            // Only the holder of an exclusive lock has written its PID.
            let is_exclusive = flock(file, FlockOperation::NonBlockingLockShared).is_err();
            let mut text = [0; 16];
            let len = file.read_at(&mut text, 0).unwrap_or(0);
            let holder = std::str::from_utf8(&text[..len]).ok().filter(|_| is_exclusive);
            let holder = holder.and_then(|pid| pid.trim().parse().ok());
            Err(LockError::Held { path: path.to_owned(), holder })
        }
        Err(errno) => Err(DiskError::new(Operation::Lock, path, errno.into()).into()),
    }
}

impl RealFile {
    fn failed(&self, operation: Operation) -> impl FnOnce(io::Error) -> DiskError {
        move |e| DiskError::new(operation, &self.path, e)
    }
}

/// Reads at any offset from a file that was opened for direct I/O. Returns the number of bytes.
fn read_direct(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut memory = vec![0; DIRECT_READ_BYTES_MAX + DIRECT_ALIGNMENT];
    let start = memory.as_ptr().align_offset(DIRECT_ALIGNMENT).min(DIRECT_ALIGNMENT);
    let mut done = 0;
    while done < buffer.len() {
        let at = offset + done as u64;
        let (skipped, wanted) = ((at % DIRECT_ALIGNMENT as u64) as usize, buffer.len() - done);
        let len = (skipped + wanted).next_multiple_of(DIRECT_ALIGNMENT).min(DIRECT_READ_BYTES_MAX);
        let blocks = &mut memory[start..start + len];
        let useful = match file.read_at(blocks, at - skipped as u64) {
            Ok(read) if read <= skipped => break,
            Ok(read) => (read - skipped).min(wanted),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
            Err(error) => return Err(error),
        };
        buffer[done..done + useful].copy_from_slice(&blocks[skipped..skipped + useful]);
        done += useful;
    }
    Ok(done)
}

impl DiskFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, DiskError> {
        if let Some(direct) = self.direct.as_ref().filter(|_| self.is_uncached) {
            match read_direct(direct, buffer, offset) {
                // The device needs a larger alignment. Fall back to buffered I/O.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
                result => return result.map_err(self.failed(Operation::Read)),
            }
        }
        let mut done = 0;
        while done < buffer.len() {
            match self.file.read_at(&mut buffer[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(n) => done += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(self.failed(Operation::Read)(e)),
            }
        }
        Ok(done)
    }

    fn try_lock(&self) -> Result<bool, DiskError> {
        match flock(&self.file, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => Ok(false),
            result => result.map(|()| true).map_err(failure(Operation::Lock, &self.path)),
        }
    }

    fn unwritten_from(&self, offset: u64) -> Result<Range<u64>, DiskError> {
        use rustix::fs::SeekFrom;
        let Ok(start) = rustix::fs::seek(&self.file, SeekFrom::Hole(offset)) else {
            return Ok(offset..offset); // no unwritten range follows, or the file system does not know
        };
        match rustix::fs::seek(&self.file, SeekFrom::Data(start)) {
            Ok(end) => Ok(start..end),
            Err(Errno::NXIO) => Ok(start..self.len()?.max(start)), // unwritten up to the end
            Err(_) => Ok(offset..offset),
        }
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> Result<(), DiskError> {
        if let Some(direct) = &self.direct {
            match direct.write_all_at(bytes, offset) {
                // The device has larger sectors, or the file system accepts only whole pages. Fall
                // back to buffered I/O.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => self.direct = None,
                result => return result.map_err(self.failed(Operation::Write)),
            }
        }
        self.file.write_all_at(bytes, offset).map_err(self.failed(Operation::Write))
    }

    fn len(&self) -> Result<u64, DiskError> {
        Ok(self.file.metadata().map_err(self.failed(Operation::Inspect))?.len())
    }

    fn allocate(&mut self, len: u64) -> Result<(), DiskError> {
        let result = match platform::allocate(self.file.as_fd(), len) {
            // The file system does not support preallocation. Setting the length is sufficient; a
            // full disk then causes the write to fail.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) if self.len()? < len => self.file.set_len(len),
            Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
            Err(errno) => Err(errno.into()),
        };
        result.map_err(self.failed(Operation::Allocate))
    }

    fn set_len(&mut self, len: u64) -> Result<(), DiskError> {
        self.file.set_len(len).map_err(self.failed(Operation::SetLen))
    }

    fn sync_data(&mut self) -> Result<(), DiskError> {
        self.file.sync_data().map_err(self.failed(Operation::Sync))
    }

    fn avoid_cache(&mut self) {
        self.direct = self.location.open_direct(OFlags::WRONLY);
    }

    fn forget_reads(&self) {
        platform::drop_cached_pages(self.file.as_fd());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncached_reads_work_at_any_offset_and_length() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let bytes: Vec<u8> = (0..300_001_u32).map(|at| (at % 251) as u8).collect();
        RealDisk.create(&path).unwrap().write_at(&bytes, 0).unwrap();
        let file = RealDisk.open_uncached(&path).unwrap();
        for offset in [0, 1, 4095, 4096, 131_073, 300_000, 300_001, 400_000] {
            for len in [0, 1, 4096, 131_072, 400_000] {
                let mut buffer = vec![0; len];
                let read = file.read_at(&mut buffer, offset as u64).unwrap();
                let rest = bytes.get(offset..).unwrap_or_default();
                assert!(buffer[..read] == rest[..len.min(rest.len())], "{len} bytes at {offset}");
            }
        }
    }
}
