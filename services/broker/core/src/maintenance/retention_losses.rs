//! Reports the messages that retention deletes before a subscription has settled them.
//!
//! The replicated totals have no time, so the leader compares them between its runs. A publish that
//! exceeds the size limit does not wake the leader task, whose next run may be a minute away.

use messaging::ids::{Name, SubscriptionId};
use messaging::partition::Partition;

use crate::directory::PartitionHandle;
use crate::losses::LossKind;
use crate::route::OpContext;

/// The number of messages that a subscription has lost to retention in one partition.
pub(super) struct LossTotal {
    id: SubscriptionId,
    name: Name,
    messages: u64,
}

/// The totals of the last run, ordered by ID. `None` before the first run of a term, whose totals may
/// be of any age.
#[derive(Default)]
pub(super) struct RetentionLosses(Option<Vec<LossTotal>>);

impl RetentionLosses {
    /// Returns the totals that are not 0, ordered by ID.
    pub(super) fn totals(partition: &Partition) -> Vec<LossTotal> {
        let mut totals = Vec::new();
        for (id, subscription) in partition.subscriptions() {
            let messages = subscription.drops().retention;
            if messages > 0 {
                totals.push(LossTotal { id, name: subscription.name().clone(), messages });
            }
        }
        totals
    }

    /// Reports the increase of each total since the last run.
    pub(super) fn report(&mut self, ctx: &OpContext<PartitionHandle>, totals: Vec<LossTotal>) {
        if let Some(earlier) = &self.0 {
            for LossTotal { id, name, messages } in &totals {
                let position = earlier.binary_search_by_key(id, |total| total.id);
                let known = position.map_or(0, |position| earlier[position].messages);
                let source = format_args!("subscription `{}/{name}`", ctx.handle.topic);
                let cause = "its topic has reached the retention limit";
                let count = messages.saturating_sub(known);
                ctx.node().losses.add(LossKind::Retention, &source, count, &cause);
            }
        }
        self.0 = Some(totals);
    }
}
