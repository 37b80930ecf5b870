//! Keeps periodic requests from starting traces, unless they fail.
//!
//! Quartet marks its own background calls as untraced, but etcd clients, applications and older
//! releases do not, so the server also recognizes these requests by their path.

use http::{HeaderName, Request, Response};
use telemetry::trace::{self, TraceContext};

const TRACEPARENT: HeaderName = HeaderName::from_static(api::headers::TRACEPARENT);
const PEER_PREFIX: &str = "/peer/v1/";

/// Marks a peer request, lease keepalive or service heartbeat as untraced, unless its caller records
/// a trace.
pub(crate) fn mark_untraced<B>(request: &mut Request<B>) {
    if !is_background(request.uri().path()) {
        return;
    }
    let headers = request.headers_mut();
    let traceparent = headers.get(TRACEPARENT).cloned();
    let caller = traceparent.as_ref().and_then(|value| TraceContext::parse(value.as_bytes()).ok());
    if caller.is_some_and(|caller| caller.sampled) {
        return;
    }
    trace::inject_untraced(headers);
    // The response and the logs keep the caller's trace ID.
    if let Some(traceparent) = traceparent.filter(|_| caller.is_some()) {
        headers.insert(TRACEPARENT, traceparent);
    }
}

/// Returns true if the error `response` to an untraced request for `route` gets a span.
pub(crate) fn is_traced_failure<B>(route: &str, response: &Response<B>) -> bool {
    // Peers and registrations retry until a node has started, so these errors occur in every startup.
    if route.starts_with(PEER_PREFIX) || response.headers().contains_key(client::http::NODE_STATE) {
        return false;
    }
    // Other background work expects a 4xx, such as for a queue that does not exist yet. At the full
    // level, the released behavior is that a rejected renewal has no span either.
    response.status().is_server_error() || (may_be_renewal(route) && trace::is_compact())
}

fn may_be_renewal(path: &str) -> bool {
    path.ends_with("/keepalive") || path.ends_with("/heartbeat")
}

/// Accepts one leading segment, which is the coordinator's prefix at the gateway.
fn is_background(path: &str) -> bool {
    if !may_be_renewal(path) {
        return path.starts_with(PEER_PREFIX);
    }
    let segments: Vec<_> = path.split('/').skip(1).take(7).collect();
    let is_renewal = |segments: &[&str]| {
        matches!(
            segments,
            ["v3" | "v3beta", "lease", "keepalive"]
                | ["v1", "leases", _, "keepalive"]
                | ["v1", "services", _, _, "heartbeat"]
        )
    };
    is_renewal(&segments) || segments.get(1..).is_some_and(is_renewal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_peer_requests_and_renewals_are_background() {
        for (path, expected) in [
            ("/peer/v1/stream", true),
            ("/v3/lease/keepalive", true),
            ("/v1/leases/7/keepalive", true),
            ("/coordinator/v1/services/api/a/heartbeat", true),
            ("/v1/kv/keepalive", false),
            ("/v1/kv/v1/leases/7/keepalive", false),
            ("/devices/heartbeat", false),
            ("/v1/leases", false),
        ] {
            assert_eq!(is_background(path), expected, "{path}");
        }
    }

    #[test]
    fn keepalive_keeps_callers_traceparent_and_is_untraced_unless_sampled() {
        for sampled in [false, true] {
            let caller = TraceContext { sampled, ..TraceContext::random() }.text();
            let request = Request::post("/v3/lease/keepalive").header(TRACEPARENT, &caller);
            let mut request = request.body(()).unwrap();
            mark_untraced(&mut request);
            assert_eq!(request.headers()[TRACEPARENT], caller);
            assert_eq!(request.headers().contains_key("tracestate"), !sampled);
        }
    }
}
