//! `OffsetCommit` stores a group's offsets.

use crate::codec::{ResponseCode, Uuid, structs};

structs! {
    pub struct OffsetCommitRequest {
        group_id: String,
        /// -1 for a client outside the group.
        generation_id_or_member_epoch: i32 { versions: 1.., default: -1 },
        member_id: String { versions: 1.. },
        group_instance_id: Option<String> { versions: 7.. },
        retention_time_ms: i64 { versions: 2..=4, default: -1 },
        topics: Vec<OffsetCommitRequestTopic>,
    }

    pub struct OffsetCommitRequestTopic {
        name: String { versions: 0..=9 },
        topic_id: Uuid { versions: 10.. },
        partitions: Vec<OffsetCommitRequestPartition>,
    }

    pub struct OffsetCommitRequestPartition {
        partition_index: i32,
        /// The next offset to consume.
        committed_offset: i64,
        committed_leader_epoch: i32 { versions: 6.., default: -1 },
        committed_metadata: Option<String>,
    }

    pub struct OffsetCommitResponse {
        throttle_time_ms: i32 { versions: 3.. },
        topics: Vec<OffsetCommitResponseTopic>,
    }

    pub struct OffsetCommitResponseTopic {
        name: String { versions: 0..=9 },
        topic_id: Uuid { versions: 10.. },
        partitions: Vec<OffsetCommitResponsePartition>,
    }

    pub struct OffsetCommitResponsePartition {
        partition_index: i32,
        error_code: ResponseCode,
    }
}
