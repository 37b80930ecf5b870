//! JSON request and response bodies.

use api::problem::Code;
use axum::body::Body;
use axum::extract::{FromRequest, Request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::decode::{decode_fragment, decode_json};
use super::read;
use crate::problem::Problem;
use crate::text_file::strip_bom;

const APPLICATION_JSON: HeaderValue = HeaderValue::from_static("application/json");

/// A JSON body: decoded from a request, or encoded into a response.
#[derive(Clone, Copy, Debug, Default)]
pub struct Json<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Json<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _state: &S) -> Result<Self, Problem> {
        check_content_type(request.headers())?;
        let body = read(request).await?;
        check_object(&body)?;
        decode_json(&body).map(Self)
    }
}

/// A JSON body that is one object, or an array of them.
#[derive(Clone, Debug)]
pub enum OneOrMany<T> {
    One(T),
    Many(Vec<T>),
}

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for OneOrMany<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _state: &S) -> Result<Self, Problem> {
        check_content_type(request.headers())?;
        let body = read(request).await?;
        if check_object(&body).is_ok() {
            return decode_json(&body).map(Self::One);
        }
        let items: Vec<Box<RawValue>> = decode_json(&body)?;
        let item = |(index, item): (usize, &RawValue)| {
            let item = item.get().as_bytes();
            check_object(item).and_then(|()| decode_fragment(item)).map_err(|problem| {
                let detail = &problem.details().detail;
                Problem::new(problem.code(), format!("array element {index}: {detail}"))
            })
        };
        items
            .iter()
            .map(AsRef::as_ref)
            .enumerate()
            .map(item)
            .collect::<Result<_, _>>()
            .map(Self::Many)
    }
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        match serde_json::to_vec(&self.0) {
            Ok(text) => document(text),
            Err(error) => Problem::internal(&error).into_response(),
        }
    }
}

/// A response body that is already encoded as JSON.
#[derive(Clone, Debug)]
pub struct JsonBytes(pub Bytes);

impl IntoResponse for JsonBytes {
    fn into_response(self) -> Response {
        document(self.0)
    }
}

fn document(text: impl Into<Body>) -> Response {
    let mut response = Response::new(text.into());
    response.headers_mut().insert(header::CONTENT_TYPE, APPLICATION_JSON);
    response
}

/// An empty body, as from `curl -X POST`, yields `None`.
impl<T: DeserializeOwned + Default, S: Send + Sync> axum::extract::OptionalFromRequest<S>
    for Json<T>
{
    type Rejection = Problem;

    async fn from_request(mut request: Request, _state: &S) -> Result<Option<Self>, Problem> {
        let headers = std::mem::take(request.headers_mut());
        let body = read(request).await?;
        if strip_bom(&body).iter().all(u8::is_ascii_whitespace) {
            return Ok(None);
        }
        check_content_type(&headers)?;
        check_object(&body)?;
        decode_json(&body).map(Self).map(Some)
    }
}

/// Accepts a JSON media type, no `Content-Type`, or the form type that `curl -d` sends by default.
/// Browsers may not use the last one, because a page can send it cross-origin without a preflight.
pub(super) fn check_content_type(headers: &HeaderMap) -> Result<(), Problem> {
    let Some(value) = headers.get(header::CONTENT_TYPE) else { return Ok(()) };
    let essence = value.to_str().ok().and_then(|text| text.split(';').next()).unwrap_or_default();
    let essence = essence.trim();
    let is = |name: &str| essence.eq_ignore_ascii_case(name);
    let from_browser = || headers.contains_key("sec-fetch-site") || headers.contains_key("origin");
    let accepted = is("application/json")
        || essence.to_ascii_lowercase().ends_with("+json")
        || (is("application/x-www-form-urlencoded") && !from_browser());
    if accepted {
        return Ok(());
    }
    let detail = "unsupported content type; send JSON with `content-type: application/json`";
    Err(Problem::new(Code::UnsupportedMediaType, detail))
}

/// Rejects an array, which serde would accept as the fields of a struct in order.
pub(super) fn check_object(body: &[u8]) -> Result<(), Problem> {
    match strip_bom(body).iter().find(|byte| !byte.is_ascii_whitespace()) {
        Some(b'[') => {
            let detail = "expected a JSON object with named fields, but got an array";
            Err(Problem::new(Code::InvalidJson, detail))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(headers: &[(&'static str, &str)], accepted: bool) {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.insert(*name, value.parse().unwrap());
        }
        assert_eq!(check_content_type(&map).is_ok(), accepted, "{headers:?}");
    }

    #[test]
    fn content_types_sent_by_common_tools_are_accepted() {
        check(&[], true);
        check(&[("content-type", "application/json; charset=utf-8")], true);
        check(&[("content-type", "application/cloudevents+json")], true);
        let form = ("content-type", "application/x-www-form-urlencoded");
        check(&[form], true);
        check(&[form, ("sec-fetch-site", "cross-site")], false);
        check(&[("content-type", "text/plain")], false);
    }

    #[test]
    fn array_in_place_of_object_is_rejected() {
        assert!(check_object(b" [1, 2]").is_err());
        assert!(check_object(b"\xEF\xBB\xBF[1, 2]").is_err());
        assert!(check_object(b" {}").is_ok());
    }
}
