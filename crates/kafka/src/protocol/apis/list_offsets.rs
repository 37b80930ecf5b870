//! `ListOffsets` finds the offset of the start, of the end or of a time.

use crate::codec::{ResponseCode, structs};

/// Requests the offset of the next record.
pub const LATEST_TIMESTAMP: i64 = -1;
/// Requests the first offset of the partition.
pub const EARLIEST_TIMESTAMP: i64 = -2;
/// Requests the first record with the largest timestamp, from version 7 on.
pub const MAX_TIMESTAMP: i64 = -3;
/// Requests the first offset on the broker's own disk, from version 8 on.
pub const EARLIEST_LOCAL_TIMESTAMP: i64 = -4;
/// Requests the last offset in tiered storage, from version 9 on.
pub const LATEST_TIERED_TIMESTAMP: i64 = -5;
/// Requests the first offset that waits for its upload to tiered storage, from version 11 on.
pub const EARLIEST_PENDING_UPLOAD_TIMESTAMP: i64 = -6;

structs! {
    pub struct ListOffsetsRequest {
        replica_id: i32,
        isolation_level: i8 { versions: 2.. },
        topics: Vec<ListOffsetsTopic>,
        timeout_ms: i32 { versions: 10.. },
    }

    pub struct ListOffsetsTopic {
        name: String,
        partitions: Vec<ListOffsetsPartition>,
    }

    pub struct ListOffsetsPartition {
        partition_index: i32,
        current_leader_epoch: i32 { versions: 4.., default: -1 },
        /// Unix time in milliseconds, [`LATEST_TIMESTAMP`] or [`EARLIEST_TIMESTAMP`].
        timestamp: i64,
    }

    pub struct ListOffsetsResponse {
        throttle_time_ms: i32 { versions: 2.. },
        topics: Vec<ListOffsetsTopicResponse>,
    }

    pub struct ListOffsetsTopicResponse {
        name: String,
        partitions: Vec<ListOffsetsPartitionResponse>,
    }

    pub struct ListOffsetsPartitionResponse {
        partition_index: i32,
        error_code: ResponseCode,
        timestamp: i64 { versions: 1.., default: -1 },
        offset: i64 { versions: 1.., default: -1 },
        leader_epoch: i32 { versions: 4.., default: -1 },
    }
}
