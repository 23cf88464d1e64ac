//! A backup target in a bucket on S3 or an S3-compatible service.
//!
//! The standard environment variables configure it: `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`,
//! `AWS_REGION`, `AWS_ENDPOINT_URL` and so on. If they provide no credentials, these are read from
//! `~/.aws/credentials`. The region, endpoint and CA bundle can also come from `~/.aws/config`.

use std::{
    io::{self, Read},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};
use object_store::{
    ObjectStoreExt as _, RetryConfig, WriteMultipart,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum},
    list::{PaginatedListOptions, PaginatedListStore as _},
    path::Path as ObjectPath,
};
use tokio::runtime::Runtime;

use super::{
    aws_environment::AwsEnvironment,
    aws_profile::{self, FileCredentials},
    s3_transport::Connector,
};
use crate::storage::backup::BackupTarget;

/// The part size for multipart uploads. S3 allows 10,000 parts, which limits a file to 80 GB.
const PART_BYTES: usize = 8 << 20;
/// The number of parts uploaded concurrently.
const CONCURRENT_PARTS: usize = 3;
/// How long a request may go without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a failed request is retried. The backoff adds up to a few seconds, after which the
/// error is reported.
const RETRIES_MAX: usize = 4;

/// What the client has from the shared AWS files and the CA bundle.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FilesInUse {
    /// The files have not been read yet, so the client must not be used.
    None,
    Settings,
    SettingsAndCredentials,
}

/// An S3 bucket, or a prefix within one.
pub(super) struct Bucket {
    runtime: Runtime,
    name: String,
    aws: AwsEnvironment,
    store: AmazonS3,
    files: FilesInUse,
    prefix: String,
}

impl Bucket {
    /// Opens `BUCKET` or `BUCKET/PREFIX`. Checks only the variables.
    pub(super) fn open(location: &str, aws: &AwsEnvironment) -> io::Result<Bucket> {
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        if name.is_empty() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the bucket name is missing"));
        }
        check_printable("the bucket name", name)?;
        Ok(Bucket {
            files: FilesInUse::None,
            store: client(name, &aws.without_files(), FileCredentials::find(aws))?,
            // This comes after the errors, because a runtime cannot be dropped within another.
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build()?,
            name: name.to_owned(),
            aws: aws.clone(),
            prefix: prefix.trim_matches('/').to_owned(),
        })
    }

    /// Reads the files, and switches to the credentials file if it has appeared. Their faults and a
    /// lack of credentials fail each request rather than [`Bucket::open`], so that a member still starts.
    fn read_files(&mut self) -> io::Result<()> {
        if self.files == FilesInUse::SettingsAndCredentials {
            return Ok(());
        }
        if let Some(credentials) = FileCredentials::find(&self.aws) {
            self.store = client(&self.name, &self.aws, Some(credentials))?;
            self.files = FilesInUse::SettingsAndCredentials;
            return Ok(());
        }
        if self.files == FilesInUse::None {
            self.store = client(&self.name, &self.aws, None)?;
            self.files = FilesInUse::Settings;
        }
        aws_profile::check_fallback(&self.aws)
    }

    fn path(&self, name: &str) -> ObjectPath {
        ObjectPath::from(format!("{}/{name}", self.prefix))
    }
}

/// Fails if the AWS files have a fault that would fail every request.
pub(super) fn check_files(aws: &AwsEnvironment) -> io::Result<()> {
    client("bucket", aws, FileCredentials::find(aws)).map(drop)
}

/// Like [`AmazonS3Builder::from_env`], but without a checksum algorithm, which could not be unset.
fn builder_from_variables(aws: &AwsEnvironment) -> AmazonS3Builder {
    let settings = aws.names().into_iter().filter_map(|name| {
        let key: AmazonS3ConfigKey = name.to_ascii_lowercase().parse().ok()?;
        (key != AmazonS3ConfigKey::Checksum).then_some((key, aws.variable(&name)?))
    });
    settings.fold(AmazonS3Builder::new(), |builder, (key, value)| builder.with_config(key, value))
}

