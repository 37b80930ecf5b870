//! Reads the next batches of a backlog while the consumer processes the previous ones.
//!
//! A consumer has one fetch in flight. Without this, the broker and the consumer would take turns.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use broker_core::directory::{GroupId, PartitionHandle};
use broker_core::topics::fetch::{FetchBatches, Fetched};
use mutex::Mutex;
use runtime::Spawn as _;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::server::Server;

/// The time for which batches wait for their fetch.
const KEEP: Duration = Duration::from_secs(1);
/// Maximum number of partitions that one connection reads ahead.
const MAX_PARTITIONS: usize = 8;

/// A read that is running or complete. Its task owns the batches, so that they are freed after
/// [`KEEP`] even if the connection stays idle.
struct StartedRead {
    read: FetchBatches,
    /// Gives the task the channel on which to send its batches. It closes when the task ends.
    claim: oneshot::Sender<oneshot::Sender<Fetched>>,
}

/// The reads of one connection, by partition. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct ReadAhead {
    reads: Arc<Mutex<HashMap<GroupId, StartedRead>>>,
}

impl ReadAhead {
    /// Starts a read, unless memory is short.
    pub(crate) fn start(
        &self,
        server: &Server,
        partition: &Arc<PartitionHandle>,
        read: FetchBatches,
    ) {
        let mut reads = self.reads.lock();
        reads.retain(|_, started| !started.claim.is_closed());
        let mut charge = server.budget.charge();
        if reads.len() >= MAX_PARTITIONS || charge.resize(read.max_bytes as u64).is_err() {
            return;
        }
        let (claim, claimed) = oneshot::channel();
        reads.insert(partition.id(), StartedRead { read, claim });
        let broker = server.broker.clone();
        let partition = partition.clone();
        let task = async move {
            let _charge = charge;
            // After an error, the fetch reads for itself and reports it.
            if let Ok(batches) = broker.topics.fetch(&partition, read).await
                && let Ok(Ok(fetch)) = timeout(KEEP, claimed).await
            {
                let _ = fetch.send(batches);
            }
        };
        let node = &server.broker.node;
        node.tasks.spawn_for_request_until("kafka_read_ahead", node.draining.clone(), task);
    }

    /// Returns the batches that were read ahead for `read`. Their bounds are out of date.
    pub(crate) async fn take(&self, partition: GroupId, read: FetchBatches) -> Option<Fetched> {
        let started = self.reads.lock().remove(&partition)?;
        let is_same = started.read.from == read.from && started.read.isolation == read.isolation;
        if !is_same || started.read.max_bytes > read.max_bytes {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        // Both fail only if the task has ended without batches.
        started.claim.send(sender).ok()?;
        let batches = receiver.await.ok()?;
        // A batch that exceeds the limit leaves the result empty, and only a fetch may exceed it.
        (!batches.records.parts.is_empty()).then_some(batches)
    }
}
