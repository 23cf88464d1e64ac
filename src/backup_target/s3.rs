//! A backup target in a bucket on S3 or an S3-compatible service.
//!
//! The standard environment variables configure it: `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`,
//! `AWS_REGION`, `AWS_ENDPOINT_URL` and so on. If they provide no credentials, these are read from
//! `~/.aws/credentials`.

use std::{
    env,
    io::{self, Read},
};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use object_store::{
    ObjectStore, ObjectStoreExt as _, WriteMultipart, aws::AmazonS3Builder,
    path::Path as ObjectPath,
};
use tokio::runtime::Runtime;

use super::credentials::{AwsCredentials, credentials_from_file};
use crate::storage::backup::BackupTarget;

/// The part size for multipart uploads. S3 allows 10,000 parts, which limits a file to 80 GB.
const PART_BYTES: usize = 8 << 20;
/// The number of parts uploaded concurrently.
const CONCURRENT_PARTS: usize = 3;

/// An S3 bucket, or a prefix within one.
pub(super) struct Bucket {
    runtime: Runtime,
    store: Box<dyn ObjectStore>,
    prefix: String,
}

impl Bucket {
    /// Opens `BUCKET` or `BUCKET/PREFIX`.
    pub(super) fn open(location: &str) -> io::Result<Bucket> {
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
        if let Some(endpoint) = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]
            .into_iter()
            .find_map(|name| env::var(name).ok())
        {
            builder =
                builder.with_allow_http(endpoint.starts_with("http://")).with_endpoint(endpoint);
        }
        if env::var_os("AWS_ACCESS_KEY_ID").is_none()
            && let Some(AwsCredentials { id, secret, token }) = credentials_from_file()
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
        let files: Vec<_> = self.runtime.block_on(files.try_collect()).map_err(redact_s3_error)?;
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
                self.store.put(&path, first.into()).await.map_err(redact_s3_error)?;
                return Ok(());
            }
            let upload = self.store.put_multipart(&path).await.map_err(redact_s3_error)?;
            let mut writer = WriteMultipart::new_with_chunk_size(upload, PART_BYTES);
            if let Err(error) = send_parts(&mut writer, first, content).await {
                _ = writer.abort().await; // otherwise the parts remain and are billed
                return Err(error);
            }
            writer.finish().await.map_err(redact_s3_error)?;
            Ok(())
        })
    }

    fn get(&mut self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        let path = self.path(name);
        let file = self.runtime.block_on(self.store.get(&path)).map_err(redact_s3_error)?;
        let stream = file.into_stream();
        Ok(Box::new(ObjectReader { runtime: &self.runtime, stream, part: Bytes::new() }))
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        let path = self.path(name);
        match self.runtime.block_on(self.store.delete(&path)) {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            result => result.map_err(redact_s3_error),
        }
    }
}

/// Converts an S3 error, keeping only the code and message of its XML body. S3 echoes the access
/// key ID and the session token in the other elements.
fn redact_s3_error(error: object_store::Error) -> io::Error {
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
        writer.wait_for_capacity(CONCURRENT_PARTS).await.map_err(redact_s3_error)?;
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
            self.part = part.map_err(redact_s3_error)?;
        }
        let len = buffer.len().min(self.part.len());
        buffer[..len].copy_from_slice(&self.part.split_to(len));
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_do_not_leak_credentials() {
        let body = "400: <Error><Code>ExpiredToken</Code><Token-0>secret</Token-0><Message>Old.</Message></Error>";
        let error =
            redact_s3_error(object_store::Error::Generic { store: "S3", source: body.into() });
        assert_eq!(error.to_string(), "Generic S3 error: 400: ExpiredToken: Old.");
    }
}
