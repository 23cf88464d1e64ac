//! Opens a backup destination: a directory, or a bucket on S3 or an S3-compatible service.

mod credentials;
mod encryption;
mod s3;
mod shared_disk;

use std::{io, path::Path, sync::Arc};

pub use self::encryption::BackupKey;
use self::{encryption::EncryptedTarget, s3::Bucket, shared_disk::SharedDisk};
use crate::{
    storage::backup::{BackupTarget, DirectoryTarget},
    types::MemberId,
};

const BUCKET_SCHEME: &str = "s3://";

/// An error opening a backup destination.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    /// The URL scheme is neither `s3` nor `file`.
    #[error("{location}: {scheme}:// is not supported; use a directory or s3://BUCKET")]
    UnsupportedScheme {
        /// The destination, as configured.
        location: String,
        /// Its URL scheme.
        scheme: String,
    },
    /// The S3 client cannot be created.
    #[error("{location}: {error}")]
    Bucket {
        /// The destination, as configured.
        location: String,
        /// The underlying error.
        error: io::Error,
    },
}

/// Opens a backup destination, whose files are encrypted if a key is given. `writer` is the ID of
/// the member that writes to it, or 0 for a reader.
pub fn open(
    location: &str,
    key: Option<BackupKey>,
    writer: MemberId,
) -> Result<Box<dyn BackupTarget>, TargetError> {
    let inner = open_plain(location, writer)?;
    Ok(match key {
        Some(key) => Box::new(EncryptedTarget { inner, key }),
        None => inner,
    })
}

fn open_plain(location: &str, writer: MemberId) -> Result<Box<dyn BackupTarget>, TargetError> {
    if let Some(rest) = location.strip_prefix(BUCKET_SCHEME) {
        let bucket = Bucket::open(rest)
            .map_err(|error| TargetError::Bucket { location: location.to_owned(), error })?;
        return Ok(Box::new(bucket));
    }
    if let Some((scheme, _)) = location.split_once("://")
        && scheme != "file"
    {
        let (location, scheme) = (location.to_owned(), scheme.to_owned());
        return Err(TargetError::UnsupportedScheme { location, scheme });
    }
    let dir = Path::new(location.strip_prefix("file://").unwrap_or(location));
    Ok(Box::new(DirectoryTarget::new(Arc::new(SharedDisk::new(dir)), dir, writer)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_schemes_are_rejected() {
        let error =
            open("ftp://host/backup", None, MemberId(0)).err().map(|error| error.to_string());
        let expected = "ftp://host/backup: ftp:// is not supported; use a directory or s3://BUCKET";
        assert_eq!(error.as_deref(), Some(expected));
        assert!(open("/mnt/backup", None, MemberId(0)).is_ok());
    }
}
