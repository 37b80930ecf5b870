//! `ListOffsets`: the offsets at the ends of a partition, and at a time.

use broker_core::directory::TopicHandle;
use broker_core::topics::batches::{FindOffset, FoundOffset};
use kafka::protocol::apis::list_offsets::{
    EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, ListOffsetsPartition, ListOffsetsPartitionResponse,
    ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic, ListOffsetsTopicResponse,
};
use kafka::{Error, ErrorCode};

use crate::client::Client;
use crate::{errors, routing};

impl Client {
    pub(super) async fn list_offsets(&self, request: ListOffsetsRequest) -> ListOffsetsResponse {
        let mut response = ListOffsetsResponse::default();
        for topic in request.topics {
            response.topics.push(self.list_topic_offsets(topic).await);
        }
        response
    }

    async fn list_topic_offsets(&self, requested: ListOffsetsTopic) -> ListOffsetsTopicResponse {
        let topic = match self.may_describe(&requested.name) {
            Ok(()) => self.topic(&requested.name).await,
            Err(error) => Err(error),
        };
        let mut response = ListOffsetsTopicResponse::default().name(requested.name);
        for partition in &requested.partitions {
            let found = match &topic {
                Ok(topic) => self.find_offset(topic, partition).await,
                Err(error) => Err(error.clone()),
            };
            let result =
                ListOffsetsPartitionResponse::default().partition_index(partition.partition_index);
            response.partitions.push(match found {
                Ok(found) => result.timestamp(found.timestamp).offset(found.offset),
                Err(error) => result.error_code(error.code.into()),
            });
        }
        response
    }

    async fn find_offset(
        &self,
        topic: &TopicHandle,
        requested: &ListOffsetsPartition,
    ) -> Result<FoundOffset, Error> {
        let partition = routing::partition(topic, requested.partition_index)?;
        self.check_serves(partition).await?;
        let find = match requested.timestamp {
            EARLIEST_TIMESTAMP => FindOffset::Start,
            LATEST_TIMESTAMP => FindOffset::End,
            unix_ms @ 0.. => FindOffset::Time(unix_ms.cast_unsigned()),
            // The other negative values belong to later versions.
            _ => return Err(ErrorCode::UnsupportedVersion.into()),
        };
        self.broker().topics.find_offset(partition, find).await.map_err(errors::of_read)
    }
}
