//! The SQS message move task actions, which map to redrive tasks.

use std::sync::Arc;

use broker_core::directory::{GroupId, QueueHandle};
use broker_core::error::{MessageError, NotFound};
use broker_core::idempotency::Target;
use messaging::queue::{MoveOrder, MoveState, MoveTask};
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, bounded};
use crate::protocol::{Code, Fault, Task};

/// Maximum rate, in messages per second.
const MAX_RATE: u32 = 500;
const MAX_RESULTS: u32 = 10;

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Request {
    source_arn: Option<String>,
    destination_arn: Option<String>,
    max_number_of_messages_per_second: Option<i64>,
    task_handle: Option<String>,
    max_results: Option<i64>,
}

/// Looks up and authorizes the queue of an ARN.
fn queue_of(call: &Call, arn: Option<&str>, parameter: &str) -> Result<Arc<QueueHandle>, Fault> {
    let arn = arn.filter(|arn| !arn.is_empty()).ok_or_else(|| Fault::missing(parameter))?;
    if !arn.starts_with("arn:") {
        return Err(Fault::value(parameter, arn, "The value is not an ARN."));
    }
    let name = call.naming.queue_of_arn(arn);
    if let Some(name) = &name {
        call.allow(name)?;
    }
    let queue = match name.map(|name| call.broker.node.directory().queue(&name)) {
        Some(Err(NotFound::NotCaughtUp)) => return Err(NotFound::NotCaughtUp.into()),
        found => found.and_then(Result::ok),
    };
    queue.ok_or_else(|| {
        let message =
            format!("The resource that you specified for the {parameter} parameter doesn't exist.");
        Fault::new(Code::ResourceNotFoundException, message)
    })
}

/// Returns the source queue, which must be a dead-letter queue.
fn source(call: &Call, request: &Request) -> Result<Arc<QueueHandle>, Fault> {
    let queue = queue_of(call, request.source_arn.as_deref(), "SourceArn")?;
    let directory = call.broker.node.complete_directory()?;
    if directory.dead_letter_queues().any(|name| *name == queue.name) {
        return Ok(queue);
    }
    let message = "Source queue must be configured as a Dead Letter Queue.";
    Err(Fault::new(Code::InvalidParameterValue, message))
}

pub(super) async fn start(call: &Call, request: Request) -> Result<Value, Fault> {
    let from = source(call, &request)?;
    let to = match request.destination_arn.as_deref().filter(|arn| !arn.is_empty()) {
        None => {
            call.allow_returning(&from.name).await?;
            None
        }
        Some(arn) => {
            let to = queue_of(call, Some(arn), "DestinationArn")?;
            if to.name == from.name {
                let message = "Source queue arn and destination queue arn cannot be the same.";
                return Err(Fault::new(Code::InvalidParameterValue, message));
            }
            if to.entry.config.fifo != from.entry.config.fifo {
                let message = "Source and destination must be of the same type, FIFO or standard.";
                return Err(Fault::new(Code::InvalidParameterValue, message));
            }
            Some(to.name.clone())
        }
    };
    let rate = request.max_number_of_messages_per_second;
    let rate = bounded("MaxNumberOfMessagesPerSecond", rate, 1..=MAX_RATE)?;
    let order = MoveOrder { to, rate, ..MoveOrder::default() };
    let keyed = call.retry_key.with_body(&(&from.name, &order));
    let keyed = call.broker.idempotency.for_target(Target::Queue(&from.name), keyed).await?;
    let start = |id| call.broker.queues.start_redrive_task(&from.name, order, id);
    match call.broker.idempotency.once(keyed, start).await {
        Ok(task) => {
            let task = Task { group: from.entry.group.0, id: task.id };
            Ok(json!({ "TaskHandle": task.text() }))
        }
        Err(MessageError::RedriveRunning { .. }) => Err(Fault::new(
            Code::UnsupportedOperation,
            "There is already a task running. Only one active task is allowed for a source queue \
             arn at a given time.",
        )),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn cancel(call: &Call, request: Request) -> Result<Value, Fault> {
    let handle = request.task_handle.ok_or_else(|| Fault::missing("TaskHandle"))?;
    let task = Task::parse(&handle)?;
    let not_found = || Fault::new(Code::ResourceNotFoundException, "Task does not exist.");
    let queue = call.broker.node.directory().queue_in(GroupId(task.group)).ok_or_else(not_found)?;
    call.allow(&queue.name)?;
    let tasks = call.broker.queues.redrive_tasks(&queue.name).await?;
    let current = tasks.iter().find(|other| other.id == task.id).ok_or_else(not_found)?;
    if current.state != MoveState::Running {
        let message = "Only active tasks can be cancelled.";
        return Err(Fault::new(Code::UnsupportedOperation, message));
    }
    match call.broker.queues.cancel_redrive_task(&queue.name, task.id).await {
        Ok(task) => Ok(json!({ "ApproximateNumberOfMessagesMoved": task.moved })),
        Err(MessageError::NoRedriveTask { .. }) => Err(not_found()),
        Err(error) => Err(error.into()),
    }
}

/// `ListMessageMoveTasks`: returns the newest tasks first.
pub(super) async fn list(call: &Call, request: Request) -> Result<Value, Fault> {
    let max = bounded("MaxResults", request.max_results, 1..=MAX_RESULTS)?.unwrap_or(1);
    let queue = queue_of(call, request.source_arn.as_deref(), "SourceArn")?;
    let tasks = call.broker.queues.redrive_tasks(&queue.name).await?;
    let tasks = tasks.iter().rev().take(max as usize);
    let results: Vec<_> = tasks.map(|task| task_view(call, &queue, task)).collect();
    Ok(json!({ "Results": results }))
}

fn task_view(call: &Call, queue: &QueueHandle, task: &MoveTask) -> Value {
    let status = match task.state {
        MoveState::Running => "RUNNING",
        MoveState::Done => "COMPLETED",
        MoveState::Cancelled => "CANCELLED",
        MoveState::Failed => "FAILED",
    };
    let mut result = json!({
        "Status": status,
        "SourceArn": call.naming.arn(&queue.name),
        "ApproximateNumberOfMessagesMoved": task.moved,
        "ApproximateNumberOfMessagesToMove": task.moved + task.left + task.ahead(),
        "StartedTimestamp": call.broker.node.skew().to_wall(task.begun_ms),
    });
    if task.state == MoveState::Running {
        let task = Task { group: queue.entry.group.0, id: task.id };
        result["TaskHandle"] = task.text().into();
    }
    if let Some(to) = &task.order.to {
        result["DestinationArn"] = call.naming.arn(to).into();
    }
    if let Some(rate) = task.order.rate {
        result["MaxNumberOfMessagesPerSecond"] = rate.into();
    }
    if let (MoveState::Failed, Some(reason)) = (task.state, &task.reason) {
        result["FailureReason"] = reason.as_str().into();
    }
    result
}
