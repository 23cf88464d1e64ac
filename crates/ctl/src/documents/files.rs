//! Stores keys as a directory with one file per key. Each file holds the value, byte for byte.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs::{self, DirBuilder, File, FileType, Permissions},
    io::{self, Write as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _},
    },
    path::{Path, PathBuf},
};

use bytes::Bytes;
use callboard_client::system::atomic_file::{Mode, apply_mode, copy_access, overwrite};
use tempfile::TempDir;

use super::{
    Document,
    file_names::{add_name, file_of_key},
};

/// Writes one file per key. The files are moved into the target once all are complete.
pub struct FilesWriter {
    target: PathBuf,
    is_new: bool,
    mode: Mode,
    /// The staging directory: next to a new target, or hidden inside an existing one.
    staging: TempDir,
    /// Keys that are prefixes of the last key, each with whether a folder of the same name exists.
    prefixes: Vec<(Vec<u8>, bool)>,
}

impl FilesWriter {
    /// Prepares to write to `target`, which may exist. New directories are accessible to those
    /// who can read files with `mode`.
    pub fn create(target: &Path, mode: Mode) -> io::Result<FilesWriter> {
        // Strip the trailing slash; with it, a new directory would have no parent.
        let target: PathBuf = target.components().collect();
        let (target, is_new) = match fs::canonicalize(&target) {
            Ok(target) => (target, false),
            Err(error) if error.kind() == io::ErrorKind::NotFound => (target, true),
            Err(error) => return Err(error),
        };
        let mut builder = tempfile::Builder::new();
        // The files in an existing target may be less accessible than new ones.
        let bits = if is_new { directory_bits(mode) } else { 0o700 };
        builder.prefix(".callboard-").permissions(Permissions::from_mode(bits));
        let parent = target.parent().filter(|parent| !parent.as_os_str().is_empty());
        let staging =
            builder.tempdir_in(if is_new { parent.unwrap_or(Path::new(".")) } else { &target })?;
        if is_new {
            apply_directory_mode(staging.path(), mode)?;
        }
        Ok(FilesWriter { target, is_new, mode, staging, prefixes: Vec::new() })
    }

    /// Returns the temporary directory.
    pub fn staging_path(&self) -> &Path {
        self.staging.path()
    }

    /// Adds a key relative to the folder. Keys must be added in order.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let staging = self.staging.path();
        self.prefixes.retain(|(prefix, _)| key.starts_with(prefix));
        for (prefix, is_folder) in &mut self.prefixes {
            if !*is_folder && key[prefix.len()] == b'/' {
                let file = |is_folder| staging.join(file_of_key(prefix, is_folder));
                fs::rename(file(false), file(true))?;
                *is_folder = true;
            }
        }
        let path = staging.join(file_of_key(key, false));
        if let Some(folder) = path.parent() {
            create_directories(folder, self.mode)?;
        }
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(self.mode.bits());
        options.open(&path)?.write_all(value)?;
        apply_mode(&path, self.mode)?;
        self.prefixes.push((key.to_owned(), false));
        Ok(())
    }

    /// Returns the files in the target that match none of the new keys, and after its files each directory
    /// that matches none. Hidden files are not keys.
    pub fn outdated(&self) -> io::Result<Vec<PathBuf>> {
        let mut outdated = Vec::new();
        if !self.is_new {
            find_outdated(self.staging.path(), &self.target, &mut outdated)?;
        }
        Ok(outdated)
    }

    /// Moves the files into the target.
    pub fn commit(self) -> io::Result<()> {
        if self.is_new {
            return fs::rename(self.staging.keep(), &self.target);
        }
        place(self.staging.path(), &self.target, self.mode)
    }
}

/// Returns the permissions of a new directory for files with `mode`.
fn directory_bits(mode: Mode) -> u32 {
    let bits = mode.bits();
    0o700 | bits | ((bits & 0o444) >> 2)
}

/// Undoes the effect of the umask on a new directory if `mode` is exact. An inherited set-group-ID
/// bit stays.
fn apply_directory_mode(path: &Path, mode: Mode) -> io::Result<()> {
    if mode.exact().is_none() {
        return Ok(());
    }
    let inherited = fs::metadata(path)?.permissions().mode() & 0o2000;
    fs::set_permissions(path, Permissions::from_mode(inherited | directory_bits(mode)))
}

/// Creates a directory and its missing parents, for files with `mode`.
fn create_directories(path: &Path, mode: Mode) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|path| !path.is_dir()).collect();
    for path in missing.into_iter().rev() {
        DirBuilder::new().mode(directory_bits(mode)).create(path)?;
        apply_directory_mode(path, mode)?;
    }
    Ok(())
}

