//! A directory whose changes stay in memory until they are committed. A command that fails, and a
//! dry run, therefore leave no half-made set of files.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use callboard_client::error::CommandError;

use crate::setup::files::{self, NewFile, PRIVATE, failed};

/// A directory and its pending changes. Names are relative to the directory.
#[derive(Clone)]
pub struct StagedDir {
    /// The path, as it is shown to the user.
    pub path: PathBuf,
    /// The text and the mode of each file to write.
    written: BTreeMap<String, (String, u32)>,
    /// The files and directories to remove.
    removed: BTreeSet<String>,
}

impl StagedDir {
    pub fn new(path: &Path) -> StagedDir {
        StagedDir { path: path.to_owned(), written: BTreeMap::new(), removed: BTreeSet::new() }
    }

    /// Returns the path of a file for a message.
    pub fn shown(&self, name: &str) -> String {
        self.path.join(name).display().to_string()
    }

    /// Reads a file. Returns `None` if it does not exist.
    pub fn read(&self, name: &str) -> Result<Option<String>, CommandError> {
        match self.written.get(name) {
            Some((text, _)) => Ok(Some(text.clone())),
            None if self.removed.iter().any(|it| Path::new(name).starts_with(it)) => Ok(None),
            None => files::read_if_exists(&self.path.join(name)),
        }
    }

    pub fn require(&self, name: &str) -> Result<String, CommandError> {
        self.read(name)?
            .ok_or_else(|| CommandError::input(format!("{} is missing", self.shown(name))))
    }

    /// Returns whether a file exists, or may exist in a directory that cannot be read.
    pub fn has(&self, name: &str) -> bool {
        !matches!(self.read(name), Ok(None))
    }

    /// Returns the names in a directory, without pending changes.
    pub fn list(&self, dir: &str) -> Result<BTreeSet<String>, CommandError> {
        let path = self.path.join(dir);
        if !path.exists() {
            return Ok(BTreeSet::new());
        }
        let entries = fs::read_dir(&path).map_err(failed(&path))?.flatten();
        Ok(entries.filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    pub fn write(&mut self, name: &str, text: &str, mode: u32) {
        if !self.read(name).is_ok_and(|old| old.as_deref() == Some(text)) {
            self.removed.remove(name);
            self.written.insert(name.to_owned(), (text.to_owned(), mode));
        }
    }

    /// Removes a file or a directory.
    pub fn remove(&mut self, name: &str) {
        self.discard(name);
        self.removed.insert(name.to_owned());
    }

    /// Forgets the pending changes to a file or a directory.
    pub fn discard(&mut self, name: &str) {
        self.written.retain(|other, _| !Path::new(other).starts_with(name));
        self.removed.retain(|other| !Path::new(other).starts_with(name));
    }

    /// Makes the pending changes. The files keep their owners, such as a container's user.
    pub fn commit(&mut self) -> Result<(), CommandError> {
        let mut new_files = Vec::new();
        for (name, (text, mode)) in &self.written {
            let path = self.path.join(name);
            let path = path.canonicalize().unwrap_or(path); // keeps a symbolic link
            let dir = path.parent().unwrap_or(&self.path);
            files::create_dir(dir)?;
            let old = path.metadata().or_else(|_| dir.metadata()).map_err(failed(dir))?;
            let is_for_group = old.is_file() && old.mode() & 0o047 == 0o040;
            let mode = if *mode == PRIVATE && is_for_group { 0o640 } else { *mode };
            new_files.push(NewFile { path, text, mode, owner: (old.uid(), old.gid()) });
        }
        // The records at the top describe the files below them, so they must not be ahead of those.
        new_files.sort_by_key(|file| file.path.ends_with("state.toml"));
        files::write_all(&new_files)?;
        self.removed.iter().try_for_each(|name| files::remove(&self.path.join(name)))?;
        *self = StagedDir::new(&self.path);
        Ok(())
    }
}
