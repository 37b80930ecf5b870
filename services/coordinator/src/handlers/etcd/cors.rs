//! CORS for the etcd-compatible API. Like etcd, it sends the preflight headers with every response.

use std::sync::LazyLock;

use axum::response::Response;
use chassis::cors::{Headers, Policy, Rules};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, Method};

use crate::config::ANY;

static OPEN: LazyLock<Headers> =
    LazyLock::new(|| policy(&[ANY.to_owned()]).preflight_headers(&HeaderMap::new()));
static CLOSED: LazyLock<Headers> =
    LazyLock::new(|| policy(&[]).preflight_headers(&HeaderMap::new()));

pub(in crate::handlers) fn policy(origins: &[String]) -> Policy {
    Policy::new(Rules {
        origins: origins.to_vec(),
        methods: vec![Method::POST, Method::GET, Method::OPTIONS, Method::PUT, Method::DELETE],
        headers: vec![ACCEPT, CONTENT_TYPE, AUTHORIZATION],
        ..Rules::default()
    })
}

/// Allows every origin that the chassis has admitted. If `access.origins` lists origins, the access guard
/// replaces these headers.
pub(in crate::handlers) fn open(mut response: Response) -> Response {
    OPEN.append_to(response.headers_mut());
    response
}

/// Allows no origin.
pub(super) fn closed(mut response: Response) -> Response {
    CLOSED.replace_in(response.headers_mut());
    response
}
