//! The HTTP client of the OTLP/HTTP exporter.

use std::error::Error;
use std::sync::Mutex;

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode};
use opentelemetry_http::{HttpClient, HttpError, ResponseBodyTooLarge};
use reqwest::redirect::{Action, Attempt, Policy};

use super::BoxError;
use super::tls::TlsSettings;
use crate::metrics::lock;
use crate::settings::{Endpoint, OtlpConfig};

/// A larger response from the collector fails the export.
const MAX_RESPONSE_BYTES: usize = 4 * 1024 * 1024;
const MAX_REDIRECTS: usize = 5;

/// Sends the exporter's requests to the configured URL with the configured headers.
#[derive(Debug)]
pub(super) struct OtlpHttpClient {
    client: reqwest::Client,
    endpoint: Endpoint,
    headers: HeaderMap,
    /// The cause of the last attempt's failure, which the exporter reduces to "network error".
    error: Mutex<Option<String>>,
}

impl OtlpHttpClient {
    pub(super) fn new(config: &OtlpConfig, tls: Option<TlsSettings>) -> Result<Self, BoxError> {
        let mut builder = reqwest::Client::builder().no_proxy().redirect(Policy::custom(redirect));
        if let Some(tls) = tls {
            builder = builder.use_preconfigured_tls(tls.into_http()?);
        }
        Ok(Self {
            client: builder.build()?,
            endpoint: config.endpoint.clone(),
            headers: config.headers.clone(),
            error: Mutex::default(),
        })
    }

    pub(super) fn take_error(&self) -> Option<String> {
        lock(&self.error).take()
    }

    async fn post(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let (parts, body) = request.into_parts();
        // reqwest turns credentials in the URL into an `authorization` header.
        let request = self.client.post(self.endpoint.url().clone());
        let request = request.headers(parts.headers).headers(self.headers.clone()).body(body);
        let mut received = request.send().await.map_err(reqwest::Error::without_url)?;
        let mut body = Vec::new();
        while let Some(chunk) = received.chunk().await.map_err(reqwest::Error::without_url)? {
            if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
                return Err(ResponseBodyTooLarge::new().into());
            }
            body.extend_from_slice(&chunk);
        }
        let mut response = Response::new(Bytes::from(body));
        *response.status_mut() = received.status();
        *response.headers_mut() = std::mem::take(received.headers_mut());
        Ok(response)
    }
}

#[async_trait::async_trait]
impl HttpClient for OtlpHttpClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let result = self.post(request).await;
        let error = result.as_ref().err().map(|error| with_causes(&**error));
        *lock(&self.error) = error;
        result
    }
}

/// Follows only redirects that keep the body, and only within the collector's origin, because the
/// headers may hold an API key.
fn redirect(attempt: Attempt<'_>) -> Action {
    let keeps_body =
        matches!(attempt.status(), StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
    let same_origin = attempt.previous().iter().all(|url| url.origin() == attempt.url().origin());
    if keeps_body && same_origin && attempt.previous().len() <= MAX_REDIRECTS {
        attempt.follow()
    } else {
        attempt.stop()
    }
}

fn with_causes(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
