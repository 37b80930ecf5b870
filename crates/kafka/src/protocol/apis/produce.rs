//! `Produce` appends record batches to partitions.

use crate::codec::{Records, ResponseCode, Uuid, structs};

/// The value of `acks` with which a producer expects no response.
pub const NO_ACKS: i16 = 0;

structs! {
    pub struct ProduceRequest {
        transactional_id: Option<String> { versions: 3.. },
        /// 0 for no response, 1 for the leader, or -1 for all in-sync replicas.
        acks: i16,
        timeout_ms: i32,
        topic_data: Vec<TopicProduceData>,
    }

    pub struct TopicProduceData {
        name: String { versions: 0..=12 },
        topic_id: Uuid { versions: 13.. },
        partition_data: Vec<PartitionProduceData>,
    }

    pub struct PartitionProduceData {
        index: i32,
        records: Option<Records>,
    }

    pub struct ProduceResponse {
        responses: Vec<TopicProduceResponse>,
        throttle_time_ms: i32 { versions: 1.. },
        node_endpoints: Vec<NodeEndpoint> { versions: 10.., tag: 0 },
    }

    pub struct TopicProduceResponse {
        name: String { versions: 0..=12 },
        topic_id: Uuid { versions: 13.. },
        partition_responses: Vec<PartitionProduceResponse>,
    }

    pub struct PartitionProduceResponse {
        index: i32,
        error_code: ResponseCode,
        base_offset: i64,
        log_append_time_ms: i64 { versions: 2.., default: -1 },
        log_start_offset: i64 { versions: 5.., default: -1 },
        record_errors: Vec<BatchIndexAndErrorMessage> { versions: 8.. },
        error_message: Option<String> { versions: 8.. },
        current_leader: LeaderIdAndEpoch { versions: 10.., tag: 0 },
    }

    pub struct BatchIndexAndErrorMessage {
        batch_index: i32,
        batch_index_error_message: Option<String>,
    }

    pub struct LeaderIdAndEpoch {
        leader_id: i32 { versions: 10.., default: -1 },
        leader_epoch: i32 { versions: 10.., default: -1 },
    }

    pub struct NodeEndpoint {
        node_id: i32,
        host: String,
        port: i32,
        rack: Option<String>,
    }
}
