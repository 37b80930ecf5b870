//! `CreateTopics` creates topics.

use crate::codec::{ResponseCode, Uuid, structs};

/// Selects the broker's default partition count.
pub const DEFAULT_PARTITIONS: i32 = -1;
/// Selects the broker's default replication factor.
pub const DEFAULT_REPLICATION_FACTOR: i16 = -1;

structs! {
    pub struct CreateTopicsRequest {
        topics: Vec<CreatableTopic>,
        timeout_ms: i32 { versions: 0.., default: 60_000 },
        validate_only: bool { versions: 1.. },
    }

    pub struct CreatableTopic {
        name: String,
        /// -1 selects the broker's default, as it does for `replication_factor`.
        num_partitions: i32,
        replication_factor: i16,
        assignments: Vec<CreatableReplicaAssignment>,
        configs: Vec<CreatableTopicConfig>,
    }

    pub struct CreatableReplicaAssignment {
        partition_index: i32,
        broker_ids: Vec<i32>,
    }

    pub struct CreatableTopicConfig {
        name: String,
        value: Option<String>,
    }

    pub struct CreateTopicsResponse {
        throttle_time_ms: i32 { versions: 2.. },
        topics: Vec<CreatableTopicResult>,
    }

    pub struct CreatableTopicResult {
        name: String,
        topic_id: Uuid { versions: 7.. },
        error_code: ResponseCode,
        error_message: Option<String> { versions: 1.. },
        topic_config_error_code: ResponseCode { versions: 5.., tag: 0 },
        num_partitions: i32 { versions: 5.., default: -1 },
        replication_factor: i16 { versions: 5.., default: -1 },
        configs: Option<Vec<CreatableTopicConfigs>> { versions: 5.. },
    }

    pub struct CreatableTopicConfigs {
        name: String,
        value: Option<String>,
        read_only: bool,
        config_source: i8 { versions: 5.., default: -1 },
        is_sensitive: bool,
    }
}
