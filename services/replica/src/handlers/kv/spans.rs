//! Spans of store operations, by the OpenTelemetry semantic conventions for databases.

use api::problem::Code;
use api::replica::AckLevel;
use chassis::operation_span::{KEY, OperationSpan};
use http::Method;
use telemetry::trace::{self, Span, Value};

use crate::handlers::Result;
use crate::handlers::input::encode;
use crate::replica::ReplicaHandle;
use crate::write::{Action, Write};

const BATCH_SIZE: &str = "db.operation.batch.size";

/// The span of a write on the primary.
pub(super) fn write(
    replica: &ReplicaHandle,
    method: &Method,
    write: &Write,
    ack: AckLevel,
) -> OperationSpan {
    OperationSpan::child(|| {
        let name = match (&write.action, method) {
            (Action::Run(procedure), _) => procedure.name(),
            (_, &Method::PUT) => "PUT",
            (_, &Method::DELETE) => "DELETE",
            _ => "BATCH",
        };
        let span = operation(replica, name).attr("quartet.ack", ack.as_str());
        match (write.action.keys().next(), write.action.keys().count()) {
            // The first byte of a stored key is its space.
            (Some(key), 1) => with_key(span, key.get(1..).unwrap_or_default()),
            (_, count) => span.attr(BATCH_SIZE, count),
        }
    })
}

/// The span of a read of `key`, or of a listing with the prefix `key`.
pub(super) fn read(replica: &ReplicaHandle, name: &'static str, key: &[u8]) -> OperationSpan {
    OperationSpan::child(|| with_key(operation(replica, name), key))
}

/// The span of a read of `count` keys.
pub(super) fn batch_get(replica: &ReplicaHandle, count: usize) -> OperationSpan {
    OperationSpan::child(|| operation(replica, "BATCH GET").attr(BATCH_SIZE, count))
}

/// The span of a request of the archiver, up to the start of its response.
pub(crate) fn archive(replica: &ReplicaHandle, name: &'static str) -> OperationSpan {
    OperationSpan::child(|| operation(replica, name))
}

/// Ends a span with the outcome of its operation.
pub(crate) fn finish<T>(span: OperationSpan, result: &Result<T>) {
    let Err(problem) = result else { return span.succeed() };
    match problem.code() {
        // As for a read, a missing key is a result.
        Code::KeyNotFound => span.succeed(),
        // The details of these problems quote the key.
        Code::PreconditionFailed if !trace::records_keys() => {
            span.fail(problem.code(), "a condition on a key's version failed");
        }
        Code::Conflict if !trace::records_keys() => {
            span.fail(problem.code(), "the key's value cannot be incremented");
        }
        code => span.fail(code, &problem.details().detail),
    }
}

fn operation(replica: &ReplicaHandle, name: &'static str) -> Span {
    let group = &replica.shared.config.replication.group;
    Span::internal(name)
        .subject(group)
        .attr("db.system.name", Value::constant("quartet"))
        .attr("db.operation.name", Value::constant(name))
        .attr("db.collection.name", group)
        .attr("quartet.node.id", &replica.shared.node)
}

fn with_key(span: Span, key: &[u8]) -> Span {
    if trace::records_keys() { span.attr(KEY, encode(key)) } else { span }
}
