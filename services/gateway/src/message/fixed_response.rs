//! The target `respond`.

use api::gateway::latest::RespondSpec;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};

use crate::message::body::{BoxBody, full};

/// The parsed form of a validated [`RespondSpec`].
#[derive(Debug)]
pub(crate) struct FixedResponse {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl FixedResponse {
    pub(crate) fn new(spec: &RespondSpec) -> Self {
        let mut headers = HeaderMap::new();
        if !spec.body.is_empty() {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        }
        for (name, value) in &spec.headers {
            if let Ok(name) = name.parse::<HeaderName>()
                && let Ok(value) = HeaderValue::from_bytes(value.trim().as_bytes())
            {
                headers.insert(name, value);
            }
        }
        let status = spec.status.and_then(|status| StatusCode::from_u16(status).ok());
        Self { status: status.unwrap_or(StatusCode::OK), headers, body: spec.body.clone().into() }
    }

    pub(crate) fn response(&self) -> Response<BoxBody> {
        let mut response = Response::new(full(self.body.clone()));
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers.clone();
        response
    }
}