/// Rejects a value that cannot be part of a URL or header, on which the client would panic.
fn check_printable(name: &str, value: &str) -> io::Result<()> {
    if value.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"<>\\^`{|}".contains(&byte)) {
        return Ok(());
    }
    let text = format!("{name} contains a space, a line break or another invalid character");
    Err(io::Error::new(io::ErrorKind::InvalidInput, text))
}

fn client(
    bucket: &str,
    aws: &AwsEnvironment,
    credentials: Option<FileCredentials>,
) -> io::Result<AmazonS3> {
    aws_profile::check_encoding(aws)?;
    let connector = Connector {
        stall_timeout: STALL_TIMEOUT,
        has_total_timeout: aws.variable("AWS_TIMEOUT").is_some(),
        certificates: aws_profile::ca_certificates(aws)?,
    };
    // The timeout counts from the first attempt, and slow transfers must be retried too.
    let retry = RetryConfig {
        max_retries: RETRIES_MAX,
        retry_timeout: Duration::from_hours(1),
        ..RetryConfig::default()
    };
    let mut builder = builder_from_variables(aws)
        .with_bucket_name(bucket)
        .with_disable_bulk_delete(true) // not every service implements it
        .with_retry(retry)
        .with_http_connector(connector);
    if aws_profile::has_checksums(aws)? {
        builder = builder.with_checksum_algorithm(Checksum::SHA256); // Object Lock requires one
    }
    if builder.get_config_value(&AmazonS3ConfigKey::Region).is_none_or(|region| region.is_empty())
        && let Some(region) = aws_profile::setting(aws, "region")
    {
        builder = builder.with_region(region);
    }
    let region = builder.get_config_value(&AmazonS3ConfigKey::Region);
    check_printable("the region", &region.unwrap_or_default())?;
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN"] {
        if aws.variable(name).is_some_and(|value| value.contains(char::is_control)) {
            let text = format!("{name} contains a line break or another control character");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
    }
    if let Some(endpoint) = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]
        .into_iter()
        .find_map(|name| aws.variable(name))
        .or_else(|| aws_profile::setting(aws, "endpoint_url"))
    {
        // The client panics on an endpoint that it cannot parse.
        let is_valid = url::Url::parse(&endpoint).is_ok_and(|url| url.has_host())
            && endpoint.parse::<http::Uri>().is_ok();
        if !is_valid {
            let text = "invalid AWS_ENDPOINT_URL or endpoint_url: expected a URL such as \
                        https://s3.example.com";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        builder = builder.with_allow_http(endpoint.starts_with("http://")).with_endpoint(endpoint);
    }
    if let Some(credentials) = credentials {
        builder = builder.with_credentials(Arc::new(credentials));
    }
    builder.build().map_err(redact_s3_error)
}

impl BackupTarget for Bucket {
    fn list(&mut self, prefix: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        self.read_files()?;
        // Object keys contain the prefix in this percent-encoded form.
        let mut root = ObjectPath::from(self.prefix.as_str()).to_string();
        if !root.is_empty() {
            root.push('/');
        }
        let start = Some(format!("{root}{prefix}")).filter(|start| !start.is_empty());
        let offset = (!after.is_empty()).then(|| format!("{root}{after}"));
        let mut options = PaginatedListOptions { offset, ..PaginatedListOptions::default() };
        let mut names = Vec::new();
        loop {
            let page = self.store.list_paginated(start.as_deref(), options.clone());
            let page = self.runtime.block_on(page).map_err(redact_s3_error)?;
            let listed = page.result.objects.iter();
            let listed = listed.filter_map(|file| {
                Some((file.location.as_ref().strip_prefix(&root)?.to_owned(), file.size))
            });
            names.extend(listed.filter(|(name, _)| name.starts_with(prefix) && **name > *after));
            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if options.page_token.is_none() {
                return Ok(names);
            }
        }
    }

    fn put(&mut self, name: &str, content: &mut dyn Read) -> io::Result<()> {
        self.read_files()?;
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
        self.read_files()?;
        let path = self.path(name);
        let file = self.runtime.block_on(self.store.get(&path)).map_err(redact_s3_error)?;
        let stream = file.into_stream();
        Ok(Box::new(ObjectReader { runtime: &self.runtime, stream, part: Bytes::new() }))
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        self.read_files()?;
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
    io::Error::other(format!("{start}{}", details.join(": ")).trim_end().to_owned())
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
