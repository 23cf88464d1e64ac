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
    ClientConfigKey, ObjectStore as _, ObjectStoreExt as _, WriteMultipart,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum},
    path::Path as ObjectPath,
};
use tokio::runtime::Runtime;

use super::credentials::{AwsCredentials, credentials_from_file};
use crate::storage::backup::BackupTarget;

/// The part size for multipart uploads. S3 allows 10,000 parts, which limits a file to 80 GB.
const PART_BYTES: usize = 8 << 20;
/// The number of parts uploaded concurrently.
const CONCURRENT_PARTS: usize = 3;
/// The largest upload that counts as a small request.
const SMALL_BYTES: usize = 256 << 10;
/// How long a download or a small request may go without receiving data.
const STALL_TIMEOUT: &str = "30s";
/// How long one large upload request may take. The HTTP client does not report upload progress, so
/// this allows a part to be sent at 10 kB/s.
const UPLOAD_TIMEOUT: &str = "15m";
/// Replaces the client's limit on the total duration of a request.
const UNLIMITED: &str = "30d";

/// An S3 bucket, or a prefix within one.
pub(super) struct Bucket {
    runtime: Runtime,
    name: String,
    /// The credentials that the clients use, if they came from the credentials file.
    credentials: Option<AwsCredentials>,
    /// The client for downloads and small requests.
    store: AmazonS3,
    /// The client for large uploads.
    uploads: AmazonS3,
    prefix: String,
}

impl Bucket {
    /// Opens `BUCKET` or `BUCKET/PREFIX`.
    pub(super) fn open(location: &str) -> io::Result<Bucket> {
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        let credentials = file_credentials();
        Ok(Bucket {
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build()?,
            store: client(name, credentials.as_ref(), STALL_TIMEOUT)?,
            uploads: client(name, credentials.as_ref(), UPLOAD_TIMEOUT)?,
            name: name.to_owned(),
            credentials,
            prefix: prefix.trim_matches('/').to_owned(),
        })
    }

    /// Switches to new credentials if the credentials file has changed.
    fn reload_credentials(&mut self) -> io::Result<()> {
        let credentials = file_credentials();
        if credentials.is_some() && credentials != self.credentials {
            self.store = client(&self.name, credentials.as_ref(), STALL_TIMEOUT)?;
            self.uploads = client(&self.name, credentials.as_ref(), UPLOAD_TIMEOUT)?;
            self.credentials = credentials;
        }
        Ok(())
    }

    fn path(&self, name: &str) -> ObjectPath {
        ObjectPath::from(format!("{}/{name}", self.prefix))
    }
}

/// Reads the credentials file, unless the environment provides credentials.
fn file_credentials() -> Option<AwsCredentials> {
    env::var_os("AWS_ACCESS_KEY_ID").is_none().then(credentials_from_file).flatten()
}

/// Creates a client whose requests fail after `read_timeout` without any response data.
fn client(
    bucket: &str,
    credentials: Option<&AwsCredentials>,
    read_timeout: &str,
) -> io::Result<AmazonS3> {
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_checksum_algorithm(Checksum::SHA256) // Object Lock requires a checksum
        .with_disable_bulk_delete(true) // not every service implements it
        .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::ReadTimeout), read_timeout);
    if env::var_os("AWS_TIMEOUT").is_none() {
        builder =
            builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), UNLIMITED);
    }
    if let Some(endpoint) = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]
        .into_iter()
        .find_map(|name| env::var(name).ok())
    {
        builder = builder.with_allow_http(endpoint.starts_with("http://")).with_endpoint(endpoint);
    }
    if let Some(AwsCredentials { id, secret, token }) = credentials {
        builder = builder.with_access_key_id(id).with_secret_access_key(secret);
        if let Some(token) = token {
            builder = builder.with_token(token);
        }
    }
    Ok(builder.build()?)
}

impl BackupTarget for Bucket {
    fn list(&mut self) -> io::Result<Vec<String>> {
        self.reload_credentials()?;
        // Object keys contain the prefix in this percent-encoded form.
        let prefix = ObjectPath::from(self.prefix.as_str());
        let files = self.store.list(Some(&prefix).filter(|_| !self.prefix.is_empty()));
        let files: Vec<_> = self.runtime.block_on(files.try_collect()).map_err(redact_s3_error)?;
        let prefix = prefix.to_string();
        let names = files.into_iter().filter_map(|file| {
            let path = file.location.to_string();
            let name = path.strip_prefix(&prefix)?.trim_start_matches('/');
            Some(name.to_owned())
        });
        Ok(names.collect())
    }

    fn put(&mut self, name: &str, content: &mut dyn Read) -> io::Result<()> {
        self.reload_credentials()?;
        let path = self.path(name);
        let mut first = Vec::new();
        content.take(PART_BYTES as u64).read_to_end(&mut first)?;
        self.runtime.block_on(async {
            if first.len() < PART_BYTES {
                let client = if first.len() <= SMALL_BYTES { &self.store } else { &self.uploads };
                client.put(&path, first.into()).await.map_err(redact_s3_error)?;
                return Ok(());
            }
            let upload = self.uploads.put_multipart(&path).await.map_err(redact_s3_error)?;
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
        self.reload_credentials()?;
        let path = self.path(name);
        let file = self.runtime.block_on(self.store.get(&path)).map_err(redact_s3_error)?;
        let stream = file.into_stream();
        Ok(Box::new(ObjectReader { runtime: &self.runtime, stream, part: Bytes::new() }))
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        self.reload_credentials()?;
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
    let mut text = error.to_string();
    for cause in std::iter::successors(std::error::Error::source(&error), |cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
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
