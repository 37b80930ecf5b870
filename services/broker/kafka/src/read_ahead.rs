//! Reads the next batches of a backlog while the consumer processes the previous ones.
//!
//! A consumer has one fetch in flight. Without this, the broker and the consumer would take turns.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use broker_core::directory::{GroupId, PartitionHandle};
use broker_core::topics::batches::{Batches, ReadBatches};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Server;

/// The time for which batches wait for their fetch.
const KEEP: Duration = Duration::from_secs(1);
/// Maximum number of partitions that one connection reads ahead.
const MAX_PARTITIONS: usize = 8;

/// A read that is running or complete, and the way to ask for its result.
type Started = (ReadBatches, oneshot::Sender<oneshot::Sender<Batches>>);

/// The reads of one connection. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct ReadAhead(Arc<Mutex<HashMap<GroupId, Started>>>);

impl ReadAhead {
    fn lock(&self) -> MutexGuard<'_, HashMap<GroupId, Started>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a read, unless memory is short.
    pub(crate) fn start(
        &self,
        server: &Server,
        partition: &Arc<PartitionHandle>,
        read: ReadBatches,
    ) {
        let (mut reads, mut charge) = (self.lock(), server.budget.charge());
        reads.retain(|_, (_, ask)| !ask.is_closed());
        if reads.len() >= MAX_PARTITIONS || charge.resize(read.max_bytes as u64).is_err() {
            return;
        }
        let (ask, asked) = oneshot::channel();
        reads.insert(partition.id(), (read, ask));
        let (broker, partition) = (server.broker.clone(), partition.clone());
        let task = async move {
            let _charge = charge;
            if let Ok(batches) = broker.topics.read_batches(&partition, read).await
                && let Ok(Ok(reply)) = timeout(KEEP, asked).await
            {
                let _ = reply.send(batches);
            }
        };
        let node = &server.broker.node;
        node.tasks.spawn(node.draining.clone().run_until_cancelled_owned(task));
    }

    /// Returns the batches that were read ahead for `read`. Their bounds are out of date.
    pub(crate) async fn take(&self, partition: GroupId, read: ReadBatches) -> Option<Batches> {
        let (started, ask) = self.lock().remove(&partition)?;
        let (reply, batches) = oneshot::channel();
        let is_usable = started.from == read.from && started.max_bytes <= read.max_bytes;
        is_usable.then(|| ask.send(reply))?.ok()?;
        batches.await.ok().filter(|it| it.messages > 0)
    }
}
