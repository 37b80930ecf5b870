//! The RPC attributes of proxied gRPC calls, whose errors arrive with HTTP 200.
//!
//! Spans have the attribute names of both the current conventions and version 1.37.

use chassis::grpc::{is_server_error, status, status_name};
use chassis::problem::Problem;
use http::request::Parts;
use http::{HeaderMap, Response};
use telemetry::trace::{self, ActiveSpan, Value};

use super::truncated;
use crate::message::body::BoxBody;
use crate::message::grpc;

/// The attributes of a call. The method is not part of the span name, because the client chooses it.
pub(crate) fn attributes(head: &Parts) -> [(&'static str, Value); 3] {
    let path = trace::redact_path(head.uri.path());
    // A route's prefix may precede `package.Service/Method`.
    let start = path.rmatch_indices('/').nth(1).map_or(0, |(at, _)| at + 1);
    [
        ("rpc.system", Value::constant("grpc")),
        ("rpc.system.name", Value::constant("grpc")),
        ("rpc.method", truncated(&path[start..]).into()),
    ]
}

/// Records a call on the server span.
pub(crate) fn record_request(head: &Parts) {
    if trace::is_recorded() {
        for (key, value) in attributes(head) {
            trace::annotate_request(key, value);
        }
    }
}

/// Records the status of a call that failed before its first message on the server span. The chassis
/// records a status in the trailers.
pub(crate) fn record_response(result: &Result<Response<BoxBody>, Problem>) {
    if !trace::is_recorded() {
        return;
    }
    let (status, cause) = match result {
        Ok(response) => {
            let Some(status) = status(response.headers()) else { return };
            (status, None)
        }
        Err(problem) => (grpc::of_problem(problem), Some(problem.details())),
    };
    let name = status_name(status);
    trace::annotate_request("rpc.grpc.status_code", u16::from(status));
    trace::annotate_request("rpc.response.status_code", name);
    if is_server_error(status) {
        let message = match cause {
            Some(cause) => format!("{}: {}", cause.code, cause.detail),
            None => format!("the upstream returned gRPC status {name}"),
        };
        trace::fail_request(name, message);
    }
}

/// Records the status in response headers or trailers on an attempt's span, if they have one. The
/// `grpc-message` is not recorded, because it may quote the request.
pub(crate) fn record_status(span: &mut ActiveSpan, endpoint: &str, headers: &HeaderMap) {
    if !span.is_recorded() {
        return;
    }
    let Some(status) = status(headers) else { return };
    let name = status_name(status);
    span.set("rpc.grpc.status_code", u16::from(status));
    span.set("rpc.response.status_code", name);
    if status != 0 {
        span.fail_with(name, format_args!("{endpoint} returned gRPC status {name}"));
    }
}
