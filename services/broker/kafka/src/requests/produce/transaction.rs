//! Adds the partitions of a request to its transaction before their batches are stored (KIP-890).
//!
//! An open transaction in the partition does not prove that the coordinator has stored the partition,
//! because the two writes are concurrent. Only the coordinator's reply does, so a connection remembers it.

use std::collections::HashMap;

use broker_core::directory::GroupId;
use kafka::produced_batch::ProducedBatch;
use kafka::transaction::{Participants, Producer, TopicRef};
use kafka::{Error, ErrorCode};

use super::{DecodedBatch, DecodedTopic};
use crate::client::Client;

/// The first version of `Produce` that adds its partitions to the transaction.
pub(super) const IMPLICIT_ADD_VERSION: i16 = 12;

/// The epoch for which a connection has last added each partition.
#[derive(Default)]
pub(super) struct AddedPartitions {
    by_partition: HashMap<GroupId, Producer>,
}

impl AddedPartitions {
    /// Adds the new partitions with one request to the coordinator. Sets the
    /// [error](DecodedBatch::add_error) of each batch whose partition is not added.
    pub(super) async fn add_new(&mut self, client: &Client, id: &str, topics: &mut [DecodedTopic]) {
        let mut sender = None;
        let mut participants = Participants::default();
        let mut waiting: Vec<&mut DecodedBatch> = Vec::new();
        for topic in topics {
            for partition in &mut topic.partitions {
                let Ok(decoded) = &mut partition.batch else { continue };
                let Some(producer) = transactional_producer(&decoded.batch) else { continue };
                if self.by_partition.get(&decoded.partition.id()) == Some(&producer) {
                    continue;
                }
                // A partition without a leader would hold back the others.
                if let Err(error) = client.check_serves(&decoded.partition).await {
                    decoded.add_error = Some(error);
                } else if *sender.get_or_insert(producer) == producer {
                    let topic = &decoded.topic;
                    let topic = TopicRef::new(topic.name.to_string(), topic.entry.created_ms);
                    participants.topics.entry(topic).or_default().insert(decoded.partition.number);
                    waiting.push(decoded);
                } else {
                    decoded.add_error = Some(several_producers());
                }
            }
        }
        let Some(producer) = sender else { return };
        // Clients retry this code without a search for the leader.
        let retriable = ErrorCode::NotEnoughReplicas;
        let added = client.add_for_write(id, producer, participants, retriable).await;
        for decoded in waiting {
            if let Err(error) = &added {
                decoded.add_error = Some(error.clone());
            } else {
                self.by_partition.insert(decoded.partition.id(), producer);
            }
        }
    }
}

fn transactional_producer(batch: &ProducedBatch) -> Option<Producer> {
    let sequence = batch.sequence().filter(|_| batch.is_transactional())?;
    Some(Producer::new(sequence.producer_id.cast_signed(), sequence.epoch.cast_signed()))
}

fn several_producers() -> Error {
    let message = "the transactional batches of a request must have one producer ID and epoch";
    ErrorCode::InvalidProducerIdMapping.with(message)
}
