//! `AddPartitionsToTxn` adds partitions to a transaction. Only brokers send versions 4 and later.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct AddPartitionsToTxnRequest {
        transactions: Vec<AddPartitionsToTxnTransaction> { versions: 4.. },
        v3_and_below_transactional_id: String { versions: 0..=3 },
        v3_and_below_producer_id: i64 { versions: 0..=3 },
        v3_and_below_producer_epoch: i16 { versions: 0..=3 },
        v3_and_below_topics: Vec<AddPartitionsToTxnTopic> { versions: 0..=3 },
    }

    pub struct AddPartitionsToTxnTransaction {
        transactional_id: String { versions: 4.. },
        producer_id: i64 { versions: 4.. },
        producer_epoch: i16 { versions: 4.. },
        verify_only: bool { versions: 4.. },
        topics: Vec<AddPartitionsToTxnTopic> { versions: 4.. },
    }

    pub struct AddPartitionsToTxnTopic {
        name: String,
        partitions: Vec<i32>,
    }

    pub struct AddPartitionsToTxnResponse {
        throttle_time_ms: i32,
        error_code: ResponseCode { versions: 4.. },
        results_by_transaction: Vec<AddPartitionsToTxnResult> { versions: 4.. },
        results_by_topic_v3_and_below: Vec<AddPartitionsToTxnTopicResult> { versions: 0..=3 },
    }

    pub struct AddPartitionsToTxnResult {
        transactional_id: String { versions: 4.. },
        topic_results: Vec<AddPartitionsToTxnTopicResult> { versions: 4.. },
    }

    pub struct AddPartitionsToTxnTopicResult {
        name: String,
        results_by_partition: Vec<AddPartitionsToTxnPartitionResult>,
    }

    pub struct AddPartitionsToTxnPartitionResult {
        partition_index: i32,
        partition_error_code: ResponseCode,
    }
}
