//! The calls with which the coordinator of transactions opens and ends a transaction in a group.
//!
//! Both writes are idempotent, and allowed on a full disk. After
//! [`ErrorCode::CoordinatorNotAvailable`] the outcome is unknown, and the caller must retry.

use futures_util::future::BoxFuture;
use kafka::ErrorCode;
use kafka::group::{GroupReply, GroupRequest, Marker, TransactionRef};

use super::ConsumerGroups;

fn unavailable(error: impl std::fmt::Display) -> ErrorCode {
    tracing::debug!(%error, "cannot reach the coordinator of a consumer group");
    ErrorCode::CoordinatorNotAvailable
}

impl ConsumerGroups {
    /// Lets the producer commit offsets of the group until the transaction ends. Fails if the group
    /// knows a higher epoch of the producer, or has seen the end of this transaction.
    pub fn open_transaction<'a>(
        &'a self,
        group: &'a str,
        transaction: TransactionRef,
    ) -> BoxFuture<'a, Result<(), ErrorCode>> {
        Box::pin(self.write(group, GroupRequest::OpenTransaction(transaction)))
    }

    /// Commits or drops the pending offsets of a transaction. A marker with a raised epoch also fences
    /// the producer.
    pub fn write_marker<'a>(
        &'a self,
        group: &'a str,
        transaction: TransactionRef,
        marker: Marker,
    ) -> BoxFuture<'a, Result<(), ErrorCode>> {
        Box::pin(async move {
            // The opening may have failed to create the hidden topic, as it does on a full disk.
            if self.find(group).await.map_err(unavailable)?.is_none() {
                return Ok(());
            }
            match self.write(group, GroupRequest::EndTransaction(transaction, marker)).await {
                // No transaction can be open in such a group.
                Err(ErrorCode::InvalidGroupId) => Ok(()),
                result => result,
            }
        })
    }

    async fn write(&self, group: &str, request: GroupRequest) -> Result<(), ErrorCode> {
        let partition = self.find_or_create(group).await.map_err(unavailable)?;
        self.call(&partition, group, request).await.map_err(unavailable)?.map(drop)
    }

    /// Returns the open transactions, with the names of their groups, in the partitions that this broker
    /// leads. It omits a partition that does not respond.
    pub fn open_transactions(
        &self,
    ) -> BoxFuture<'_, Result<Vec<(String, TransactionRef)>, ErrorCode>> {
        Box::pin(async move {
            let mut open = Vec::new();
            for partition in self.topic.led_partitions() {
                if self.is_upgraded().await.map_err(unavailable)?
                    && let Ok(Ok(GroupReply::Transactions(listed))) =
                        self.call(&partition, "", GroupRequest::ListTransactions).await
                {
                    open.extend(listed);
                }
            }
            Ok(open)
        })
    }
}
