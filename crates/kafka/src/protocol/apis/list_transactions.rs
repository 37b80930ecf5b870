//! `ListTransactions` lists the transactional IDs that a broker coordinates.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct ListTransactionsRequest {
        state_filters: Vec<String>,
        producer_id_filters: Vec<i64>,
        duration_filter: i64 { versions: 1.., default: -1 },
        transactional_id_pattern: Option<String> { versions: 2.. },
    }

    pub struct ListTransactionsResponse {
        throttle_time_ms: i32,
        error_code: ResponseCode,
        unknown_state_filters: Vec<String>,
        transaction_states: Vec<TransactionState>,
    }

    pub struct TransactionState {
        transactional_id: String,
        producer_id: i64,
        transaction_state: String,
    }
}
