//! Send: stores a batch in a queue with one atomic command.

use std::sync::Arc;

use api::broker::WouldSend;
use bytes::Bytes;
use messaging::config::QueueConfig;
use messaging::frame::{self, RecordSize, Records};
use messaging::ids::{Name, stable_hash};
use messaging::queue::{Outgoing, QueueCommand, QueueReply, SendRejection, SendReply, deferral};

use super::Queues;
use crate::directory::QueueHandle;
use crate::encoding::amqp;
use crate::encoding::message::{Creator, NewJob};
use crate::error::{LogError, MessageError};
use crate::idempotency::{PublishKey, keyed_payload};
use crate::retry::{Failure, Limit, Retry};
use crate::route::served_by::RequestScope;
use crate::route::{Deduplication, ROUTE_BACKOFF, ROUTE_TIMEOUT, Router};
use crate::trace;

/// A batch for one queue.
#[derive(Debug, Default)]
pub struct Batch {
    /// Not empty.
    pub jobs: Vec<NewJob>,
    /// A retry with the same key returns the first result.
    pub idempotency_key: Option<PublishKey>,
}

impl Queues {
    /// Stores a batch and returns once all of it is durable.
    pub fn send(
        &self,
        queue: &Name,
        batch: Batch,
    ) -> impl Future<Output = Result<(Vec<SendReply>, Creator), MessageError>> {
        self.send_with(queue, batch, None)
    }

    /// Like [`Self::send`]. A reply is exempt from the storage limits of its `request_queue`, because
    /// the consumer could otherwise not acknowledge the request and free space.
    pub(crate) async fn send_with(
        &self,
        queue: &Name,
        batch: Batch,
        request_queue: Option<&Name>,
    ) -> Result<(Vec<SendReply>, Creator), MessageError> {
        let start = self.node.clock.now();
        let queue = self.node.directory().queue(queue)?;
        let Batch { jobs, idempotency_key } = batch;
        for job in &jobs {
            check_deliverable(&queue, job)?;
        }
        let mut span =
            trace::publish(&self.node.tracer, &queue.name, jobs.iter().map(|job| &job.message));
        let creator = Creator::of(&span);
        let capacity = jobs.iter().map(|job| job.message.size_hint()).sum();
        let mut records = Records::with_capacity(capacity);
        let messages = jobs.into_iter().map(|job| outgoing(job, &creator, &mut records)).collect();
        let deduplication =
            if idempotency_key.is_some() { Deduplication::Keyed } else { Deduplication::None };
        let payload = keyed_payload(&self.node, idempotency_key.as_ref(), |idempotency_key| {
            let command = QueueCommand::Send { idempotency_key, messages };
            frame::encode(self.node.now_ms(), &command, &records)
        });
        let count = records.sizes.len() as u64;
        let bytes = records.len() as u64;
        let store = async {
            let limiter = &self.storage_limiter;
            let _storage_permit = match request_queue {
                Some(from) => limiter.admit_move(from, &queue.name, records.len()).await?,
                None => limiter.admit_to_queue(&queue.name, records.len()).await?,
            };
            propose(&self.router, &queue, payload, deduplication).await
        };
        let result = span.instrument(store).await;
        let result =
            result.map_err(|error| reject_oversized(error, count, bytes, &queue.entry.config));
        if let Ok(stored) = &result {
            let new = stored.iter().filter(|reply| !reply.duplicate).count() as u64;
            queue.metrics.sent(new, self.node.clock.now() - start);
            if let (Some(span), [one]) = (span.recorded(), &stored[..]) {
                span.set("messaging.message.id", one.id.0.to_string());
            }
        }
        trace::finish(span, &result);
        Ok((result?, creator))
    }

    /// Validates a send without storing it. The queue's capacity is not checked.
    pub fn dry_run_send(&self, queue: &Name, jobs: &[NewJob]) -> Result<WouldSend, MessageError> {
        let queue = self.node.directory().queue(queue)?;
        for job in jobs {
            check_deliverable(&queue, job)?;
        }
        let max = queue.entry.config.max_priority;
        if let Some(&NewJob { priority, .. }) = jobs.iter().find(|job| job.priority > max) {
            return Err(MessageError::Priority(SendRejection::Priority { priority, max }));
        }
        Ok(WouldSend {
            queue: queue.name.to_string(),
            count: jobs.len() as u64,
            leader: self.router.leader_name(&queue.route),
            replicas: self.router.replica_names(&queue.route),
        })
    }
}

