//! `ElectLeaders` makes the preferred replicas of partitions their leaders.

use crate::codec::{ResponseCode, structs};

/// The kinds of elections.
pub mod election_type {
    pub const PREFERRED: i8 = 0;
    /// Elects a replica that may lack records, if the partition has no leader.
    pub const UNCLEAN: i8 = 1;
}

structs! {
    pub struct ElectLeadersRequest {
        election_type: i8 { versions: 1.. },
        /// Null requests all partitions.
        topic_partitions: Option<Vec<TopicPartitions>>,
        timeout_ms: i32 { versions: 0.., default: 60_000 },
    }

    pub struct TopicPartitions {
        topic: String,
        partitions: Vec<i32>,
    }

    pub struct ElectLeadersResponse {
        throttle_time_ms: i32,
        error_code: ResponseCode { versions: 1.. },
        replica_election_results: Vec<ReplicaElectionResult>,
    }

    pub struct ReplicaElectionResult {
        topic: String,
        partition_result: Vec<PartitionResult>,
    }

    pub struct PartitionResult {
        partition_id: i32,
        error_code: ResponseCode,
        error_message: Option<String>,
    }
}
