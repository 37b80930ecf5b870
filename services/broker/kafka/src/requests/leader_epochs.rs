//! `OffsetForLeaderEpoch`, with which a consumer checks that its position has not been truncated.
//!
//! A consumer sees only committed records, which no later leader truncates. Records and listed offsets
//! therefore have no [epoch](crate::leader_epoch), which spares consumers this request after each
//! leader change. A committed offset may still have one, and every epoch lasts to the log's end.

use broker_core::directory::TopicHandle;
use broker_core::topics::batches::FindOffset;
use kafka::Error;
use kafka::protocol::Uuid;
use kafka::protocol::apis::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition, OffsetForLeaderTopicResult,
};

use crate::client::Client;
use crate::{errors, routing};

impl Client {
    pub(super) async fn offset_for_leader_epoch(
        &self,
        request: OffsetForLeaderEpochRequest,
    ) -> OffsetForLeaderEpochResponse {
        let mut response = OffsetForLeaderEpochResponse::default();
        for requested in request.topics {
            let authorize = |name: &str| self.may_describe(name);
            let topic = self.requested_topic(&requested.topic, Uuid::ZERO, authorize).await;
            let mut result = OffsetForLeaderTopicResult::default().topic(requested.topic);
            for partition in &requested.partitions {
                let found = match &topic {
                    Ok(topic) => self.end_of_epoch(topic, partition).await,
                    Err(error) => Err(error.clone()),
                };
                let failed = |error: Error| EpochEndOffset::default().error_code(error.code.into());
                result.partitions.push(found.unwrap_or_else(failed).partition(partition.partition));
            }
            response.topics.push(result);
        }
        response
    }

    async fn end_of_epoch(
        &self,
        topic: &TopicHandle,
        requested: &OffsetForLeaderPartition,
    ) -> Result<EpochEndOffset, Error> {
        let partition = routing::partition(topic, requested.partition)?;
        self.check_serves(partition).await?;
        self.check_leader_epoch(topic, partition, requested.current_leader_epoch)?;
        if requested.leader_epoch < 0 {
            return Ok(EpochEndOffset::default());
        }
        let end = self.broker().topics.find_offset(partition, FindOffset::End).await;
        let end_offset = end.map_err(errors::of_read)?.offset;
        Ok(EpochEndOffset::default().leader_epoch(requested.leader_epoch).end_offset(end_offset))
    }
}
