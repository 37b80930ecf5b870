//! `Fetch` reads record batches from partitions.

use crate::codec::{Records, ResponseCode, Uuid, structs};

structs! {
    pub struct FetchRequest {
        cluster_id: Option<String> { versions: 12.., tag: 0 },
        /// -1 for a consumer.
        replica_id: i32 { versions: 0..=14, default: -1 },
        replica_state: ReplicaState { versions: 15.., tag: 1 },
        /// The longest wait for `min_bytes`.
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32 { versions: 3.., default: i32::MAX },
        /// 0 reads all records, and 1 only those of committed transactions.
        isolation_level: i8 { versions: 4.. },
        session_id: i32 { versions: 7.. },
        session_epoch: i32 { versions: 7.., default: -1 },
        topics: Vec<FetchTopic>,
        forgotten_topics_data: Vec<ForgottenTopic> { versions: 7.., omittable: true },
        rack_id: String { versions: 11.., omittable: true },
    }

    pub struct ReplicaState {
        replica_id: i32 { versions: 15.., default: -1 },
        replica_epoch: i64 { versions: 15.., default: -1 },
    }

    pub struct FetchTopic {
        topic: String { versions: 0..=12 },
        topic_id: Uuid { versions: 13.. },
        partitions: Vec<FetchPartition>,
    }

    pub struct FetchPartition {
        partition: i32,
        current_leader_epoch: i32 { versions: 9.., default: -1 },
        fetch_offset: i64,
        last_fetched_epoch: i32 { versions: 12.., default: -1 },
        log_start_offset: i64 { versions: 5.., default: -1 },
        partition_max_bytes: i32,
        replica_directory_id: Uuid { versions: 17.., tag: 0 },
        high_watermark: i64 { versions: 18.., tag: 1, default: i64::MAX },
    }

    pub struct ForgottenTopic {
        topic: String { versions: 7..=12 },
        topic_id: Uuid { versions: 13.. },
        partitions: Vec<i32>,
    }

    pub struct FetchResponse {
        throttle_time_ms: i32 { versions: 1.. },
        error_code: ResponseCode { versions: 7.. },
        /// 0 if the broker has opened no fetch session (KIP-227).
        session_id: i32 { versions: 7.. },
        responses: Vec<FetchableTopicResponse>,
        node_endpoints: Vec<NodeEndpoint> { versions: 16.., tag: 0 },
    }

    pub struct FetchableTopicResponse {
        topic: String { versions: 0..=12 },
        topic_id: Uuid { versions: 13.. },
        partitions: Vec<PartitionData>,
    }

    pub struct PartitionData {
        partition_index: i32,
        error_code: ResponseCode,
        /// The offset after the last committed record.
        high_watermark: i64,
        /// The first offset of the oldest open transaction, or else the high watermark.
        last_stable_offset: i64 { versions: 4.., default: -1 },
        log_start_offset: i64 { versions: 5.., default: -1 },
        diverging_epoch: EpochEndOffset { versions: 12.., tag: 0 },
        current_leader: LeaderIdAndEpoch { versions: 12.., tag: 1 },
        snapshot_id: SnapshotId { versions: 12.., tag: 2 },
        aborted_transactions: Option<Vec<AbortedTransaction>> { versions: 4.. },
        preferred_read_replica: i32 { versions: 11.., default: -1 },
        records: Option<Records>,
    }

    pub struct EpochEndOffset {
        epoch: i32 { versions: 12.., default: -1 },
        end_offset: i64 { versions: 12.., default: -1 },
    }

    pub struct LeaderIdAndEpoch {
        leader_id: i32 { versions: 12.., default: -1 },
        leader_epoch: i32 { versions: 12.., default: -1 },
    }

    pub struct SnapshotId {
        end_offset: i64 { versions: 0.., default: -1 },
        epoch: i32 { versions: 0.., default: -1 },
    }

    pub struct AbortedTransaction {
        producer_id: i64,
        first_offset: i64,
    }

    pub struct NodeEndpoint {
        node_id: i32,
        host: String,
        port: i32,
        rack: Option<String>,
    }
}
