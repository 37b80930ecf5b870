//! An archive in an S3 bucket.
//!
//! Every file is one `PutObject`, which S3 applies completely or not at all. The archiver starts no
//! multipart upload, so an interrupted write leaves nothing behind. [`Storage::create`] sends
//! `If-None-Match: *`. `object_store` follows the continuation tokens of listings, and retries after
//! 5xx, 429, 408 and the 409 of concurrent conditional writes.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use bytes::Bytes;
use client::TlsConfig;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::path::Path;
use object_store::{
    BackoffConfig, Error, GetOptions, ObjectStore as _, ObjectStoreExt as _, PutMode, RetryConfig,
    RetryError,
};

use super::s3_http::Connector;
use super::s3_signing::Sha256Signing;
use super::{Creation, FileEntry, Misconfigured, Outage, Storage, Unavailable};

/// The time for which one request is retried. It is short, because the archiver must return to the
/// service before its pin on the log expires. A restore adds [`Retrying`](super::Retrying).
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_RETRIES: usize = 10;
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The error codes and the status with which servers report that a bucket is full.
const FULL_SIGNS: [&str; 3] = ["QuotaExceeded", "StorageFull", "507 Insufficient Storage"];
const WITHOUT_KEYS: &str = "AWS_ACCESS_KEY_ID is not set, so the role of the pod or machine is used; \
                            AWS_PROFILE and ~/.aws are not read, but `aws configure \
                            export-credentials --format env` prints the variables of a profile";

pub(super) struct S3 {
    client: AmazonS3,
    bucket: String,
    prefix: Path,
    has_keys: bool,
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
        Self::build(AmazonS3Builder::from_env(), bucket, prefix, &trust, MAX_RETRIES).await
    }

    async fn build(
        mut builder: AmazonS3Builder,
        bucket: &str,
        prefix: &str,
        trust: &TlsConfig,
        max_retries: usize,
    ) -> Result<Self> {
        // Object Lock requires a checksum. This one costs nothing, because the signature needs it too.
        if builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_none() {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        let has_keys = builder.get_config_value(&AmazonS3ConfigKey::AccessKeyId).is_some();
        let backoff = BackoffConfig { max_backoff: MAX_RETRY_DELAY, ..BackoffConfig::default() };
        let client = builder
            .with_bucket_name(bucket)
            .with_retry(RetryConfig { backoff, max_retries, retry_timeout: RETRY_TIMEOUT })
            .with_http_connector(Connector::new(trust).await?)
            .with_crypto_provider(Arc::new(Sha256Signing))
            .build()
            .context("the AWS_* variables are invalid")?;
        let prefix = Path::parse(prefix).context("the prefix of the archive is invalid")?;
        Ok(Self { client, bucket: bucket.to_owned(), prefix, has_keys })
    }

    fn key(&self, path: &str) -> Path {
        self.prefix.parts().chain(path.split('/').map(Into::into)).collect()
    }

    /// Describes a failed request. The text of `error` already includes its causes.
    fn failure(&self, verb: &str, path: &str, error: &Error) -> anyhow::Error {
        let mut text = format!("cannot {verb} {self}/{path}: {error}");
        if FULL_SIGNS.iter().any(|sign| text.contains(sign)) {
            return io::Error::new(ErrorKind::StorageFull, text).into();
        }
        if !self.has_keys {
            text = format!("{text}; {WITHOUT_KEYS}");
        }
        let remedy = match error {
            Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
                "check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and the bucket's policy"
            }
            Error::NotFound { .. } => "check that the bucket exists",
            _ => {
                return match outage(error) {
                    Some(outage) => Unavailable { outage, text }.into(),
                    None => anyhow::Error::msg(text),
                };
            }
        };
        Misconfigured(format!("{text}; {remedy}")).into()
    }

    /// Reads an object, and resumes a broken response for as long as each one makes progress.
    /// `object_store` does that only within [`RETRY_TIMEOUT`] of the first request.
    async fn download(&self, key: &Path) -> Result<Bytes, Error> {
        let mut response = self.client.get(key).await?;
        let etag = response.meta.e_tag.clone();
        let size = response.meta.size;
        let mut content = Vec::new();
        loop {
            let start = content.len();
            let mut body = response.into_stream();
            let error = loop {
                match body.next().await {
                    Some(Ok(bytes)) => content.extend_from_slice(&bytes),
                    Some(Err(error)) => break error,
                    None => return Ok(content.into()),
                }
            };
            if content.len() == start || etag.is_none() {
                return Err(error);
            }
            let rest = Some(content.len() as u64..size);
            let options = GetOptions::new().with_if_match(etag.clone()).with_range(rest);
            // If the object was replaced, or the server has no ranges, the caller can start again.
            let Ok(resumed) = self.client.get_opts(key, options).await else { return Err(error) };
            response = resumed;
        }
    }

    fn deletion_failure(&self, folder: &str, error: &Error) -> anyhow::Error {
        // The cause omits the keys of the request, of which there can be 1,000.
        let cause = match error {
            Error::PermissionDenied { source, .. } => source,
            // `object_store` has no public type for the rejection of one key.
            Error::Generic { source, .. } if source.to_string().contains("failed for key") => {
                source
            }
            _ => return self.failure("delete from", folder, error),
        };
        let text = format!(
            "cannot delete from {self}/{folder}: {cause}; allow s3:DeleteObject, or make --keep longer \
             than the bucket's lock"
        );
        io::Error::new(ErrorKind::PermissionDenied, text).into()
    }
}

