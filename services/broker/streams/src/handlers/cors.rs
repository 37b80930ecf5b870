//! CORS for the Durable Streams API, with the origins of `broker.streams.origins`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use chassis::cors::{Policy, Rules};
use http::{HeaderName, Method};

use super::secure;

const METHODS: [Method; 6] =
    [Method::GET, Method::HEAD, Method::POST, Method::PUT, Method::DELETE, Method::OPTIONS];
/// Request headers that scripts may send.
const ALLOWED: &str = "authorization content-type if-none-match stream-seq stream-ttl \
    stream-expires-at stream-closed producer-id producer-epoch producer-seq traceparent tracestate";
/// Response headers that scripts may read.
const EXPOSED: &str = "stream-next-offset stream-cursor stream-up-to-date stream-closed \
    stream-ttl stream-expires-at stream-sse-data-encoding producer-epoch producer-seq \
    producer-expected-seq producer-received-seq etag location x-trace-id";
const MAX_AGE: Duration = Duration::from_secs(86_400);

pub(super) fn policy(origins: &[String]) -> Arc<Policy> {
    let names = |names: &'static str| names.split(' ').map(HeaderName::from_static).collect();
    Arc::new(Policy::new(Rules {
        origins: origins.to_vec(),
        methods: METHODS.into(),
        headers: names(ALLOWED),
        expose: names(EXPOSED),
        max_age: Some(MAX_AGE),
        ..Rules::default()
    }))
}

/// Adds the CORS and browser security headers to every response, including errors and live streams.
pub(super) async fn secured(
    State(policy): State<Arc<Policy>>,
    request: Request,
    next: Next,
) -> Response {
    let cors = match *request.method() {
        Method::OPTIONS => policy.preflight_headers(request.headers()),
        _ => policy.response_headers(request.headers()),
    };
    let mut response = next.run(request).await;
    secure(response.headers_mut());
    cors.append_to(response.headers_mut());
    response
}
