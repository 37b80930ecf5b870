//! `DescribeTopicPartitions`: the topics of `Metadata`, in pages.

use std::collections::BTreeSet;
use std::ops::Range;

use broker_core::directory::TopicHandle;
use kafka::ErrorCode;
use kafka::protocol::Uuid;
use kafka::protocol::apis::describe_topic_partitions::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};

use crate::client::Client;
use crate::routing;

/// Maximum number of partitions in a page: Kafka's default of `max.request.partition.size.limit`.
const MAX_PAGE_PARTITIONS: i32 = 2_000;

impl Client {
    pub(super) async fn describe_topic_partitions(
        &self,
        request: DescribeTopicPartitionsRequest,
    ) -> DescribeTopicPartitionsResponse {
        let mut response = DescribeTopicPartitionsResponse::default();
        let requested: BTreeSet<_> = request.topics.into_iter().map(|topic| topic.name).collect();
        let is_invalid = |cursor: &Cursor| {
            let is_requested = requested.is_empty() || requested.contains(&cursor.topic_name);
            cursor.partition_index < 0 || !is_requested
        };
        if request.cursor.as_ref().is_some_and(is_invalid) {
            let code = ErrorCode::InvalidRequest.into();
            let failed = DescribeTopicPartitionsResponseTopic::default().error_code(code);
            let topics = requested.into_iter().map(|name| failed.clone().name(Some(name)));
            return response.topics(topics.collect());
        }

        let cursor = request.cursor.unwrap_or_default();
        let names = if requested.is_empty() { self.visible_topics() } else { requested };
        let mut capacity = request.response_partition_limit.clamp(1, MAX_PAGE_PARTITIONS) as usize;
        for name in names.into_iter().filter(|name| *name >= cursor.topic_name) {
            if capacity == 0 {
                response.next_cursor = Some(Cursor::default().topic_name(name));
                break;
            }
            let described = DescribeTopicPartitionsResponseTopic::default()
                .name(Some(name.clone()))
                .topic_authorized_operations(self.topic_operations(&name));
            let authorize = |name: &str| self.may_describe(name);
            let topic = match self.requested_topic(&name, Uuid::ZERO, authorize).await {
                Ok(topic) => topic,
                Err(error) => {
                    response.topics.push(described.error_code(error.code.into()));
                    continue;
                }
            };
            let count = topic.partitions.len();
            let first = if name == cursor.topic_name { cursor.partition_index as usize } else { 0 };
            let page = first.min(count)..(first + capacity).min(count);
            capacity -= page.len();
            let partitions = self.describe_page(&topic, page.clone()).await;
            response
                .topics
                .push(described.topic_id(routing::topic_id(&topic)).partitions(partitions));
            if page.end < count {
                let next = Cursor::default().topic_name(name).partition_index(page.end as i32);
                response.next_cursor = Some(next);
                break;
            }
        }
        response
    }

    async fn describe_page(
        &self,
        topic: &TopicHandle,
        page: Range<usize>,
    ) -> Vec<DescribeTopicPartitionsResponsePartition> {
        let partitions = &topic.partitions[page];
        let leaders = self.broker().topics.find_leaders(&Vec::from_iter(partitions)).await;
        let described = self.describe_partitions(topic, partitions, leaders);
        let converted = described.into_iter().map(|partition| {
            DescribeTopicPartitionsResponsePartition::default()
                .partition_index(partition.partition_index)
                .leader_id(partition.leader_id)
                .leader_epoch(partition.leader_epoch)
                .replica_nodes(partition.replica_nodes)
                .isr_nodes(partition.isr_nodes)
                .offline_replicas(partition.offline_replicas)
                .eligible_leader_replicas(Some(Vec::new()))
                .last_known_elr(Some(Vec::new()))
        });
        converted.collect()
    }
}
