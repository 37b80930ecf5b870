//! An archive in an S3 bucket.
//!
//! Every file is one `PutObject`, which S3 applies completely or not at all. The archiver starts no
//! multipart upload, so an interrupted write leaves nothing behind. [`Storage::create`] sends
//! `If-None-Match: *`. `object_store` follows the continuation tokens of listings, and retries after
//! 5xx, 429, 408 and the 409 of concurrent conditional writes.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use bytes::Bytes;
use client::TlsConfig;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{
    BackoffConfig, Error, ObjectStore as _, ObjectStoreExt as _, PutMode, RetryConfig,
};

use super::s3_http::Connector;
use super::s3_signing::Sha256Signing;
use super::{Creation, FileEntry, Misconfigured, Storage};

/// The time for which one request is retried. It is short, because the archiver must return to the
/// service before its pin on the log expires.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);

pub(super) struct S3 {
    client: AmazonS3,
    bucket: String,
    prefix: Path,
}

impl S3 {
    /// Takes the credentials, the region and the endpoint from the `AWS_*` variables.
    pub(super) async fn open(
        bucket: &str,
        prefix: &str,
        ca_file: Option<&std::path::Path>,
    ) -> Result<Self> {
        let bundle = std::env::var_os("AWS_CA_BUNDLE").map(PathBuf::from);
        let trust = bundle.as_deref().or(ca_file).map(TlsConfig::with_file).transpose();
        let trust = trust.context("cannot load the CA certificates for S3")?.unwrap_or_default();
        let setting = if bundle.is_some() { "AWS_CA_BUNDLE" } else { "--ca-file" };
        crate::credentials::FILES.watch_tls(setting, &trust);
        let backoff = BackoffConfig { max_backoff: MAX_RETRY_DELAY, ..BackoffConfig::default() };
        let client = AmazonS3Builder::from_env()
            .with_bucket_name(bucket)
            .with_retry(RetryConfig { backoff, max_retries: 10, retry_timeout: RETRY_TIMEOUT })
            .with_http_connector(Connector::new(&trust).await?)
            .with_crypto_provider(Arc::new(Sha256Signing))
            .build()
            .context("the AWS_* variables are invalid")?;
        let prefix = Path::parse(prefix).context("the prefix of the archive is invalid")?;
        Ok(Self { client, bucket: bucket.to_owned(), prefix })
    }

    fn key(&self, path: &str) -> Path {
        self.prefix.parts().chain(path.split('/').map(Into::into)).collect()
    }

    /// Describes a failed request. The text of `error` already includes its causes.
    fn failure(&self, verb: &str, path: &str, error: &Error) -> anyhow::Error {
        let text = format!("cannot {verb} {self}/{path}: {error}");
        let remedy = match error {
            Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
                "check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and the bucket's policy"
            }
            Error::NotFound { .. } => "check that the bucket exists",
            _ => return anyhow::Error::msg(text),
        };
        Misconfigured(format!("{text}; {remedy}")).into()
    }
}

#[async_trait]
impl Storage for S3 {
    async fn create(&self, path: &str, content: Bytes) -> Result<Creation> {
        match self.client.put_opts(&self.key(path), content.into(), PutMode::Create.into()).await {
            Ok(_) => Ok(Creation::Created),
            Err(Error::AlreadyExists { .. }) => Ok(Creation::AlreadyExists),
            Err(error) => Err(self.failure("write", path, &error)),
        }
    }

    async fn replace(&self, path: &str, content: Bytes) -> Result<()> {
        let outcome = self.client.put(&self.key(path), content.into()).await;
        outcome.map(drop).map_err(|error| self.failure("write", path, &error))
    }

    async fn read(&self, path: &str) -> Result<Option<Bytes>> {
        let download = async { self.client.get(&self.key(path)).await?.bytes().await };
        match download.await {
            Ok(content) => Ok(Some(content)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failure("read", path, &error)),
        }
    }

    async fn files(&self, folder: &str) -> Result<Vec<FileEntry>> {
        let key = self.key(folder);
        let depth = key.parts().count() + 1;
        let mut objects = self.client.list(Some(&key));
        let mut files = Vec::new();
        while let Some(object) = objects.next().await {
            let object = object.map_err(|error| self.failure("list", folder, &error))?;
            if let Some(name) = object.location.filename()
                && object.location.parts().count() == depth
            {
                files.push(FileEntry { name: name.to_owned(), bytes: object.size });
            }
        }
        Ok(files)
    }

    async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        let listing = self.client.list_with_delimiter(Some(&self.key(folder))).await;
        let listing = listing.map_err(|error| self.failure("list", folder, &error))?;
        let names = listing.common_prefixes.iter().filter_map(Path::filename);
        Ok(names.map(str::to_owned).collect())
    }

    async fn delete(&self, folder: &str, names: Vec<String>) -> Result<()> {
        let folder_key = self.key(folder);
        let keys = names.into_iter().map(move |name| Ok(folder_key.clone().join(name)));
        let deletions = self.client.delete_stream(stream::iter(keys).boxed());
        let outcome = deletions.try_for_each(|_key| async { Ok(()) }).await;
        outcome.map_err(|error| self.failure("delete from", folder, &error))
    }
}

impl fmt::Display for S3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}", self.bucket)?;
        self.prefix.parts().try_for_each(|part| write!(f, "/{}", part.as_ref()))
    }
}
