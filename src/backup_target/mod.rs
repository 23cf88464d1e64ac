//! Opens a backup destination: a directory, or a bucket on S3 or an S3-compatible service.

mod aws_environment;
mod aws_profile;
mod encryption;
mod mount;
mod prefetch;
mod s3;
mod s3_transport;
mod shared_disk;

use std::{io, path::PathBuf, sync::Arc};

pub use self::{
    aws_environment::AwsEnvironment,
    encryption::{BackupKey, Encryption, KeyId, Keyring},
    mount::MountGuard,
};
use self::{prefetch::PrefetchingTarget, s3::Bucket, shared_disk::SharedDisk};
use crate::{
    storage::{
        backup::{BackupTarget, DirectoryTarget},
        disk::RealDisk,
    },
    types::MemberId,
};

/// A URL whose scheme is neither `s3` nor `file`.
#[derive(Debug, thiserror::Error)]
#[error("{location}: {scheme}:// is not supported; use a directory or s3://BUCKET")]
pub struct UnsupportedScheme {
    location: String,
    scheme: String,
}

/// A backup destination. Its targets access the stored bytes; see [`Keyring::wrap`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    Directory(PathBuf),
    /// `BUCKET` or `BUCKET/PREFIX`.
    Bucket(String),
}

impl Destination {
    /// Parses a path, a `file://` URL or an `s3://` URL.
    pub fn parse(location: &str) -> Result<Destination, UnsupportedScheme> {
        let Some((scheme, rest)) = location.split_once("://") else {
            return Ok(Destination::Directory(location.into()));
        };
        match scheme.to_ascii_lowercase().as_str() {
            "s3" => Ok(Destination::Bucket(rest.to_owned())),
            "file" => Ok(Destination::Directory(rest.into())),
            _ => {
                Err(UnsupportedScheme { location: location.to_owned(), scheme: scheme.to_owned() })
            }
        }
    }

    /// Opens the destination for reading, with concurrent downloads.
    pub fn open_reader(&self, aws: &AwsEnvironment) -> io::Result<Box<dyn BackupTarget>> {
        let (destination, aws) = (self.clone(), aws.clone());
        let open = move || -> io::Result<Box<dyn BackupTarget>> {
            Ok(match &destination {
                Destination::Bucket(bucket) => Box::new(Bucket::open(bucket, &aws)?),
                Destination::Directory(dir) => {
                    Box::new(DirectoryTarget::new(Arc::new(RealDisk), dir, MemberId(0)))
                }
            })
        };
        Ok(Box::new(PrefetchingTarget::new(open()?, Arc::new(open))))
    }

    /// Returns the fault of the AWS files that would keep a member from using a bucket.
    pub fn find_file_fault(&self) -> Option<io::Error> {
        match self {
            Destination::Bucket(_) => s3::check_files(&AwsEnvironment::default()).err(),
            Destination::Directory(_) => None,
        }
    }

    /// Returns a guard for the mount of a directory, or `None` for a bucket.
    /// `record` is the file that records the mount point across restarts.
    pub fn mount_guard(&self, record: PathBuf) -> Option<Arc<MountGuard>> {
        match self {
            Destination::Directory(dir) => Some(Arc::new(MountGuard::new(dir, record))),
            Destination::Bucket(_) => None,
        }
    }

    /// Opens the destination for a member. `guard` is the result of [`Self::mount_guard`].
    pub fn open_writer(
        &self,
        member: MemberId,
        guard: Option<Arc<MountGuard>>,
    ) -> io::Result<Box<dyn BackupTarget>> {
        Ok(match self {
            Destination::Bucket(bucket) => {
                Box::new(Bucket::open(bucket, &AwsEnvironment::default())?)
            }
            Destination::Directory(dir) => {
                Box::new(DirectoryTarget::new(Arc::new(SharedDisk(guard)), dir, member))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_parsed() {
        let parse = |location| Destination::parse(location).map_err(|error| error.to_string());
        assert_eq!(parse("/mnt/b"), Ok(Destination::Directory("/mnt/b".into())));
        assert_eq!(parse("file:///mnt/b"), parse("/mnt/b"));
        assert_eq!(parse("S3://b/p"), Ok(Destination::Bucket("b/p".into())));
        let expected = "ftp://host/backup: ftp:// is not supported; use a directory or s3://BUCKET";
        assert_eq!(parse("ftp://host/backup"), Err(expected.to_owned()));
    }
}