/// Classifies a failed request. Returns `None` if a retry would fail in the same way.
fn outage(error: &Error) -> Option<Outage> {
    let Error::Generic { source, .. } = error else { return None };
    let first: &(dyn std::error::Error + 'static) = source.as_ref();
    let causes = || std::iter::successors(Some(first), |cause| cause.source());
    if let Some(transport) = causes().find_map(|cause| cause.downcast_ref::<HttpError>()) {
        let is_invalid = transport.kind() == HttpErrorKind::InvalidRequest;
        return (!is_invalid).then_some(Outage::Unreachable);
    }
    let Some(rejection) = causes().find_map(|cause| cause.downcast_ref::<RetryError>()) else {
        // The response was malformed, such as a truncated listing.
        return Some(Outage::Unreachable);
    };
    let is_temporary = match rejection.status()?.as_u16() {
        400 => rejection.body().is_some_and(|body| body.contains("<Code>RequestTimeout</Code>")),
        501 => false,
        status => matches!(status, 408 | 429 | 500..),
    };
    is_temporary.then_some(Outage::Overloaded)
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
        match self.download(&self.key(path)).await {
            Ok(content) => Ok(Some(content)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failure("read", path, &error)),
        }
    }

    async fn files_after(&self, folder: &str, after: &str) -> Result<Vec<FileEntry>> {
        let key = self.key(folder);
        let depth = key.parts().count() + 1;
        let mut objects = if after.is_empty() {
            self.client.list(Some(&key))
        } else {
            self.client.list_with_offset(Some(&key), &self.key(&format!("{folder}/{after}")))
        };
        let mut files = Vec::new();
        while let Some(object) = objects.next().await {
            let object = object.map_err(|error| self.failure("list", folder, &error))?;
            if let Some(name) = object.location.filename()
                && object.location.parts().count() == depth
                && name > after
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
        outcome.map_err(|error| self.deletion_failure(folder, &error))
    }
}

impl fmt::Display for S3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}", self.bucket)?;
        self.prefix.parts().try_for_each(|part| write!(f, "/{}", part.as_ref()))
    }
}

#[cfg(test)]
mod tests {
    use http::request::Parts;
    use http_body_util::BodyExt as _;
    use hyper::body::Incoming;
    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use mutex::Mutex;
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;
    use crate::storage::{is_full, is_protected};

    /// Returns a bucket on loopback. Its keys keep the client away from any metadata service.
    async fn bucket() -> (S3, TcpListener) {
        bucket_with(MAX_RETRIES).await
    }

    /// Returns a bucket whose client acts as it does after its retries are exhausted.
    async fn bucket_without_retries() -> (S3, TcpListener) {
        bucket_with(0).await
    }

    async fn bucket_with(max_retries: usize) -> (S3, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let builder = AmazonS3Builder::new()
            .with_endpoint(format!("http://{}", listener.local_addr().unwrap()))
            .with_access_key_id("key")
            .with_secret_access_key("secret");
        (S3::build(builder, "b", "p", &TlsConfig::default(), max_retries).await.unwrap(), listener)
    }

    /// Serves one request, and returns its head.
    async fn respond(listener: &TcpListener, status: u16, body: &'static str) -> Parts {
        let received = &Mutex::new(None);
        let service = service_fn(move |request: http::Request<Incoming>| async move {
            let (head, content) = request.into_parts();
            content.collect().await.unwrap();
            *received.lock() = Some(head);
            http::Response::builder().status(status).header("etag", "\"1\"").body(body.to_owned())
        });
        let stream = TokioIo::new(listener.accept().await.unwrap().0);
        // The client may close the connection first.
        let _outcome =
            http1::Builder::new().keep_alive(false).serve_connection(stream, service).await;
        received.lock().take().unwrap()
    }

