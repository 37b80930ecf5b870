//! Decodes request bodies with a `Content-Encoding` (RFC 9110 §8.4), so that no handler stores or parses
//! compressed bytes as if they were the content.
//!
//! A body is decoded once it has arrived completely, so an unfinished upload holds no decoder state.

use std::io::Read;

use api::problem::Code;
use axum::body::Body;
use axum::extract::Request;
use bytes::Bytes;
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use http::HeaderMap;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, TRANSFER_ENCODING};

use crate::extract::{BodyError, MaxBody, read_body, too_large};
use crate::problem::Problem;

/// Bytes that are decoded between two checks of the size limit and the budget.
const STEP_BYTES: u64 = 64 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coding {
    Gzip,
    /// The zlib format, which HTTP calls `deflate`.
    Deflate,
}

/// Returns true for a header that [`of`] reads.
pub(super) fn is_header(name: &str) -> bool {
    matches!(name, "content-encoding" | "transfer-encoding")
}

/// The coding of a request body, or 415 if it is not supported.
pub(super) fn of(headers: &HeaderMap) -> Result<Option<Coding>, Problem> {
    let mut coding = None;
    for (name, value) in headers {
        if !is_header(name.as_str()) {
            continue;
        }
        for token in value.as_bytes().split(|byte| *byte == b',').map(<[u8]>::trim_ascii) {
            let is = |name: &str| token.eq_ignore_ascii_case(name.as_bytes());
            coding = match coding {
                _ if is("") || is("identity") => coding,
                // hyper removes only the chunked framing.
                _ if name == TRANSFER_ENCODING && is("chunked") => coding,
                _ if name == TRANSFER_ENCODING => return Err(unsupported_transfer_coding()),
                None if is("gzip") || is("x-gzip") => Some(Coding::Gzip),
                None if is("deflate") => Some(Coding::Deflate),
                _ => return Err(unsupported()),
            };
        }
    }
    Ok(coding)
}

fn unsupported() -> Problem {
    let detail = "the Content-Encoding of the request is not supported; send the body uncompressed, \
         or compress it once with gzip or deflate";
    Problem::new(Code::UnsupportedMediaType, detail).with_header(ACCEPT_ENCODING, "gzip, deflate")
}

fn unsupported_transfer_coding() -> Problem {
    let detail = "`chunked` is the only supported Transfer-Encoding; declare compression with \
         Content-Encoding";
    Problem::new(Code::InvalidRequest, detail)
}

/// The problem for a compressed body on a route whose body is an endless stream.
pub(super) fn not_on_streams() -> Problem {
    let detail = "a request stream cannot have a Content-Encoding; send it uncompressed";
    Problem::new(Code::UnsupportedMediaType, detail).with_header(ACCEPT_ENCODING, "identity")
}

/// Replaces the body with its decoded form. `charge` receives the bytes in memory as they grow.
pub(super) fn decode(
    mut request: Request,
    coding: Coding,
    max: MaxBody,
    charge: impl Fn(u64) -> Result<(), Problem> + Send + 'static,
) -> Request {
    request.headers_mut().remove(CONTENT_ENCODING);
    request.headers_mut().remove(CONTENT_LENGTH);
    request.map(|body| {
        Body::from_stream(futures_util::stream::once(async move {
            let encoded = read_body(body, max.0).await.map_err(BodyError::rejected)?;
            inflate(&encoded, coding, max, charge).map_err(BodyError::rejected)
        }))
    })
}

fn inflate(
    encoded: &[u8],
    coding: Coding,
    max: MaxBody,
    charge: impl Fn(u64) -> Result<(), Problem>,
) -> Result<Bytes, Problem> {
    let invalid = |reason: &dyn std::fmt::Display| {
        let detail = format!(
            "the request body does not match its Content-Encoding: {reason}; compress the body, or \
             remove the header"
        );
        Problem::new(Code::InvalidRequest, detail)
    };
    let mut rest = encoded;
    let mut decoder: Box<dyn Read + '_> = match coding {
        _ if encoded.is_empty() => return Ok(Bytes::new()),
        Coding::Gzip => Box::new(MultiGzDecoder::new(&mut rest)),
        Coding::Deflate => Box::new(ZlibDecoder::new(&mut rest)),
    };
    let mut content = Vec::new();
    loop {
        let step = decoder.by_ref().take(STEP_BYTES).read_to_end(&mut content);
        if step.map_err(|error| invalid(&error))? == 0 {
            break;
        }
        if content.len() as u64 > max.0 {
            return Err(too_large(max));
        }
        charge((encoded.len() + content.len()) as u64)?;
    }
    drop(decoder);
    if rest.is_empty() { Ok(content.into()) } else { Err(invalid(&"data follows its end")) }
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::bufread::{GzEncoder, ZlibEncoder};

    use super::*;

    fn encode(content: &[u8], coding: Coding) -> Vec<u8> {
        let mut encoded = Vec::new();
        let read = match coding {
            Coding::Gzip => GzEncoder::new(content, Compression::fast()).read_to_end(&mut encoded),
            Coding::Deflate => {
                ZlibEncoder::new(content, Compression::fast()).read_to_end(&mut encoded)
            }
        };
        read.unwrap();
        encoded
    }

    #[test]
    fn only_one_known_content_coding_is_accepted() {
        for (name, value, expected) in [
            (CONTENT_ENCODING, "identity", Ok(None)),
            (CONTENT_ENCODING, "GZIP", Ok(Some(Coding::Gzip))),
            (CONTENT_ENCODING, "identity, deflate", Ok(Some(Coding::Deflate))),
            (CONTENT_ENCODING, "gzip, gzip", Err(Code::UnsupportedMediaType)),
            (CONTENT_ENCODING, "br", Err(Code::UnsupportedMediaType)),
            (TRANSFER_ENCODING, "chunked", Ok(None)),
            (TRANSFER_ENCODING, "gzip, chunked", Err(Code::InvalidRequest)),
        ] {
            let headers = HeaderMap::from_iter([(name, value.parse().unwrap())]);
            assert_eq!(of(&headers).map_err(|problem| problem.code()), expected, "{value}");
        }
    }

    #[test]
    fn truncated_extended_or_oversized_content_is_rejected() {
        for coding in [Coding::Gzip, Coding::Deflate] {
            let inflate = |encoded: &[u8], max| {
                inflate(encoded, coding, MaxBody(max), |_| Ok(())).map_err(|problem| problem.code())
            };
            let encoded = encode(b"12345678", coding);
            assert_eq!(inflate(&encoded, 8).unwrap(), "12345678");
            assert_eq!(inflate(&encoded, 7), Err(Code::TooLarge));
            for len in 1..encoded.len() {
                assert_eq!(
                    inflate(&encoded[..len], 8),
                    Err(Code::InvalidRequest),
                    "{coding:?} {len}"
                );
            }
            assert_eq!(inflate(&[&encoded[..], b"x"].concat(), 8), Err(Code::InvalidRequest));
        }
    }
}
