//! `ListOffsets`: the offsets at the ends of a partition, and at a time.

use std::collections::HashMap;
use std::sync::Arc;

use broker_core::directory::{PartitionHandle, TopicHandle};
use broker_core::topics::fetch::Isolation;
use broker_core::topics::offsets::{OffsetQuery, OffsetTarget};
use kafka::protocol::apis::list_offsets::{
    EARLIEST_LOCAL_TIMESTAMP, EARLIEST_PENDING_UPLOAD_TIMESTAMP, EARLIEST_TIMESTAMP,
    LATEST_TIERED_TIMESTAMP, LATEST_TIMESTAMP, ListOffsetsPartition, ListOffsetsPartitionResponse,
    ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopicResponse, MAX_TIMESTAMP,
};
use kafka::{Error, ErrorCode};

use super::fetch::isolation;
use crate::client::Client;
use crate::{errors, routing};

/// The `replica_id` of a consumer. The isolation level applies only to consumers.
const CONSUMER_REPLICA_ID: i32 = -1;

/// The position of a partition in the response.
struct Slot {
    topic: usize,
    partition: usize,
}

/// Returns `None` for an offset in tiered storage, of which the broker has none.
fn target(timestamp: i64, version: i16) -> Result<Option<OffsetTarget>, Error> {
    match (timestamp, version) {
        (0.., _) => Ok(Some(OffsetTarget::Time(timestamp.cast_unsigned()))),
        (LATEST_TIMESTAMP, _) => Ok(Some(OffsetTarget::End)),
        (EARLIEST_TIMESTAMP, _) | (EARLIEST_LOCAL_TIMESTAMP, 8..) => Ok(Some(OffsetTarget::Start)),
        (MAX_TIMESTAMP, 7..) => Ok(Some(OffsetTarget::MaxTimestamp)),
        (LATEST_TIERED_TIMESTAMP, 9..) | (EARLIEST_PENDING_UPLOAD_TIMESTAMP, 11..) => Ok(None),
        _ => Err(ErrorCode::UnsupportedVersion.into()),
    }
}

/// Counts how often a request names each partition.
fn count_mentions(request: &ListOffsetsRequest) -> HashMap<&str, HashMap<i32, u32>> {
    let mut mentions: HashMap<&str, HashMap<i32, u32>> = HashMap::new();
    for topic in &request.topics {
        let counts = mentions.entry(&topic.name).or_default();
        for partition in &topic.partitions {
            *counts.entry(partition.partition_index).or_default() += 1;
        }
    }
    mentions
}

impl Client {
    pub(super) async fn list_offsets(
        &self,
        request: ListOffsetsRequest,
        version: i16,
    ) -> ListOffsetsResponse {
        let isolation = match request.replica_id {
            CONSUMER_REPLICA_ID => isolation(request.isolation_level),
            _ => Isolation::ReadUncommitted,
        };
        let mentions = count_mentions(&request);
        let mut response = ListOffsetsResponse::default();
        let mut queries = Vec::new();
        let mut slots = Vec::new();
        for requested in &request.topics {
            let topic = match self.may_describe(&requested.name) {
                Ok(()) => self.topic(&requested.name).await,
                Err(error) => Err(error),
            };
            let counts = &mentions[requested.name.as_str()];
            let mut results = Vec::with_capacity(requested.partitions.len());
            for partition in &requested.partitions {
                let index = partition.partition_index;
                let lookup = match &topic {
                    Ok(_) if counts[&index] > 1 => Err(ErrorCode::InvalidRequest.into()),
                    Ok(topic) => self.offset_lookup(topic, partition, version).await,
                    Err(error) => Err(error.clone()),
                };
                let mut result = ListOffsetsPartitionResponse::default().partition_index(index);
                match lookup {
                    Ok((handle, Some(target))) => {
                        queries.push((handle, OffsetQuery { target, isolation }));
                        slots.push(Slot { topic: response.topics.len(), partition: results.len() });
                    }
                    Ok((_, None)) => (),
                    Err(error) => result.error_code = error.code.into(),
                }
                results.push(result);
            }
            let topic = ListOffsetsTopicResponse::default().name(requested.name.clone());
            response.topics.push(topic.partitions(results));
        }
        let outcomes = self.broker().topics.list_offsets(queries).await;
        for (slot, outcome) in slots.into_iter().zip(outcomes) {
            let result = &mut response.topics[slot.topic].partitions[slot.partition];
            match outcome {
                Ok(found) => {
                    result.timestamp = found.timestamp;
                    result.offset = found.offset;
                }
                Err(error) => result.error_code = errors::of_read(error).code.into(),
            }
        }
        response
    }

    /// Returns a partition that this broker serves, with the offset that is requested of it.
    async fn offset_lookup(
        &self,
        topic: &TopicHandle,
        requested: &ListOffsetsPartition,
        version: i16,
    ) -> Result<(Arc<PartitionHandle>, Option<OffsetTarget>), Error> {
        let target = target(requested.timestamp, version)?;
        let partition = routing::partition(topic, requested.partition_index)?;
        self.check_serves(partition).await?;
        self.check_leader_epoch(topic, partition, requested.current_leader_epoch)?;
        Ok((partition.clone(), target))
    }
}
