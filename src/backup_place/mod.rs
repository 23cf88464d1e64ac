//! Opens a backup destination: a directory, or a bucket on S3 or an S3-compatible service.

use std::{
    env, fs,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use object_store::{
    ObjectStore, ObjectStoreExt as _, WriteMultipart, aws::AmazonS3Builder,
    path::Path as ObjectPath,
};
use tokio::runtime::Runtime;

use crate::{
    storage::{
        backup::{BackupTarget, FolderTarget},
        disk::RealDisk,
    },
    types::MemberId,
};

mod encryption;

pub use encryption::BackupKey;
use encryption::EncryptedTarget;

const BUCKET_SCHEME: &str = "s3://";
/// The part size for multipart uploads. S3 allows 10,000 parts, which limits a file to 80 GB.
const PART_BYTES: usize = 8 << 20;
/// The number of parts uploaded concurrently.
const PARTS_AT_ONCE: usize = 3;

/// An error opening a backup destination.
#[derive(Debug, thiserror::Error)]
#[error("{place}: {reason}")]
pub struct PlaceError {
    place: String,
    reason: String,
}

/// Opens a backup destination, whose files are encrypted if a key is given. `writer` is the ID of
/// the member that writes to it, or 0 for a reader.
pub fn open(
    place: &str,
    key: Option<BackupKey>,
    writer: MemberId,
) -> Result<Box<dyn BackupTarget>, PlaceError> {
    let inner = open_plain(place, writer)?;
    Ok(match key {
        Some(key) => Box::new(EncryptedTarget { inner, key }),
        None => inner,
    })
}

fn open_plain(place: &str, writer: MemberId) -> Result<Box<dyn BackupTarget>, PlaceError> {
    let failed = |reason: String| PlaceError { place: place.to_owned(), reason };
    if let Some(rest) = place.strip_prefix(BUCKET_SCHEME) {
        let bucket = Bucket::open(rest).map_err(|error| failed(error.to_string()))?;
        return Ok(Box::new(bucket));
    }
    if let Some((scheme, _)) = place.split_once("://")
        && scheme != "file"
    {
        return Err(failed(format!("{scheme}:// is not supported; name a folder or s3://BUCKET")));
    }
    let folder = place.strip_prefix("file://").unwrap_or(place);
    Ok(Box::new(FolderTarget::new(Arc::new(RealDisk), Path::new(folder), writer)))
}

/// An S3 bucket, or a prefix within one.
struct Bucket {
    runtime: Runtime,
    store: Box<dyn ObjectStore>,
    prefix: String,
}

impl Bucket {
    /// Opens `BUCKET` or `BUCKET/PREFIX`.
    fn open(place: &str) -> io::Result<Bucket> {
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
        if let Some(endpoint) = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]
            .into_iter()
            .find_map(|name| env::var(name).ok())
        {
            builder =
                builder.with_allow_http(endpoint.starts_with("http://")).with_endpoint(endpoint);
        }
        if env::var_os("AWS_ACCESS_KEY_ID").is_none()
            && let Some(Keys { id, secret, token }) = keys_from_file()
        {
            builder = builder.with_access_key_id(id).with_secret_access_key(secret);
            if let Some(token) = token {
                builder = builder.with_token(token);
            }
        }
        let store = Box::new(builder.build()?);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Bucket { runtime, store, prefix: prefix.trim_matches('/').to_owned() })
    }

    fn path(&self, name: &str) -> ObjectPath {
        ObjectPath::from(format!("{}/{name}", self.prefix))
    }
}

impl BackupTarget for Bucket {
    fn list(&mut self) -> io::Result<Vec<String>> {
        let prefix = ObjectPath::from(self.prefix.as_str());
        let files = self.store.list(Some(&prefix).filter(|_| !self.prefix.is_empty()));
        let files: Vec<_> = self.runtime.block_on(files.try_collect()).map_err(without_keys)?;
        let names = files.into_iter().filter_map(|file| {
            let path = file.location.to_string();
            let name = path.strip_prefix(&self.prefix)?.trim_start_matches('/');
            Some(name.to_owned())
        });
        Ok(names.collect())
    }

    fn put(&mut self, name: &str, content: &mut dyn Read) -> io::Result<()> {
        let path = self.path(name);
        let mut first = Vec::new();
        content.take(PART_BYTES as u64).read_to_end(&mut first)?;
        self.runtime.block_on(async {
            if first.len() < PART_BYTES {
                self.store.put(&path, first.into()).await.map_err(without_keys)?;
                return Ok(());
            }
            let upload = self.store.put_multipart(&path).await.map_err(without_keys)?;
            let mut writer = WriteMultipart::new_with_chunk_size(upload, PART_BYTES);
            if let Err(error) = send_parts(&mut writer, first, content).await {
                _ = writer.abort().await; // otherwise the parts remain and are billed
                return Err(error);
            }
            writer.finish().await.map_err(without_keys)?;
            Ok(())
        })
    }

