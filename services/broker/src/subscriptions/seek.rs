//! Seek: moves a subscription to another position in each partition.

use messaging::config::Start;
use messaging::ids::{Name, SubscriptionId};
use messaging::partition::{PartitionCommand, PartitionReply};
use messaging::subscription::Position;
use serde::{Deserialize, Serialize};

use super::Subscriptions;
use crate::catalog::configure::position;
use crate::directory::{PartitionHandle, TopicHandle};
use crate::error::{LogError, MessageError, NotFound};
use crate::route::{OnFullDisk, Op, OpContext, OpKind, RunsOn, propose_leading};
use crate::topics::read::ReadPosition;

impl Subscriptions {
    /// Moves a subscription. Answers the new position in each partition.
    pub(crate) async fn seek(
        &self,
        topic: &Name,
        name: &Name,
        to: &ReadPosition,
    ) -> Result<Vec<u64>, MessageError> {
        let topic = self.node.directory().topic(topic)?;
        let id = topic.subscription(name)?.entry.id;
        if let ReadPosition::Offsets(offsets) = to {
            for (number, _) in offsets {
                topic.partition(*number)?;
            }
        }
        let mut positions = Vec::with_capacity(topic.partitions.len());
        for number in 0..topic.partition_count() {
            let partition = topic.partition(number)?;
            let sought = self.router.run(partition, Seek { id, to: start_in(to, number) }).await?;
            positions.push(sought.ok_or_else(|| gone(&topic, name))?);
        }
        Ok(positions)
    }
}

/// Moves a subscription in one partition, by its leader. None: it is not there.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Seek {
    id: SubscriptionId,
    /// Nothing: it stays.
    to: Option<Start>,
}

impl Op for Seek {
    const KIND: OpKind = OpKind::Seek;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    type On = PartitionHandle;
    type Reply = Option<u64>;

    async fn run(self, at: OpContext<PartitionHandle>) -> Result<Option<u64>, MessageError> {
        let Self { id, to } = self;
        let OpContext { router, handle: partition, group, .. } = &at;
        let Some(to) = to else {
            let floor = group.query(move |machine| machine.0.subscription(id).map(|it| it.floor()));
            return Ok(Some(floor.await?.unwrap_or_default()));
        };
        let to: Position = position(&at, to).await?;
        let seek = router.node.payload(&PartitionCommand::Seek { id, to });
        let sought = match propose_leading(group, at.term()?, seek, OnFullDisk::Reject).await? {
            PartitionReply::Sought(offset) => Some(offset.0),
            PartitionReply::NoSubscription => None,
            _ => return Err(LogError::Misunderstood.into()),
        };
        partition.route.wake();
        Ok(sought)
    }
}

/// Where to go in this partition; `None`: stay.
fn start_in(to: &ReadPosition, partition: u32) -> Option<Start> {
    match to {
        ReadPosition::Start(start) => Some(*start),
        ReadPosition::Offsets(offsets) => {
            let offset = offsets.iter().find(|(number, _)| *number == partition)?.1;
            Some(Start::Offset(offset))
        }
    }
}

fn gone(topic: &TopicHandle, name: &Name) -> NotFound {
    NotFound::Subscription { topic: topic.name.clone(), name: name.clone() }
}
