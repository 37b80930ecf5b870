//! Decides whether a client may have received a message before.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::registry::MAX_UNREPORTED;
use crate::dispatch::{Dispatcher, LeasedMessage, Spec};

/// The number of messages per priority that a former leader can have delivered without a trace in
/// the log: [`MAX_UNREPORTED`], and the report that was being written.
const MAX_IN_DOUBT: usize = MAX_UNREPORTED + 2_048;
/// Maximum number of messages with unsent deliveries. Further ones count as redelivered.
const MAX_UNSENT: usize = 32_768;

/// A leader's knowledge of earlier deliveries, where it differs from the delivery counts. The order of
/// the fields is part of the format of a handover.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct DeliveryHistory {
    /// The messages below this ID were stored before a term that ended without a handover.
    doubt_below: u64,
    /// For each priority, the ID from which no former leader has delivered a message without
    /// reporting it. Computed for the first delivery that needs it.
    doubt_horizons: Vec<u64>,
    /// The delivery counts of the messages whose deliveries were all returned before they were sent.
    unsent: BTreeMap<u64, u32>,
}

impl DeliveryHistory {
    /// Returns the history after a failover. `next` is the ID of the next message to be stored.
    pub(crate) fn unknown_below(next: u64) -> Self {
        Self { doubt_below: next, ..Self::default() }
    }

    /// Records that a delivery stays counted, although it has not left its broker.
    pub(crate) fn note_unsent(&mut self, message: u64, delivery: u32) {
        if self.is_first(message, delivery) && self.unsent.len() < MAX_UNSENT {
            self.unsent.insert(message, delivery);
        }
    }

    /// Forgets a message that was removed.
    pub(crate) fn forget(&mut self, message: u64) {
        self.unsent.remove(&message);
    }

    /// Returns true if a client may have received the message before this delivery.
    pub(crate) fn is_redelivery(
        &mut self,
        taken: LeasedMessage,
        spec: &Spec,
        dispatcher: &Dispatcher,
    ) -> bool {
        !self.is_first(taken.id, taken.delivery) || self.is_in_doubt(taken.id, spec, dispatcher)
    }

    fn is_first(&self, message: u64, delivery: u32) -> bool {
        delivery <= 1 || self.unsent.get(&message) == Some(&(delivery - 1))
    }

    /// Returns true if a former leader may have delivered a message without reporting it.
    fn is_in_doubt(&mut self, message: u64, spec: &Spec, dispatcher: &Dispatcher) -> bool {
        if message >= self.doubt_below {
            return false;
        }
        if self.doubt_horizons.is_empty() {
            self.doubt_horizons = dispatcher.undelivered_horizons(MAX_IN_DOUBT);
        }
        let horizon = self.doubt_horizons.get(usize::from(spec.priority));
        // Only the messages without a group are delivered in the order of their IDs.
        spec.group.is_some() || horizon.is_none_or(|horizon| message < *horizon)
    }
}
