//! The RPC attributes of proxied gRPC calls, whose errors arrive with HTTP 200.
//!
//! Spans have the attribute names of both the current conventions and version 1.37.

use chassis::problem::Problem;
use http::request::Parts;
use http::{HeaderMap, Response};
use telemetry::trace::{self, ActiveSpan, Value};

use super::truncated;
use crate::message::body::BoxBody;
use crate::message::grpc;

/// The names of the gRPC status codes, by number.
const STATUS_NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];
const OK: usize = 0;
const UNKNOWN: usize = 2;
/// The codes that fail a server span. Every code but `OK` fails a client span.
const SERVER_ERRORS: [usize; 6] = [UNKNOWN, 4, 12, 13, 14, 15];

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

/// Records the status of a call that failed before its first message on the server span. Only the client
/// span has a status from the trailers.
pub(crate) fn record_response(result: &Result<Response<BoxBody>, Problem>) {
    if !trace::is_recorded() {
        return;
    }
    let (status, cause) = match result {
        Ok(response) => {
            let Some(status) = grpc::status_of(response.headers()) else { return };
            (number(status), None)
        }
        Err(problem) => (number(grpc::status(problem.code())), Some(problem.details())),
    };
    let name = STATUS_NAMES[status];
    trace::annotate_request("rpc.grpc.status_code", status);
    trace::annotate_request("rpc.response.status_code", name);
    if SERVER_ERRORS.contains(&status) {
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
    let Some(status) = grpc::status_of(headers).map(number) else { return };
    let name = STATUS_NAMES[status];
    span.set("rpc.grpc.status_code", status);
    span.set("rpc.response.status_code", name);
    if status != OK {
        span.fail_with(name, format_args!("{endpoint} returned gRPC status {name}"));
    }
}

fn number(status: &str) -> usize {
    status.parse().ok().filter(|number| *number < STATUS_NAMES.len()).unwrap_or(UNKNOWN)
}
