//! `TxnOffsetCommit` commits a group's offsets as part of a transaction.

use crate::codec::{ResponseCode, Uuid, structs};

structs! {
    pub struct TxnOffsetCommitRequest {
        transactional_id: String,
        group_id: String,
        producer_id: i64,
        producer_epoch: i16,
        generation_id_or_member_epoch: i32 { versions: 3.., default: -1 },
        member_id: String { versions: 3.. },
        group_instance_id: Option<String> { versions: 3.. },
        topics: Vec<TxnOffsetCommitRequestTopic>,
    }

    pub struct TxnOffsetCommitRequestTopic {
        name: String { versions: 0..=5 },
        topic_id: Uuid { versions: 6.. },
        partitions: Vec<TxnOffsetCommitRequestPartition>,
    }

    pub struct TxnOffsetCommitRequestPartition {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 { versions: 2.., default: -1 },
        committed_metadata: Option<String>,
    }

    pub struct TxnOffsetCommitResponse {
        throttle_time_ms: i32,
        topics: Vec<TxnOffsetCommitResponseTopic>,
    }

    pub struct TxnOffsetCommitResponseTopic {
        name: String { versions: 0..=5 },
        topic_id: Uuid { versions: 6.. },
        partitions: Vec<TxnOffsetCommitResponsePartition>,
    }

    pub struct TxnOffsetCommitResponsePartition {
        partition_index: i32,
        error_code: ResponseCode,
    }
}
