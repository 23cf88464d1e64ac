//! Detects that the file system of a backup directory is not mounted.
//!
//! A bare mount point is an ordinary directory, so the mount must be known from elsewhere: it was
//! seen earlier in this process, an earlier process recorded it, or `/etc/fstab` lists it.

use std::{
    ffi::OsString,
    fs, io,
    os::unix::{ffi::OsStringExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use callboard_common::platform;

use crate::storage::disk::{DiskError, Operation};

/// Checks that a directory's file system is mounted. It does not access the directory before the
/// first check, because a network file system can hang.
#[derive(Debug)]
pub struct MountGuard {
    dir: PathBuf,
    /// The file that records the mount point across restarts.
    record: PathBuf,
    /// The mount point that the directory belongs under, once one other than `/` is known.
    mount_point: Mutex<Option<PathBuf>>,
    is_local: AtomicBool,
}

impl MountGuard {
    /// Creates a guard for `dir`, which does not have to exist yet. `record` is a file in the data
    /// directory.
    pub fn new(dir: &Path, record: PathBuf) -> MountGuard {
        let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
        MountGuard { dir, record, mount_point: Mutex::default(), is_local: AtomicBool::new(false) }
    }

    /// Returns whether the last check found the directory on the root file system or on that of the
    /// data directory. Does not block.
    pub fn is_local(&self) -> bool {
        self.is_local.load(Ordering::Relaxed)
    }

    /// Fails if the file system is not mounted.
    pub(super) fn check(&self) -> Result<(), DiskError> {
        let mut known = self.mount_point.lock().unwrap_or_else(PoisonError::into_inner);
        if known.is_none() {
            *known = self.find_mount_point(&fs::read("/etc/fstab").unwrap_or_default());
        }
        let Some(path) = known.as_ref() else {
            self.is_local.store(true, Ordering::Relaxed);
            return Ok(());
        };
        let source = match is_mounted(path) {
            Ok(true) => {
                let data_device = self.record.parent().and_then(|dir| device(dir).ok());
                self.is_local.store(device(path).ok() == data_device, Ordering::Relaxed);
                return Ok(());
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => error,
            _ => io::Error::other(format!(
                "the backup's file system is not mounted; if this is no longer a mount point, \
                 remove it from /etc/fstab, delete {} and restart the member",
                self.record.display()
            )),
        };
        Err(DiskError { operation: Operation::Open, path: path.clone(), source })
    }

    /// Returns the innermost of the current, the recorded and the configured mount points, and
    /// records it if it is the current one.
    fn find_mount_point(&self, fstab: &[u8]) -> Option<PathBuf> {
        let dir = resolve(&self.dir);
        let current = dir.ancestors().find(|path| has_own_device(path).unwrap_or(false));
        let current = current.map(Path::to_owned);
        let recorded = fs::read(&self.record).ok().map(|path| OsString::from_vec(path).into());
        let configured = mount_points(fstab).map(|path| resolve(&path));
        let candidates = current.iter().chain(&recorded).cloned().chain(configured);
        let candidates = candidates.filter(|path| path.parent().is_some() && dir.starts_with(path));
        let found = candidates.max_by_key(|path| path.components().count())?;
        if current.as_ref() == Some(&found)
            && recorded != current
            && let Err(error) = fs::write(&self.record, found.as_os_str().as_encoded_bytes())
        {
            tracing::warn!(%error, "cannot record the mount point of the backup directory");
        }
        callboard_common::file_owner::hand_over(&self.record);
        Some(found)
    }
}

/// Resolves the symbolic links in the part of `path` that exists.
fn resolve(path: &Path) -> PathBuf {
    let resolved = path.ancestors().find_map(|existing| {
        let rest = path.strip_prefix(existing).ok()?;
        Some(existing.canonicalize().ok()?.components().chain(rest.components()).collect())
    });
    resolved.unwrap_or_else(|| path.to_owned())
}

fn device(path: &Path) -> io::Result<u64> {
    // The trailing `.` triggers an automount.
    Ok(fs::metadata(path.join("."))?.dev())
}

fn has_own_device(path: &Path) -> io::Result<bool> {
    Ok(device(path)? != device(&path.join(".."))?)
}

fn is_mounted(path: &Path) -> io::Result<bool> {
    // A bind mount can have the same device as its parent.
    Ok(has_own_device(path)?
        || mount_points(&platform::mount_table()?).any(|mounted| mounted == path))
}

/// Returns the mount points in a table in the format of `/etc/fstab`.
fn mount_points(table: &[u8]) -> impl Iterator<Item = PathBuf> + use<> {
    let table = String::from_utf8_lossy(table);
    let entries = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    let paths = entries.filter_map(|line| line.split_whitespace().nth(1));
    let paths = paths.filter(|path| path.starts_with('/'));
    let unescape = |path: &str| path.replace("\\040", " ").replace("\\011", "\t").into();
    paths.map(unescape).collect::<Vec<PathBuf>>().into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_that_is_missing_at_startup_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let (bare, record) = (root.join("my mount"), root.join("record"));
        fs::create_dir(&bare).unwrap();
        let guard = || MountGuard::new(&bare.join("backup"), record.clone());
        let local = guard();
        assert!(local.check().is_ok() && local.is_local());

        let entry = format!("nas:/b {}/my\\040mount/ nfs nofail 0 0", root.display());
        let fstab = format!("/dev/a / ext4\n/dev/b none swap\n{entry}\n");
        assert_eq!(guard().find_mount_point(fstab.as_bytes()), Some(bare.clone()));
        assert_ne!(guard().find_mount_point(format!("#{entry}").as_bytes()), Some(bare.clone()));

        fs::write(&record, bare.as_os_str().as_encoded_bytes()).unwrap();
        let error = guard().check().unwrap_err().to_string();
        assert!(error.contains("is not mounted"), "{error}");
        assert!(MountGuard::new(&root.join("elsewhere"), record.clone()).check().is_ok());
    }

    #[test]
    fn mount_point_is_recorded() {
        let dir = tempfile::tempdir().unwrap();
        let guard = MountGuard::new(Path::new("/dev/backup"), dir.path().join("record"));
        assert!(guard.check().is_ok() && !guard.is_local());
        assert_eq!(fs::read(dir.path().join("record")).unwrap(), b"/dev");
    }
}