/// Lists a directory's non-hidden entries with their types. Symlinks are not followed.
fn list(folder: &Path) -> io::Result<Vec<(OsString, FileType)>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if !entry.file_name().as_bytes().starts_with(b".") {
            names.push((entry.file_name(), entry.file_type()?));
        }
    }
    names.sort_by(|(a, _), (b, _)| a.cmp(b));
    Ok(names)
}

/// Converts between a file's plain name and the name used when its key is also a folder.
fn other_name(name: &OsStr) -> OsString {
    match name.as_bytes().strip_suffix(b"%") {
        Some(plain) if !plain.is_empty() => OsStr::from_bytes(plain).to_owned(),
        _ => OsStr::from_bytes(&[name.as_bytes(), b"%"].concat()).to_owned(),
    }
}

fn find_outdated(new: &Path, old: &Path, outdated: &mut Vec<PathBuf>) -> io::Result<()> {
    let (mut files, mut folders) = (BTreeSet::new(), BTreeSet::new());
    for (name, kind) in list(new)? {
        _ = if kind.is_dir() { folders.insert(name) } else { files.insert(name) };
    }
    for (name, kind) in list(old)? {
        if kind.is_dir() && folders.contains(&name) {
            find_outdated(&new.join(&name), &old.join(&name), outdated)?;
        } else if kind.is_dir() {
            find_files(&old.join(name), outdated)?;
        } else if !files.contains(&name) && !files.contains(&other_name(&name)) {
            outdated.push(old.join(name));
        }
    }
    Ok(())
}

/// Adds the files below a directory that would become keys. Each directory with such files follows them.
fn find_files(directory: &Path, found: &mut Vec<PathBuf>) -> io::Result<()> {
    let entries = match list(directory) {
        // Nobody makes keys of a directory such as `lost+found`.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
        entries => entries?,
    };
    let before = found.len();
    for (name, kind) in entries {
        if kind.is_dir() {
            find_files(&directory.join(name), found)?;
        } else {
            found.push(directory.join(name));
        }
    }
    found.extend((found.len() > before).then(|| directory.to_owned()));
    Ok(())
}

/// Moves new files and directories into place. Symlinks are replaced, never followed, so nothing
/// outside `old` is modified.
fn place(new: &Path, old: &Path, mode: Mode) -> io::Result<()> {
    let (folders, files): (Vec<_>, Vec<_>) =
        list(new)?.into_iter().partition(|(_, kind)| kind.is_dir());
    for (name, _) in folders {
        let (from, to) = (new.join(&name), old.join(&name));
        match fs::symlink_metadata(&to) {
            Ok(metadata) if metadata.is_dir() => {
                place(&from, &to, mode)?;
                continue;
            }
            // The value of a key that is now also a folder.
            Ok(metadata) if metadata.is_file() => fs::rename(&to, old.join(other_name(&name)))?,
            Ok(_) => {
                let message = format!("{} is not a directory", to.display());
                return Err(io::Error::new(io::ErrorKind::NotADirectory, message));
            }
            Err(_) => {}
        }
        fs::rename(from, to)?;
    }
    for (name, _) in files {
        let (from, mut to, mut other) =
            (new.join(&name), old.join(&name), old.join(other_name(&name)));
        if to.is_dir() {
            (to, other) = (other, to);
        }
        // The value of a key that has ceased to be a folder keeps its permissions.
        if fs::symlink_metadata(&to).is_err()
            && fs::symlink_metadata(&other).is_ok_and(|metadata| metadata.is_file())
        {
            fs::rename(&other, &to)?;
        }
        let mut is_in_place = false;
        if let Ok(metadata) = fs::symlink_metadata(&to)
            && metadata.is_file()
        {
            if metadata.len() == fs::metadata(&from)?.len() && fs::read(&to)? == fs::read(&from)? {
                apply_mode(&to, mode)?;
                continue;
            }
            is_in_place = !copy_access(&File::open(&from)?, &to, &metadata, mode.exact())?;
        }
        if is_in_place {
            apply_mode(&to, mode)?;
            overwrite(&to, File::open(from)?)?;
        } else {
            fs::rename(from, to)?;
        }
        if fs::symlink_metadata(&other).is_ok_and(|metadata| !metadata.is_dir()) {
            fs::remove_file(other)?;
        }
    }
    Ok(())
}

