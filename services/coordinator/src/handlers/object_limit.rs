//! Limits the number of JSON objects in a request before it is parsed.
//!
//! An operation or comparison is as short as `{}` and takes hundreds of bytes once it is parsed, so
//! the body limit alone does not bound the memory of a transaction.

use axum::body::HttpBody as _;
use axum::extract::{FromRequest, Request};
use axum::http::header;
use chassis::extract::Body;
use chassis::problem::Problem;

use super::App;
use super::params::invalid;

/// Enough for the comparisons and both branches at the highest `max_txn_ops`.
pub(super) const MAX_OBJECTS: usize = 100_000;
/// A body up to this size cannot exceed the limit.
const UNCHECKED_BYTES: usize = 2 * MAX_OBJECTS;

pub(super) fn has_too_many_objects(json: &[u8]) -> bool {
    if json.len() <= UNCHECKED_BYTES {
        return false;
    }
    let mut objects = 0;
    let mut in_string = false;
    let mut is_escaped = false;
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => in_string = !in_string,
            b'{' if !in_string => objects += 1,
            _ => {}
        }
    }
    objects > MAX_OBJECTS
}

/// Extracts `T` from a body that does not have too many objects.
pub(super) struct ObjectLimit<T>(pub(super) T);

impl<T: FromRequest<App, Rejection = Problem>> FromRequest<App> for ObjectLimit<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, app: &App) -> Result<Self, Problem> {
        let len = request.body().size_hint().upper();
        if len.is_some_and(|len| len <= UNCHECKED_BYTES as u64)
            && !request.headers().contains_key(header::CONTENT_ENCODING)
        {
            return T::from_request(request, app).await.map(Self);
        }
        let (mut parts, body) = request.into_parts();
        let Body(body) = Body::from_request(Request::from_parts(parts.clone(), body), app).await?;
        if has_too_many_objects(&body) {
            return Err(invalid(format!(
                "the transaction has more than {MAX_OBJECTS} JSON objects; split it"
            )));
        }
        parts.headers.remove(header::CONTENT_ENCODING);
        T::from_request(Request::from_parts(parts, body.into()), app).await.map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_count_and_braces_in_strings_do_not() {
        let objects = "{},".repeat(MAX_OBJECTS);
        assert!(!has_too_many_objects(objects.as_bytes()));
        assert!(has_too_many_objects(format!(r#"{{"a\\":[{objects}"#).as_bytes()));
        assert!(!has_too_many_objects(format!(r#"{{"a":"\"{objects}"}}"#).as_bytes()));
    }
}