    #[tokio::test]
    async fn every_upload_has_checksum() {
        const SHA256_OF_ABC: &str = "ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=";
        let (s3, server) = bucket().await;
        let (created, head) = tokio::join!(s3.create("a", "abc".into()), respond(&server, 200, ""));
        assert_eq!(created.unwrap(), Creation::Created);
        assert_eq!(head.headers["x-amz-checksum-sha256"], SHA256_OF_ABC);
        let (_, head) = tokio::join!(s3.replace("a", "abc".into()), respond(&server, 200, ""));
        assert_eq!(head.headers["x-amz-checksum-sha256"], SHA256_OF_ABC);
    }

    #[tokio::test]
    async fn server_skips_start_of_listing() {
        let (s3, server) = bucket().await;
        let response = respond(&server, 200, "<ListBucketResult></ListBucketResult>");
        let (_, head) = tokio::join!(s3.files_after("a", "7"), response);
        assert!(head.uri.query().unwrap().contains("start-after=p%2Fa%2F7"), "{}", head.uri);
    }

    #[tokio::test]
    async fn exhausted_quota_and_rejected_deletions_are_recognized() {
        const LOCKED: &str = "<DeleteResult><Error><Key>p/a/b</Key><Code>AccessDenied</Code>\
                              <Message>locked</Message></Error></DeleteResult>";
        let (s3, server) = bucket().await;
        let response = respond(&server, 403, "<Error><Code>QuotaExceeded</Code></Error>");
        let (created, _) = tokio::join!(s3.create("a", "abc".into()), response);
        assert!(is_full(&created.unwrap_err()));
        for (status, body) in [(403, ""), (200, LOCKED)] {
            let response = respond(&server, status, body);
            let (deleted, _) = tokio::join!(s3.delete("a", vec!["b".into()]), response);
            assert!(is_protected(&deleted.unwrap_err()), "{status}");
        }
    }

    #[tokio::test]
    async fn only_temporary_failures_are_outages() {
        const TIMEOUT: &str = "<Error><Code>RequestTimeout</Code></Error>";
        let (s3, server) = bucket_without_retries().await;
        let overloaded = Some(Outage::Overloaded);
        for (status, body, expected) in [
            (503, "<Error><Code>SlowDown</Code></Error>", overloaded),
            (429, "", overloaded),
            (400, TIMEOUT, overloaded),
            (200, "<ListBucketResult><Conte", Some(Outage::Unreachable)),
            (400, "<Error><Code>ExpiredToken</Code></Error>", None),
            (301, "", None),
            (403, "", None),
            (404, "<Error><Code>NoSuchBucket</Code></Error>", None),
        ] {
            let (listed, _) = tokio::join!(s3.files("a"), respond(&server, status, body));
            assert_eq!(Outage::of(&listed.unwrap_err()), expected, "{status} {body}");
        }
        let hang_up = async { drop(server.accept().await.unwrap()) };
        let (read, ()) = tokio::join!(s3.read("a"), hang_up);
        assert_eq!(Outage::of(&read.unwrap_err()), Some(Outage::Unreachable));
    }

    #[tokio::test]
    async fn broken_download_continues_at_its_offset() {
        let (s3, server) = bucket_without_retries().await;
        let serve = async {
            for (range, head, body) in [
                ("", "200 OK\r\ncontent-length: 6", "ab"),
                ("bytes=2-5", "206 OK\r\ncontent-length: 4\r\ncontent-range: bytes 2-5/6", "cd"),
                ("bytes=4-5", "206 OK\r\ncontent-length: 2\r\ncontent-range: bytes 4-5/6", "ef"),
            ] {
                let mut stream = BufReader::new(server.accept().await.unwrap().0);
                let mut request = String::new();
                while !request.ends_with("\r\n\r\n") {
                    assert_ne!(stream.read_line(&mut request).await.unwrap(), 0);
                }
                assert!(request.contains(range), "{request}");
                let response = format!("HTTP/1.1 {head}\r\netag: \"1\"\r\n\r\n{body}");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        };
        let download = async { assert_eq!(s3.read("a").await.unwrap().unwrap(), "abcdef") };
        tokio::join!(download, serve);
    }

    #[tokio::test]
    async fn failure_without_keys_says_that_profiles_are_not_read() {
        let s3 = S3 { has_keys: false, ..bucket().await.0 };
        let error = Error::Generic { store: "S3", source: "no credentials".into() };
        assert!(s3.failure("read", "a", &error).to_string().contains("AWS_PROFILE"));
    }
}
