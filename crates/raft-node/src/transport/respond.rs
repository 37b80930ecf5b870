//! Builds HTTP responses to peers.

use api::problem::{Code, ProblemDetails};
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};

/// The error of a failed body stream.
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;
/// The body of a response to a peer.
pub type PeerBody = UnsyncBoxBody<Bytes, BodyError>;

pub(super) fn full(bytes: impl Into<Bytes>) -> PeerBody {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

pub(crate) fn json(value: &impl serde::Serialize) -> Response<PeerBody> {
    let value = serde_json::to_value(value).expect("a reply is always serializable");
    let mut response = Response::new(full(value.to_string()));
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    response
}

/// Returns a problem response in the format of the public API.
pub(crate) fn problem(code: Code, detail: impl Into<String>) -> Response<PeerBody> {
    from_details(&ProblemDetails::new(code, detail))
}

/// Returns a 503 with `Retry-After`.
pub(super) fn overloaded(detail: &str) -> Response<PeerBody> {
    let mut response = problem(Code::Overloaded, detail);
    response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    response
}

pub(super) fn from_details(details: &ProblemDetails) -> Response<PeerBody> {
    let text = serde_json::to_vec(details).expect("serializing a problem cannot fail");
    let mut response = Response::new(full(text));
    *response.status_mut() =
        StatusCode::from_u16(details.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let media_type = HeaderValue::from_static(api::headers::PROBLEM_JSON);
    response.headers_mut().insert(header::CONTENT_TYPE, media_type);
    response
}
