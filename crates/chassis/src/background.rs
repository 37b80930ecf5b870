//! Keeps periodic requests from starting traces.
//!
//! Quartet marks its own background calls as untraced, but etcd clients, applications and older
//! releases do not, so the server also recognizes these requests by their path.

use http::{HeaderName, Request};
use telemetry::trace::{self, TraceContext};

const TRACEPARENT: HeaderName = HeaderName::from_static(api::headers::TRACEPARENT);

/// Marks a peer request, lease keepalive or service heartbeat as untraced, unless its caller records
/// a trace.
pub(super) fn mark_untraced<B>(request: &mut Request<B>) {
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

/// Accepts one leading segment, which is the coordinator's prefix at the gateway.
fn is_background(path: &str) -> bool {
    if !(path.ends_with("/keepalive") || path.ends_with("/heartbeat")) {
        return path.starts_with("/peer/v1/");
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
