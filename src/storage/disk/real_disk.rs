//! [`RealDisk`]: file access through the operating system.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, FallocateFlags, FlockOperation, OFlags, fadvise, fallocate, flock};

use super::{DIR_MODE, Disk, DiskError, DiskFile, DiskLock, FILE_MODE, LockError, Operation};

/// The alignment of the offset, length and memory of a direct read.
const DIRECT_ALIGNMENT: usize = 4096;
/// The maximum size of a direct read. A WAL sync may have to wait for one.
const DIRECT_READ_BYTES_MAX: usize = 128 << 10;

/// The operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

struct RealFile {
    file: File,
    /// A handle that bypasses the page cache. `None` if the file system does not support direct
    /// I/O.
    direct: Option<File>,
    /// Whether reads bypass the page cache too.
    is_uncached: bool,
    path: PathBuf,
}

struct RealLock {
    _file: File,
}

impl DiskLock for RealLock {}

impl RealDisk {
    fn open_file(path: &Path, write: bool) -> Result<RealFile, DiskError> {
        let file = OpenOptions::new()
            .read(true)
            .write(write)
            .open(path)
            .map_err(|e| DiskError::new(Operation::Open, path, e))?;
        Ok(RealFile::new(file, path))
    }
}

impl Disk for RealDisk {
    fn create_dir(&self, path: &Path) -> Result<(), DiskError> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(DIR_MODE)
            .create(path)
            .map_err(|e| DiskError::new(Operation::CreateDir, path, e))
    }

    fn list(&self, path: &Path) -> Result<Vec<String>, DiskError> {
        let failed = |e| DiskError::new(Operation::List, path, e);
        let mut names = fs::read_dir(path)
            .map_err(failed)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect::<io::Result<Vec<_>>>()
            .map_err(failed)?;
        names.sort();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> Result<bool, DiskError> {
        path.try_exists().map_err(|e| DiskError::new(Operation::Inspect, path, e))
    }

    fn is_same(&self, one: &Path, other: &Path) -> Result<bool, DiskError> {
        if !self.exists(one)? || !self.exists(other)? {
            return Ok(false);
        }
        let device_and_inode = |path: &Path| {
            let metadata = fs::metadata(path);
            let metadata = metadata.map_err(|e| DiskError::new(Operation::Inspect, path, e))?;
            Ok::<_, DiskError>((metadata.dev(), metadata.ino()))
        };
        Ok(device_and_inode(one)? == device_and_inode(other)?)
    }

    fn mode(&self, path: &Path) -> Result<u32, DiskError> {
        let metadata =
            fs::metadata(path).map_err(|e| DiskError::new(Operation::Inspect, path, e))?;
        Ok(metadata.permissions().mode() & 0o7777)
    }

    fn create(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(FILE_MODE)
            .open(path)
            .map_err(|e| DiskError::new(Operation::Create, path, e))?;
        Ok(Box::new(RealFile::new(file, path)))
    }

    fn open(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        Ok(Box::new(RealDisk::open_file(path, true)?))
    }

    fn open_read_only(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        Ok(Box::new(RealDisk::open_file(path, false)?))
    }

    fn open_uncached(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        let file = RealDisk::open_file(path, false)?;
        let flags = OFlags::DIRECT.bits().cast_signed();
        let direct = OpenOptions::new().read(true).custom_flags(flags).open(path).ok();
        file.forget_reads(); // for file systems without direct I/O
        Ok(Box::new(RealFile { direct, is_uncached: true, ..file }))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        fs::rename(from, to).map_err(|e| DiskError::new(Operation::Rename, from, e))
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        fs::remove_file(path).map_err(|e| DiskError::new(Operation::Remove, path, e))
    }

    #[expect(clippy::disallowed_methods, reason = "directories are opened here only")]
    fn sync_dir(&self, path: &Path) -> Result<(), DiskError> {
        File::open(path)
            .and_then(|directory| directory.sync_all())
            .map_err(|e| DiskError::new(Operation::SyncDir, path, e))
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        let failed = |e| DiskError::new(Operation::Lock, path, e);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false) // keep the holder's PID until the lock is acquired
            .mode(FILE_MODE)
            .open(path)
            .map_err(failed)?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => {
                let mut text = [0; 16];
                let len = file.read_at(&mut text, 0).unwrap_or(0);
                let holder = std::str::from_utf8(&text[..len]).ok();
                let holder = holder.and_then(|pid| pid.trim().parse().ok());
                return Err(LockError::Held { path: path.to_owned(), holder });
            }
            Err(errno) => return Err(failed(errno.into()).into()),
        }
        file.set_len(0).map_err(failed)?;
        file.write_all_at(format!("{}\n", std::process::id()).as_bytes(), 0).map_err(failed)?;
        Ok(Box::new(RealLock { _file: file }))
    }
}

impl RealFile {
    fn new(file: File, path: &Path) -> RealFile {
        RealFile { file, direct: None, is_uncached: false, path: path.to_owned() }
    }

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

    fn unwritten_from(&self, offset: u64) -> Result<Range<u64>, DiskError> {
        use rustix::{fs::SeekFrom, io::Errno};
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
        use rustix::io::Errno;
        let result = match fallocate(&self.file, FallocateFlags::empty(), 0, len) {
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
        let flags = OFlags::DIRECT.bits().cast_signed();
        self.direct = OpenOptions::new().write(true).custom_flags(flags).open(&self.path).ok();
    }

    fn forget_reads(&self) {
        _ = fadvise(&self.file, 0, None, Advice::DontNeed); // a hint: file systems may ignore it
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
