//! Access to the messages of a subscription in one partition, for its forwards and its dead letters.

use std::sync::Arc;

use messaging::ids::{Name, SubscriptionId};
use messaging::partition::{PartitionCommand, SubscriptionLeader};
use messaging::queue::Source;
use messaging::subscription::SettleReason;

use super::source::Arrivals;
use crate::directory::{PartitionHandle, SubscriptionHandle};
use crate::error::MessageError;
use crate::route::{OnFullDisk, OpContext};
use crate::storage::log::{self, Locations, PartitionMessage, RedrivenMessages, Selection};
use crate::storage::state_machine::PartitionMachine;

pub(super) struct LedSubscription {
    pub(super) ctx: OpContext<PartitionHandle>,
    pub(super) id: SubscriptionId,
    pub(super) name: Name,
    /// The generation in which the mover has claimed its messages.
    generation: u32,
}

/// The leading messages of a read.
pub(super) struct ReadMessages {
    pub(super) messages: Vec<PartitionMessage>,
    pub(super) redriven: RedrivenMessages,
    pub(super) unread_from: Option<u64>,
}

impl LedSubscription {
    pub(super) fn new(ctx: &OpContext<PartitionHandle>, id: SubscriptionId, name: &Name) -> Self {
        Self { ctx: ctx.clone(), id, name: name.clone(), generation: 0 }
    }

    /// Returns the object of a job, for health checks.
    pub(super) fn title(&self) -> String {
        format!("subscription `{}` in {}", self.name, self.ctx.handle.route.title())
    }

    pub(super) fn handle(&self) -> Option<Arc<SubscriptionHandle>> {
        self.ctx.handle.topic_in(&self.ctx.node().directory())?.subscription(&self.name).ok()
    }

    pub(super) fn source_of(&self, id: u64) -> Source {
        Source::from_subscription(self.ctx.group.id().0, self.id, self.generation, id)
    }

    /// Notes that `ids` were claimed in `generation`.
    pub(super) fn arrivals(&mut self, ids: Vec<u64>, generation: u32) -> Arrivals {
        let replaces_earlier = std::mem::replace(&mut self.generation, generation) != generation;
        Arrivals { ids, replaces_earlier }
    }

    /// Runs `operation` on the state machine. Returns `None` after a deletion or a seek.
    pub(super) async fn with_leader<T: Send + 'static>(
        &self,
        operation: impl FnOnce(SubscriptionLeader<'_>) -> T + Send + 'static,
    ) -> Result<Option<T>, MessageError> {
        let Self { id, generation, .. } = *self;
        let run = move |machine: &mut PartitionMachine| {
            let leader = machine.state.subscription_mut(id)?;
            (leader.get().generation() == generation).then(|| operation(leader))
        };
        Ok(self.ctx.group.local(run).await?)
    }

    /// Returns those of `ids` that are settled or deleted.
    pub(super) async fn missing(&self, ids: Vec<u64>) -> Result<Vec<u64>, MessageError> {
        let candidates = ids.clone().into_iter();
        let missing =
            self.with_leader(|leader| candidates.filter(|id| !leader.is_pending(*id)).collect());
        Ok(missing.await?.unwrap_or(ids))
    }

    pub(super) async fn read(&self, ids: &[u64]) -> Result<ReadMessages, MessageError> {
        let group = &self.ctx.group;
        let subscription = self.id;
        let located = ids.to_vec();
        let locate = move |machine: &mut PartitionMachine| {
            let redriven = RedrivenMessages::among(machine, subscription, &located);
            (redriven, Locations::holding(machine, located))
        };
        let (redriven, locations) = group.local(locate).await?;
        let mut select = |offset| match ids.binary_search(&offset) {
            Ok(_) => Selection::Take,
            Err(position) if position == ids.len() => Selection::Stop,
            Err(_) => Selection::Skip,
        };
        let batch = log::read_batch(group, &locations, &mut select);
        let batch = batch.await?.with_redriven(group, &redriven).await?;
        Ok(ReadMessages { unread_from: batch.truncated_at(), messages: batch.messages, redriven })
    }

    pub(super) async fn settle(
        &self,
        ids: Vec<u64>,
        why: SettleReason,
    ) -> Result<(), MessageError> {
        if let Some(settle) = self.with_leader(move |leader| leader.settlement(why, &ids)).await? {
            self.ctx
                .propose(&PartitionCommand::Settle { id: self.id, settle }, OnFullDisk::Allow)
                .await?;
            self.ctx.handle.route.wake();
        }
        Ok(())
    }
}
