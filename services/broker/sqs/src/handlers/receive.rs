//! `ReceiveMessage`.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use broker_core::delivery::long_poll::{ReceiveOptions, WaitLimit};
use broker_core::delivery::settle::{SettleAction, SettleOutcome};
use broker_core::directory::QueueHandle;
use broker_core::queues::receive::Job;
use chassis::connections::Resource;
use messaging::ids::{MessageId, Millis, Name};
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, bounded, settings};
use crate::protocol::{
    AttributeFilter, CachedReceive, Code, Fault, ReceiptHandle, System, SystemNames, check_token,
    message_id, of_attributes, of_body, sequence_number,
};

/// Limits of one receive. The wait and the visibility timeout are in seconds.
const MAX_MESSAGES: u32 = 10;
const MAX_WAIT: u32 = 20;
const MAX_TIMEOUT: u32 = 43_200;

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Request {
    queue_url: Option<String>,
    max_number_of_messages: Option<i64>,
    visibility_timeout: Option<i64>,
    wait_time_seconds: Option<i64>,
    message_attribute_names: Option<Vec<String>>,
    message_system_attribute_names: Option<Vec<String>>,
    attribute_names: Option<Vec<String>>,
    receive_request_attempt_id: Option<String>,
}

/// Encodes the messages of one response with the requested attributes.
struct MessageEncoder<'a> {
    call: &'a Call,
    queue: &'a QueueHandle,
    filter: AttributeFilter,
    names: SystemNames,
    now: Millis,
}

pub(super) async fn receive(call: &Call, request: Request) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref())?;
    if queue.is_locked_against(None) {
        let reason = "The queue is exclusive to the AMQP connection that declared it.";
        return Err(Fault::new(Code::UnsupportedOperation, reason));
    }
    let resource = Resource::new("queue", queue.name.as_str().as_bytes());
    let _consumption = call.consumer.poll(super::PROTOCOL, resource);
    let settings = settings(&queue);
    let max = bounded("MaxNumberOfMessages", request.max_number_of_messages, 1..=MAX_MESSAGES)?;
    let wait = u32::try_from(settings.wait_seconds()).unwrap_or(MAX_WAIT);
    let wait = bounded("WaitTimeSeconds", request.wait_time_seconds, 0..=MAX_WAIT)?.unwrap_or(wait);
    let timeout = bounded("VisibilityTimeout", request.visibility_timeout, 0..=MAX_TIMEOUT)?;
    let ack_timeout_ms =
        timeout.map_or(settings.config.policy.ack_timeout_ms, |seconds| u64::from(seconds) * 1_000);
    let legacy = request.attribute_names.iter().flatten();
    let names =
        SystemNames::new(legacy.chain(request.message_system_attribute_names.iter().flatten()))?;
    let filter = AttributeFilter::new(request.message_attribute_names.unwrap_or_default());
    let attempt = attempt(&queue, request.receive_request_attempt_id)?;
    let attempt = attempt.map(|(group, id)| (group, call.scoped(id)));
    if let Some(cached) = cached_response(call, &queue, attempt.as_ref(), ack_timeout_ms).await? {
        return Ok((*cached).clone());
    }
    let wait_limit = WaitLimit { wait: Duration::from_secs(wait.into()), deadline: call.deadline };
    let max = max.unwrap_or(1) as usize;
    let options = ReceiveOptions { max, ack_timeout_ms: Some(ack_timeout_ms), wait_limit };
    let jobs = call.broker.queues.receive(&queue.name, options).await?;
    if jobs.is_empty() {
        check_in_flight(call, &queue).await?;
        return Ok(json!({}));
    }
    let acks = jobs.iter().map(|job| job.ack_id).collect();
    let bytes = jobs.iter().map(|job| job.record.body.len() + 1_024).sum();
    let encoder =
        MessageEncoder { call, queue: &queue, filter, names, now: call.broker.node.now_ms() };
    let messages: Vec<_> = jobs.into_iter().map(|job| encoder.encode(job)).collect();
    let response = json!({ "Messages": messages });
    if let Some(attempt) = attempt {
        let response = Arc::new(response.clone());
        let cached_receive = CachedReceive { acks, response, bytes };
        call.attempts(|attempts, now| attempts.put(now, attempt, cached_receive));
    }
    Ok(response)
}

/// Fails an empty receive if the `MaxInFlight` limit caused it. A FIFO queue just returns fewer
/// messages.
async fn check_in_flight(call: &Call, queue: &Arc<QueueHandle>) -> Result<(), Fault> {
    let config = &queue.entry.config;
    if config.fifo {
        return Ok(());
    }
    let Some(max) = config.max_in_flight else { return Ok(()) };
    let stats = call.broker.queues.queue_stats(queue).await?;
    let in_flight: u64 = stats.depths.iter().map(|depth| depth.in_flight).sum();
    let ready: u64 = stats.depths.iter().map(|depth| depth.ready).sum();
    if ready == 0 || in_flight < max {
        return Ok(());
    }
    let message = format!(
        "{in_flight} messages are in flight, which is the MaxInFlight limit. Delete some messages first."
    );
    Err(Fault::new(Code::OverLimit, message))
}

