//! Describes an SQS request on its server span, by OpenTelemetry's semantic conventions for SQS.

use http::Method;
use messaging::ids::Name;
use serde_json::Value;
use telemetry::trace::{self, annotate_request};

use super::response::{failed_entries, request_id};
use crate::protocol::{ACTIONS, Fault, QueueNaming};

/// Names the server span after the action, because all actions have the same method and path.
pub(super) fn describe_request(target: &str, action: Option<&str>) {
    if !trace::is_recorded() {
        return;
    }
    annotate_request("quartet.protocol", "sqs");
    annotate_request("rpc.system.name", "aws-api");
    annotate_request("aws.request_id", request_id());
    let Some(action) = action.filter(|action| ACTIONS.contains(action)) else {
        return annotate_request("rpc.method", "_OTHER");
    };
    telemetry::found_route(&Method::POST, || target.to_owned());
    annotate_request("rpc.method", format!("AmazonSQS/{action}"));
    annotate_request("messaging.system", "aws_sqs");
    annotate_request("messaging.operation.name", action);
    if let Some(kind) = operation_type(action) {
        annotate_request("messaging.operation.type", kind);
    }
}

pub(super) fn describe_queue(naming: &QueueNaming, queue: &Name) {
    if trace::is_recorded() {
        annotate_request("messaging.destination.name", queue.as_str());
        annotate_request("aws.sqs.queue.url", naming.url(queue));
    }
}

/// Describes the result of an action on messages. Unlike other requests, it also fails with a 4xx.
pub(super) fn describe_result(action: Option<&str>, result: &Result<Value, Fault>) {
    if !trace::is_recorded() || action.and_then(operation_type).is_none() {
        return;
    }
    match result {
        Ok(value) => describe_messages(value),
        // The text of a client's error can quote its message.
        Err(fault) if fault.status() < 500 => {
            let code = fault.code.shape();
            trace::fail_request(code, format_args!("{code}: the request was rejected"));
        }
        // The middleware fails the span of a 5xx.
        Err(_) => (),
    }
}

fn describe_messages(result: &Value) {
    let batch = result["Messages"].as_array().or(result["Successful"].as_array());
    if let Some(messages) = batch {
        annotate_request("messaging.batch.message_count", messages.len());
    }
    let message = match batch.map(Vec::as_slice) {
        Some([only]) => only,
        _ => result,
    };
    if let Some(id) = message["MessageId"].as_str() {
        annotate_request("messaging.message.id", id);
    }
    if let Some(code) = failed_entries(result).next() {
        let count = failed_entries(result).count();
        trace::fail_request(code, format_args!("{code}: {count} of the batch's entries failed"));
    }
}

/// Returns `None` for an action that concerns no message.
fn operation_type(action: &str) -> Option<&'static str> {
    match action {
        "SendMessage" | "SendMessageBatch" => Some("send"),
        "ReceiveMessage" => Some("receive"),
        "DeleteMessage"
        | "DeleteMessageBatch"
        | "ChangeMessageVisibility"
        | "ChangeMessageVisibilityBatch" => Some("settle"),
        _ => None,
    }
}
