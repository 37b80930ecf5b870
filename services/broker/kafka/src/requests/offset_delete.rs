//! `OffsetDelete`: deleting the offsets of topics that a consumer group no longer reads.

use kafka::group::{GroupReply, GroupRequest};
use kafka::protocol::apis::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
};
use kafka::protocol::{ResponseCode, Uuid};
use kafka::{Error, ErrorCode};

use crate::client::Client;
use crate::routing;

impl Client {
    pub(super) async fn offset_delete(&self, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
        let result = self.delete_offsets(&request).await;
        self.audit("OffsetDelete", &request.group_id, &result);
        OffsetDeleteResponse::default()
            .error_code(ResponseCode::of(&result))
            .topics(result.unwrap_or_default())
    }

    async fn delete_offsets(
        &self,
        request: &OffsetDeleteRequest,
    ) -> Result<Vec<OffsetDeleteResponseTopic>, Error> {
        self.may_delete_group(&request.group_id)?;
        let mut topics = Vec::new();
        let mut valid = Vec::new();
        for requested in &request.topics {
            let topic = self.consumed_topic(&requested.name, Uuid::ZERO).await;
            let mut results = Vec::new();
            for partition in &requested.partitions {
                let index = partition.partition_index;
                let found = match &topic {
                    Ok(topic) => routing::partition(topic, index).map(drop),
                    Err(error) => Err(error.code.into()),
                };
                if found.is_ok() {
                    valid.push((requested.name.clone(), index));
                }
                let result = OffsetDeleteResponsePartition::default()
                    .partition_index(index)
                    .error_code(ResponseCode::of(&found));
                results.push(result);
            }
            let name = requested.name.clone();
            topics.push(OffsetDeleteResponseTopic::default().name(name).partitions(results));
        }

        let reply = self.call_group(&request.group_id, GroupRequest::DeleteOffsets(valid)).await?;
        let GroupReply::DeletedOffsets(subscribed) = reply else {
            return Err(ErrorCode::UnknownServerError.into());
        };
        for topic in topics.iter_mut().filter(|topic| subscribed.contains(&topic.name)) {
            for result in &mut topic.partitions {
                if result.error_code == ResponseCode::NONE {
                    result.error_code = ErrorCode::GroupSubscribedToTopic.into();
                }
            }
        }
        Ok(topics)
    }
}
