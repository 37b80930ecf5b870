//! `X-Request-ID`, for the routes that have `add_request_id`.

use chassis::fast_path::ResponseFuture;
use http::request::Parts;
use http::{HeaderName, HeaderValue};
use uuid::Uuid;

use crate::access_log::record_request_id;
use crate::gateway::Gateway;
use crate::message::headers::text;

pub(super) const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const MAX_ID_BYTES: usize = 128;

/// Gives a request its ID. Only a trusted proxy can choose it.
pub(super) fn assign(gateway: &Gateway, head: &mut Parts) -> HeaderValue {
    let id = match head.headers.get(X_REQUEST_ID) {
        Some(id) if gateway.shared.proxies.is_peer_trusted(head) && is_valid(id) => id.clone(),
        _ => text(&Uuid::new_v4().to_string()),
    };
    head.headers.insert(X_REQUEST_ID, id.clone());
    record_request_id(head, &id);
    id
}

fn is_valid(id: &HeaderValue) -> bool {
    (1..=MAX_ID_BYTES).contains(&id.len()) && id.as_bytes().iter().all(u8::is_ascii_graphic)
}

pub(super) fn add_to_response(id: HeaderValue, response: ResponseFuture) -> ResponseFuture {
    Box::pin(async move {
        let mut response = response.await;
        response.headers_mut().insert(X_REQUEST_ID, id);
        response
    })
}