/// Validates `ReceiveRequestAttemptId` and returns its cache key. As on AWS, a standard queue
/// ignores it.
fn attempt(queue: &QueueHandle, id: Option<String>) -> Result<Option<(u64, String)>, Fault> {
    if !queue.entry.config.fifo {
        return Ok(None);
    }
    let Some(id) = id else { return Ok(None) };
    check_token("ReceiveRequestAttemptId", &id)?;
    Ok(Some((queue.entry.group.0, id)))
}

/// Returns the cached response of a retried attempt if all its messages are still in flight, and
/// restarts their visibility timeouts.
async fn cached_response(
    call: &Call,
    queue: &QueueHandle,
    attempt: Option<&(u64, String)>,
    ack_timeout_ms: u64,
) -> Result<Option<Arc<Value>>, Fault> {
    let Some(attempt) = attempt else { return Ok(None) };
    let cached = call.attempts(|attempts, now| attempts.get(now, attempt));
    let Some(CachedReceive { acks, response, .. }) = cached else { return Ok(None) };
    let ids: Vec<_> = acks.iter().map(|ack| Some(*ack)).collect();
    let action = SettleAction::Extend { ack_timeout_ms: Some(ack_timeout_ms) };
    let outcomes = call.broker.queues.settle_jobs(&queue.name, &ids, action).await?;
    Ok(outcomes.iter().all(|outcome| *outcome == SettleOutcome::Ok).then_some(response))
}

impl MessageEncoder<'_> {
    fn encode(&self, job: Job) -> Value {
        let Job { ack_id, receipt, record } = job;
        let handle = ReceiptHandle { ack: ack_id, received_ms: self.now };
        let group = self.queue.entry.group.0;
        let id = MessageId(receipt.taken.id);
        let stored = &receipt.stored;
        // A dead letter keeps its original message id.
        let sqs_id = match &stored.source {
            Some(source) if source.subscription == 0 => {
                message_id(source.group, MessageId(source.message))
            }
            _ => message_id(group, id),
        };
        let envelope = &record.envelope;
        let is_fifo = self.queue.entry.config.fifo;
        // SQS counts receives across queues. A redriven message has no source and starts at 0.
        let dead_letter = envelope.dead_letter.as_ref().filter(|_| stored.source.is_some());
        let earlier_receives = dead_letter.map_or(0, |note| note.deliveries);
        let attribute = |name: &str| envelope.attribute(name).map(str::to_owned);
        let system = System {
            sender: self.call.naming.account.clone(),
            sent_ms: self.call.broker.node.skew().to_wall(stored.sent_ms),
            received: receipt.taken.delivery.saturating_add(earlier_receives),
            first_ms: self.call.broker.node.skew().to_wall(receipt.first_ms),
            sequence: is_fifo.then(|| sequence_number(id)),
            group: envelope.key.clone().or_else(|| attribute(System::GROUP)),
            dedup_id: attribute(System::DEDUP_ID),
            trace: attribute(System::TRACE),
            dead_letter_source: stored.source.and_then(|_| self.dead_letter_source(envelope)),
        };
        let mut attributes = self.filter.of(envelope);
        let body = match std::str::from_utf8(&record.body) {
            Ok(text) => text.to_owned(),
            // The message came from the native API. SQS bodies are text, so an attribute marks the
            // encoding.
            Err(_) => {
                let (name, encoding) = crate::protocol::base64_encoding();
                attributes.insert(name, encoding);
                BASE64.encode(&record.body)
            }
        };
        let mut message = json!({
            "MessageId": sqs_id,
            "ReceiptHandle": handle.text(),
            "MD5OfBody": of_body(&body),
            "Body": body,
        });
        let system = system.show(&self.names);
        if !system.is_empty() {
            message["Attributes"] = json!(system);
        }
        let named = attributes.iter().map(|(name, attribute)| (name.as_str(), attribute));
        if let Some(digest) = of_attributes(named) {
            message["MD5OfMessageAttributes"] = digest.into();
            let wire = attributes.iter().map(|(name, attribute)| (name, attribute.wire()));
            let wire: std::collections::BTreeMap<_, _> = wire.collect();
            message["MessageAttributes"] = json!(wire);
        }
        message
    }

    fn dead_letter_source(&self, envelope: &messaging::frame::Envelope) -> Option<String> {
        let source = envelope.dead_letter.as_ref()?.source.strip_prefix("queue/")?;
        let source = Name::extended(source).ok()?;
        Some(self.call.naming.arn(&source))
    }
}
