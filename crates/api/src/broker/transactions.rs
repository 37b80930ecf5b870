//! The transactions of Kafka producers.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The latest transaction of a transactional ID.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Transaction {
    /// The `transactional.id`.
    pub id: String,
    /// `Ongoing`, `PrepareCommit` or `PrepareAbort` while the transaction is open. Otherwise
    /// `CompleteCommit`, `CompleteAbort` or `Empty`.
    pub state: String,
    /// The producer ID, as a string because it exceeds 2^53.
    pub producer_id: String,
    /// The producer's current epoch.
    pub producer_epoch: i16,
    /// The `transaction.timeout.ms` of the producer.
    pub timeout_ms: u32,
    /// The start of the transaction, in RFC 3339. Absent in the state `Empty`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<String>,
    /// The time since the start. Absent unless the transaction is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_seconds: Option<f64>,
    /// The partitions of an open transaction, each as `TOPIC:PARTITION`.
    pub partitions: Vec<String>,
    /// The consumer groups whose offsets an open transaction commits.
    pub groups: Vec<String>,
}

/// The open transactions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TransactionList {
    /// The transactions, ordered by ID.
    pub transactions: Vec<Transaction>,
}
