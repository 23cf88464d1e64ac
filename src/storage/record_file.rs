//! Small files that hold one JSON value behind a line with its kind, version and checksum.

use std::path::{Path, PathBuf};

use serde::{Serialize, de::DeserializeOwned};

use super::disk::{Disk, DiskError};

/// An upper bound on the size of a file.
const BYTES_MAX: u64 = 8 << 20;

/// Why a record cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The checksum or the version does not match.
    #[error("{} is corrupt or was written by a newer version", .0.display())]
    Invalid(PathBuf),
}

/// A value that is stored in such a file.
pub(super) trait RecordFile: Serialize + DeserializeOwned {
    /// The first line, up to the checksum.
    const TITLE: &str;

    /// Reads the file, if it exists.
    fn read(disk: &dyn Disk, path: &Path) -> Result<Option<Self>, RecordError> {
        if !disk.exists(path)? {
            return Ok(None);
        }
        let file = disk.open_read_only(path)?;
        let mut bytes = vec![0; file.len()?.min(BYTES_MAX) as usize];
        file.read_at(&mut bytes, 0)?;
        // An earlier process may have been killed between renaming the file and syncing its name.
        disk.sync_dir(path.parent().unwrap_or(path))?;
        Self::decode(&bytes).map(Some).ok_or_else(|| RecordError::Invalid(path.to_owned()))
    }

    /// Writes the file durably, replacing any earlier one.
    fn write(&self, disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
        let temporary = path.with_extension("tmp");
        if disk.exists(&temporary)? {
            disk.remove(&temporary)?;
        }
        let mut file = disk.create(&temporary)?;
        file.write_at(self.encode().as_bytes(), 0)?;
        file.sync_data()?;
        disk.rename(&temporary, path)?;
        disk.sync_dir(path.parent().unwrap_or(path))
    }

    fn encode(&self) -> String {
        let json = serde_json::to_string(self).expect("plain data is encoded into memory");
        format!("{}\n{json}\n", header(Self::TITLE, &json))
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (first, json) = str::from_utf8(bytes).ok()?.strip_suffix('\n')?.split_once('\n')?;
        (first == header(Self::TITLE, json)).then(|| serde_json::from_str(json).ok())?
    }
}

fn header(title: &str, json: &str) -> String {
    format!("{title}, {:08x}", crc32c::crc32c(json.as_bytes()))
}