/// Why a directory cannot be read as a document.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// A file or directory cannot be read.
    #[error("{}: {}", .0.display(), .1)]
    Io(PathBuf, io::Error),
    /// Two file names map to this key.
    #[error("there are two files for the key {}: one ends with %", .0.escape_ascii())]
    DuplicateKey(Bytes),
}

/// Reads the files in a directory. Non-hidden files that do not map to keys are added to `ignored`.
pub fn read(folder: &Path, ignored: &mut Vec<PathBuf>) -> Result<Document, FilesError> {
    let mut document = Document::default();
    read_folder(folder, &[], &mut document, ignored)?;
    document.entries.sort();
    for pair in document.entries.windows(2) {
        if pair[0].0 == pair[1].0 {
            return Err(FilesError::DuplicateKey(pair[0].0.clone()));
        }
    }
    Ok(document)
}

fn read_folder(
    folder: &Path,
    parent: &[u8],
    document: &mut Document,
    ignored: &mut Vec<PathBuf>,
) -> Result<(), FilesError> {
    let failed = |path: &Path, error: io::Error| FilesError::Io(path.to_owned(), error);
    for entry in fs::read_dir(folder).map_err(|error| failed(folder, error))? {
        let entry = entry.map_err(|error| failed(folder, error))?;
        let path = entry.path();
        let kind = entry.file_type().map_err(|error| failed(&path, error))?;
        // Follow symlinks to files, which Kubernetes volumes use. Symlinks to directories could
        // form a cycle.
        let is_file = kind.is_file() || kind.is_symlink() && path.is_file();
        let mut key = parent.to_vec();
        let is_key = add_name(&mut key, &entry.file_name(), kind.is_dir()).is_some();
        if entry.file_name().as_bytes().starts_with(b".") {
            continue;
        }
        if !is_key || !is_file && !kind.is_dir() {
            ignored.push(path);
            document.skipped.extend(is_key.then(|| key.into()));
        } else if kind.is_dir() {
            if parent.is_empty() && key.ends_with(b"/") {
                document.folders.push(key.clone().into());
            }
            read_folder(&path, &key, document, ignored)?;
        } else {
            let value = fs::read(&path).map_err(|error| failed(&path, error))?;
            document.entries.push((Bytes::from(key), value.into()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn export(target: &Path, keys: &[(&str, &str)]) -> io::Result<Vec<PathBuf>> {
        let mut writer = FilesWriter::create(target, Mode::IfNew(0o666))?;
        for (key, value) in keys {
            writer.add(key.as_bytes(), value.as_bytes())?;
        }
        let outdated = writer.outdated()?;
        writer.commit()?;
        Ok(outdated)
    }

    fn keys(target: &Path) -> Vec<String> {
        let document = read(target, &mut Vec::new()).unwrap();
        let shown = |(key, value): &(Bytes, Bytes)| {
            format!("{}={}", key.escape_ascii(), value.escape_ascii())
        };
        document.entries.iter().map(shown).collect()
    }

    #[test]
    fn an_export_updates_existing_files() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("app");
        let outdated = export(&target, &[("a", "1"), ("db", "2"), ("db/host", "3")]).unwrap();
        assert!(outdated.is_empty());
        assert_eq!(keys(&target), ["a=1", "db=2", "db/host=3"]);

        fs::write(target.join(".gitignore"), "x").unwrap();
        // A folder becomes a value, and a value becomes a folder.
        let outdated = export(&target, &[("a/b", "4"), ("db", "5")]).unwrap();
        assert_eq!(outdated, ["a", "db/host", "db"].map(|name| target.join(name)));
        assert_eq!(keys(&target), ["a=1", "a/b=4", "db=5", "db/host=3"]);
        assert_eq!(fs::read_to_string(target.join("db%")).unwrap(), "5");
        assert_eq!(fs::read_to_string(target.join(".gitignore")).unwrap(), "x");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn symlinks_are_not_followed_out_of_the_target() {
        let folder = tempfile::tempdir().unwrap();
        let (target, outside) = (folder.path().join("app"), folder.path().join("outside"));
        fs::create_dir(&target).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("file"), "old").unwrap();
        symlink(&outside, target.join("folder")).unwrap();
        symlink(outside.join("file"), target.join("link")).unwrap();
        let error = export(&target, &[("folder/x", "new")]).unwrap_err();
        assert!(error.to_string().ends_with("app/folder is not a directory"), "{error}");
        export(&target, &[("link", "new")]).unwrap();
        assert_eq!(fs::read_to_string(outside.join("file")).unwrap(), "old");
        assert_eq!(fs::read_dir(outside).unwrap().count(), 1);
    }
}
