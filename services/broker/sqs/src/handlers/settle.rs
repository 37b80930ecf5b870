//! `DeleteMessage`, `ChangeMessageVisibility` and their batch forms.

use broker_core::delivery::settle::{SettleAction, SettleOutcome};
use broker_core::directory::QueueHandle;
use erased::join_all;
use messaging::ack::AckId;
use messaging::dispatch::Release;
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, bounded};
use crate::protocol::{Code, Fault, ReceiptHandle, check_batch};

/// Maximum visibility timeout, in seconds.
const MAX_TIMEOUT: u32 = 43_200;

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct SingleRequest {
    queue_url: Option<String>,
    #[serde(flatten)]
    entry: Entry,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct BatchRequest {
    queue_url: Option<String>,
    entries: Option<Vec<Entry>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Entry {
    id: Option<String>,
    receipt_handle: Option<String>,
    visibility_timeout: Option<i64>,
}

impl Entry {
    fn id(&self) -> &str {
        self.id.as_deref().unwrap_or_default()
    }

    fn handle(&self, queue: &QueueHandle) -> Result<ReceiptHandle, Fault> {
        let text = self.receipt_handle.as_deref();
        let text = text.ok_or_else(|| Fault::missing("ReceiptHandle"))?;
        ReceiptHandle::parse(text, queue.entry.group.0)
    }
}

pub(super) async fn delete(call: &Call, request: SingleRequest) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref())?;
    let handle = request.entry.handle(&queue)?;
    let outcomes = delete_all(call, &queue, &[handle.ack]).await?;
    outcomes.into_iter().collect::<Result<(), Fault>>()?;
    Ok(json!({}))
}

pub(super) async fn delete_batch(call: &Call, request: BatchRequest) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref())?;
    let entries = request.entries.unwrap_or_default();
    check_batch(entries.iter().map(Entry::id))?;
    let handles: Vec<_> = entries.iter().map(|entry| entry.handle(&queue)).collect();
    let acks: Vec<AckId> =
        handles.iter().filter_map(|handle| Some(handle.as_ref().ok()?.ack)).collect();
    let mut deleted = delete_all(call, &queue, &acks).await?.into_iter();
    let outcomes =
        handles.into_iter().map(|handle| handle.and_then(|_| deleted.next().unwrap_or(Ok(()))));
    Ok(batch_response(&entries, outcomes))
}

/// Returns one result per delivery. Deleting a message that no longer exists succeeds.
async fn delete_all(
    call: &Call,
    queue: &QueueHandle,
    acks: &[AckId],
) -> Result<Vec<Result<(), Fault>>, Fault> {
    if acks.is_empty() {
        return Ok(Vec::new());
    }
    call.attempts(|attempts, _| attempts.forget(acks));
    let ids: Vec<_> = acks.iter().map(|ack| Some(*ack)).collect();
    let is_fifo = queue.entry.config.fifo;
    let action = if is_fifo { SettleAction::Ack } else { SettleAction::AckLate };
    let outcomes = call.broker.queues.settle_jobs(&queue.name, &ids, action).await?;
    let outcome = |outcome| match outcome {
        SettleOutcome::Late if is_fifo => {
            let reason = "The receipt handle has expired.";
            Err(Fault::value("ReceiptHandle", "(as given)", reason))
        }
        SettleOutcome::Ok | SettleOutcome::Late | SettleOutcome::Unknown => Ok(()),
    };
    Ok(outcomes.into_iter().map(outcome).collect())
}

pub(super) async fn change(call: &Call, request: SingleRequest) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref())?;
    change_one(call, &queue, &request.entry).await?;
    Ok(json!({}))
}

pub(super) async fn change_batch(call: &Call, request: BatchRequest) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref())?;
    let entries = request.entries.unwrap_or_default();
    check_batch(entries.iter().map(Entry::id))?;
    let changes = entries.iter().map(|entry| change_one(call, &queue, entry));
    Ok(batch_response(&entries, join_all(changes).await))
}

async fn change_one(call: &Call, queue: &QueueHandle, entry: &Entry) -> Result<(), Fault> {
    let handle = entry.handle(queue)?;
    let timeout = bounded("VisibilityTimeout", entry.visibility_timeout, 0..=MAX_TIMEOUT)?;
    let timeout = timeout.ok_or_else(|| Fault::missing("VisibilityTimeout"))?;
    let timeout_ms = u64::from(timeout) * 1_000;
    if handle.exceeds_max_visibility(call.broker.node.now_ms(), timeout_ms) {
        let reason = "Total VisibilityTimeout for the message is beyond the limit [43200 seconds]";
        return Err(Fault::value("VisibilityTimeout", timeout, reason));
    }
    call.attempts(|attempts, _| attempts.forget(&[handle.ack]));
    let action = match timeout_ms {
        // The message becomes visible immediately, and the receive still counts.
        0 => SettleAction::Nack(Release::Failed { delay_ms: Some(0), reason: None }),
        timeout_ms => SettleAction::Extend { ack_timeout_ms: Some(timeout_ms) },
    };
    let queues = &call.broker.queues;
    let ids = [Some(handle.ack)];
    let mut outcomes = queues.settle_jobs(&queue.name, &ids, action).await?;
    if outcomes == [SettleOutcome::Late] && !queue.entry.config.fifo {
        // The first outcome stands if the leader runs a release without this action.
        let action = SettleAction::ExtendLate { ack_timeout_ms: Some(timeout_ms) };
        outcomes = queues.settle_jobs(&queue.name, &ids, action).await.unwrap_or(outcomes);
    }
    match outcomes.first() {
        Some(SettleOutcome::Ok) => Ok(()),
        Some(SettleOutcome::Late) => Err(Fault::new(
            Code::MessageNotInflight,
            "The message referred to is not in flight: its visibility timeout has expired.",
        )),
        Some(SettleOutcome::Unknown) | None => {
            let reason =
                "Message does not exist or is not available for visibility timeout change.";
            Err(Fault::value("ReceiptHandle", "(as given)", reason))
        }
    }
}

/// Encodes the per-entry results of a batch.
fn batch_response(
    entries: &[Entry],
    outcomes: impl IntoIterator<Item = Result<(), Fault>>,
) -> Value {
    let mut successful = Vec::new();
    let mut rejected = Vec::new();
    for (entry, outcome) in entries.iter().zip(outcomes) {
        match outcome {
            Ok(()) => successful.push(json!({ "Id": entry.id() })),
            Err(fault) => rejected.push(failed(entry.id(), &fault)),
        }
    }
    json!({ "Successful": successful, "Failed": rejected })
}

/// Encodes a `BatchResultErrorEntry`.
pub(super) fn failed(id: &str, fault: &Fault) -> Value {
    json!({
        "Id": id,
        "SenderFault": fault.code.is_sender_fault(),
        "Code": fault.code.query_code(),
        "Message": fault.message,
    })
}