    fn get(&mut self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        let path = self.path(name);
        let file = self.runtime.block_on(self.store.get(&path)).map_err(without_keys)?;
        let stream = file.into_stream();
        Ok(Box::new(ObjectReader { runtime: &self.runtime, stream, part: Bytes::new() }))
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        let path = self.path(name);
        match self.runtime.block_on(self.store.delete(&path)) {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            result => result.map_err(without_keys),
        }
    }
}

/// Converts an S3 error, keeping only the code and message of its XML body. S3 echoes the access
/// key ID and the session token in the other elements.
fn without_keys(error: object_store::Error) -> io::Error {
    let text = error.to_string();
    let element = |name: &str| Some(text.split_once(name)?.1.split_once('<')?.0);
    let details: Vec<&str> = ["<Code>", "<Message>"].into_iter().filter_map(element).collect();
    let start = text.split('<').next().unwrap_or_default();
    io::Error::other(format!("{start}{}", details.join(": ")))
}

/// Uploads `part`, followed by the rest of the content.
async fn send_parts(
    writer: &mut WriteMultipart,
    mut part: Vec<u8>,
    rest: &mut dyn Read,
) -> io::Result<()> {
    while !part.is_empty() {
        writer.wait_for_capacity(PARTS_AT_ONCE).await.map_err(without_keys)?;
        writer.put(Bytes::from(std::mem::take(&mut part)));
        rest.take(PART_BYTES as u64).read_to_end(&mut part)?;
    }
    Ok(())
}

/// A blocking reader for an S3 object.
struct ObjectReader<'a> {
    runtime: &'a Runtime,
    stream: BoxStream<'static, object_store::Result<Bytes>>,
    part: Bytes,
}

impl Read for ObjectReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.part.is_empty() {
            let Some(part) = self.runtime.block_on(self.stream.next()) else { return Ok(0) };
            self.part = part.map_err(without_keys)?;
        }
        let len = buffer.len().min(self.part.len());
        buffer[..len].copy_from_slice(&self.part.split_to(len));
        Ok(len)
    }
}

/// The credentials of an AWS profile.
#[derive(PartialEq)]
struct Keys {
    id: String,
    secret: String,
    /// The session token; only temporary credentials have one.
    token: Option<String>,
}

/// Reads the credentials of the profile named by `AWS_PROFILE`, or of `default`.
fn keys_from_file() -> Option<Keys> {
    let path = env::var_os("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from);
    let path = path.or_else(|| Some(env::home_dir()?.join(".aws/credentials")))?;
    let profile = env::var("AWS_PROFILE").unwrap_or_else(|_| "default".to_owned());
    keys_of(&fs::read_to_string(path).ok()?, &profile)
}

fn keys_of(text: &str, profile: &str) -> Option<Keys> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let section = lines.skip_while(|line| {
        line.strip_prefix('[').and_then(|line| line.strip_suffix(']')).map(str::trim)
            != Some(profile)
    });
    let (mut id, mut secret, mut token) = (None, None, None);
    for line in section.skip(1).take_while(|line| !line.starts_with('[')) {
        let Some((name, value)) = line.split_once('=') else { continue };
        match name.trim().to_ascii_lowercase().as_str() {
            "aws_access_key_id" => id = Some(value.trim().to_owned()),
            "aws_secret_access_key" => secret = Some(value.trim().to_owned()),
            "aws_session_token" => token = Some(value.trim().to_owned()),
            _ => {}
        }
    }
    Some(Keys { id: id?, secret: secret?, token })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_from_the_named_profile() {
        let text = "[other]\naws_access_key_id=x\n\r\n[ default ]\r\n# a comment\r\naws_access_key_id = a\r\n\
                    aws_secret_access_key = b=c\r\n[last]\naws_secret_access_key = z\n";
        let keys = |token| Some(Keys { id: "a".into(), secret: "b=c".into(), token });
        assert!(keys_of(text, "default") == keys(None));
        assert!(keys_of(text, "other").is_none() && keys_of(text, "none").is_none());
        let text =
            "\u{feff}[p]\nAWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b=c\naws_session_token=t";
        assert!(keys_of(text, "p") == keys(Some("t".into())));
    }

    #[test]
    fn errors_do_not_leak_credentials() {
        let body = "400: <Error><Code>ExpiredToken</Code><Token-0>secret</Token-0><Message>Old.</Message></Error>";
        let error = without_keys(object_store::Error::Generic { store: "S3", source: body.into() });
        assert_eq!(error.to_string(), "Generic S3 error: 400: ExpiredToken: Old.");
    }

    #[test]
    fn unsupported_schemes_are_rejected() {
        let error =
            open("ftp://host/backup", None, MemberId(0)).err().map(|error| error.to_string());
        let expected = "ftp://host/backup: ftp:// is not supported; use a directory or s3://BUCKET";
        assert_eq!(error.as_deref(), Some(expected));
        assert!(open("/mnt/backup", None, MemberId(0)).is_ok());
    }
}
