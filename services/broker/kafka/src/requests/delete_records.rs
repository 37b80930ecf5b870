//! `DeleteRecords`: purges the start of partitions.

use api::auth::Role;
use broker_core::topics::batches::FindOffset;
use futures_util::{StreamExt as _, stream};
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::NO_OFFSET;
use kafka::protocol::apis::delete_records::{
    DeleteRecordsPartition, DeleteRecordsPartitionResult, DeleteRecordsRequest,
    DeleteRecordsResponse, DeleteRecordsTopicResult, HIGH_WATERMARK,
};
use kafka::{Error, ErrorCode};
use messaging::config::Start;

use crate::client::Client;
use crate::{errors, routing};

/// Maximum number of partitions that are purged together.
const CONCURRENCY: usize = 16;

impl Client {
    pub(super) async fn delete_records(
        &self,
        request: DeleteRecordsRequest,
    ) -> DeleteRecordsResponse {
        let mut response = DeleteRecordsResponse::default();
        for topic in request.topics {
            let name = &topic.name;
            let results =
                topic.partitions.into_iter().map(|partition| self.purge_result(name, partition));
            let results: Vec<_> = stream::iter(results).buffered(CONCURRENCY).collect().await;
            let topic = DeleteRecordsTopicResult::default().name(topic.name).partitions(results);
            response.topics.push(topic);
        }
        response
    }

    async fn purge_result(
        &self,
        topic: &str,
        partition: DeleteRecordsPartition,
    ) -> DeleteRecordsPartitionResult {
        let purged = self.purge_partition(topic, &partition).await;
        self.audit("DeleteRecords", topic, &purged);
        DeleteRecordsPartitionResult::default()
            .partition_index(partition.partition_index)
            .error_code(ResponseCode::of(&purged))
            .low_watermark(purged.unwrap_or(NO_OFFSET))
    }

    /// Returns the first remaining offset.
    async fn purge_partition(
        &self,
        topic_name: &str,
        requested: &DeleteRecordsPartition,
    ) -> Result<i64, Error> {
        self.may(Role::Admin, topic_name)?;
        let topic = self.topic(topic_name).await?;
        let partition = routing::partition(&topic, requested.partition_index)?;
        let topics = &self.broker().topics;
        let first_kept = match requested.offset {
            // `Start::Latest` would end at an open transaction.
            HIGH_WATERMARK => {
                let end = topics.find_offset(partition, FindOffset::End).await;
                Start::Offset(end.map_err(errors::of_read)?.offset.cast_unsigned())
            }
            offset @ 0.. => Start::Offset(offset.cast_unsigned()),
            _ => return Err(ErrorCode::OffsetOutOfRange.into()),
        };
        let positions = [(requested.partition_index.cast_unsigned(), first_kept)];
        let ends = topics.purge_ends(&topic, &positions).await.map_err(errors::of_admin)?;
        topics.purge(&topic, &ends, None).await.map_err(errors::of_admin)?;
        let start = topics.find_offset(partition, FindOffset::Start).await;
        Ok(start.map_err(errors::of_read)?.offset)
    }
}
