//! Spans of store operations, by the OpenTelemetry semantic conventions for databases.

use api::problem::Code;
use api::replica::AckLevel;
use chassis::operation_span::{KEY, OperationSpan};
use http::Method;
use replication::command::Change;
use telemetry::trace::{self, Span, Value};

use crate::handlers::Result;
use crate::handlers::input::encode;
use crate::replica::ReplicaHandle;
use crate::write::Write;

/// The span of a put, a delete or a batch on the primary.
pub(super) fn write(
    replica: &ReplicaHandle,
    method: &Method,
    write: &Write,
    ack: AckLevel,
) -> OperationSpan {
    OperationSpan::child(|| {
        let name = match *method {
            Method::PUT => "PUT",
            Method::DELETE => "DELETE",
            _ => "BATCH",
        };
        let span = operation(replica, name).attr("quartet.ack", ack.as_str());
        match &write.changes[..] {
            // The first byte of a stored key is its space.
            [Change::Put { key, .. } | Change::Delete { key }] => {
                with_key(span, key.get(1..).unwrap_or_default())
            }
            changes => span.attr("db.operation.batch.size", changes.len()),
        }
    })
}

/// The span of a read of `key`, or of a listing with the prefix `key`.
pub(super) fn read(replica: &ReplicaHandle, name: &'static str, key: &[u8]) -> OperationSpan {
    OperationSpan::child(|| with_key(operation(replica, name), key))
}

/// Ends a span with the outcome of its operation.
pub(super) fn finish<T>(span: OperationSpan, result: &Result<T>) {
    match result {
        Ok(_) => span.succeed(),
        // The detail of this problem quotes the key.
        Err(problem) if problem.code() == Code::PreconditionFailed && !trace::records_keys() => {
            span.fail(problem.code(), "a condition on a key's version failed");
        }
        Err(problem) => span.fail(problem.code(), &problem.details().detail),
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
