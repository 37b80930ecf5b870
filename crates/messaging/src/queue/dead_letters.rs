//! Rejections, and the causes of dead letters.
//!
//! The leader condemns a message that a consumer rejects or that exceeds the length limit. Like a
//! lease, that state is local until the message enters the [outbox](super::outbox). If the leader changes
//! first, the next leader delivers the message again or applies the limit itself.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Queue;
use crate::dispatch::{PendingDeadLetter, Reason};
use crate::ids::MessageId;

/// The reason why a queue dead-letters or discards a message. The order of the variants is part of the
/// log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum DeadLetterCause {
    /// A consumer rejected it.
    Rejected,
    /// Its TTL ended.
    Expired,
    /// It exceeded the length limit.
    MaxLength,
    /// It failed `max_deliveries` times.
    DeliveryLimit,
}

impl DeadLetterCause {
    /// Returns the name in a [`DeadLetterNote`](crate::frame::DeadLetterNote).
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Expired => Reason::Expired.as_str(),
            Self::MaxLength => "maxlen",
            Self::DeliveryLimit => Reason::MaxDeliveries.as_str(),
        }
    }
}

impl From<Reason> for DeadLetterCause {
    fn from(reason: Reason) -> Self {
        match reason {
            Reason::MaxDeliveries => Self::DeliveryLimit,
            Reason::Expired => Self::Expired,
        }
    }
}

/// The messages that await dead-lettering for a cause that the dispatcher does not know.
#[derive(Clone, Debug, Default)]
pub(super) struct CondemnedMessages {
    /// The cause and the size of the body, by message id.
    messages: BTreeMap<u64, (DeadLetterCause, u32)>,
    bytes: u64,
}

impl CondemnedMessages {
    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    /// Returns the total size of the bodies.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn remove(&mut self, id: u64) {
        if let Some((_, body)) = self.messages.remove(&id) {
            self.bytes -= u64::from(body);
        }
    }
}

impl Queue {
    /// Dead-letters or discards a leased message, however many deliveries it has left.
    pub fn reject(&mut self, id: MessageId) {
        if self.epoch.is_some() && self.dispatcher.held(id.0).is_some() {
            self.condemn(id.0, DeadLetterCause::Rejected);
        }
    }

    /// Returns the cause of a message from [`Self::doomed`].
    #[must_use]
    pub fn cause_of(&self, pending: &PendingDeadLetter) -> DeadLetterCause {
        if let Some(cause) = self.state.outbox.cause_of(pending.id) {
            return cause;
        }
        if self.state.control.overflowed.contains(&pending.id) {
            return DeadLetterCause::MaxLength;
        }
        match self.condemned.messages.get(&pending.id) {
            Some((cause, _)) => *cause,
            None => pending.reason.into(),
        }
    }

    /// Returns true if a message awaits dead-lettering.
    #[must_use]
    pub fn has_doomed(&self) -> bool {
        self.dispatcher.doomed_ids().next().is_some()
    }

    /// Returns up to `max` dead letters that no earlier call in this term has returned, oldest first.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn claim_dead_letters(&mut self, max: usize) -> Vec<u64> {
        self.dispatcher.claim_dead_letters(max)
    }

    pub(super) fn condemn(&mut self, id: u64, cause: DeadLetterCause) {
        let Some(slot) = self.state.table.get(id) else { return };
        self.dispatcher.condemn(id);
        self.condemned.remove(id);
        self.condemned.messages.insert(id, (cause, slot.size.body));
        self.condemned.bytes += u64::from(slot.size.body);
    }
}
