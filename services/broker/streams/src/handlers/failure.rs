//! Error responses of the Durable Streams protocol: a status, headers and
//! `{"error":{"code","message"}}`.

use api::problem::{Code, ProblemDetails};
use axum::Extension;
use axum::response::{IntoResponse, Response};
use broker_core::error::{AdminError, LogError, MessageError};
use broker_core::streams::CreateStreamError;
use chassis::problem::Problem;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use messaging::stream::StreamRejection;
use serde_json::json;

use super::{CLOSED, EXPECTED_SEQ, NEXT_OFFSET, PRODUCER_EPOCH, RECEIVED_SEQ, TRUE, secure, text};

pub(super) const INVALID_REQUEST: &str = "INVALID_REQUEST";
pub(super) const INVALID_OFFSET: &str = "INVALID_OFFSET";
pub(super) const NOT_IMPLEMENTED: &str = "NOT_IMPLEMENTED";

/// The `Retry-After` delay, in seconds.
const RETRY_AFTER_SECONDS: HeaderValue = HeaderValue::from_static("1");

/// An error response.
#[derive(Debug)]
pub(super) struct Failure {
    status: StatusCode,
    code: String,
    message: String,
    headers: Vec<(HeaderName, HeaderValue)>,
}

/// A response extension: the code of the error in the body.
#[derive(Clone, Debug)]
pub(super) struct ErrorCode(pub(super) String);

impl Failure {
    pub(super) fn new(status: StatusCode, code: &str, message: impl std::fmt::Display) -> Self {
        let code = code.to_owned();
        let message = message.to_string();
        Self { status, code, message, headers: Vec::new() }
    }

    fn from_details(details: &ProblemDetails) -> Self {
        let status = StatusCode::from_u16(details.status);
        let code = details.code.to_uppercase().replace('-', "_");
        Self::new(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), &code, &details.detail)
    }

    fn with(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let Self { status, code, message, headers } = self;
        let mut headers: HeaderMap = headers.into_iter().collect();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
            headers.insert(RETRY_AFTER, RETRY_AFTER_SECONDS);
        }
        secure(&mut headers);
        let body = json!({ "error": { "code": code, "message": message } });
        let failure = Extension(telemetry::Failure::new(&code, message));
        (status, headers, failure, Extension(ErrorCode(code)), body.to_string()).into_response()
    }
}

/// Converts an error of the middleware or an extractor to this protocol's format.
pub(crate) fn render(details: &ProblemDetails) -> Response {
    Failure::from_details(details).into_response()
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        Self::from_details(problem.details())
    }
}

impl From<LogError> for Failure {
    fn from(error: LogError) -> Self {
        MessageError::from(error).into()
    }
}

impl From<CreateStreamError> for Failure {
    fn from(error: CreateStreamError) -> Self {
        match error {
            CreateStreamError::Groups(AdminError::Log(error)) => error.into(),
            CreateStreamError::Groups(error) => Problem::from(error).into(),
            CreateStreamError::Stream(error) => error.into(),
        }
    }
}

impl From<MessageError> for Failure {
    fn from(error: MessageError) -> Self {
        match error {
            MessageError::Stream(rejection) => rejection.into(),
            MessageError::Log(LogError::Indeterminate, _) => {
                // The protocol has producers, and no idempotency keys.
                let detail = "the outcome is unknown; retry with the same Producer-Id, \
                    Producer-Epoch and Producer-Seq, or read the stream before retrying";
                Problem::new(Code::Indeterminate, detail).into()
            }
            MessageError::NoSuchPosition => {
                Self::new(StatusCode::BAD_REQUEST, INVALID_OFFSET, &error)
            }
            MessageError::TooManyWaiting { .. } => {
                Self::new(StatusCode::TOO_MANY_REQUESTS, "TOO_MANY_WAITING", &error)
            }
            error => Problem::from(error).into(),
        }
    }
}

impl From<StreamRejection> for Failure {
    fn from(rejection: StreamRejection) -> Self {
        let failure = |status, code| Self::new(status, code, &rejection);
        match &rejection {
            StreamRejection::NoStream => failure(StatusCode::NOT_FOUND, "STREAM_NOT_FOUND"),
            StreamRejection::Differs { .. } => failure(StatusCode::CONFLICT, "STREAM_EXISTS"),
            StreamRejection::Closed { tail } => failure(StatusCode::CONFLICT, "STREAM_CLOSED")
                .with(NEXT_OFFSET, text(&tail.to_string()))
                .with(CLOSED, TRUE),
            StreamRejection::ContentType { .. } => {
                failure(StatusCode::CONFLICT, "CONTENT_TYPE_MISMATCH")
            }
            StreamRejection::Seq { .. } => failure(StatusCode::CONFLICT, "SEQUENCE_CONFLICT"),
            StreamRejection::Stale { known } => failure(StatusCode::FORBIDDEN, "STALE_EPOCH")
                .with(PRODUCER_EPOCH, HeaderValue::from(*known)),
            StreamRejection::Epoch => failure(StatusCode::BAD_REQUEST, INVALID_REQUEST),
            StreamRejection::Gap { expected, received } => {
                failure(StatusCode::CONFLICT, "SEQUENCE_GAP")
                    .with(EXPECTED_SEQ, HeaderValue::from(*expected))
                    .with(RECEIVED_SEQ, HeaderValue::from(*received))
            }
            StreamRejection::Producers
            | StreamRejection::Streams
            | StreamRejection::Pieces
            | StreamRejection::KeyLimit => failure(StatusCode::TOO_MANY_REQUESTS, "LIMIT_REACHED"),
            StreamRejection::NotUnderstood => {
                failure(StatusCode::INTERNAL_SERVER_ERROR, "INTERNAL")
            }
        }
    }
}
