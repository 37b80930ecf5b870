//! `DeleteRecords` deletes the records before an offset.

use crate::codec::{ResponseCode, structs};

/// Requests the deletion of all records.
pub const HIGH_WATERMARK: i64 = -1;

structs! {
    pub struct DeleteRecordsRequest {
        topics: Vec<DeleteRecordsTopic>,
        timeout_ms: i32 { versions: 0.., omittable: true },
    }

    pub struct DeleteRecordsTopic {
        name: String,
        partitions: Vec<DeleteRecordsPartition>,
    }

    pub struct DeleteRecordsPartition {
        partition_index: i32,
        /// The first offset to keep, or [`HIGH_WATERMARK`].
        offset: i64,
    }

    pub struct DeleteRecordsResponse {
        throttle_time_ms: i32,
        topics: Vec<DeleteRecordsTopicResult>,
    }

    pub struct DeleteRecordsTopicResult {
        name: String,
        partitions: Vec<DeleteRecordsPartitionResult>,
    }

    pub struct DeleteRecordsPartitionResult {
        partition_index: i32,
        /// The first remaining offset.
        low_watermark: i64,
        error_code: ResponseCode,
    }
}
