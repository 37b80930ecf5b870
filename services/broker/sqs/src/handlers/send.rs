//! `SendMessage` and `SendMessageBatch`.

use broker_core::directory::QueueHandle;
use broker_core::encoding::message::NewJob;
use broker_core::idempotency::PublishKey;
use broker_core::queues::send::{Batch, check_deliverable};
use messaging::queue::SendReply;
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, settings};
use super::settle::failed;
use crate::protocol::{
    Code, Entry, Fault, Prepared, check_batch, message_id, prepare, sequence_number,
};

/// Maximum total size of the bodies and attributes of a batch.
const MAX_BATCH_BYTES: u64 = 1_048_576;

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ToQueue {
    queue_url: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ToQueueBatch {
    queue_url: Option<String>,
    entries: Option<Vec<Entry>>,
}

pub(super) async fn one(call: &Call, to: ToQueue, entry: Entry) -> Result<Value, Fault> {
    let queue = call.queue(to.queue_url.as_deref())?;
    let Prepared { job, body_md5, attributes_md5, system_md5, .. } =
        prepare(entry, &settings(&queue))?;
    let stored = send(call, &queue, vec![job]).await?;
    let digests =
        Digests { body: body_md5, attributes: attributes_md5, system_attributes: system_md5 };
    let stored = stored.first().ok_or_else(|| {
        Fault::new(Code::InternalFailure, "The queue returned no result for the message.")
    })?;
    Ok(sent(&queue, *stored, digests))
}

pub(super) async fn batch(call: &Call, request: ToQueueBatch) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref())?;
    let entries = request.entries.unwrap_or_default();
    check_batch(entries.iter().map(|entry| entry.id.as_deref().unwrap_or_default()))?;
    let settings = settings(&queue);
    let mut jobs = Vec::new();
    let mut accepted = Vec::new();
    let mut rejected = Vec::new();
    let mut bytes = 0;
    for mut entry in entries {
        let id = entry.id.take().unwrap_or_default();
        let prepared = prepare(entry, &settings).and_then(|prepared| {
            check_deliverable(&queue, &prepared.job)?;
            Ok(prepared)
        });
        match prepared {
            Ok(Prepared { job, body_md5, attributes_md5, system_md5, size }) => {
                bytes += size;
                jobs.push(job);
                let digests = Digests {
                    body: body_md5,
                    attributes: attributes_md5,
                    system_attributes: system_md5,
                };
                accepted.push((id, digests));
            }
            Err(fault) => rejected.push(failed(&id, &fault)),
        }
    }
    if bytes > MAX_BATCH_BYTES {
        let message = format!(
            "Batch requests cannot be longer than {MAX_BATCH_BYTES} bytes. You have sent {bytes} bytes."
        );
        return Err(Fault::new(Code::BatchRequestTooLong, message));
    }
    let stored = if jobs.is_empty() { Ok(Vec::new()) } else { send(call, &queue, jobs).await };
    let mut successful = Vec::new();
    match stored {
        Ok(stored) => {
            for ((id, digests), stored) in accepted.into_iter().zip(stored) {
                let mut entry = sent(&queue, stored, digests);
                entry["Id"] = id.into();
                successful.push(entry);
            }
        }
        // A full queue or a reached storage limit is transient. It fails the valid entries, and the
        // invalid ones keep their own errors.
        Err(fault) if fault.code == Code::RequestThrottled => {
            rejected.extend(accepted.iter().map(|(id, _)| failed(id, &fault)));
        }
        Err(fault) => return Err(fault),
    }
    Ok(json!({ "Successful": successful, "Failed": rejected }))
}

async fn send(
    call: &Call,
    queue: &QueueHandle,
    mut jobs: Vec<NewJob>,
) -> Result<Vec<SendReply>, Fault> {
    if let Some(header) = &call.trace_header {
        for job in &mut jobs {
            header.add_to(&mut job.message);
        }
    }
    let idempotency_key = call.retry_key.0.map(|key| PublishKey::of_jobs(key.text(), &jobs));
    let batch = Batch { jobs, idempotency_key };
    let (replies, _creator) = call.broker.queues.send(&queue.name, batch).await?;
    Ok(replies)
}

/// The MD5 digests with which a client verifies that its message has arrived intact.
struct Digests {
    body: String,
    attributes: Option<String>,
    system_attributes: Option<String>,
}

/// Encodes the result for one message.
fn sent(queue: &QueueHandle, stored: SendReply, digests: Digests) -> Value {
    let mut response = json!({ "MessageId": message_id(queue.entry.group.0, stored.id) });
    response["MD5OfMessageBody"] = digests.body.into();
    if let Some(digest) = digests.attributes {
        response["MD5OfMessageAttributes"] = digest.into();
    }
    if let Some(digest) = digests.system_attributes {
        response["MD5OfMessageSystemAttributes"] = digest.into();
    }
    if queue.entry.config.fifo {
        response["SequenceNumber"] = sequence_number(stored.id).into();
    }
    response
}
