//! Opens and ends transactions in partitions and consumer groups, wherever their leaders are.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kafka::ErrorCode;
use kafka::group::{Marker, TransactionRef};
use kafka::transaction::{Ending, OpenError, Participants, TopicRef};
use messaging::partition::{Fenced, TransactionId, TransactionOutcome};
use tokio::time::timeout;

use super::TransactionError;
use crate::consumer_groups::ConsumerGroups;
use crate::directory::{Directory, PartitionHandle};
use crate::error::{LogError, MessageError};
use crate::node::{Activity, Node};
use crate::retry::{Backoff, Failure, Limit, Retry};
use crate::storage::state_machine::PartitionMachine;
use crate::topics::Topics;

/// Maximum number of participants of one transaction that are written concurrently.
pub(super) const CONCURRENCY: usize = 256;
/// The longest time for which a request waits for its participants. The client then retries.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest attempt to write one marker.
const MARKER_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::doubling_ms(10, 500);

/// One member of [`Participants`].
#[derive(Debug)]
pub(super) enum Participant {
    Partition(TopicRef, u32),
    /// A consumer group whose offsets the transaction commits.
    Group(String),
}

impl Participant {
    fn each_of(participants: &Participants) -> Vec<Self> {
        let mut all = Vec::new();
        for (topic, numbers) in &participants.topics {
            for number in numbers {
                all.push(Self::Partition(topic.clone(), *number));
            }
        }
        all.extend(participants.groups.iter().cloned().map(Self::Group));
        all
    }
}

#[derive(Clone)]
pub(super) struct ParticipantRouter {
    pub(super) node: Arc<Node>,
    pub(super) topics: Topics,
    pub(super) groups: ConsumerGroups,
}

impl ParticipantRouter {
    /// Makes one attempt to open a transaction in each participant.
    pub(super) async fn open_all(
        &self,
        transaction: TransactionRef,
        participants: &Participants,
    ) -> Result<(), OpenError> {
        let openings = stream::iter(Participant::each_of(participants))
            .map(Ok)
            .try_for_each_concurrent(CONCURRENCY, |participant| {
                self.open(participant, transaction)
            });
        timeout(OPEN_TIMEOUT, openings).await.unwrap_or(Err(OpenError::Unavailable))
    }

    async fn open(
        &self,
        participant: Participant,
        transaction: TransactionRef,
    ) -> Result<(), OpenError> {
        match participant {
            Participant::Partition(topic, number) => {
                let Ok(Some(partition)) = self.partition(&topic, number).await else {
                    return Err(OpenError::Unavailable);
                };
                let opened = self.topics.open_transaction(&partition, partition_id(transaction));
                opened.await.map_err(|error| match error {
                    MessageError::Fenced { fenced: Fenced::Stale { .. }, .. } => OpenError::Stale,
                    _ => OpenError::Unavailable,
                })
            }
            Participant::Group(group) => {
                let opened = self.groups.open_transaction(&group, transaction);
                opened.await.map_err(|code| match code {
                    ErrorCode::InvalidProducerEpoch | ErrorCode::InvalidTxnState => {
                        OpenError::Stale
                    }
                    _ => OpenError::Unavailable,
                })
            }
        }
    }

    /// Writes the marker to each participant, and retries until all have it.
    pub(super) async fn end_all(&self, ending: &Ending) {
        let end = |participant| self.end_with_retries(participant, ending);
        stream::iter(Participant::each_of(&ending.participants))
            .for_each_concurrent(CONCURRENCY, end)
            .await;
    }

    async fn end_with_retries(&self, participant: Participant, ending: &Ending) {
        let attempt = || self.end(&participant, ending.transaction, ending.marker);
        let classify = |error: &TransactionError| {
            tracing::debug!(?participant, %error, "cannot write a transaction marker; retrying");
            Failure::Transient
        };
        let ended = Retry::new(BACKOFF, Limit::Never).run(attempt, classify).await;
        debug_assert!(ended.is_ok(), "these retries have no limit");
    }

    /// Makes one attempt to write a marker. It succeeds if the participant has been deleted.
    pub(super) async fn end(
        &self,
        participant: &Participant,
        transaction: TransactionRef,
        marker: Marker,
    ) -> Result<(), TransactionError> {
        let write = self.write_marker(participant, transaction, marker);
        let timed_out = |_| TransactionError::Unavailable(LogError::Indeterminate.into());
        timeout(MARKER_TIMEOUT, write).await.map_err(timed_out)?
    }

    async fn write_marker(
        &self,
        participant: &Participant,
        transaction: TransactionRef,
        marker: Marker,
    ) -> Result<(), TransactionError> {
        match participant {
            Participant::Partition(topic, number) => {
                let Some(partition) = self.partition(topic, *number).await? else { return Ok(()) };
                // A passive broker has only the topic that it extracts.
                if self.node.activity == Activity::Passive
                    && !partition.replica_nodes().contains(&self.node.id())
                {
                    return Ok(());
                }
                let outcome = match marker {
                    Marker::Commit => TransactionOutcome::Commit,
                    _ => TransactionOutcome::Abort,
                };
                Ok(self.topics.write_marker(&partition, partition_id(transaction), outcome).await?)
            }
            Participant::Group(group) => {
                let written = self.groups.write_marker(group, transaction, marker).await;
                written.map_err(TransactionError::Rejected)
            }
        }
    }

    /// Returns `None` if the topic has been deleted, even if another one now has its name.
    async fn partition(
        &self,
        topic: &TopicRef,
        number: u32,
    ) -> Result<Option<Arc<PartitionHandle>>, MessageError> {
        let find = |directory: &Directory| {
            let current = directory.topics.get(topic.name.as_str())?;
            let is_same = current.entry.created_ms == topic.created_ms;
            current.partitions.get(number as usize).filter(|_| is_same).cloned()
        };
        if let Some(partition) = find(&self.node.directory()) {
            return Ok(Some(partition));
        }
        // This broker may lag behind the creation of the topic.
        let directory = self.node.current_directory().await?;
        Ok(find(&directory))
    }

    /// Returns the open transactions of the partitions that this broker leads.
    pub(super) async fn open_in_partitions(&self) -> Vec<(Participant, TransactionRef)> {
        let directory = self.node.directory();
        let topics: Vec<_> = directory.user_topics().cloned().collect();
        let mut found = Vec::new();
        for topic in topics {
            for partition in &topic.partitions {
                for open in open_if_led(partition).await {
                    let topic = TopicRef::new(topic.name.to_string(), topic.entry.created_ms);
                    found.push((
                        Participant::Partition(topic, partition.number),
                        coordinator_ref(open),
                    ));
                }
            }
        }
        found
    }
}

async fn open_if_led(partition: &PartitionHandle) -> Vec<TransactionId> {
    let Some(group) = partition.route.led().and_then(|_| partition.route.group()) else {
        return Vec::new();
    };
    let list =
        |machine: &mut PartitionMachine| machine.state.open_transactions().collect::<Vec<_>>();
    // A replica that has stopped no longer leads.
    group.local(list).await.unwrap_or_default()
}

const fn partition_id(transaction: TransactionRef) -> TransactionId {
    let producer_id = transaction.producer_id.cast_unsigned();
    TransactionId::new(producer_id, transaction.producer_epoch.cast_unsigned(), transaction.number)
}

const fn coordinator_ref(id: TransactionId) -> TransactionRef {
    TransactionRef::new(id.producer_id.cast_signed(), id.epoch.cast_signed(), id.number)
}
