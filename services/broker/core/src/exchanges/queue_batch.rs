//! Stores the batch of a batcher in a queue.

use std::borrow::Cow;
use std::sync::Arc;

use messaging::frame::{self, Records};
use messaging::ids::Name;
use messaging::queue::{
    BatchSequence, LengthOverflow, Outgoing, QueueCommand, SendRejection, SendReply,
};

use super::Exchanges;
use super::batcher::{PendingCopy, drop_unbound, finish, finish_stored, finish_where};
use super::direct::Position;
use super::ticket::Outcome;
use crate::directory::QueueHandle;
use crate::error::{LogError, MessageError, NotFound};
use crate::features::Feature;
use crate::queues::send;
use crate::route::Deduplication;

impl Exchanges {
    /// Records an outcome for every copy. A send is atomic, so a batch that does not fit is split.
    pub(super) async fn store_in_queue(&self, name: &Name, mut batch: Vec<PendingCopy>) {
        let mut max_len = batch.len();
        loop {
            let queue = self.node.directory().queues.get(name).cloned();
            drop_unbound(&mut batch, queue.as_ref().map(|queue| queue.id()));
            let Some(queue) = queue.filter(|_| !batch.is_empty()) else { return };
            let len = max_len.min(batch.len());
            match self.send_copies(&queue, &batch[..len]).await {
                Ok(replies) => {
                    finish_stored(&mut batch, len, replies.iter().map(Position::in_queue))
                }
                // An earlier attempt was rejected, and its reply was lost.
                Err(MessageError::IdempotencyMismatch) => {}
                Err(_) if self.was_replaced(&queue) => {}
                Err(
                    MessageError::QueueFull { .. }
                    | MessageError::Log(LogError::TooLarge { .. }, _),
                ) if len > 1 => max_len = len / 2,
                Err(MessageError::QueueFull { rejection, .. }) => {
                    let outcome = outcome_when_full(&queue, rejection);
                    if dead_letters_overflow(&queue) {
                        finish(&mut batch, len, &outcome);
                    } else {
                        reject_while_full(&mut batch, rejection, &outcome);
                    }
                }
                // The queue was deleted, and may have been created again through another broker.
                Err(deleted @ MessageError::NotFound(NotFound::Queue(_))) => {
                    if self.freshness.catch_up().await.is_err() || !self.was_replaced(&queue) {
                        finish(&mut batch, len, &Outcome::Rejected(Arc::new(deleted)));
                    }
                }
                Err(error) => finish(&mut batch, len, &Outcome::of_error(error)),
            }
        }
    }

    /// Returns true if the directory has another queue of this name, or none.
    fn was_replaced(&self, queue: &QueueHandle) -> bool {
        let directory = self.node.directory();
        directory.queues.get(&queue.name).is_none_or(|current| current.id() != queue.id())
    }

    async fn send_copies(
        &self,
        queue: &Arc<QueueHandle>,
        copies: &[PendingCopy],
    ) -> Result<Vec<SendReply>, MessageError> {
        let accepted_at = copies[0].ticket.accepted_at;
        let mut records = Records::with_capacity(copies.iter().map(|copy| copy.ticket.bytes).sum());
        let mut messages = Vec::with_capacity(copies.len());
        for PendingCopy { ticket, delay, .. } in copies {
            let mut envelope = Cow::Borrowed(&ticket.record.envelope);
            let deferral = delay.map(|delay| delay.apply(&mut envelope.to_mut().attributes));
            let delay_ms = deferral.or(ticket.outgoing.delay_ms);
            records.push(&envelope, &ticket.record.body);
            let size = *records.sizes.last().expect("a record was just pushed");
            let priority = queue.priority_level(ticket.outgoing.priority);
            messages.push(Outgoing { size, priority, delay_ms, ..ticket.outgoing.clone() });
        }
        let _storage_permit =
            self.storage_limiter.admit_to_queue(&queue.name, records.len()).await?;

        let now = self.node.now_ms();
        let is_numbered = self.node.directory().supports(Feature::NumberedBatches);
        let payload = if is_numbered {
            let number = self.batchers.next_number();
            let sequence = BatchSequence::new(self.node.id().0, self.batchers.run, number);
            sequence.payload(now, messages, &records)
        } else {
            frame::encode(now, &QueueCommand::Send { idempotency_key: None, messages }, &records)
        };
        drop(records);
        let propose = || async {
            send::propose(&self.router, queue, payload.clone(), Deduplication::None).await
        };
        let replies = self.propose_with_retries(&copies[0].ticket, is_numbered, propose).await?;
        let new = copies.len() - replies.iter().filter(|reply| reply.duplicate).count();
        queue.metrics.sent(new as u64, self.node.clock.now() - accepted_at);
        Ok(replies)
    }
}

/// Returns true if the queue dead-letters the messages that it rejects, so that it must see each one.
fn dead_letters_overflow(queue: &QueueHandle) -> bool {
    let limit = queue.options.length_limit;
    limit.is_some_and(|limit| limit.overflow == LengthOverflow::RejectPublishDlx)
}

/// Tells a length limit, at which the user has chosen to drop new messages, from the queue's capacity.
fn outcome_when_full(queue: &QueueHandle, rejection: SendRejection) -> Outcome {
    // A queue that drops its head rejects a message only while its dead letters are blocked.
    let limit =
        queue.options.length_limit.filter(|limit| limit.overflow != LengthOverflow::DropHead);
    let is_at_length_limit = limit.is_some_and(|limit| match rejection {
        SendRejection::TooMany { max, .. } => limit.messages == Some(max),
        SendRejection::TooBig { max, .. } => limit.bytes == Some(max),
        SendRejection::Priority { .. } | SendRejection::Unconfigured => false,
    });
    let error = Arc::new(MessageError::QueueFull { queue: queue.name.clone(), rejection });
    if is_at_length_limit { Outcome::Overflowed(error) } else { Outcome::Rejected(error) }
}

/// Rejects the first copy, for which the queue has no capacity, and the others that need as much.
fn reject_while_full(batch: &mut Vec<PendingCopy>, rejection: SendRejection, outcome: &Outcome) {
    let min_bytes = match rejection {
        SendRejection::TooBig { .. } => batch[0].ticket.bytes,
        _ => 0,
    };
    finish_where(batch, outcome, |copy| copy.ticket.bytes >= min_bytes);
}
