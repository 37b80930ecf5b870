//! `DescribeProducers` lists the producers that partitions remember.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct DescribeProducersRequest {
        topics: Vec<TopicRequest>,
    }

    pub struct TopicRequest {
        name: String,
        partition_indexes: Vec<i32>,
    }

    pub struct DescribeProducersResponse {
        throttle_time_ms: i32,
        topics: Vec<TopicResponse>,
    }

    pub struct TopicResponse {
        name: String,
        partitions: Vec<PartitionResponse>,
    }

    pub struct PartitionResponse {
        partition_index: i32,
        error_code: ResponseCode,
        error_message: Option<String>,
        active_producers: Vec<ProducerState>,
    }

    pub struct ProducerState {
        producer_id: i64,
        producer_epoch: i32,
        last_sequence: i32 { versions: 0.., default: -1 },
        last_timestamp: i64 { versions: 0.., default: -1 },
        coordinator_epoch: i32,
        current_txn_start_offset: i64 { versions: 0.., default: -1 },
    }
}
