//! Finds the partitions of a wide topic in which a pull would get no message.

use messaging::ids::SubscriptionId;
use serde::{Deserialize, Serialize};

use super::pull::PullReply;
use crate::directory::PartitionHandle;
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::PartitionMachine;

/// Checks a subscription on the leader of one partition, and leases nothing.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ProbeSubscription {
    pub(super) id: SubscriptionId,
}

impl Op for ProbeSubscription {
    const KIND: OpKind = OpKind::ProbeSubscription;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    /// The reply that a pull would have, if it is certain to be empty.
    type Reply = Option<PullReply>;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<Self::Reply, MessageError> {
        let seen = ctx.handle.route.version(&ctx.group);
        let now = ctx.node().now_ms();
        let probe = move |machine: &mut PartitionMachine| {
            let mut leader = machine.state.subscription_mut(self.id)?;
            leader.advance(now);
            let next_due = leader.get().dispatcher().next_due();
            let due_in_ms = next_due.map(|due| due.saturating_sub(now));
            leader.is_drained().then(|| PullReply { messages: Vec::new(), due_in_ms, seen })
        };
        Ok(ctx.group.local(probe).await?)
    }
}
