//! The spans of Redis commands, by OpenTelemetry's semantic conventions for Redis.
//!
//! RESP carries no trace context, so each span starts a trace.

use std::net::SocketAddr;

use chassis::operation_span::{KEY, OperationSpan};
use chassis::wire;
use redis::{Batch, Error, Output};
use telemetry::trace::{self, ActiveSpan, PROBLEM_CODE, Span, Value};

use super::metrics::known_code;

/// Creates the spans of one connection.
#[derive(Clone)]
pub(super) struct Tracer {
    node: String,
    client_address: SocketAddr,
    server_address: SocketAddr,
}

impl Tracer {
    pub(super) fn new(node: &str, accepted: &wire::Client) -> Self {
        Self {
            node: node.to_owned(),
            client_address: accepted.address,
            server_address: accepted.local_address,
        }
    }

    /// Starts the span of the commands of `batch` from the index `from` on.
    pub(super) fn start(&self, batch: &Batch, from: usize) -> OperationSpan {
        OperationSpan::start(self.describe(batch, from))
    }

    /// Records commands that need no keys, such as `PING` or `AUTH`, only if one has failed.
    pub(super) fn local_batch(&self, batch: &Batch, from: usize, output: &Output) {
        // On each new connection, clients try subcommands of `CLIENT` and ignore their errors.
        if !output.errors.is_empty() && batch.names().any(|name| name != "client") {
            record_error_replies(&mut self.describe(batch, from).start(), output);
        }
    }

    fn describe(&self, batch: &Batch, from: usize) -> Span {
        let count = batch.names().len() - from;
        let name = match batch.names().nth(from) {
            Some(name) if count == 1 => name,
            _ => "pipeline",
        };
        let span = Span::server(name);
        if !span.is_recorded() {
            return span;
        }
        let mut span = span
            .attr("quartet.protocol", Value::constant("redis"))
            .attr("db.system.name", Value::constant("redis"))
            .attr("db.operation.name", Value::constant(name))
            .attr("db.namespace", batch.database().to_string())
            .attr("client.address", self.client_address.ip().to_canonical())
            .attr("client.port", self.client_address.port())
            .attr("server.address", self.server_address.ip().to_canonical())
            .attr("server.port", self.server_address.port())
            .attr("quartet.node.id", &self.node);
        if count > 1 {
            span = span.attr("db.operation.batch.size", count);
        }
        if let Some(key) = batch.key().filter(|_| trace::records_keys()) {
            span = span.attr(KEY, String::from_utf8_lossy(key).into_owned());
        }
        span
    }
}

/// Ends the span of a batch. An `Err` is the node's reason not to run it, or not to confirm it.
pub(super) fn finish(mut span: OperationSpan, result: &Result<Output, Error>) {
    if let Some(span) = span.recorded() {
        match result {
            Ok(output) => record_error_replies(span, output),
            Err(error) => {
                let code = record_code(span, error);
                span.fail_with(code, error);
            }
        }
    }
    span.succeed();
}

/// The text of an error reply can quote a key or a value, so the span gets only the code.
fn record_error_replies(span: &mut ActiveSpan, output: &Output) {
    let Some(first) = output.errors.first() else { return };
    let code = record_code(span, first);
    let failed = output.errors.len();
    match output.count {
        1 => span.fail_with(code, format_args!("{code}: the command got an error reply")),
        total => span.fail_with(code, format_args!("{code}: {failed} of {total} commands failed")),
    }
}

fn record_code(span: &mut ActiveSpan, error: &Error) -> &'static str {
    let code = known_code(error).unwrap_or("_OTHER");
    span.set("db.response.status_code", Value::constant(code));
    span.set(PROBLEM_CODE, Value::constant(code));
    code
}
