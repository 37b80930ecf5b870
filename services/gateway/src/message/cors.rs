//! The CORS policy of a route. The gateway responds to preflights and replaces the upstream's headers.

use std::time::Duration;

use api::gateway::Cors;
use chassis::cors::{Policy, Rules};
use http::{HeaderMap, Response, StatusCode};

use crate::message::body::{BoxBody, full};

const DEFAULT_MAX_AGE_SECONDS: u32 = 600;

/// Compiles the validated settings of a route.
pub(crate) fn policy(cors: &Cors) -> Policy {
    let names = |names: &[String]| names.iter().filter_map(|name| name.parse().ok()).collect();
    let max_age_seconds = cors.max_age_seconds.unwrap_or(DEFAULT_MAX_AGE_SECONDS);
    Policy::new(Rules {
        origins: cors.origins.clone(),
        echo_origin: true,
        methods: Vec::new(),
        headers: names(&cors.headers),
        expose: names(&cors.expose),
        credentials: cors.credentials,
        max_age: Some(Duration::from_secs(max_age_seconds.into())),
    })
}

/// The response to a preflight request with these headers.
pub(crate) fn preflight_response(policy: &Policy, request: &HeaderMap) -> Response<BoxBody> {
    let mut response = Response::new(full(""));
    *response.status_mut() = StatusCode::NO_CONTENT;
    policy.preflight_headers(request).append_to(response.headers_mut());
    response
}
