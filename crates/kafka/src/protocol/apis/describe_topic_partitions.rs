//! `DescribeTopicPartitions` lists the partitions of topics with their leaders, in pages.

use crate::codec::{ResponseCode, Uuid, structs};

structs! {
    pub struct DescribeTopicPartitionsRequest {
        /// An empty array requests all topics.
        topics: Vec<TopicRequest>,
        response_partition_limit: i32 { versions: 0.., default: 2_000 },
        cursor: Option<Cursor>,
    }

    pub struct TopicRequest {
        name: String,
    }

    pub struct Cursor {
        topic_name: String,
        partition_index: i32,
    }

    pub struct DescribeTopicPartitionsResponse {
        throttle_time_ms: i32,
        topics: Vec<DescribeTopicPartitionsResponseTopic>,
        next_cursor: Option<Cursor>,
    }

    pub struct DescribeTopicPartitionsResponseTopic {
        error_code: ResponseCode,
        name: Option<String>,
        topic_id: Uuid,
        is_internal: bool,
        partitions: Vec<DescribeTopicPartitionsResponsePartition>,
        topic_authorized_operations: i32 { versions: 0.., default: i32::MIN },
    }

    pub struct DescribeTopicPartitionsResponsePartition {
        error_code: ResponseCode,
        partition_index: i32,
        leader_id: i32,
        leader_epoch: i32 { versions: 0.., default: -1 },
        replica_nodes: Vec<i32>,
        isr_nodes: Vec<i32>,
        eligible_leader_replicas: Option<Vec<i32>>,
        last_known_elr: Option<Vec<i32>>,
        offline_replicas: Vec<i32>,
    }
}
