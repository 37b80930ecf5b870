//! `OffsetFetch` reads a group's committed offsets.

use crate::codec::{ResponseCode, Uuid, structs};

structs! {
    pub struct OffsetFetchRequest {
        group_id: String { versions: 0..=7 },
        /// Null requests all partitions that have an offset.
        topics: Option<Vec<OffsetFetchRequestTopic>> { versions: 0..=7, nullable: 2.. },
        groups: Vec<OffsetFetchRequestGroup> { versions: 8.. },
        require_stable: bool { versions: 7.. },
    }

    pub struct OffsetFetchRequestTopic {
        name: String,
        partition_indexes: Vec<i32>,
    }

    pub struct OffsetFetchRequestGroup {
        group_id: String,
        member_id: Option<String> { versions: 9.. },
        member_epoch: i32 { versions: 9.., default: -1 },
        topics: Option<Vec<OffsetFetchRequestTopics>>,
    }

    pub struct OffsetFetchRequestTopics {
        name: String { versions: 8..=9 },
        topic_id: Uuid { versions: 10.. },
        partition_indexes: Vec<i32>,
    }

    pub struct OffsetFetchResponse {
        throttle_time_ms: i32 { versions: 3.. },
        topics: Vec<OffsetFetchResponseTopic> { versions: 0..=7 },
        error_code: ResponseCode { versions: 2..=7 },
        groups: Vec<OffsetFetchResponseGroup> { versions: 8.. },
    }

    pub struct OffsetFetchResponseTopic {
        name: String,
        partitions: Vec<OffsetFetchResponsePartition>,
    }

    pub struct OffsetFetchResponsePartition {
        partition_index: i32,
        /// [`NO_OFFSET`](super::NO_OFFSET) if the group has committed none.
        committed_offset: i64,
        committed_leader_epoch: i32 { versions: 5..=7, default: -1 },
        metadata: Option<String>,
        error_code: ResponseCode,
    }

    pub struct OffsetFetchResponseGroup {
        group_id: String,
        topics: Vec<OffsetFetchResponseTopics>,
        error_code: ResponseCode,
    }

    pub struct OffsetFetchResponseTopics {
        name: String { versions: 8..=9 },
        topic_id: Uuid { versions: 10.. },
        partitions: Vec<OffsetFetchResponsePartitions>,
    }

    pub struct OffsetFetchResponsePartitions {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 { versions: 8.., default: -1 },
        metadata: Option<String>,
        error_code: ResponseCode,
    }
}
