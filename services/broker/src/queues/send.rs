//! Sending to a queue: one command, stored whole or refused whole.

use std::sync::Arc;

use bytes::Bytes;
use messaging::config::QueueConfig;
use messaging::frame::{self, Record, Records};
use messaging::ids::{Name, stable_hash};
use messaging::queue::{Outgoing, QueueCommand, QueueReply, Refused, SendReply};

use crate::broker::Broker;
use crate::directory::QueueHandle;
use crate::encoding::message::{Creator, NewMessage};
use crate::error::{LogError, MessageError};
use crate::trace;

/// A message for a queue. The key of `message` is its group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NewJob {
    /// The message itself.
    pub message: NewMessage,
    /// Higher goes first.
    pub priority: u8,
    /// Not before this much later; absent: as the queue says.
    pub delay_ms: Option<u64>,
    /// Not from this much later on.
    pub ttl_ms: Option<u64>,
    /// Stored once within the queue's window.
    pub dedup_id: Option<String>,
    /// What it answers.
    pub correlation_id: Option<String>,
}

/// A batch for one queue.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    /// At least one.
    pub jobs: Vec<NewJob>,
    /// A repeat under the same key answers the first result.
    pub idempotency_key: Option<String>,
}

impl Broker {
    /// Stores a batch. Answers once all of it is on disk.
    pub(crate) async fn send(
        &self,
        queue: &Name,
        batch: Batch,
    ) -> Result<(Vec<SendReply>, Creator), MessageError> {
        let begun = self.shared.clock.now();
        let queue = self.directory().queue(queue)?;
        let Batch { jobs, idempotency_key } = batch;
        jobs.iter().try_for_each(|job| queue.check_deliverable(job))?;
        let mut span = trace::publish(&queue.name, jobs.iter().map(|job| &job.message));
        let creator = Creator::of(&span);
        let room = jobs.iter().map(|job| job.message.room()).sum();
        let mut records = Records::with_capacity(room);
        let messages = jobs.into_iter().map(|job| outgoing(job, &creator, &mut records)).collect();
        let is_keyed = idempotency_key.is_some();
        let command = QueueCommand::Send { idempotency_key, messages };
        let payload = frame::encode(self.now_ms(), &command, &records);
        let size = (records.sizes.len() as u64, records.len() as u64);
        let result = span.instrument(propose(self, &queue, (payload, is_keyed))).await;
        let result = result.map_err(|error| never(error, size, &queue.entry.config));
        if let Ok(stored) = &result {
            let new = stored.iter().filter(|reply| !reply.duplicate).count() as u64;
            queue.metrics.sent(new, self.shared.clock.now() - begun);
            if let (Some(span), [one]) = (span.recorded(), &stored[..]) {
                span.set("messaging.message.id", one.id.0.to_string());
            }
        }
        trace::finish(span, &result);
        Ok((result?, creator))
    }
}

impl QueueHandle {
    /// Rejects a message that would expire before it is due.
    pub(crate) fn check_deliverable(&self, job: &NewJob) -> Result<(), MessageError> {
        let checked = self.entry.config.check_deliverable(job.delay_ms, job.ttl_ms);
        checked.map_err(|cause| MessageError::Undeliverable { queue: self.name.clone(), cause })
    }
}

/// What a queue was too full for comes again later, unless it is more than the queue may ever hold.
fn never(error: MessageError, (len, bytes): (u64, u64), config: &QueueConfig) -> MessageError {
    let MessageError::QueueFull { queue, refused } = error else { return error };
    let (max_messages, max_bytes) = (config.max_messages, config.max_bytes);
    if len > max_messages {
        MessageError::TooMuch { queue, refused: Refused::TooMany { len, max: max_messages } }
    } else if bytes > max_bytes {
        MessageError::TooMuch { queue, refused: Refused::TooBig { bytes, max: max_bytes } }
    } else {
        MessageError::QueueFull { queue, refused }
    }
}

