//! `DescribeLogDirs` lists the replicas in a broker's data directories, with their sizes.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct DescribeLogDirsRequest {
        /// Null requests all topics.
        topics: Option<Vec<DescribableLogDirTopic>>,
    }

    pub struct DescribableLogDirTopic {
        topic: String,
        partitions: Vec<i32>,
    }

    pub struct DescribeLogDirsResponse {
        throttle_time_ms: i32,
        error_code: ResponseCode { versions: 3.. },
        results: Vec<DescribeLogDirsResult>,
    }

    pub struct DescribeLogDirsResult {
        error_code: ResponseCode,
        log_dir: String,
        topics: Vec<DescribeLogDirsTopic>,
        total_bytes: i64 { versions: 4.., default: -1 },
        usable_bytes: i64 { versions: 4.., default: -1 },
        is_cordoned: bool { versions: 5.. },
    }

    pub struct DescribeLogDirsTopic {
        name: String,
        partitions: Vec<DescribeLogDirsPartition>,
    }

    pub struct DescribeLogDirsPartition {
        partition_index: i32,
        partition_size: i64,
        offset_lag: i64,
        is_future_key: bool,
    }
}
