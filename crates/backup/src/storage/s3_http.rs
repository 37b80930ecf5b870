//! Sends the requests of `object_store` with the workspace's reqwest and rustls.

use std::time::Duration;

use anyhow::Context as _;
use async_trait::async_trait;
use client::TlsConfig;
use http_body_util::BodyExt as _;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit of a request without a body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The time limit of a `GET`, whose size is unknown.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// The slowest upload that does not time out.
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
        let request = request.headers(head.headers).timeout(timeout);
        let response = request.body(reqwest::Body::wrap(body)).send().await.map_err(classify)?;
        let response = http::Response::<reqwest::Body>::from(response);
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(classify))))
    }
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