fn outgoing(mut job: NewJob, creator: &Creator, records: &mut Records) -> Outgoing {
    let correlation = job.correlation_id.as_deref().map(|id| stable_hash(id.as_bytes()));
    job.message.note_correlation(job.correlation_id);
    let group = job.message.key.as_deref().map(|group| stable_hash(group.as_bytes()));
    let (envelope, body) = job.message.envelope(creator);
    records.push(&envelope, &body);
    Outgoing {
        size: *records.sizes.last().expect("a record was just pushed"),
        priority: job.priority,
        delay_ms: job.delay_ms,
        ttl_ms: job.ttl_ms,
        dedup_id: job.dedup_id,
        group,
        source: None,
        dead_lettered: false,
        correlation,
    }
}

/// Proposes a send, encoded, and whether it has a key; reads its reply.
pub(crate) async fn propose(
    broker: &Broker,
    queue: &Arc<QueueHandle>,
    new: (Bytes, bool),
) -> Result<Vec<SendReply>, MessageError> {
    match broker.propose_new(queue, new).await? {
        QueueReply::Sent(replies) => Ok(replies),
        QueueReply::Refused(refused @ (Refused::TooMany { .. } | Refused::TooBig { .. })) => {
            Err(MessageError::QueueFull { queue: queue.name.clone(), refused })
        }
        QueueReply::Refused(refused @ Refused::Priority { .. }) => {
            Err(MessageError::Priority(refused))
        }
        QueueReply::OtherMessages => Err(MessageError::OtherMessages),
        // Its leader tells it in a moment; whoever has made the queue is answered after that.
        QueueReply::Refused(Refused::Unconfigured) => Err(LogError::NoLeader { hint: None }.into()),
        _ => Err(LogError::Misunderstood.into()),
    }
}

/// A message that is moved here from elsewhere.
pub(crate) struct Moved {
    pub record: Record,
    /// Its size is found out here.
    pub outgoing: Outgoing,
}

/// How far a move came.
#[derive(Debug)]
pub(crate) struct Fitted {
    /// So many messages are there, the first ones.
    pub count: usize,
    /// Why the others are not: there is no room for the next one.
    pub full: Option<MessageError>,
}

/// Stores messages that are moved from elsewhere, as many as there is room for: in as many commands
/// as their bytes need. Those that name their source are stored once, however often this is repeated.
pub(crate) async fn store_moved(
    broker: &Broker,
    target: &Arc<QueueHandle>,
    moved: &[Moved],
) -> Result<Fitted, MessageError> {
    let (mut count, mut most) = (0, usize::MAX);
    while count < moved.len() {
        let (len, payload) = command(broker, moved[count..].iter().take(most));
        match propose(broker, target, (payload, false)).await {
            Ok(_) => count += len,
            // A command is taken whole or not at all: fewer may fit.
            Err(MessageError::QueueFull { .. }) if len > 1 => most = len / 2,
            Err(full @ MessageError::QueueFull { .. }) => {
                return Ok(Fitted { count, full: Some(full) });
            }
            Err(error) => return Err(error),
        }
    }
    Ok(Fitted { count, full: None })
}

/// One that stores the first of these, and how many.
fn command<'a>(broker: &Broker, moved: impl Iterator<Item = &'a Moved>) -> (usize, Bytes) {
    /// It ends with the message that reaches so many bytes.
    const MAX_BYTES: usize = 1 << 20;
    let (mut records, mut messages) = (Records::default(), Vec::new());
    for Moved { record, outgoing } in moved {
        records.push(&record.envelope, &record.body);
        let size = *records.sizes.last().expect("a record was just pushed");
        messages.push(Outgoing { size, ..outgoing.clone() });
        if records.len() >= MAX_BYTES {
            break;
        }
    }
    let len = messages.len();
    let command = QueueCommand::Send { idempotency_key: None, messages };
    (len, frame::encode(broker.now_ms(), &command, &records))
}
