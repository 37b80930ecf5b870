//! Stores the batch of a batcher in a partition of a topic.

use messaging::frame::Record;
use messaging::ids::Name;
use messaging::partition::Producer;

use super::Exchanges;
use super::batcher::{PendingCopy, drop_unbound, finish};
use super::ticket::Outcome;
use crate::directory::TopicHandle;
use crate::error::{LogError, MessageError};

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
            let len = max_len.min(batch.len());
            match self.append_copies(&topic, number, &batch[..len]).await {
                Ok(()) => finish(&mut batch, len, &Outcome::Stored),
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

    async fn append_copies(
        &self,
        topic: &TopicHandle,
        number: u32,
        copies: &[PendingCopy],
    ) -> Result<(), MessageError> {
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
        let propose = || async {
            self.topics.append_records(topic, number, producer.clone(), &records).await.map(drop)
        };
        self.propose_with_retries(copies[0].ticket.accepted_at, true, propose).await
    }
}
