//! `DescribeQuorum` describes the Raft group that stores the cluster's metadata.

use crate::codec::{ResponseCode, Uuid, structs};

/// The topic whose partition 0 stands for the metadata.
pub const METADATA_TOPIC: &str = "__cluster_metadata";

structs! {
    pub struct DescribeQuorumRequest {
        topics: Vec<TopicData>,
    }

    pub struct TopicData {
        topic_name: String,
        partitions: Vec<PartitionData>,
    }

    pub struct PartitionData {
        partition_index: i32,
    }

    pub struct DescribeQuorumResponse {
        error_code: ResponseCode,
        error_message: Option<String> { versions: 2.. },
        topics: Vec<TopicResult>,
        nodes: Vec<Node> { versions: 2.. },
    }

    pub struct TopicResult {
        topic_name: String,
        partitions: Vec<PartitionResult>,
    }

    pub struct PartitionResult {
        partition_index: i32,
        error_code: ResponseCode,
        error_message: Option<String> { versions: 2.. },
        leader_id: i32,
        leader_epoch: i32,
        high_watermark: i64,
        current_voters: Vec<ReplicaState>,
        observers: Vec<ReplicaState>,
    }

    pub struct ReplicaState {
        replica_id: i32,
        replica_directory_id: Uuid { versions: 2.. },
        /// -1 if it is unknown, as are the timestamps.
        log_end_offset: i64,
        last_fetch_timestamp: i64 { versions: 1.., default: -1 },
        last_caught_up_timestamp: i64 { versions: 1.., default: -1 },
    }

    pub struct Node {
        node_id: i32 { versions: 2.. },
        listeners: Vec<Listener> { versions: 2.. },
    }

    pub struct Listener {
        name: String { versions: 2.. },
        host: String { versions: 2.. },
        port: u16 { versions: 2.. },
    }
}
