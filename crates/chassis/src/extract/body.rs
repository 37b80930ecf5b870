//! Extractors for the raw request body, and the errors of reading it.

use std::error::Error;
use std::time::Duration;

use api::problem::Code;
use axum::extract::{FromRequest, Request};
use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use http_body::Body as _;
use http_body_util::BodyExt as _;

use crate::problem::Problem;

/// The complete request body, unparsed.
#[derive(Clone, Debug)]
pub struct Body(pub Bytes);

impl Body {
    /// Reads a body with a lower size limit than the server's, such as that of a client that has not
    /// authenticated.
    ///
    /// # Errors
    /// 413 `too-large` if the body exceeds `max_bytes`, or the problem of a body that cannot be read.
    pub async fn at_most(request: Request, max_bytes: u64) -> Result<Self, Problem> {
        let body = request.into_body();
        if body.size_hint().lower() > max_bytes {
            return Err(too_large(MaxBody(max_bytes)));
        }
        read_body(body, max_bytes).await.map(Self)
    }
}

impl<S: Send + Sync> FromRequest<S> for Body {
    type Rejection = Problem;

    async fn from_request(request: Request, _state: &S) -> Result<Self, Problem> {
        read(request).await.map(Self)
    }
}

/// The headers and the complete body, moved out of the request. Extracting a `HeaderMap` next to a
/// [`Body`] would copy every header.
#[derive(Clone, Debug)]
pub struct HeadersAndBody {
    /// The request headers.
    pub headers: HeaderMap,
    /// The body, unparsed.
    pub body: Bytes,
}

impl<S: Send + Sync> FromRequest<S> for HeadersAndBody {
    type Rejection = Problem;

    async fn from_request(mut request: Request, _state: &S) -> Result<Self, Problem> {
        let headers = std::mem::take(request.headers_mut());
        let body = read(request).await?;
        Ok(Self { headers, body })
    }
}

/// Reads a body to its end. The middleware enforces the size limit.
pub(crate) fn read(request: Request) -> impl Future<Output = Result<Bytes, Problem>> {
    read_body(request.into_body(), u64::MAX)
}

/// Reads a body of at most `max_bytes` to its end.
pub(crate) async fn read_body(
    mut body: axum::body::Body,
    max_bytes: u64,
) -> Result<Bytes, Problem> {
    let check = |len: usize| {
        if len as u64 > max_bytes { Err(too_large(MaxBody(max_bytes))) } else { Ok(()) }
    };
    // Most bodies arrive in one frame, which needs no copy.
    let first = match body.frame().await {
        Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
        Some(Err(error)) => return Err(unreadable(&error)),
        None => return Ok(Bytes::new()),
    };
    check(first.len())?;
    if body.is_end_stream() {
        return Ok(first);
    }
    let mut buffer = BytesMut::from(first);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| unreadable(&error))?;
        buffer.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        check(buffer.len())?;
    }
    Ok(buffer.freeze())
}

/// The maximum size of a request body in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MaxBody(pub(crate) u64);

#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("the request body exceeds the limit of {} bytes", max.0)]
    TooLarge { max: MaxBody },
    #[error("received no request body data for {} s (`limits.body_timeout_seconds`)", after.as_secs())]
    Stalled { after: Duration },
    #[error("the connection failed while the request body was being read")]
    Broken(#[source] Box<dyn Error + Send + Sync>),
    /// The budget is exhausted, or the body cannot be decoded.
    #[error("{0}")]
    Rejected(Problem),
}

impl BodyError {
    pub(crate) fn rejected(problem: Problem) -> axum::Error {
        axum::Error::new(Self::Rejected(problem))
    }
}

/// Converts a body read error to a problem, for handlers that stream the body themselves.
pub fn unreadable(error: &(dyn Error + 'static)) -> Problem {
    let mut causes = std::iter::successors(Some(error), |&error| error.source());
    match causes.find_map(|error| error.downcast_ref()) {
        Some(BodyError::TooLarge { max }) => too_large(*max),
        Some(error @ BodyError::Stalled { .. }) => Problem::new(Code::RequestTimeout, error),
        Some(BodyError::Rejected(problem)) => problem.details().clone().into(),
        Some(BodyError::Broken(_)) | None => {
            Problem::new(Code::InvalidRequest, "the request body is incomplete; retry the request")
        }
    }
}

pub(crate) fn too_large(MaxBody(max): MaxBody) -> Problem {
    let detail = format!(
        "the request body exceeds the limit of {max} bytes; split it into smaller requests"
    );
    Problem::new(Code::TooLarge, detail).with("max_bytes", max)
}
