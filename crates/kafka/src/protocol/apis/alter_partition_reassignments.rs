//! `AlterPartitionReassignments` starts or cancels moves of replicas between brokers.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct AlterPartitionReassignmentsRequest {
        timeout_ms: i32 { versions: 0.., default: 60_000 },
        allow_replication_factor_change: bool { versions: 1.., default: true },
        topics: Vec<ReassignableTopic>,
    }

    pub struct ReassignableTopic {
        name: String,
        partitions: Vec<ReassignablePartition>,
    }

    pub struct ReassignablePartition {
        partition_index: i32,
        /// The first is the preferred leader. Null cancels the reassignment.
        replicas: Option<Vec<i32>>,
    }

    pub struct AlterPartitionReassignmentsResponse {
        throttle_time_ms: i32,
        allow_replication_factor_change: bool { versions: 1.., default: true },
        error_code: ResponseCode,
        error_message: Option<String>,
        responses: Vec<ReassignableTopicResponse>,
    }

    pub struct ReassignableTopicResponse {
        name: String,
        partitions: Vec<ReassignablePartitionResponse>,
    }

    pub struct ReassignablePartitionResponse {
        partition_index: i32,
        error_code: ResponseCode,
        error_message: Option<String>,
    }
}
