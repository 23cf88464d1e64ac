//! Writes a certificate and its key to files.
//!
//! Existing files are replaced by renaming, never overwritten in place. This resets overly broad
//! permissions and ensures that readers never see a partial file. Their owner and group keep access.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
};

/// The paths and PEM contents of a certificate and its key.
#[derive(Clone, Copy)]
pub struct KeyPairFiles<'a> {
    /// The certificate. Its file is world-readable.
    pub cert: (&'a Path, &'a str),
    /// The private key. Its file is readable only by the owner.
    pub key: (&'a Path, &'a str),
}

/// A certificate or key file could not be written.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {}: {error}", .path.display())]
pub struct KeyFileError {
    pub path: PathBuf,
    pub error: io::Error,
}

impl KeyPairFiles<'_> {
    /// Returns the path, contents and mode of each file, in write order. The key comes first,
    /// because a certificate is useless without it.
    fn files(&self) -> [(&Path, &str, u32); 2] {
        [(self.key.0, self.key.1, 0o600), (self.cert.0, self.cert.1, 0o644)]
    }

    /// Creates both files. Fails if one already exists, leaving that file unchanged.
    pub fn create(&self) -> Result<(), KeyFileError> {
        for (path, text, mode) in self.files() {
            write(path, text, mode).map_err(|error| KeyFileError { path: path.into(), error })?;
        }
        Ok(())
    }

    /// Creates or replaces both files. Both are written under temporary names before either is
    /// renamed, so a write error leaves the old pair intact.
    pub fn replace(&self) -> Result<(), KeyFileError> {
        for (path, text, mode) in self.files() {
            let temporary = temporary(path);
            let failed = |error| KeyFileError { path: temporary.clone(), error };
            match fs::remove_file(&temporary) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
                _ => {}
            }
            write(&temporary, text, mode).map_err(failed)?;
            keep_access(path, &temporary).map_err(failed)?;
        }
        for (path, ..) in self.files() {
            rename_temporary(path).map_err(|error| KeyFileError { path: path.into(), error })?;
        }
        Ok(())
    }
}

/// Returns the temporary name of a file.
fn temporary(path: &Path) -> PathBuf {
    path.with_added_extension("new")
}

fn write(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    crate::file_owner::hand_over(path);
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Gives `new` the owner and group of `old`, if that exists and this process may do so. A group that
/// was singled out as a reader stays one.
fn keep_access(old: &Path, new: &Path) -> io::Result<()> {
    let Ok(old) = fs::metadata(old) else { return Ok(()) };
    if chown(new, Some(old.uid()), Some(old.gid())).is_ok() && old.mode() & 0o047 == 0o040 {
        fs::set_permissions(new, fs::Permissions::from_mode(0o640))?;
    }
    Ok(())
}

/// Renames a temporary file into place, and syncs the directory so that a crash cannot reorder
/// two renames.
fn rename_temporary(path: &Path) -> io::Result<()> {
    fs::rename(temporary(path), path)?;
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    fs::OpenOptions::new().read(true).open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_error_replaces_neither_file() {
        let dir = tempfile::tempdir().unwrap();
        let (cert, key) = (dir.path().join("a.crt"), dir.path().join("a.key"));
        let files =
            |cert_text, key_text| KeyPairFiles { cert: (&cert, cert_text), key: (&key, key_text) };
        let content = || (fs::read_to_string(&cert).unwrap(), fs::read_to_string(&key).unwrap());
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        files("cert 1", "key 1").create().unwrap();
        assert_eq!((mode(&cert), mode(&key)), (0o644, 0o600));
        assert_eq!(files("cert 2", "key 2").create().unwrap_err().path, key, "the key exists");

        // Make the second temporary file unwritable.
        fs::create_dir(temporary(&cert)).unwrap();
        assert_eq!(files("cert 2", "key 2").replace().unwrap_err().path, temporary(&cert));
        assert_eq!(content(), ("cert 1".to_owned(), "key 1".to_owned()));

        fs::remove_dir(temporary(&cert)).unwrap();
        for path in [&cert, &key] {
            fs::set_permissions(path, fs::Permissions::from_mode(0o666)).unwrap();
        }
        files("cert 2", "key 2").replace().unwrap();
        assert_eq!(content(), ("cert 2".to_owned(), "key 2".to_owned()));
        assert_eq!((mode(&cert), mode(&key)), (0o644, 0o600));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "no temporary file is left");

        fs::set_permissions(&key, fs::Permissions::from_mode(0o640)).unwrap();
        _ = chown(&key, Some(1234), Some(5678)); // only root may do this
        let access = || fs::metadata(&key).map(|it| (it.uid(), it.gid(), it.mode())).unwrap();
        let before = access();
        files("cert 3", "key 3").replace().unwrap();
        assert_eq!(access(), before);
    }
}
