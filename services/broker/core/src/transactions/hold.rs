//! Delays the commits of all coordinators while a backup seals one Raft group after another.
//!
//! During a hold, every committed transaction has all its records and markers in its participants, and
//! no other transaction becomes committed. The time at which each group is sealed then does not matter.

use std::sync::Arc;
use std::time::Duration;

use erased::join_all;
use kafka::ErrorCode;
use kafka::transaction::{HOLD_LEASE_MS, Request};
use runtime::Spawn as _;

use super::{TransactionError, Transactions};
use crate::directory::PartitionHandle;

const RENEW_INTERVAL: Duration = Duration::from_millis(HOLD_LEASE_MS / 5);

/// A hold on every coordinator. Dropping it releases them in the background.
pub(crate) struct CommitHold {
    transactions: Transactions,
    id: u64,
    /// The coordinators that may have the hold.
    coordinators: Vec<Arc<PartitionHandle>>,
}

impl Transactions {
    /// Returns once every coordinator delays its commits, and has written the markers of earlier ones.
    pub(crate) async fn hold_commits(&self) -> Result<CommitHold, TransactionError> {
        let coordinators = self.partitions().await?;
        let hold = CommitHold { transactions: self.clone(), id: rand::random(), coordinators };
        hold.send_to_all(Request::Hold(hold.id)).await?;
        Ok(hold)
    }
}

impl CommitHold {
    /// Returns true if the cluster has never had a transactional producer.
    pub(crate) const fn is_empty(&self) -> bool {
        self.coordinators.is_empty()
    }

    /// Renews the hold while `work` runs.
    pub(crate) async fn keep_during<T>(&self, work: impl Future<Output = T>) -> T {
        let renew = async {
            loop {
                tokio::time::sleep(RENEW_INTERVAL).await;
                // The release reports an interruption.
                let _ = self.send_to_all(Request::RenewHold(self.id)).await;
            }
        };
        tokio::select! {
            result = work => result,
            never = renew => never,
        }
    }

    /// Ends the hold. Fails if a transaction may have committed since its start.
    pub(crate) async fn release(mut self) -> Result<(), TransactionError> {
        // The first coordinators of the cluster may have been created in the meantime.
        if self.is_empty() && !self.transactions.partitions().await?.is_empty() {
            return Err(TransactionError::Rejected(ErrorCode::InvalidTxnState));
        }
        let released = self.send_to_all(Request::ReleaseHold(self.id)).await;
        self.coordinators.clear();
        released
    }

    /// Waits for every coordinator even if one fails, so that no release overtakes its hold.
    async fn send_to_all(&self, request: Request) -> Result<(), TransactionError> {
        let mut calls = Vec::new();
        for partition in &self.coordinators {
            calls.push(self.transactions.call(partition, request.clone()));
        }
        join_all(calls).await.into_iter().try_for_each(|reply| reply.map(drop))
    }
}

impl Drop for CommitHold {
    fn drop(&mut self) {
        let node = &self.transactions.router.node;
        for partition in self.coordinators.drain(..) {
            let transactions = self.transactions.clone();
            let request = Request::ReleaseHold(self.id);
            // After a failure, the lease ends the hold.
            let release = async move { drop(transactions.call(&partition, request).await) };
            node.tasks.spawn_for_request_until(
                "release_transaction_hold",
                node.stop.clone(),
                release,
            );
        }
    }
}
