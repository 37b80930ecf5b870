//! Ends the transactions that are open in a participant although their coordinator has finished with
//! them, or has never known them.
//!
//! A coordinator leaves such an orphan if it loses its leadership between an opening and its own write.
//! A restore, a salvage and a forced recovery leave them too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chassis::jobs::Job;
use erased::join_all;
use futures_util::{StreamExt as _, stream};
use kafka::group::{Marker, TransactionRef};
use kafka::transaction::{Reply, Request, Verdict};
use telemetry::trace::WithContext as _;

use super::participants::{CONCURRENCY, Participant};
use super::{TransactionError, Transactions};
use crate::directory::PartitionHandle;

const SEARCH_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum number of transactions in one request to a coordinator.
const MAX_PER_REQUEST: usize = 10_000;

/// The markers that orphans need, and the failure of a coordinator that may know further orphans.
#[derive(Default)]
struct Resolution {
    markers: BTreeMap<TransactionRef, Marker>,
    error: Option<TransactionError>,
}

impl Transactions {
    /// Searches the participants that this broker leads. It never returns.
    pub(super) async fn end_orphans(self, job: Job) {
        loop {
            tokio::time::sleep(SEARCH_INTERVAL).await;
            if let Err(error) = job.run(Box::pin(self.end_orphans_once()).untraced()).await {
                tracing::debug!(%error, "cannot end all orphaned transactions");
            }
        }
    }

    /// Ends the orphans in the participants that this broker leads.
    pub(crate) async fn end_orphans_once(&self) -> Result<(), TransactionError> {
        let in_partitions = self.participants.open_in_partitions().await;
        let partitions_result = self.end_orphans_among(in_partitions).await;
        let in_groups = self.participants.groups.open_transactions().await;
        let in_groups = in_groups.map_err(TransactionError::Rejected)?.into_iter();
        let in_groups =
            in_groups.map(|(group, transaction)| (Participant::Group(group), transaction));
        self.end_orphans_among(in_groups.collect()).await?;
        partitions_result
    }

    async fn end_orphans_among(
        &self,
        open: Vec<(Participant, TransactionRef)>,
    ) -> Result<(), TransactionError> {
        if open.is_empty() {
            return Ok(());
        }
        let distinct: BTreeSet<TransactionRef> =
            open.iter().map(|(_, transaction)| *transaction).collect();
        let coordinators = self.partitions().await?;
        let mut resolution = Resolution::default();
        for transactions in Vec::from_iter(distinct).chunks(MAX_PER_REQUEST) {
            self.resolve(&coordinators, transactions, &mut resolution).await;
        }
        let mut writes = Vec::new();
        for (participant, transaction) in &open {
            if let Some(marker) = resolution.markers.get(transaction) {
                writes.push(self.participants.end(participant, *transaction, *marker));
            }
        }
        // Most of these transactions have just ended in the usual way, and their markers do nothing.
        let results: Vec<_> = stream::iter(writes).buffer_unordered(CONCURRENCY).collect().await;
        match resolution.error {
            Some(error) => Err(error),
            None => results.into_iter().collect(),
        }
    }

    /// Asks all coordinators, because a participant knows only the producer ID of a transaction.
    async fn resolve(
        &self,
        coordinators: &[Arc<PartitionHandle>],
        transactions: &[TransactionRef],
        resolution: &mut Resolution,
    ) {
        let mut calls = Vec::new();
        for partition in coordinators {
            calls.push(self.call(partition, Request::Resolve(transactions.to_vec())));
        }
        let mut replies = Vec::new();
        for reply in join_all(calls).await {
            match reply {
                Ok(Reply::Resolved(verdicts)) if verdicts.len() == transactions.len() => {
                    replies.push(verdicts);
                }
                Ok(_) => resolution.error = Some(TransactionError::unexpected_reply()),
                Err(error) => resolution.error = Some(error),
            }
        }
        let have_all_replied = replies.len() == coordinators.len();
        for (index, transaction) in transactions.iter().enumerate() {
            let mut verdicts = replies.iter().map(|verdicts| verdicts[index]);
            let marker = match verdicts.find(|verdict| *verdict != Verdict::UnknownProducer) {
                Some(Verdict::Ended(marker)) => marker,
                None if have_all_replied => Marker::Abort,
                _ => continue,
            };
            resolution.markers.insert(*transaction, marker);
        }
    }
}
