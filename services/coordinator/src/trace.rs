//! Spans of store operations, by the OpenTelemetry semantic conventions for databases.

use chassis::operation_span::{KEY, OperationSpan};
use chassis::problem::Problem;
use telemetry::trace::{self, Span, Value};

use crate::error::{Failure, ToProblem as _, reply_problem};
use crate::store::consul::{ConsulCommand, ConsulError, ConsulReply};
use crate::store::{Command, KeyRange, NodeCommand, Op, Reply, Txn};

const SYSTEM: &str = "quartet.coordinator";

/// Starts the span of a command. Background commands, such as lease expiry, have none.
pub(crate) fn command(command: &Command) -> OperationSpan {
    OperationSpan::child(|| describe(command))
}

pub(crate) fn node_command(command: &NodeCommand) -> OperationSpan {
    OperationSpan::child(|| operation(command.name()))
}

fn describe(command: &Command) -> Span {
    match command {
        Command::Once { command, .. } => describe(command),
        Command::Txn(txn) => describe_txn(txn),
        Command::Revoke { id } | Command::KeepAlive { id } => {
            operation(command.name()).attr("quartet.lease.id", id.to_string())
        }
        Command::Enqueue(waiter) => with_key(operation("waiter add"), &waiter.name),
        Command::Leave { key, .. } => with_key(operation("waiter remove"), key),
        _ => operation(command.name()),
    }
}

/// A put or delete is stored as a transaction, but its span has the name that the client knows.
fn describe_txn(txn: &Txn) -> Span {
    match (&txn.success[..], txn.compares.len()) {
        ([Op::Put(put)], 0) => with_key(operation("put"), &put.key),
        ([Op::Delete(delete)], 0) => with_key(operation("delete"), delete.range.start()),
        (success, compares) => {
            let span = operation("txn")
                .attr("quartet.txn.compares", compares)
                .attr("quartet.txn.operations", success.len() + txn.failure.len());
            match success {
                [Op::Put(put)] => with_key(span, &put.key),
                [Op::Delete(delete)] => with_key(span, delete.range.start()),
                _ => span,
            }
        }
    }
}

/// Starts the span of acquiring a lock or winning an election, including the wait.
pub(crate) fn acquire(name: &[u8]) -> OperationSpan {
    OperationSpan::child(|| with_key(operation("acquire"), name))
}

/// Describes a read on the request's server span. A read takes no log entry and has no span of its
/// own.
pub(crate) fn read(range: &KeyRange) {
    if !trace::is_recorded() {
        return;
    }
    let name = if matches!(range, KeyRange::One(_)) { "get" } else { "range" };
    trace::annotate_request("db.system.name", Value::constant(SYSTEM));
    trace::annotate_request("db.operation.name", Value::constant(name));
    if trace::records_keys() {
        trace::annotate_request(KEY, String::from_utf8_lossy(range.start()).into_owned());
    }
}

/// Describes a response to the archiver on the request's server span.
pub(crate) fn archive(name: &'static str, checkpoint: &archive::Checkpoint) {
    if trace::is_recorded() {
        trace::annotate_request("db.system.name", Value::constant(SYSTEM));
        trace::annotate_request("db.operation.name", Value::constant(name));
        trace::annotate_request("quartet.archive.position", checkpoint.position.clone());
    }
}

/// Ends the span of a command. A transaction whose comparisons do not hold has not failed.
pub(crate) fn finish(mut span: OperationSpan, outcome: Result<&Reply, Failure>) {
    let Some(recorded) = span.recorded() else { return span.succeed() };
    if let Ok(Reply::Txn(Ok(result))) = outcome {
        recorded.set("quartet.revision", result.revision.0);
        recorded.set("quartet.txn.succeeded", result.succeeded);
    }
    match outcome.map_or_else(|failure| Some(Problem::from(failure)), reply_problem) {
        Some(problem) => span.fail(problem.code(), &problem.details().detail),
        None => span.succeed(),
    }
}

/// Starts the span of a Consul command.
pub(crate) fn consul_command(command: &ConsulCommand) -> OperationSpan {
    OperationSpan::child(|| match command {
        ConsulCommand::Kv(ops) | ConsulCommand::Release(ops) if ops.len() == 1 => {
            with_key(operation(command.name()), &ops[0].key)
        }
        _ => operation(command.name()),
    })
}

/// Ends the span of a Consul command. The client's own mistakes appear on the server span only,
/// because their texts name its keys.
pub(crate) fn finish_consul(
    span: OperationSpan,
    outcome: Result<&Result<ConsulReply, ConsulError>, Failure>,
) {
    let problem = match outcome {
        Err(failure) => Problem::from(failure),
        Ok(Err(ConsulError::Denied(denied))) => Failure::Denied(*denied).into(),
        Ok(Err(ConsulError::NoSpace(error))) => error.problem(),
        Ok(_) => return span.succeed(),
    };
    span.fail(problem.code(), &problem.details().detail);
}

fn operation(name: &'static str) -> Span {
    Span::internal(name)
        .attr("db.system.name", Value::constant(SYSTEM))
        .attr("db.operation.name", Value::constant(name))
}

fn with_key(span: Span, key: &[u8]) -> Span {
    if trace::records_keys() {
        span.attr(KEY, String::from_utf8_lossy(key).into_owned())
    } else {
        span
    }
}
