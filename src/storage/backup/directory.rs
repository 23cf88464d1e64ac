//! A backup target in a directory, which may be on a network file system.

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{BackupTarget, FileName};
use crate::{
    storage::disk::{Appender, Disk, DiskError, DiskFile},
    types::MemberId,
};

/// The prefix of temporary file names.
const TEMPORARY_PREFIX: char = '.';
/// Most files are tiny, and clearing a larger buffer for each would leave the allocator that much
/// resident memory to hand out to long-lived objects.
const BUFFER_BYTES: usize = 64 << 10;

/// A directory that holds backups.
pub struct DirectoryTarget {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    writer: MemberId,
}

impl DirectoryTarget {
    /// Returns a target for the directory `root`, which is created by the first upload. Each
    /// writing member uses one temporary file per file type; if an upload is interrupted, the
    /// member's next upload replaces the leftover.
    pub fn new(disk: Arc<dyn Disk>, root: &Path, writer: MemberId) -> DirectoryTarget {
        DirectoryTarget { disk, root: root.to_owned(), writer }
    }

    /// Durably creates a directory and its parents.
    fn create_dir(&self, dir: &Path) -> Result<(), DiskError> {
        let mut parents = Vec::new();
        let mut missing = dir;
        while !self.disk.exists(missing)?
            && let Some(parent) = missing.parent()
        {
            parents.push(if parent == Path::new("") { Path::new(".") } else { parent });
            missing = parent;
        }
        if !parents.is_empty() {
            self.disk.create_dir(dir)?;
        }
        parents.into_iter().try_for_each(|parent| self.disk.sync_dir(parent))
    }

    fn store(&self, path: &Path, content: &mut dyn Read) -> io::Result<()> {
        let mut file = Appender::new(self.disk.create(path).map_err(to_io)?);
        let mut buffer = vec![0; BUFFER_BYTES];
        while let len @ 1.. = content.read(&mut buffer)? {
            file.append(&buffer[..len]).map_err(to_io)?;
        }
        file.sync().map_err(to_io)
    }
}

impl BackupTarget for DirectoryTarget {
    fn list(&mut self, prefix: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        if !self.disk.exists(&self.root).map_err(to_io)? {
            return Ok(Vec::new());
        }
        let mut names = Vec::new();
        for dir in self.disk.list(&self.root).map_err(to_io)? {
            let is_cluster = dir.len() == 16 && u64::from_str_radix(&dir, 16).is_ok();
            // The directories of other clusters may not be readable.
            if !is_cluster || !(prefix.starts_with(&dir) || dir.starts_with(prefix)) {
                continue;
            }
            let files = self.disk.list(&self.root.join(&dir)).map_err(to_io)?;
            let files = files.into_iter().filter(|file| !file.starts_with(TEMPORARY_PREFIX));
            names.extend(files.map(|file| format!("{dir}/{file}")));
        }
        names.retain(|name| name.starts_with(prefix) && name.as_str() > after);
        let mut files = Vec::new();
        for name in names {
            match self.disk.size(&self.root.join(&name)) {
                Ok(bytes) => files.push((name, bytes)),
                // It has expired since it was listed.
                Err(error) if error.source.kind() == io::ErrorKind::NotFound => {}
                // Only the size of a backup file matters, and other entries may be unreadable.
                Err(_) if FileName::parse(&name).is_none() => files.push((name, 0)),
                Err(error) => return Err(to_io(error)),
            }
        }
        Ok(files)
    }

    fn put(&mut self, name: &str, content: &mut dyn Read) -> io::Result<()> {
        let path = self.root.join(name);
        let dir = path.parent().unwrap_or(&self.root);
        let temporary = Path::new(&format!("{TEMPORARY_PREFIX}{:x}", self.writer))
            .with_extension(path.extension().unwrap_or_default());
        let temporary = dir.join(temporary);
        self.create_dir(dir).map_err(to_io)?;
        if self.disk.exists(&temporary).map_err(to_io)? {
            self.disk.remove(&temporary).map_err(to_io)?; // left by an interrupted upload
        }
        let stored = self.store(&temporary, content);
        if stored.is_err() {
            _ = self.disk.remove(&temporary); // it may have filled the disk
            return stored;
        }
        self.disk.rename(&temporary, &path).map_err(to_io)?;
        self.disk.sync_dir(dir).map_err(to_io)
    }

    fn get(&mut self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        let file = self.disk.open_read_only(&self.root.join(name)).map_err(to_io)?;
        Ok(Box::new(FileReader { file, offset: 0 }))
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        let path = self.root.join(name);
        if !self.disk.exists(&path).map_err(to_io)? {
            return Ok(());
        }
        self.disk.remove(&path).map_err(to_io)
    }
}

/// Reads a [`DiskFile`] sequentially.
pub struct FileReader {
    file: Box<dyn DiskFile>,
    offset: u64,
}

impl FileReader {
    /// Creates a reader positioned at the start of `file`.
    pub fn new(file: Box<dyn DiskFile>) -> FileReader {
        FileReader { file, offset: 0 }
    }
}

impl Read for FileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read_at(buffer, self.offset).map_err(to_io)?;
        self.offset += len as u64;
        Ok(len)
    }
}

fn to_io(error: DiskError) -> io::Error {
    io::Error::new(error.source.kind(), error)
}
