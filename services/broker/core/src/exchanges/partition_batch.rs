//! Stores the batch of a batcher in a partition of a topic.

use messaging::frame::Record;
use messaging::ids::Name;
use messaging::partition::Producer;

use super::Exchanges;
use super::batcher::{PendingCopy, drop_unbound, finish, finish_stored};
use super::direct::Position;
use super::ticket::Outcome;
use crate::directory::TopicHandle;
use crate::error::{LogError, MessageError};
use crate::topics::publish::Appended;

impl Exchanges {
    /// Records an outcome for every copy. A publish is atomic, so a batch with a message that the
    /// topic rejects is split.
    pub(super) async fn store_in_partition(
        &self,
        name: &Name,
        number: u32,
        mut batch: Vec<PendingCopy>,
    ) {
        let topic = self.node.directory().topics.get(name).cloned();
        let partition = topic.as_ref().and_then(|topic| topic.partition(number).ok());
        drop_unbound(&mut batch, partition.map(|partition| partition.id()));
        let Some(topic) = topic else { return };
        let mut max_len = batch.len();
        while !batch.is_empty() {
            let len = entry_len(&batch[..max_len.min(batch.len())]);
            match self.append_copies(&topic, number, &batch[..len]).await {
                Ok((appended, is_duplicate)) => {
                    finish_stored(&mut batch, len, Position::in_partition(appended, is_duplicate));
                }
                Err(
                    MessageError::NoKey(_)
                    | MessageError::ExceedsBatchSize { .. }
                    | MessageError::ExceedsRetention { .. }
                    | MessageError::Log(LogError::TooLarge { .. }, _),
                ) if len > 1 => max_len = len / 2,
                Err(error) => finish(&mut batch, len, &Outcome::of_error(error)),
            }
        }
    }

    /// Also returns whether the deduplication ID of a copy has made it a duplicate.
    async fn append_copies(
        &self,
        topic: &TopicHandle,
        number: u32,
        copies: &[PendingCopy],
    ) -> Result<(Appended, bool), MessageError> {
        let first = &copies[0].ticket;
        if let Some(id) = &first.outgoing.dedup_id {
            let propose = || self.topics.append_with_id(topic, number, id, &first.record);
            return Box::pin(self.propose_with_retries(first.accepted_at, true, propose)).await;
        }
        let mut records: Vec<Record> = Vec::with_capacity(copies.len());
        for PendingCopy { ticket, .. } in copies {
            let mut record = ticket.record.clone();
            if record.envelope.key.is_none() {
                record.envelope.key = ticket.route.topic_key().map(str::to_owned);
            }
            records.push(record);
        }
        // Each batch is a new epoch of this process, which fences the late copies of earlier ones.
        let id = format!("quartet.exchanges.{:x}", self.batchers.run);
        let producer = Producer { id, epoch: self.batchers.next_number(), seq: 0 };
        let propose = || self.topics.append_records(topic, number, producer.clone(), &records);
        let (appended, _is_retry) =
            self.propose_with_retries(first.accepted_at, true, propose).await?;
        Ok((appended, false))
    }
}

/// Returns the number of leading copies that can share a log entry. A partition deduplicates whole
/// entries, so a copy with a deduplication ID needs its own.
fn entry_len(copies: &[PendingCopy]) -> usize {
    let with_id = copies.iter().position(|copy| copy.ticket.outgoing.dedup_id.is_some());
    with_id.map_or(copies.len(), |position| position.max(1))
}
