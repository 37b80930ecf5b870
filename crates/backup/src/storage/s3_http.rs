//! Sends the requests of `object_store` with the workspace's reqwest and rustls.

use std::time::Duration;

use anyhow::Context as _;
use async_trait::async_trait;
use client::TlsConfig;
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};

use super::s3_upload::Upload;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for which a response may take to start, after the last progress of its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for a `GET`, and the time for which a response body may stall.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// The rate at which an upload is assumed to leave the socket buffers, which hide its progress.
const MIN_UPLOAD_BYTES_PER_SECOND: u64 = 128 << 10;

#[derive(Clone, Debug)]
pub(super) struct Connector(reqwest::Client);

impl Connector {
    pub(super) async fn new(trust: &TlsConfig) -> anyhow::Result<Self> {
        let tls = trust.config().await.as_ref().clone();
        let builder = reqwest::Client::builder()
            .use_preconfigured_tls(tls)
            .http1_only()
            .connect_timeout(CONNECT_TIMEOUT)
            .user_agent(concat!("quartet-backup/", env!("CARGO_PKG_VERSION")))
            // The signature and the length of an object refer to its stored bytes.
            .no_gzip();
        Ok(Self(builder.build().context("cannot create the HTTP client for S3")?))
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Connector {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let upload_seconds = body.content_length() as u64 / MIN_UPLOAD_BYTES_PER_SECOND;
        let timeout = match head.method {
            http::Method::GET => DOWNLOAD_TIMEOUT,
            _ => REQUEST_TIMEOUT + Duration::from_secs(upload_seconds),
        };
        let request = self.0.request(head.method, head.uri.to_string());
        let upload = Upload::new(body);
        let stalled = upload.stalled(timeout);
        let request = request.headers(head.headers).body(reqwest::Body::wrap(upload));
        let response = tokio::select! {
            response = request.send() => response.map_err(classify)?,
            () = stalled => return Err(timed_out()),
        };
        Ok(http::Response::<reqwest::Body>::from(response).map(with_idle_timeout))
    }
}

fn with_idle_timeout(body: reqwest::Body) -> HttpResponseBody {
    let frames = stream::try_unfold(body, |mut body| async move {
        let next = tokio::time::timeout(DOWNLOAD_TIMEOUT, body.frame()).await;
        let frame = next.map_err(|_elapsed| timed_out())?.transpose().map_err(classify)?;
        Ok(frame.map(|frame| (frame, body)))
    });
    HttpResponseBody::new(StreamBody::new(frames))
}

fn timed_out() -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Request, "the request timed out without progress".into())
}

/// Chooses the kind by which `object_store` decides on a retry.
fn classify(error: reqwest::Error) -> HttpError {
    let kind = if error.is_builder() {
        HttpErrorKind::InvalidRequest
    } else if error.is_connect() {
        HttpErrorKind::Connect
    } else {
        // This kind is always retried. That is safe even for a conditional write that has taken effect,
        // because its caller reads the file after `AlreadyExists`.
        HttpErrorKind::Request
    };
    let causes = format!("{:#}", anyhow::Error::from(error.without_url()));
    HttpError::new_boxed(kind, causes.into())
}
