//! Successful HTTP responses, either buffered or streaming.

use std::time::Duration;

use api::headers;
use api::problem::Code;
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use reqwest::Response;
use serde::de::DeserializeOwned;

use super::Lines;
use crate::{Error, Outcome};

/// A response with its whole body.
#[derive(Clone, Debug)]
pub struct Reply {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Reply {
    /// Returns the value of a header, if it is present and is valid text.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the trace ID of the request.
    #[must_use]
    pub fn trace_id(&self) -> Option<&str> {
        self.header(headers::TRACE_ID)
    }

    /// Parses the body as JSON.
    ///
    /// # Errors
    ///
    /// Fails if the body is not a `T`. The request itself has succeeded.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        erased::from_json(&self.body).map_err(|error| {
            let mut invalid = Error::invalid_response("the response body is not the expected JSON")
                .because(error);
            invalid.status = Some(self.status);
            invalid.trace_id = self.trace_id().map(Into::into);
            invalid
        })
    }
}

/// A response whose body is read as a stream.
#[derive(Debug)]
pub struct Streaming {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub(super) body: Box<Response>,
    pub(super) idle: Duration,
}

impl Streaming {
    /// Sets the time without data after which the stream fails.
    #[must_use]
    pub fn idle_timeout(self, idle: Duration) -> Self {
        Self { idle, ..self }
    }

    /// Returns the trace ID of the request.
    #[must_use]
    pub fn trace_id(&self) -> Option<&str> {
        self.headers.get(headers::TRACE_ID)?.to_str().ok()
    }

    /// Returns the next chunk of the body, or `None` at its end.
    ///
    /// # Errors
    ///
    /// Fails if the connection breaks or the idle timeout expires.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        let stream_error = |detail: &str| Error::local(Code::BadGateway, Outcome::Unknown, detail);
        match tokio::time::timeout(self.idle, self.body.chunk()).await {
            Ok(chunk) => chunk.map_err(|error| {
                stream_error("the connection closed in the middle of the response stream")
                    .because(error)
            }),
            Err(_) => Err(stream_error("the response stream exceeded its idle timeout")),
        }
    }

    /// Parses the body as NDJSON.
    #[must_use]
    pub fn lines<T: DeserializeOwned>(self) -> Lines<T> {
        Lines::new(self)
    }
}
