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
        let Ok(index) = self.0.binary_search_by_key(&id, |(id, _)| *id) else { return id };
        let (_, message) = &self.0[index];
        message.offset.0
    }

    /// Their locations in the log, if there are any, with their ids as offsets. These ids are above
    /// all offsets, so a sorted list of messages stays sorted when they are appended.
    pub(crate) fn locations(&self) -> Option<Locations> {
        if self.0.is_empty() {
            return None;
        }
        let locations = self.0.iter().map(|(id, message)| (*id, location(message)));
        Some(Locations::Single(locations.collect()))
    }
}

/// Locates a redriven message of any subscription. Their ids are unique in the partition.
pub(super) fn locate(machine: &PartitionMachine, id: u64) -> Option<RetainedRecord> {
    let mut subscriptions = machine.state.subscriptions();
    subscriptions.find_map(|(_, subscription)| subscription.redriven().get(&id)).map(location)
}

fn location(message: &RedrivenMessage) -> RetainedRecord {
    let RedrivenMessage { index, at, size, redriven_ms, .. } = *message;
    // A read does not use the compaction key.
    RetainedRecord { index, at_ms: redriven_ms, key: Key([0; 16]), at, size }
}
