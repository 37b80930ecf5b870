//! The delay that an `x-delayed-message` exchange gives to the copies of a message.
//!
//! The message is routed immediately, and each queue [defers](deferral) its copy.

use messaging::queue::deferral;
use messaging::routing::Destination;

use crate::encoding::amqp;
use crate::error::MessageError;

/// Maximum `x-delay`, in milliseconds: 365 days.
const MAX_DELAY_MS: u64 = 365 * 86_400_000;

/// The delays of one message. The default delays no copy.
#[derive(Clone, Debug, Default)]
pub(crate) struct Delays {
    /// Sorted.
    destinations: Vec<Destination>,
    /// `None` if the header is invalid.
    delay_ms: Option<u64>,
}

/// The delay of one copy, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delay(u64);

impl Delays {
    /// Takes the sorted destinations that lie behind delayed exchanges.
    pub(super) fn new(destinations: Vec<Destination>, attributes: &[(String, String)]) -> Self {
        if destinations.is_empty() {
            return Self::default();
        }
        match amqp::requested_delay(attributes) {
            Some(0) => Self::default(),
            delay_ms => Self { destinations, delay_ms: delay_ms.filter(|ms| *ms <= MAX_DELAY_MS) },
        }
    }

    /// Returns the delay of a copy. Fails if its destination can never honor it.
    pub(crate) fn of(&self, destination: &Destination) -> Result<Option<Delay>, MessageError> {
        if self.destinations.binary_search(destination).is_err() {
            return Ok(None);
        }
        let delay_ms = self.delay_ms.ok_or(MessageError::InvalidDelay)?;
        if let Destination::Topic(topic) = destination {
            return Err(MessageError::DelayInTopic(topic.clone()));
        }
        Ok(Some(Delay(delay_ms)))
    }

    /// Fails if any destination cannot honor the delay.
    pub(super) fn check(&self) -> Result<(), MessageError> {
        self.destinations.iter().try_for_each(|destination| self.of(destination).map(drop))
    }
}

impl Delay {
    /// Extends the delay to the one that the publisher has set for the message itself.
    pub(super) fn at_least(self, delay_ms: Option<u64>) -> Self {
        Self(self.0.max(delay_ms.unwrap_or(0)))
    }

    /// Marks a copy as delayed, and returns its `delay_ms` for the queue.
    pub(crate) fn apply(self, attributes: &mut Vec<(String, String)>) -> u64 {
        amqp::mark_delayed(attributes, self.0);
        deferral::encode(self.0)
    }
}
