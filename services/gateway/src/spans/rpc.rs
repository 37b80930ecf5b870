//! The spans of calls to `/v1/rpc` methods.
//!
//! Each call has a span of its own, because a batch or an asynchronous call fails inside an HTTP 200. It
//! is an internal span: a second server span would show a second gateway in service graphs.

use telemetry::trace::{self, ActiveSpan, Span, Value};

use super::truncated;

/// `rpc.system`. The envelope is Quartet's own, and its status codes are problem codes.
const SYSTEM: &str = "quartet";

/// Starts the span of a call. The name of an unknown method is the client's choice, so it is only an
/// attribute.
pub(crate) fn start(method: &str, is_known: impl FnOnce() -> bool) -> ActiveSpan {
    let span = Span::internal(SYSTEM);
    if !span.is_recorded() {
        return span.start();
    }
    let span = if is_known() {
        Span::internal(method.to_owned()).attr("rpc.method", method)
    } else {
        span.attr("rpc.method", "_OTHER").attr("rpc.method_original", truncated(method))
    };
    let system = || Value::constant(SYSTEM);
    span.attr("rpc.system", system()).attr("rpc.system.name", system()).start()
}

/// Fails the span of a call, and returns the cause for the server span. `cause` must not quote `data`.
pub(crate) fn fail(span: &mut ActiveSpan, code: &str, cause: &str) -> Option<telemetry::Failure> {
    let code = truncated(code);
    span.set("rpc.response.status_code", code);
    span.fail_with_problem(code, cause);
    span.is_recorded().then(|| telemetry::Failure::new(code, cause))
}

/// Records the method on the server span of a request with a single call.
pub(crate) fn record_request(method: &str) {
    trace::annotate_request("rpc.system", SYSTEM);
    trace::annotate_request("rpc.system.name", SYSTEM);
    trace::annotate_request("rpc.method", truncated(method));
}
