//! Lets the [moves](crate::moves) of a source finish before a request removes its messages.
//!
//! The wait is limited, because such a request is also the remedy for a destination that stays blocked.
//! A deletion then flushes the remaining dead letters into their queue.

use std::sync::Arc;
use std::time::Duration;

use api::problem::Code;
use erased::join_all;
use futures_util::future::BoxFuture;
use messaging::ids::SubscriptionId;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::CatalogAdmin;
use crate::directory::{PartitionHandle, SubscriptionHandle, TopicHandle};
use crate::error::{AdminError, MessageError, NotFound, Rejection};
use crate::features::Feature;
use crate::route::{Op, OpContext, OpKind, Router, RunsOn};
use crate::storage::state_machine::PartitionMachine;

/// Maximum time for which a request waits for moves.
pub(crate) const MOVE_WAIT: Duration = Duration::from_secs(3);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits on the leader of a partition until some of its subscriptions have moved their current messages.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct AwaitMoves {
    dead_lettering: Vec<SubscriptionId>,
    forwarding: Vec<SubscriptionId>,
}

impl AwaitMoves {
    /// Selects the dead letters and the forwards of `subscriptions`.
    pub(crate) fn of<'a>(
        router: &Router,
        subscriptions: impl IntoIterator<Item = &'a Arc<SubscriptionHandle>>,
    ) -> Self {
        let directory = router.node.directory();
        let mut moves = Self::default();
        for subscription in subscriptions {
            let entry = &subscription.entry;
            if entry.config.dead_letter.is_some() {
                moves.dead_lettering.push(entry.id);
            }
            if directory.routing.forward(entry.id).is_some() {
                moves.forwarding.push(entry.id);
            }
        }
        moves
    }

    pub(crate) fn without_forwards(self) -> Self {
        Self { forwarding: Vec::new(), ..self }
    }

    /// Waits in all partitions of the topic.
    pub(crate) fn wait<'a>(
        self,
        router: &'a Arc<Router>,
        topic: &'a TopicHandle,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if self.dead_lettering.is_empty() && self.forwarding.is_empty() {
                return;
            }
            let mut waits = Vec::with_capacity(topic.partitions.len());
            for partition in &topic.partitions {
                waits.push(router.run(partition, self.clone()));
            }
            // A partition that is unavailable, or whose leader lacks the operation, must not fail the request.
            let _ = timeout(MOVE_WAIT, join_all(waits)).await;
        })
    }

    /// Returns true if a dead letter waits, or a forward has not reached the offset `end`.
    fn is_pending(&self, machine: &PartitionMachine, end: u64) -> bool {
        let find = |id: &SubscriptionId| machine.state.subscription(*id);
        let mut dead_lettering = self.dead_lettering.iter().filter_map(find);
        let mut forwarding = self.forwarding.iter().filter_map(find);
        dead_lettering.any(|subscription| subscription.dispatcher().depth().doomed > 0)
            || forwarding.any(|subscription| subscription.floor() < end)
    }
}

impl Op for AwaitMoves {
    const KIND: OpKind = OpKind::AwaitMoves;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = ();

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<(), MessageError> {
        let deadline = Instant::now() + MOVE_WAIT;
        let end = ctx.group.local(|machine| machine.state.stable_end().0).await?;
        while Instant::now() < deadline {
            let moves = self.clone();
            if !ctx.group.local(move |machine| moves.is_pending(machine, end)).await? {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn wait_ms(&self) -> u64 {
        MOVE_WAIT.as_millis() as u64
    }
}

impl CatalogAdmin {
    /// Prepares the deletion of the subscriptions that `moves` selects. Fails if a dead letter would be lost.
    pub(super) fn finish_moves<'a>(
        &'a self,
        topic: &'a TopicHandle,
        moves: AwaitMoves,
    ) -> BoxFuture<'a, Result<(), AdminError>> {
        Box::pin(async move {
            let flush = FlushDeadLetters(moves.dead_lettering.clone());
            moves.wait(&self.router, topic).await;
            if flush.0.is_empty() || !self.node.supports(Feature::FinalSends).await {
                return Ok(());
            }
            let mut flushes = Vec::with_capacity(topic.partitions.len());
            for partition in &topic.partitions {
                // The deletion is the remedy for a partition that has lost its quorum.
                if self.has_healthy_majority(&**partition) {
                    flushes.push(self.router.run(partition, flush.clone()));
                }
            }
            match join_all(flushes).await.into_iter().find_map(Result::err) {
                // The catalog reports a topic that was deleted meanwhile.
                None | Some(MessageError::NotFound(NotFound::Topic(_))) => Ok(()),
                Some(error) => Err(not_flushed(topic, &error)),
            }
        })
    }
}

fn not_flushed(topic: &TopicHandle, cause: &MessageError) -> AdminError {
    let code = if cause.code() == Code::DiskFull { Code::DiskFull } else { Code::Unavailable };
    let detail = format!(
        "nothing was deleted, because the waiting dead letters of topic `{}` cannot be stored in their \
         queue; retry, or remove the subscription's `dead_letter` to discard them: {cause}",
        topic.name
    );
    AdminError::Rejected(Rejection { code, detail })
}

/// Makes the leader of a partition store all dead letters of these subscriptions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FlushDeadLetters(pub(crate) Vec<SubscriptionId>);
