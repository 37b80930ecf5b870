//! Locates the dead letters that were redriven to a subscription.

use messaging::ids::SubscriptionId;
use messaging::partition::{Key, RetainedRecord};
use messaging::subscription::RedrivenMessage;

use super::Locations;
use crate::storage::state_machine::PartitionMachine;

/// The redriven messages among some messages of a subscription, by ascending id.
#[derive(Debug, Default)]
pub(crate) struct RedrivenMessages(Vec<(u64, RedrivenMessage)>);

impl RedrivenMessages {
    /// Selects those of `ids`, which ascend, that are redriven messages and not offsets.
    pub(crate) fn among(machine: &PartitionMachine, id: SubscriptionId, ids: &[u64]) -> Self {
        let Some(subscription) = machine.state.subscription(id) else { return Self::default() };
        let redriven = subscription.redriven();
        Self(ids.iter().filter_map(|id| Some((*id, *redriven.get(id)?))).collect())
    }

    /// The offset at which the message with this id was published.
    pub(crate) fn offset_of(&self, id: u64) -> u64 {
        let found = self.0.binary_search_by_key(&id, |(id, _)| *id);
        found.map_or(id, |at| self.0[at].1.offset.0)
    }

    /// Their locations in the log, if there are any, with their ids as offsets. These ids are above
    /// all offsets, so a sorted list of messages stays sorted when they are appended.
    pub(crate) fn locations(&self) -> Option<Locations> {
        let location = |(id, message): &(u64, RedrivenMessage)| {
            let RedrivenMessage { index, at, size, redriven_ms, .. } = *message;
            // A read does not use the compaction key.
            (*id, RetainedRecord { index, at_ms: redriven_ms, key: Key([0; 16]), at, size })
        };
        (!self.0.is_empty()).then(|| Locations::Single(self.0.iter().map(location).collect()))
    }
}
