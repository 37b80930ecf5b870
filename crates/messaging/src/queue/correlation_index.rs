//! The index from correlation id to message, for request-reply.
//!
//! Only messages with a correlation id are indexed, so other queues pay nothing.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{MessageId, Queue};

/// The first message of each correlation that is still stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CorrelationIndex {
    by_correlation: OrdMap<u64, u64>,
    by_id: OrdMap<u64, u64>,
}

impl CorrelationIndex {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Indexes a reply. Returns false if the correlation already has one.
    pub(super) fn insert(&mut self, correlation: u64, id: u64) -> bool {
        if self.by_correlation.contains_key(&correlation) {
            return false;
        }
        self.by_correlation.insert(correlation, id);
        self.by_id.insert(id, correlation);
        true
    }

    pub(super) fn remove(&mut self, id: u64) {
        if let Some(correlation) = self.by_id.remove(&id) {
            self.by_correlation.remove(&correlation);
        }
    }
}

impl Queue {
    /// Returns the first reply whose correlation id has this hash. Hashes can collide, so the
    /// caller must compare the id itself.
    #[must_use]
    pub fn by_correlation(&self, hash: u64) -> Option<MessageId> {
        self.state.replies.by_correlation.get(&hash).copied().map(MessageId)
    }

    /// Returns the delivery count of a message.
    #[must_use]
    pub fn deliveries(&self, id: MessageId) -> u32 {
        self.dispatcher.attempts(id.0)
    }

    /// Takes the correlation hashes of the replies that the last command stored, so that the caller
    /// can wake waiting requests. Calling it is optional.
    pub fn take_answered(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.new_replies)
    }
}
