//! HTTP calls of the workload, and the classification of their outcomes.

use reqwest::RequestBuilder;
use reqwest::header::{ETAG, HeaderMap};
use serde_json::Value;
use sim::history::Outcome;
use simulator::http::{HttpError, execute};

/// The result of an HTTP call.
pub(crate) enum CallResult {
    /// A response arrived. `text` is `None` if its body was truncated.
    Response { status: u16, headers: HeaderMap, text: Option<String> },
    /// The connection failed, so the request was never sent.
    NeverSent,
    /// The request may have been sent, but no response arrived.
    NoResponse,
}

pub(crate) async fn send(request: RequestBuilder) -> CallResult {
    match execute(request).await {
        Ok(response) => {
            let status = response.status().as_u16();
            let headers = response.headers().clone();
            CallResult::Response { status, headers, text: response.text().await.ok() }
        }
        Err(HttpError::Connect(_)) => CallResult::NeverSent,
        Err(HttpError::Lost(_)) => CallResult::NoResponse,
    }
}

impl CallResult {
    /// Returns the status and body of a complete response.
    pub(crate) fn complete(&self) -> Option<(u16, &str)> {
        match self {
            Self::Response { status, text: Some(text), .. } => Some((*status, text)),
            _ => None,
        }
    }

    /// Returns the JSON body of a 2xx response.
    pub(crate) fn success(&self) -> Option<Value> {
        let (status, text) = self.complete()?;
        (200..300).contains(&status).then(|| serde_json::from_str(text).ok()).flatten()
    }

    /// Returns the modification revision of the key that was read.
    pub(crate) fn etag(&self) -> Option<u64> {
        let Self::Response { headers, .. } = self else { return None };
        headers.get(ETAG)?.to_str().ok()?.trim_matches('"').parse().ok()
    }

    /// Returns the store revision at the time of the read.
    pub(crate) fn revision(&self) -> Option<u64> {
        let Self::Response { headers, .. } = self else { return None };
        headers.get("x-revision")?.to_str().ok()?.parse().ok()
    }

    /// Classifies an unsuccessful call as failed or indeterminate.
    pub(crate) fn failure<R>(&self) -> Outcome<R> {
        match self {
            // These statuses guarantee that the request had no effect.
            Self::NeverSent | Self::Response { status: 400 | 404 | 413 | 429 | 503 | 507, .. } => {
                Outcome::Failed
            }
            Self::Response { .. } | Self::NoResponse => Outcome::Unknown,
        }
    }
}