/// Rejects a message that would expire before it is due, which a deferred one cannot.
pub fn check_deliverable(queue: &QueueHandle, job: &NewJob) -> Result<(), MessageError> {
    if deferral::decode(job.delay_ms).is_some() {
        return Ok(());
    }
    let checked = queue.entry.config.check_deliverable(job.delay_ms, job.ttl_ms);
    checked.map_err(|cause| MessageError::Undeliverable { queue: queue.name.clone(), cause })
}

/// Turns a retryable `QueueFull` into a permanent error if the send exceeds the queue's total
/// capacity.
pub(crate) fn reject_oversized(
    error: MessageError,
    len: u64,
    bytes: u64,
    config: &QueueConfig,
) -> MessageError {
    let MessageError::QueueFull { queue, rejection } = error else { return error };
    let rejection = if len > config.max_messages {
        SendRejection::TooMany { len, max: config.max_messages }
    } else if bytes > config.max_bytes {
        SendRejection::TooBig { bytes, max: config.max_bytes }
    } else {
        return MessageError::QueueFull { queue, rejection };
    };
    MessageError::ExceedsCapacity { queue, rejection }
}

fn outgoing(mut job: NewJob, creator: &Creator, records: &mut Records) -> Outgoing {
    let options = take_options(&mut job);
    let (envelope, body) = job.message.envelope(creator);
    records.push(&envelope, &body);
    Outgoing { size: *records.sizes.last().expect("a record was just pushed"), ..options }
}

/// Returns the options of a job, without a size, and stores its correlation id in its message.
pub(crate) fn take_options(job: &mut NewJob) -> Outgoing {
    let correlation = job.correlation_id.as_deref().map(|id| stable_hash(id.as_bytes()));
    job.message.set_correlation_id(job.correlation_id.take());
    let group = job.message.key.as_deref().map(|key| amqp::group_of(key, &job.message.attributes));
    Outgoing {
        size: RecordSize::default(),
        priority: job.priority,
        delay_ms: job.delay_ms,
        ttl_ms: job.ttl_ms,
        dedup_id: job.dedup_id.take(),
        group,
        source: None,
        dead_lettered: false,
        correlation,
    }
}

/// Proposes an encoded send and converts its reply.
pub(crate) async fn propose(
    router: &Arc<Router>,
    queue: &Arc<QueueHandle>,
    payload: Bytes,
    deduplication: Deduplication,
) -> Result<Vec<SendReply>, MessageError> {
    let _permit = queue.admission.admit(payload.len()).await?;
    let payload = router.node.retaining_keys(payload);
    let attempt = || router.propose_messages(queue, payload.clone(), deduplication, RequestScope);
    let mut reply = attempt().await?;
    // A new queue is visible shortly before its leader has logged its configuration.
    let mut retry = Retry::new(ROUTE_BACKOFF, Limit::AfterFailure(ROUTE_TIMEOUT));
    while matches!(reply, QueueReply::Refused(SendRejection::Unconfigured)) {
        let delay = retry.next(LogError::NoLeader { hint: None }, Failure::Transient)?;
        Box::pin(queue.route.wait_for_leader_change(delay)).await;
        reply = attempt().await?;
    }
    match reply {
        QueueReply::Sent(replies) => Ok(replies),
        QueueReply::Refused(
            rejection @ (SendRejection::TooMany { .. } | SendRejection::TooBig { .. }),
        ) => Err(MessageError::QueueFull { queue: queue.name.clone(), rejection }),
        QueueReply::Refused(rejection @ SendRejection::Priority { .. }) => {
            Err(MessageError::Priority(rejection))
        }
        QueueReply::KeyLimit => Err(MessageError::KeyLimit),
        QueueReply::OtherMessages => Err(MessageError::IdempotencyMismatch),
        _ => Err(LogError::UnexpectedReply.into()),
    }
}
