//! `OffsetForLeaderEpoch` returns the offset at which a leader epoch ends, so that a consumer can
//! detect truncation.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct OffsetForLeaderEpochRequest {
        replica_id: i32 { versions: 3.., default: -2 },
        topics: Vec<OffsetForLeaderTopic>,
    }

    pub struct OffsetForLeaderTopic {
        topic: String,
        partitions: Vec<OffsetForLeaderPartition>,
    }

    pub struct OffsetForLeaderPartition {
        partition: i32,
        current_leader_epoch: i32 { versions: 2.., default: -1 },
        leader_epoch: i32,
    }

    pub struct OffsetForLeaderEpochResponse {
        throttle_time_ms: i32 { versions: 2.. },
        topics: Vec<OffsetForLeaderTopicResult>,
    }

    pub struct OffsetForLeaderTopicResult {
        topic: String,
        partitions: Vec<EpochEndOffset>,
    }

    pub struct EpochEndOffset {
        error_code: ResponseCode,
        partition: i32,
        leader_epoch: i32 { versions: 1.., default: -1 },
        end_offset: i64 { versions: 0.., default: -1 },
    }
}
