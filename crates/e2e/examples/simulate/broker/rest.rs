//! Requests to the native API of one broker. The `client` crate would hide single attempts behind its retries.

use std::net::SocketAddr;

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use serde_json::Value;
use sim::{Check, ensure};
use simulator::http::HttpError;
use tokio::time::timeout;

use super::clients::{Clients, REQUEST_TIMEOUT};
use super::record::WriteOutcome;

pub(super) const HTTP_PORT: u16 = 7070;

pub(super) struct Rest {
    address: SocketAddr,
}

/// The result of one attempt.
pub(super) struct Response {
    pub(super) outcome: WriteOutcome,
    /// A body that is not JSON is a string, and so is the reason why no response arrived.
    pub(super) body: Value,
}

impl Response {
    /// Returns the body of a success, or else the reason for the failure.
    pub(super) fn success(self) -> Result<Value, String> {
        ensure!(self.outcome == WriteOutcome::Done, "{}", self.body);
        Ok(self.body)
    }
}

impl Rest {
    pub(super) fn new(clients: &Clients, node: usize) -> Self {
        Self { address: clients.machines[node].address(HTTP_PORT) }
    }

    /// Makes one attempt. An error is a status that no fault justifies.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, String)],
        body: String,
    ) -> Result<Response, String> {
        let url = format!("http://{}{path}", self.address);
        let mut request = Request::builder().method(&method).uri(&url);
        for (name, value) in headers {
            request = request.header(*name, value);
        }
        let request = request.body(Bytes::from(body)).unwrap();
        let failed = |outcome, reason: String| Ok(Response { outcome, body: reason.into() });
        let (status, body) = match timeout(REQUEST_TIMEOUT, exchange(request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(HttpError::Connect(error))) => {
                return failed(WriteOutcome::Rejected, error.to_string());
            }
            Ok(Err(HttpError::Lost(error))) => {
                return failed(WriteOutcome::Unknown, error.to_string());
            }
            Err(elapsed) => return failed(WriteOutcome::Unknown, elapsed.to_string()),
        };
        let outcome = match status.as_u16() {
            200..300 => WriteOutcome::Done,
            503 => WriteOutcome::Rejected,
            504 => WriteOutcome::Unknown,
            _ => return Err(format!("{method} {url} got {status}: {body}")),
        };
        if outcome != WriteOutcome::Done {
            tracing::debug!(url, %body, "request failed");
        }
        Ok(Response { outcome, body })
    }

    pub(super) async fn post(&self, path: &str, body: &Value) -> Result<Response, String> {
        self.send(Method::POST, path, &[], body.to_string()).await
    }

    /// Returns the body of a resource, or the reason why it cannot be read now.
    pub(super) async fn get(&self, path: &str) -> Result<Value, String> {
        self.send(Method::GET, path, &[], String::new()).await?.success()
    }
}

async fn exchange(request: Request<Bytes>) -> Result<(StatusCode, Value), HttpError> {
    let response = simulator::http::send(request).await?;
    let status = response.status();
    let bytes = response.into_body().collect().await.map_err(HttpError::Lost)?.to_bytes();
    let text = || String::from_utf8_lossy(&bytes).into();
    Ok((status, serde_json::from_slice(&bytes).unwrap_or_else(|_| text())))
}

/// Sends a request that is safe to repeat to the first broker, until it succeeds.
pub(super) async fn configure(clients: &Clients, method: Method, path: &str, body: Value) -> Check {
    let rest = Rest::new(clients, 0);
    let attempt = async || rest.send(method.clone(), path, &[], body.to_string()).await?.success();
    clients.until(&format!("{method} {path} succeeds"), attempt).await.map(drop)
}

/// Returns the items of an array in a successful response.
pub(super) fn items(array: &Value) -> &[Value] {
    array.as_array().unwrap_or_else(|| panic!("{array} is not an array"))
}
