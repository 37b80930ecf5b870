//! Stores the batch of a batcher in a partition of a topic.

use std::collections::BTreeMap;

use messaging::frame::Record;
use messaging::ids::Name;
use messaging::partition::{DedupBatch, Fenced, Producer};

use super::Exchanges;
use super::batcher::{PendingCopy, drop_unbound, finish, finish_stored, finish_where};
use super::dedup_plan::DedupPlan;
use super::direct::Position;
use super::ticket::Outcome;
use crate::directory::TopicHandle;
use crate::error::{LogError, MessageError};
use crate::features::Feature;
use crate::topics::dedup_lookup::DedupLookup;
use crate::topics::publish::partition_among;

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
        let former_counts: Vec<u32> = topic.growth.former_counts(self.node.now_ms()).collect();
        for partitions in former_counts {
            let lookup = self.finish_former_duplicates(&topic, number, partitions, &mut batch);
            if let Err(error) = Box::pin(lookup).await {
                finish_where(&mut batch, &Outcome::of_error(error), |copy| {
                    dedup_id(copy).is_some()
                });
            }
        }
        let mut max_len = batch.len();
        let mut may_batch_ids = self.node.directory().supports(Feature::BatchedIds);
        while !batch.is_empty() {
            let copies = &batch[..max_len.min(batch.len())];
            let batches_ids = may_batch_ids && copies.iter().any(|copy| dedup_id(copy).is_some());
            let len = if batches_ids { copies.len() } else { entry_len(copies) };
            let result = if batches_ids {
                Box::pin(self.append_new_copies(&topic, number, copies)).await
            } else {
                self.append_copies(&topic, number, &copies[..len]).await
            };
            match result {
                Ok(positions) => finish_stored(&mut batch, len, positions.into_iter()),
                Err(
                    MessageError::NoKey(_)
                    | MessageError::ExceedsBatchSize { .. }
                    | MessageError::ExceedsRetention { .. }
                    | MessageError::Log(LogError::TooLarge { .. }, _),
                ) if len > 1 => max_len = len / 2,
                // The entry of a single message with an ID needs no producer.
                Err(MessageError::Fenced { fenced: Fenced::TooMany, .. }) if batches_ids => {
                    may_batch_ids = false;
                }
                Err(error) => finish(&mut batch, len, &Outcome::of_error(error)),
            }
        }
    }

    /// Finishes the copies whose deduplication IDs another partition has stored while the topic had this
    /// many `partitions`.
    async fn finish_former_duplicates(
        &self,
        topic: &TopicHandle,
        number: u32,
        partitions: u32,
        batch: &mut Vec<PendingCopy>,
    ) -> Result<(), MessageError> {
        let mut ids_by_partition: BTreeMap<u32, Vec<String>> = BTreeMap::new();
        for copy in batch.iter() {
            let Some(id) = dedup_id(copy) else { continue };
            let envelope = topic_record(copy).envelope;
            let Some(key) = &envelope.key else { continue };
            let former = partition_among(topic, partitions, key, &envelope.attributes);
            if former != number {
                ids_by_partition.entry(former).or_default().push(id.to_owned());
            }
        }
        for (former, ids) in ids_by_partition {
            let offsets = self.router.run(topic.partition(former)?, DedupLookup { ids }).await?;
            let offset_of = |copy: &PendingCopy| offsets.get(dedup_id(copy)?).copied();
            for copy in batch.iter() {
                let Some(id) = offset_of(copy) else { continue };
                let position = Position { partition: Some(former), id, is_duplicate: true };
                copy.ticket.tally.set_position(position);
            }
            finish_where(batch, &Outcome::Stored, |copy| offset_of(copy).is_some());
        }
        Ok(())
    }

    /// Appends one copy with a deduplication ID, or any number without.
    async fn append_copies(
        &self,
        topic: &TopicHandle,
        number: u32,
        copies: &[PendingCopy],
    ) -> Result<Vec<Position>, MessageError> {
        let first = &copies[0].ticket;
        if let Some(id) = &first.outgoing.dedup_id {
            let propose = || self.topics.append_with_id(topic, number, id, &first.record);
            let (appended, is_duplicate) =
                Box::pin(self.propose_with_retries(first, true, propose)).await?;
            return Ok(Position::in_partition(appended, is_duplicate).collect());
        }
        let records: Vec<_> = copies.iter().map(topic_record).collect();
        let producer = self.next_producer();
        let propose = || self.topics.append_records(topic, number, producer.clone(), &records);
        let (appended, _is_retry) = self.propose_with_retries(first, true, propose).await?;
        Ok(Position::in_partition(appended, false).collect())
    }

    /// Appends the copies that are not duplicates in one entry, and returns the positions of all.
    ///
    /// Duplicates are rare, so the first attempt assumes that the partition knows none of the IDs. A
    /// third attempt is needed only if another broker stores one of them meanwhile.
    async fn append_new_copies(
        &self,
        topic: &TopicHandle,
        number: u32,
        copies: &[PendingCopy],
    ) -> Result<Vec<Position>, MessageError> {
        let partition = topic.partition(number)?;
        let first = &copies[0].ticket;
        let all_ids: Vec<_> = copies.iter().map(dedup_id).collect();
        let mut stored = BTreeMap::new();
        loop {
            let plan = DedupPlan::new(&all_ids, &stored);
            if plan.new.is_empty() {
                return Ok(plan.positions(number, 0));
            }
            let records: Vec<_> =
                plan.new.iter().map(|index| topic_record(&copies[*index])).collect();
            let ids = plan.new.iter().map(|index| all_ids[*index]).collect();
            let producer = self.next_producer();
            let identity = DedupBatch::new(&producer.id, producer.epoch, ids);
            let propose = || self.topics.append_with_ids(topic, number, &identity, &records);
            if let Some(appended) = self.propose_with_retries(first, true, propose).await? {
                return Ok(plan.positions(number, appended.first));
            }
            let ids = identity.ids.into_iter().flatten().map(str::to_owned).collect();
            let lookup = DedupLookup { ids };
            let query = || self.router.run(partition, lookup.clone());
            stored.extend(self.propose_with_retries(first, true, query).await?);
        }
    }

    /// Each batch is a new epoch of this process, which fences the late copies of earlier ones.
    fn next_producer(&self) -> Producer {
        let id = format!("quartet.exchanges.{:x}", self.batchers.run);
        Producer { id, epoch: self.batchers.next_number(), seq: 0 }
    }
}

fn dedup_id(copy: &PendingCopy) -> Option<&str> {
    copy.ticket.outgoing.dedup_id.as_deref()
}

/// Returns the record of a copy. The routing key stands in for a missing key.
fn topic_record(PendingCopy { ticket, .. }: &PendingCopy) -> Record {
    let mut record = ticket.record.clone();
    if record.envelope.key.is_none() {
        record.envelope.key = ticket.route.topic_key().map(str::to_owned);
    }
    record
}

/// Returns the number of leading copies that can share a log entry without [`Feature::BatchedIds`]. A
/// copy with a deduplication ID then needs its own.
fn entry_len(copies: &[PendingCopy]) -> usize {
    let with_id = copies.iter().position(|copy| dedup_id(copy).is_some());
    with_id.map_or(copies.len(), |position| position.max(1))
}
