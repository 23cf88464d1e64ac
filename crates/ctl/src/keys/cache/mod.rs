//! The file of `--cache`, and the conditions under which its keys may be used.

mod format;

use std::{
    fs::{self, DirBuilder, File},
    io::{self, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{self, Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use callboard_client::{error::CommandError, settings::GlobalArgs};
use callboard_common::platform::{self, Boot};
use callboard_common::{go_values::format_duration, tls::summary::CertificateSummary};
use rustix::process::{getegid, geteuid, getgroups};
use tempfile::NamedTempFile;

use self::format::{CacheOrigin, HostTime, MAGIC};
pub use self::format::{CachedKeys, CachedRange};

/// Why a cache cannot be used or written.
#[derive(Debug, thiserror::Error)]
pub enum CacheError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is not a cache file; remove it, or choose another path")]
    OtherFile,
    #[error("it is empty, as after a denial")]
    Empty,
    #[error("another user can write to it")]
    NotPrivate,
    #[error("it is corrupt, or from a later release")]
    Corrupt,
    #[error("it was written for other endpoints or another user")]
    OtherOrigin,
    #[error("its age is unknown, because this host's clock has gone back")]
    UnknownAge,
    #[error("it was current {} ago, which exceeds --max-stale", format_duration(*.0))]
    Expired(Duration),
}

/// A command's cache file, which may not exist yet.
pub struct CacheFile {
    pub path: PathBuf,
    pub max_stale: Duration,
    origin: CacheOrigin,
}

impl CacheFile {
    pub fn new(path: &Path, global: &GlobalArgs) -> Result<CacheFile, CommandError> {
        let resolved = fs::canonicalize(path).or_else(|_| path::absolute(path));
        Ok(CacheFile {
            path: resolved.map_err(|error| CommandError::io(path.display(), &error))?,
            max_stale: global.max_stale.unwrap_or_default(),
            origin: origin(global)?,
        })
    }

    /// Returns the empty record of a read that begins now.
    pub fn start_record(&self) -> CachedKeys {
        CachedKeys { origin: self.origin.clone(), read_at: now(), ..CachedKeys::default() }
    }

    /// Returns the keys and their age, if this command may use them.
    pub fn load(&self) -> Result<(CachedKeys, Duration), CacheError> {
        if self.is_empty() {
            return Err(CacheError::Empty);
        }
        self.check_contents()?;
        // A file that cannot be written could have outlived a denial.
        let mut file = File::options().read(true).write(true).open(&self.path)?;
        if !is_private(&file.metadata()?) {
            return Err(CacheError::NotPrivate);
        }
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let keys = CachedKeys::from_file(&bytes).ok_or(CacheError::Corrupt)?;
        if keys.origin != self.origin {
            return Err(CacheError::OtherOrigin);
        }
        let age = keys.age(&now()).ok_or(CacheError::UnknownAge)?;
        if age > self.max_stale { Err(CacheError::Expired(age)) } else { Ok((keys, age)) }
    }

    /// Whether `keys` come from a stale member, and the file has a later state of all their ranges.
    pub fn is_newer_than(&self, keys: &CachedKeys) -> bool {
        keys.stale_seconds > 0
            && self.load().is_ok_and(|(saved, _)| {
                let is_saved = |range: &CachedRange| {
                    saved
                        .ranges
                        .iter()
                        .any(|it| it.key == range.key && it.range_end == range.range_end)
                };
                saved.cluster_id == keys.cluster_id
                    && saved.revision > keys.revision
                    && keys.ranges.iter().all(is_saved)
            })
    }

    /// Replaces the file, unless it [is newer](Self::is_newer_than).
    pub fn save(&self, keys: &CachedKeys) -> Result<(), CacheError> {
        self.check_contents()?;
        if self.is_newer_than(keys) {
            return Ok(());
        }
        Ok(self.replace(&keys.to_file())?)
    }

    fn replace(&self, contents: &[u8]) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.directory())?;
        // Unlike `AtomicFile`, this never keeps wider permissions, and never writes in place.
        let mut file = NamedTempFile::new_in(self.directory())?;
        file.write_all(contents)?;
        file.as_file().sync_all()?;
        file.persist(&self.path)?;
        File::open(self.directory())?.sync_all()
    }

    /// Leaves an empty file, which records a denial. Returns whether the file had contents.
    pub fn discard(&self) -> Result<bool, CacheError> {
        let had_contents = self.check_contents()?;
        // The directory may be read-only.
        if !self.is_empty() && self.replace(&[]).is_err() {
            File::create(&self.path)?.sync_all()?;
        }
        Ok(had_contents)
    }

    /// Whether the file exists without contents, as it does after a denial.
    pub fn is_empty(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|metadata| metadata.is_file() && metadata.len() == 0)
    }

    /// Returns whether the file has contents. Fails if they are not those of a cache, so that a
    /// mistyped path destroys nothing.
    fn check_contents(&self) -> Result<bool, CacheError> {
        let metadata = match fs::metadata(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            metadata => metadata?,
        };
        if !metadata.is_file() {
            return Err(CacheError::OtherFile);
        }
        let mut start = Vec::new();
        File::open(&self.path)?.take(MAGIC.len() as u64).read_to_end(&mut start)?;
        if MAGIC.starts_with(&start) { Ok(!start.is_empty()) } else { Err(CacheError::OtherFile) }
    }

    fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }
}

/// Whether only this user can write to a file, or also one of its groups. Kubernetes gives a pod's
/// `fsGroup` that permission each time that it mounts the volume.
fn is_private(metadata: &fs::Metadata) -> bool {
    let mut groups = getgroups().unwrap_or_default().into_iter().chain([getegid()]);
    let others = if groups.any(|group| group.as_raw() == metadata.gid()) { 0o002 } else { 0o022 };
    metadata.uid() == geteuid().as_raw() && metadata.mode() & others == 0
}

fn origin(global: &GlobalArgs) -> Result<CacheOrigin, CommandError> {
    let read =
        |path: &Path| fs::read(path).map_err(|error| CommandError::io(path.display(), &error));
    let mut endpoints = global.endpoints.clone();
    endpoints.sort();
    if let Some(domain) = global.discovery_srv.clone().filter(|domain| !domain.is_empty()) {
        endpoints = vec![domain, global.discovery_srv_name.clone().unwrap_or_default()];
    }
    let mut user = global.user.as_deref().unwrap_or_default();
    if global.password.as_deref().is_none_or(str::is_empty) {
        user = user.split_once(':').map_or(user, |(name, _password)| name);
    }
    let common_name = |path: &Path| {
        let summary = CertificateSummary::parse(&String::from_utf8_lossy(&read(path)?));
        let invalid =
            || CommandError::input(format!("--cert {}: invalid certificate", path.display()));
        summary.map(|summary| summary.common_name).ok_or_else(invalid)
    };
    Ok(CacheOrigin {
        endpoints,
        user: user.to_owned(),
        common_name: global.cert.as_deref().map(common_name).transpose()?,
    })
}

fn now() -> HostTime {
    let Boot { id: boot_id, uptime_millis } = platform::boot().unwrap_or_default();
    let unix_millis = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    HostTime { unix_millis, boot_id, uptime_millis }
}
