//! Replaces a file at once: readers see the old content or the new one, never a part.

use std::{
    ffi::OsString,
    fs::{self, Metadata, Permissions},
    io::{self, Write},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown},
    path::{Path, PathBuf},
};

use tempfile::NamedTempFile;

/// A new file that takes the place of another one when it is complete. Until then it is in the same folder under
/// another name; if it is dropped before, nothing has changed.
#[derive(Debug)]
pub struct AtomicFile {
    target: PathBuf,
    file: NamedTempFile,
}

impl AtomicFile {
    /// Creates the new file for `path`, with `mode` as far as the umask allows it. If `path` exists, its permissions are
    /// kept instead. If it is a link, the file that it names is replaced.
    pub fn create(path: &Path, mode: u32) -> io::Result<AtomicFile> {
        let (target, replaced) = match fs::canonicalize(path) {
            Ok(target) => {
                let metadata = fs::metadata(&target)?;
                (target, Some(metadata))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let folder = path.parent().unwrap_or(Path::new(""));
                // A link to a file that does not exist yet.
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
        // Programs that check the file may want its ending.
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
        let file = match &replaced {
            // Nobody else may read the file before it has the permissions of the old one.
            Some(metadata) => {
                let file =
                    builder.permissions(Permissions::from_mode(0o600)).tempfile_in(folder)?;
                keep_owner(&file, metadata);
                let mode = metadata.permissions().mode() & 0o7777;
                file.as_file().set_permissions(Permissions::from_mode(mode))?;
                file
            }
            None => builder.permissions(Permissions::from_mode(mode)).tempfile_in(folder)?,
        };
        Ok(AtomicFile { target, file })
    }

    /// Returns where the file is until it is complete.
    pub fn path(&self) -> &Path {
        self.file.path()
    }

    /// Puts the file into its place.
    pub fn commit(self) -> io::Result<()> {
        self.file.as_file().sync_all()?;
        self.file.persist(&self.target).map_err(|error| error.error)?;
        Ok(())
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Gives the file to the owner and the group of the old one, as far as the user may do that.
fn keep_owner(file: &NamedTempFile, old: &Metadata) {
    if fchown(file, Some(old.uid()), Some(old.gid())).is_err() {
        _ = fchown(file, None, Some(old.gid()));
    }
}

/// Replaces a file, or creates it with `mode`. Devices and pipes get the content as it is.
pub fn write(path: &Path, mode: u32, content: &[u8]) -> io::Result<()> {
    if is_device(path) {
        return fs::OpenOptions::new().write(true).open(path)?.write_all(content);
    }
    let mut file = AtomicFile::create(path, mode)?;
    file.write_all(content)?;
    file.commit()
}

/// Whether `path` is something like `/dev/stdout`, which can be written to and not replaced.
pub fn is_device(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}
