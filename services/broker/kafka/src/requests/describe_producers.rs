//! `DescribeProducers`: the producers that partitions remember, with their open transactions.

use std::collections::{BTreeMap, BTreeSet};

use chassis::clock_file::Skew;
use kafka::Error;
use kafka::marker::COORDINATOR_EPOCH;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::NO_OFFSET;
use kafka::protocol::apis::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, PartitionResponse, ProducerState,
    TopicResponse,
};
use messaging::partition::ProducerSummary;

use crate::client::Client;
use crate::{errors, routing};

/// The value of a sequence number or coordinator epoch that the partition does not know.
const UNKNOWN: i32 = -1;

impl Client {
    pub(super) async fn describe_producers(
        &self,
        request: DescribeProducersRequest,
    ) -> DescribeProducersResponse {
        let mut response = DescribeProducersResponse::default();
        // A repeated partition would make the response much larger than the request.
        let mut requested = BTreeMap::<String, BTreeSet<i32>>::new();
        for topic in request.topics {
            requested.entry(topic.name).or_default().extend(topic.partition_indexes);
        }
        for (name, indexes) in requested {
            let mut partitions = Vec::new();
            for index in indexes {
                let producers = self.producers_of(&name, index).await;
                let partition = PartitionResponse::default()
                    .partition_index(index)
                    .error_code(ResponseCode::of(&producers))
                    .error_message(Error::message_of(&producers))
                    .active_producers(producers.unwrap_or_default());
                partitions.push(partition);
            }
            response.topics.push(TopicResponse::default().name(name).partitions(partitions));
        }
        response
    }

    async fn producers_of(&self, topic: &str, index: i32) -> Result<Vec<ProducerState>, Error> {
        self.may_read(topic)?;
        let topic = self.topic(topic).await?;
        let partition = routing::partition(&topic, index)?;
        let broker = self.broker();
        let producers = broker.topics.describe_producers(partition).await;
        let producers = producers.map_err(errors::of_read)?;
        Ok(producers.iter().map(|producer| state_of(producer, broker.node.skew())).collect())
    }
}

fn state_of(producer: &ProducerSummary, skew: Skew) -> ProducerState {
    let first_offset = producer.first_offset.map_or(NO_OFFSET, |offset| offset.0.cast_signed());
    ProducerState::default()
        .producer_id(producer.producer_id.cast_signed())
        .producer_epoch(producer.epoch.into())
        .last_sequence(producer.last_sequence.map_or(UNKNOWN, u32::cast_signed))
        .last_timestamp(skew.to_wall(producer.last_ms).cast_signed())
        .coordinator_epoch(if producer.has_marker { COORDINATOR_EPOCH } else { UNKNOWN })
        .current_txn_start_offset(first_offset)
}
