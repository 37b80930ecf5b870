//! The header with a JWT's payload, and the responses with which servers reject its size.

use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Response, StatusCode, Version};

pub(crate) const CLAIMS: HeaderName = HeaderName::from_static("x-quartet-auth-claims");

/// Request extension: an upstream that rejects the size of the headers receives the request without
/// [`CLAIMS`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct OptionalClaims;

/// Returns the claims header of a request that may also be sent without it.
pub(crate) fn optional(head: &Parts) -> Option<&HeaderValue> {
    head.extensions.get::<OptionalClaims>()?;
    head.headers.get(CLAIMS)
}

/// The evidence that a server has rejected the size of a request's headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SizeRejection {
    Certain,
    /// The application may have rejected the request for another reason.
    Possible,
}

impl SizeRejection {
    pub(crate) fn of<B>(response: &Response<B>) -> Option<Self> {
        match response.status() {
            StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => Some(Self::Certain),
            StatusCode::OK if exceeds_grpc_metadata(response) => Some(Self::Certain),
            StatusCode::BAD_REQUEST if may_be_parse_error(response) => Some(Self::Possible),
            StatusCode::EXPECTATION_FAILED => Some(Self::Possible),
            _ => None,
        }
    }

    /// Returns true if `status`, the result without the header, is the one for the client. An application
    /// that needs the header fails without it, and its first response is then the right one.
    pub(crate) fn is_confirmed_by(self, status: StatusCode) -> bool {
        self == Self::Certain || !matches!(status.as_u16(), 400 | 401 | 403 | 500..)
    }
}

/// gRPC's C library, which Python uses, responds with `RESOURCE_EXHAUSTED`.
fn exceeds_grpc_metadata<B>(response: &Response<B>) -> bool {
    header(response, "grpc-status") == "8"
        && header(response, "grpc-message").contains("metadata size exceeds")
}

/// A server that cannot parse a request closes the connection, and does not respond in an API's format.
fn may_be_parse_error<B>(response: &Response<B>) -> bool {
    let headers = response.headers();
    let is_framed = headers.contains_key(CONTENT_LENGTH) || headers.contains_key(TRANSFER_ENCODING);
    let closes = match response.version() {
        Version::HTTP_11 => {
            !is_framed || header(response, CONNECTION.as_str()).eq_ignore_ascii_case("close")
        }
        version => version == Version::HTTP_10,
    };
    closes && !header(response, CONTENT_TYPE.as_str()).contains("json")
}

fn header<'a, B>(response: &'a Response<B>, name: &str) -> &'a str {
    response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
